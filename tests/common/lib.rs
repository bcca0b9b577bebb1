//! Code that several test suites share.

pub mod browser;
pub mod cluster;
pub mod console;
pub mod gateway;
pub mod hooks;
pub mod kubectls;
pub mod ports;
pub mod run;
pub mod seeds;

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
