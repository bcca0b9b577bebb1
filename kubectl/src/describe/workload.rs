//! Describes StatefulSets, DaemonSets, Jobs, CronJobs, ReplicationControllers and PodDisruptionBudgets.

use super::deployment::conditions;
use super::{Page, controller, date, pod};
use rkube_api::object::{list, number, text};
use rkube_cli::printers::table::labels_text;
use rkube_cli::printers::text::{or_none, plain, selector_text};
use serde_json::Value;

fn pods_status(page: &mut Page, pods: &[Value]) {
    let count = |phase: &str| pods.iter().filter(|p| p["status"]["phase"] == phase).count();
    let shown = format!(
        "{} Running / {} Waiting / {} Succeeded / {} Failed",
        count("Running"),
        count("Pending"),
        count("Succeeded"),
        count("Failed")
    );
    page.field(0, "Pods Status", shown);
}

/// Describes a StatefulSet and counts its pods by phase.
pub fn stateful_set(page: &mut Page, s: &Value, pods: &[Value], events: Option<&[Value]>) {
    let metadata = &s["metadata"];
    let spec = &s["spec"];
    page.field(0, "Name", text(&metadata["name"]));
    page.field(0, "Namespace", text(&metadata["namespace"]));
    page.field(0, "CreationTimestamp", date(&metadata["creationTimestamp"]));
    page.field(0, "Selector", selector_text(&spec["selector"]));
    page.labels("Labels", &metadata["labels"]);
    page.annotations("Annotations", &metadata["annotations"]);
    page.field(
        0,
        "Replicas",
        format!(
            "{} desired | {} total",
            number(&spec["replicas"]),
            number(&s["status"]["replicas"])
        ),
    );
    page.field(0, "Update Strategy", text(&spec["updateStrategy"]["type"]));
    if let Some(partition) = spec["updateStrategy"]["rollingUpdate"]["partition"].as_i64() {
        page.field(1, "Partition", partition.to_string());
    }
    pods_status(page, pods);
    pod::template(page, &spec["template"]);
    claims(page, list(&spec["volumeClaimTemplates"]));
    page.events(events);
}

fn claims(page: &mut Page, templates: &[Value]) {
    if templates.is_empty() {
        return page.line(0, "Volume Claims:\t<none>");
    }
    page.line(0, "Volume Claims:");
    for claim in templates {
        page.field(1, "Name", text(&claim["metadata"]["name"]));
        page.field(1, "StorageClass", text(&claim["spec"]["storageClassName"]));
        page.labels("  Labels", &claim["metadata"]["labels"]);
        page.annotations("  Annotations", &claim["metadata"]["annotations"]);
        page.field(
            1,
            "Capacity",
            or_default(text(&claim["spec"]["resources"]["requests"]["storage"]), "<default>"),
        );
        let modes: Vec<&str> = list(&claim["spec"]["accessModes"]).iter().map(text).collect();
        page.field(1, "Access Modes", format!("[{}]", modes.join(" ")));
    }
}

fn or_default<'a>(text: &'a str, default: &'a str) -> &'a str {
    if text.is_empty() { default } else { text }
}

/// Describes a DaemonSet and counts its pods by phase.
pub fn daemon_set(page: &mut Page, d: &Value, pods: &[Value], events: Option<&[Value]>) {
    let metadata = &d["metadata"];
    let spec = &d["spec"];
    let status = &d["status"];
    page.field(0, "Name", text(&metadata["name"]));
    page.field(0, "Namespace", text(&metadata["namespace"]));
    page.field(0, "Selector", selector_text(&spec["selector"]));
    page.field(0, "Node-Selector", labels_text(&spec["template"]["spec"]["nodeSelector"]));
    page.labels("Labels", &metadata["labels"]);
    page.annotations("Annotations", &metadata["annotations"]);
    for (title, field) in [
        ("Desired Number of Nodes Scheduled", "desiredNumberScheduled"),
        ("Current Number of Nodes Scheduled", "currentNumberScheduled"),
        ("Number of Nodes Scheduled with Up-to-date Pods", "updatedNumberScheduled"),
        ("Number of Nodes Scheduled with Available Pods", "numberAvailable"),
        ("Number of Nodes Misscheduled", "numberMisscheduled"),
    ] {
        page.line(0, format!("{title}: {}", number(&status[field])));
    }
    pods_status(page, pods);
    pod::template(page, &spec["template"]);
    page.events(events);
}

/// Describes a Job.
pub fn job(page: &mut Page, j: &Value, events: Option<&[Value]>) {
    let metadata = &j["metadata"];
    let spec = &j["spec"];
    let status = &j["status"];
    page.field(0, "Name", text(&metadata["name"]));
    page.field(0, "Namespace", text(&metadata["namespace"]));
    page.field(0, "Selector", selector_text(&spec["selector"]));
    page.labels("Labels", &metadata["labels"]);
    page.annotations("Annotations", &metadata["annotations"]);
    if let Some(owner) = controller(j) {
        page.field(0, "Controlled By", owner);
    }
    if !spec["parallelism"].is_null() {
        page.field(0, "Parallelism", plain(&spec["parallelism"]));
    }
    page.field(
        0,
        "Completions",
        if spec["completions"].is_null() { "<unset>".into() } else { plain(&spec["completions"]) },
    );
    if !text(&spec["completionMode"]).is_empty() {
        page.field(0, "Completion Mode", text(&spec["completionMode"]));
    }
    if spec["suspend"].is_boolean() {
        page.field(0, "Suspend", (spec["suspend"] == true).to_string());
    }
    if !spec["backoffLimit"].is_null() {
        page.field(0, "Backoff Limit", plain(&spec["backoffLimit"]));
    }
    if !spec["ttlSecondsAfterFinished"].is_null() {
        page.field(0, "TTL Seconds After Finished", plain(&spec["ttlSecondsAfterFinished"]));
    }
    if status["startTime"].is_string() {
        page.field(0, "Start Time", date(&status["startTime"]));
    }
    if status["completionTime"].is_string() {
        page.field(0, "Completed At", date(&status["completionTime"]));
        if let (Some(from), Some(to)) =
            (seconds(&status["startTime"]), seconds(&status["completionTime"]))
        {
            page.field(0, "Duration", rkube_cli::duration::human(to - from));
        }
    }
    if !spec["activeDeadlineSeconds"].is_null() {
        page.field(
            0,
            "Active Deadline Seconds",
            format!("{}s", plain(&spec["activeDeadlineSeconds"])),
        );
    }
    let active = number(&status["active"]);
    let done = number(&status["succeeded"]);
    let failed = number(&status["failed"]);
    let statuses = match status["ready"].as_i64() {
        Some(ready) => {
            format!("{active} Active ({ready} Ready) / {done} Succeeded / {failed} Failed")
        }
        None => format!("{active} Active / {done} Succeeded / {failed} Failed"),
    };
    page.field(0, "Pods Statuses", statuses);
    if !text(&status["completedIndexes"]).is_empty() {
        page.field(0, "Completed Indexes", text(&status["completedIndexes"]));
    }
    pod::template(page, &spec["template"]);
    page.events(events);
}

fn seconds(time: &Value) -> Option<i64> {
    time.as_str()?.parse::<jiff::Timestamp>().ok().map(|t| t.as_second())
}

/// Describes a CronJob.
pub fn cron_job(page: &mut Page, c: &Value, events: Option<&[Value]>) {
    let spec = &c["spec"];
    let status = &c["status"];
    page.header(c, true);
    page.field(0, "Schedule", text(&spec["schedule"]));
    page.field(0, "Concurrency Policy", text(&spec["concurrencyPolicy"]));
    page.field(0, "Suspend", if spec["suspend"] == true { "True" } else { "False" });
    for (title, field) in [
        ("Successful Job History Limit", "successfulJobsHistoryLimit"),
        ("Failed Job History Limit", "failedJobsHistoryLimit"),
    ] {
        page.field(
            0,
            title,
            if spec[field].is_null() { "<unset>".into() } else { plain(&spec[field]) },
        );
    }
    let seconds =
        |v: &Value| if v.is_null() { "<unset>".to_owned() } else { format!("{}s", plain(v)) };
    page.field(0, "Starting Deadline Seconds", seconds(&spec["startingDeadlineSeconds"]));
    let job = &spec["jobTemplate"]["spec"];
    page.field(
        0,
        "Selector",
        if job["selector"].is_null() { "<unset>".into() } else { selector_text(&job["selector"]) },
    );
    page.field(
        0,
        "Parallelism",
        if job["parallelism"].is_null() { "<unset>".into() } else { plain(&job["parallelism"]) },
    );
    page.field(
        0,
        "Completions",
        if job["completions"].is_null() { "<unset>".into() } else { plain(&job["completions"]) },
    );
    if !job["activeDeadlineSeconds"].is_null() {
        page.field(0, "Active Deadline Seconds", seconds(&job["activeDeadlineSeconds"]));
    }
    pod::template(page, &job["template"]);
    let last = &status["lastScheduleTime"];
    page.field(0, "Last Schedule Time", if last.is_null() { "<unset>".into() } else { date(last) });
    let active: Vec<&str> = list(&status["active"]).iter().map(|j| text(&j["name"])).collect();
    page.field(0, "Active Jobs", or_none(&active.join(", ")));
    page.events(events);
}

/// Describes a PodDisruptionBudget.
pub fn disruption_budget(page: &mut Page, b: &Value, events: Option<&[Value]>) {
    let metadata = &b["metadata"];
    let spec = &b["spec"];
    let status = &b["status"];
    page.field(0, "Name", text(&metadata["name"]));
    page.field(0, "Namespace", text(&metadata["namespace"]));
    for (title, field) in [("Min available", "minAvailable"), ("Max unavailable", "maxUnavailable")]
    {
        if !spec[field].is_null() {
            page.field(0, title, plain(&spec[field]));
        }
    }
    let selector = if spec["selector"].is_null() {
        "<unset>".into()
    } else {
        selector_text(&spec["selector"])
    };
    page.field(0, "Selector", selector);
    page.line(0, "Status:");
    for (title, field) in [
        ("Allowed disruptions", "disruptionsAllowed"),
        ("Current", "currentHealthy"),
        ("Desired", "desiredHealthy"),
        ("Total", "expectedPods"),
    ] {
        page.field(2, title, number(&status[field]).to_string());
    }
    page.events(events);
}

/// Describes a ReplicationController and counts its pods by phase.
pub fn replication_controller(
    page: &mut Page,
    rc: &Value,
    pods: &[Value],
    events: Option<&[Value]>,
) {
    let metadata = &rc["metadata"];
    let spec = &rc["spec"];
    let status = &rc["status"];
    page.field(0, "Name", text(&metadata["name"]));
    page.field(0, "Namespace", text(&metadata["namespace"]));
    page.field(0, "Selector", labels_text(&spec["selector"]));
    page.labels("Labels", &metadata["labels"]);
    page.annotations("Annotations", &metadata["annotations"]);
    page.field(
        0,
        "Replicas",
        format!("{} current / {} desired", number(&status["replicas"]), number(&spec["replicas"])),
    );
    pods_status(page, pods);
    pod::template(page, &spec["template"]);
    conditions(page, &status["conditions"]);
    page.events(events);
}
