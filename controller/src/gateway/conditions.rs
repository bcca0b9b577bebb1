//! A list of conditions, of which others may write some.

use crate::common::seconds;
use jiff::Timestamp;
use rkube_api::gateway::{Fault, Object, list};
use serde_json::{Value, json};

pub(super) struct Conditions {
    all: Vec<Value>,
    generation: Option<i64>,
    now: Timestamp,
}

impl Conditions {
    /// Those that stand in a part of an object's status.
    pub fn of(object: &Object, part: &Value, now: Timestamp) -> Self {
        let all = list(&part["conditions"]).to_vec();
        Conditions { all, generation: object.metadata.generation, now }
    }

    /// Its time changes only with its status.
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

    /// One that holds, with its own name as the reason, unless there is a fault.
    pub fn unless(self, kind: &str, fault: Option<&Fault>) -> Self {
        match fault {
            None => self.set(kind, true, kind, ""),
            Some(fault) => self.set(kind, false, fault.reason, &fault.message),
        }
    }

    /// One that is there only as long as a fault is.
    pub fn only_if(mut self, kind: &str, fault: Option<&Fault>) -> Self {
        let Some(fault) = fault else {
            self.all.retain(|condition| condition["type"] != kind);
            return self;
        };
        self.set(kind, true, fault.reason, &fault.message)
    }

    pub fn done(self) -> Vec<Value> {
        self.all
    }
}
