//! Detects clock skew between this machine and a server from the `Date` header of its responses. Certificates, leases
//! and tokens depend on both clocks.

use http::{HeaderMap, header};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use tokio::sync::watch;

/// The largest negligible skew in seconds. A response takes some time, and dates have whole seconds.
const MAX_SKEW_SECONDS: i64 = 5;
/// The number of consecutive responses that must show the skew. A single one may have been delayed while this machine
/// was suspended.
const MIN_SAMPLES: u32 = 3;

/// How many seconds the server's clock is ahead; 0 while the skew is negligible.
pub struct Clock {
    ahead: watch::Sender<i64>,
    skewed_samples: u32,
}

impl Default for Clock {
    fn default() -> Self {
        Clock { ahead: watch::Sender::new(0), skewed_samples: 0 }
    }
}

impl Clock {
    /// A receiver for the current skew and its changes.
    pub fn subscribe(&self) -> watch::Receiver<i64> {
        self.ahead.subscribe()
    }

    /// Records the headers of a response that arrived at `now`.
    pub fn observe(&mut self, headers: &HeaderMap, now: Timestamp) {
        let date = headers.get(header::DATE).and_then(|date| date.to_str().ok());
        let Some(date) = date.and_then(|d| DateTimeParser::new().parse_timestamp(d).ok()) else {
            return;
        };
        let ahead = date.as_second() - now.as_second();
        let differs = ahead.abs() > MAX_SKEW_SECONDS;
        self.skewed_samples = if differs { self.skewed_samples + 1 } else { 0 };
        let known = *self.ahead.borrow();
        let changed = if differs {
            self.skewed_samples >= MIN_SAMPLES && (ahead - known).abs() > MAX_SKEW_SECONDS
        } else {
            known != 0
        };
        if changed {
            self.ahead.send_replace(if differs { ahead } else { 0 });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skew_is_reported_after_three_consecutive_samples() {
        let headers = HeaderMap::from_iter([(
            header::DATE,
            http::HeaderValue::from_static("Fri, 18 Dec 2026 22:44:23 GMT"),
        )]);
        let server: Timestamp = "2026-12-18T22:44:23Z".parse().unwrap();
        let mut clock = Clock::default();
        let mut observe = |seconds: i64| {
            clock.observe(&headers, server - jiff::SignedDuration::from_secs(seconds));
            *clock.subscribe().borrow()
        };
        assert_eq!(
            [observe(0), observe(5), observe(-5), observe(90), observe(90), observe(1)],
            [0; 6]
        );
        assert_eq!([observe(90), observe(90), observe(90), observe(93)], [0, 0, 90, 90]);
        assert_eq!([observe(-40), observe(0)], [-40, 0]);
        clock.observe(&HeaderMap::new(), server);
        assert_eq!(*clock.subscribe().borrow(), 0);
    }
}
