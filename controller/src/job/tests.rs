//! Tests of the Job reconciler, asserting complete action lists.

use super::{
    plan::{Action, Reconciler, View},
    pods::{FAILURE_COUNT, IGNORED_FAILURE_COUNT, INDEX, TRACKING_FINALIZER},
};
use crate::{common::seconds, testing::at};
use rkube_runtime::{Plan, Pod, Reconcile};
use serde_json::{Value, from_value, json};
use std::{collections::HashSet, sync::Arc};

const NOW: i64 = 1000;

fn time(second: i64) -> Value {
    json!(seconds(at(second)))
}

/// A view of a Job with these spec fields, status and pods.
fn view(spec: Value, status: Value, pods: Vec<Value>) -> View {
    let mut job = json!({
        "metadata": {"name": "j", "namespace": "default", "uid": "uid-j", "resourceVersion": "1"},
        "spec": {"parallelism": 1, "backoffLimit": 6, "selector": {"matchLabels": {"job": "j"}},
            "template": {"metadata": {"labels": {"job": "j"}},
                "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "a:1"}]}}},
        "status": status,
    });
    rkube_api::patch::merge(&mut job["spec"], &spec);
    let pods: Vec<Arc<Pod>> = pods.into_iter().map(|p| Arc::new(from_value(p).unwrap())).collect();
    let taken = pods.iter().filter_map(|pod| pod.metadata.name.clone()).collect();
    View { job: Arc::new(from_value(job).unwrap()), pods, taken, is_namespace_terminating: false }
}

/// A tracked pod of the job.
fn pod(name: &str, phase: &str) -> Value {
    json!({
        "metadata": {"name": name, "namespace": "default", "uid": name, "labels": {"job": "j"},
            "finalizers": [TRACKING_FINALIZER], "creationTimestamp": time(0),
            "ownerReferences": [{"apiVersion": "batch/v1", "kind": "Job", "name": "j",
                "uid": "uid-j", "controller": true}]},
        "status": {"phase": phase},
    })
}

fn of_index(index: u32, name: &str, phase: &str) -> Value {
    let mut pod = pod(name, phase);
    pod["metadata"]["annotations"] = json!({INDEX: index.to_string()});
    pod
}

fn with(mut object: Value, path: &str, value: Value) -> Value {
    let (parent, field) = path.rsplit_once('/').unwrap();
    object.pointer_mut(parent).unwrap()[field] = value;
    object
}

fn started() -> Value {
    json!({"startTime": time(900), "ready": 0, "terminating": 0, "uncountedTerminatedPods": {}})
}

fn condition(kind: &str, reason: &str, message: &str, second: i64) -> Value {
    json!({"type": kind, "status": "True", "reason": reason, "message": message,
        "lastProbeTime": time(second), "lastTransitionTime": time(second)})
}

fn plan(view: &View) -> Plan<Action> {
    Reconciler.reconcile(view, at(NOW))
}

/// Summarizes the actions, showing pods by name.
fn summarize(plan: Plan<Action>) -> Vec<Value> {
    let names = |pods: &[Arc<Pod>]| -> Vec<_> {
        pods.iter().map(|pod| pod.metadata.name.clone().unwrap()).collect()
    };
    let describe = |action: Action| match action {
        Action::Adopt(pod) => json!({"adopt": pod.metadata.name}),
        Action::Release(pod) => json!({"release": pod.metadata.name}),
        Action::Record { status, .. } => json!({"record": status}),
        Action::Confirm => json!("confirm"),
        Action::RecordEvent { warning, reason, message } => {
            json!({"event": [warning, reason, message]})
        }
        Action::Untrack(pods) => json!({"untrack": names(&pods)}),
        Action::Delete(pods) => json!({"delete": names(&pods)}),
        Action::Create(pods) => json!({"create": pods.len()}),
    };
    plan.actions.into_iter().map(describe).collect()
}

#[test]
fn new_job_creates_pods_from_its_template() {
    let view = view(json!({"completions": 3, "parallelism": 2}), Value::Null, vec![]);
    let plan = plan(&view);
    let Some(Action::Create(pods)) = plan.actions.last() else { panic!("{plan:?}") };
    let expected = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": pods[0].metadata.name, "generateName": "j-", "namespace": "default",
            "labels": {"job": "j"}, "finalizers": [TRACKING_FINALIZER],
            "ownerReferences": [{"apiVersion": "batch/v1", "kind": "Job", "name": "j",
                "uid": "uid-j", "controller": true, "blockOwnerDeletion": true}]},
        "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "a:1"}]},
    });
    assert_eq!(json!(pods[0]), expected);
    assert_ne!(pods[0].metadata.name, pods[1].metadata.name);
    let status = json!({"startTime": time(NOW), "ready": 0, "terminating": 0,
        "uncountedTerminatedPods": {}});
    assert_eq!(summarize(plan), [json!({"record": status}), json!({"create": 2})]);
}

#[test]
fn finished_pod_is_listed_then_untracked_then_counted() {
    let spec = json!({"completions": 2, "parallelism": 1});
    let done = pod("a", "Succeeded");
    let listed = json!({"uncountedTerminatedPods": {"succeeded": ["a"]}});
    let first = plan(&view(spec.clone(), started(), vec![done.clone()]));
    let Action::Record { listed: pods, .. } = &first.actions[0] else { panic!("{first:?}") };
    assert_eq!(pods[0].metadata.name.as_deref(), Some("a"));
    let expected = [json!({"record": listed}), json!({"untrack": ["a"]}), json!({"create": 1})];
    assert_eq!(summarize(first), expected);
    // After a crash between the two steps, the next sync resumes.
    let mut status = started();
    status["uncountedTerminatedPods"] = json!({"succeeded": ["a"]});
    let second = plan(&view(spec.clone(), status.clone(), vec![done.clone()]));
    assert_eq!(
        summarize(second),
        [json!({"untrack": ["a"]}), json!("confirm"), json!({"create": 1})]
    );
    let freed = with(done, "/metadata/finalizers", json!([]));
    let counted =
        json!({"active": 1, "succeeded": 1, "uncountedTerminatedPods": {"succeeded": null}});
    for pods in [vec![freed, pod("b", "Running")], vec![pod("b", "Running")]] {
        let third = plan(&view(spec.clone(), status.clone(), pods));
        assert_eq!(summarize(third), [json!({"record": counted})]);
    }
}

#[test]
fn success_criteria_met_precedes_complete() {
    let spec = json!({"completions": 1});
    let why = ("CompletionsReached", "Reached expected number of succeeded pods");
    let met = condition("SuccessCriteriaMet", why.0, why.1, NOW);
    let first = plan(&view(spec.clone(), started(), vec![pod("a", "Succeeded")]));
    let status = json!({"conditions": [met], "uncountedTerminatedPods": {"succeeded": ["a"]}});
    assert_eq!(summarize(first), [json!({"record": status}), json!({"untrack": ["a"]})]);
    let mut status = started();
    rkube_api::patch::merge(
        &mut status,
        &json!({"conditions": [met],
        "uncountedTerminatedPods": {"succeeded": ["a"]}}),
    );
    let last = plan(&view(spec, status, vec![]));
    let complete = condition("Complete", why.0, why.1, NOW);
    let status = json!({"conditions": [met, complete], "completionTime": time(NOW), "succeeded": 1,
        "uncountedTerminatedPods": {"succeeded": null}});
    let completed = json!({"event": [false, "Completed", "Job completed"]});
    assert_eq!(summarize(last), [json!({"record": status}), completed]);
}

#[test]
fn failing_job_deletes_its_active_pods() {
    let spec = json!({"completions": 3, "parallelism": 2, "backoffLimit": 0});
    let why = ("BackoffLimitExceeded", "Job has reached the specified backoff limit");
    let target = condition("FailureTarget", why.0, why.1, NOW);
    let pods = vec![pod("a", "Failed"), pod("b", "Running")];
    let first = plan(&view(spec.clone(), started(), pods));
    let status = json!({"active": 1, "conditions": [target],
        "uncountedTerminatedPods": {"failed": ["a", "b"]}});
    let expected = [json!({"record": status}), json!({"untrack": ["a"]}), json!({"delete": ["b"]})];
    assert_eq!(summarize(first), expected);
    // A terminating pod delays the `Failed` condition.
    let mut going = with(pod("b", "Running"), "/metadata/finalizers", json!([]));
    going["metadata"]["deletionTimestamp"] = time(NOW);
    let mut status = started();
    status["conditions"] = json!([target]);
    status["failed"] = json!(2);
    status["terminating"] = json!(1);
    assert_eq!(summarize(plan(&view(spec.clone(), status.clone(), vec![going]))), [] as [Value; 0]);
    let last = summarize(plan(&view(spec, status, vec![])));
    let failed = condition("Failed", why.0, why.1, NOW);
    assert_eq!(last[0], json!({"record": {"conditions": [target, failed], "terminating": 0}}));
    assert_eq!(last[1], json!({"event": [true, why.0, why.1]}));
}

#[test]
fn failures_delay_the_next_pod() {
    let failed = |name: &str, second: i64| {
        let state = json!({"terminated": {"exitCode": 1, "finishedAt": time(second)}});
        let container = json!({"name": "c", "image": "", "imageID": "", "ready": false,
            "restartCount": 0, "state": state});
        let pod = with(pod(name, "Failed"), "/status/containerStatuses", json!([container]));
        with(pod, "/metadata/finalizers", json!([]))
    };
    let status = with(json!({"status": started()}), "/status/failed", json!(2))["status"].clone();
    let pods = vec![failed("a", 970), failed("b", 990)];
    let waits = plan(&view(json!({"completions": 1}), status.clone(), pods.clone()));
    assert_eq!((waits.actions.len(), waits.recheck_after.unwrap().as_secs()), (0, 10));
    let pods = vec![failed("a", 960), failed("b", 980)];
    let goes = plan(&view(json!({"completions": 1}), status, pods));
    assert_eq!(summarize(goes), [json!("confirm"), json!({"create": 1})]);
}

#[test]
fn suspend_deletes_pods_and_resume_resets_start_time() {
    let spec = json!({"completions": 2, "suspend": true, "activeDeadlineSeconds": 50});
    let first = plan(&view(spec, started(), vec![pod("a", "Running")]));
    let rests = condition("Suspended", "JobSuspended", "Job suspended", NOW);
    let expected = [
        json!({"record": {"active": 1, "conditions": [rests], "startTime": null}}),
        json!({"event": [false, "Suspended", "Job suspended"]}),
        json!({"delete": ["a"]}),
    ];
    assert_eq!(summarize(first), expected);
    let mut status = started();
    status["conditions"] = json!([rests]);
    let spec = json!({"completions": 2, "activeDeadlineSeconds": 50});
    let again = summarize(plan(&view(spec, status, vec![])));
    let mut resumed = condition("Suspended", "JobResumed", "Job resumed", NOW);
    resumed["status"] = "False".into();
    let expected = [
        json!({"record": {"conditions": [resumed], "startTime": time(NOW)}}),
        json!({"event": [false, "Resumed", "Job resumed"]}),
        json!({"create": 1}),
    ];
    assert_eq!(again, expected);
}

#[test]
fn active_deadline_is_enforced() {
    let spec = |seconds: i64| json!({"completions": 1, "activeDeadlineSeconds": seconds});
    let status = || with(json!({"s": started()}), "/s/active", json!(1))["s"].clone();
    let in_time = plan(&view(spec(130), status(), vec![pod("a", "Running")]));
    assert_eq!((in_time.actions.len(), in_time.recheck_after.unwrap().as_secs()), (0, 30));
    let late = summarize(plan(&view(spec(100), status(), vec![pod("a", "Running")])));
    let message = "Job was active longer than specified deadline";
    let target = condition("FailureTarget", "DeadlineExceeded", message, NOW);
    assert_eq!(late[0]["record"]["conditions"], json!([target]));
    assert_eq!(late[1], json!({"delete": ["a"]}));
}

#[test]
fn untracking_a_running_pod_requires_its_resource_version() {
    let version = |phase: &str| {
        let pod = with(pod("a", phase), "/metadata/resourceVersion", json!("7"));
        match super::pods::untracked(&from_value(pod).unwrap()) {
            kube::api::Patch::Merge(patch) | kube::api::Patch::Strategic(patch) => {
                patch["metadata"]["resourceVersion"].clone()
            }
            other => panic!("{other:?}"),
        }
    };
    assert_eq!((version("Running"), version("Succeeded")), (json!("7"), Value::Null));
}

#[test]
fn terminating_namespace_releases_pods_held_for_replacements() {
    for more in [json!({}), json!({"suspend": true}), json!({"parallelism": 0})] {
        let mut spec =
            json!({"completions": 1, "completionMode": "Indexed", "backoffLimitPerIndex": 2});
        rkube_api::patch::merge(&mut spec, &more);
        let kept =
            with(of_index(0, "a", "Failed"), "/metadata/deletionTimestamp", json!(time(NOW)));
        let mut view = view(spec, started(), vec![kept]);
        let untrack = json!({"untrack": ["a"]});
        assert!(!summarize(plan(&view)).contains(&untrack), "{more}");
        view.is_namespace_terminating = true;
        let actions = summarize(plan(&view));
        assert_eq!(actions[0]["record"]["uncountedTerminatedPods"], json!({"failed": ["a"]}));
        assert!(actions.contains(&untrack), "{more}");
    }
}

#[test]
fn indexed_pods_carry_their_completion_index() {
    let spec = json!({"completions": 5, "parallelism": 3, "completionMode": "Indexed"});
    let pods = vec![of_index(0, "a", "Succeeded"), of_index(2, "b", "Running")];
    let plan = plan(&view(spec, started(), pods));
    let Some(Action::Create(created)) = plan.actions.last() else { panic!("{plan:?}") };
    let [one, three] = created.as_slice() else { panic!("{created:?}") };
    assert!(one.metadata.name.as_ref().unwrap().starts_with("j-1-"));
    assert_eq!(one.metadata.labels.as_ref().unwrap()[INDEX], "1");
    assert_eq!(three.metadata.annotations.as_ref().unwrap()[INDEX], "3");
    let spec = json!(three.spec.as_deref());
    assert_eq!(spec["hostname"], "j-3");
    let field = json!({"fieldRef": {"fieldPath": format!("metadata.labels['{INDEX}']")}});
    let variable = json!({"name": "JOB_COMPLETION_INDEX", "valueFrom": field});
    assert_eq!(spec["containers"][0]["env"], json!([variable]));
    let status = json!({"active": 1, "completedIndexes": "0", "succeeded": 1});
    let expected = [json!({"record": status}), json!({"untrack": ["a"]}), json!({"create": 2})];
    assert_eq!(summarize(plan), expected);
}

#[test]
fn replacement_pod_inherits_index_failure_count() {
    let spec = json!({"completions": 2, "parallelism": 2, "completionMode": "Indexed",
        "backoffLimitPerIndex": 1, "backoffLimit": 100, "podReplacementPolicy": "Failed",
        "podFailurePolicy": {"rules": [{"action": "Ignore",
            "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}]}});
    let mut status = started();
    status["failedIndexes"] = "".into();
    let failed = of_index(0, "a", "Failed");
    let conditions = json!([{"type": "DisruptionTarget", "status": "True"}]);
    let ignored = with(of_index(1, "b", "Failed"), "/status/conditions", conditions);
    let first = plan(&view(spec.clone(), status.clone(), vec![failed.clone(), ignored]));
    let [Action::Confirm, Action::Create(pods)] = first.actions.as_slice() else {
        panic!("{first:?}")
    };
    let notes = |pod: &Pod| pod.metadata.annotations.clone().unwrap();
    assert_eq!(notes(&pods[0])[FAILURE_COUNT], "1");
    assert_eq!(
        (&*notes(&pods[1])[FAILURE_COUNT], &*notes(&pods[1])[IGNORED_FAILURE_COUNT]),
        ("0", "1")
    );
    // The second failure exceeds the limit; the first pod is untracked once it is replaced.
    let again = with(of_index(0, "c", "Failed"), "/metadata/annotations", json!(notes(&pods[0])));
    let pods = vec![failed, again, of_index(1, "d", "Running")];
    let second = summarize(plan(&view(spec, status, pods)));
    let status = json!({"active": 1, "failedIndexes": "0",
        "uncountedTerminatedPods": {"failed": ["a", "c"]}});
    assert_eq!(second, [json!({"record": status}), json!({"untrack": ["a", "c"]})]);
}

#[test]
fn failed_indexes_fail_the_job() {
    let reason = |most: Option<i32>, failed: &str, done: &str| {
        let spec = json!({"completions": 4, "completionMode": "Indexed", "parallelism": 4,
            "backoffLimitPerIndex": 0, "maxFailedIndexes": most});
        let mut status = started();
        status["failedIndexes"] = failed.into();
        status["completedIndexes"] = done.into();
        let actions = summarize(plan(&view(spec, status, vec![])));
        actions[0]["record"]["conditions"][0]["reason"].as_str().map(str::to_owned)
    };
    assert_eq!(reason(Some(1), "0", "1"), None);
    assert_eq!(reason(Some(1), "0,1", "").as_deref(), Some("MaxFailedIndexesExceeded"));
    assert_eq!(reason(None, "0", "1-3").as_deref(), Some("FailedIndexes"));
}

#[test]
fn success_policy_deletes_remaining_pods() {
    let spec = json!({"completions": 3, "parallelism": 3, "completionMode": "Indexed",
        "successPolicy": {"rules": [{"succeededIndexes": "1"}]}});
    let pods = vec![of_index(0, "a", "Running"), of_index(1, "b", "Succeeded")];
    let met = condition("SuccessCriteriaMet", "SuccessPolicy", "Matched rules at index 0", NOW);
    let status = json!({"active": 1, "completedIndexes": "1", "conditions": [met], "succeeded": 1});
    let expected = [json!({"record": status}), json!({"untrack": ["b"]}), json!({"delete": ["a"]})];
    assert_eq!(summarize(plan(&view(spec, started(), pods))), expected);
}

#[test]
fn duplicate_and_invalid_index_pods_are_deleted() {
    let spec = json!({"completions": 3, "parallelism": 2, "completionMode": "Indexed"});
    let ready = json!([{"type": "Ready", "status": "True", "lastTransitionTime": time(950)}]);
    let pods = vec![
        with(of_index(0, "a", "Running"), "/status/conditions", ready),
        of_index(0, "second", "Running"),
        of_index(7, "beyond", "Running"),
        pod("none", "Running"),
        of_index(1, "b", "Running"),
    ];
    let actions = summarize(plan(&view(spec, started(), pods)));
    assert_eq!(actions[1], json!({"delete": ["none", "beyond", "second"]}));
}

#[test]
fn terminating_pod_is_replaced_per_replacement_policy() {
    let going = || with(pod("a", "Running"), "/metadata/deletionTimestamp", time(990));
    let actions = |policy: &str| {
        let spec = json!({"completions": 1, "podReplacementPolicy": policy});
        summarize(plan(&view(spec, started(), vec![going()])))
    };
    let status = json!({"terminating": 1, "uncountedTerminatedPods": {"failed": ["a"]}});
    let expected = [json!({"record": status}), json!({"untrack": ["a"]}), json!({"create": 1})];
    assert_eq!(actions("TerminatingOrFailed"), expected);
    assert_eq!(actions("Failed"), [json!({"record": {"terminating": 1}})]);
}

#[test]
fn orphans_are_adopted_unless_job_is_finished_or_externally_managed() {
    let orphan = || with(pod("a", "Running"), "/metadata/ownerReferences", json!([]));
    let stray = || with(pod("b", "Running"), "/metadata/labels", json!({}));
    let spec = json!({"completions": 1});
    let actions = |spec: Value| summarize(plan(&view(spec, started(), vec![orphan(), stray()])));
    assert_eq!(actions(spec), [json!({"release": "b"}), json!({"adopt": "a"})]);
    assert_eq!(actions(json!({"managedBy": "acme.io/x"})), [] as [Value; 0]);
    let done = json!({"conditions": [condition("Complete", "", "", 0)]});
    assert_eq!(plan(&view(json!({}), done, vec![orphan()])), Plan::none());
}

#[test]
fn pod_names_are_the_first_free_ones_of_a_sequence() {
    let names = |taken: HashSet<String>| -> Vec<String> {
        let mut view = view(json!({"completions": 3, "parallelism": 3}), Value::Null, vec![]);
        view.taken = taken;
        let Some(Action::Create(pods)) = plan(&view).actions.pop() else { panic!() };
        pods.into_iter().filter_map(|pod| pod.metadata.name).collect()
    };
    let first = names(HashSet::new());
    let second = names(HashSet::from([first[1].clone()]));
    assert_eq!([&second[0], &second[1]], [&first[0], &first[2]]);
}

#[test]
fn pod_with_kept_containers_ends_by_their_state_before_an_eviction() {
    let kept = |reason: &str| json!({"type": "container.rkube.dev/c", "status": "False", "reason": reason});
    let evicted = condition("DisruptionTarget", "EvictionByEvictionAPI", "", 0);
    let status = |phase, conditions: Value| {
        let pod = with(pod("p", phase), "/status/conditions", conditions);
        summarize(plan(&view(json!({}), started(), vec![pod])))[0]["record"].clone()
    };
    let exited = &status("Running", json!([kept("Failed")]))["conditions"][0];
    assert_eq!(
        (&exited["type"], &exited["reason"]),
        (&json!("rkube.dev/Exited"), &json!("Failed"))
    );
    let completed =
        with(pod("p", "Running"), "/status/conditions", json!([kept("Completed"), evicted]));
    let leaving = with(completed, "/metadata/deletionTimestamp", json!("1970-01-01T00:00:00Z"));
    let waiting = view(json!({"podReplacementPolicy": "Failed"}), started(), vec![leaving]);
    assert_eq!(summarize(plan(&waiting))[0]["record"]["conditions"][0]["reason"], "Completed");
    let ended = |phase, reason| {
        status(phase, json!([kept(reason), evicted]))["uncountedTerminatedPods"].clone()
    };
    assert_eq!(ended("Failed", "Completed"), json!({"succeeded": ["p"]}));
    assert_eq!(ended("Failed", "Failed"), json!({"failed": ["p"]}));
    // A server that is evicted has neither completed nor failed.
    assert_eq!(ended("Succeeded", ""), Value::Null);
}
