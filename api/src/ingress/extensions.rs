//! The annotations with which rkube extends those of ingress-nginx.
//!
//! Nodes of release 4c84ab52 ignore them, so none of them is needed to deny access: basic and external authentication
//! and source ranges have annotations of ingress-nginx.

use super::annotations::Scope;
use super::nginx::{Expression, Options, Parsed, boolean};
use http::{HeaderName, HeaderValue};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::num::NonZeroU32;

/// A JSON object with the headers that the application receives. An empty value removes a header.
pub const REQUEST_HEADERS: &str = "rkube.dev/request-headers";
/// The same for the headers that the client receives.
pub const RESPONSE_HEADERS: &str = "rkube.dev/response-headers";
/// A JSON list of [`Substitution`]s for the request's URL. The first that matches redirects the client.
pub const REDIRECTS: &str = "rkube.dev/redirects";
/// A JSON list of [`Substitution`]s for the path that the application receives. Each applies to the result of the last.
pub const REWRITES: &str = "rkube.dev/rewrites";
/// A [`RateLimit`] in JSON.
pub const RATE_LIMIT: &str = "rkube.dev/rate-limit";
/// If `"true"`, responses with text are compressed.
pub const COMPRESS: &str = "rkube.dev/compress";
/// If `"true"`, a client that the service of `auth-url` does not admit receives that service's response.
pub const FORWARD_AUTH: &str = "rkube.dev/forward-auth";

/// The limit for the entries of one annotation.
const MAX_ENTRIES: usize = 64;
/// The headers that delimit a message or control a connection.
const RESERVED_HEADERS: [&str; 7] =
    ["connection", "content-length", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];

/// Headers to set or, without a value, to remove.
pub type HeaderEdits = Vec<(HeaderName, Option<HeaderValue>)>;

/// The result of the annotations. The default changes nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Extensions {
    pub request_headers: HeaderEdits,
    pub response_headers: HeaderEdits,
    pub redirects: Vec<Substitution<Expression>>,
    pub rewrites: Vec<Substitution<Expression>>,
    pub rate_limit: Option<RateLimit>,
    pub compresses: bool,
    pub relays_denials: bool,
}

/// Replaces each match of a regular expression.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Substitution<R = String> {
    pub regex: R,
    /// `$1` or `${1}` stands for a group, as in Go.
    pub replacement: String,
    /// Whether a redirect is permanent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub permanent: bool,
}

impl Substitution<Expression> {
    /// `None` if the expression does not match.
    pub fn apply(&self, text: &str) -> Option<String> {
        let regex = &self.regex.0;
        regex.is_match(text).then(|| regex.replace_all(text, &self.replacement).into_owned())
    }
}

/// A client may send `burst` requests at once, and on average `requests` in `seconds`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RateLimit {
    pub requests: NonZeroU32,
    pub seconds: NonZeroU32,
    pub burst: NonZeroU32,
}

/// Whether an annotation is one of this module.
pub fn is_extension(key: &str) -> bool {
    [REQUEST_HEADERS, RESPONSE_HEADERS, REDIRECTS, REWRITES, RATE_LIMIT, COMPRESS, FORWARD_AUTH]
        .contains(&key)
}

/// The requests that get 503 if an annotation is invalid. An application may rely on the removal of a header, and a
/// rewrite may confine clients to a directory.
pub(super) fn scope(key: &str) -> Option<Scope> {
    [REQUEST_HEADERS, REWRITES].contains(&key).then_some(Scope::Paths)
}

/// Stores the value of an annotation in the options, if it is one of this module.
pub(super) fn apply(options: &mut Options, key: &str, value: &str) -> Parsed<()> {
    let extensions = &mut options.extensions;
    match key {
        REQUEST_HEADERS => extensions.request_headers = headers(value)?,
        RESPONSE_HEADERS => extensions.response_headers = headers(value)?,
        REDIRECTS => extensions.redirects = substitutions(value)?,
        REWRITES => extensions.rewrites = substitutions(value)?,
        RATE_LIMIT => extensions.rate_limit = Some(json(value)?),
        COMPRESS => extensions.compresses = boolean(value)?,
        FORWARD_AUTH => extensions.relays_denials = boolean(value)?,
        _ => {}
    }
    Ok(())
}

fn json<T: DeserializeOwned>(value: &str) -> Parsed<T> {
    serde_json::from_str(value).map_err(|error| format!("invalid JSON: {:.120}", error.to_string()))
}

fn check_count(count: usize) -> Parsed<()> {
    if count > MAX_ENTRIES {
        Err(format!("it has more than {MAX_ENTRIES} entries"))
    } else {
        Ok(())
    }
}

fn headers(value: &str) -> Parsed<HeaderEdits> {
    let entries: BTreeMap<String, String> = json(value)?;
    check_count(entries.len())?;
    let mut edits = Vec::new();
    for (name, value) in entries {
        let invalid = || format!("the header {name:.60?} has characters that HTTP does not allow");
        let header: HeaderName = name.parse().map_err(|_| invalid())?;
        if RESERVED_HEADERS.contains(&header.as_str()) {
            return Err(format!("the header {header} belongs to the connection"));
        }
        let value: HeaderValue = value.parse().map_err(|_| invalid())?;
        edits.push((header, (!value.is_empty()).then_some(value)));
    }
    Ok(edits)
}

fn substitutions(value: &str) -> Parsed<Vec<Substitution<Expression>>> {
    let entries: Vec<Substitution> = json(value)?;
    check_count(entries.len())?;
    let compile = |Substitution { regex, replacement, permanent }: Substitution| {
        if !replacement.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("a replacement must be ASCII text without spaces".to_owned());
        }
        Ok(Substitution { regex: Expression::parse(&regex)?, replacement, permanent })
    };
    entries.into_iter().map(compile).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingress::Annotations;
    use serde_json::json;

    #[test]
    fn invalid_value_is_reported_and_blocks_where_an_application_may_rely_on_it() {
        for (key, value, cause, is_blocked) in [
            (REQUEST_HEADERS, r#"{"Content-Length": "0"}"#, "belongs to the connection", true),
            (RESPONSE_HEADERS, r#"{"A": "b\r\nC: d"}"#, "does not allow", false),
            (REWRITES, r#"[{"regex": "(?!a)", "replacement": "/"}]"#, "RE2", true),
            (REDIRECTS, r#"[{"regex": "a", "to": "b"}]"#, "unknown field", false),
            (RATE_LIMIT, r#"{"requests": 0, "seconds": 1, "burst": 1}"#, "nonzero", false),
            (COMPRESS, "gzip", "true or false", false),
        ] {
            let found =
                Annotations::of_json(&json!({"metadata": {"annotations": {key: value}}})).unwrap();
            let warnings = found.warnings();
            assert!(warnings[0].1.contains(key) && warnings[0].1.contains(cause), "{warnings:?}");
            assert_eq!(found.blocked.is_some(), is_blocked, "{key}");
        }
    }
}
