//! Decides what to create, replace, keep and delete. Pure.

use super::order::dependencies;
use super::session::{annotation, label};
use super::state::{OwnedWorkload, Snapshot, State};
use rkube_api::object::references::required;
use rkube_api::object::{is_terminating, list, name, text};
use rkube_compose_planner::labels;
use serde_json::Value;
use std::collections::BTreeSet;

/// When an existing workload is replaced.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Recreate {
    #[default]
    IfChanged,
    Always,
    Never,
}

/// What happens to a workload.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Action {
    Create,
    Keep,
    /// Change the number of replicas or the record, and keep the running pods.
    Update,
    /// Start a workload that is stopped or has exited.
    Start,
    Replace,
}

/// A workload as it should be, and how to get there.
#[derive(Clone, Debug)]
pub struct Step {
    pub workload: OwnedWorkload,
    pub action: Action,
}

impl Step {
    pub fn keeps_pods(&self) -> bool {
        matches!(self.action, Action::Keep | Action::Update)
    }
}

pub fn config_hash(object: &Value) -> Option<&str> {
    annotation(object, labels::CONFIG_HASH)
}

/// The step that makes the cluster's workload match `wanted`.
pub fn step(snapshot: &Snapshot<'_>, wanted: &OwnedWorkload, recreate: Recreate) -> Step {
    let to = |action| Step { workload: wanted.clone(), action };
    let Some(live) = snapshot.workload(wanted.name()) else { return to(Action::Create) };
    let has_changed = config_hash(live.value()) != config_hash(wanted.value());
    let workload = match recreate {
        _ if is_terminating(live.value()) => return to(Action::Replace),
        Recreate::Always => return to(Action::Replace),
        Recreate::IfChanged if has_changed => return to(Action::Replace),
        Recreate::Never if has_changed => live.definition(wanted.replicas()),
        Recreate::IfChanged | Recreate::Never => wanted.clone(),
    };
    let is_current = live.replicas() == workload.replicas() && live.record == workload.record;
    // A container that shares the pod may outlive the pod's owner, which can only restart with it.
    let containers = snapshot.containers(live);
    let mut owners = containers.iter().filter(|container| container.service == live.owner());
    let has_exited = owners.all(|container| matches!(container.state(), State::Exited(_)));
    let action = match live.is_stopped() || has_exited {
        _ if is_current && workload.replicas() == 0 => Action::Keep,
        true => Action::Start,
        false if is_current => Action::Keep,
        false => Action::Update,
    };
    Step { workload, action }
}

/// The steps for workloads in dependency order. A workload is also replaced if it depends on a replaced one with
/// `restart: true`.
pub fn steps(
    snapshot: &Snapshot<'_>,
    wanted: &[OwnedWorkload],
    recreate: impl Fn(&OwnedWorkload) -> Recreate,
) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for workload in wanted {
        let mut next = step(snapshot, workload, recreate(workload));
        let replaced = steps.iter().filter(|earlier| earlier.action == Action::Replace);
        let mut edges = replaced.flat_map(|earlier| dependencies(workload, &earlier.workload));
        if next.keeps_pods() && edges.any(|(_, dependency)| dependency.restart) {
            next.action = Action::Replace;
        }
        drop(edges);
        steps.push(next);
    }
    steps
}

/// A pod, or the pod template of a workload.
pub fn pod_of(object: &Value) -> &Value {
    if object["kind"] == "Pod" { object } else { &object["spec"]["template"] }
}

/// The lowercase kind and the name of each Secret, ConfigMap and claim that some pods or workloads use.
pub fn references<'a>(users: impl IntoIterator<Item = &'a Value>) -> BTreeSet<(String, String)> {
    let mut found = BTreeSet::new();
    for pod in users.into_iter().map(pod_of) {
        found.extend(required(pod).map(|(target, name)| (target.kind().to_lowercase(), name)));
        let pull_secrets = list(&pod["spec"]["imagePullSecrets"]).iter();
        found.extend(pull_secrets.map(|secret| ("secret".into(), text(&secret["name"]).into())));
    }
    found
}

/// The form in which [`references`] names an object.
pub fn reference(object: &Value) -> (String, String) {
    (text(&object["kind"]).to_lowercase(), name(object).to_owned())
}

/// The project's Secrets, ConfigMaps, Services and NetworkPolicies that neither the plan nor anything in the snapshot
/// needs. `current` names the workloads whose objects are all in the plan. Claims hold data, and are never returned.
pub fn unused<'a>(
    existing: impl IntoIterator<Item = &'a Value>,
    planned: &[Value],
    current: &BTreeSet<&str>,
    snapshot: &Snapshot<'_>,
) -> Vec<&'a Value> {
    let workloads = snapshot.workloads.iter().map(|workload| workload.object);
    let mut needed = references(workloads.chain(snapshot.pods.iter().copied()));
    needed.extend(planned.iter().map(reference));
    let is_explained =
        |workload: &str| current.contains(workload) || snapshot.workload(workload).is_none();
    let is_all_explained = snapshot.one_offs.is_empty()
        && snapshot.workloads.iter().all(|workload| is_explained(workload.name()));
    let is_unused = |object: &&Value| match text(&object["kind"]) {
        _ if needed.contains(&reference(object)) => false,
        // The objects of a one-off pod are deleted with it.
        _ if label(object, labels::ONE_OFF).is_some() => false,
        "Secret" | "ConfigMap" => true,
        "Service" | "NetworkPolicy" => {
            label(object, labels::SERVICE).map_or(is_all_explained, is_explained)
        }
        _ => false,
    };
    existing.into_iter().filter(is_unused).collect()
}

/// Whether deleting volumes includes a claim. Uploaded bind mounts and external volumes are never included, and the
/// claim of a pod's ephemeral volume is deleted with the pod.
pub fn is_deletable_volume(claim: &Value, includes_named: bool) -> bool {
    match label(claim, labels::VOLUME) {
        _ if !list(&claim["metadata"]["ownerReferences"]).is_empty() => false,
        Some(labels::NAMED) => includes_named,
        Some(labels::ANONYMOUS) => true,
        _ => false,
    }
}
