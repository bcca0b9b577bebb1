//! A sequence of writes to one object, and how it is sent to a server.

use crate::servers::{Response, Server};
use rkube_api::patch::merge;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU64, Ordering};

/// The placeholder for the object's name in a body. Each run of a sequence uses a new name.
pub const NAME: &str = "the-name";
const JSON: &str = "application/json";
const MERGE_PATCH: &str = "application/merge-patch+json";

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Sequence {
    /// The URL path of the object's collection.
    pub path: String,
    /// `metadata.name`, which usually contains [`NAME`].
    pub name: String,
    pub steps: Vec<Step>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Step {
    pub verb: Verb,
    pub manager: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub subresource: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// An object without its name, or a patch.
    pub body: Value,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub enum Verb {
    Create,
    /// A PUT of the body with the current resource version.
    Replace,
    /// A PUT of the current object, changed by the body as a merge patch.
    Update,
    JsonPatch,
    MergePatch,
    StrategicPatch,
    Apply,
    ForceApply,
}

impl Sequence {
    /// `pods` or `pods/status`.
    pub fn resource(&self, step: &Step) -> String {
        let plural = self.path.rsplit('/').next().unwrap();
        format!("{plural}/{}", step.subresource).trim_end_matches('/').to_owned()
    }
}

/// Returns a name that no concurrent run uses.
pub fn unique_name(sequence: &Sequence) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    if sequence.path.ends_with("/ipaddresses") {
        // The last two groups of an IPv6 address.
        format!("f:{:x}", number % 0xf000 + 0x1000)
    } else {
        format!("n{number:07}")
    }
}

/// One run of a sequence against one server.
pub struct Run<'a> {
    server: &'a Server,
    sequence: &'a Sequence,
    unique: &'a str,
    /// The stored object, or null.
    current: Value,
}

/// The response to a step.
pub struct Outcome {
    pub response: Response,
    /// The object has a new resource version.
    pub written: bool,
    /// The time of an entry in `managedFields` has changed.
    pub retimed: bool,
}

impl<'a> Run<'a> {
    pub fn new(server: &'a Server, sequence: &'a Sequence, unique: &'a str) -> Self {
        Run { server, sequence, unique, current: Value::Null }
    }

    fn object_path(&self) -> String {
        format!("{}/{}", self.sequence.path, self.sequence.name.replace(NAME, self.unique))
    }

    /// Whether the object exists, or the step can create it.
    pub fn can_send(&self, step: &Step) -> bool {
        let creates = matches!(step.verb, Verb::Create | Verb::Apply | Verb::ForceApply);
        !self.current.is_null() || creates && step.subresource.is_empty()
    }

    pub async fn step(&mut self, step: &Step) -> Outcome {
        let mut response = self.send(step).await;
        // The API servers themselves write the status of some kinds, such as CRDs.
        while response.body["message"].as_str().is_some_and(|m| m.contains("has been modified")) {
            let stored = self.server.get(&self.object_path()).await.body;
            if version(&stored) == version(&self.current) {
                break;
            }
            self.current = stored;
            response = self.send(step).await;
        }
        let stored = response.is_success() && !step.dry_run;
        let written = stored && version(&response.body) != version(&self.current);
        if stored && step.subresource == "scale" {
            response.body = self.server.get(&self.object_path()).await.body;
        }
        let times = |object: &Value| -> Vec<Value> {
            let entries = object["metadata"]["managedFields"].as_array().into_iter().flatten();
            entries.map(|entry| entry["time"].clone()).collect()
        };
        let retimed = written && times(&response.body) != times(&self.current);
        if stored {
            self.current = response.body.clone();
        }
        replace(&mut response.body, self.unique, NAME);
        Outcome { response, written, retimed }
    }

    async fn send(&self, step: &Step) -> Response {
        let mut body = step.body.clone();
        let mut query = format!("fieldManager={}", step.manager);
        let (method, media_type) = match step.verb {
            Verb::Create => ("POST", JSON),
            Verb::Replace | Verb::Update => ("PUT", JSON),
            Verb::JsonPatch => ("PATCH", "application/json-patch+json"),
            Verb::MergePatch => ("PATCH", MERGE_PATCH),
            Verb::StrategicPatch => ("PATCH", "application/strategic-merge-patch+json"),
            Verb::Apply | Verb::ForceApply => ("PATCH", "application/apply-patch+yaml"),
        };
        if step.verb == Verb::Update {
            body = self.current.clone();
            merge(&mut body, &step.body);
        }
        if method != "PATCH" || matches!(step.verb, Verb::Apply | Verb::ForceApply) {
            body["metadata"]["name"] = self.sequence.name.as_str().into();
        }
        if method == "PUT" {
            body["metadata"]["resourceVersion"] = version(&self.current).clone();
        }
        if step.verb == Verb::ForceApply {
            query += "&force=true";
        }
        if step.dry_run {
            query += "&dryRun=All";
        }
        let path = match (step.verb, step.subresource.as_str()) {
            (Verb::Create, _) => self.sequence.path.clone(),
            (_, "") => self.object_path(),
            (_, subresource) => format!("{}/{subresource}", self.object_path()),
        };
        replace(&mut body, NAME, self.unique);
        self.server.send(method, &format!("{path}?{query}"), media_type, &body).await
    }

    /// Deletes the object, so that a long test does not fill the servers.
    pub async fn finish(self) {
        if self.current.is_null() {
            return;
        }
        let path = self.object_path();
        let options = json!({"gracePeriodSeconds": 0, "propagationPolicy": "Background"});
        let left = self.server.send("DELETE", &path, JSON, &options).await.body;
        if left["metadata"]["finalizers"].is_array() {
            let patch = json!({"metadata": {"finalizers": null}});
            self.server.send("PATCH", &path, MERGE_PATCH, &patch).await;
        }
    }
}

fn version(object: &Value) -> &Value {
    &object["metadata"]["resourceVersion"]
}

fn replace(value: &mut Value, from: &str, to: &str) {
    match value {
        Value::String(text) if text.contains(from) => *text = text.replace(from, to),
        Value::Array(list) => list.iter_mut().for_each(|item| replace(item, from, to)),
        Value::Object(map) => map.values_mut().for_each(|value| replace(value, from, to)),
        _ => {}
    }
}
