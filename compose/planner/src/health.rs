//! Health checks. They become probes that report readiness and never restart a container.

use crate::inputs::ImageHealthCheck;
use crate::model::{HealthCheck, Interval};
use crate::planner::Member;
use serde_json::{Value, json};
use std::time::Duration;

/// Docker's defaults.
const DEFAULT_INTERVAL: i32 = 30;
const DEFAULT_TIMEOUT: i32 = 30;
const DEFAULT_START_INTERVAL: i32 = 5;
const DEFAULT_RETRIES: u32 = 3;

/// The health check of a service, merged with that of its image. Times are in seconds.
pub(crate) struct Health {
    command: Vec<String>,
    interval: i32,
    timeout: i32,
    retries: i32,
    pub start_period: i32,
    start_interval: i32,
}

impl Health {
    /// `None` if the service has no health check, or disables it.
    pub fn of(member: &Member) -> Option<Health> {
        let configured: HealthCheck = member.service.healthcheck.clone().unwrap_or_default();
        let image: ImageHealthCheck = member.image.healthcheck.clone().unwrap_or_default();
        let test = if configured.test.is_empty() {
            image.test.unwrap_or_default()
        } else {
            configured.test
        };
        let command = match test.split_first()? {
            (form, _) if configured.disable || form == "NONE" => return None,
            (form, arguments) if form == "CMD" && !arguments.is_empty() => arguments.to_vec(),
            (form, script) if form == "CMD-SHELL" && !script.is_empty() => {
                let shell = member.image.shell.clone().filter(|shell| !shell.is_empty());
                [&shell.unwrap_or_else(|| vec!["/bin/sh".into(), "-c".into()]), script].concat()
            }
            _ => {
                let expected = "expected NONE, or CMD or CMD-SHELL followed by a command";
                member.key.at("healthcheck").at("test").reject(expected);
                return None;
            }
        };
        let seconds = |configured: Option<Interval>, image: u64, default: i32| {
            let both = configured.into_iter().chain([Interval(Duration::from_nanos(image))]);
            both.map(Interval::seconds).find(|seconds| *seconds > 0).unwrap_or(default)
        };
        let retries =
            configured.retries.into_iter().chain([image.retries]).find(|retries| *retries > 0);
        Some(Health {
            command,
            interval: seconds(configured.interval, image.interval, DEFAULT_INTERVAL),
            timeout: seconds(configured.timeout, image.timeout, DEFAULT_TIMEOUT),
            retries: retries.unwrap_or(DEFAULT_RETRIES).try_into().unwrap_or(i32::MAX),
            start_period: seconds(configured.start_period, image.start_period, 0),
            start_interval: seconds(
                configured.start_interval,
                image.start_interval,
                DEFAULT_START_INTERVAL,
            ),
        })
    }

    pub fn readiness_probe(&self) -> Value {
        self.probe(self.interval, self.retries)
    }

    /// Checks more often until the first success, as Docker does in the start period. A startup probe restarts the
    /// container when it reaches its failure threshold, so that is out of reach.
    pub fn startup_probe(&self) -> Option<Value> {
        let is_useful = self.start_period > 0 && self.start_interval < self.interval;
        is_useful.then(|| self.probe(self.start_interval, i32::MAX))
    }

    /// The time in which the start period passes, and all retries begin and end.
    pub fn unhealthy_after_seconds(&self) -> u64 {
        let [start, retries, interval, timeout] =
            [self.start_period, self.retries, self.interval, self.timeout]
                .map(|number| u64::from(number.unsigned_abs()));
        start + retries * interval + timeout
    }

    fn probe(&self, period: i32, failures: i32) -> Value {
        json!({
            "exec": {"command": self.command},
            "periodSeconds": period,
            "timeoutSeconds": self.timeout,
            "failureThreshold": failures,
        })
    }
}
