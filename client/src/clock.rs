//! Detects clock skew between this machine and a server from the `Date` header of its responses. Certificates, leases
//! and tokens depend on both clocks.

use http::{HeaderMap, header};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use tokio::sync::watch;

/// The largest negligible skew in seconds. A response takes some time, and dates have whole seconds.
const MOST: i64 = 5;
/// The number of consecutive responses that must show the skew. A single one may have been delayed while this machine
/// was suspended.
const SURE: u32 = 3;

/// How many seconds the server's clock is ahead; 0 while the skew is negligible.
pub struct Clock {
    ahead: watch::Sender<i64>,
    doubts: u32,
}

impl Default for Clock {
    fn default() -> Self {
        Clock { ahead: watch::Sender::new(0), doubts: 0 }
    }
}

impl Clock {
    /// A receiver for the current skew and its changes.
    pub fn subscribe(&self) -> watch::Receiver<i64> {
        self.ahead.subscribe()
    }

    /// Records the headers of a response that arrived at `now`.
    pub fn hear(&mut self, answer: &HeaderMap, now: Timestamp) {
        let date = answer.get(header::DATE).and_then(|date| date.to_str().ok());
        let Some(date) = date.and_then(|d| DateTimeParser::new().parse_timestamp(d).ok()) else {
            return;
        };
        let ahead = date.as_second() - now.as_second();
        let differs = ahead.abs() > MOST;
        self.doubts = if differs { self.doubts + 1 } else { 0 };
        let known = *self.ahead.borrow();
        let changed = match differs {
            true => self.doubts >= SURE && (ahead - known).abs() > MOST,
            false => known != 0,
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
    fn a_clock_that_differs_is_told_of_once_it_is_sure() {
        let answer = HeaderMap::from_iter([(
            header::DATE,
            http::HeaderValue::from_static("Fri, 18 Dec 2026 22:44:23 GMT"),
        )]);
        let server: Timestamp = "2026-12-18T22:44:23Z".parse().unwrap();
        let mut clock = Clock::default();
        let mut hear = |seconds: i64| {
            clock.hear(&answer, server - jiff::SignedDuration::from_secs(seconds));
            *clock.subscribe().borrow()
        };
        assert_eq!([hear(0), hear(5), hear(-5), hear(90), hear(90), hear(1)], [0; 6]);
        assert_eq!([hear(90), hear(90), hear(90), hear(93)], [0, 0, 90, 90]);
        assert_eq!([hear(-40), hear(0)], [-40, 0]);
        clock.hear(&HeaderMap::new(), server);
        assert_eq!(*clock.subscribe().borrow(), 0);
    }
}
