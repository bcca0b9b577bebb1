//! The delays of a wait for which the runtime has no event.

use std::time::Duration;

const INITIAL_DELAY: Duration = Duration::from_millis(8);
const MAX_DELAY: Duration = Duration::from_secs(1);

/// Delays between polls, each a quarter longer than the last, so that detection latency is proportional to the time
/// already waited.
pub struct PollDelays(Duration);

impl Default for PollDelays {
    fn default() -> Self {
        Self(INITIAL_DELAY)
    }
}

impl PollDelays {
    /// Sleeps for the current delay and increases it.
    pub async fn next(&mut self) {
        tokio::time::sleep(self.0).await;
        self.0 = (self.0 * 5 / 4).min(MAX_DELAY);
    }
}
