//! Route rules, in one representation for HTTPRoute, GRPCRoute and TLSRoute.

use super::filter::Filters;
use super::matching::{Match, PathMatch};
use super::objects::{Kind, Name, Object, Objects};
use super::read::{ConditionError, list_or_default, only, optional, port};
use super::reference::{INVALID_KIND, has_tls_policy, resolve};
use crate::object::{list, text};
use serde_json::Value;
use std::time::Duration;

/// A rule of a route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The rule applies to requests that satisfy any of these.
    pub matches: Vec<Match>,
    /// How matching requests are handled. If this is an error they fail instead of falling through to another rule,
    /// because the unsupported filter may be the one that enforces authentication.
    pub action: Result<Action, ConditionError>,
}

/// How a rule handles a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Action {
    /// The rule's filters.
    pub filters: Filters,
    /// The weighted backends.
    pub backends: Vec<BackendRef>,
    /// The backends that receive a copy.
    pub mirrors: Vec<Mirror>,
    /// The timeout for the whole response.
    pub timeout: Option<Duration>,
}

/// One of a rule's backends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackendRef {
    /// Its share of the requests. They fail if the backend is invalid.
    pub weight: u32,
    /// A Service with its port.
    pub service: Result<(Name, u16), ConditionError>,
    /// The header filters of this backend.
    pub filters: Filters,
}

/// A backend that receives copies of requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mirror {
    /// The Service and port. An invalid reference does not fail the original requests.
    pub service: Result<(Name, u16), ConditionError>,
    numerator: u64,
    denominator: u64,
}

impl Mirror {
    fn read(objects: &Objects, route: &Object, spec: &Value) -> Result<Self, ConditionError> {
        only(spec, &["backendRef", "percent", "fraction"])?;
        let fraction = &spec["fraction"];
        Ok(Mirror {
            service: backend(objects, route, &spec["backendRef"])?.service,
            numerator: fraction["numerator"].as_u64().or(spec["percent"].as_u64()).unwrap_or(100),
            denominator: fraction["denominator"].as_u64().unwrap_or(100),
        })
    }

    /// Whether a request is mirrored, given a random number.
    pub fn takes(&self, random: u64) -> bool {
        random.checked_rem(self.denominator).is_some_and(|point| point < self.numerator)
    }
}

impl Rule {
    pub(super) fn read(objects: &Objects, route: &Object, spec: &Value) -> Self {
        let matches = list_or_default(&spec["matches"]).iter().map(|m| Match::read(route.kind, m));
        match matches.collect::<Result<Vec<_>, _>>() {
            Ok(matches) => Rule { action: action(objects, route, spec, &matches), matches },
            Err(error) => Rule { matches: Vec::new(), action: Err(error) },
        }
    }

    /// Why the rule is not supported.
    pub fn rejection(&self) -> Option<&ConditionError> {
        self.action.as_ref().err().filter(|error| error.reason != INVALID_KIND)
    }

    /// The Service ports that the rule refers to, and its invalid references.
    pub fn references(&self) -> impl Iterator<Item = Result<&(Name, u16), &ConditionError>> {
        let extension = self.action.as_ref().err().filter(|error| error.reason == INVALID_KIND);
        let backends = self.action.iter().flat_map(|action| &action.backends);
        let mirrors = self.action.iter().flat_map(|action| &action.mirrors);
        let services = backends.map(|b| &b.service).chain(mirrors.map(|m| &m.service));
        services.map(Result::as_ref).chain(extension.map(Err))
    }
}

impl Action {
    /// Picks a backend's index by weight from a random number; None if all weights are zero.
    pub fn choose(&self, random: u64) -> Option<usize> {
        let mut weights = self.backends.iter().map(|backend| u64::from(backend.weight));
        let point = random.checked_rem(weights.clone().sum())?;
        let mut end = 0;
        weights.position(|weight| {
            end += weight;
            point < end
        })
    }
}

fn action(
    objects: &Objects,
    route: &Object,
    spec: &Value,
    matches: &[Match],
) -> Result<Action, ConditionError> {
    only(spec, &["name", "matches", "filters", "backendRefs", "timeouts"])?;
    let (mirrors, filters): (Vec<_>, Vec<_>) =
        list(&spec["filters"]).iter().partition(|filter| filter["type"] == "RequestMirror");
    let filters = Filters::of_rule(&filters)?;
    let are_prefixes = matches.iter().all(|m| matches!(m.path, PathMatch::Prefix(_)));
    if filters.replaces_prefix() && !are_prefixes {
        return Err(ConditionError::unsupported(
            "ReplacePrefixMatch without a match by PathPrefix",
        ));
    }
    let backends = list(&spec["backendRefs"]).iter().map(|spec| backend(objects, route, spec));
    let backends = backends.collect::<Result<_, _>>()?;
    let mirrors = mirrors.iter().map(|spec| Mirror::read(objects, route, &spec["requestMirror"]));
    let mirrors = mirrors.collect::<Result<_, _>>()?;
    Ok(Action { filters, backends, mirrors, timeout: timeout(&spec["timeouts"])? })
}

fn backend(objects: &Objects, route: &Object, spec: &Value) -> Result<BackendRef, ConditionError> {
    only(spec, &["group", "kind", "namespace", "name", "port", "weight", "filters"])?;
    let service = resolve(objects, route, spec, "Service").and_then(|name| {
        if route.kind != Kind::TLSRoute && has_tls_policy(objects, &name) {
            let what = format!("the BackendTLSPolicy of Service {}", name.1);
            return Err(ConditionError::unsupported(what).with_reason("UnsupportedProtocol"));
        }
        Ok((name, port(&spec["port"])?))
    });
    let weight = spec["weight"].as_u64().map_or(1, |weight| weight.try_into().unwrap_or(u32::MAX));
    Ok(BackendRef { weight, service, filters: Filters::of_backend(list(&spec["filters"]))? })
}

/// The shorter of `request` and `backendRequest`, because a timed-out request is not retried. Zero disables a timeout.
fn timeout(spec: &Value) -> Result<Option<Duration>, ConditionError> {
    only(spec, &["request", "backendRequest"])?;
    let read = |value: &Value| {
        let nanos = crate::duration::parse(text(value)).and_then(|nanos| nanos.try_into().ok());
        nanos.ok_or_else(|| ConditionError::unsupported(format!("the timeout {value}")))
    };
    let both = [optional(&spec["request"], read)?, optional(&spec["backendRequest"], read)?];
    Ok(both.into_iter().flatten().map(Duration::from_nanos).filter(|time| !time.is_zero()).min())
}
