//! Decides what to create, replace, keep and delete. Pure.

use crate::order::dependencies;
use crate::session::{annotation, label};
use crate::state::{Container, OwnedWorkload, Snapshot, pod_of};
use rkube_api::extensions::kept::{self, Control};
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
    /// Change the number of replicas, the record or the controls, and keep the running pods.
    Update,
    /// Start the containers that are stopped or have exited.
    Start,
    /// Also stop and start the containers that run.
    Restart,
    Replace,
}

/// A workload as it should be, and how to get there.
#[derive(Clone, Debug)]
pub struct Step {
    pub workload: OwnedWorkload,
    pub action: Action,
    /// The workload's services that should run afterwards. The others stay as they are, or are created stopped.
    pub starts: BTreeSet<String>,
}

impl Step {
    /// Whether the existing workload stays.
    pub fn keeps_pods(&self) -> bool {
        !matches!(self.action, Action::Create | Action::Replace)
    }
}

pub fn config_hash(object: &Value) -> Option<&str> {
    annotation(object, labels::CONFIG_HASH)
}

/// The step that makes the cluster's workload match `wanted`, and starts those of its services that are in `starts`.
pub fn step(
    snapshot: &Snapshot<'_>,
    wanted: &OwnedWorkload,
    recreate: Recreate,
    starts: &BTreeSet<String>,
) -> Step {
    let live = snapshot.workload(wanted.name());
    let has_changed =
        live.is_some_and(|live| config_hash(live.value()) != config_hash(wanted.value()));
    let (mut workload, action) = match (live, recreate) {
        (None, _) => (wanted.clone(), Action::Create),
        (Some(live), _) if is_terminating(live.value()) => (wanted.clone(), Action::Replace),
        (_, Recreate::Always) => (wanted.clone(), Action::Replace),
        (_, Recreate::IfChanged) if has_changed => (wanted.clone(), Action::Replace),
        (Some(live), Recreate::IfChanged)
            if snapshot.has_outdated_pods(live) || snapshot.is_stuck_pulling(live) =>
        {
            (wanted.clone(), Action::Replace)
        }
        (Some(live), _) if has_changed => (live.definition(wanted.replicas()), Action::Keep),
        _ => (wanted.clone(), Action::Keep),
    };
    let kept = live.filter(|_| action == Action::Keep);
    let services = workload.record.services.clone();
    for service in &services {
        let was_stopped = kept.is_none_or(|live| {
            live.is_suspended() || live.control(service).is_some_and(|control| control.stopped)
        });
        let stopped = was_stopped && !starts.contains(&service.name);
        let control = Control { stopped, ..workload.control(service).unwrap_or_default() };
        workload.object["metadata"]["annotations"][kept::key(&service.container)] =
            control.encode().into();
    }
    let starts =
        BTreeSet::from_iter(services.iter().map(|s| s.name.clone()).filter(|s| starts.contains(s)));
    let Some(live) = kept else { return Step { workload, action, starts } };
    let is_current = (live.is_global() || live.replicas() == workload.replicas())
        && live.record == workload.record
        && services.iter().all(|service| live.control(service) == workload.control(service));
    let containers = snapshot.containers(live);
    let mut started =
        containers.iter().filter(|container| starts.contains(&container.service.name));
    let is_down = live.is_suspended() || containers.is_empty() || started.any(Container::is_idle);
    let action = if is_down && !starts.is_empty() && workload.replicas() > 0 {
        Action::Start
    } else if is_current {
        Action::Keep
    } else {
        Action::Update
    };
    Step { workload, action, starts }
}

/// The steps for workloads in dependency order. A workload is also restarted if it depends on a replaced one with
/// `restart: true`.
pub fn steps(
    snapshot: &Snapshot<'_>,
    wanted: &[OwnedWorkload],
    recreate: impl Fn(&OwnedWorkload) -> Recreate,
    starts: &BTreeSet<String>,
) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for workload in wanted {
        let mut next = step(snapshot, workload, recreate(workload), starts);
        let replaced = steps.iter().filter(|earlier| earlier.action == Action::Replace);
        let mut edges = replaced.flat_map(|earlier| dependencies(workload, &earlier.workload));
        if next.keeps_pods()
            && !next.starts.is_empty()
            && edges.any(|(_, dependency)| dependency.restart)
        {
            next.action = Action::Restart;
        }
        drop(edges);
        steps.push(next);
    }
    steps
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

/// The supporting objects that neither the plan nor anything in the snapshot needs. `current` names the workloads whose
/// objects are all in the plan. Claims hold data, and are never returned.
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
        "Secret" | "ConfigMap" if annotation(object, labels::URL).is_none() => true,
        "Secret" | "Service" | "Ingress" | "NetworkPolicy" => {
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
        Some(labels::NAMED | labels::DANGLING) => includes_named,
        Some(labels::ANONYMOUS) => true,
        _ => false,
    }
}
