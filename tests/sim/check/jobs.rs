//! Jobs: each terminated pod is counted once, each index completes once, and no more pods are created than
//! `parallelism` allows.

use super::{Invariant, State, uid};
use crate::history::{Change, Event};
use crate::rest::{is_active, is_finished, is_terminal, is_terminating};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

const INDEX: &str = "batch.kubernetes.io/job-completion-index";

/// What is tracked about a Job in addition to its status.
#[derive(Default)]
struct JobHistory {
    /// The UIDs of the pods that the Job's status has ever listed as terminated.
    listed: HashSet<String>,
    /// The highest parallelism since the controller last wrote the status.
    most: i64,
}

/// A pod that terminated while it had the job-tracking finalizer.
struct TerminatedPod {
    job: String,
    succeeded: bool,
    index: Option<u64>,
}

#[derive(Default)]
pub struct Jobs {
    books: HashMap<String, JobHistory>,
    /// Terminated pods by UID.
    ends: BTreeMap<String, TerminatedPod>,
}

impl Invariant for Jobs {
    fn take(
        &mut self,
        now: &State,
        event: &Event,
        old: Option<&Value>,
        violations: &mut Vec<String>,
    ) {
        match event.kind {
            "Job" => {
                let before = old.unwrap_or(&Value::Null);
                self.count(now, before, &event.object, violations);
                if is_finished(&event.object) && !is_finished(before) && !is_terminating(before) {
                    violations.extend(self.missed(&event.object));
                }
            }
            "Pod" => {
                let Some(job) = now.owner("Job", &event.object) else { return };
                self.note_end(job, &event.object);
                if event.change == Change::Added {
                    violations.extend(self.too_many(now, job, &event.object));
                }
            }
            _ => {}
        }
    }
}

/// Whether the pod has the job-tracking finalizer.
pub fn is_tracked(pod: &Value) -> bool {
    let finalizers = pod["metadata"]["finalizers"].as_array();
    finalizers.is_some_and(|f| f.iter().any(|f| f == "batch.kubernetes.io/job-tracking"))
}

fn index_of(pod: &Value) -> Option<u64> {
    pod["metadata"]["annotations"][INDEX].as_str()?.parse().ok()
}

fn is_indexed(job: &Value) -> bool {
    job["spec"]["completionMode"] == "Indexed"
}

/// The completed indexes of a Job.
fn done(job: &Value) -> BTreeSet<u64> {
    let text = job["status"]["completedIndexes"].as_str().unwrap_or_default();
    let parts = text.split(',').filter(|part| !part.is_empty());
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        first.parse::<u64>().expect("an index")..=last.parse().expect("an index")
    };
    parts.flat_map(range).collect()
}

/// The UIDs in one list of `status.uncountedTerminatedPods`.
fn listed(job: &Value, end: &str) -> BTreeSet<String> {
    let list = job["status"]["uncountedTerminatedPods"][end].as_array();
    list.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn wanted(job: &Value) -> i64 {
    if job["spec"]["suspend"] == true {
        0
    } else {
        job["spec"]["parallelism"].as_i64().unwrap_or(1)
    }
}

impl Jobs {
    /// Each UID that leaves `uncountedTerminatedPods` must be counted exactly once.
    fn count(&mut self, now: &State, old: &Value, new: &Value, violations: &mut Vec<String>) {
        let books = self.books.entry(uid(new).to_owned()).or_default();
        // A status write implies that the controller has seen the current spec.
        let seen = old["status"] != new["status"];
        books.most = if seen { wanted(new) } else { books.most.max(wanted(new)) };
        for end in ["succeeded", "failed"] {
            let before = listed(old, end);
            let after = listed(new, end);
            let number = |job: &Value| job["status"][end].as_i64().unwrap_or(0);
            let counted = before.difference(&after).count() as i64;
            let is_number = end == "failed" || !is_indexed(new);
            if is_number && number(new) - number(old) != counted {
                let from = number(old);
                let to = number(new);
                violations.push(format!("{end}: {from} → {to}, though {counted} left the list"));
            }
            for pod in after.difference(&before).filter(|pod| !books.listed.insert((*pod).clone()))
            {
                violations.push(format!("{end}: {pod} is counted again"));
            }
            // An orphan no longer belongs to the Job; another controller removes its finalizer.
            let own = now.owned("Pod", uid(new));
            let held = own.filter(|p| is_tracked(p) && before.contains(uid(p)));
            for pod in held.filter(|p| !after.contains(uid(p))) {
                violations.push(format!(
                    "{end}: {} was counted before its finalizer was removed",
                    uid(pod)
                ));
            }
        }
        if is_indexed(new) {
            let before = done(old);
            let after = done(new);
            let succeeded = new["status"]["succeeded"].as_u64().unwrap_or(0);
            if !before.is_subset(&after) || after.len() as u64 != succeeded {
                violations.push(format!("done {before:?}, then {after:?}, succeeded {succeeded}"));
            }
            let ended = |index: &u64| {
                let mut ends = self.ends.values();
                ends.any(|e| e.job == uid(new) && e.succeeded && e.index == Some(*index))
            };
            for index in after.difference(&before).filter(|index| !ended(index)) {
                violations.push(format!("index {index} is done, though no pod of it succeeded"));
            }
        }
    }

    fn note_end(&mut self, job: &Value, pod: &Value) {
        if is_terminal(pod) && is_tracked(pod) {
            self.ends.entry(uid(pod).to_owned()).or_insert_with(|| TerminatedPod {
                job: uid(job).to_owned(),
                succeeded: pod["status"]["phase"] == "Succeeded",
                index: if is_indexed(job) { index_of(pod) } else { None },
            });
        }
    }

    /// The terminated pods that a finished Job has not counted.
    fn missed(&self, job: &Value) -> Vec<String> {
        let done = done(job);
        let listed = |pod: &str| self.books.get(uid(job)).is_some_and(|b| b.listed.contains(pod));
        let ends = self.ends.iter().filter(|(_, end)| end.job == uid(job));
        let known = |pod: &str, end: &TerminatedPod| {
            listed(pod) || end.succeeded && end.index.is_some_and(|i| done.contains(&i))
        };
        let missed = ends.filter(|(pod, end)| !known(pod, end));
        missed.map(|(pod, end)| format!("{pod} missed, succeeded: {}", end.succeeded)).collect()
    }

    fn too_many(&self, now: &State, job: &Value, pod: &Value) -> Option<String> {
        let most = self.books.get(uid(job))?.most;
        let active = || now.owned("Pod", uid(job)).filter(|p| is_active(p));
        if active().count() as i64 > most {
            return Some(format!("{} pods run, {most} at most wanted", active().count()));
        }
        if !is_indexed(job) {
            return None;
        }
        let index = index_of(pod)?;
        let again = done(job).contains(&index);
        let twice = active().filter(|p| index_of(p) == Some(index)).count() > 1;
        (again || twice).then(|| format!("index {index} again: done {again}, runs {twice}"))
    }
}
