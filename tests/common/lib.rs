//! Code that several test suites share.

pub mod browser;
pub mod ca;
pub mod cluster;
pub mod console;
pub mod docker;
pub mod gateway;
pub mod hooks;
pub mod kubectls;
pub mod leftovers;
pub mod machines;
pub mod namespaces;
pub mod ports;
pub mod process;
pub mod run;
pub mod seeds;
pub mod traffic;
pub mod volumes;

use std::time::Duration;

/// Lets a test compare an error with its text.
pub trait ErrorText {
    /// The error with its causes. Panics on success.
    fn error_text(self) -> String;
}

impl<T, E: std::fmt::Display> ErrorText for Result<T, E> {
    #[track_caller]
    fn error_text(self) -> String {
        format!("{:#}", self.err().expect("an error"))
    }
}

/// Longer than any operation takes, even on an emulated machine.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Polls for a condition that no event signals. [`run::eventually`] is the blocking form.
pub async fn eventually(what: &str, condition: impl FnMut() -> bool) {
    within(TEST_TIMEOUT, what, condition).await;
}

/// Like [`eventually`], with another timeout.
pub async fn within(timeout: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(timeout, wait).await.unwrap_or_else(|_| panic!("not in time: {what}"));
}
