//! Route filters: header modifiers, redirects and URL rewrites.

use super::cors::Cors;
use super::read::{ConditionError, only, optional, parse, port};
use super::reference::INVALID_KIND;
use crate::ingress::{below, canonical, percent_decoded};
use crate::object::{list, text};
use crate::uri::escape;
use http::header::{CONNECTION, CONTENT_LENGTH, HOST, TRANSFER_ENCODING, UPGRADE};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, request};
use serde_json::Value;

/// The headers that control message framing. Connections are shared, so modifying these would allow request smuggling.
const FRAMING_HEADERS: [HeaderName; 4] = [CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING, UPGRADE];

/// The filters of a rule or of a backend.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filters {
    request: Vec<HeaderEdit>,
    response: Vec<HeaderEdit>,
    path: Option<PathEdit>,
    /// The `RequestRedirect` filter.
    pub redirect: Option<Redirect>,
    /// The `CORS` filter.
    pub cors: Option<Cors>,
}

impl Filters {
    pub(super) fn of_rule(specs: &[&Value]) -> Result<Self, ConditionError> {
        let has = |kind: &str| specs.iter().any(|spec| spec["type"] == kind);
        if has("RequestRedirect") && has("URLRewrite") {
            let error = ConditionError::unsupported("RequestRedirect together with URLRewrite");
            return Err(error.with_reason("IncompatibleFilters"));
        }
        let mut filters = Filters::default();
        for spec in specs {
            match text(&spec["type"]) {
                "RequestRedirect" => {
                    filters.redirect = Some(Redirect::read(&spec["requestRedirect"])?)
                }
                "URLRewrite" => filters.add_rewrite(&spec["urlRewrite"])?,
                "CORS" => filters.cors = Some(Cors::read(&spec["cors"])?),
                _ => filters.add_modifier(spec, "rule")?,
            }
        }
        Ok(filters)
    }

    pub(super) fn of_backend(specs: &[Value]) -> Result<Self, ConditionError> {
        let mut filters = Filters::default();
        specs.iter().try_for_each(|spec| filters.add_modifier(spec, "backend"))?;
        Ok(filters)
    }

    fn add_modifier(&mut self, spec: &Value, place: &str) -> Result<(), ConditionError> {
        let unsupported =
            |kind| ConditionError::unsupported(format!("the filter {kind} on a {place}"));
        match text(&spec["type"]) {
            "RequestHeaderModifier" => self.request.extend(edits(&spec["requestHeaderModifier"])?),
            "ResponseHeaderModifier" => {
                self.response.extend(edits(&spec["responseHeaderModifier"])?)
            }
            kind @ "ExtensionRef" => return Err(unsupported(kind).with_reason(INVALID_KIND)),
            kind => return Err(unsupported(kind)),
        }
        Ok(())
    }

    fn add_rewrite(&mut self, spec: &Value) -> Result<(), ConditionError> {
        only(spec, &["hostname", "path"])?;
        let host = optional(&spec["hostname"], |host| parse(host, "hostname"))?;
        self.request.extend(host.map(|host| HeaderEdit::Set(HOST, host)));
        self.path = optional(&spec["path"], PathEdit::read)?;
        Ok(())
    }

    pub(super) fn replaces_prefix(&self) -> bool {
        let of_redirect = self.redirect.as_ref().and_then(|redirect| redirect.path.as_ref());
        matches!(self.path.as_ref().or(of_redirect), Some(PathEdit::Prefix(_)))
    }

    /// Applies the filters to an HTTP/1.1 request that matched `prefix`.
    ///
    /// # Errors
    /// If the rewritten path is too long.
    pub fn edit_request(&self, head: &mut request::Parts, prefix: &str) -> http::Result<()> {
        self.request.iter().for_each(|edit| edit.apply(&mut head.headers));
        if self.path.is_some() {
            head.uri =
                PathAndQuery::try_from(target(self.path.as_ref(), &head.uri, prefix))?.into();
        }
        Ok(())
    }

    /// Applies the filters to response headers.
    pub fn edit_response(&self, headers: &mut HeaderMap) {
        self.response.iter().for_each(|edit| edit.apply(headers));
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum HeaderEdit {
    Remove(HeaderName),
    Set(HeaderName, HeaderValue),
    Add(HeaderName, HeaderValue),
}

fn edits(spec: &Value) -> Result<Vec<HeaderEdit>, ConditionError> {
    only(spec, &["remove", "set", "add"])?;
    // A request has exactly one host.
    let name = |name: &Value, is_set: bool| match parse::<HeaderName>(name, "header")? {
        name if FRAMING_HEADERS.contains(&name) || name == HOST && !is_set => {
            Err(ConditionError::unsupported(format!("this change of the header {name}")))
        }
        name => Ok(name),
    };
    let value = |entry: &Value| parse(&entry["value"], "header value");
    let all = |field: &str| list(&spec[field]).iter();
    let remove = all("remove").map(|entry| Ok(HeaderEdit::Remove(name(entry, false)?)));
    let set = all("set").map(|e| Ok(HeaderEdit::Set(name(&e["name"], true)?, value(e)?)));
    let add = all("add").map(|e| Ok(HeaderEdit::Add(name(&e["name"], false)?, value(e)?)));
    remove.chain(set).chain(add).collect()
}

impl HeaderEdit {
    fn apply(&self, headers: &mut HeaderMap) {
        match self {
            HeaderEdit::Remove(name) => _ = headers.remove(name),
            HeaderEdit::Set(name, value) => _ = headers.insert(name, value.clone()),
            HeaderEdit::Add(name, value) => _ = headers.append(name, value.clone()),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum PathEdit {
    Full(String),
    /// Without a trailing slash.
    Prefix(String),
}

impl PathEdit {
    fn read(spec: &Value) -> Result<Self, ConditionError> {
        let path = |field: &str| {
            let path = format!("/{}", text(&spec[field]).trim_start_matches('/'));
            match path.parse::<PathAndQuery>() {
                Ok(read) if read.path() == path => Ok(path),
                _ => Err(ConditionError::unsupported(format!("the path {path:?}"))),
            }
        };
        match text(&spec["type"]) {
            "ReplaceFullPath" => path("replaceFullPath").map(PathEdit::Full),
            "ReplacePrefixMatch" => {
                Ok(PathEdit::Prefix(path("replacePrefixMatch")?.trim_end_matches('/').into()))
            }
            other => Err(ConditionError::unsupported(format!("a path of type {other}"))),
        }
    }
}

/// The path and query after `edit` is applied.
fn target(edit: Option<&PathEdit>, uri: &Uri, prefix: &str) -> String {
    let mut target = match edit {
        None => uri.path().to_owned(),
        Some(PathEdit::Full(path)) => path.clone(),
        Some(PathEdit::Prefix(new)) => format!("{new}{}", rest(uri.path(), prefix)),
    };
    if target.is_empty() {
        target.push('/');
    }
    target.extend(uri.query().into_iter().flat_map(|query| ["?", query]));
    target
}

/// The path after the prefix, as the client sent it, unless a `..` segment could escape the new prefix.
fn rest(path: &str, prefix: &str) -> String {
    let climbs = |rest: &str| percent_decoded(rest).split('/').any(|element| element == "..");
    if let Some(rest) = below(path, prefix).filter(|rest| !climbs(rest)) {
        return rest.to_owned();
    }
    let path = canonical(path);
    below(&path, prefix).unwrap_or_default().split('/').map(escape).collect::<Vec<_>>().join("/")
}

/// A redirect. Unset parts keep the request's values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redirect {
    /// The response status.
    pub status: StatusCode,
    scheme: Option<Scheme>,
    hostname: Option<Authority>,
    port: Option<u16>,
    path: Option<PathEdit>,
}

/// The scheme, host and port at which a request arrived.
#[derive(Clone, Copy, Debug)]
pub struct Origin<'a> {
    /// Whether the connection uses TLS.
    pub is_secure: bool,
    /// The requested host, without a port.
    pub host: &'a str,
    /// The listener's port.
    pub port: u16,
}

impl Redirect {
    fn read(spec: &Value) -> Result<Self, ConditionError> {
        only(spec, &["statusCode", "scheme", "hostname", "port", "path"])?;
        let status = match spec["statusCode"].as_u64().unwrap_or(302) {
            301 => StatusCode::MOVED_PERMANENTLY,
            302 => StatusCode::FOUND,
            303 => StatusCode::SEE_OTHER,
            307 => StatusCode::TEMPORARY_REDIRECT,
            308 => StatusCode::PERMANENT_REDIRECT,
            other => {
                return Err(ConditionError::unsupported(format!("a redirect with status {other}")));
            }
        };
        let scheme = optional(&spec["scheme"], |scheme| match text(scheme) {
            "http" => Ok(Scheme::HTTP),
            "https" => Ok(Scheme::HTTPS),
            other => Err(ConditionError::unsupported(format!("the scheme {other}"))),
        })?;
        let hostname = optional(&spec["hostname"], |host| parse(host, "hostname"))?;
        let path = optional(&spec["path"], PathEdit::read)?;
        Ok(Redirect { status, scheme, hostname, port: optional(&spec["port"], port)?, path })
    }

    /// The `Location` for a request that matched `prefix`. An explicit scheme implies its default port.
    pub fn location(&self, from: Origin<'_>, uri: &Uri, prefix: &str) -> String {
        let is_secure = self.scheme.as_ref().map_or(from.is_secure, |s| *s == Scheme::HTTPS);
        let (scheme, usual) = if is_secure { ("https", 443) } else { ("http", 80) };
        let host = self.hostname.as_ref().map_or(from.host, Authority::host);
        let target = target(self.path.as_ref(), uri, prefix);
        match self.port.or(self.scheme.is_none().then_some(from.port)) {
            Some(port) if port != usual => format!("{scheme}://{host}:{port}{target}"),
            _ => format!("{scheme}://{host}{target}"),
        }
    }
}
