//! Translates the labels of caddy-docker-proxy, in which each dot opens a block of a Caddyfile.

use super::{Label, NOT_PUBLIC, Proxy, Reach, Router, UNTRANSLATED, rule};
use crate::Model;
use crate::model::route::{Target, Tls};
use std::collections::BTreeMap;

/// Caddy runs `handle` before `reverse_proxy`, whatever their paths.
const HANDLE_PRIORITY: i64 = 1 << 16;

pub fn translate<'a>(
    model: &Model,
    proxy: Option<&Proxy<'a>>,
    labels: &[Label<'a>],
) -> Vec<Router<'a>> {
    proxy.into_iter().for_each(check);
    // The sites of all services are merged, so one service's users guard another's paths.
    let mut routers = Vec::new();
    let mut users = BTreeMap::<String, Vec<String>>::new();
    let mut private = Vec::new();
    for label in labels {
        let parts = Vec::from_iter(label.name.split('.'));
        let ancestor = |depth: usize| {
            labels.iter().find(|other| {
                other.service == label.service && other.name == parts[..depth].join(".")
            })
        };
        let sites = ancestor(1).map(addresses).unwrap_or_default();
        let hosts = sites.iter().map(|(host, _)| host.clone());
        let path = Vec::from_iter(parts.iter().map(|part| directive(part)));
        let mut route = None;
        match path[..] {
            ["caddy"] | ["caddy", "email"] => {}
            ["caddy", "handle" | "handle_path"]
                if labels.iter().any(|inner| {
                    inner.service == label.service
                        && inner.name.starts_with(&format!("{}.", label.name))
                }) => {}
            ["caddy", "encode" | "log", ..] => {
                label.key.warn("ignored: the built-in proxy does not compress, and has its own log")
            }
            _ if sites.is_empty() => label.key.reject(UNTRANSLATED),
            ["caddy", "tls"] if label.value == "internal" => private.extend(hosts),
            ["caddy", "tls"] if label.value.contains('@') => {}
            ["caddy", "basic_auth" | "basicauth"]
                if ["", "*", "/*"].contains(&label.value.as_str()) =>
            {
                hosts.for_each(|host| _ = users.entry(host).or_default());
            }
            ["caddy", "basic_auth" | "basicauth", user] => {
                hosts.for_each(|host| {
                    users.entry(host).or_default().push(format!("{user}:{}", label.value))
                });
            }
            ["caddy", "reverse_proxy"] => {
                route = Some((label.value.split_at(label.value.find("{{").unwrap_or(0)), 0))
            }
            ["caddy", "handle" | "handle_path", "reverse_proxy"] => {
                route = Some((
                    (ancestor(2).map_or("", |handle| &handle.value), &label.value),
                    HANDLE_PRIORITY,
                ));
            }
            _ => label.key.reject(UNTRANSLATED),
        }
        let Some(((matcher, upstream), priority)) = route else { continue };
        let target = target(&label.service, upstream)
            .filter(|target| model.services.contains_key(&target.service));
        let Some((prefix, mut target)) = prefix(matcher).zip(target) else {
            label.key.reject(
                "expected `{{upstreams PORT}}` of a service, for all paths or for `/PREFIX*`",
            );
            continue;
        };
        if path[1] == "handle_path" {
            target.stripped = prefix.trim_end_matches('/').into();
        }
        for (host, tls) in sites {
            if proxy.is_some_and(|proxy| {
                proxy.reach(if tls.is_some() { 443 } else { 80 }) != Reach::Public
            }) {
                label.key.reject(format!("the proxy's port is private, and {NOT_PUBLIC}"));
            }
            let key = label.key.clone();
            let priority = priority + prefix.len() as i64;
            routers.push(Router {
                key,
                host,
                prefix: prefix.clone(),
                priority,
                tls,
                target: Some(target.clone()),
            });
        }
    }
    for Router { host, tls, target, .. } in &mut routers {
        *tls = tls.map(|tls| if private.contains(host) { Tls::Provided } else { tls });
        target.iter_mut().for_each(|target| target.users = users.get(host).cloned());
    }
    routers
}

/// Rejects the proxy's own options, which may add a Caddyfile or select other labels.
fn check(Proxy { key, service }: &Proxy) {
    for name in service.environment.keys().filter(|name| name.starts_with("CADDY_DOCKER_")) {
        key.at("environment").at(name).reject(UNTRANSLATED);
    }
    if service.command.iter().flatten().any(|word| word.starts_with('-')) {
        key.at("command").reject(UNTRANSLATED);
    }
}

/// Removes the numbers that order and distinguish directives, as in `1_handle_2`.
fn directive(part: &str) -> &str {
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    let part =
        part.split_once('_').filter(|(order, _)| is_number(order)).map_or(part, |(_, rest)| rest);
    part.rsplit_once('_').filter(|(_, suffix)| is_number(suffix)).map_or(part, |(rest, _)| rest)
}

fn addresses(site: &Label) -> Vec<(String, Option<Tls>)> {
    let address = |text: &str| match text.strip_prefix("http://").or(text.strip_suffix(":80")) {
        Some(host) => Some((rule::host(host)?, None)),
        None => Some((
            rule::host(text.trim_start_matches("https://").trim_end_matches(":443"))?,
            Some(Tls::Automatic),
        )),
    };
    let parsed: Option<_> =
        site.value.split(',').flat_map(str::split_whitespace).map(address).collect();
    if parsed.is_none() {
        site.key
            .reject("expected host names, without wildcards, paths or other ports than 80 and 443");
    }
    parsed.unwrap_or_default()
}

fn prefix(matcher: &str) -> Option<String> {
    match matcher.trim() {
        "" | "*" => Some(String::new()),
        path => rule::prefix(path.strip_suffix('*')?),
    }
}

/// Parses `{{upstreams [SCHEME] [PORT]}}`.
fn target(service: &str, template: &str) -> Option<Target> {
    let arguments =
        template.strip_prefix("{{")?.strip_suffix("}}")?.trim().strip_prefix("upstreams")?;
    let mut is_https = false;
    let mut port = None;
    for word in arguments.split_whitespace() {
        match word {
            "http" | "https" => is_https = word == "https",
            number => port = Some(number.parse().ok()?),
        }
    }
    let port = port.or(Some(if is_https { 443 } else { 80 }));
    Some(Target { service: service.into(), port, is_https, ..Target::default() })
}
