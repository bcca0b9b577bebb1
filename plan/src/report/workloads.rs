//! What happens to the pods of each workload.

use super::changes::Edit;
use super::{Outcome, Writer};
use crate::object::{
    self, DAEMON_SETS, DEPLOYMENTS, JOBS, PODS, REPLICA_SETS, is_workload, owned, reference,
    version_in,
};
use crate::pod::{self, is_active, is_pending, is_running, ready_since};
use jiff::{SignedDuration, Timestamp};
use rkube_api::extensions::kept::Control;
use rkube_api::object::{condition, list, text};
use rkube_apiserver::plans::{Change, Key, Object, View};
use rkube_wire::plan::{self, Preemption, Replicas, Unblocked};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// The labels that identify the template of a pod.
const REVISION_LABELS: [&str; 2] = ["pod-template-hash", "controller-revision-hash"];

/// A workload that the plan affects.
pub struct Workload<'a> {
    /// Its latest version.
    pub object: Arc<Object>,
    /// Its active pods at the baseline and at the end.
    pub before: Vec<Arc<Object>>,
    pub after: Vec<Arc<Object>>,
    /// The changes of its pods, in order.
    pub changes: Vec<&'a Change>,
    pub counts: plan::Workload,
}

impl Workload<'_> {
    fn has_effect(&self) -> bool {
        let plan::Workload { created, replaced, moved, deleted, before, after, .. } = &self.counts;
        created + replaced + moved + deleted > 0 || before != after
    }
}

/// The workloads that the user edits, and those whose pods or failures differ from the baseline. A pod whose status the
/// scheduler merely rewords does not make its workload affected.
pub fn affected<'a>(outcome: &'a Outcome, edits: &[Edit]) -> Vec<Workload<'a>> {
    let mut found: BTreeMap<Key, (Arc<Object>, Vec<&Change>)> = BTreeMap::new();
    let mut by_pod: HashMap<&str, Arc<Object>> = HashMap::new();
    for change in &outcome.changes {
        let Some(object) = change.after.as_ref().or(change.before.as_ref()) else { continue };
        if *object.key.resource == *PODS {
            let workload =
                by_pod.entry(&object.header.uid).or_insert_with(|| outcome.workload_of(object));
            found
                .entry(workload.key.clone())
                .or_insert_with(|| (Arc::clone(workload), Vec::new()))
                .1
                .push(change);
        }
    }
    let edited = edits.iter().map(|edit| &edit.object.key).filter(|key| is_workload(key));
    let failing = outcome.failures.keys().filter(|key| !outcome.baseline.failures.contains(key));
    let mut named = BTreeSet::new();
    for object in edited.chain(failing).filter_map(|key| outcome.latest(key)) {
        let workload = if *object.key.resource == *REPLICA_SETS {
            outcome.workload_of(&object)
        } else {
            object
        };
        named.insert(workload.key.clone());
        found.entry(workload.key.clone()).or_insert((workload, Vec::new()));
    }
    let workloads = found.into_values().map(|(object, changes)| measure(outcome, object, changes));
    workloads
        .filter(|workload| workload.has_effect() || named.contains(&workload.object.key))
        .collect()
}

/// The active pods of the workload that has this key in a view.
pub fn active_pods(view: &View, key: &Key) -> Vec<Arc<Object>> {
    let Some(workload) = view.get(key) else { return Vec::new() };
    let mut pods = match &*key.resource {
        PODS => vec![workload],
        DEPLOYMENTS => owned(view, REPLICA_SETS, &workload)
            .iter()
            .flat_map(|set| owned(view, PODS, set))
            .collect(),
        _ => owned(view, PODS, &workload),
    };
    pods.retain(|pod| is_active(pod));
    pods
}

/// The number of pods that the workload with this key should have, given the number that it has.
pub fn desired(view: &View, key: &Key, active: usize) -> u32 {
    let Some(workload) = view.get(key).filter(|workload| !workload.header.terminating) else {
        return 0;
    };
    let workload = object::json(&workload);
    let count = match &*key.resource {
        DAEMON_SETS => workload["status"]["desiredNumberScheduled"].as_u64(),
        resource if resource != JOBS && is_workload(key) => workload["spec"]["replicas"].as_u64(),
        _ => None,
    };
    count.unwrap_or(active as u64) as u32
}

fn measure<'a>(outcome: &Outcome, object: Arc<Object>, changes: Vec<&'a Change>) -> Workload<'a> {
    let start = &outcome.baseline.view;
    let end = &outcome.end;
    let key = &object.key;
    let before = active_pods(start, key);
    let after = active_pods(end, key);
    // A pod that is orphaned or adopted is neither gone nor new.
    let absent = |pods: &[Arc<Object>], view: &View| -> Vec<Arc<Object>> {
        pods.iter()
            .filter(|pod| !version_in(view, pod).is_some_and(|pod| is_active(&pod)))
            .cloned()
            .collect()
    };
    let gone = absent(&before, end);
    let new = absent(&after, start);
    let paired = gone.len().min(new.len());
    let moved = count_moved(&gone, &new);
    let replicas = |view: &View, pods: &[Arc<Object>], now: Timestamp| {
        let mut availability = Availability::new(outcome, view);
        let available = pods.iter().filter(|pod| availability.of(pod).is_some_and(|at| at <= now));
        Replicas { desired: desired(view, key, pods.len()), available: available.count() as u32 }
    };
    let first = replicas(start, &before, outcome.baseline.time);
    let last = replicas(end, &after, outcome.time);
    let state = |pods: &[Arc<Object>]| {
        BTreeSet::from_iter(pods.iter().map(|pod| (pod.header.uid.clone(), is_running(pod))))
    };
    let counts = plan::Workload {
        object: reference(&object),
        created: (new.len() - paired) as u32,
        replaced: (paired - moved) as u32,
        moved: moved as u32,
        deleted: (gone.len() - paired) as u32,
        before: first,
        after: last,
        fewest_available: fewest_available(outcome, &before, &changes)
            .min(first.available)
            .min(last.available),
        in_progress: state(&active_pods(outcome.fork.base(), key)) != state(&before),
    };
    Workload { object, before, after, changes, counts }
}

/// How many of the bound pods that are gone have a successor of the same template on another node.
fn count_moved(gone: &[Arc<Object>], new: &[Arc<Object>]) -> usize {
    // For each template, the change in the number of pods on each node.
    let mut balance: HashMap<Option<&str>, HashMap<&str, i64>> = HashMap::new();
    for (pod, change) in gone.iter().map(|pod| (pod, -1)).chain(new.iter().map(|pod| (pod, 1))) {
        let revision =
            pod.header.labels.iter().find(|(name, _)| REVISION_LABELS.contains(&&**name));
        if let Some(node) = pod::node(pod) {
            *balance
                .entry(revision.map(|(_, value)| &**value))
                .or_default()
                .entry(node)
                .or_default() += change;
        }
    }
    let moved = |nodes: &HashMap<&str, i64>| {
        let total = |sign: i64| nodes.values().map(|change| (change * sign).max(0)).sum::<i64>();
        total(1).min(total(-1)) as usize
    };
    balance.values().map(moved).sum()
}

/// Replays the changes of a workload's pods, and counts the available ones whenever one is lost.
fn fewest_available(outcome: &Outcome, before: &[Arc<Object>], changes: &[&Change]) -> u32 {
    let mut availability = Availability::new(outcome, &outcome.end);
    let mut available_at: HashMap<&str, Timestamp> =
        before.iter().filter_map(|pod| Some((&*pod.header.uid, availability.of(pod)?))).collect();
    let count =
        |pods: &HashMap<&str, Timestamp>, now| pods.values().filter(|at| **at <= now).count();
    let mut fewest = count(&available_at, outcome.baseline.time);
    for change in changes {
        let uid = &*change.object().header.uid;
        if let Some(at) = change.after.as_ref().and_then(|pod| availability.of(pod)) {
            available_at.insert(uid, at);
        } else if available_at.remove(uid).is_some() {
            let ticks = outcome.ticks.partition_point(|(revision, _)| *revision < change.revision);
            let now =
                outcome.ticks[..ticks].last().map_or(outcome.baseline.time, |(_, time)| *time);
            fewest = fewest.min(count(&available_at, now));
        }
    }
    fewest as u32
}

/// Computes when pods become available, under the `minReadySeconds` that their controllers have in a view.
struct Availability<'a> {
    outcome: &'a Outcome<'a>,
    view: &'a View,
    min_ready: HashMap<Key, i64>,
}

impl<'a> Availability<'a> {
    fn new(outcome: &'a Outcome<'a>, view: &'a View) -> Self {
        Availability { outcome, view, min_ready: HashMap::new() }
    }

    /// `None` if the pod is not ready, not active, or stopped.
    fn of(&mut self, pod: &Object) -> Option<Timestamp> {
        let pod = (is_active(pod) && is_running(pod)).then(|| object::json(pod))?;
        // A simulated node starts every container.
        let mut controls = list(&pod["spec"]["containers"])
            .iter()
            .filter_map(|c| Control::of(&pod, text(&c["name"])));
        if controls.any(|control| control.stopped) {
            return None;
        }
        let since = ready_since(&pod)?;
        let seconds = object::controller_of(&pod, &self.outcome.registry).map_or(0, |key| {
            *self.min_ready.entry(key).or_insert_with_key(|key| {
                let owner = self.view.get(key).or_else(|| self.outcome.latest(key));
                owner
                    .and_then(|owner| object::json(&owner)["spec"]["minReadySeconds"].as_i64())
                    .unwrap_or(0)
            })
        });
        match seconds {
            0 => Some(Timestamp::MIN),
            _ => since.checked_add(SignedDuration::from_secs(seconds)).ok(),
        }
    }
}

pub fn write(outcome: &Outcome, workloads: &[Workload], writer: &mut Writer) {
    let mut workload_of_pod = HashMap::new();
    for workload in workloads {
        let pods = workload.changes.iter().map(|change| change.object());
        workload_of_pod.extend(pods.map(|pod| (&*pod.header.uid, &workload.object)));
    }
    for workload in workloads {
        if workload.has_effect() {
            writer.add(
                |report| &mut report.workloads,
                &[&workload.object],
                workload.counts.clone(),
            );
        }
        let has_started = |pod: &&Arc<Object>| {
            is_pending(pod) && version_in(&outcome.end, pod).is_some_and(|pod| is_running(&pod))
        };
        let pods = workload.before.iter().filter(has_started).count() as u32;
        if pods > 0 {
            let entry = Unblocked { workload: workload.counts.object.clone(), pods };
            writer.add(|report| &mut report.unblocked, &[&workload.object], entry);
        }
        for victim in victims(outcome, workload) {
            let preemptor = outcome.preemptors.get(&*victim.header.uid);
            let preemptor = preemptor.and_then(|uid| workload_of_pod.get(uid.as_str()));
            let entry = Preemption {
                victim: reference(victim),
                workload: workload.counts.object.clone(),
                node: pod::node(victim).unwrap_or_default().to_owned(),
                preemptor: preemptor
                    .filter(|object| outcome.fork.may_read(object))
                    .map(|object| reference(object)),
            };
            writer.add(|report| &mut report.preemptions, &[victim, &workload.object], entry);
        }
    }
}

/// The pods of the baseline that the scheduler has evicted.
fn victims<'a>(outcome: &Outcome, workload: &Workload<'a>) -> Vec<&'a Arc<Object>> {
    let victim = |change: &&'a Change| {
        let old = change.before.as_ref().filter(|old| is_active(old))?;
        let is_deleted = change.after.as_ref().is_none_or(|new| new.header.terminating);
        let is_preempted = is_deleted
            && version_in(&outcome.baseline.view, old).is_some()
            && condition(&object::json(old), "DisruptionTarget")["reason"]
                == "PreemptionByScheduler";
        is_preempted.then_some(old)
    };
    workload.changes.iter().filter_map(victim).collect()
}
