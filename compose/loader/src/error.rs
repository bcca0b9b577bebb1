//! Errors, and the places in files that they refer to.

use rkube_api::terminal::escape;
use rkube_api::text::abbreviate;
use std::fmt;
use std::sync::Arc;

/// A line of a file, displayed as `compose.yaml:12`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// The file's path, relative to the working directory if the file is below it.
    pub file: Arc<str>,
    /// The line, starting at 1.
    pub line: usize,
}

impl Location {
    pub(crate) fn error(&self, message: impl Into<String>) -> Error {
        Error { location: Some(self.clone()), ..Error::new(message) }
    }

    pub(crate) fn on_line(&self, line: usize) -> Location {
        Location { file: self.file.clone(), line }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", escape(&self.file), self.line)
    }
}

/// Why a project cannot be loaded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{message}", location.as_ref().map(|at| format!("{at}: ")).unwrap_or_default())]
pub struct Error {
    /// The line that causes the error. Errors in options have none.
    pub location: Option<Location>,
    pub message: String,
}

impl Error {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Error { location: None, message: escape(&abbreviate(message.into())) }
    }

    /// Sets the location, unless the error already has a more precise one.
    pub(crate) fn or_at(self, at: &Location) -> Self {
        Error { location: self.location.or_else(|| Some(at.clone())), message: self.message }
    }

    /// Prefixes the message with the path of a key, such as `services.web.ports`.
    pub(crate) fn within(self, path: &str) -> Self {
        match path {
            "" => self,
            _ => Error {
                message: format!("{}: {}", escape(&abbreviate(path.into())), self.message),
                ..self
            },
        }
    }
}

/// A hint that names the candidate closest to a mistyped word, or an empty string if none is close.
pub fn suggestion<'a>(typed: &str, candidates: impl Iterator<Item = &'a str>) -> String {
    const MAX_LENGTH: usize = 100;
    let (typed, tolerance) = (typed.to_lowercase(), typed.len().div_ceil(4).min(3));
    let distances = candidates
        .filter(|word| word.len() <= MAX_LENGTH && word.len().abs_diff(typed.len()) <= tolerance)
        .map(|word| (strsim::osa_distance(&typed, word), word));
    match distances.min() {
        Some((distance, word)) if distance <= tolerance => format!("; did you mean {word:?}?"),
        _ => String::new(),
    }
}
