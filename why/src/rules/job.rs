//! Explains Jobs and CronJobs.

use super::pods::{logs, pod};
use super::{compose, creation, replicas};
use crate::cluster::Cluster;
use crate::finding::{Diagnosis, Finding, Log};
use crate::object::{condition_text, counted, duration_text, event_text, last_seen, shown, time};
use crate::remedy::{Remedy, Workload};
use jiff::{SignedDuration, Timestamp};
use rkube_api::cron::{Schedule, time_zone};
use rkube_api::kinds;
use rkube_api::object::{
    condition, controller, is_finished, is_terminating, list, name, namespace, number, text,
};
use serde_json::{Value, json};

/// How late a CronJob may start a Job.
const SCHEDULE_TOLERANCE: SignedDuration = SignedDuration::from_mins(1);

pub fn diagnose<'a>(cluster: &Cluster<'a>, job: &'a Value) -> Diagnosis {
    let count = |field: &str| number(&job["status"][field]);
    let completions = job["spec"]["completions"].as_i64().unwrap_or(1);
    // A Compose service need not end, unless it has a schedule.
    let is_service = compose::service(job).is_some() && controller(job).is_none();
    let mut diagnosis = Diagnosis::new(if !is_service {
        format!(
            "{} of {completions} completed, {} active, {} failed",
            count("succeeded"),
            count("active"),
            count("failed")
        )
    } else if is_complete(job) {
        "completed".into()
    } else {
        format!("{} of {completions} replicas ready", count("ready"))
    });
    if is_complete(job) && cluster.is_survey() {
        let stuck =
            replicas::owned(cluster, job).into_iter().flatten().filter(|pod| is_terminating(pod));
        diagnosis.findings = pod::diagnose_all(cluster, &Vec::from_iter(stuck)).findings;
    }
    if is_complete(job) {
        return diagnosis;
    }
    if job["spec"]["suspend"] == true {
        diagnosis.findings.push(suspended(job));
        return diagnosis;
    }
    let pods = replicas::owned(cluster, job).unwrap_or_default();
    let failed =
        pods.iter().filter(|pod| pod["status"]["phase"] == "Failed" && !is_terminating(pod));
    let last_failed = failed.max_by_key(|pod| text(&pod["metadata"]["creationTimestamp"]));
    let causes = || last_failed.map(|pod| pod::diagnose(cluster, pod).findings).unwrap_or_default();
    if let Some(failure) = failure(job) {
        let causes = if failure["reason"] == "DeadlineExceeded" && count("failed") <= 1 {
            Vec::new()
        } else {
            causes()
        };
        let gave_up = format!(
            "{} has failed ({}) after {}",
            shown(job),
            text(&failure["reason"]),
            counted(count("failed"), "failed pod")
        );
        diagnosis.findings = causes.into_iter().map(|cause| cause.evidence(&gave_up)).collect();
        if diagnosis.findings.is_empty() {
            diagnosis.findings.push(failed_without_pods(cluster, job, failure));
        }
        return diagnosis;
    }
    let active =
        Vec::from_iter(pods.iter().copied().filter(|pod| !is_finished(pod) || is_terminating(pod)));
    let found = pod::diagnose_all(cluster, &active);
    diagnosis.details.extend(found.details.iter().take(3).cloned());
    diagnosis.absorb(found);
    diagnosis.in_progress |= !is_service || active.is_empty();
    if active.is_empty() {
        diagnosis.absorb(creation::diagnose(cluster, job));
    }
    // A retry that is running may succeed.
    if diagnosis.findings.is_empty() && (active.is_empty() || count("failed") > 1) {
        let limit = job["spec"]["backoffLimit"].as_i64().unwrap_or(6);
        let retrying = format!(
            "{} is retrying: {} so far, with a backoffLimit of {limit}",
            shown(job),
            counted(count("failed"), "failed pod")
        );
        diagnosis
            .findings
            .extend(causes().into_iter().map(|cause| cause.evidence(&retrying).warning_if(true)));
    }
    diagnosis
}

fn is_complete(job: &Value) -> bool {
    ["Complete", "SuccessCriteriaMet"].iter().any(|kind| condition(job, kind)["status"] == "True")
}

fn failure(job: &Value) -> Option<&Value> {
    ["Failed", "FailureTarget"]
        .iter()
        .map(|kind| condition(job, kind))
        .find(|c| c["status"] == "True")
}

fn suspended(object: &Value) -> Finding {
    let resume = Remedy::new("resume it").patch(object, &json!({"spec": {"suspend": false}}));
    Finding::info("Suspended", object, "it is suspended, so it starts nothing").remedy(resume)
}

/// Explains a failed Job whose pods reveal no cause, usually because the controller has deleted them.
fn failed_without_pods<'a>(cluster: &Cluster<'a>, job: &'a Value, failure: &Value) -> Finding {
    let workload = Workload::of(cluster, job);
    let finding = if failure["reason"] == "DeadlineExceeded" {
        let seconds = number(&job["spec"]["activeDeadlineSeconds"]);
        let raised = seconds.saturating_mul(4).max(60);
        let action = format!("raise the deadline to {raised}s, unless the Job hangs");
        Finding::error(
            "DeadlineExceeded",
            &workload,
            format!("the Job did not finish within its activeDeadlineSeconds of {seconds}"),
        )
        .remedy(workload.patch_job(action, json!({"activeDeadlineSeconds": raised})))
    } else {
        let action = "correct the error that the application reports, and run it again; restartPolicy Never keeps failed pods";
        Finding::error(
            "JobFailed",
            &workload,
            format!("the Job has failed: {}", text(&failure["message"])),
        )
        .evidence(condition_text(
            &json!({"type": failure["type"], "status": "True", "reason": failure["reason"]}),
        ))
        .remedy(workload.patch_spec(action, json!({"restartPolicy": "Never"})))
    };
    let events = cluster.events(job);
    let last_pod = events.iter().find_map(|e| text(&e["message"]).strip_prefix("Created pod: "));
    let finding = finding
        .all_evidence(last_pod.and_then(|pod| last_warning(cluster, job, pod)))
        .log(last_pod.and_then(|pod| last_log(cluster, job, pod)));
    let mut findings =
        [finding.since(time(&job["metadata"]["creationTimestamp"])).affects(job, "")];
    logs::redact(cluster, namespace(job), &job["spec"]["template"]["spec"], &mut findings);
    let [finding] = findings;
    finding
}

/// The last Warning event of a pod that may be gone, which shows whether it ever started.
fn last_warning(cluster: &Cluster, job: &Value, pod: &str) -> Option<String> {
    let events =
        cluster.list_where(kinds::EVENT, namespace(job), &format!("involvedObject.name={pod}"))?;
    let warnings = events.iter().filter(|event| event["type"] == "Warning");
    warnings
        .max_by_key(|event| last_seen(event))
        .map(|event| format!("pod/{pod}: {}", event_text(event)))
}

/// The log of a pod that may be gone.
fn last_log(cluster: &Cluster, job: &Value, pod: &str) -> Option<Log> {
    let container = text(&list(&job["spec"]["template"]["spec"]["containers"]).first()?["name"]);
    let log = match cluster.get(kinds::POD, namespace(job), pod).found() {
        Some(terminating) => cluster.log(terminating, container, false),
        None => cluster.deleted_log(namespace(job), pod, container),
    };
    logs::excerpt(pod, container, log?)
}

pub fn diagnose_cron_job<'a>(cluster: &Cluster<'a>, cron: &'a Value) -> Diagnosis {
    let spec = &cron["spec"];
    let status = &cron["status"];
    let mut diagnosis = Diagnosis::new(format!(
        "schedule {}, {} active, last run {}",
        spec["schedule"],
        list(&status["active"]).len(),
        status["lastScheduleTime"].as_str().unwrap_or("never")
    ));
    let mut jobs = cluster.owned(kinds::JOB, cron).unwrap_or_default();
    jobs.sort_by_key(|job| text(&job["metadata"]["creationTimestamp"]));
    let (finished, active): (Vec<&Value>, Vec<&Value>) =
        jobs.into_iter().partition(|job| is_complete(job) || failure(job).is_some());
    // Jobs that cannot start pile up, and the newest stands for all of them.
    for job in active.last().into_iter().chain(finished.last()) {
        let found = diagnose(cluster, job);
        diagnosis.in_progress |= found.in_progress;
        diagnosis
            .findings
            .extend(found.findings.into_iter().map(|finding| finding.affects(*job, "")));
    }
    if spec["suspend"] == true {
        let is_service = compose::service(cron).is_some();
        diagnosis.findings.push(if is_service {
            compose::stopped(cluster, cron)
        } else {
            suspended(cron)
        });
        return diagnosis;
    }
    let Some(schedule) = time_zone(text(&spec["timeZone"]))
        .and_then(|zone| Schedule::parse(text(&spec["schedule"]), zone).ok())
    else {
        diagnosis.findings.push(never_fires(cron, "is invalid, or its time zone is unknown"));
        return diagnosis;
    };
    match schedule.next(cluster.now()) {
        Some(next) => diagnosis.details.push(format!("next run at {next}")),
        None => diagnosis.findings.push(never_fires(cron, "matches no date")),
    }
    let last = time(&status["lastScheduleTime"]).or(time(&cron["metadata"]["creationTimestamp"]));
    let until = cluster.now().checked_sub(SCHEDULE_TOLERANCE).ok();
    let missed = last.zip(until).and_then(|(last, until)| schedule.last(last, until));
    if let Some(missed) = missed
        && diagnosis.findings.is_empty()
    {
        diagnosis.findings.push(missed_run(cluster, cron, missed, active.first().copied()));
    }
    diagnosis
}

fn never_fires(cron: &Value, why: &str) -> Finding {
    let cause = format!("the schedule {} {why}, so no Job ever starts", cron["spec"]["schedule"]);
    let patch = json!({"spec": {"schedule": "MINUTE HOUR DAY MONTH WEEKDAY"}});
    Finding::error("ScheduleNeverFires", cron, cause)
        .remedy(Remedy::new("correct the schedule").patch(cron, &patch))
}

fn missed_run<'a>(
    cluster: &Cluster<'a>,
    cron: &'a Value,
    missed: Timestamp,
    active: Option<&Value>,
) -> Finding {
    let spec = &cron["spec"];
    let within = namespace(cron);
    let finding = |why: &str| {
        Finding::warning("ScheduleMissed", cron, format!("the run at {missed} did not start{why}"))
    };
    if let Some(job) = active
        && spec["concurrencyPolicy"] == "Forbid"
    {
        let age = duration_text(cluster.age(&job["metadata"]["creationTimestamp"]));
        let stop =
            Remedy::new("if that Job hangs, delete it").run(within, "delete job {}", &[name(job)]);
        return finding(&format!(
            ", because {} has been running for {age} and concurrencyPolicy is Forbid",
            shown(job)
        ))
        .remedy(stop);
    }
    if let Some(rejection) = creation::diagnose(cluster, cron).findings.pop() {
        return rejection;
    }
    let warnings = super::status::recent_warnings(cluster, cron);
    match spec["startingDeadlineSeconds"].as_i64() {
        Some(seconds) => finding(&format!(" within the startingDeadlineSeconds of {seconds}"))
            .remedy(
                Remedy::new("remove the deadline")
                    .patch(cron, &json!({"spec": {"startingDeadlineSeconds": null}})),
            ),
        None => finding("").remedy(Remedy::new("check that the controllers run").run(
            "",
            "get --raw /readyz?verbose",
            &[],
        )),
    }
    .all_evidence(warnings)
}
