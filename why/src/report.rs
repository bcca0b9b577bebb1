//! The result of a run. Its text comes from the cluster and is untrusted; [`crate::render`] escapes it.

use crate::finding::{Finding, Severity};
use crate::object::ObjectRef;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// The time that the report describes.
    pub time: Timestamp,
    /// The namespace of a survey, which is empty for all namespaces. `None` if the user named the objects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<String>,
    /// The faults, worst first.
    pub findings: Vec<Finding>,
    /// The objects that the user named. A survey lists only those that are in progress.
    pub objects: Vec<Subject>,
    /// How many objects were examined, without their dependents.
    pub examined: usize,
    /// The reads that were forbidden or failed.
    pub hidden: Vec<Hidden>,
}

/// The state of an examined object.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Subject {
    pub object: ObjectRef,
    pub state: State,
    pub summary: String,
    pub details: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    Healthy,
    InProgress,
    /// The object has an error or a warning.
    Faulty,
    /// Nothing was found, but the object's pods or workloads could not be read.
    Unknown,
}

/// A read that was forbidden or failed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Hidden {
    /// For example `list nodes`.
    pub operation: String,
    /// The error. `None` if the user lacks the permission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Whether the absence of findings means nothing without this read.
    pub essential: bool,
}

impl Report {
    /// Whether there is an error or a warning.
    pub fn has_faults(&self) -> bool {
        self.findings.iter().any(|finding| finding.severity != Severity::Info)
    }

    /// Whether everything essential could be read.
    pub fn is_conclusive(&self) -> bool {
        !self.hidden.iter().any(|hidden| hidden.essential)
    }
}
