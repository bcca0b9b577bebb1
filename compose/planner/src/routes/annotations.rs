//! The annotations with which the built-in proxy implements a route.

use crate::model::route::{Protocol, Route, Target};
use crate::names;
use rkube_api::ingress::extensions::{self, Substitution};
use rkube_api::ingress::nginx;
use serde_json::json;
use std::collections::BTreeMap;

/// `secret` has the route's users, and `auth_url` is that of its forward authentication as the proxy reaches it.
pub fn of(
    route: &Route,
    secret: Option<&str>,
    auth_url: Option<String>,
) -> BTreeMap<String, String> {
    let target = &route.target;
    let mut options = forwarding(route);
    options.extend(access(target, secret, auth_url));
    options.extend(target.options.clone());
    let options = options.into_iter().map(|(name, value)| ([nginx::PREFIX, name].concat(), value));
    options.chain(own(target).into_iter().map(|(key, value)| (key.into(), value))).collect()
}

fn forwarding(Route { paths, target, redirects, .. }: &Route) -> BTreeMap<&'static str, String> {
    let mut options = BTreeMap::new();
    if *redirects {
        options.insert("force-ssl-redirect", "true".into());
    }
    if let Some((url, status)) = &target.redirect {
        options.insert("permanent-redirect", url.clone());
        options.insert("permanent-redirect-code", status.to_string());
    }
    match target.protocol {
        Protocol::Http => {}
        Protocol::Https => _ = options.insert("backend-protocol", "HTTPS".into()),
        Protocol::H2c => _ = options.insert("backend-protocol", "GRPC".into()),
    }
    if !paths.prefix.is_empty() {
        options.insert("use-regex", "true".into());
    }
    if target.stripped.len() > 1 {
        options.insert("x-forwarded-prefix", target.stripped.clone());
    }
    if let Some(bytes) = target.max_body {
        options.insert("proxy-body-size", bytes.to_string());
    }
    if target.is_sticky {
        options.insert("affinity", "cookie".into());
        // The services of one host must not overwrite each other's cookie.
        options.insert(
            "session-cookie-name",
            format!("rkube-{}", names::label_value(&target.service)),
        );
    }
    options
}

fn access(
    target: &Target,
    secret: Option<&str>,
    auth_url: Option<String>,
) -> BTreeMap<&'static str, String> {
    let mut options = BTreeMap::new();
    if let Some(secret) = secret {
        options.insert("auth-type", "basic".into());
        options.insert("auth-secret", secret.into());
    }
    if let Some(realm) = &target.realm {
        options.insert("auth-realm", realm.clone());
    }
    if let Some(url) = auth_url {
        options.insert("auth-url", url);
    }
    if let Some(auth) = target.auth.as_ref().filter(|auth| !auth.headers.is_empty()) {
        options.insert("auth-response-headers", auth.headers.join(","));
    }
    if let Some(ranges) = &target.ranges {
        options.insert("allowlist-source-range", ranges.join(","));
    }
    options
}

/// The changes of the path. Unlike `rewrite-target`, they apply to it as it was sent, so that `%2F` stays.
fn rewrites(target: &Target) -> Vec<Substitution> {
    let strip = Substitution {
        regex: format!("(?i)^{}", target.stripped.replace('.', r"\.")),
        replacement: String::new(),
        permanent: false,
    };
    let strip = (target.stripped.len() > 1).then_some(strip);
    strip.into_iter().chain(target.rewrites.iter().cloned()).collect()
}

/// The annotations of rkube.
fn own(target: &Target) -> Vec<(&'static str, String)> {
    let all = [
        (extensions::REQUEST_HEADERS, json!(target.request_headers)),
        (extensions::RESPONSE_HEADERS, json!(target.response_headers)),
        (extensions::REDIRECTS, json!(target.url_redirects)),
        (extensions::REWRITES, json!(rewrites(target))),
        (extensions::RATE_LIMIT, json!(target.rate_limit)),
        (extensions::COMPRESS, json!(target.compresses)),
        (extensions::FORWARD_AUTH, json!(target.auth.is_some())),
    ];
    let defaults = [json!({}), json!([]), json!(null), json!(false)];
    all.into_iter()
        .filter(|(_, value)| !defaults.contains(value))
        .map(|(key, value)| (key, value.to_string()))
        .collect()
}
