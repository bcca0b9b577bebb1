//! An accelerated wall clock, so that schedules, back-off and TTLs fit into a run.

use jiff::{SignedDuration, Timestamp};
use rkube_runtime::Clock;
use std::time::{Duration, Instant};

/// A simulated minute takes two seconds.
const SPEEDUP: u32 = 30;

#[derive(Clone, Copy, Debug)]
pub struct FastClock {
    start: Timestamp,
    since: Instant,
}

impl FastClock {
    pub fn start() -> Self {
        FastClock { start: Timestamp::now(), since: Instant::now() }
    }
}

impl Clock for FastClock {
    fn now(&self) -> Timestamp {
        let passed = self.since.elapsed().saturating_mul(SPEEDUP);
        let passed = SignedDuration::try_from(passed).unwrap_or(SignedDuration::MAX);
        self.start.saturating_add(passed).unwrap_or(Timestamp::MAX)
    }

    fn timer(&self, span: Duration) -> Duration {
        span / SPEEDUP
    }
}
