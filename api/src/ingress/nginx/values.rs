//! Parsers for annotation values. An error completes the sentence "the annotation is invalid: …".

use super::Template;
use http::StatusCode;
use ipnet::IpNet;
use regex::Regex;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// The maximum size of a compiled expression, in bytes.
const MAX_REGEX_SIZE: usize = 64 << 10;

pub(crate) type Parsed<T> = Result<T, String>;

/// Parses the spellings of Go's `strconv.ParseBool`, case-insensitively.
pub(crate) fn boolean(value: &str) -> Parsed<bool> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err("it must be true or false".into()),
    }
}

pub(super) fn one_of<T: Copy>(value: &str, choices: &[(&str, T)]) -> Parsed<T> {
    let choice = choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(value));
    let names = || Vec::from_iter(choices.iter().map(|(name, _)| *name)).join(" or ");
    choice.map(|(_, choice)| *choice).ok_or_else(|| format!("rkube supports only {}", names()))
}

pub(super) fn number(value: &str) -> Parsed<u32> {
    value.parse().map_err(|_| "it must be a whole number".into())
}

/// Parses a timeout. Zero means no timeout.
pub(super) fn timeout(value: &str) -> Parsed<Option<Duration>> {
    let seconds = number(value.strip_suffix('s').unwrap_or(value));
    let seconds = seconds.map_err(|_| "it must be a number of seconds")?;
    Ok((seconds > 0).then(|| Duration::from_secs(seconds.into())))
}

/// Parses a size. Zero means no limit.
pub(super) fn size(value: &str) -> Parsed<Option<u64>> {
    let value = value.to_ascii_lowercase();
    let units = [("k", 1 << 10), ("m", 1 << 20), ("g", 1 << 30), ("b", 1), ("", 1)];
    let bytes = units.iter().find_map(|(suffix, unit)| {
        value.strip_suffix(suffix)?.parse::<u64>().ok()?.checked_mul(*unit)
    });
    let bytes = bytes.ok_or("it must be a size such as 8m")?;
    Ok((bytes > 0).then_some(bytes))
}

pub(super) fn redirect_status(value: &str) -> Parsed<StatusCode> {
    let status = value.parse().ok().filter(StatusCode::is_redirection);
    status.ok_or_else(|| "it must be a redirect status such as 308".into())
}

/// A header's name or value, or a method.
pub(super) fn http<T: FromStr>(value: &str) -> Parsed<T> {
    value.parse().map_err(|_| "it has characters that HTTP does not allow there".into())
}

/// A cookie's name or attribute, or the name of a query parameter.
pub(super) fn word(value: &str) -> Parsed<String> {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b";,=&#\"".contains(&byte);
    let is_valid = !value.is_empty() && value.bytes().all(is_allowed);
    is_valid.then(|| value.to_owned()).ok_or_else(|| "it must be one word".into())
}

/// Text for a quoted string in a header.
pub(super) fn quoted(value: &str) -> Parsed<String> {
    http::<http::HeaderValue>(value)?;
    Ok(value.replace('\\', "\\\\").replace('"', "\\\""))
}

/// A comma-separated list.
pub(super) fn list<T>(value: &str, item: fn(&str) -> Parsed<T>) -> Parsed<Vec<T>> {
    value.split(',').map(str::trim).filter(|text| !text.is_empty()).map(item).collect()
}

/// Parses a CIDR or a single address.
///
/// # Errors
/// If the value is neither.
pub fn range(value: &str) -> Parsed<IpNet> {
    let range = value.parse().or_else(|_| value.parse::<IpAddr>().map(IpNet::from));
    range.map_err(|_| format!("{value:.60?} is not an IP address or CIDR"))
}

/// Parses a list of CORS origins. `None` allows all origins.
pub(super) fn origins(value: &str) -> Parsed<Option<Vec<String>>> {
    let origins = list(value, |origin| {
        if origin == "*" || origin.contains("://") {
            Ok(origin.to_ascii_lowercase())
        } else {
            Err(format!("{origin:.60?} is not an origin such as https://a.example"))
        }
    })?;
    Ok((!origins.is_empty() && !origins.iter().any(|origin| origin == "*")).then_some(origins))
}

pub(super) fn path(value: &str) -> Parsed<Template> {
    let template = Template::parse(value)?;
    value.starts_with('/').then_some(template).ok_or_else(|| "it must begin with /".into())
}

/// The name of a Secret. Secrets of other namespaces are rejected, because the author may not be allowed to use them.
pub(super) fn secret(value: &str, namespace: &str) -> Parsed<String> {
    match value.split_once('/').unwrap_or((namespace, value)) {
        (own, name) if own == namespace && !name.contains('/') => word(name),
        _ => Err("the Secret must be in the namespace of the Ingress".into()),
    }
}

/// A regular expression that may match any part of a text.
#[derive(Clone, Debug)]
pub struct Expression(pub Arc<Regex>);

impl Expression {
    pub(crate) fn parse(value: &str) -> Parsed<Self> {
        let regex = crate::shared_regex::compile(value, MAX_REGEX_SIZE);
        regex.map(Expression).map_err(|_| "it must be a regular expression in RE2 syntax".into())
    }
}

impl PartialEq for Expression {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

/// The value of `auth-url`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthUrl {
    /// The scheme is `https`.
    pub is_secure: bool,
    /// The host in lower case, or None for the request's own host.
    pub host: Option<String>,
    pub port: u16,
    /// The path and query.
    pub path: Template,
}

impl AuthUrl {
    pub(super) fn parse(value: &str) -> Parsed<Self> {
        const EXPECTED_FORMAT: &str =
            "it must be an http or https URL whose host is a fixed name or $host";
        let (scheme, rest) = value.split_once("://").ok_or(EXPECTED_FORMAT)?;
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let path = Template::parse(&format!("/{}", path.strip_prefix('/').unwrap_or(path)))?;
        let is_secure = one_of(scheme, &[("http", false), ("https", true), ("$scheme", true)])?;
        let port = if is_secure { 443 } else { 80 };
        if ["$host", "$http_host", "$best_http_host"].contains(&authority) {
            return Ok(AuthUrl { is_secure, host: None, port, path });
        }
        let has_variable_or_user = authority.contains(['$', '@']);
        let parsed = match authority.parse::<http::uri::Authority>() {
            Ok(parsed) if !has_variable_or_user => parsed,
            _ => return Err(EXPECTED_FORMAT.into()),
        };
        let host = parsed.host().trim_end_matches('.').to_ascii_lowercase();
        Ok(AuthUrl { is_secure, host: Some(host), port: parsed.port_u16().unwrap_or(port), path })
    }

    /// The namespace and name of the Service that the host may refer to: `NAME.NAMESPACE[.svc[.DOMAIN]]`.
    pub fn service(&self) -> Option<(String, String)> {
        let mut labels = self.host.as_ref()?.split('.');
        let name = labels.next()?;
        let namespace = labels.next()?;
        matches!(labels.next(), None | Some("svc")).then(|| (namespace.into(), name.into()))
    }
}
