//! Matches requests against route rules and orders matches by precedence.

use super::objects::Kind;
use super::read::{ConditionError, only, optional, parse};
use crate::ingress::{below, canonical, percent_decoded};
use crate::object::{list, text};
use http::header::{CONTENT_TYPE, HOST};
use http::{HeaderName, Method, request};
use regex::Regex;
use serde_json::Value;
use std::borrow::Cow;
use std::str::FromStr;
use std::sync::Arc;

/// The memory limit of one compiled regular expression on each node, in bytes.
const MAX_REGEX_SIZE: usize = 256 << 10;

/// A route match. All of its conditions must be met.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Match {
    pub(super) path: PathMatch,
    method: Option<Method>,
    headers: Vec<(HeaderName, Text)>,
    query: Vec<(String, Text)>,
    /// Matches only gRPC calls, so that an HTTPRoute can serve the rest of the host.
    is_grpc: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PathMatch {
    /// Without a trailing slash.
    Prefix(String),
    Whole(Text),
    Call {
        service: Option<Text>,
        method: Option<Text>,
    },
}

/// An exact or regular expression match of a whole string.
#[derive(Clone, Debug)]
pub(super) struct Text {
    written: String,
    regex: Option<Arc<Regex>>,
}

impl PartialEq for Text {
    fn eq(&self, other: &Self) -> bool {
        self.written == other.written && self.regex.is_some() == other.regex.is_some()
    }
}

impl Eq for Text {}

impl Text {
    fn read(kind: &Value, written: &str) -> Result<Self, ConditionError> {
        let compile = |text: &str| crate::shared_regex::compile(text, MAX_REGEX_SIZE);
        let regex = match text(kind) {
            "" | "Exact" => None,
            // Compile it unanchored first, or `a)|(b` would be accepted and escape the anchors.
            "RegularExpression" => Some(compile(written).and(compile(&format!("^(?:{written})$")))),
            other => return Err(ConditionError::unsupported(format!("a match of type {other}"))),
        };
        let unsupported =
            |_| ConditionError::unsupported(format!("the regular expression {written:?}"));
        Ok(Text { written: written.to_owned(), regex: regex.transpose().map_err(unsupported)? })
    }

    fn matches(&self, text: &str) -> bool {
        self.regex.as_ref().map_or(self.written == text, |regex| regex.is_match(text))
    }
}

impl Match {
    pub(super) fn read(kind: Kind, spec: &Value) -> Result<Self, ConditionError> {
        only(spec, &["path", "method", "headers", "queryParams"])?;
        let is_grpc = kind == Kind::GRPCRoute;
        let (path, method) = match &spec["method"] {
            call if is_grpc && call.is_object() => (PathMatch::of_call(call)?, None),
            method => (PathMatch::read(&spec["path"])?, optional(method, |m| parse(m, "method"))?),
        };
        let headers = by_name(&spec["headers"])?;
        let query = by_name(&spec["queryParams"])?;
        Ok(Match { path, method, headers, query, is_grpc })
    }

    /// Whether a request matches. `path` is the [`canonical`] form of the request's path.
    pub fn matches(&self, head: &request::Parts, path: &str) -> bool {
        let is_call =
            || header(head, &CONTENT_TYPE).is_some_and(|t| t.starts_with("application/grpc"));
        let has_header =
            |(name, text): &(_, Text)| header(head, name).is_some_and(|v| text.matches(&v));
        let has_parameter =
            |(name, text): &(String, Text)| parameter(head, name).is_some_and(|v| text.matches(&v));
        self.path.matches(path)
            && self.method.as_ref().is_none_or(|method| *method == head.method)
            && self.headers.iter().all(has_header)
            && self.query.iter().all(has_parameter)
            && (!self.is_grpc || is_call())
    }

    /// The sort key: if several match a request, the greatest wins.
    pub fn precedence(&self) -> impl Ord + use<> {
        let Match { path, method, headers, query, is_grpc } = self;
        (*is_grpc, path.precedence(), method.is_some(), headers.len(), query.len())
    }

    /// The prefix that `ReplacePrefixMatch` replaces.
    pub fn prefix(&self) -> &str {
        match &self.path {
            PathMatch::Prefix(prefix) => prefix,
            _ => "",
        }
    }
}

impl PathMatch {
    fn read(spec: &Value) -> Result<Self, ConditionError> {
        let kind = &spec["type"];
        let path = spec["value"].as_str().unwrap_or("/");
        Ok(match text(kind) {
            "" | "PathPrefix" => PathMatch::Prefix(canonical(path).trim_end_matches('/').into()),
            "Exact" => PathMatch::Whole(Text::read(kind, &canonical(path))?),
            _ => PathMatch::Whole(Text::read(kind, path)?),
        })
    }

    fn of_call(spec: &Value) -> Result<Self, ConditionError> {
        let part = |name: &str| {
            let written = spec[name].as_str().filter(|written| !written.is_empty());
            written.map(|written| Text::read(&spec["type"], written)).transpose()
        };
        Ok(PathMatch::Call { service: part("service")?, method: part("method")? })
    }

    fn matches(&self, path: &str) -> bool {
        match self {
            PathMatch::Prefix(prefix) => below(path, prefix).is_some(),
            PathMatch::Whole(text) => text.matches(path),
            PathMatch::Call { service, method } => {
                let fits = |text: &Option<Text>, part| text.iter().all(|text| text.matches(part));
                let call = path.trim_start_matches('/').split_once('/');
                call.is_some_and(|call| fits(service, call.0) && fits(method, call.1))
            }
        }
    }

    /// The specification leaves the precedence of regular expressions open. They rank above prefixes, or `/` would
    /// shadow them all.
    fn precedence(&self) -> (u8, usize, usize) {
        let length = |text: &Option<Text>| text.as_ref().map_or(0, |text| text.written.len());
        match self {
            PathMatch::Prefix(prefix) => (0, prefix.len(), 0),
            PathMatch::Call { service, method } => (0, length(service), length(method)),
            PathMatch::Whole(Text { regex: Some(_), written }) => (1, written.len(), 0),
            PathMatch::Whole(_) => (2, 0, 0),
        }
    }
}

/// Parses header or query matches. For duplicate names, the first entry applies.
fn by_name<N: FromStr + PartialEq>(entries: &Value) -> Result<Vec<(N, Text)>, ConditionError> {
    let mut all: Vec<(N, Text)> = Vec::new();
    for entry in list(entries) {
        let name = parse(&entry["name"], "name")?;
        if all.iter().all(|(other, _)| *other != name) {
            all.push((name, Text::read(&entry["type"], text(&entry["value"]))?));
        }
    }
    Ok(all)
}

/// The value of a header. Repeated headers are joined with commas (RFC 9110, 5.3).
fn header<'a>(head: &'a request::Parts, name: &HeaderName) -> Option<Cow<'a, str>> {
    if let Some(authority) = head.uri.authority()
        && name == HOST
    {
        return Some(authority.as_str().into());
    }
    let lines = head.headers.get_all(name).into_iter();
    lines.map(|line| String::from_utf8_lossy(line.as_bytes())).reduce(|all, line| all + "," + line)
}

/// The first value of a query parameter.
fn parameter(head: &request::Parts, name: &str) -> Option<String> {
    let decoded = |text: &str| percent_decoded(&text.replace('+', " "));
    let mut pairs = head.uri.query()?.split('&').map(|p| p.split_once('=').unwrap_or((p, "")));
    pairs.find(|(key, _)| decoded(key) == name).map(|(_, value)| decoded(value))
}
