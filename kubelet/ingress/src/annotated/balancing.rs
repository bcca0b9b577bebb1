//! Selects a request's backend and endpoint: canaries and session affinity.

use super::Exchange;
use crate::routing::Running;
use crate::table::Route;
use aws_lc_rs::digest::{SHA256, digest};
use http::{HeaderMap, HeaderValue, header::COOKIE};
use rkube_api::ingress::nginx::Canary;
use std::net::SocketAddr;

const DEFAULT_COOKIE: &str = "INGRESSCOOKIE";

impl Exchange<'_> {
    /// Chooses between the main route and the canary. A client with an affinity cookie keeps its endpoint.
    pub(super) fn choose_route(&self, headers: &HeaderMap) -> Route {
        let Some(canary) = self.rule.canary else { return self.route };
        let is_pinned = |route: &Route| {
            let running = route.backend.map(|backend| &self.routing.running[backend]);
            running.is_some_and(|running| self.pinned_endpoint(headers, running).is_some())
        };
        let options = &self.routing.table.options[canary.ingress].canary;
        let is_selected = requested(options, headers).unwrap_or_else(|| {
            let total = options.total_weight.unwrap_or(100).max(1);
            is_pinned(&canary)
                || !is_pinned(&self.route) && rand::random_range(0..total) < options.weight
        });
        // If the canary has no ready endpoint, its traffic goes to the main backend.
        let is_ready =
            canary.backend.is_none_or(|at| !self.routing.running[at].upstream.endpoints.is_empty());
        if is_selected && is_ready { canary } else { self.route }
    }

    /// The endpoint that the request's affinity cookie names, if it is still ready.
    pub(super) fn pinned_endpoint(
        &self,
        headers: &HeaderMap,
        running: &Running,
    ) -> Option<SocketAddr> {
        let affinity = Some(&self.options.affinity).filter(|affinity| affinity.is_enabled)?;
        let value = cookie(headers, affinity.name.as_deref().unwrap_or(DEFAULT_COOKIE))?;
        let value = u64::from_str_radix(std::str::from_utf8(value).ok()?, 16).ok()?;
        running.upstream.endpoints.iter().copied().find(|endpoint| token(*endpoint) == value)
    }

    /// The `Set-Cookie` that pins a client to an endpoint.
    pub(super) fn cookie(&self, endpoint: SocketAddr) -> Option<HeaderValue> {
        let affinity = Some(&self.options.affinity).filter(|affinity| affinity.is_enabled)?;
        let name = affinity.name.as_deref().unwrap_or(DEFAULT_COOKIE);
        let is_literal = self.rule.pattern.is_none() && !self.rule.path.contains(['*', ';']);
        let path =
            affinity.path.as_deref().unwrap_or(if is_literal { &self.rule.path } else { "/" });
        let attributes = [
            Some(format!("{name}={:016x}; Path={path}; HttpOnly", token(endpoint))),
            affinity.domain.as_ref().map(|domain| format!("Domain={domain}")),
            affinity.max_age.map(|seconds| format!("Max-Age={seconds}")),
            affinity.same_site.map(|policy| format!("SameSite={policy}")),
            (affinity.is_secure || self.client.is_secure).then(|| "Secure".to_owned()),
        ];
        Vec::from_iter(attributes.into_iter().flatten()).join("; ").parse().ok()
    }
}

/// Whether a request's header or cookie selects the canary; None if neither decides.
fn requested(canary: &Canary, headers: &HeaderMap) -> Option<bool> {
    let by_word = |value: &[u8]| match value {
        b"always" => Some(true),
        b"never" => Some(false),
        _ => None,
    };
    let by_header = || {
        let value = headers.get(canary.header.as_ref()?)?;
        match (&canary.header_value, &canary.header_pattern) {
            (Some(expected), _) => (value == expected).then_some(true),
            (_, Some(pattern)) => pattern.0.is_match(value.to_str().ok()?).then_some(true),
            _ => by_word(value.as_bytes()),
        }
    };
    by_header().or_else(|| by_word(cookie(headers, canary.cookie.as_ref()?)?))
}

fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a [u8]> {
    let mut pairs =
        headers.get_all(COOKIE).iter().flat_map(|line| line.as_bytes().split(|b| *b == b';'));
    pairs.find_map(|pair| pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}

/// An endpoint's identifier in cookies, which is the same on all nodes and in all releases.
fn token(endpoint: SocketAddr) -> u64 {
    let digest = digest(&SHA256, endpoint.to_string().as_bytes());
    digest.as_ref()[..8].iter().fold(0, |token, byte| token << 8 | u64::from(*byte))
}
