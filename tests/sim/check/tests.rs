//! Tests that the checks detect violations.

use super::*;
use serde_json::json;

fn event(revision: u64, kind: &'static str, change: Change, mut object: Value) -> Event {
    object["metadata"]["resourceVersion"] = revision.to_string().into();
    Event { revision, kind, change, object: Arc::new(object) }
}

fn recording(events: Vec<Event>) -> Recording {
    Recording {
        events,
        acknowledged: Vec::new(),
        released: BTreeSet::new(),
        calm: Some((0, 100)),
        drain: None,
        watch_violations: Vec::new(),
    }
}

fn pod(name: &str, node: &str) -> Value {
    json!({
        "metadata": {"name": name, "namespace": "x", "uid": name},
        "spec": {"nodeName": node, "containers": [{
            "resources": {"requests": {"cpu": "1400m"}},
        }]},
    })
}

fn owned(kind: &str, owner: &str) -> Value {
    json!([{"kind": kind, "name": owner, "uid": owner, "controller": true}])
}

fn object(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name, "namespace": "x", "uid": name}, "spec": spec})
}

/// A pod controlled by `owner`.
fn part(name: &str, kind: &str, owner: &str) -> Value {
    let mut part = pod(name, "");
    part["metadata"]["ownerReferences"] = owned(kind, owner);
    part
}

fn first(events: Vec<Event>) -> String {
    check(&recording(events)).into_iter().next().unwrap_or_default()
}

#[test]
fn detects_moved_pods_and_overcommitted_nodes() {
    use Change::{Added, Deleted, Modified};
    let bound = |r, name, node| event(r, "Pod", Added, pod(name, node));
    assert_eq!(first(vec![bound(1, "a", "n1"), bound(2, "b", "n2")]), "");
    assert!(first(vec![bound(1, "a", "n1"), bound(2, "b", "n1")]).contains("2800m"));
    let moved = event(2, "Pod", Modified, pod("a", "n2"));
    assert!(first(vec![bound(1, "a", "n1"), moved]).contains("moved"));
    assert!(first(vec![bound(1, "a", "n1"), bound(2, "a", "n1")]).contains("Added"));
    let gone = event(2, "Pod", Deleted, pod("a", "n1"));
    assert_eq!(first(vec![bound(1, "a", "n1"), gone, bound(3, "b", "n1")]), "");
}

#[test]
fn detects_lost_writes_and_ignored_finalizers() {
    let held = |r, change| {
        let mut pod = pod("a", "");
        pod["metadata"]["finalizers"] = json!([USER_FINALIZER]);
        event(r, "Pod", change, pod)
    };
    let events = vec![held(1, Change::Added), held(2, Change::Deleted)];
    assert!(first(events.clone()).contains("finalizer"));
    let mut recording = recording(events);
    recording.released.insert("a".into());
    assert_eq!(check(&recording), Vec::<String>::new());
    let write = |revision| Acknowledged {
        what: String::new(),
        kind: "Pod".into(),
        uid: "a".into(),
        revision,
    };
    recording.acknowledged = vec![write(1)];
    assert_eq!(check(&recording), Vec::<String>::new());
    recording.events.remove(0);
    assert!(check(&recording)[0].contains("lost"));
}

#[test]
fn detects_exceeded_surge() {
    let deployment = json!({
        "metadata": {"name": "d", "namespace": "x", "uid": "d"},
        "spec": {"replicas": 1, "strategy": {"rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}},
    });
    let set = json!({
        "metadata": {"name": "s", "namespace": "x", "uid": "s", "ownerReferences": owned("Deployment", "d")},
        "spec": {"replicas": 2},
    });
    let of_set = |name: &str| {
        let mut pod = pod(name, "");
        pod["metadata"]["ownerReferences"] = owned("ReplicaSet", "s");
        pod
    };
    let added = |r, kind, object| event(r, kind, Change::Added, object);
    let one = vec![
        added(1, "Deployment", deployment),
        added(2, "ReplicaSet", set),
        added(3, "Pod", of_set("a")),
    ];
    assert_eq!(first(one.clone()), "");
    let two = [one, vec![added(4, "Pod", of_set("b"))]].concat();
    assert!(first(two).contains("2 pods, 1 and 0 more"));
}

#[test]
fn detects_out_of_order_and_prematurely_deleted_stateful_pods() {
    use Change::{Added, Deleted, Modified};
    let set = object("s", json!({"replicas": 3, "podManagementPolicy": "OrderedReady"}));
    let ready = |name, phase| {
        let mut pod = part(name, "StatefulSet", "s");
        pod["spec"]["nodeName"] = "n".into();
        let ready = if phase == "Running" { "True" } else { "False" };
        pod["status"] = json!({"phase": phase, "conditions": [{"type": "Ready", "status": ready}]});
        pod
    };
    let one = vec![
        event(1, "Node", Added, object("n", json!({}))),
        event(2, "StatefulSet", Added, set),
        event(3, "Pod", Added, part("s-0", "StatefulSet", "s")),
    ];
    let next = |r| event(r, "Pod", Added, part("s-1", "StatefulSet", "s"));
    assert!(first([one.clone(), vec![next(4)]].concat()).contains("before s-0 served"));
    let serves = event(4, "Pod", Modified, ready("s-0", "Running"));
    let two = [one, vec![serves, next(5)]].concat();
    assert_eq!(first(two.clone()), "");
    let gone = |phase| vec![event(6, "Pod", Deleted, ready("s-0", phase))];
    assert!(first([two.clone(), gone("Running")].concat()).contains("may still run"));
    assert!(!first([two, gone("Failed")].concat()).contains("may still run"));
}

#[test]
fn detects_too_many_unavailable_stateful_pods() {
    let violation = |strategy: Value| {
        let mut set = object("s", json!({"replicas": 3, "updateStrategy": strategy}));
        set["status"] = json!({"replicas": 3});
        let mut pod = part("s-0", "StatefulSet", "s");
        pod["status"] = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        first(vec![
            event(1, "StatefulSet", Change::Added, set),
            event(2, "Pod", Change::Added, pod),
        ])
    };
    assert_eq!(violation(json!({"rollingUpdate": {"maxUnavailable": 2}})), "");
    assert!(
        violation(json!({"rollingUpdate": {"maxUnavailable": 1}})).contains("1 may be unavailable")
    );
    assert!(violation(json!({"type": "OnDelete"})).contains("0 may be unavailable"));
}

#[test]
fn detects_claims_deleted_without_faults() {
    let claim = object("c", json!({}));
    let mut going = claim.clone();
    going["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    let made = event(1, "PersistentVolumeClaim", Change::Added, claim);
    let goes = |at| event(at, "PersistentVolumeClaim", Change::Modified, going.clone());
    assert!(first(vec![made.clone(), goes(2)]).contains("without a user request"));
    assert_eq!(first(vec![made, goes(101)]), "");
}

#[test]
fn detects_duplicate_daemon_pods() {
    let set = |surge| {
        let rolling = json!({"rollingUpdate": {"maxSurge": surge}});
        event(1, "DaemonSet", Change::Added, object("d", json!({ "updateStrategy": rolling })))
    };
    let daemon = |r, name, hash: &str| {
        let mut pod = part(name, "DaemonSet", "d");
        pod["metadata"]["labels"]["controller-revision-hash"] = hash.into();
        event(r, "Pod", Change::Added, pod)
    };
    let two = |surge, hash| first(vec![set(surge), daemon(2, "a", "1"), daemon(3, "b", hash)]);
    assert!(two(0, "2").contains("which has 1"));
    assert!(two(1, "1").contains("which has 1"));
    assert_eq!(two(1, "2"), "");
}

#[test]
fn detects_miscounted_job_pods() {
    let job = |r, change, succeeded: u64, listed: Value, finished: bool| {
        let mut job = object("j", json!({"parallelism": 1}));
        let ended = json!({"type": "Complete", "status": if finished { "True" } else { "False" }});
        job["status"] = json!({
            "succeeded": succeeded, "conditions": [ended],
            "uncountedTerminatedPods": {"succeeded": listed},
        });
        event(r, "Job", change, job)
    };
    let pod = |r, change, phase: &str, held: bool| {
        let mut pod = part("p", "Job", "j");
        let finalizers = if held { json!(["batch.kubernetes.io/job-tracking"]) } else { json!([]) };
        pod["metadata"]["finalizers"] = finalizers;
        pod["status"]["phase"] = phase.into();
        event(r, "Pod", change, pod)
    };
    use Change::{Added, Modified};
    let start = vec![
        job(1, Added, 0, json!([]), false),
        pod(2, Added, "Pending", true),
        pod(3, Modified, "Succeeded", true),
    ];
    let after = |events: Vec<Event>| first([start.clone(), events].concat());
    let lists = job(4, Modified, 0, json!(["p"]), false);
    let released = pod(5, Modified, "Succeeded", false);
    let counts = job(6, Modified, 1, json!([]), true);
    assert_eq!(after(vec![lists.clone(), released.clone(), counts.clone()]), "");
    assert!(
        after(vec![lists.clone(), counts.clone()]).contains("before its finalizer was removed")
    );
    let mut orphan = object("p", json!({}));
    orphan["metadata"]["finalizers"] = json!(["batch.kubernetes.io/job-tracking"]);
    let orphaned = event(5, "Pod", Modified, orphan);
    assert_eq!(after(vec![lists.clone(), orphaned, counts.clone()]), "");
    assert!(after(vec![counts.clone()]).contains("0 → 1, though 0 left"));
    assert!(after(vec![job(4, Modified, 0, json!([]), true)]).contains("p missed"));
    let again = job(7, Modified, 1, json!(["p"]), false);
    assert!(after(vec![lists, released, counts, again]).contains("counted again"));
    let second = event(4, "Pod", Added, part("q", "Job", "j"));
    let third = event(5, "Pod", Added, part("r", "Job", "j"));
    assert!(after(vec![second, third]).contains("2 pods run, 1 at most"));
}

#[test]
fn detects_duplicate_and_concurrent_cron_jobs() {
    let cron = object("c", json!({"concurrencyPolicy": "Forbid"}));
    let job = |r, name: &str, time: &str| {
        let mut job = part(name, "CronJob", "c");
        let key = "batch.kubernetes.io/cronjob-scheduled-timestamp";
        job["metadata"]["annotations"][key] = time.into();
        event(r, "Job", Change::Added, job)
    };
    let start = vec![event(1, "CronJob", Change::Added, cron), job(2, "a", "1")];
    assert_eq!(first(start.clone()), "");
    assert!(first([start.clone(), vec![job(3, "b", "1")]].concat()).contains("a second job"));
    assert!(first([start, vec![job(3, "b", "2")]].concat()).contains("2 jobs at once"));

    let again_after = |noted: &str| {
        let mut cron = object("c", json!({}));
        cron["status"] = json!({"lastScheduleTime": noted});
        let run = |r, change| Event { change, ..job(r, "a", "2026-01-01T00:01:00Z") };
        let runs = [run(2, Change::Added), run(3, Change::Deleted), run(4, Change::Added)];
        first([vec![event(1, "CronJob", Change::Added, cron)], runs.into()].concat())
    };
    assert_eq!(again_after("2026-01-01T00:00:00Z"), "");
    assert!(again_after("2026-01-01T00:01:00Z").contains("a second job"));
}

#[test]
fn detects_evictions_not_deducted_from_the_budget() {
    let budget = |r, change, allowed: i64, pods: Value| {
        let mut budget = object("b", json!({}));
        budget["status"] = json!({"disruptionsAllowed": allowed, "disruptedPods": pods});
        event(r, "PodDisruptionBudget", change, budget)
    };
    let evict = |allowed| {
        let noted = budget(2, Change::Modified, allowed, json!({"a": "now"}));
        first(vec![budget(1, Change::Added, 1, json!({})), noted])
    };
    assert_eq!(evict(0), "");
    assert!(evict(1).contains("allowed 1 → 1"));
}

#[test]
fn detects_volumes_bound_to_two_claims() {
    use Change::{Added, Modified};
    let disk = |r, change, holder: &str| {
        let spec = json!({"claimRef": {"uid": holder}});
        event(r, "PersistentVolume", change, object("disk", spec))
    };
    let claim = |r, name| {
        event(r, "PersistentVolumeClaim", Added, object(name, json!({"volumeName": "disk"})))
    };
    assert_eq!(first(vec![disk(1, Added, "a"), claim(2, "a")]), "");
    assert!(first(vec![disk(1, Added, "a"), claim(2, "b")]).contains("is that of \"a\""));
    assert!(first(vec![disk(1, Added, "a"), disk(2, Modified, "b")]).contains("went from"));
}
