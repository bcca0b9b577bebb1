//! Decides whether the cluster has converged: every object's state matches its spec.

mod claims;
mod services;
mod workloads;

pub use claims::claim_of;

use crate::history::{History, Name, Objects, wait_until};
use crate::wire::Wire;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The current objects, by kind.
pub struct State(BTreeMap<&'static str, Arc<Objects>>);

impl State {
    pub fn of(history: &History) -> Self {
        State(crate::history::KINDS.iter().map(|(k, _)| (*k, history.objects(k))).collect())
    }

    fn kind(&self, kind: &str) -> impl Iterator<Item = (&Name, &Value)> {
        self.0[kind].iter().map(|(name, object)| (name, &**object))
    }

    /// Describes the objects that have not converged.
    pub fn unconverged(&self) -> Vec<String> {
        let mut unrest = self.dangling();
        for (kind, test) in TESTS {
            let found = self.kind(kind).filter_map(|(name, o)| Some((name, test(self, o)?)));
            unrest.extend(found.map(|(name, why)| format!("{kind} {}/{}: {why}", name.0, name.1)));
        }
        unrest
    }

    /// Objects whose owner is gone but that are not being deleted.
    fn dangling(&self) -> Vec<String> {
        let all = || self.0.iter().flat_map(|(k, o)| o.values().map(move |o| (*k, o)));
        let uids: BTreeSet<&str> =
            all().filter_map(|(_, o)| o["metadata"]["uid"].as_str()).collect();
        let gone = |o: &Value| {
            let owners = o["metadata"]["ownerReferences"].as_array();
            owners
                .is_some_and(|o| !o.iter().any(|o| uids.contains(o["uid"].as_str().unwrap_or(""))))
        };
        all()
            .filter(|(_, o)| gone(o) && !is_terminating(o))
            .map(|(k, o)| format!("{k} {:?}: its owner is gone", crate::history::name_of(o)))
            .collect()
    }

    fn pods_of(&self, uid: &Value) -> usize {
        self.kind("Pod").filter(|(_, p)| is_active(p) && controller(p) == uid.as_str()).count()
    }
}

/// Whether the object has a deletion timestamp.
pub fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

pub fn is_active(pod: &Value) -> bool {
    !is_terminating(pod) && !is_terminal(pod)
}

pub fn is_terminal(pod: &Value) -> bool {
    matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"))
}

/// The status of a condition.
pub fn condition<'a>(object: &'a Value, kind: &str) -> Option<&'a str> {
    let conditions = object["status"]["conditions"].as_array()?;
    conditions.iter().find(|c| c["type"] == kind)?["status"].as_str()
}

pub fn is_ready(pod: &Value) -> bool {
    condition(pod, "Ready") == Some("True")
}

/// Whether a set uses the `OnDelete` update strategy.
pub fn is_on_delete(set: &Value) -> bool {
    set["spec"]["updateStrategy"]["type"] == "OnDelete"
}

/// Whether a Job has finished.
pub fn is_finished(job: &Value) -> bool {
    ["Complete", "Failed"].iter().any(|end| condition(job, end) == Some("True"))
}

/// The UID of an object's controller.
pub fn controller(object: &Value) -> Option<&str> {
    let owners = object["metadata"]["ownerReferences"].as_array()?;
    owners.iter().find(|o| o["controller"] == true)?["uid"].as_str()
}

type Test = fn(&State, &Value) -> Option<String>;

const TESTS: [(&str, Test); 14] = [
    ("Namespace", |_, ns| stuck_terminating(ns)),
    ("Node", |_, node| {
        let taints = node["spec"]["taints"].as_array().is_some_and(|t| !t.is_empty());
        let unwell = taints || condition(node, "Ready") != Some("True");
        unwell.then(|| format!("{} {}", node["spec"], condition(node, "Ready").unwrap_or("")))
    }),
    ("Pod", |_, pod| {
        let serves = is_terminal(pod) || is_ready(pod);
        stuck_terminating(pod)
            .or_else(|| controller(pod).is_none().then(|| "has no controller".into()))
            .or_else(|| (!serves).then(|| format!("{} {}", pod["spec"]["nodeName"], pod["status"])))
    }),
    ("ReplicaSet", |state, set| {
        let wanted = set["spec"]["replicas"].as_u64().unwrap_or(1);
        let pods = state.pods_of(&set["metadata"]["uid"]) as u64;
        let reported = (&set["status"]["replicas"], &set["status"]["readyReplicas"]);
        let reported_counts = (reported.0.as_u64().unwrap_or(0), reported.1.as_u64().unwrap_or(0));
        let right = pods == wanted && reported_counts == (wanted, wanted) && observed(set);
        stuck_terminating(set)
            .or_else(|| (!right).then(|| format!("{pods} of {wanted}: {}", set["status"])))
    }),
    ("Deployment", |_, deployment| {
        let wanted = deployment["spec"]["replicas"].as_u64().unwrap_or(1);
        let status = &deployment["status"];
        let fields = ["replicas", "updatedReplicas", "readyReplicas", "availableReplicas"];
        let right = fields.iter().all(|f| status[f].as_u64().unwrap_or(0) == wanted);
        stuck_terminating(deployment)
            .or_else(|| (!(right && observed(deployment))).then(|| format!("{wanted}: {status}")))
    }),
    ("StatefulSet", workloads::stateful_set),
    ("DaemonSet", workloads::daemon_set),
    ("Job", workloads::job),
    ("CronJob", workloads::cron_job),
    ("PodDisruptionBudget", workloads::budget),
    ("PersistentVolumeClaim", claims::claim),
    ("PersistentVolume", claims::volume),
    ("HorizontalPodAutoscaler", workloads::autoscaler),
    ("Service", services::service),
];

fn stuck_terminating(object: &Value) -> Option<String> {
    let finalizers = &object["metadata"]["finalizers"];
    is_terminating(object).then(|| format!("still terminating, finalizers {finalizers}"))
}

fn observed(object: &Value) -> bool {
    object["status"]["observedGeneration"] == object["metadata"]["generation"]
}

/// Waits until the cluster converges. On timeout, returns what has not.
pub async fn wait(history: &History, wire: &Wire, within: Duration) -> Result<(), Vec<String>> {
    let end = Instant::now() + within;
    let mut quiet_at = None;
    loop {
        // On a busy machine, lagging watches can make the cluster look idle, so wait for them to catch up.
        let written = wire.acknowledged();
        let is_observed = wait_until(within, || history.has_reached(&written)).await;
        let mut unrest = State::of(history).unconverged();
        unrest.extend((!is_observed).then(|| "a write was never observed".to_owned()));
        let revision = resting_revision(history);
        // Converged twice in a row, with no write in between.
        if unrest.is_empty() && quiet_at == Some(revision) {
            return Ok(());
        }
        if Instant::now() > end {
            return Err(unrest);
        }
        quiet_at = unrest.is_empty().then_some(revision);
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

/// The last revision of anything but Leases and Nodes, whose heartbeats never stop.
fn resting_revision(history: &History) -> u64 {
    let kinds = crate::history::KINDS.iter().map(|(kind, _)| *kind);
    let kinds = kinds.filter(|kind| !matches!(*kind, "Lease" | "Node"));
    let last =
        |kind: &str| history.objects(kind).values().map(|o| crate::history::revision_of(o)).max();
    kinds.filter_map(last).max().unwrap_or(0)
}
