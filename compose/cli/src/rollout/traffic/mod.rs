//! Moves routes and published ports to new containers when these are ready, so that a release fails no request.
//!
//! A rollout applies the supporting objects in three parts. [`Traffic::first`] only adds to what serves now. After the step of
//! a workload comes its [`Handover`], and [`Traffic::last`] removes what only the old version needed. The old routes serve
//! after each single write, because a Service knows the ports of both versions ([`services`]).
//!
//! # Guarantees
//!
//! - A route of a running service changes only after the step of its new workload.
//! - A guard that a release adds or changes applies before any new container runs, and one that it removes stays until the
//!   handover.
//! - A service is replaced or removed only after its routes have moved to others, unless these depend on it.

mod handover;
mod routes;
mod services;
#[cfg(test)]
mod tests;

pub use handover::free_ports;
pub use services::keep_balancers;

use super::decide::{Action, Step, config_hash, reference};
use crate::applied::{APPLIED_HASH, stamped};
use crate::order::{closure, depends_on};
use crate::ports;
use crate::session::label;
use crate::state::{Container, OwnedWorkload, Snapshot};
use rkube_api::object::{find_annotation, text};
use rkube_compose_planner::labels;
use rkube_compose_planner::model::Protocol;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The supporting objects of a rollout, by the time at which they are applied.
#[derive(Clone, Default)]
pub struct Traffic {
    pub first: Vec<Value>,
    /// By the name of the workload.
    pub handovers: BTreeMap<String, Handover>,
    pub last: Vec<Value>,
}

/// What changes once a workload has started.
#[derive(Clone, Default)]
pub struct Handover {
    pub routes: Vec<Value>,
    /// The names of the routes that the release drops, and whose requests its routes get.
    pub dropped_routes: BTreeSet<String>,
    /// Its load balancer, if that gets further ports.
    pub balancer: Option<Value>,
    /// The workloads whose requests it takes over.
    predecessors: BTreeSet<String>,
    /// The ports of its containers that must accept connections before the routes move.
    route_ports: BTreeSet<u16>,
    /// The ports of its containers to which published ports of other workloads move.
    published_targets: BTreeSet<(u16, Protocol)>,
}

/// The project's supporting objects before and after a rollout, and what the rollout does to the workloads.
struct Transition<'a> {
    live: BTreeMap<(String, String), &'a Value>,
    planned: BTreeMap<(String, String), &'a Value>,
    /// The workloads that have a container that is not idle.
    serving: BTreeSet<&'a str>,
    /// The workloads that will run in their planned version.
    started: BTreeSet<&'a str>,
    /// The workloads that the rollout removes.
    removed: BTreeSet<&'a str>,
    /// The configuration hashes that are new, by the label of their service.
    new_versions: BTreeMap<&'a str, Vec<&'a str>>,
    /// The configuration hashes of the present pods and workloads.
    present_versions: BTreeSet<&'a str>,
}

/// The name of the workload to which a supporting object belongs; empty if there is none.
fn owner(object: &Value) -> &str {
    label(object, labels::SERVICE).unwrap_or_default()
}

fn by_reference(objects: &[Value]) -> BTreeMap<(String, String), &Value> {
    objects.iter().map(|object| (reference(object), object)).collect()
}

impl<'a> Transition<'a> {
    fn new(
        snapshot: &Snapshot<'a>,
        live: &'a [Value],
        planned: &'a [Value],
        steps: &'a [Step],
        current: &BTreeSet<&str>,
        removed: &'a [OwnedWorkload],
    ) -> Self {
        let is_serving = |workload| !snapshot.containers(workload).iter().all(Container::is_idle);
        let serving = snapshot.workloads.iter().filter(|workload| is_serving(workload));
        let started = steps
            .iter()
            .filter(|step| !step.starts.is_empty() && current.contains(step.workload.name()));
        let mut new_versions = BTreeMap::<_, Vec<_>>::new();
        for step in started.clone().filter(|step| step.action == Action::Replace) {
            let version = config_hash(step.workload.value());
            let live = snapshot.workload(step.workload.name());
            if live.is_some_and(|live| config_hash(live.value()) != version) {
                new_versions.entry(owner(step.workload.value())).or_default().extend(version);
            }
        }
        let versioned = snapshot
            .workloads
            .iter()
            .map(|workload| workload.object)
            .chain(snapshot.pods.iter().copied());
        Transition {
            live: by_reference(live),
            planned: by_reference(planned),
            serving: serving.map(|workload| owner(workload.object)).collect(),
            started: started.map(|step| step.workload.name()).collect(),
            removed: removed.iter().map(OwnedWorkload::name).collect(),
            new_versions,
            present_versions: versioned.filter_map(config_hash).collect(),
        }
    }

    fn live_of(&self, object: &Value) -> Option<&'a Value> {
        self.live.get(&reference(object)).copied()
    }

    fn planned_of(&self, object: &Value) -> Option<&'a Value> {
        self.planned.get(&reference(object)).copied()
    }

    fn is_unchanged(&self, planned: &Value) -> bool {
        let planned = stamped(planned);
        let hash = find_annotation(&planned, APPLIED_HASH);
        self.live_of(&planned).is_some_and(|live| find_annotation(live, APPLIED_HASH) == hash)
    }
}

fn of_kind<'m, 'a>(
    objects: &'m BTreeMap<(String, String), &'a Value>,
    kind: &'m str,
) -> impl Iterator<Item = &'a Value> + Clone + 'm {
    let start = (kind.to_lowercase(), String::new());
    objects
        .range(start..)
        .map(|(_, object)| *object)
        .take_while(move |object| object["kind"] == kind)
}

impl Traffic {
    /// Applies everything before the steps, for a rollout that disturbs no running container.
    pub fn at_once(planned: &[Value]) -> Self {
        Traffic { first: planned.to_vec(), ..Traffic::default() }
    }

    /// Divides the `planned` objects. `live` has the manifests of the cluster's, and `current` names the workloads that will
    /// match the plan. Pure.
    pub fn plan(
        snapshot: &Snapshot<'_>,
        live: &[Value],
        planned: &[Value],
        steps: &[Step],
        current: &BTreeSet<&str>,
        removed: &[OwnedWorkload],
    ) -> Self {
        let transition = Transition::new(snapshot, live, planned, steps, current, removed);
        let mut traffic = Traffic::default();
        for object in planned {
            match text(&object["kind"]) {
                _ if !transition.started.contains(owner(object)) => {
                    traffic.first.push(object.clone())
                }
                "Ingress" => traffic.add_route(&transition, object),
                "Service" if ports::is_balancer(object) => {
                    traffic.add_balancer(&transition, object)
                }
                "Service" => traffic.add_service(&transition, object),
                "NetworkPolicy" => traffic.add_policy(&transition, object),
                _ => traffic.first.push(object.clone()),
            }
        }
        traffic.add_dropped_routes(&transition);
        traffic.add_abandoned_services(&transition);
        traffic
    }

    fn handover_to(&mut self, object: &Value) -> &mut Handover {
        self.handovers.entry(owner(object).to_owned()).or_default()
    }

    /// Lets each workload that takes over requests precede the one that serves them now.
    pub fn order(&self, steps: &mut [Step]) {
        let mut workloads = Vec::from_iter(steps.iter().map(|step| step.workload.clone()));
        for (name, handover) in &self.handovers {
            let Some(successor) =
                workloads.iter().find(|workload| workload.name() == name).cloned()
            else {
                continue;
            };
            let service = &successor.owner().name;
            let earlier = closure(vec![successor.clone()], &workloads, depends_on);
            for (step, workload) in steps.iter_mut().zip(&mut workloads) {
                if handover.predecessors.contains(workload.name()) && !workload.is_among(&earlier) {
                    step.successors.insert(service.clone());
                    workload.record.services[0].depends_on.entry(service.clone()).or_default();
                }
            }
        }
    }
}
