//! Exponential backoff.

use std::time::Duration;

/// A delay that doubles with every failure, from `base` to `max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exponential {
    /// The delay after the first failure.
    pub base: Duration,
    /// The maximum delay.
    pub max: Duration,
}

/// The backoff for restarting a failed watch or task.
pub const RECONNECT: Exponential =
    Exponential { base: Duration::from_millis(100), max: Duration::from_secs(5) };

impl Exponential {
    /// The delay after `failures` failures (1 or more) in a row.
    pub fn delay(&self, failures: u32) -> Duration {
        let factor = 1u32.checked_shl(failures.saturating_sub(1)).unwrap_or(u32::MAX);
        self.base.checked_mul(factor).map_or(self.max, |d| d.min(self.max))
    }
}

/// The backoff state of one operation that is retried.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    policy: Exponential,
    failures: u32,
}

impl Backoff {
    /// Creates a backoff with no failures recorded.
    pub const fn new(policy: Exponential) -> Self {
        Backoff { policy, failures: 0 }
    }

    /// Records a failure and returns the delay before the retry. `random` (0 to 1) jitters it between half and all of
    /// the step, so that clients that lost the same peer do not reconnect at the same time.
    pub fn next_delay(&mut self, random: f64) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.policy.delay(self.failures).mul_f64(0.5 + random / 2.0)
    }

    /// Resets the delay after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_with_jitter() {
        let ms = Duration::from_millis;
        let mut backoff = Backoff::new(Exponential { base: ms(50), max: ms(1000) });
        let pauses: Vec<_> = (0..7).map(|_| backoff.next_delay(1.0).as_millis()).collect();
        assert_eq!(pauses, [50, 100, 200, 400, 800, 1000, 1000]);
        backoff.reset();
        assert_eq!(backoff.next_delay(0.0), ms(25));
    }
}
