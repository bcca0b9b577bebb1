//! The error type of commands, formatted as kubectl formats its errors.

use serde_json::Value;
use std::collections::BTreeSet;

pub use rkube_wire::status::Status;

/// The exit code after an interrupt, as in a shell and in Docker Compose.
pub const INTERRUPTED: u8 = 130;

const NO_PLANS: &str = "the server does not support plans";

/// A command's failure. `Display` is the text for stderr, as kubectl prints it, without a trailing newline.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The server returned an error status.
    #[error("{}", shown_status(.0))]
    Status(Box<Status>),
    /// The server did not respond.
    #[error("{0}")]
    Unreachable(String),
    /// A client-side error.
    #[error("error: {0}")]
    Message(String),
    /// The server has no plan API.
    #[error("error: {NO_PLANS}")]
    NoPlans,
    /// An operation on an image has failed on its node, or the credentials for its registry are unreadable. The API works.
    #[error("error: {0}")]
    Image(String),
    /// A message that is printed without a prefix.
    #[error("{0}")]
    Plain(String),
    /// Several errors, one per line.
    #[error("{}", joined(.0))]
    Many(Vec<Error>),
    /// No message, only an exit code.
    #[error("exit status {0}")]
    Exit(u8),
}

/// The result of a command.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    /// Creates a client-side error.
    pub fn msg(text: impl Into<String>) -> Self {
        Error::Message(text.into())
    }

    /// The server's `Status`, if this error is one.
    pub fn status(&self) -> Option<&Status> {
        match self {
            Error::Status(s) => Some(s),
            _ => None,
        }
    }

    /// Whether the server returned NotFound.
    pub fn is_not_found(&self) -> bool {
        self.status().is_some_and(|s| s.code == 404)
    }

    /// Whether the server returned Unauthorized.
    pub fn is_unauthorized(&self) -> bool {
        self.status().is_some_and(|s| s.code == 401)
    }

    /// Whether the server returned Gone or Expired.
    pub fn is_gone(&self) -> bool {
        self.status().is_some_and(|s| s.code == 410)
    }

    /// Whether the server returned Forbidden.
    pub fn is_forbidden(&self) -> bool {
        self.status().is_some_and(|s| s.code == 403)
    }

    /// Whether the server returned a conflict.
    pub fn is_conflict(&self) -> bool {
        self.status().is_some_and(|s| s.reason == "Conflict")
    }

    /// Whether the object already exists.
    pub fn is_already_exists(&self) -> bool {
        self.status().is_some_and(|s| s.reason == "AlreadyExists")
    }

    /// Whether the server returned 404 for the path itself, rather than for a named object.
    pub fn is_unknown_path(&self) -> bool {
        self.status().is_some_and(|s| s.code == 404 && s.name.is_empty())
    }

    /// Adds the operation and the manifest file to the message.
    pub fn in_source(self, verb: &str, source: &str) -> Self {
        if source.is_empty() {
            return self;
        }
        match self {
            Error::Status(mut s) => {
                s.message = format!("error when {verb} {source:?}: {}", s.message);
                Error::Status(s)
            }
            Error::Message(m) => Error::Message(format!("error when {verb} {source:?}: {m}")),
            other => other,
        }
    }

    /// The process exit code for this error.
    pub fn exit_code(&self) -> u8 {
        match self {
            Error::Exit(code) => *code,
            _ => 1,
        }
    }

    /// Combines any number of errors into one result.
    pub fn collect(mut errors: Vec<Error>) -> Result<()> {
        match errors.len() {
            0 => Ok(()),
            1 => Err(errors.remove(0)),
            _ => Err(Error::Many(errors)),
        }
    }

    /// The message without the prefix `error: ` or `Error from server (…): `.
    pub fn unprefixed(&self) -> String {
        match self {
            Error::Status(s) => s.message.clone(),
            Error::Message(m) | Error::Image(m) => m.clone(),
            Error::NoPlans => NO_PLANS.into(),
            other => other.to_string(),
        }
    }
}

impl From<rkube_api::release::Outdated> for Error {
    fn from(outdated: rkube_api::release::Outdated) -> Self {
        Error::msg(outdated.to_string())
    }
}

/// Turns NotFound into `None`.
pub fn found(result: Result<Value>) -> Result<Option<Value>> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        other => other.map(Some),
    }
}

/// Suggests commands, as kubectl does.
pub fn did_you_mean(commands: &[String]) -> String {
    format!("Did you mean this?\n\t{}", commands.join("\n\t"))
}

impl From<std::io::Error> for Error {
    fn from(e: std::io::Error) -> Self {
        Error::Message(e.to_string())
    }
}

fn joined(errors: &[Error]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

fn shown_status(s: &Status) -> String {
    match s.reason.as_str() {
        "Invalid" if s.is_status_object => format_invalid(s),
        "Unauthorized" => format!("error: You must be logged in to the server ({})", s.message),
        "" => format!("Error from server: {}", s.message),
        reason => format!("Error from server ({reason}): {}", s.message),
    }
}

/// `The Pod "x" is invalid: ` followed by each distinct cause.
fn format_invalid(s: &Status) -> String {
    let head = match s.kind.as_str() {
        "" => "The request is invalid".to_owned(),
        kind => format!("The {kind} {:?} is invalid", s.name),
    };
    let mut seen = BTreeSet::new();
    let causes: Vec<String> = s
        .causes
        .iter()
        .map(
            |(field, text)| {
                if field.is_empty() { text.clone() } else { format!("{field}: {text}") }
            },
        )
        .filter(|f| seen.insert(f.clone()))
        .collect();
    match causes.as_slice() {
        [] => format!("{head}: {}", s.message),
        [one] => format!("{head}: {one}"),
        many => {
            let lines: Vec<String> = many.iter().map(|f| format!("\n* {f}")).collect();
            format!("{head}: {}", lines.concat())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn server_errors_match_kubectl() {
        let not_found = Status::from_value(
            &json!({"reason": "NotFound", "message": "pods \"x\" not found", "code": 404}),
            404,
        );
        let shown = Error::Status(Box::new(not_found)).to_string();
        assert_eq!(shown, "Error from server (NotFound): pods \"x\" not found");

        let one = json!({"kind": "Status", "reason": "Invalid", "code": 422, "message": "m",
            "details": {"kind": "Pod", "name": "x", "causes": [
                {"field": "spec.a", "message": "Required value"},
                {"field": "spec.a", "message": "Required value"}]}});
        let shown = Error::Status(Box::new(Status::from_value(&one, 422))).to_string();
        assert_eq!(shown, "The Pod \"x\" is invalid: spec.a: Required value");

        let mut two = one;
        two["details"]["causes"][1]["field"] = json!("spec.b");
        let shown = Error::Status(Box::new(Status::from_value(&two, 422))).to_string();
        assert_eq!(
            shown,
            "The Pod \"x\" is invalid: \n* spec.a: Required value\n* spec.b: Required value"
        );
    }
}
