//! CronJobs: at most one Job per scheduled time, and with `Forbid` one at a time.

use super::{Invariant, State, uid};
use crate::history::{Change, Event};
use crate::rest::{is_finished, is_terminating};
use serde_json::Value;
use std::collections::HashSet;

#[derive(Default)]
pub struct Schedules {
    /// The scheduled times for which each CronJob has created a Job.
    started: HashSet<(String, String)>,
}

impl Invariant for Schedules {
    fn take(
        &mut self,
        now: &State,
        event: &Event,
        _: Option<&Value>,
        violations: &mut Vec<String>,
    ) {
        let job = &*event.object;
        let comes_or_goes = event.kind == "Job" && event.change != Change::Modified;
        if !comes_or_goes {
            return;
        }
        let Some(cron) = now.owner("CronJob", job) else { return };
        let time =
            &job["metadata"]["annotations"]["batch.kubernetes.io/cronjob-scheduled-timestamp"];
        let run = (uid(cron).to_owned(), time.to_string());
        if event.change == Change::Deleted {
            // A Job that is deleted before its CronJob records it leaves no trace, so it may be created again.
            let parse = |time: &Value| time.as_str()?.parse::<jiff::Timestamp>().ok();
            if !is_finished(job) && parse(&cron["status"]["lastScheduleTime"]) < parse(time) {
                self.started.remove(&run);
            }
            return;
        }
        if !self.started.insert(run) {
            violations.push(format!("a second job for {time}"));
        }
        let runs = |job: &&Value| !is_finished(job) && !is_terminating(job);
        let running = now.owned("Job", uid(cron)).filter(runs).count();
        if cron["spec"]["concurrencyPolicy"] == "Forbid" && running > 1 {
            violations.push(format!("{running} jobs at once"));
        }
    }
}
