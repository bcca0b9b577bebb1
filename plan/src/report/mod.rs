//! Describes the difference between a copy at its baseline and at its end.
//!
//! Every entry passes through [`Writer::add`], which applies the user's permissions and the bound on lists.

mod blocked;
mod changes;
mod gaps;
mod restarts;
mod volumes;
mod workloads;

use crate::object::{self, DEPLOYMENTS, REPLICA_SETS, controller_of};
use jiff::Timestamp;
use rkube_api::registry::Registry;
use rkube_apiserver::plans::{Change, Fork, Key, Object, View};
use rkube_wire::plan::{MAX_ENTRIES, Report};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// The copy after it has finished the cluster's own work, and before the user's first request.
#[derive(Default)]
pub struct Baseline {
    pub view: View,
    pub time: Timestamp,
    /// The number of changes up to here.
    pub changes: usize,
    /// The workloads and ReplicaSets whose controllers fail without the plan.
    pub failures: BTreeSet<Key>,
}

/// Everything that a report is computed from.
pub struct Outcome<'a> {
    pub fork: &'a Fork,
    pub registry: Arc<Registry>,
    pub baseline: &'a Baseline,
    pub end: View,
    /// The controllers' time at the end.
    pub time: Timestamp,
    /// The changes after the baseline.
    pub changes: Vec<Change>,
    /// The controllers' time after each of these revisions.
    pub ticks: &'a [(u64, Timestamp)],
    pub failures: BTreeMap<Key, String>,
    pub preemptors: HashMap<String, String>,
    pub rejected_bindings: HashMap<(String, String), String>,
    pub unlisted: BTreeSet<String>,
    pub limit: Option<String>,
}

impl Outcome<'_> {
    /// The object with this key at the end, or at the baseline if it has been deleted.
    fn latest(&self, key: &Key) -> Option<Arc<Object>> {
        self.end.get(key).or_else(|| self.baseline.view.get(key))
    }

    /// The controller of an object, in its latest version.
    fn controller(&self, object: &Object) -> Option<Arc<Object>> {
        self.latest(&controller_of(&object::json(object), &self.registry)?)
    }

    /// The workload of a pod or a ReplicaSet: its Deployment, else its controller, else the object itself.
    fn workload_of(&self, object: &Arc<Object>) -> Arc<Object> {
        let owner = if *object.key.resource == *REPLICA_SETS {
            Arc::clone(object)
        } else {
            self.controller(object).unwrap_or_else(|| Arc::clone(object))
        };
        let parent =
            (*owner.key.resource == *REPLICA_SETS).then(|| self.controller(&owner)).flatten();
        parent.filter(|parent| *parent.key.resource == *DEPLOYMENTS).unwrap_or(owner)
    }
}

/// A report under construction.
struct Writer<'a> {
    fork: &'a Fork,
    report: Report,
}

impl Writer<'_> {
    /// Adds an entry to a list if the user may read all objects that it is derived from.
    fn add<T>(&mut self, list: fn(&mut Report) -> &mut Vec<T>, sources: &[&Object], entry: T) {
        if !sources.iter().all(|object| self.fork.may_read(object)) {
            self.report.hidden += 1;
        } else if list(&mut self.report).len() >= MAX_ENTRIES {
            self.report.omitted += 1;
        } else {
            list(&mut self.report).push(entry);
        }
    }
}

pub fn of(outcome: &Outcome) -> Report {
    let revision = outcome.fork.base().revision();
    let report = Report { revision, limit: outcome.limit.clone(), ..Report::default() };
    let mut writer = Writer { fork: outcome.fork, report };
    let edits = changes::of_user(outcome);
    if edits.is_empty() {
        gaps::write_skipped(outcome, &mut writer);
        return writer.report;
    }
    let workloads = workloads::affected(outcome, &edits);
    changes::write(outcome, &edits, &mut writer);
    workloads::write(outcome, &workloads, &mut writer);
    blocked::write(outcome, &workloads, &mut writer);
    volumes::write(outcome, &mut writer);
    restarts::write(outcome, &edits, &mut writer);
    gaps::write(outcome, &edits, &workloads, &mut writer);
    writer.report
}
