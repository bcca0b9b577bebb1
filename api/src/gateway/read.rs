//! Helpers that read JSON fields and reject unsupported ones.

use crate::object::{list, text};
use serde_json::Value;
use std::str::FromStr;

/// Why something is not served: the reason and message of a condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConditionError {
    /// The reason, as defined by the Gateway API.
    pub reason: &'static str,
    /// The human-readable message.
    pub message: String,
}

impl ConditionError {
    pub fn new(reason: &'static str, message: impl Into<String>) -> Self {
        ConditionError { reason, message: message.into() }
    }

    pub(super) fn unsupported(what: impl std::fmt::Display) -> Self {
        ConditionError::new("UnsupportedValue", format!("{what} is not supported"))
    }

    pub(super) fn with_reason(self, reason: &'static str) -> Self {
        ConditionError { reason, ..self }
    }
}

/// Like [`list`], but an empty list yields one item with nothing set.
pub(super) fn list_or_default(value: &Value) -> &[Value] {
    match list(value) {
        [] => &[Value::Null],
        items => items,
    }
}

pub(super) fn parse<T: FromStr>(value: &Value, what: &str) -> Result<T, ConditionError> {
    text(value).parse().map_err(|_| ConditionError::unsupported(format!("the {what} {value}")))
}

pub(super) fn port(value: &Value) -> Result<u16, ConditionError> {
    let port = value.as_u64().and_then(|port| port.try_into().ok()).filter(|port| *port != 0);
    port.ok_or_else(|| ConditionError::unsupported(format!("the port {value}")))
}

/// Reads a field if it is set.
pub(super) fn optional<T>(
    value: &Value,
    read: impl FnOnce(&Value) -> Result<T, ConditionError>,
) -> Result<Option<T>, ConditionError> {
    (!value.is_null()).then(|| read(value)).transpose()
}

/// Rejects any field that is not in `known`.
pub(super) fn only(object: &Value, known: &[&str]) -> Result<(), ConditionError> {
    let mut fields = object.as_object().into_iter().flat_map(|fields| fields.keys());
    match fields.find(|field| !known.contains(&field.as_str())) {
        Some(field) => Err(ConditionError::unsupported(format!("the field {field}"))),
        None => Ok(()),
    }
}
