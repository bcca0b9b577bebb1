//! Whether the members' clocks agree: certificates and leases depend on it, Raft does not.

use std::time::{SystemTime, UNIX_EPOCH};
use tracing::warn;

/// Milliseconds that are nothing to speak of.
const MOST: i64 = 5000;

/// This machine's clock as it is sent.
pub fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// By how many seconds a clock that was just told is ahead of this one; None if it is nothing to speak
/// of, or nothing was told.
pub fn ahead(clock: i64) -> Option<i64> {
    let ahead = clock.saturating_sub(now());
    (clock != 0 && ahead.abs() > MOST).then_some(ahead / 1000)
}

/// Says so if another member's clock differs.
pub(crate) fn compare(peer: u64, clock: i64) {
    if let Some(seconds) = ahead(clock) {
        let peer = format_args!("{peer:016x}");
        warn!(%peer, ahead_seconds = seconds, "clock skew between this member and a peer; synchronize both clocks, preferably with NTP");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clock_that_was_told_and_differs_counts() {
        assert_eq!((ahead(0), ahead(now()), ahead(now() - 3000)), (None, None, None));
        assert_eq!(ahead(now() + 60_500), Some(60));
        assert_eq!(ahead(now() - 60_500), Some(-60));
    }
}
