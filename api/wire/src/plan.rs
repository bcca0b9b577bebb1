//! The plan API: what a set of requests would do to the cluster.
//!
//! `POST` [`PLANS`] creates a copy of the cluster. Ordinary API requests under [`prefix`] go to that copy. `POST`
//! [`settle`] runs it until nothing more happens, `GET` [`report`] does the same and describes the outcome, and
//! `DELETE` [`prefix`] discards it.

use crate::diff::Diff;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The collection of plans.
pub const PLANS: &str = "/rkube/v1/plans";
/// The maximum length of each list in a [`Report`]. Further entries are counted in [`Report::omitted`].
pub const MAX_ENTRIES: usize = 1000;

/// The path of a plan, and the prefix of the `/api` and `/apis` requests to its copy.
pub fn prefix(id: &str) -> String {
    format!("{PLANS}/{id}")
}

/// The path that responds to `POST` with [`Settled`].
pub fn settle(id: &str) -> String {
    format!("{PLANS}/{id}/settle")
}

/// The path that responds to `GET` with a [`Report`].
pub fn report(id: &str) -> String {
    format!("{PLANS}/{id}/report")
}

/// The response to the creation of a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Created {
    pub id: String,
    /// The revision of the cluster that was copied.
    pub revision: u64,
}

/// The state of a copy after it has run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Settled {
    /// The revision of the copy.
    pub revision: u64,
    /// The limit that stopped the simulation, as a sentence. `None` if the copy came to rest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<String>,
}

/// The outcome of a plan. The names of new pods and the nodes they are placed on are examples, not predictions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    /// The revision of the cluster that was copied.
    pub revision: u64,
    /// The limit that stopped the simulation, as a sentence. If it is set, the report is incomplete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<String>,
    /// The objects that the user's requests create, change or delete.
    pub changes: Vec<Change>,
    /// The objects that are deleted as a consequence, except for those under `workloads` and `volumes`, and for the
    /// bookkeeping of controllers (ReplicaSets of Deployments, revisions, endpoints, events).
    pub deleted: Vec<ObjectRef>,
    /// The workloads whose pods or desired replicas change. A pod without a controller is its own workload.
    pub workloads: Vec<Workload>,
    /// The pods that would not run, grouped by workload and cause.
    pub blocked: Vec<Blocked>,
    /// The pods that are pending now and would be scheduled or started.
    pub unblocked: Vec<Unblocked>,
    pub preemptions: Vec<Preemption>,
    /// The claims and volumes that would be deleted.
    pub volumes: Vec<DeletedVolume>,
    /// The changed or deleted ConfigMaps and Secrets whose running pods would not restart.
    pub not_restarted: Vec<NotRestarted>,
    /// What concerns this plan but was not simulated.
    pub not_simulated: Vec<NotSimulated>,
    /// The number of entries that are left out because the user may not read their objects.
    pub hidden: usize,
    /// The number of entries that are left out because a list is too long.
    pub omitted: usize,
}

impl Report {
    /// Whether the requests change anything.
    pub fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }
}

/// Identifies an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ObjectRef {
    /// Empty for a cluster-scoped object.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// The API group; empty for the core group.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub group: String,
    pub kind: String,
    pub name: String,
}

impl fmt::Display for ObjectRef {
    /// Formats the object as kubectl does, without its namespace: `deployment.apps/web`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dot = if self.group.is_empty() { "" } else { "." };
        write!(f, "{}{dot}{}/{}", self.kind.to_lowercase(), self.group, self.name)
    }
}

/// An object that the user's requests write.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Change {
    pub object: ObjectRef,
    pub action: Action,
    /// The fields that an update or a replacement changes. Values of Secrets are never included.
    #[serde(default, skip_serializing_if = "Diff::is_empty")]
    pub diff: Diff,
    /// Whether `diff` is empty because the user may write the object but not read it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub diff_hidden: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Create,
    Update,
    /// Deleted and created again.
    Replace,
    /// Deleted, or evicted in the case of a pod.
    Delete,
}

/// What happens to the pods of one workload. Each pod is counted once, and pods that exist only on the way are not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Workload {
    pub object: ObjectRef,
    /// New pods that replace none.
    pub created: u32,
    /// Pods that are replaced, other than those under `moved`.
    pub replaced: u32,
    /// Pods that are replaced by a pod of the same template on another node, as in a drain.
    pub moved: u32,
    /// Pods that are deleted without a replacement.
    pub deleted: u32,
    pub before: Replicas,
    pub after: Replicas,
    /// The fewest available pods on the way, if new pods take longer to start than the controllers take to react.
    pub fewest_available: u32,
    /// Whether the cluster is still replacing pods of this workload. The figures then start from the assumed end of
    /// that work.
    pub in_progress: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Replicas {
    pub desired: u32,
    pub available: u32,
}

/// Pods of one workload that would not run for the same reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Blocked {
    pub workload: ObjectRef,
    pub pods: u32,
    pub cause: Cause,
    /// The message of the scheduler, the API server or the simulated node.
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cause {
    /// A quota or an admission check rejects the pod, or a claim of the pod.
    Rejected,
    /// The scheduler finds no node, or waits for a claim or a scheduling gate.
    Unschedulable,
    /// A ConfigMap, a Secret or one of their keys does not exist.
    MissingReference,
    /// The pod is bound to a node that is not ready, so it can neither start nor terminate.
    NodeNotReady,
}

/// Pods of one workload that are pending now and would be scheduled or started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Unblocked {
    pub workload: ObjectRef,
    pub pods: u32,
}

/// A running pod that the scheduler would evict for a pod of higher priority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Preemption {
    pub victim: ObjectRef,
    /// The workload of the victim.
    pub workload: ObjectRef,
    pub node: String,
    /// The workload of the preemptor; `None` if the user may not read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preemptor: Option<ObjectRef>,
}

/// A claim that would be deleted, a volume that would be deleted, or both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeletedVolume {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<ObjectRef>,
    /// The name of the PersistentVolume; `None` for an unbound claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// A quantity, such as `10Gi`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<String>,
    /// Whether the data is deleted, because the reclaim policy of the volume is `Delete`.
    pub data_deleted: bool,
    /// When the claim was last backed up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<jiff::Timestamp>,
    /// Whether the deletion waits, because a pod still uses the claim or a claim is still bound to the volume.
    pub deferred: bool,
}

/// Running pods that use a changed or deleted ConfigMap or Secret and would not be restarted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NotRestarted {
    /// The ConfigMap or Secret.
    pub source: ObjectRef,
    pub workload: ObjectRef,
    pub pods: u32,
    /// Whether the pods keep the old values (environment variables, `subPath` mounts, or a deleted source). Otherwise
    /// their mounted files are updated, and the application has to read them again.
    pub keeps_old_values: bool,
}

/// Something that affects the outcome but is not part of the simulation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NotSimulated {
    pub topic: Topic,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object: Option<ObjectRef>,
    /// A sentence that does not repeat the name of `object`.
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Topic {
    /// Image pulls, container starts and probes.
    Containers,
    Operator,
    JobCompletion,
    Autoscaler,
    CronJob,
    Provisioner,
    Scheduler,
    Webhook,
    /// Evictions for `NoExecute` taints, in-place resizes, and other work of nodes and their controller.
    Node,
    /// A topic of a later version.
    #[serde(other)]
    Other,
}
