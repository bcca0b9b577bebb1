//! Convergence of StatefulSets, DaemonSets, Jobs, autoscalers and budgets: their status matches the actual state, and
//! nothing is left over.

use super::{
    State, claim_of, controller, is_active, is_finished, is_on_delete, is_ready, is_terminating,
    observed, stuck_terminating,
};
use crate::check::is_tracked;
use crate::history::name_of;
use serde_json::Value;
use std::collections::BTreeSet;

const REVISION: &str = "controller-revision-hash";

fn label<'a>(object: &'a Value, key: &str) -> &'a str {
    object["metadata"]["labels"][key].as_str().unwrap_or_default()
}

impl State {
    fn owned<'a>(&'a self, kind: &str, owner: &'a Value) -> impl Iterator<Item = &'a Value> {
        let owner = owner["metadata"]["uid"].as_str();
        self.kind(kind).map(|(_, object)| object).filter(move |o| controller(o) == owner)
    }
}

/// Whether all these status counts equal `wanted`.
fn counts_equal(status: &Value, counts: &[&str], wanted: usize) -> bool {
    counts.iter().all(|count| status[count].as_u64().unwrap_or(0) == wanted as u64)
}

pub(super) fn stateful_set(state: &State, set: &Value) -> Option<String> {
    let spec = &set["spec"];
    let status = &set["status"];
    let wanted = spec["replicas"].as_u64().unwrap_or(1) as usize;
    let partition = spec["updateStrategy"]["rollingUpdate"]["partition"].as_u64().unwrap_or(0);
    let pods: Vec<_> = state.owned("Pod", set).collect();
    let names: BTreeSet<String> = pods.iter().map(|p| name_of(p).1).collect();
    let place = |n: usize| format!("{}-{n}", name_of(set).1);
    let named = names == (0..wanted).map(place).collect();
    let update = status["updateRevision"].as_str().unwrap_or_default();
    let updated = pods.iter().filter(|p| label(p, REVISION) == update).count();
    let all = ["replicas", "readyReplicas", "availableReplicas"];
    let right = named
        && (is_on_delete(set) || updated >= wanted.saturating_sub(partition as usize))
        && counts_equal(status, &all, wanted)
        && counts_equal(status, &["updatedReplicas"], updated)
        && (updated < wanted || status["currentRevision"] == update)
        && observed(set);
    let mut live: BTreeSet<&str> = pods.iter().map(|p| label(p, REVISION)).collect();
    live.extend([update, status["currentRevision"].as_str().unwrap_or_default()]);
    let past = state.owned("ControllerRevision", set).filter(|r| !live.contains(&*name_of(r).1));
    let past = past.count() as u64;
    stuck_terminating(set)
        .or_else(|| (!right).then(|| format!("{names:?} of {wanted}, {updated} new: {status}")))
        .or_else(|| pods.iter().find_map(|pod| claim_is_amiss(state, set, pod)))
        .or_else(|| excess_history(spec, past))
}

/// Checks that the pod's claim exists and is owned by the set if the retention policy is `Delete`.
fn claim_is_amiss(state: &State, set: &Value, pod: &Value) -> Option<String> {
    let name = (name_of(pod).0, claim_of(pod)?.to_owned());
    let Some(claim) = state.0["PersistentVolumeClaim"].get(&name) else {
        return Some(format!("{name:?} is missing"));
    };
    let goes_along = set["spec"]["persistentVolumeClaimRetentionPolicy"]["whenDeleted"] == "Delete";
    let has_templates = set["spec"]["volumeClaimTemplates"].is_array();
    let owner = if goes_along { set["metadata"]["uid"].as_str() } else { None };
    let right = !has_templates || is_terminating(claim) || controller(claim) == owner;
    (!right).then(|| format!("{name:?} belongs to {:?}", controller(claim)))
}

fn excess_history(spec: &Value, past: u64) -> Option<String> {
    let limit = spec["revisionHistoryLimit"].as_u64().unwrap_or(10);
    (past > limit).then(|| format!("{past} revisions of {limit} that are to be kept"))
}

pub(super) fn daemon_set(state: &State, set: &Value) -> Option<String> {
    let nodes = state.kind("Node").count();
    let status = &set["status"];
    let pods: Vec<_> = state.owned("Pod", set).collect();
    let on: BTreeSet<_> = pods.iter().filter_map(|p| p["spec"]["nodeName"].as_str()).collect();
    let all =
        ["desiredNumberScheduled", "currentNumberScheduled", "numberReady", "numberAvailable"];
    let right = pods.len() == nodes && on.len() == nodes && counts_equal(status, &all, nodes);
    let right = right && counts_equal(status, &["numberMisscheduled", "numberUnavailable"], 0);
    let revisions = || state.owned("ControllerRevision", set);
    let newest = revisions().max_by_key(|revision| revision["revision"].as_i64());
    let newest = newest.map_or("", |revision| label(revision, REVISION));
    let updated = pods.iter().filter(|p| label(p, REVISION) == newest).count();
    let rolled = counts_equal(status, &["updatedNumberScheduled"], updated)
        && (updated == nodes || is_on_delete(set));
    let live: BTreeSet<&str> = pods.iter().map(|p| label(p, REVISION)).chain([newest]).collect();
    let past = revisions().filter(|r| !live.contains(label(r, REVISION))).count() as u64;
    stuck_terminating(set)
        .or_else(|| {
            let right = right && rolled && observed(set);
            (!right).then(|| format!("{} pods on {on:?}: {status}", pods.len()))
        })
        .or_else(|| excess_history(&set["spec"], past))
}

pub(super) fn job(state: &State, job: &Value) -> Option<String> {
    let left = state.owned("Pod", job).filter(|p| is_active(p) || is_tracked(p)).count();
    let ended = is_finished(job) && left == 0 && counts_equal(&job["status"], &["active"], 0);
    let expires = job["spec"]["ttlSecondsAfterFinished"].is_u64();
    stuck_terminating(job)
        .or_else(|| {
            (!ended).then(|| format!("{left} pods left: {} {}", job["spec"], job["status"]))
        })
        .or_else(|| expires.then(|| "ended, and not gone in time".into()))
}

pub(super) fn cron_job(state: &State, cron: &Value) -> Option<String> {
    let spec = &cron["spec"];
    let active = cron["status"]["active"].as_array().map_or(0, Vec::len);
    let kept = |condition: &str, limit: &str| {
        let ended = |job: &&Value| super::condition(job, condition) == Some("True");
        state.owned("Job", cron).filter(ended).count() as u64 <= spec[limit].as_u64().unwrap_or(1)
    };
    let history =
        kept("Complete", "successfulJobsHistoryLimit") && kept("Failed", "failedJobsHistoryLimit");
    let right = active == 0 && history;
    stuck_terminating(cron)
        .or_else(|| (!right).then(|| format!("history kept: {history}: {}", cron["status"])))
}

pub(super) fn autoscaler(state: &State, autoscaler: &Value) -> Option<String> {
    let spec = &autoscaler["spec"];
    let status = &autoscaler["status"];
    let replicas = &state.0["Deployment"].get(&name_of(autoscaler))?["spec"]["replicas"];
    let bound = |key: &str| spec[key].as_u64().expect("a bound");
    let load = crate::load::of(autoscaler).expect("a load");
    let wanted = load.clamp(bound("minReplicas"), bound("maxReplicas"));
    let right = *replicas == wanted && counts_equal(status, &["desiredReplicas"], wanted as usize);
    (!(right && observed(autoscaler))).then(|| format!("{replicas} of {wanted}: {status}"))
}

pub(super) fn budget(state: &State, budget: &Value) -> Option<String> {
    let spec = &budget["spec"];
    let status = &budget["status"];
    let (namespace, app) = name_of(budget);
    let in_place = |name: &super::Name, o: &Value| name.0 == namespace && label(o, "app") == app;
    let pods = state.kind("Pod").filter(|(name, p)| in_place(name, p)).map(|(_, pod)| pod);
    let pods: Vec<_> = pods.collect();
    let healthy = pods.iter().filter(|p| is_active(p) && is_ready(p)).count();
    let mut owners = state.kind("Deployment").chain(state.kind("StatefulSet"));
    let owner = owners.find(|(name, _)| **name == (namespace.clone(), app.clone()));
    let scale = owner.map_or(0, |(_, owner)| owner["spec"]["replicas"].as_u64().unwrap_or(1));
    let expected =
        if spec["minAvailable"].is_u64() || pods.is_empty() { pods.len() } else { scale as usize };
    let desired = status["desiredHealthy"].as_u64().unwrap_or(0) as usize;
    let allowed = if expected == 0 { 0 } else { healthy.saturating_sub(desired) };
    let right = counts_equal(status, &["currentHealthy"], healthy)
        && counts_equal(status, &["expectedPods"], expected)
        && counts_equal(status, &["disruptionsAllowed"], allowed)
        && status["disruptedPods"].as_object().is_none_or(|pods| pods.is_empty())
        && observed(budget);
    let describe = || {
        format!("{healthy} of {expected} healthy, {allowed} disruptions allowed: {spec} {status}")
    };
    stuck_terminating(budget).or_else(|| (!right).then(describe))
}
