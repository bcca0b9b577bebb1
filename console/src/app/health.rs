//! The health of a workload, from its status alone. `why` supplies the causes.

use super::{AppType, Pod};
use crate::ui::{self, Tone};
use maud::{Output, ToHtml};
use rkube_api::extensions::kept::Rest;
use rkube_api::object::{condition, is_terminating, list, number};
use rkube_compose_planner::labels;
use rkube_why::object::time;
use serde_json::Value;
use std::borrow::Cow;

#[derive(Clone, Debug, PartialEq)]
pub struct Health {
    pub tone: Tone,
    /// For example `Healthy` or `Degraded`.
    pub label: Cow<'static, str>,
    /// The number of pods that are ready, and that should be.
    pub ready: i64,
    pub desired: i64,
}

impl ToHtml for Health {
    fn append_html_to(&self, output: &mut Output) {
        output.push(ui::badge(self.tone, &self.label));
    }
}

impl Health {
    pub fn of(ty: AppType, object: &Value) -> Self {
        let health = match ty {
            AppType::Pod => Health::of_pod(&Pod::new(object)),
            AppType::Job => of_job(object),
            AppType::CronJob => of_cron_job(object),
            _ => of_replicas(ty, object),
        };
        match Rest::of_workload(object) {
            _ if is_terminating(object) => health.with(Tone::Neutral, "Terminating"),
            Some(Rest::Completed) => counting(0, 0).with(Tone::Neutral, COMPLETED),
            Some(Rest::Stopped) => health.with(Tone::Neutral, STOPPED),
            Some(Rest::Failed) => health.with(Tone::Error, "Failed"),
            None => health,
        }
    }

    pub fn of_pod(pod: &Pod) -> Self {
        let label = match pod.status.as_str() {
            "Running" if !pod.is_ready => "Not ready".into(),
            status => status.to_owned().into(),
        };
        let ready = pod.is_ready.into();
        let desired = (!pod.is_finished).into();
        Health { tone: pod.tone, label, ready, desired }
    }

    /// The health of a Compose project. A service that has completed or is stopped does not count against it.
    pub fn combined<'a>(services: impl Iterator<Item = &'a Health> + Clone) -> Self {
        let active = services.clone().filter(|health| health.tone != Tone::Neutral);
        let sum = |count: fn(&Health) -> i64| active.clone().map(count).sum::<i64>();
        let all = counting(sum(|health| health.ready), sum(|health| health.desired));
        match active.clone().map(|health| health.tone).min() {
            None if services.clone().all(|health| health.label == COMPLETED) => {
                all.with(Tone::Neutral, COMPLETED)
            }
            None => all.with(Tone::Neutral, STOPPED),
            Some(Tone::Ok) => all,
            Some(Tone::Progress) => all.with(Tone::Progress, "Updating"),
            Some(_) if all.ready == 0 => all.with(Tone::Error, "Unavailable"),
            Some(_) => all.with(Tone::Warning, "Degraded"),
        }
    }

    /// Whether `compose stop` has stopped the workload or the project.
    pub fn is_stopped(&self) -> bool {
        self.label == STOPPED
    }

    fn with(self, tone: Tone, label: &'static str) -> Self {
        Health { tone, label: label.into(), ..self }
    }
}

const COMPLETED: &str = "Completed";
const STOPPED: &str = "Stopped";

fn counting(ready: i64, desired: i64) -> Health {
    Health { tone: Tone::Ok, label: "Healthy".into(), ready, desired }
}

/// `compose stop` of release 85ef82b7 paused a Deployment and suspended a Job.
fn stopped_or(label: &'static str, object: &Value) -> &'static str {
    if object["metadata"]["labels"][labels::PROJECT].is_string() { STOPPED } else { label }
}

fn of_replicas(ty: AppType, object: &Value) -> Health {
    let spec = &object["spec"];
    let status = &object["status"];
    let count = |field: &str| number(&status[field]);
    let (ready, desired, updated) = match ty {
        AppType::DaemonSet => {
            (count("numberReady"), count("desiredNumberScheduled"), count("updatedNumberScheduled"))
        }
        _ => (
            count("readyReplicas"),
            spec["replicas"].as_i64().unwrap_or(1),
            count("updatedReplicas"),
        ),
    };
    let strategy = &spec["updateStrategy"];
    let is_updating = match ty {
        // The last new pods may still be starting when the old ones are gone.
        AppType::Deployment => {
            updated < count("replicas")
                || condition(object, "Progressing")["reason"] == "ReplicaSetUpdated"
        }
        _ if ty == AppType::ReplicaSet || strategy["type"] == "OnDelete" => false,
        AppType::StatefulSet if status["currentRevision"] == status["updateRevision"] => false,
        _ => updated < desired - number(&strategy["rollingUpdate"]["partition"]),
    };
    let is_stuck = condition(object, "Progressing")["reason"] == "ProgressDeadlineExceeded"
        || condition(object, "ReplicaFailure")["status"] == "True";
    let health = counting(ready, desired);
    match () {
        () if status["observedGeneration"].is_null() => health.with(Tone::Progress, "Starting"),
        () if desired == 0 && ty == AppType::DaemonSet => health.with(Tone::Neutral, "No nodes"),
        () if desired == 0 => health.with(Tone::Neutral, "Scaled to zero"),
        () if spec["paused"] == true => health.with(Tone::Neutral, stopped_or("Paused", object)),
        () if ready == 0 => health.with(Tone::Error, "Unavailable"),
        () if is_stuck => health.with(Tone::Warning, "Rollout stuck"),
        () if is_updating => health.with(Tone::Progress, "Updating"),
        () if ready < desired => health.with(Tone::Warning, "Degraded"),
        () => health,
    }
}

fn of_job(job: &Value) -> Health {
    let spec = &job["spec"];
    let status = &job["status"];
    let remaining = spec["completions"].as_i64().map(|all| all - number(&status["succeeded"]));
    let desired = spec["parallelism"].as_i64().unwrap_or(1).min(remaining.unwrap_or(i64::MAX));
    let health = counting(number(&status["ready"]), desired.max(0));
    let has = |name| condition(job, name)["status"] == "True";
    match () {
        () if has("Complete") || has("SuccessCriteriaMet") => {
            counting(0, 0).with(Tone::Neutral, COMPLETED)
        }
        () if spec["suspend"] == true => health.with(Tone::Neutral, stopped_or("Suspended", job)),
        () if has("Failed") || has("FailureTarget") => health.with(Tone::Error, "Failed"),
        () if health.ready >= health.desired => health.with(Tone::Ok, "Running"),
        () => health.with(Tone::Warning, "Not ready"),
    }
}

fn of_cron_job(cron_job: &Value) -> Health {
    let status = &cron_job["status"];
    let health = counting(0, 0);
    match () {
        () if cron_job["spec"]["suspend"] == true => health.with(Tone::Neutral, "Suspended"),
        () if !list(&status["active"]).is_empty() => health.with(Tone::Ok, "Running"),
        () if time(&status["lastScheduleTime"]) > time(&status["lastSuccessfulTime"]) => {
            health.with(Tone::Warning, "Last run failed")
        }
        () => health.with(Tone::Ok, "Scheduled"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use AppType::*;
    use serde_json::json;

    fn health(ty: AppType, spec: Value, mut status: Value) -> Health {
        status["observedGeneration"] = 1.into();
        Health::of(ty, &json!({"spec": spec, "status": status}))
    }

    #[test]
    fn label_follows_the_status() {
        let two = || json!({"replicas": 2});
        let pods = |ready, updated, all| json!({"readyReplicas": ready, "updatedReplicas": updated, "replicas": all});
        let rolling = || json!({"readyReplicas": 2, "updatedReplicas": 1, "updateRevision": "b"});
        let partition =
            json!({"replicas": 2, "updateStrategy": {"rollingUpdate": {"partition": 1}}});
        let stuck = json!({"type": "Progressing", "reason": "ProgressDeadlineExceeded"});
        let nodes =
            json!({"numberReady": 2, "desiredNumberScheduled": 3, "updatedNumberScheduled": 3});
        let early = "2026-01-01T00:00:00Z";
        let late = "2026-01-01T01:00:00Z";
        let ran = |at, succeeded| json!({"lastScheduleTime": at, "lastSuccessfulTime": succeeded});
        for (ty, spec, status, label) in [
            (Deployment, two(), pods(2, 2, 2), "Healthy"),
            (Deployment, two(), pods(1, 2, 2), "Degraded"),
            (Deployment, two(), pods(0, 2, 2), "Unavailable"),
            (Deployment, two(), pods(2, 1, 3), "Updating"),
            (
                Deployment,
                two(),
                json!({"readyReplicas": 2, "conditions": [stuck]}),
                "Rollout stuck",
            ),
            (Deployment, json!({"replicas": 0}), json!({}), "Scaled to zero"),
            (ReplicaSet, two(), json!({"readyReplicas": 2}), "Healthy"),
            (StatefulSet, two(), rolling(), "Updating"),
            (StatefulSet, partition, rolling(), "Healthy"),
            (DaemonSet, json!({}), nodes, "Degraded"),
            (
                Job,
                json!({"completions": 3, "parallelism": 2}),
                json!({"succeeded": 2, "ready": 1}),
                "Running",
            ),
            (
                Job,
                json!({}),
                json!({"conditions": [{"type": "Failed", "status": "True"}]}),
                "Failed",
            ),
            (CronJob, json!({}), json!({}), "Scheduled"),
            (CronJob, json!({}), ran(early, late), "Scheduled"),
            (CronJob, json!({}), ran(late, early), "Last run failed"),
        ] {
            assert_eq!(health(ty, spec, status.clone()).label, label, "{ty:?} {status}");
        }
    }

    #[test]
    fn job_of_kept_containers_has_their_state() {
        for (rest, label, desired) in
            [("Completed", "Completed", 0), ("Stopped", "Stopped", 1), ("Failed", "Failed", 1)]
        {
            let conditions = json!([{"type": "rkube.dev/Exited", "reason": rest}]);
            let health = health(Job, json!({}), json!({"conditions": conditions}));
            assert_eq!((&*health.label, health.desired), (label, desired));
        }
    }

    #[test]
    fn completed_service_does_not_degrade_its_project() {
        let done = json!({"conditions": [{"type": "Complete", "status": "True"}]});
        let migration = health(Job, json!({}), done);
        let [up, down] = [1, 0].map(|n| health(Deployment, json!({}), json!({"readyReplicas": n})));
        let label = |services: &[&Health]| Health::combined(services.iter().copied()).label;
        assert_eq!(label(&[&migration, &up]), "Healthy");
        assert_eq!(label(&[&up, &down]), "Degraded");
        assert_eq!(label(&[&migration, &down]), "Unavailable");
        assert_eq!(label(&[&migration]), "Completed");
    }
}
