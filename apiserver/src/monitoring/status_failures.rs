//! Tracks the objects whose status updates keep being rejected, for `server/events.rs` to record.
//!
//! Their writers only log the error and retry, while users see a status that is out of date.

use parking_lot::Mutex;
use rkube_api::ApiError;
use rkube_store::Key;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Failures that end sooner are not reported.
const MIN_DURATION: Duration = Duration::from_secs(10);
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);
/// Longer than the longest backoff of a controller.
const TRACKING_DURATION: Duration = Duration::from_secs(1200);
const MAX_OBJECTS: usize = 4096;

/// For each object, when its next failure is to be recorded.
#[derive(Default)]
pub struct StatusFailures(Mutex<HashMap<Key, Instant>>);

impl StatusFailures {
    /// Takes the outcome of a status update. Returns the object's key if the failure is to be recorded.
    pub fn observe(
        &self,
        key: impl FnOnce() -> Key,
        error: Option<&ApiError>,
        now: Instant,
    ) -> Option<Key> {
        let mut failing = self.0.lock();
        match error.map(ApiError::code) {
            None if failing.is_empty() => None,
            None => failing.remove(&key()).and(None),
            // A lost race, or a server that is busy or has no leader.
            Some(404 | 409 | 429 | 503) => None,
            Some(_) if failing.len() >= MAX_OBJECTS => None,
            Some(_) => {
                let key = key();
                let due = failing.entry(key.clone()).or_insert(now + MIN_DURATION);
                (*due <= now).then(|| *due = now + REPEAT_INTERVAL).map(|()| key)
            }
        }
    }

    /// Stops tracking the objects whose writer has stopped retrying.
    pub fn evict_expired(&self, now: Instant) {
        self.0.lock().retain(|_, due| now.saturating_duration_since(*due) < TRACKING_DURATION);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_api::Reason;

    #[test]
    fn only_lasting_failures_are_recorded_and_not_every_time() {
        let failures = StatusFailures::default();
        let start = Instant::now();
        let invalid = Some(Reason::Invalid);
        let conflict = Some(Reason::Conflict);
        let steps = [
            (0, invalid),
            (9, None),
            (11, invalid),
            (20, invalid),
            (21, conflict),
            (22, invalid),
            (23, invalid),
            (52, invalid),
        ];
        let recorded = steps.into_iter().filter(|(second, reason)| {
            let error = reason.map(|reason| ApiError::new(reason, ""));
            let now = start + Duration::from_secs(*second);
            failures.observe(|| Key::new("pods", "n", "p"), error.as_ref(), now).is_some()
        });
        assert_eq!(Vec::from_iter(recorded.map(|(second, _)| second)), [22, 52]);
    }
}
