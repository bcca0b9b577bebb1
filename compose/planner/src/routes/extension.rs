//! The routes of `x-rkube`.

use super::rule;
use crate::model::route::{Dialect, Paths, Protocol, Route, Target, Tls, rate_limit};
use crate::model::{Extension, RouteKeys};
use crate::report::Key;
use std::time::Duration;

/// Unlike 301, it makes a client repeat its method and body.
const REDIRECT_STATUS: u16 = 308;
/// The limit for one service. Each domain of each route counts.
const MAX_ROUTES: usize = 2000;

/// The routes of a service, each with the key of its domain. `key` is that of `x-rkube`.
pub fn routes<'a>(service: &str, extension: &Extension, key: &Key<'a>) -> Vec<(Key<'a>, Route)> {
    let first = &extension.route;
    let domains_of = |own: &RouteKeys| {
        if own.domains.is_empty() { first.domains.len() } else { own.domains.len() }
    };
    if first.domains.len() + extension.routes.iter().map(domains_of).sum::<usize>() > MAX_ROUTES {
        key.reject(format!("the service has more than {MAX_ROUTES} pairs of a domain and a route"));
        return Vec::new();
    }
    let has_target = first.port.is_some() || first.redirect.is_some();
    let mut routes = Vec::new();
    if !first.domains.is_empty() && (has_target || extension.routes.is_empty()) {
        routes.extend(of_keys(service, first, key, key));
    } else if first.path.is_some() || first.redirect.is_some() || first.strip_path {
        key.reject("`path`, `strip_path` and `redirect` are not inherited, so they need `domains` and `port` beside them");
    } else if extension.routes.is_empty()
        && *first != (RouteKeys { port: first.port, ..RouteKeys::default() })
    {
        key.reject("`domains` is missing; without it, only `port` has an effect");
    }
    for (route_key, own) in key.items("routes", &extension.routes) {
        let domains_key = if own.domains.is_empty() { key } else { &route_key };
        routes.extend(of_keys(service, &own.or(first), &route_key, domains_key));
    }
    routes
}

/// A route for each domain.
fn of_keys<'a>(
    service: &str,
    keys: &RouteKeys,
    key: &Key<'a>,
    domains_key: &Key<'a>,
) -> Vec<(Key<'a>, Route)> {
    if keys.domains.is_empty() {
        key.reject("`domains` is missing");
    }
    if keys.port.is_none() && keys.redirect.is_none() {
        key.reject("`port` is missing; give the port on which the container serves HTTP");
    }
    let Some(prefix) = keys.path.as_deref().map_or(Some(String::new()), rule::prefix) else {
        key.at("path").reject("expected a path such as /api, without wildcards or escapes");
        return Vec::new();
    };
    let prefix = prefix.trim_end_matches('/').to_ascii_lowercase();
    let mut target = target(service, keys, key);
    if keys.strip_path {
        target.stripped.clone_from(&prefix);
    }
    let is_secure = keys.https != Some(false);
    let mut routes = Vec::new();
    for (key, domain) in domains_key.items("domains", &keys.domains) {
        let Some(host) = rule::host_or_wildcard(domain) else {
            key.reject("expected a name such as shop.example.com or *.example.com, in ASCII and without a scheme or port");
            continue;
        };
        let route = Route {
            dialect: Dialect::Extension,
            host,
            paths: Paths::starting_with(prefix.clone()),
            target: target.clone(),
            tls: is_secure.then_some(Tls::Automatic),
            redirects: is_secure,
        };
        routes.push((key, route));
    }
    routes
}

fn target(service: &str, keys: &RouteKeys, key: &Key) -> Target {
    let rate_limit = keys.rate_limit.and_then(|rate| {
        let period = rate.per.map_or(Duration::from_secs(1), |interval| interval.0);
        let limit = rate_limit(rate.requests, period, rate.burst.unwrap_or(rate.requests));
        if limit.is_none() {
            key.at("rate_limit").at("per").reject("expected a period such as 1s or 1m");
        }
        limit
    });
    let headers =
        keys.headers.iter().map(|(name, value)| (name.to_ascii_lowercase(), value.clone()));
    let protocol = match keys.protocol.as_deref() {
        None | Some("http") => Protocol::Http,
        Some("https") => Protocol::Https,
        Some("h2c") => Protocol::H2c,
        Some(_) => {
            key.at("protocol").reject("expected `http`, `https`, or `h2c` for gRPC");
            Protocol::Http
        }
    };
    Target {
        service: service.into(),
        port: keys.port,
        protocol,
        redirect: keys
            .redirect
            .as_deref()
            .map(|url| (redirect_template(url, key), REDIRECT_STATUS)),
        users: keys.users.clone(),
        auth: keys.auth.clone(),
        ranges: keys.allow.clone(),
        rate_limit,
        max_body: keys.max_body.map(|bytes| bytes.0),
        response_headers: headers.collect(),
        compresses: keys.compress == Some(true),
        is_sticky: keys.sticky == Some(true),
        ..Target::default()
    }
}

/// The URL, followed by the request's path and query.
fn redirect_template(url: &str, key: &Key) -> String {
    let is_plain = rule::Url::parse(url).is_some() && !url.contains(['?', '#']);
    if !is_plain {
        key.at("redirect").reject("expected a URL such as https://shop.example.com, to which each request's path is appended");
    }
    format!("{}$request_uri", url.trim_end_matches('/'))
}
