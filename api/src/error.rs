//! API errors as Kubernetes returns them: a `Status` with a reason, a code, and causes with field paths.

use serde_json::{Value, json};

/// The response header of a member that has not executed a request, because it has no contact with a leader. The other
/// members may have one.
pub const NO_LEADER_HEADER: &str = "rkube-no-leader";

/// `metav1.StatusReason`, with the HTTP code that upstream pairs it with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// 400
    BadRequest,
    /// 401
    Unauthorized,
    /// 403
    Forbidden,
    /// 404
    NotFound,
    /// 405
    MethodNotAllowed,
    /// 406
    NotAcceptable,
    /// 409: the name is already in use.
    AlreadyExists,
    /// 409: the object has changed, or another manager owns the field.
    Conflict,
    /// 410, the object or revision is permanently gone
    Gone,
    /// 410: the revision is older than the retained history.
    Expired,
    /// 413
    RequestEntityTooLarge,
    /// 415
    UnsupportedMediaType,
    /// 422
    Invalid,
    /// 429
    TooManyRequests,
    /// 500
    InternalError,
    /// 500 for a failure without an upstream reason; `status.reason` is omitted
    Unknown,
    /// 503
    ServiceUnavailable,
    /// 504
    Timeout,
}

impl Reason {
    /// The HTTP status code of this reason.
    pub fn code(self) -> u16 {
        match self {
            Reason::BadRequest => 400,
            Reason::Unauthorized => 401,
            Reason::Forbidden => 403,
            Reason::NotFound => 404,
            Reason::MethodNotAllowed => 405,
            Reason::NotAcceptable => 406,
            Reason::AlreadyExists | Reason::Conflict => 409,
            Reason::Gone | Reason::Expired => 410,
            Reason::RequestEntityTooLarge => 413,
            Reason::UnsupportedMediaType => 415,
            Reason::Invalid => 422,
            Reason::TooManyRequests => 429,
            Reason::InternalError | Reason::Unknown => 500,
            Reason::ServiceUnavailable => 503,
            Reason::Timeout => 504,
        }
    }

    /// The value of `status.reason`: the variant's name, or empty for [`Reason::Unknown`].
    pub fn as_str(self) -> &'static str {
        match self {
            Reason::BadRequest => "BadRequest",
            Reason::Unauthorized => "Unauthorized",
            Reason::Forbidden => "Forbidden",
            Reason::NotFound => "NotFound",
            Reason::MethodNotAllowed => "MethodNotAllowed",
            Reason::NotAcceptable => "NotAcceptable",
            Reason::AlreadyExists => "AlreadyExists",
            Reason::Conflict => "Conflict",
            Reason::Gone => "Gone",
            Reason::Expired => "Expired",
            Reason::RequestEntityTooLarge => "RequestEntityTooLarge",
            Reason::UnsupportedMediaType => "UnsupportedMediaType",
            Reason::Invalid => "Invalid",
            Reason::TooManyRequests => "TooManyRequests",
            Reason::InternalError => "InternalError",
            Reason::Unknown => "",
            Reason::ServiceUnavailable => "ServiceUnavailable",
            Reason::Timeout => "Timeout",
        }
    }
}

/// One entry of `status.details.causes`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    /// `FieldValueInvalid`, `FieldManagerConflict`, …
    pub reason: String,
    /// A human-readable description.
    pub message: String,
    /// The field's path, as in `spec.containers[0].image`; empty if the cause is not about a field.
    pub field: String,
}

/// A validation error for one field (upstream's `field.Error`).
#[derive(Clone, Debug, PartialEq)]
pub enum FieldError {
    /// A required value is missing.
    Required { path: String, detail: String },
    /// The value is invalid.
    Invalid { path: String, value: Value, detail: String },
    /// The value is of the wrong type.
    TypeInvalid { path: String, value: Value, detail: String },
    /// The value is not one of the supported ones.
    NotSupported { path: String, value: Value, supported: Vec<String> },
    /// The value must be unique but is repeated.
    Duplicate { path: String, value: Value },
    /// The field may not be set here.
    Forbidden { path: String, detail: String },
    /// Longer than `max` bytes.
    TooLong { path: String, max: usize },
    /// More than `max` items.
    TooMany { path: String, actual: usize, max: usize },
    /// The referenced object does not exist.
    NotFound { path: String, value: Value },
}

/// A field's value as Go's `field.Error` prints it: strings quoted, objects and lists as JSON.
fn shown(value: &Value) -> String {
    match value {
        Value::String(_) | Value::Number(_) | Value::Bool(_) => value.to_string(),
        Value::Null => "null".into(),
        Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

impl FieldError {
    pub fn path(&self) -> &str {
        use FieldError::*;
        match self {
            Required { path, .. }
            | Invalid { path, .. }
            | TypeInvalid { path, .. }
            | NotSupported { path, .. }
            | Duplicate { path, .. }
            | Forbidden { path, .. }
            | TooLong { path, .. }
            | TooMany { path, .. }
            | NotFound { path, .. } => path,
        }
    }

    /// The field's path, for callers that rewrite it.
    pub fn path_mut(&mut self) -> &mut String {
        use FieldError::*;
        match self {
            Required { path, .. }
            | Invalid { path, .. }
            | TypeInvalid { path, .. }
            | NotSupported { path, .. }
            | Duplicate { path, .. }
            | Forbidden { path, .. }
            | TooLong { path, .. }
            | TooMany { path, .. }
            | NotFound { path, .. } => path,
        }
    }

    fn reason(&self) -> &'static str {
        use FieldError::*;
        match self {
            Required { .. } => "FieldValueRequired",
            Invalid { .. } => "FieldValueInvalid",
            TypeInvalid { .. } => "FieldValueTypeInvalid",
            NotSupported { .. } => "FieldValueNotSupported",
            Duplicate { .. } => "FieldValueDuplicate",
            Forbidden { .. } => "FieldValueForbidden",
            TooLong { .. } => "FieldValueTooLong",
            TooMany { .. } => "FieldValueTooMany",
            NotFound { .. } => "FieldValueNotFound",
        }
    }

    /// The message without the path, as used in a cause.
    pub fn body(&self) -> String {
        use FieldError::*;
        let with = |head: String, detail: &str| {
            if detail.is_empty() { head } else { format!("{head}: {detail}") }
        };
        match self {
            Required { detail, .. } => with("Required value".into(), detail),
            Invalid { value, detail, .. } | TypeInvalid { value, detail, .. } => {
                with(format!("Invalid value: {}", shown(value)), detail)
            }
            NotSupported { value, supported, .. } => {
                let list: Vec<String> = supported.iter().map(|s| format!("{s:?}")).collect();
                format!(
                    "Unsupported value: {}: supported values: {}",
                    shown(value),
                    list.join(", ")
                )
            }
            Duplicate { value, .. } => format!("Duplicate value: {}", shown(value)),
            Forbidden { detail, .. } => with("Forbidden".into(), detail),
            TooLong { max, .. } => format!("Too long: may not be more than {max} bytes"),
            TooMany { actual, max, .. } => {
                format!("Too many: {actual}: must have at most {max} items")
            }
            NotFound { value, .. } => format!("Not found: {}", shown(value)),
        }
    }

    /// This error as a cause of a `Status`.
    pub fn cause(&self) -> Cause {
        Cause { reason: self.reason().into(), message: self.body(), field: self.path().into() }
    }
}

impl std::fmt::Display for FieldError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.path(), self.body())
    }
}

/// An error as returned to the client.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// The machine-readable reason.
    pub reason: Reason,
    /// The human-readable message.
    pub message: String,
    /// `details.group`.
    pub group: String,
    /// `details.kind`. For most errors, upstream puts the resource's plural here.
    pub kind: String,
    /// `details.name`.
    pub name: String,
    /// `details.uid`.
    pub uid: String,
    /// One entry per field error.
    pub causes: Vec<Cause>,
    /// `details.retryAfterSeconds`; also sent as the `Retry-After` header.
    pub retry_after_seconds: Option<u32>,
    /// Whether the response has [`NO_LEADER_HEADER`].
    pub lacks_leader: bool,
    /// `metadata.continue`: a token to resume an expired list, without consistency.
    pub continue_token: Option<String>,
    /// A complete `Status` to respond with, if a webhook supplied one.
    pub status: Option<Box<Value>>,
    /// Includes `details` even if it is empty, as upstream does in responses that are not about an object.
    pub generic: bool,
}

impl ApiError {
    /// An error without details.
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        ApiError {
            reason,
            message: message.into(),
            group: String::new(),
            kind: String::new(),
            name: String::new(),
            uid: String::new(),
            causes: Vec::new(),
            retry_after_seconds: None,
            lacks_leader: false,
            continue_token: None,
            status: None,
            generic: false,
        }
    }

    /// An error that is not about an object (upstream's generic server response).
    pub fn generic(reason: Reason, message: impl Into<String>) -> Self {
        ApiError { generic: true, ..Self::new(reason, message) }
    }

    /// 422 without details, as upstream returns for some patches.
    pub fn rejected() -> Self {
        let message = "the server rejected our request due to an error in our request";
        Self::generic(Reason::Invalid, message)
    }

    fn about(mut self, group: &str, resource: &str, name: &str) -> Self {
        self.group = group.into();
        self.kind = resource.into();
        self.name = name.into();
        self
    }

    /// A 400 error with this message.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(Reason::BadRequest, message)
    }

    /// A 500 error with this message.
    pub fn internal(message: impl std::fmt::Display) -> Self {
        Self::new(Reason::InternalError, format!("Internal error occurred: {message}"))
    }

    /// 404: `pods "x" not found`.
    pub fn not_found(group: &str, resource: &str, name: &str) -> Self {
        Self::new(Reason::NotFound, format!("{} {name:?} not found", qualified(resource, group)))
            .about(group, resource, name)
    }

    /// A 404 error for an unknown route.
    pub fn no_route() -> Self {
        Self::generic(Reason::NotFound, "the server could not find the requested resource")
    }

    /// A 409 error: the name is already in use.
    pub fn already_exists(group: &str, resource: &str, name: &str) -> Self {
        Self::new(
            Reason::AlreadyExists,
            format!("{} {name:?} already exists", qualified(resource, group)),
        )
        .about(group, resource, name)
    }

    /// A 409 error: a precondition failed because of `why`.
    pub fn conflict(group: &str, resource: &str, name: &str, why: impl std::fmt::Display) -> Self {
        Self::new(
            Reason::Conflict,
            format!(
                "Operation cannot be fulfilled on {} {name:?}: {why}",
                qualified(resource, group)
            ),
        )
        .about(group, resource, name)
    }

    /// 409: every name generated for `generateName` is taken. `name` is the last one tried.
    pub fn generated_name_taken(group: &str, resource: &str, name: &str) -> Self {
        let mut error = Self::already_exists(group, resource, name);
        error
            .message
            .push_str(", the server was not able to generate a unique name for the object");
        error.retry_after_seconds = Some(1);
        error
    }

    /// A 409 error for an optimistic concurrency conflict.
    pub fn modified(group: &str, resource: &str, name: &str) -> Self {
        Self::conflict(
            group,
            resource,
            name,
            "the object has been modified; please apply your changes to the latest version and try again",
        )
    }

    /// A 403 error with `why` as its explanation.
    pub fn forbidden(group: &str, resource: &str, name: &str, why: impl std::fmt::Display) -> Self {
        let head = if name.is_empty() {
            format!("{} is forbidden", qualified(resource, group))
        } else {
            format!("{} {name:?} is forbidden", qualified(resource, group))
        };
        Self::new(Reason::Forbidden, format!("{head}: {why}")).about(group, resource, name)
    }

    /// 422 with one cause per field error. `kind` is the kind (`Pod`), not the resource.
    pub fn invalid(group: &str, kind: &str, name: &str, errors: &[FieldError]) -> Self {
        let list: Vec<String> = errors.iter().map(ToString::to_string).collect();
        let why = match list.len() {
            1 => list[0].clone(),
            _ => format!("[{}]", list.join(", ")),
        };
        let mut error = Self::new(
            Reason::Invalid,
            format!("{} {name:?} is invalid: {why}", qualified(kind, group)),
        )
        .about(group, kind, name);
        error.causes = errors.iter().map(FieldError::cause).collect();
        error
    }

    /// A 410 error: the revision is older than the retained history.
    pub fn expired(message: impl Into<String>) -> Self {
        Self::new(Reason::Expired, message)
    }

    /// The HTTP status code.
    pub fn code(&self) -> u16 {
        let given = self.status.as_ref().and_then(|s| u16::try_from(s["code"].as_u64()?).ok());
        given.unwrap_or(self.reason.code())
    }

    /// The `Status` object of this error (`v1`, kind `Status`).
    pub fn to_status(&self) -> Value {
        if let Some(status) = &self.status {
            return (**status).clone();
        }
        let mut details = serde_json::Map::new();
        let mut put = |k: &str, v: &str| {
            if !v.is_empty() {
                details.insert(k.into(), v.into());
            }
        };
        put("name", &self.name);
        put("group", &self.group);
        put("kind", &self.kind);
        put("uid", &self.uid);
        if !self.causes.is_empty() {
            let causes: Vec<Value> = self
                .causes
                .iter()
                .map(|c| {
                    let mut v = json!({"reason": c.reason, "message": c.message});
                    if !c.field.is_empty() {
                        v["field"] = c.field.clone().into();
                    }
                    v
                })
                .collect();
            details.insert("causes".into(), causes.into());
        }
        if let Some(seconds) = self.retry_after_seconds {
            details.insert("retryAfterSeconds".into(), seconds.into());
        }
        let mut status = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
            "message": self.message, "code": self.reason.code(),
        });
        if !self.reason.as_str().is_empty() {
            status["reason"] = self.reason.as_str().into();
        }
        if let Some(token) = &self.continue_token {
            status["metadata"]["continue"] = token.clone().into();
        }
        if !details.is_empty() || self.generic {
            status["details"] = Value::Object(details);
        }
        status
    }
}

/// `deployments.apps`, or `pods` in the core group.
fn qualified(resource: &str, group: &str) -> String {
    if group.is_empty() { resource.into() } else { format!("{resource}.{group}") }
}
