//! Invariants over the history of a run. A pure function from events in revision order to violations. The invariants of
//! each workload kind are an [`Invariant`] in a separate file.

mod budgets;
mod claims;
mod daemons;
mod deployments;
mod identities;
mod jobs;
mod schedules;
#[cfg(test)]
mod tests;

pub use jobs::is_tracked;

use crate::history::{Change, Event, Objects, fold, name_of};
use crate::nodes::{MEBIBYTES, MILLI_CPU, PODS};
use crate::rest::{condition, controller, is_terminal, is_terminating};
use crate::user::USER_FINALIZER;
use crate::wire::Acknowledged;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// The kinds whose generation tracks spec changes.
const WITH_GENERATION: [&str; 6] =
    ["Deployment", "ReplicaSet", "StatefulSet", "DaemonSet", "Job", "CronJob"];

/// The recorded history of a run.
pub struct Recording {
    /// In order of revision.
    pub events: Vec<Event>,
    pub acknowledged: Vec<Acknowledged>,
    /// UIDs whose finalizer the user removed or tried to remove.
    pub released: BTreeSet<String>,
    /// The revision range in which no fault was injected.
    pub calm: Option<(u64, u64)>,
    /// The revision after which only evictions removed pods.
    pub drain: Option<u64>,
    /// Violations by the watch streams themselves.
    pub watch_violations: Vec<String>,
}

/// Returns the first 20 violations.
pub fn check(recording: &Recording) -> Vec<String> {
    let mut violations = recording.watch_violations.clone();
    violations.extend(lost_writes(recording));
    let mut walk = Checker::new(recording);
    for event in &recording.events {
        walk.take(event);
    }
    violations.extend(walk.violations);
    violations.truncate(20);
    violations
}

/// Each acknowledged write must be in the history.
fn lost_writes(recording: &Recording) -> Vec<String> {
    let observed: BTreeSet<(&str, u64)> = recording
        .events
        .iter()
        .map(|e| (e.object["metadata"]["uid"].as_str().unwrap_or_default(), e.revision))
        .collect();
    let watched = |kind: &str| crate::history::KINDS.iter().any(|(k, _)| *k == kind);
    let lost = recording
        .acknowledged
        .iter()
        .filter(|a| watched(&a.kind) && !observed.contains(&(&a.uid, a.revision)));
    lost.map(|a| format!("lost: {} gave {} of {}", a.what, a.revision, a.uid)).collect()
}

/// The cluster state immediately after an event.
struct State<'a> {
    objects: &'a HashMap<&'static str, Objects>,
    /// No faults are injected, and changes happen one at a time.
    is_calm: bool,
    /// Pods are removed only by eviction.
    is_drain: bool,
}

impl State<'_> {
    fn all(&self, kind: &str) -> impl Iterator<Item = &Value> {
        self.objects.get(kind).into_iter().flat_map(BTreeMap::values).map(|object| &**object)
    }

    /// The objects of a kind that `owner` controls.
    fn owned(&self, kind: &str, owner: &str) -> impl Iterator<Item = &Value> {
        self.all(kind).filter(move |object| controller(object) == Some(owner))
    }

    /// The controller of `object`, if it is of this kind.
    fn owner(&self, kind: &str, object: &Value) -> Option<&Value> {
        let owner = object["metadata"]["ownerReferences"].as_array()?;
        let owner = owner.iter().find(|o| o["controller"] == true && o["kind"] == kind)?;
        let name = (name_of(object).0, owner["name"].as_str()?.to_owned());
        let found = self.objects.get(kind)?.get(&name)?;
        (uid(found) == owner["uid"]).then_some(&**found)
    }
}

/// The invariants of one workload kind.
trait Invariant {
    /// Processes an event; `old` is the object's previous state. Adds any violations to `violations`.
    fn take(
        &mut self,
        now: &State,
        event: &Event,
        old: Option<&Value>,
        violations: &mut Vec<String>,
    );
}

/// Replays the events, tracking the state at each.
struct Checker<'a> {
    recording: &'a Recording,
    objects: HashMap<&'static str, Objects>,
    bound: HashMap<String, String>,
    invariants: Vec<Box<dyn Invariant>>,
    calm_broken: bool,
    violations: Vec<String>,
}

impl<'a> Checker<'a> {
    fn new(recording: &'a Recording) -> Self {
        Checker {
            recording,
            objects: HashMap::new(),
            bound: HashMap::new(),
            invariants: vec![
                Box::new(deployments::Deployments::default()),
                Box::new(identities::Identities::default()),
                Box::new(daemons::Daemons::default()),
                Box::new(jobs::Jobs::default()),
                Box::new(schedules::Schedules::default()),
                Box::new(budgets::Budgets),
                Box::new(claims::Claims),
            ],
            calm_broken: false,
            violations: Vec::new(),
        }
    }

    fn report(&mut self, event: &Event, what: &str) {
        let name = name_of(&event.object);
        self.violations.push(format!("at {} {} {name:?}: {what}", event.revision, event.kind));
    }

    fn is_calm(&self, event: &Event) -> bool {
        let calm =
            self.recording.calm.is_some_and(|(a, b)| a < event.revision && event.revision <= b);
        calm && !self.calm_broken
    }

    fn is_drain(&self, event: &Event) -> bool {
        self.recording.drain.is_some_and(|from| from < event.revision) && !self.calm_broken
    }

    fn take(&mut self, event: &Event) {
        let objects = self.objects.entry(event.kind).or_default();
        let old = objects.get(&name_of(&event.object)).cloned();
        let inconsistency = fold(objects, event);
        if let Some(problem) = inconsistency {
            self.report(event, &problem);
        }
        self.owners(event);
        self.finalizers(event, old.as_deref());
        self.generations(event, old.as_deref());
        match event.kind {
            "Pod" => self.pod(event),
            "Node" if self.is_calm(event) || self.is_drain(event) => {
                // A node that was starved of CPU time counts as a fault, so the calm phase is over.
                self.calm_broken |= condition(&event.object, "Ready") != Some("True");
            }
            _ => {}
        }
        self.check_invariants(event, old.as_deref());
    }

    fn check_invariants(&mut self, event: &Event, old: Option<&Value>) {
        let is_calm = self.is_calm(event);
        let is_drain = self.is_drain(event);
        let now = State { objects: &self.objects, is_calm, is_drain };
        let mut violations = Vec::new();
        self.invariants.iter_mut().for_each(|law| law.take(&now, event, old, &mut violations));
        violations.iter().for_each(|violation| self.report(event, violation));
    }

    fn owners(&mut self, event: &Event) {
        let owners = event.object["metadata"]["ownerReferences"].as_array();
        let controllers =
            owners.map_or(0, |o| o.iter().filter(|o| o["controller"] == true).count());
        if controllers > 1 {
            self.report(event, "two controllers");
        }
    }

    fn finalizers(&mut self, event: &Event, old: Option<&Value>) {
        let held = |o: &Value| {
            let finalizers = o["metadata"]["finalizers"].as_array();
            finalizers.is_some_and(|f| f.iter().any(|f| f == USER_FINALIZER))
        };
        let released = self.recording.released.contains(uid(&event.object));
        if event.change == Change::Deleted && old.is_some_and(held) && !released {
            self.report(event, "gone though a finalizer held it");
        }
    }

    fn generations(&mut self, event: &Event, old: Option<&Value>) {
        let Some(old) = old.filter(|old| uid(old) == uid(&event.object)) else { return };
        let new = &*event.object;
        let of = |o: &Value| o["metadata"]["generation"].as_i64().unwrap_or(0);
        let observed = |o: &Value| o["status"]["observedGeneration"].as_i64().unwrap_or(0);
        if of(new) < of(old) || observed(new) < observed(old) {
            self.report(event, "a generation went back");
        }
        if observed(new) > of(new) {
            self.report(event, "a generation was observed that never was");
        }
        // For Deployments, annotations bump the generation like the spec, except the revision annotation, which is
        // written with the status.
        let notes = |o: &Value| {
            let mut notes = o["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
            notes.retain(|key, _| {
                event.kind == "Deployment" && key != "deployment.kubernetes.io/revision"
            });
            notes
        };
        let same = old["spec"] == new["spec"]
            && notes(old) == notes(new)
            && is_terminating(old) == is_terminating(new);
        if WITH_GENERATION.contains(&event.kind) && same != (of(old) == of(new)) {
            self.report(event, "generation and spec do not change together");
        }
    }

    fn pod(&mut self, event: &Event) {
        let node = event.object["spec"]["nodeName"].as_str().unwrap_or_default();
        let uid = uid(&event.object).to_owned();
        let known = self.bound.get(&uid).cloned().unwrap_or_default();
        if known != node && !known.is_empty() {
            self.report(event, &format!("moved from {known} to {node:?}"));
        }
        if known.is_empty() && !node.is_empty() {
            self.bound.insert(uid, node.to_owned());
            self.check_fit(event, node);
        }
    }

    /// A node's pods must fit whenever a pod is bound to it.
    fn check_fit(&mut self, event: &Event, node: &str) {
        let pods: Vec<Arc<Value>> = self.objects["Pod"]
            .values()
            .filter(|p| p["spec"]["nodeName"] == node && !is_terminal(p))
            .cloned()
            .collect();
        let total = |resource: &str| pods.iter().map(|p| request(p, resource)).sum::<u64>();
        let ports: Vec<u64> = pods.iter().flat_map(|p| host_ports(p)).collect();
        let distinct: BTreeSet<u64> = ports.iter().copied().collect();
        let cpu = total("cpu");
        let memory = total("memory");
        if cpu > MILLI_CPU || memory > MEBIBYTES || pods.len() > PODS {
            self.report(event, &format!("{node}: {cpu}m, {memory}Mi, {} pods", pods.len()));
        }
        if distinct.len() != ports.len() {
            self.report(event, &format!("{node}: a host port twice"));
        }
    }
}

fn uid(object: &Value) -> &str {
    object["metadata"]["uid"].as_str().unwrap_or_default()
}

/// The millicores or mebibytes that a pod requests.
fn request(pod: &Value, resource: &str) -> u64 {
    let containers = pod["spec"]["containers"].as_array().into_iter().flatten();
    let amounts = containers.filter_map(|c| c["resources"]["requests"][resource].as_str());
    amounts.map(|text| amount(text, resource)).sum()
}

fn amount(text: &str, resource: &str) -> u64 {
    let quantity: rkube_api::quantity::Quantity = text.parse().expect("a quantity");
    match resource {
        "cpu" => u64::try_from(quantity.as_milli()).expect("few cores"),
        _ => u64::try_from(quantity.value()).expect("little memory") >> 20,
    }
}

fn host_ports(pod: &Value) -> Vec<u64> {
    let containers = pod["spec"]["containers"].as_array().into_iter().flatten();
    let ports = containers.flat_map(|c| c["ports"].as_array().into_iter().flatten());
    ports.filter_map(|p| p["hostPort"].as_u64()).collect()
}
