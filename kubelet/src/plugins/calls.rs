//! gRPC calls to node plugins, with a timeout and an error that names the call.

use std::time::Duration;
use thiserror::Error;
use tonic::{Code, Response, Status};

/// The timeout of one call to a driver, as upstream.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// A failed call, formatted like upstream's gRPC errors.
#[derive(Debug, Clone, Error, PartialEq, Eq)]
#[error("{call}: rpc error: code = {code:?} desc = {message}")]
pub struct CallError {
    pub call: &'static str,
    pub code: Code,
    pub message: String,
}

impl CallError {
    fn new(call: &'static str, status: &Status) -> Self {
        // tonic reports a broken connection as Unknown or Internal, as if the plugin had responded.
        let is_local = std::error::Error::source(status).is_some();
        let code = if is_local { Code::Unavailable } else { status.code() };
        Self { call, code, message: status.message().to_owned() }
    }

    /// Whether the driver did not respond, so the outcome of the call is unknown.
    pub fn is_unanswered(&self) -> bool {
        matches!(self.code, Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled)
    }

    /// Whether the operation has definitely failed and is not still running in the driver.
    pub fn is_final(&self) -> bool {
        !self.is_unanswered() && !matches!(self.code, Code::ResourceExhausted | Code::Aborted)
    }

    /// Whether the same call can never succeed.
    pub fn is_permanent(&self) -> bool {
        matches!(self.code, Code::InvalidArgument | Code::OutOfRange | Code::NotFound)
    }
}

/// Waits for a plugin's response, up to the default timeout.
pub async fn await_response<T>(
    call: &'static str,
    request: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, CallError> {
    await_response_within(CALL_TIMEOUT, call, request).await
}

/// Waits for a plugin's response, up to `limit`.
pub async fn await_response_within<T>(
    limit: Duration,
    call: &'static str,
    request: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, CallError> {
    let timed_out = |_| Err(Status::deadline_exceeded(format!("no response within {limit:?}")));
    let response = tokio::time::timeout(limit, request).await.unwrap_or_else(timed_out);
    response.map(Response::into_inner).map_err(|status| CallError::new(call, &status))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io;

    #[test]
    fn only_an_error_from_the_plugin_is_final() {
        let broken = Status::from_error(Box::new(io::Error::from(io::ErrorKind::BrokenPipe)));
        let statuses = [broken, Status::aborted("pending"), Status::unknown("mount failed")];
        let is_final = statuses.map(|status| CallError::new("Call", &status).is_final());
        assert_eq!(is_final, [false, false, true]);
    }
}
