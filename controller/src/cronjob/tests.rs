//! Tests of the CronJob reconciler, asserting complete action lists.

use super::{
    plan::{Action, Reconciler, View},
    status::SCHEDULED,
};
use jiff::Timestamp;
use rkube_runtime::{Plan, Reconcile};
use serde_json::{Value, from_value, json};
use std::sync::Arc;

const NOW: &str = "2026-06-01T10:05:30Z";
/// The last scheduled time, in minutes since the epoch, as in Job names.
const MINUTE: i64 = 29_671_805;

fn view(spec: Value, status: Value, jobs: Vec<Value>) -> View {
    let mut cron = json!({
        "metadata": {"name": "c", "namespace": "default", "uid": "uid-c", "resourceVersion": "1",
            "creationTimestamp": "2026-06-01T09:50:10Z"},
        "spec": {"schedule": "*/5 * * * *", "concurrencyPolicy": "Allow",
            "jobTemplate": {"metadata": {"labels": {"a": "b"}}, "spec": {"template": {}}}},
        "status": status,
    });
    rkube_api::patch::merge(&mut cron["spec"], &spec);
    let jobs = jobs.into_iter().map(|job| Arc::new(from_value(job).unwrap())).collect();
    View { cron: Arc::new(from_value(cron).unwrap()), jobs, changed: None }
}

/// A Job scheduled for `at`, finished with the condition `end` if given.
fn job(at: &str, end: Option<&str>) -> Value {
    let minute = at.parse::<Timestamp>().unwrap().as_second() / 60;
    let ended = end.map(|kind| json!([{"type": kind, "status": "True"}]));
    json!({
        "metadata": {"name": format!("c-{minute}"), "namespace": "default", "uid": at,
            "annotations": {SCHEDULED: at}},
        "spec": {"template": {}},
        "status": {"startTime": at, "conditions": ended,
            "completionTime": (end == Some("Complete")).then_some(at)},
    })
}

fn active(at: &str) -> Value {
    json!({"apiVersion": "batch/v1", "kind": "Job", "name": job(at, None)["metadata"]["name"],
        "namespace": "default", "uid": at})
}

fn plan(view: &View) -> Plan<Action> {
    Reconciler.reconcile(view, NOW.parse().unwrap())
}

/// Summarizes the actions, showing Jobs by name and events by reason.
fn summarize(plan: Plan<Action>) -> Vec<Value> {
    let describe = |action: Action| match action {
        Action::Record { status, missing } if missing.is_empty() => json!({"record": status}),
        Action::Record { status, missing } => json!({"record": status, "missing": missing}),
        Action::Confirm => json!("confirm"),
        Action::RecordEvent { reason, .. } => json!(reason),
        Action::Delete(job) => json!({"delete": job.metadata.name}),
        Action::Create(job) => json!({"create": job.metadata.name}),
    };
    plan.actions.into_iter().map(describe).collect()
}

fn created() -> Value {
    json!({"create": format!("c-{MINUTE}")})
}

#[test]
fn times_of_a_clock_that_was_ahead_stop_no_run() {
    let future = "2027-06-06T10:00:00Z";
    let status = json!({"lastScheduleTime": future, "lastSuccessfulTime": future});
    let mut view = view(json!({}), status, vec![job(future, Some("Complete"))]);
    let discarded = json!({"record": {"lastScheduleTime": null, "lastSuccessfulTime": null}});
    assert_eq!(summarize(plan(&view)), [discarded.clone(), created()]);

    Arc::make_mut(&mut view.cron).metadata.creation_timestamp = from_value(json!(future)).unwrap();
    view.changed = future.parse().ok();
    assert_eq!(summarize(plan(&view)), [discarded, created()]);
}

#[test]
fn a_clock_that_is_set_back_by_minutes_repeats_no_run() {
    let status = json!({"lastScheduleTime": "2026-06-01T10:30:00Z"});
    assert_eq!(summarize(plan(&view(json!({}), status, vec![]))), [] as [Value; 0]);
}

#[test]
fn job_is_created_at_its_scheduled_time() {
    let view = view(json!({"timeZone": "Europe/Berlin"}), json!({}), vec![]);
    let plan = plan(&view);
    let Some(Action::Create(job)) = plan.actions.last() else { panic!("{plan:?}") };
    let expected = json!({
        "apiVersion": "batch/v1", "kind": "Job",
        "metadata": {"name": format!("c-{MINUTE}"), "namespace": "default", "labels": {"a": "b"},
            "annotations": {SCHEDULED: "2026-06-01T12:05:00+02:00"},
            "ownerReferences": [{"apiVersion": "batch/v1", "kind": "CronJob", "name": "c",
                "uid": "uid-c", "controller": true, "blockOwnerDeletion": true}]},
        "spec": {"template": {}},
    });
    assert_eq!(json!(job), expected);
    assert_eq!(plan.recheck_after.unwrap().as_millis(), 270_100);
    assert_eq!(summarize(plan), [json!("confirm"), created()]);
}

#[test]
fn started_job_is_recorded_at_next_sync() {
    let at = "2026-06-01T10:05:00Z";
    let first = summarize(plan(&view(json!({}), json!({}), vec![job(at, None)])));
    let noted = json!({"active": [active(at)], "lastScheduleTime": at});
    assert_eq!(first, [json!({"record": noted})]);
    let second = summarize(plan(&view(json!({}), noted.clone(), vec![job(at, None)])));
    assert_eq!(second, [] as [Value; 0]);
    let third = summarize(plan(&view(json!({}), noted, vec![job(at, Some("Complete"))])));
    let status = json!({"active": null, "lastSuccessfulTime": at});
    assert_eq!(third, [json!({"record": status}), json!("SawCompletedJob")]);
}

#[test]
fn deleted_job_is_removed_from_the_active_list() {
    let at = "2026-06-01T10:05:00Z";
    let status = json!({"active": [active(at)], "lastScheduleTime": at});
    let actions = summarize(plan(&view(json!({}), status, vec![])));
    let record = json!({"record": {"active": null}, "missing": [active(at)]});
    assert_eq!(actions, [record, json!("MissingJob")]);
}

#[test]
fn concurrency_policy_decides_about_active_job() {
    let at = "2026-06-01T10:00:00Z";
    let status = json!({"active": [active(at)], "lastScheduleTime": at});
    let actions = |policy: &str| {
        let spec = json!({"concurrencyPolicy": policy});
        summarize(plan(&view(spec, status.clone(), vec![job(at, None)])))
    };
    assert_eq!(actions("Allow"), [json!("confirm"), created()]);
    assert_eq!(actions("Forbid"), [json!("JobAlreadyActive")]);
    let old = json!({"delete": job(at, None)["metadata"]["name"]});
    assert_eq!(actions("Replace"), [json!({"record": {"active": null}}), old, created()]);
}

#[test]
fn late_start_respects_deadline_and_warns_about_missed_times() {
    let actions = |spec: Value, last: &str| {
        summarize(plan(&view(spec, json!({"lastScheduleTime": last}), vec![])))
    };
    let hour = "2026-06-01T09:00:00Z";
    assert_eq!(
        actions(json!({"startingDeadlineSeconds": 31}), hour),
        [json!("confirm"), created()]
    );
    assert_eq!(actions(json!({"startingDeadlineSeconds": 30}), hour), [] as [Value; 0]);
    let day = "2026-05-31T09:00:00Z";
    let many = json!("TooManyMissedTimes");
    assert_eq!(actions(json!({}), day), [many, json!("confirm"), created()]);
    assert_eq!(
        actions(json!({"startingDeadlineSeconds": 600}), day),
        [json!("confirm"), created()]
    );
    // The clock was set back.
    assert_eq!(actions(json!({}), "2026-06-01T11:00:00Z"), [] as [Value; 0]);
}

#[test]
fn nothing_starts_if_suspended_or_schedule_is_invalid() {
    let actions = |spec: Value| summarize(plan(&view(spec, json!({}), vec![])));
    assert_eq!(actions(json!({"suspend": true})), [] as [Value; 0]);
    assert_eq!(actions(json!({"timeZone": "Mars/Base"})), [json!("UnknownTimeZone")]);
    assert_eq!(actions(json!({"schedule": "0 0 * *"})), [json!("UnparsableSchedule")]);
    assert_eq!(actions(json!({"schedule": "0 0 31 2 *"})), [] as [Value; 0]);
    let mut changed = view(json!({}), json!({}), vec![]);
    changed.changed = Some("2026-06-01T10:05:10Z".parse().unwrap());
    assert_eq!(plan(&changed).actions, []);
}

#[test]
fn history_limits_keep_the_newest_jobs() {
    let at = |minute: u32| format!("2026-06-01T09:{minute}:00Z");
    let spec = json!({"successfulJobsHistoryLimit": 1, "failedJobsHistoryLimit": 0});
    let status = json!({"lastScheduleTime": "2026-06-01T10:05:00Z", "lastSuccessfulTime": at(59)});
    let jobs = vec![
        job(&at(57), Some("Complete")),
        job(&at(55), Some("Complete")),
        job(&at(56), Some("Failed")),
        job(&at(59), Some("Complete")),
    ];
    let names =
        [&jobs[1], &jobs[0], &jobs[2]].map(|job| json!({"delete": job["metadata"]["name"]}));
    assert_eq!(summarize(plan(&view(spec, status, jobs))), names);
}
