//! The pods of affected workloads that would not run, and those whose fate depends on an external component.

use super::workloads::{Workload, active_pods, desired};
use super::{Outcome, Writer};
use crate::object::{self, CLAIMS, REPLICA_SETS, is_node_ready, version_in};
use crate::{admission, pod, references};
use rkube_api::claims::{LOCAL_PROVISIONER, PROVISIONER};
use rkube_api::object::{claims_of, condition, namespace, text};
use rkube_apiserver::plans::{Key, Object};
use rkube_wire::plan::{Blocked, Cause, NotSimulated, Topic};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Why a pod does not run, or does not terminate, at the end.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    Blocked(Cause, String),
    NotSimulated(Topic, String),
}

pub fn write(outcome: &Outcome, workloads: &[Workload], writer: &mut Writer) {
    let mut rejections = rejections(outcome);
    for Workload { object, before, after, counts, .. } in workloads {
        let entry = |pods, cause, message| Blocked {
            workload: counts.object.clone(),
            pods,
            cause,
            message,
        };
        for (pods, message) in rejections.remove(&object.key).unwrap_or_default() {
            writer.add(
                |report| &mut report.blocked,
                &[object],
                entry(pods, Cause::Rejected, message),
            );
        }
        let pending = after.iter().filter(|pod| pod::is_pending(pod)).cloned();
        let terminating = before
            .iter()
            .filter_map(|pod| version_in(&outcome.end, pod))
            .filter(|pod| pod.header.terminating);
        let mut groups: BTreeMap<Obstacle, Vec<Arc<Object>>> = BTreeMap::new();
        for pod in pending.chain(terminating) {
            if let Some(obstacle) = obstacle(outcome, &pod) {
                groups.entry(obstacle).or_default().push(pod);
            }
        }
        for (obstacle, pods) in groups {
            let sources: [&Object; 2] = [object, &pods[0]];
            match obstacle {
                Obstacle::Blocked(cause, message) => {
                    writer.add(
                        |report| &mut report.blocked,
                        &sources,
                        entry(pods.len() as u32, cause, message),
                    );
                }
                Obstacle::NotSimulated(topic, message) => {
                    let entry =
                        NotSimulated { topic, object: Some(counts.object.clone()), message };
                    writer.add(|report| &mut report.not_simulated, &sources, entry);
                }
            }
        }
    }
}

/// The rejected creations of pods by workload, each with the number of missing pods and the message.
fn rejections(outcome: &Outcome) -> BTreeMap<Key, Vec<(u32, String)>> {
    let mut rejections: BTreeMap<_, Vec<_>> = BTreeMap::new();
    // At the limit on writes, the copy itself rejects every request.
    if outcome.fork.limit_reached().is_some() {
        return rejections;
    }
    for (key, message) in &outcome.failures {
        let Some(object) = outcome.end.get(key) else { continue };
        let workload =
            if *key.resource == *REPLICA_SETS { outcome.workload_of(&object) } else { object };
        let active = active_pods(&outcome.end, key).len();
        let missing = desired(&outcome.end, key, active).saturating_sub(active as u32).max(1);
        rejections.entry(workload.key.clone()).or_default().push((missing, message.clone()));
    }
    rejections
}

/// `None` for a pod that waits for a finalizer, that a limit has interrupted, or that has not started in the real cluster
/// for an unknown reason.
fn obstacle(outcome: &Outcome, pod: &Object) -> Option<Obstacle> {
    let value = object::json(pod);
    if let Some(node) = pod::node(pod) {
        if !is_node_ready(&outcome.end, node) {
            let verb = if pod.header.terminating { "terminate" } else { "start" };
            let message = format!("cannot {verb} on node {node}, which is not ready");
            return Some(Obstacle::Blocked(Cause::NodeNotReady, message));
        }
        if version_in(outcome.fork.base(), pod).is_none()
            && let Some(message) = admission::rejection(pod, &value, &outcome.end)
        {
            return Some(Obstacle::Blocked(Cause::Unschedulable, message));
        }
        if pod.header.terminating {
            return None;
        }
        let missing = references::missing(&value, &outcome.end);
        return missing.map(|message| Obstacle::Blocked(Cause::MissingReference, message));
    }
    if pod.header.terminating || outcome.limit.is_some() {
        return None;
    }
    if let Some(message) =
        outcome.rejected_bindings.get(&(pod.key.namespace.to_string(), pod.key.name.to_string()))
    {
        return Some(Obstacle::Blocked(Cause::Rejected, message.clone()));
    }
    if let Some((claim, provisioner)) = external_claim(outcome, &value) {
        let message = format!(
            "Its pods wait for the provisioner {provisioner} to create a volume for the claim {claim}."
        );
        return Some(Obstacle::NotSimulated(Topic::Provisioner, message));
    }
    match condition(&value, "PodScheduled")["message"].as_str() {
        Some(message) => Some(Obstacle::Blocked(Cause::Unschedulable, message.to_owned())),
        None => {
            let message = format!(
                "Its pods wait for the scheduler {}.",
                text(&value["spec"]["schedulerName"])
            );
            Some(Obstacle::NotSimulated(Topic::Scheduler, message))
        }
    }
}

/// The first unbound claim of a pod that an external provisioner has to serve, with the name of that provisioner.
fn external_claim(outcome: &Outcome, pod: &Value) -> Option<(String, String)> {
    claims_of(pod).into_iter().find_map(|name| {
        let claim = object::get(&outcome.end, CLAIMS, namespace(pod), &name);
        Some((name, external_provisioner(&claim)?.to_owned()))
    })
}

/// The external provisioner for which a claim waits.
pub fn external_provisioner(claim: &Value) -> Option<&str> {
    let provisioner = claim["metadata"]["annotations"][PROVISIONER].as_str()?;
    (provisioner != LOCAL_PROVISIONER && claim["status"]["phase"] == "Pending")
        .then_some(provisioner)
}
