//! What the built-in proxy serves for a project.

use super::Auth;
use rkube_api::ingress::extensions::{RateLimit, Substitution};
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

/// The requests for a host and some paths.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub dialect: Dialect,
    /// Empty for all hosts.
    pub host: String,
    pub paths: Paths,
    pub target: Target,
    pub tls: Option<Tls>,
    /// Whether HTTP is redirected to HTTPS.
    pub redirects: bool,
}

/// The paths of a route. By default, all.
#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Paths {
    /// Empty for all paths.
    pub prefix: String,
    /// Whether nothing may follow the prefix.
    pub is_exact: bool,
}

impl Paths {
    pub fn starting_with(prefix: String) -> Self {
        Paths { prefix, is_exact: false }
    }

    /// Whether it has all paths of `other`.
    pub fn includes(&self, other: &Paths) -> bool {
        if self.is_exact { self == other } else { other.prefix.starts_with(&self.prefix) }
    }
}

impl std::fmt::Display for Paths {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.prefix)
    }
}

/// Where a route is defined, which also determines how its prefix is compared.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Dialect {
    /// `/api` matches `/API` and `/api/x`, but not `/apis`.
    Extension,
    /// `/api` matches `/apis`, but not `/API`.
    Traefik,
    /// `/api` matches `/apis` and `/API`.
    Caddy,
}

impl Dialect {
    /// The key of a service that has such routes.
    pub fn key(self) -> &'static str {
        if self == Dialect::Extension { "x-rkube" } else { "labels" }
    }
}

/// The source of a certificate.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Tls {
    Automatic,
    Provided,
}

/// What a container serves.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Protocol {
    #[default]
    Http,
    Https,
    /// HTTP/2 without TLS.
    H2c,
}

/// Where requests go, and under which conditions.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Target {
    pub service: String,
    /// `None` for the lowest port that the container declares.
    pub port: Option<u16>,
    pub protocol: Protocol,
    /// The URL, with the variables of nginx, and the status with which all requests are redirected instead.
    pub redirect: Option<(String, u16)>,
    pub url_redirects: Vec<Substitution>,
    /// The beginning of the route's prefix that is removed from paths.
    pub stripped: String,
    /// The changes of the path that remains.
    pub rewrites: Vec<Substitution>,
    /// `NAME:HASH` for basic authentication.
    pub users: Option<Vec<String>>,
    pub realm: Option<String>,
    pub auth: Option<Auth>,
    /// The permitted client addresses.
    pub ranges: Option<Vec<String>>,
    pub rate_limit: Option<RateLimit>,
    /// In bytes.
    pub max_body: Option<u64>,
    /// By their names in lower case. An empty value removes a header.
    pub request_headers: BTreeMap<String, String>,
    pub response_headers: BTreeMap<String, String>,
    pub compresses: bool,
    pub is_sticky: bool,
    /// Further annotations of ingress-nginx, without their prefix: those of the sticky cookie and of CORS.
    pub options: BTreeMap<&'static str, String>,
}

/// The limit of `requests` in a period; `None` if that is zero, or a number is too large.
pub(crate) fn rate_limit(
    requests: NonZeroU32,
    period: Duration,
    burst: NonZeroU32,
) -> Option<RateLimit> {
    // The limit has whole seconds, so a fraction is multiplied.
    let factor = if period.subsec_millis() == 0 { 1 } else { 1000 };
    let seconds = u32::try_from(period.checked_mul(factor)?.as_secs()).ok()?;
    let requests = requests.checked_mul(NonZeroU32::new(factor)?)?;
    Some(RateLimit { requests, seconds: NonZeroU32::new(seconds)?, burst })
}
