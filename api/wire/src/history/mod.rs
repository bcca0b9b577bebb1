//! The history API: who changed which object, and when.
//!
//! | Request | Response |
//! | --- | --- |
//! | `GET /rkube/v1/history[?namespace=NAME]` | [`History`] of the cluster or of a namespace |
//! | `GET /rkube/v1/history/OBJECT_PATH` | [`History`] of an object, what it owns and what it uses |
//! | `GET /rkube/v1/history/OBJECT_PATH?revision=N` | [`Versions`] of an object around one write |
//! | `GET /rkube/v1/at/TIME/API_PATH` | the response of a get, a list or discovery at that time |

mod fold;

pub use fold::{Write, fold};

use crate::diff::{Diff, is_zero};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fmt;

/// The path of timelines, and the prefix of an object's history.
pub const PATH: &str = "/rkube/v1/history";
/// The prefix under which the past is read. A time and an API path follow it.
pub const AT_PATH: &str = "/rkube/v1/at";
/// The RBAC verb that allows reading the past of a resource.
pub const VERB: &str = "history";
/// The annotation of a Secret from the past, whose values are empty.
pub const REDACTED_ANNOTATION: &str = "rkube.dev/values-not-retained";
/// The number of entries in a page, unless the request has a `limit`.
pub const DEFAULT_LIMIT: usize = 50;
/// The maximum number of entries in a page.
pub const MAX_LIMIT: usize = 500;

/// The path prefix for reading the state at `time`.
pub fn at_prefix(time: Timestamp) -> String {
    format!("{AT_PATH}/{time}")
}

/// The path of the [`Versions`] of the object at the API path `object`, around the write with this revision.
pub fn versions_path(object: &str, revision: u64) -> String {
    format!("{PATH}{object}?revision={revision}")
}

/// The parameters of a request for a [`History`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    /// Only writes at or after this time.
    pub since: Option<Timestamp>,
    /// Only writes at or before this time.
    pub until: Option<Timestamp>,
    /// Only writes before this revision: [`History::next`] of the previous page.
    pub before: Option<u64>,
    pub limit: Option<usize>,
    /// Every write is an entry.
    pub unfold: bool,
    /// Leaves out what the object owns and uses, which is cheaper.
    pub alone: bool,
}

impl Query {
    /// The request for the object at an API path, such as `/apis/apps/v1/namespaces/shop/deployments/web`.
    pub fn object_path(&self, object: &str) -> String {
        self.path(object, None)
    }

    /// The request for the timeline of a namespace, or of the whole cluster.
    pub fn timeline_path(&self, namespace: Option<&str>) -> String {
        self.path("", namespace)
    }

    fn path(&self, object: &str, namespace: Option<&str>) -> String {
        let encode = |text: &str| -> String {
            let byte = |b: u8| {
                if b.is_ascii_alphanumeric() || b == b'-' {
                    char::from(b).to_string()
                } else {
                    format!("%{b:02X}")
                }
            };
            text.bytes().map(byte).collect()
        };
        let pairs = [
            namespace.map(|name| format!("namespace={}", encode(name))),
            self.since.map(|time| format!("since={time}")),
            self.until.map(|time| format!("until={time}")),
            self.before.map(|revision| format!("before={revision}")),
            self.limit.map(|limit| format!("limit={limit}")),
            self.unfold.then(|| "unfold=true".to_owned()),
            self.alone.then(|| "alone=true".to_owned()),
        ];
        let query = pairs.into_iter().flatten().collect::<Vec<_>>().join("&");
        format!("{PATH}{object}{}{query}", if query.is_empty() { "" } else { "?" })
    }
}

/// One page of changes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct History {
    /// The changes, newest first.
    pub changes: Vec<Change>,
    /// The value of [`Query::before`] for the next page, if there may be earlier changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
    /// The member that responded. Each member has its own journal.
    pub member: String,
    /// The time from which this member has the history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retained_since: Option<Timestamp>,
    /// Why earlier writes are missing. Empty if the history starts with the cluster.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub start_reason: String,
    /// The periods whose writes this member lacks, newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<Gap>,
    /// How many writes were left out because the user may not read their objects' history.
    #[serde(skip_serializing_if = "is_zero")]
    pub hidden: usize,
    /// Set if the objects that an object owns have too many writes: those before this time were not read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dependents_since: Option<Timestamp>,
}

/// A period whose writes are missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    pub from: Timestamp,
    pub to: Timestamp,
    /// Why the writes are missing.
    pub reason: String,
}

/// A write, and the writes of controllers that followed from it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Change {
    /// The `resourceVersion` that the write gave the object.
    pub revision: u64,
    pub time: Timestamp,
    pub author: Author,
    pub origin: Origin,
    pub operation: Operation,
    pub object: ObjectRef,
    /// The changed fields of an update. It includes the status only if nothing else changed.
    #[serde(default, skip_serializing_if = "Diff::is_empty")]
    pub diff: Diff,
    /// The folded writes, by kind.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub effects: Vec<Effect>,
}

/// Who sent a write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Author {
    /// Empty if a member of an earlier version handled the write.
    pub user: String,
    /// The user who impersonated `user`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub impersonator: String,
    /// The program, as it named itself.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub client: String,
}

impl fmt::Display for Author {
    /// The text is not escaped.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.user.as_str(), self.impersonator.as_str()) {
            ("", _) => f.write_str("<unknown>"),
            (user, "") => f.write_str(user),
            (user, impersonator) => write!(f, "{impersonator} as {user}"),
        }
    }
}

/// Whether a write states an intent or follows from one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// A person, or a program outside the control plane, such as an operator.
    #[default]
    User,
    /// The HorizontalPodAutoscaler controller changed a number of replicas.
    Autoscaler,
    /// Any other write of the control plane or of a node, and any write of a status.
    Controller,
}

/// What a write did to its object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    Create,
    #[default]
    Update,
    /// The deletion was requested, and waits for a grace period or for finalizers.
    Terminate,
    Delete,
}

impl Operation {
    /// The verb in the past tense.
    pub fn past_tense(self) -> &'static str {
        match self {
            Operation::Create => "created",
            Operation::Update => "changed",
            Operation::Terminate => "began deleting",
            Operation::Delete => "deleted",
        }
    }
}

/// The object of a write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ObjectRef {
    /// Empty for the core group.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub group: String,
    /// The plural name of the resource.
    pub resource: String,
    pub kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

impl fmt::Display for ObjectRef {
    /// As in `deployment/web`. The text is not escaped.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind.to_lowercase(), self.name)
    }
}

/// How many objects of one kind controllers wrote. An object that was created or deleted does not count as updated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Effect {
    pub kind: String,
    /// The plural name of the resource.
    pub resource: String,
    pub created: usize,
    pub updated: usize,
    pub deleted: usize,
}

impl fmt::Display for Effect {
    /// As in `replaced 3 pods, created 1 pod`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let replaced = if self.resource == "pods" { self.created.min(self.deleted) } else { 0 };
        let counts = [
            ("replaced", replaced),
            ("created", self.created - replaced),
            ("deleted", self.deleted - replaced),
            ("updated", self.updated),
        ];
        let phrase = |(verb, count): (&str, usize)| match count {
            0 => None,
            1 => Some(format!("{verb} 1 {}", self.kind.to_lowercase())),
            _ => Some(format!("{verb} {count} {}", self.resource)),
        };
        f.write_str(&counts.into_iter().filter_map(phrase).collect::<Vec<_>>().join(", "))
    }
}

/// An object before and after one write, in the requested API version.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Versions {
    /// `None` if the write created the object.
    pub before: Option<Value>,
    /// `None` if the write deleted the object.
    pub after: Option<Value>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_carry_their_parameters_encoded() {
        let query = Query { limit: Some(5), unfold: true, ..Query::default() };
        assert_eq!(
            query.timeline_path(Some("a&b")),
            "/rkube/v1/history?namespace=a%26b&limit=5&unfold=true"
        );
        assert_eq!(
            Query::default().object_path("/api/v1/nodes/n"),
            "/rkube/v1/history/api/v1/nodes/n"
        );
    }
}
