//! Repeats the requests to a registry after transient failures.

use crate::images::sharing::{Error, Result};
use std::time::Duration;

const MAX_RETRIES: u32 = 4;
/// The first delay, which then doubles.
const FIRST_DELAY: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 500 });
/// A registry that requests a longer delay is not retried.
const MAX_DELAY: Duration = Duration::from_secs(60);

/// The failure of one attempt.
pub struct Failure {
    pub error: Error,
    /// The least delay before another attempt. `None` if that would fail too.
    pub retry_after: Option<Duration>,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Failure { error, retry_after: None }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        failure.error
    }
}

/// The retries of one operation.
#[derive(Default)]
pub struct Retries(u32);

impl Retries {
    /// Waits for the next attempt, or returns the error if there is none.
    pub async fn wait(&mut self, Failure { error, retry_after }: Failure) -> Result<()> {
        match retry_after.filter(|delay| *delay <= MAX_DELAY) {
            None => Err(error),
            Some(_) if self.0 == MAX_RETRIES => {
                Err(Error(format!("{error} ({} attempts)", self.0 + 1)))
            }
            Some(delay) => {
                tracing::info!(%error, "retrying a request to a registry");
                tokio::time::sleep(delay.max(FIRST_DELAY * (1 << self.0))).await;
                self.0 += 1;
                Ok(())
            }
        }
    }
}
