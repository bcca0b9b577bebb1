//! The key `x-rkube` of a service.

use super::{Interval, Number};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::num::NonZeroU32;

/// `x-rkube`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Extension {
    /// The first route, and the defaults of the others.
    #[serde(flatten)]
    pub route: RouteKeys,
    pub routes: Vec<RouteKeys>,
    pub schedule: Option<String>,
    pub timezone: Option<String>,
    /// The time limit of a scheduled run.
    pub timeout: Option<Interval>,
    /// Whether the service may move, although it mounts paths of its node.
    pub any_node: bool,
    /// Whether the built-in proxy may take the service's ports, which hides the addresses of its clients.
    pub share_ports: bool,
}

/// The keys of a route.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
pub struct RouteKeys {
    pub domains: Vec<String>,
    pub port: Option<u16>,
    pub protocol: Option<String>,
    pub path: Option<String>,
    pub strip_path: bool,
    pub redirect: Option<String>,
    pub https: Option<bool>,
    /// Whether the route inherits no guard.
    pub public: bool,
    pub users: Option<Vec<String>>,
    pub auth: Option<Auth>,
    pub allow: Option<Vec<String>>,
    pub rate_limit: Option<Rate>,
    pub max_body: Option<Number<u64>>,
    pub sticky: Option<bool>,
    pub headers: BTreeMap<String, String>,
    pub compress: Option<bool>,
}

/// Forward authentication.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
pub struct Auth {
    /// Its host may be a name of one of the project's services.
    pub url: String,
    /// The headers of its response that the application receives.
    pub headers: Vec<String>,
}

/// `rate_limit`.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq)]
pub struct Rate {
    pub requests: NonZeroU32,
    pub per: Option<Interval>,
    pub burst: Option<NonZeroU32>,
}

impl RouteKeys {
    /// These keys, completed with those of `defaults` that a route inherits.
    pub fn or(&self, defaults: &RouteKeys) -> RouteKeys {
        let own = self.clone();
        let defaults = defaults.clone();
        let guards = if own.public { RouteKeys::default() } else { defaults.clone() };
        let has_other_port =
            own.port.is_some() && defaults.port.is_some() && own.port != defaults.port;
        let protocol_of_port = if has_other_port { None } else { defaults.protocol };
        let mut headers = defaults.headers;
        headers.retain(|name, _| !own.headers.keys().any(|other| other.eq_ignore_ascii_case(name)));
        headers.extend(own.headers);
        RouteKeys {
            domains: if own.domains.is_empty() { defaults.domains } else { own.domains },
            port: own.port.or(defaults.port),
            protocol: own.protocol.or(protocol_of_port),
            https: own.https.or(defaults.https),
            users: own.users.or(guards.users),
            auth: own.auth.or(guards.auth),
            allow: own.allow.or(guards.allow),
            rate_limit: own.rate_limit.or(defaults.rate_limit),
            max_body: own.max_body.or(defaults.max_body),
            sticky: own.sticky.or(defaults.sticky),
            compress: own.compress.or(defaults.compress),
            headers,
            ..own
        }
    }
}
