//! Services with a schedule. Their CronJob changes in place, so an update neither interrupts a run nor skips one.

use super::state::Snapshot;
use jiff::Timestamp;
use rkube_api::cron::{Schedule, time_zone};
use rkube_api::object::{condition, controller, text, uid};
use rkube_api::terminal::printable;
use serde_json::Value;

/// When a CronJob runs next, such as `Scheduled for 2027-01-05 03:00 CET`.
pub fn describe(cron_job: &Value, now: Timestamp) -> String {
    let spec = &cron_job["spec"];
    let next = || {
        let zone = time_zone(text(&spec["timeZone"]))?;
        let schedule = Schedule::parse(text(&spec["schedule"]), zone.clone()).ok()?;
        Some(schedule.next(now)?.to_zoned(zone))
    };
    match next() {
        Some(time) => format!("Scheduled for {}", time.strftime("%F %H:%M %Z")),
        None => format!(
            "Never runs, because no date matches {}",
            printable(&spec["schedule"].to_string())
        ),
    }
}

/// The Jobs of a CronJob that have not ended.
pub fn active_runs<'a>(snapshot: &Snapshot<'a>, cron_job: &Value) -> Vec<&'a Value> {
    let is_run = |job: &Value| controller(job).is_some_and(|owner| owner["uid"] == uid(cron_job));
    let has_ended = |job: &Value| {
        ["Complete", "Failed"].iter().any(|end| condition(job, end)["status"] == "True")
    };
    snapshot.others.iter().copied().filter(|job| is_run(job) && !has_ended(job)).collect()
}
