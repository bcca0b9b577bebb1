//! The comparable part of an outcome, from a plan's report or from the real cluster's watch events.

use super::cluster::Cluster;
use super::scenario::Write;
use crate::history::{Event, Objects, fold, name_of};
use crate::rest::{condition, controller, is_active, is_ready};
use rkube_wire::diff::Diff;
use rkube_wire::plan::{ObjectRef, Report};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Default)]
pub struct Summary {
    /// Counts by topic and subject, without zeros. They must be equal.
    counts: BTreeMap<(&'static str, String), u32>,
    /// The fewest available pods of each workload.
    fewest: BTreeMap<String, u32>,
    /// The workloads with `minReadySeconds`. For them, ready pods are observed, of which some are not yet available.
    waiting: BTreeSet<String>,
}

fn id(object: &ObjectRef) -> String {
    format!("{}/{}", object.namespace, object.name)
}

fn id_of(object: &Value) -> String {
    let (namespace, name) = name_of(object);
    format!("{namespace}/{name}")
}

/// The workload of a pod or a ReplicaSet, by a label of its template.
fn app(object: &Value) -> String {
    format!(
        "{}/{}",
        name_of(object).0,
        object["metadata"]["labels"]["app"].as_str().unwrap_or_default()
    )
}

fn number(value: &Value) -> u32 {
    value.as_u64().unwrap_or(0) as u32
}

/// The objects of each kind at one revision.
#[derive(Clone, Default)]
struct State(BTreeMap<&'static str, Objects>);

impl State {
    fn apply(&mut self, event: &Event) {
        fold(self.0.entry(event.kind).or_default(), event);
    }

    fn all(&self, kind: &str) -> impl Iterator<Item = &Arc<Value>> {
        self.0.get(kind).into_iter().flat_map(BTreeMap::values)
    }

    /// A workload's active pods by UID.
    fn pods(&self, workload: &str) -> BTreeMap<&str, &Value> {
        let pods = self.all("Pod").filter(|pod| app(pod) == workload && is_active(pod));
        pods.map(|pod| (pod["metadata"]["uid"].as_str().unwrap(), &**pod)).collect()
    }

    fn ready(&self, workload: &str) -> u32 {
        self.pods(workload).values().filter(|pod| is_ready(pod)).count() as u32
    }

    fn workloads(&self) -> impl Iterator<Item = &Arc<Value>> {
        ["Deployment", "StatefulSet", "DaemonSet"].into_iter().flat_map(|kind| self.all(kind))
    }

    /// The desired and the available replicas, as the workload's controller reports them.
    fn replicas(&self, workload: &str) -> [u32; 2] {
        let Some(object) = self.workloads().find(|object| id_of(object) == workload) else {
            return [0, 0];
        };
        let status = &object["status"];
        [
            number(&object["spec"]["replicas"]) + number(&status["desiredNumberScheduled"]),
            number(&status["availableReplicas"]) + number(&status["numberAvailable"]),
        ]
    }
}

impl Summary {
    fn add(&mut self, topic: &'static str, subject: impl Into<String>, count: u32) {
        if count > 0 {
            *self.counts.entry((topic, subject.into())).or_default() += count;
        }
    }

    /// `pods` are created, replaced, moved and deleted; `replicas` are desired and available, before and after.
    fn add_workload(&mut self, id: &str, pods: [u32; 4], replicas: [[u32; 2]; 2], fewest: u32) {
        for (topic, count) in ["created", "replaced", "moved", "deleted"].into_iter().zip(pods) {
            self.add(topic, id, count);
        }
        self.add("replicas", format!("{id} {replicas:?}"), 1);
        self.fewest.insert(id.to_owned(), fewest);
    }

    pub fn topics(&self) -> impl Iterator<Item = &'static str> {
        BTreeSet::from_iter(self.counts.keys().map(|(topic, _)| *topic)).into_iter()
    }

    pub fn of(report: &Report) -> Self {
        let mut summary = Summary::default();
        for change in &report.changes {
            let subject = format!(
                "{:?} {} {} {:?}",
                change.action,
                change.object.kind,
                id(&change.object),
                change.diff.render()
            );
            summary.add("change", subject, 1);
        }
        for w in &report.workloads {
            let replicas =
                [w.before, w.after].map(|replicas| [replicas.desired, replicas.available]);
            summary.add_workload(
                &id(&w.object),
                [w.created, w.replaced, w.moved, w.deleted],
                replicas,
                w.fewest_available,
            );
            summary.add("in progress", id(&w.object), w.in_progress.into());
        }
        for blocked in &report.blocked {
            use rkube_wire::plan::Cause::*;
            let topic = match blocked.cause {
                Rejected => "rejected",
                Unschedulable => "unschedulable",
                MissingReference | NodeNotReady => "not started",
            };
            summary.add(topic, id(&blocked.workload), blocked.pods);
        }
        for unblocked in &report.unblocked {
            summary.add("unblocked", id(&unblocked.workload), unblocked.pods);
        }
        for preemption in &report.preemptions {
            let preemptor = preemption.preemptor.as_ref().map(id).unwrap_or_default();
            summary.add("preempted", format!("{} by {preemptor}", id(&preemption.workload)), 1);
        }
        for volume in &report.volumes {
            let topic = if volume.data_deleted { "data deleted" } else { "data kept" };
            summary.add(
                topic,
                format!("{:?} {:?}", volume.claim.as_ref().map(id), volume.volume),
                1,
            );
        }
        for stale in &report.not_restarted {
            summary.add("not restarted", id(&stale.workload), stale.pods);
        }
        for object in &report.deleted {
            summary.add("collected", id(object), 1);
        }
        summary
    }

    /// What has happened to the cluster after `revision`, when the user made `writes`.
    pub fn observe(cluster: &Cluster, revision: u64, writes: &[Write]) -> Self {
        let mut summary = Summary::default();
        let mut edited = BTreeSet::new();
        let mut has_new_settings = false;
        for (old, new) in writes {
            let (action, object, diff) = match (old.is_null(), new.is_null()) {
                (true, _) => ("Create", new, Diff::default()),
                (_, true) => ("Delete", old, Diff::default()),
                _ => ("Update", new, Diff::between(old, new)),
            };
            if action != "Update" || !diff.is_empty() {
                let kind = object["kind"].as_str().unwrap();
                summary.add(
                    "change",
                    format!("{action} {kind} {} {:?}", id_of(object), diff.render()),
                    1,
                );
                edited.insert(id_of(object));
                has_new_settings |= kind == "ConfigMap";
            }
        }

        let events = cluster.history.merged();
        let (past, events) =
            events.split_at(events.partition_point(|event| event.revision <= revision));
        let mut start = State::default();
        past.iter().for_each(|event| start.apply(event));
        let mut end = start.clone();
        let mut fewest = BTreeMap::new();
        let mut victims = BTreeMap::new();
        let mut preemptor = String::new();
        for event in events {
            end.apply(event);
            let pod = &*event.object;
            let workload = app(&event.object);
            if event.kind != "Pod" {
                continue;
            }
            let ready = end.ready(&workload);
            let least = fewest.entry(workload.clone()).or_insert_with(|| start.ready(&workload));
            *least = ready.min(*least);
            let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
            if conditions.any(|condition| condition["reason"] == "PreemptionByScheduler") {
                victims.insert(id_of(pod), workload);
            } else if pod["status"]["nominatedNodeName"].is_string() {
                preemptor = workload;
            }
        }
        for workload in victims.into_values() {
            summary.add("preempted", format!("{workload} by {preemptor}"), 1);
        }

        for workload in BTreeSet::from_iter(
            start.workloads().chain(end.workloads()).map(|object| id_of(object)),
        ) {
            let least = fewest.get(&workload).copied().unwrap_or_else(|| start.ready(&workload));
            summary.observe_workload(&workload, [&start, &end], least, edited.contains(&workload));
            let after = end.pods(&workload);
            let uses_settings = |pod: &Value| {
                pod["spec"]["containers"][0]["envFrom"][0]["configMapRef"]["name"] == "settings"
            };
            let stale = start
                .pods(&workload)
                .into_iter()
                .filter(|(uid, pod)| after.contains_key(uid) && uses_settings(pod));
            summary.add(
                "not restarted",
                &workload,
                if has_new_settings { stale.count() as u32 } else { 0 },
            );
        }

        let claims =
            BTreeSet::from_iter(end.all("PersistentVolumeClaim").map(|claim| id_of(claim)));
        for claim in
            start.all("PersistentVolumeClaim").filter(|claim| !claims.contains(&id_of(claim)))
        {
            let volume = claim["spec"]["volumeName"].as_str();
            let is_removed =
                volume.is_some_and(|name| cluster.removed_volumes.lock().contains(name));
            let topic = if is_removed { "data deleted" } else { "data kept" };
            summary.add(topic, format!("{:?} {volume:?}", Some(id_of(claim))), 1);
        }
        summary
    }

    fn observe_workload(
        &mut self,
        id: &str,
        [start, end]: [&State; 2],
        fewest: u32,
        is_edited: bool,
    ) {
        let before = start.pods(id);
        let after = end.pods(id);
        let gone = before.keys().filter(|uid| !after.contains_key(*uid)).count() as u32;
        let new: Vec<_> = after
            .iter()
            .filter(|(uid, _)| !before.contains_key(*uid))
            .map(|(_, pod)| pod)
            .collect();
        let paired = gone.min(new.len() as u32);
        // Without an edit, only a drain gives a pod a successor that is bound.
        let bound = new.iter().filter(|pod| pod["spec"]["nodeName"].is_string()).count() as u32;
        let moved = if is_edited { 0 } else { bound.min(gone) };
        let pods = [new.len() as u32 - paired, paired - moved, moved, gone - paired];
        let replicas = [start.replicas(id), end.replicas(id)];
        if pods != [0; 4] || replicas[0] != replicas[1] {
            self.add_workload(id, pods, replicas, fewest);
        } else if !is_edited {
            return;
        }
        if before.values().any(|pod| pod["metadata"]["labels"]["waits"] == "true") {
            self.waiting.insert(id.to_owned());
        }
        for (uid, pod) in &after {
            match (condition(pod, "PodScheduled"), is_ready(pod)) {
                (Some("False"), _) => self.add("unschedulable", id, 1),
                (_, false) => self.add("not started", id, 1),
                _ => self.add(
                    "unblocked",
                    id,
                    before.get(uid).is_some_and(|old| !is_ready(old)).into(),
                ),
            }
        }
        for set in end.all("ReplicaSet").filter(|set| app(set) == id) {
            let pods =
                after.values().filter(|pod| controller(pod) == set["metadata"]["uid"].as_str());
            self.add(
                "rejected",
                id,
                number(&set["spec"]["replicas"]).saturating_sub(pods.count() as u32),
            );
        }
    }

    /// Describes how an observation differs from this plan. `is_worst_case` if the kubelets were slow.
    pub fn difference(&self, observed: &Summary, is_worst_case: bool) -> Option<String> {
        let mut lines = Vec::new();
        for key in BTreeSet::from_iter(self.counts.keys().chain(observed.counts.keys())) {
            let [planned, real] =
                [self, observed].map(|summary| summary.counts.get(key).copied().unwrap_or(0));
            if planned != real {
                lines.push(format!("{} {}: planned {planned}, observed {real}", key.0, key.1));
            }
        }
        for (workload, real) in &observed.fewest {
            let is_tight = is_worst_case && !observed.waiting.contains(workload);
            if let Some(planned) =
                self.fewest.get(workload).filter(|n| *n > real || (is_tight && *n < real))
            {
                lines.push(format!(
                    "fewest available of {workload}: planned {planned}, observed {real}"
                ));
            }
        }
        (!lines.is_empty()).then(|| format!("\n  {}", lines.join("\n  ")))
    }
}
