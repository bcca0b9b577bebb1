//! The per-request context that handlers share.

use crate::audit::AuditContext;
use crate::http::negotiate::{self, Accepted};
use crate::http::query::Query;
use crate::http::request_info::RequestInfo;
use crate::identity::Identity;
use crate::storage::origin::{Origin, SERVER_USER};
use http::{HeaderMap, HeaderValue, Request, header};
use jiff::Timestamp;
use parking_lot::Mutex;
use rkube_api::extensions::fence::{self, Fence};
use rkube_api::registry::Kind;
use rkube_api::schema::FieldValidation;
use rkube_api::{ApiError, FieldError};
use std::sync::Arc;

/// The header in which a control plane component passes the leader term that it writes in
/// (`rkube_runtime::client::LEADER_TERM`). It is honoured only for in-process requests and ignored for requests from
/// the network.
pub const LEADER_TERM: &str = "rkube-leader-term";

/// The leader term of a request, stored as a request extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderTerm(pub u64);

impl LeaderTerm {
    /// Reads the term of an in-process request. An invalid value counts as an expired term.
    pub fn of<B>(request: &Request<B>) -> Option<Self> {
        let value = request.headers().get(LEADER_TERM)?;
        Some(LeaderTerm(value.to_str().ok().and_then(|v| v.parse().ok()).unwrap_or(0)))
    }
}

/// The context of an authenticated and parsed request.
pub struct Cx {
    /// The verb, resource and name.
    pub info: RequestInfo,
    /// The requesting user.
    pub identity: Identity,
    /// The user that the history names instead, if the server writes with its own identity on a user's request.
    pub requester: Option<Identity>,
    pub query: Query,
    pub headers: HeaderMap,
    /// The negotiated response format.
    pub accepted: Accepted,
    /// The time of the request.
    pub now: Timestamp,
    /// The leader term that a control plane component writes in. The write is rejected once that term has ended.
    pub term: Option<u64>,
    /// The kind of the requested resource, if any.
    pub kind: Option<Arc<Kind>>,
    /// The data for the request's audit events.
    pub audit: AuditContext,
    /// The messages for `Warning` headers.
    warnings: Mutex<Vec<String>>,
}

impl Cx {
    /// The context of a write by this server itself. Never fails; it returns a `Result` only because [`Cx::new`] does.
    pub fn own(
        (group, version, plural): (&str, &str, &str),
        namespace: &str,
    ) -> Result<Self, ApiError> {
        let info = RequestInfo {
            is_resource: true,
            verb: "create",
            group: group.into(),
            version: version.into(),
            resource: plural.into(),
            namespace: namespace.into(),
            ..RequestInfo::default()
        };
        let agent = HeaderValue::from_static(SERVER_USER);
        let headers = HeaderMap::from_iter([(header::USER_AGENT, agent)]);
        let identity = Identity::component(SERVER_USER);
        Cx::new(info, identity, Query::default(), headers, Timestamp::now())
    }

    /// Creates the context of a request.
    ///
    /// # Errors
    /// 406 if no acceptable representation exists.
    pub fn new(
        info: RequestInfo,
        identity: Identity,
        query: Query,
        headers: HeaderMap,
        now: Timestamp,
    ) -> Result<Self, ApiError> {
        let accept = headers.get(header::ACCEPT).and_then(|v| v.to_str().ok());
        let accepted = negotiate::accepted(accept)?;
        let warnings = Mutex::default();
        Ok(Cx {
            info,
            identity,
            requester: None,
            query,
            headers,
            accepted,
            now,
            term: None,
            kind: None,
            audit: AuditContext::default(),
            warnings,
        })
    }

    /// Sets the kind of the request. Custom objects have no protobuf encoding.
    ///
    /// # Errors
    ///
    /// 406 if the client accepts nothing else.
    pub fn of_kind(self, kind: Option<Arc<Kind>>) -> Result<Self, ApiError> {
        let accepted = if kind.as_ref().is_some_and(|k| k.custom.is_some()) {
            negotiate::accepted_of_custom(Some(self.header(header::ACCEPT)))?
        } else {
            self.accepted
        };
        Ok(Cx { kind, accepted, ..self })
    }

    /// Sets the leader term of the request.
    pub fn in_term(self, term: Option<u64>) -> Self {
        Cx { term, ..self }
    }

    /// The leader term and the author of the request's writes.
    pub fn origin(&self) -> Origin {
        let user = self.requester.as_ref().unwrap_or(&self.identity);
        let mut client = self.field_manager();
        // A deletion does not validate its field manager.
        client.truncate(client.floor_char_boundary(MANAGER_MAX_LENGTH));
        let origin = Origin::user(user, client, self.info.verb, &self.info.subresource);
        let fence = self.headers.get(fence::HEADER);
        let fence = fence.map(|value| Box::new(Fence::parse(value.to_str().unwrap_or_default())));
        Origin { fence, ..origin.in_term(self.term) }
    }

    /// Sets the audit context of the request.
    pub fn audited(self, audit: AuditContext) -> Self {
        Cx { audit, ..self }
    }

    /// Returns the value of a header, or an empty string if it is absent.
    pub fn header(&self, name: header::HeaderName) -> &str {
        self.headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or("")
    }

    /// Adds texts for `Warning` headers, without duplicates.
    pub fn warn(&self, texts: impl IntoIterator<Item = String>) {
        let mut warnings = self.warnings.lock();
        for text in texts {
            if !warnings.contains(&text) {
                warnings.push(text);
            }
        }
    }

    /// Removes and returns the warnings collected so far.
    pub fn take_warnings(&self) -> Vec<String> {
        std::mem::take(&mut self.warnings.lock())
    }

    /// Whether the request is a dry run. `options` is the options kind named in the error.
    ///
    /// # Errors
    ///
    /// 422 for a value other than `All`, or for an invalid field manager.
    pub fn dry_run(&self, options: &str) -> Result<bool, ApiError> {
        if let Some(error) = manager_error(self.query.get("fieldManager").unwrap_or("")) {
            return Err(invalid_option(options, error));
        }
        check_dry_run(self.query.all("dryRun"), options)
    }

    /// How unknown fields are handled.
    ///
    /// # Errors
    ///
    /// 422 for a value other than `Ignore`, `Warn` or `Strict`.
    pub fn field_validation(&self, options: &str) -> Result<FieldValidation, ApiError> {
        let text = self.query.get("fieldValidation").unwrap_or("");
        FieldValidation::parse(text).ok_or_else(|| {
            invalid_option(
                options,
                FieldError::NotSupported {
                    path: "fieldValidation".into(),
                    value: text.into(),
                    supported: ["", "Ignore", "Strict", "Warn"].map(String::from).into(),
                },
            )
        })
    }

    /// The field manager of this write: the query parameter, or else the user agent up to its first slash.
    pub fn field_manager(&self) -> String {
        if let Some(manager) = self.query.text("fieldManager") {
            return manager.to_owned();
        }
        let agent = self.header(header::USER_AGENT).split('/').next().unwrap_or("");
        let mut word = String::new();
        for c in agent.chars().filter(|c| !c.is_control()) {
            if word.len() + c.len_utf8() > MANAGER_MAX_LENGTH {
                break;
            }
            word.push(c);
        }
        if word.is_empty() { "unknown".into() } else { word }
    }
}

/// The maximum length of a field manager's name, in bytes.
const MANAGER_MAX_LENGTH: usize = 128;

fn manager_error(manager: &str) -> Option<FieldError> {
    let path = "fieldManager".to_owned();
    if manager.len() > MANAGER_MAX_LENGTH {
        return Some(FieldError::TooLong { path, max: MANAGER_MAX_LENGTH });
    }
    let detail = "should only contain printable characters".to_owned();
    let value = manager.into();
    manager.contains(char::is_control).then_some(FieldError::Invalid { path, value, detail })
}

/// Whether the `dryRun` values request a dry run.
///
/// # Errors
///
/// 422 for a value other than `All`.
pub fn check_dry_run<'a>(
    values: impl Iterator<Item = &'a str>,
    options: &str,
) -> Result<bool, ApiError> {
    let mut dry = false;
    for value in values {
        match value {
            "All" => dry = true,
            "" => {}
            other => {
                return Err(invalid_option(
                    options,
                    FieldError::NotSupported {
                        path: "dryRun".into(),
                        value: serde_json::json!([other]),
                        supported: vec!["All".into()],
                    },
                ));
            }
        }
    }
    Ok(dry)
}

/// 422 for an invalid query parameter, with upstream's message.
pub fn invalid_option(options: &str, error: FieldError) -> ApiError {
    ApiError::invalid("meta.k8s.io", options, "", &[error])
}
