//! Container restart back-off: immediate the first time, then 10 s, doubling up to 5 min. It resets after a container
//! has run for 10 min. Kept containers have Docker's limits instead: 1 min and 10 s.

use jiff::{SignedDuration, Timestamp};

const INITIAL_DELAY_SECONDS: i64 = 10;

#[derive(Debug, Clone, Copy)]
pub struct Limits {
    max_delay_seconds: i64,
    /// A run of this length resets the delay.
    reset_after_seconds: i64,
}

impl Limits {
    pub const KUBERNETES: Limits = Limits { max_delay_seconds: 300, reset_after_seconds: 600 };
    pub const DOCKER: Limits = Limits { max_delay_seconds: 60, reset_after_seconds: 10 };
}

/// The restarts of one container so far, and when the next one is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackOff {
    /// Exits since the back-off was last reset.
    pub exits: u32,
    /// Seconds that the container waits after its last exit.
    pub delay_seconds: i64,
    /// The earliest time for the next start.
    pub due: Timestamp,
}

impl BackOff {
    /// The back-off after another exit of a container that ran for `ran_seconds`.
    pub fn after(
        previous: Option<BackOff>,
        ended: Timestamp,
        ran_seconds: i64,
        limits: Limits,
    ) -> BackOff {
        let is_reset = ran_seconds >= limits.reset_after_seconds;
        let before = if is_reset { 0 } else { previous.map_or(0, |previous| previous.exits) };
        let exits = before.saturating_add(1);
        Self::with_delay(exits, ended, delay(exits).min(limits.max_delay_seconds))
    }

    /// The back-off after the given number of exits.
    pub fn nth(exits: u32, ended: Timestamp) -> BackOff {
        Self::with_delay(exits, ended, delay(exits))
    }

    fn with_delay(exits: u32, ended: Timestamp, delay_seconds: i64) -> BackOff {
        let due =
            ended.checked_add(SignedDuration::from_secs(delay_seconds)).unwrap_or(Timestamp::MAX);
        BackOff { exits, delay_seconds, due }
    }
}

/// Seconds to wait after the `n`-th failure; the first retry is immediate.
pub fn delay(n: u32) -> i64 {
    match n {
        0 | 1 => 0,
        n => INITIAL_DELAY_SECONDS
            .saturating_mul(1 << (n - 2).min(8))
            .min(Limits::KUBERNETES.max_delay_seconds),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_five_minutes() {
        let delays: Vec<i64> = (1..=9).map(delay).collect();
        assert_eq!(delays, [0, 10, 20, 40, 80, 160, 300, 300, 300]);
        assert_eq!(delay(u32::MAX), 300);
    }

    #[test]
    fn back_off_resets_after_ten_minutes_of_running() {
        let at = Timestamp::from_second(1_000).unwrap();
        let fifth = BackOff::nth(5, at);
        assert_eq!(BackOff::after(Some(fifth), at, 599, Limits::KUBERNETES).exits, 6);
        assert_eq!(BackOff::after(Some(fifth), at, 600, Limits::KUBERNETES), BackOff::nth(1, at));
        assert_eq!(BackOff::after(None, at, 1, Limits::KUBERNETES).due, at);
    }

    #[test]
    fn docker_limits_are_one_minute_and_a_run_of_ten_seconds() {
        let at = Timestamp::from_second(1_000).unwrap();
        let delay_after = |ran| BackOff::after(Some(BackOff::nth(7, at)), at, ran, Limits::DOCKER);
        assert_eq!(delay_after(9).delay_seconds, 60);
        assert_eq!(delay_after(10).delay_seconds, 0);
    }
}
