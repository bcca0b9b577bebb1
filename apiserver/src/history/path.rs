//! Parses the paths of the history API.

use crate::http::query::Query;
use crate::http::request_info::{self, RequestInfo};
use http::{Method, Uri};
use jiff::Timestamp;
use rkube_api::{ApiError, Reason};
use rkube_wire::history::{AT_PATH, PATH};

/// What a request reads.
#[derive(Debug, PartialEq)]
pub enum Target {
    /// The changes of a namespace or of the cluster.
    Timeline,
    /// The changes of the object that this request would get.
    Object(RequestInfo),
    /// The response that this get, list or discovery request had at a time.
    At(Timestamp, RequestInfo),
}

impl Target {
    /// Returns `None` if the path is not part of the history API.
    pub fn parse(method: &Method, uri: &Uri, query: &Query) -> Option<Result<Self, ApiError>> {
        let below = |prefix| {
            uri.path().strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let target = match below(PATH) {
            Some("" | "/") => Ok(Target::Timeline),
            Some(path) => object(path, query),
            None => at(below(AT_PATH)?, query),
        };
        Some(match *method {
            Method::GET | Method::HEAD => target,
            _ => Err(ApiError::new(Reason::MethodNotAllowed, "the past is read-only")),
        })
    }

    /// The request for a resource that the path contains, if any. Audit policies match on it.
    pub fn into_resource(self) -> Option<RequestInfo> {
        match self {
            Target::Object(info) | Target::At(_, info) if info.is_resource => Some(info),
            _ => None,
        }
    }
}

/// Parses the value of a time parameter.
///
/// # Errors
///
/// 400 if it is not in the format of RFC 3339.
pub fn parse_time(text: &str) -> Result<Timestamp, ApiError> {
    text.parse().map_err(|_| {
        ApiError::bad_request(format!("invalid time {text:?}: expected 2026-01-02T15:04:05Z"))
    })
}

fn object(path: &str, query: &Query) -> Result<Target, ApiError> {
    let info = request_info::parse(&Method::GET, path, query)?;
    if info.named && info.verb == "get" && info.subresource.is_empty() {
        Ok(Target::Object(info))
    } else {
        Err(ApiError::bad_request(format!("{PATH} must be followed by an object's path")))
    }
}

fn at(rest: &str, query: &Query) -> Result<Target, ApiError> {
    let rest = rest.strip_prefix('/').unwrap_or(rest);
    let (time, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let time = parse_time(&crate::http::query::percent_decode(time, false).unwrap_or_default())?;
    let is_api = matches!(path.split('/').nth(1), Some("api" | "apis"));
    let info = is_api.then(|| request_info::parse(&Method::GET, path, query)).transpose()?;
    match info.filter(|info| info.verb != "watch" && info.subresource.is_empty()) {
        Some(info) => Ok(Target::At(time, info)),
        None => Err(ApiError::bad_request(
            "the past supports only get, list and discovery, without watches and subresources",
        )),
    }
}
