//! Detects clock skew between members. Certificates and leases depend on synchronized clocks; Raft does not.

use std::time::{SystemTime, UNIX_EPOCH};
use tracing::warn;

/// The largest negligible skew, in milliseconds.
const MAX_SKEW_MILLIS: i64 = 5000;

/// This machine's time as sent to peers, in Unix milliseconds.
pub fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// How many seconds a just-received peer time is ahead of this machine's. `None` if the skew is negligible or the peer
/// sent no time.
pub fn ahead(clock: i64) -> Option<i64> {
    let ahead = clock.saturating_sub(now());
    (clock != 0 && ahead.abs() > MAX_SKEW_MILLIS).then_some(ahead / 1000)
}

/// Logs a warning if a peer's clock is skewed.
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
    fn missing_time_and_small_skew_are_ignored() {
        assert_eq!((ahead(0), ahead(now()), ahead(now() - 3000)), (None, None, None));
        assert_eq!(ahead(now() + 60_500), Some(60));
        assert_eq!(ahead(now() - 60_500), Some(-60));
    }
}
