//! An error response of the API server, as its clients read it.

use rkube_api::object::{list, owned_text};
use serde_json::Value;

/// The parts of a server's `Status` that are shown.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Status {
    /// The HTTP status code.
    pub code: u16,
    /// The machine-readable reason, such as `NotFound`.
    pub reason: String,
    pub message: String,
    /// `details.kind`
    pub kind: String,
    /// `details.name`
    pub name: String,
    /// The field and message of each cause.
    pub causes: Vec<(String, String)>,
    /// `details.retryAfterSeconds`
    pub retry_after_seconds: u64,
    /// Whether the body was a `Status` object.
    pub is_status_object: bool,
}

impl Status {
    /// Parses a response's code and body.
    pub fn parse(code: u16, body: &[u8]) -> Self {
        match serde_json::from_slice::<Value>(body) {
            Ok(v) if v["kind"] == "Status" => Self::from_value(&v, code),
            _ => Self::from_text(code, &String::from_utf8_lossy(body)),
        }
    }

    /// Converts a `Status` object. `code` is the fallback if the object has none.
    pub fn from_value(v: &Value, code: u16) -> Self {
        let details = &v["details"];
        let causes = list(&details["causes"]);
        Status {
            code: v["code"].as_u64().and_then(|c| u16::try_from(c).ok()).unwrap_or(code),
            reason: owned_text(&v["reason"]),
            message: owned_text(&v["message"]),
            kind: owned_text(&details["kind"]),
            name: owned_text(&details["name"]),
            causes: causes
                .iter()
                .map(|c| (owned_text(&c["field"]), owned_text(&c["message"])))
                .collect(),
            retry_after_seconds: details["retryAfterSeconds"].as_u64().unwrap_or(0),
            is_status_object: true,
        }
    }

    fn from_text(code: u16, body: &str) -> Self {
        let (reason, message) = match code {
            400 => ("BadRequest", "the server rejected our request for an unknown reason"),
            401 => ("Unauthorized", "the server has asked for the client to provide credentials"),
            403 => ("Forbidden", "the server does not allow access to the requested resource"),
            404 => ("NotFound", "the server could not find the requested resource"),
            405 => (
                "MethodNotAllowed",
                "the server does not allow this method on the requested resource",
            ),
            409 => ("Conflict", "the server reported a conflict"),
            415 => ("UnsupportedMediaType", "the server does not support the media type"),
            429 => (
                "TooManyRequests",
                "the server has received too many requests and has asked us to try again later",
            ),
            503 => ("ServiceUnavailable", "the server is currently unable to handle the request"),
            504 => ("Timeout", "the server was unable to return a response in the time allotted"),
            _ => (
                "InternalError",
                "an error on the server has prevented the request from succeeding",
            ),
        };
        let mut message = message.to_owned();
        let body = body.trim();
        if matches!(code, 400 | 403 | 500) && !body.is_empty() {
            message = body.to_owned();
        }
        Status { code, reason: reason.into(), message, ..Status::default() }
    }
}
