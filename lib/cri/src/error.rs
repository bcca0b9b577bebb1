//! Errors of calls to the runtime.

use std::error::Error as _;
use thiserror::Error;

/// The kinds of failure that callers distinguish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    /// The named sandbox, container or image does not exist.
    NotFound,
    /// The blob, image, lease or snapshot to create exists.
    AlreadyExists,
    /// The runtime's socket is unreachable.
    Unavailable,
    /// The call timed out.
    DeadlineExceeded,
    /// The runtime does not implement the call.
    Unimplemented,
    /// The runtime rejected the request as malformed.
    InvalidArgument,
    /// Any other failure.
    Other,
}

/// A failed call: the operation, its subject and the runtime's message.
#[derive(Debug, Clone, Error, PartialEq, Eq)]
#[error("{operation}{}{subject}: {message}", if subject.is_empty() { "" } else { " " })]
pub struct CriError {
    /// The name of the CRI method.
    pub operation: &'static str,
    /// The ID or name of the call's subject.
    pub subject: String,
    pub code: Code,
    /// The error message from the runtime.
    pub message: String,
}

impl CriError {
    pub fn new(
        operation: &'static str,
        subject: &str,
        code: Code,
        message: impl Into<String>,
    ) -> Self {
        Self { operation, subject: subject.to_owned(), code, message: message.into() }
    }

    /// Whether the subject does not exist.
    pub fn is_not_found(&self) -> bool {
        self.code == Code::NotFound
    }

    /// Whether the runtime did not respond. Then the subject's state is unknown, and so is whether the call was
    /// executed.
    pub fn is_unanswered(&self) -> bool {
        matches!(self.code, Code::Unavailable | Code::DeadlineExceeded)
    }

    pub(crate) fn from_status(
        operation: &'static str,
        subject: &str,
        status: &tonic::Status,
    ) -> Self {
        let code = match status.code() {
            tonic::Code::NotFound => Code::NotFound,
            tonic::Code::AlreadyExists => Code::AlreadyExists,
            tonic::Code::Unavailable => Code::Unavailable,
            tonic::Code::DeadlineExceeded | tonic::Code::Cancelled => Code::DeadlineExceeded,
            tonic::Code::Unimplemented => Code::Unimplemented,
            tonic::Code::InvalidArgument => Code::InvalidArgument,
            // containerd listens before it has recovered its state.
            _ if status.message().contains("server is not initialized yet") => Code::Unavailable,
            // A status with a source was created on the client side, from a broken connection.
            _ if status.source().is_some() => Code::Unavailable,
            _ => Code::Other,
        };
        Self::new(operation, subject, code, grpc_text(status))
    }
}

/// Formats a status as gRPC clients in other languages do, which is the form that users know from `kubectl describe`.
fn grpc_text(status: &tonic::Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_status_maps_to_code_and_upstream_message() {
        let status = tonic::Status::not_found("no such image");
        let error = CriError::from_status("PullImage", "busybox", &status);
        assert!(error.is_not_found());
        assert_eq!(
            error.to_string(),
            "PullImage busybox: rpc error: code = NotFound desc = no such image"
        );
        let all = CriError::from_status("ListContainers", "", &status).to_string();
        assert!(all.starts_with("ListContainers: rpc error"), "{all}");
    }

    #[test]
    fn broken_connection_and_uninitialized_server_are_unavailable() {
        let broken = std::io::Error::from(std::io::ErrorKind::BrokenPipe);
        let code = |status| CriError::from_status("StopContainer", "c1", &status).code;
        assert_eq!(code(tonic::Status::from_error(Box::new(broken))), Code::Unavailable);
        let early = tonic::Status::unknown("server is not initialized yet");
        assert_eq!(code(early), Code::Unavailable);
        assert_eq!(code(tonic::Status::unknown("no such task")), Code::Other);
    }
}
