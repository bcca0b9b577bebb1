//! Exponential backoff.

pub use rkube_process::backoff::{Backoff, Exponential, RECONNECT};
use std::time::Duration;

/// Per-key backoff of a work queue: from 5 ms, doubling up to 1,000 s, as in Kubernetes' controllers.
pub const PER_KEY: Exponential =
    Exponential { base: Duration::from_millis(5), max: Duration::from_secs(1000) };

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_from_base_to_max() {
        let delays: Vec<_> = [1, 2, 3, 18, 19, 33, u32::MAX].map(|n| PER_KEY.delay(n)).to_vec();
        let ms = Duration::from_millis;
        let max = Duration::from_secs(1000);
        assert_eq!(delays, [ms(5), ms(10), ms(20), ms(655_360), max, max, max]);
    }
}
