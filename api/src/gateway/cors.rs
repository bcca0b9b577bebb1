//! The CORS filter of HTTPRoutes.

use super::hostname::covers;
use super::read::{ConditionError, only, parse};
use crate::object::{list, text};
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderValue, Method, request};
use serde_json::Value;

/// A CORS policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cors {
    origins: Vec<String>,
    has_credentials: bool,
    methods: Option<HeaderValue>,
    headers: Option<HeaderValue>,
    exposed: Option<HeaderValue>,
    max_age: u64,
}

impl Cors {
    pub(super) fn read(spec: &Value) -> Result<Self, ConditionError> {
        let known = [
            "allowOrigins",
            "allowCredentials",
            "allowMethods",
            "allowHeaders",
            "exposeHeaders",
            "maxAge",
        ];
        only(spec, &known)?;
        let words = |field: &str| list(&spec[field]).iter().map(text);
        let line = |field: &str| {
            let line = words(field).collect::<Vec<_>>().join(", ");
            (!line.is_empty()).then(|| parse(&line.into(), field)).transpose()
        };
        Ok(Cors {
            origins: words("allowOrigins").map(str::to_ascii_lowercase).collect(),
            has_credentials: spec["allowCredentials"] == true,
            methods: line("allowMethods")?,
            headers: line("allowHeaders")?,
            exposed: line("exposeHeaders")?,
            max_age: spec["maxAge"].as_u64().unwrap_or(5),
        })
    }

    /// The CORS response headers for a request; empty if its origin is not allowed.
    pub fn grant(&self, head: &request::Parts) -> HeaderMap {
        let origin = head.headers.get(ORIGIN).filter(|o| o.to_str().is_ok_and(|o| self.allows(o)));
        let Some(origin) = origin else { return HeaderMap::new() };
        // Browsers reject `*` together with credentials, so the requested value is echoed.
        let or_requested = |line: &Option<HeaderValue>, request_header| match line {
            Some(line) if line == "*" => head.headers.get(request_header).cloned(),
            line => line.clone(),
        };
        let credentials = self.has_credentials.then(|| HeaderValue::from_static("true"));
        let mut lines = vec![
            (ACCESS_CONTROL_ALLOW_ORIGIN, Some(origin.clone())),
            (ACCESS_CONTROL_ALLOW_CREDENTIALS, credentials),
            (ACCESS_CONTROL_EXPOSE_HEADERS, self.exposed.clone()),
        ];
        if is_preflight(head) {
            let methods = or_requested(&self.methods, ACCESS_CONTROL_REQUEST_METHOD);
            let headers = or_requested(&self.headers, ACCESS_CONTROL_REQUEST_HEADERS);
            lines.push((ACCESS_CONTROL_ALLOW_METHODS, methods));
            lines.push((ACCESS_CONTROL_ALLOW_HEADERS, headers));
            lines.push((ACCESS_CONTROL_MAX_AGE, Some(self.max_age.into())));
        }
        lines.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    fn allows(&self, origin: &str) -> bool {
        self.origins.iter().any(|allowed| match (parts(allowed), parts(origin)) {
            (Some((scheme, hosts, port)), Some(requested)) => {
                (scheme, port) == (requested.0, requested.2) && covers(hosts, requested.1)
            }
            _ => allowed == "*",
        })
    }
}

/// Whether the request is a CORS preflight. Preflights are not forwarded to a backend.
pub fn is_preflight(head: &request::Parts) -> bool {
    head.method == Method::OPTIONS
        && head.headers.contains_key(ORIGIN)
        && head.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}

/// Replaces the backend's CORS headers with the route's.
pub fn apply(grant: HeaderMap, response: &mut HeaderMap) {
    response.remove(ACCESS_CONTROL_ALLOW_ORIGIN);
    response.remove(ACCESS_CONTROL_ALLOW_CREDENTIALS);
    response.append(VARY, ORIGIN.into());
    response.extend(grant);
}

/// Splits an origin into scheme, host and port.
fn parts(origin: &str) -> Option<(&str, &str, &str)> {
    let (scheme, rest) = origin.split_once("://")?;
    let usual = if scheme == "https" { "443" } else { "80" };
    let (host, port) = rest.rsplit_once(':').unwrap_or((rest, usual));
    Some((scheme, host, port))
}
