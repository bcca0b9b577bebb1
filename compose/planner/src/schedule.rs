//! Services with `x-rkube.schedule`, which run as CronJobs.

use crate::model::{Condition, Service};
use crate::planner::{Member, Planner};
use rkube_api::cron::{Schedule, time_zone};
use serde_json::{Value, json};

const DEFAULT_TIME_ZONE: &str = "UTC";

impl Service {
    /// Whether the service runs at certain times, and not when it is started.
    pub fn is_scheduled(&self) -> bool {
        self.extension.schedule.is_some()
    }
}

fn zone_name<'m>(member: &Member<'m>) -> &'m str {
    member.service.extension.timezone.as_deref().unwrap_or(DEFAULT_TIME_ZONE)
}

/// The spec of the CronJob whose runs have the spec `job`.
pub(crate) fn cron_job(owner: &Member, job_labels: Value, job: Value) -> Value {
    json!({
        "schedule": owner.service.extension.schedule,
        "timeZone": zone_name(owner),
        // Two runs of a backup or a migration must not overlap.
        "concurrencyPolicy": "Forbid",
        "jobTemplate": {"metadata": {"labels": job_labels}, "spec": job},
    })
}

impl Planner<'_> {
    /// Rejects what a service that runs only at times cannot do. `members` are the services of one pod.
    pub fn check_schedule(&self, members: &[Member]) {
        for member in members {
            let extension = &member.service.extension;
            let key = member.key.at("x-rkube");
            for (name, dependency) in &member.service.depends_on {
                let is_scheduled = self.model.services.get(name).is_some_and(Service::is_scheduled);
                if is_scheduled && dependency.condition != Condition::Started {
                    let problem = "that service has a schedule, so nothing can wait for it; remove the condition";
                    member.key.at("depends_on").at(name).reject(problem);
                }
            }
            let Some(schedule) = &extension.schedule else {
                if extension.timezone.is_some() {
                    key.at("timezone").reject("`schedule` is missing");
                }
                if extension.timeout.is_some() {
                    key.at("timeout").reject("`schedule` is missing");
                }
                continue;
            };
            match time_zone(zone_name(member)).map(|zone| Schedule::parse(schedule, zone)) {
                None => key
                    .at("timezone")
                    .reject("expected the name of a time zone, such as Europe/Berlin"),
                Some(Err(error)) => key
                    .at("schedule")
                    .reject(format!("expected five fields such as \"0 3 * * *\": {error}")),
                Some(Ok(_)) => {}
            }
            if extension.timeout.is_some_and(|limit| limit.0.is_zero()) {
                key.at("timeout").reject("expected a time limit such as 30m");
            }
            if members.len() > 1 {
                key.at("schedule")
                    .reject("a scheduled service cannot share its network with another service");
            }
            if member.service.is_global() || self.replicas(member.name) != 1 {
                key.at("schedule")
                    .reject("a scheduled service has one replica, and cannot be scaled");
            }
            let has_route =
                self.model.routes.iter().any(|route| route.target.service == member.name);
            if has_route || extension.route.port.is_some() || !member.service.ports.is_empty() {
                key.at("schedule").reject("a scheduled service cannot have `ports` or routes");
            }
        }
    }
}
