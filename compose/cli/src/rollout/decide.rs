//! Decides what to create, replace, keep and delete. Pure.
//!
//! # Guarantees
//!
//! - With [`Recreate::Never`], [`step`] returns [`Action::Replace`] only for a workload that is already being deleted.
//! - [`unused`] returns no claim, and nothing that the plan contains or that [`references`] finds in the snapshot.
//! - [`is_deletable_volume`] holds only for a claim whose label marks it as a named, anonymous or dangling volume.
//!
//! # Assumptions
//!
//! - Two workloads with the same [`labels::CONFIG_HASH`] have equivalent pods. [`super::drift`] finds the exceptions.
//! - The caller passes only objects of the project.

use crate::order::restarts_with;
use crate::session::label;
use crate::state::{OwnedWorkload, Snapshot, Workload, pod_of};
use rkube_api::extensions::kept;
use rkube_api::kinds;
use rkube_api::object::references::required;
use rkube_api::object::{find_annotation, is_terminating, list, name, text};
use rkube_compose_planner::labels::{self, ServiceRecord};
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
    /// The orphans that are removed immediately before.
    pub displaced: Vec<OwnedWorkload>,
    /// The services that take over routes or ports of this one, and therefore go first.
    pub successors: BTreeSet<String>,
}

impl Step {
    /// Whether the existing workload stays.
    pub fn keeps_pods(&self) -> bool {
        !matches!(self.action, Action::Create | Action::Replace)
    }
}

pub fn config_hash(object: &Value) -> Option<&str> {
    find_annotation(object, labels::CONFIG_HASH)
}

/// The step that makes the cluster's workload match `planned`, and starts those of its services that are in `to_start`.
pub fn step(
    snapshot: &Snapshot<'_>,
    planned: &OwnedWorkload,
    recreate: Recreate,
    to_start: &BTreeSet<String>,
) -> Step {
    let Some(live) = snapshot.workload(planned.name()) else {
        return with_controls(planned.clone(), Action::Create, to_start, |_| true);
    };
    let has_changed = config_hash(live.value()) != config_hash(planned.value());
    let needs_new_pods = match recreate {
        Recreate::Always => true,
        Recreate::IfChanged => {
            has_changed || snapshot.has_outdated_pods(live) || snapshot.is_stuck_pulling(live)
        }
        Recreate::Never => false,
    };
    if needs_new_pods || is_terminating(live.value()) {
        return with_controls(planned.clone(), Action::Replace, to_start, |_| true);
    }

    // A workload that has changed but is not replaced keeps its definition, and gets only the planned replicas.
    let workload = if has_changed { live.definition(planned.replicas()) } else { planned.clone() };
    let is_stopped = |service: &ServiceRecord| {
        live.is_suspended() || live.control(service).is_some_and(|control| control.stopped)
    };
    let mut step = with_controls(workload, Action::Keep, to_start, is_stopped);
    if needs_start(snapshot, live, &step) {
        step.action = Action::Start;
    } else if needs_update(live, &step.workload) {
        step.action = Action::Update;
    }
    step
}

/// A step in whose workload a service is stopped if `is_stopped` holds for it and it is not in `to_start`.
fn with_controls(
    mut workload: OwnedWorkload,
    action: Action,
    to_start: &BTreeSet<String>,
    is_stopped: impl Fn(&ServiceRecord) -> bool,
) -> Step {
    let mut starts = BTreeSet::new();
    for service in &workload.record.services {
        let is_started = to_start.contains(&service.name);
        if is_started {
            starts.insert(service.name.clone());
        }
        let mut control = workload.control(service).unwrap_or_default();
        control.stopped = is_stopped(service) && !is_started;
        let key = kept::key(&service.container);
        workload.object["metadata"]["annotations"][key] = control.encode().into();
        if workload.object["kind"] == kinds::CRON_JOB.name {
            workload.object["spec"]["suspend"] = control.stopped.into();
        }
    }
    Step { workload, action, starts, displaced: Vec::new(), successors: BTreeSet::new() }
}

/// Whether a service that a step starts does not run in the workload that stays.
fn needs_start<'a>(snapshot: &Snapshot<'a>, live: &Workload<&'a Value>, step: &Step) -> bool {
    if step.starts.is_empty() || step.workload.replicas() == 0 {
        return false;
    }
    let containers = snapshot.containers(live);
    let has_idle_container = containers
        .iter()
        .any(|container| step.starts.contains(&container.service.name) && container.is_idle());
    live.is_suspended() || containers.is_empty() || has_idle_container
}

/// Whether the replicas, the record or the controls of a workload differ from the desired ones.
fn needs_update(live: &Workload<&Value>, desired: &OwnedWorkload) -> bool {
    // The nodes determine the number of a DaemonSet's pods.
    let is_scaled = !live.is_global() && live.replicas() != desired.replicas();
    let mut services = desired.record.services.iter();
    let has_other_controls =
        services.any(|service| live.control(service) != desired.control(service));
    is_scaled || live.record != desired.record || has_other_controls
}

/// The steps for workloads in dependency order. A workload is also restarted if it depends on a replaced one with
/// `restart: true`.
pub fn steps(
    snapshot: &Snapshot<'_>,
    planned: &[OwnedWorkload],
    recreate: impl Fn(&OwnedWorkload) -> Recreate,
    to_start: &BTreeSet<String>,
) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for workload in planned {
        let mut next = step(snapshot, workload, recreate(workload), to_start);
        let follows_replacement = steps.iter().any(|earlier| {
            earlier.action == Action::Replace && restarts_with(workload, &earlier.workload)
        });
        if follows_replacement && next.keeps_pods() && !next.starts.is_empty() {
            next.action = Action::Restart;
        }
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

/// The [`references`] of all workloads and pods of a project.
pub fn references_in(snapshot: &Snapshot<'_>) -> BTreeSet<(String, String)> {
    let workloads = snapshot.workloads.iter().map(|workload| workload.object);
    references(workloads.chain(snapshot.pods.iter().copied()))
}

/// The object among `objects` that has the kind and the name of `object`.
pub fn counterpart<'a>(objects: &'a [Value], object: &Value) -> Option<&'a Value> {
    let key = reference(object);
    objects.iter().find(|candidate| reference(candidate) == key)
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
    let mut needed = references_in(snapshot);
    needed.extend(planned.iter().map(reference));
    // No pod refers to a Service, a route or a policy. The absence of one from the plan shows that it is unused only if
    // the plan covers its workload, or if that workload is gone.
    let is_covered =
        |workload: &str| current.contains(workload) || snapshot.workload(workload).is_none();
    let is_project_covered = snapshot.one_offs.is_empty()
        && snapshot.workloads.iter().all(|workload| is_covered(workload.name()));

    let mut unused = Vec::new();
    for object in existing {
        // The objects of a one-off pod are deleted with it.
        let belongs_to_one_off = label(object, labels::ONE_OFF).is_some();
        if belongs_to_one_off || needed.contains(&reference(object)) {
            continue;
        }
        let belongs_to_route = find_annotation(object, labels::URL).is_some();
        let is_unused = match text(&object["kind"]) {
            "Secret" | "ConfigMap" if !belongs_to_route => true,
            "Secret" | "Service" | "Ingress" | "NetworkPolicy" => {
                match label(object, labels::SERVICE) {
                    Some(workload) => is_covered(workload),
                    None => is_project_covered,
                }
            }
            _ => false,
        };
        if is_unused {
            unused.push(object);
        }
    }
    unused
}

/// Whether deleting volumes includes a claim. Uploaded bind mounts and external volumes are never included, and the
/// claim of a pod's ephemeral volume is deleted with the pod.
pub fn is_deletable_volume(claim: &Value, includes_named: bool) -> bool {
    if rkube_api::object::controller(claim).is_some() {
        return false;
    }
    match label(claim, labels::VOLUME) {
        Some(labels::NAMED | labels::DANGLING) => includes_named,
        Some(labels::ANONYMOUS) => true,
        _ => false,
    }
}
