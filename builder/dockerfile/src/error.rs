//! The error of every function that reads a Dockerfile or an ignore file.

use rkube_api::text::abbreviate;
use std::fmt;

/// A problem in a file. It is displayed as `FILE:LINE: MESSAGE`.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub struct Error {
    pub file: String,
    /// The first line of the instruction, starting at 1, or `None` if the problem concerns the whole file.
    pub line: Option<usize>,
    pub message: String,
}

impl Error {
    pub(crate) fn at(file: &str, line: usize, message: impl Into<String>) -> Self {
        Error { file: file.into(), line: Some(line), message: abbreviate(message.into()) }
    }

    pub(crate) fn in_file(file: &str, message: impl Into<String>) -> Self {
        Error { file: file.into(), line: None, message: abbreviate(message.into()) }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "{}:{line}: {}", self.file, self.message),
            None => write!(f, "{}: {}", self.file, self.message),
        }
    }
}
