//! Edits a list of Gateway API conditions, preserving those of other controllers.

use crate::common::seconds;
use jiff::Timestamp;
use rkube_api::gateway::{ConditionError, Object};
use rkube_api::object::list;
use serde_json::{Value, json};

pub(super) struct Conditions {
    all: Vec<Value>,
    generation: Option<i64>,
    now: Timestamp,
}

impl Conditions {
    /// The existing conditions in one part of an object's status.
    pub fn of(object: &Object, part: &Value, now: Timestamp) -> Self {
        let all = list(&part["conditions"]).to_vec();
        Conditions { all, generation: object.metadata.generation, now }
    }

    /// Sets a condition; `lastTransitionTime` changes only with its status.
    pub fn set(mut self, kind: &str, holds: bool, reason: &str, message: &str) -> Self {
        let status = if holds { "True" } else { "False" };
        let old = self.all.iter_mut().find(|condition| condition["type"] == kind);
        let since = match &old {
            Some(old) if old["status"] == status => old["lastTransitionTime"].clone(),
            _ => json!(seconds(self.now)),
        };
        let new = json!({"type": kind, "status": status, "reason": reason, "message": message,
            "observedGeneration": self.generation, "lastTransitionTime": since});
        match old {
            Some(old) => *old = new,
            None => self.all.push(new),
        }
        self
    }

    /// Sets a condition to true, with its type as the reason, or to false if there is an error.
    pub fn unless(self, kind: &str, error: Option<&ConditionError>) -> Self {
        match error {
            None => self.set(kind, true, kind, ""),
            Some(error) => self.set(kind, false, error.reason, &error.message),
        }
    }

    /// Sets a condition to true if there is an error, and removes it otherwise.
    pub fn only_if(mut self, kind: &str, error: Option<&ConditionError>) -> Self {
        let Some(error) = error else {
            self.all.retain(|condition| condition["type"] != kind);
            return self;
        };
        self.set(kind, true, error.reason, &error.message)
    }

    pub fn done(self) -> Vec<Value> {
        self.all
    }
}
