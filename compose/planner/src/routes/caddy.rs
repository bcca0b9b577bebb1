//! Translates the labels of caddy-docker-proxy, in which each dot opens a block of a Caddyfile.

use super::caddy_site::{Directive, Site, header, upstream_url};
use super::messages::{
    NOT_PUBLIC, OWN_ACME, OWN_CONFIGURATION, OWN_TLS, SWARM_LABELS, UNTRANSLATED,
};
use super::mounted::Mounted;
use super::proxy::{Label, Labels, Proxy, Reach};
use super::router::{Router, set_server};
use super::rule;
use crate::Model;
use crate::model::route::{Dialect, Paths, Protocol, Target, Tls};
use rkube_api::extensions::acme::is_within;
use std::collections::BTreeMap;

/// Caddy runs `handle` before `reverse_proxy`, whatever their paths.
const HANDLE_PRIORITY: i64 = 1 << 16;
/// It runs `redir` before both.
const REDIRECT_PRIORITY: i64 = 1 << 17;
/// The domains for which Caddy uses its own CA.
const INTERNAL_DOMAINS: [&str; 3] = ["local", "internal", "home.arpa"];

pub fn translate<'a>(
    model: &mut Model,
    proxy: Option<&Proxy<'a>>,
    labels: &Labels<'a>,
) -> Vec<Router<'a>> {
    labels.for_swarm.iter().for_each(|label| label.key.warn(SWARM_LABELS));
    let labels = &labels.of_containers;
    proxy.into_iter().for_each(|proxy| check(model, proxy));
    // The sites of all services are merged, so one service's users guard another's paths.
    let mut sites = BTreeMap::<String, Site>::new();
    let mut routers = Vec::new();
    for label in labels {
        let directive = Directive::new(label, labels);
        let addresses = directive.ancestor(1).map(addresses).unwrap_or_default();
        let route = match directive.path[..] {
            ["caddy"] | ["caddy", "email"] => continue,
            ["caddy", "log", ..] => {
                label.key.warn("ignored: the built-in proxy has its own log");
                continue;
            }
            ["caddy", "acme_ca" | "acme_dns"]
            | ["caddy", "tls", "ca" | "dns" | "resolvers" | "propagation_delay", ..] => {
                label.key.warn(OWN_ACME);
                continue;
            }
            ["caddy", "tls", "protocols" | "ciphers" | "curves"] => {
                label.key.warn(OWN_TLS);
                continue;
            }
            ["caddy", "handle" | "handle_path"] if directive.children().next().is_some() => {
                continue;
            }
            _ if addresses.is_empty() => Err(UNTRANSLATED),
            // The route of the directive above has these.
            ["caddy", "reverse_proxy", _]
            | ["caddy", "handle" | "handle_path", "reverse_proxy", _]
                if directive.ancestor(directive.path.len() - 1).is_some() =>
            {
                continue;
            }
            ["caddy", "reverse_proxy"] | ["caddy", "handle" | "handle_path", "reverse_proxy"] => {
                reverse_proxy(model, &directive)
            }
            ["caddy", "redir"] => redirect(model, label),
            _ => {
                for (host, _) in addresses {
                    if sites.entry(host).or_default().set(&directive).is_none() {
                        label.key.reject(UNTRANSLATED);
                    }
                }
                continue;
            }
        };
        let Ok((prefix, priority, target)) =
            route.inspect_err(|problem| label.key.reject(*problem))
        else {
            continue;
        };
        for (host, tls) in addresses {
            let port = if tls.is_some() { 443 } else { 80 };
            if proxy.is_some_and(|proxy| proxy.reach(port) != Reach::Public) {
                label.key.reject(format!("the proxy's port is private, and {NOT_PUBLIC}"));
            }
            routers.push(Router {
                key: label.key.clone(),
                dialect: Dialect::Caddy,
                host,
                paths: Paths::starting_with(prefix.clone()),
                priority: priority + prefix.len() as i64,
                tls,
                target: Some(target.clone()),
            });
        }
    }
    for Router { host, tls, target, .. } in &mut routers {
        let site = sites.entry(host.clone()).or_default();
        if site.is_internal || INTERNAL_DOMAINS.iter().any(|domain| is_within(host, domain)) {
            *tls = tls.map(|_| Tls::Provided);
        }
        target.iter_mut().for_each(|target| site.apply(target));
    }
    routers
}

/// The prefix, the priority and the target of a route, or why there is none.
type Translated = Result<(String, i64, Target), &'static str>;

fn reverse_proxy(model: &Model, directive: &Directive) -> Translated {
    let label = directive.label;
    let is_handled = directive.path.len() > 2;
    let (matcher, upstream) = if is_handled {
        (directive.ancestor(2).map_or("", |handle| &handle.value), label.value.as_str())
    } else if label.value.starts_with(['/', '*']) {
        label.value.split_once(char::is_whitespace).unwrap_or_default()
    } else {
        ("", label.value.as_str())
    };
    let target = target(model, &label.service, upstream.trim())
        .filter(|target| model.services.contains_key(&target.service));
    let (prefix, mut target) = prefix(matcher).zip(target).ok_or(
        "expected `{{upstreams PORT}}` or `SERVICE:PORT` of this project, for all paths or for `/PREFIX*`",
    )?;
    if directive.path[1] == "handle_path" {
        target.stripped = prefix.trim_end_matches('/').into();
    }
    for child in directive.children().filter(|child| child.path.len() == directive.path.len() + 1) {
        if set_option(&mut target, &child).is_none() {
            child.label.key.reject(UNTRANSLATED);
        }
    }
    Ok((prefix, if is_handled { HANDLE_PRIORITY } else { 0 }, target))
}

/// Applies an option of `reverse_proxy`. `None` if it has no translation.
fn set_option(target: &mut Target, option: &Directive) -> Option<()> {
    let name = *option.path.last()?;
    // The built-in proxy streams every response, and sets this header.
    if name == "flush_interval" || name == "header_up" && sets_real_ip(&option.label.value) {
        return Some(());
    }
    let words = option.words()?;
    match (name, &words[..]) {
        ("lb_policy", ["cookie"]) => target.is_sticky = true,
        ("lb_policy", ["cookie", name]) => {
            target.is_sticky = true;
            target.options.insert("session-cookie-name", (*name).into());
        }
        ("header_up", words) => target.request_headers.extend([header(words)?]),
        ("header_down", words) => target.response_headers.extend([header(words)?]),
        _ => return None,
    }
    Some(())
}

fn sets_real_ip(value: &str) -> bool {
    let words = Vec::from_iter(value.split_whitespace());
    matches!(words[..], [name, "{remote_host}" | "{http.request.remote.host}"] if name.eq_ignore_ascii_case("x-real-ip"))
}

/// Translates `redir URL [STATUS]` for a whole site.
fn redirect(model: &Model, label: &Label) -> Translated {
    let words = Vec::from_iter(label.value.split_whitespace());
    let (url, status) = match words[..] {
        [url] | [url, "temporary"] => (url, 302),
        [url, "permanent"] => (url, 301),
        [url, status] => (url, status.parse().map_err(|_| UNTRANSLATED)?),
        _ => return Err(UNTRANSLATED),
    };
    let template = url.replace("{uri}", "${request_uri}").replace("{host}", "${host}");
    let has_other_placeholder = template.matches('{').count() > template.matches("${").count();
    if !url.contains("://") || url.contains('$') || has_other_placeholder {
        return Err(UNTRANSLATED);
    }
    // The label may be on the proxy, which is left out. Any service can own a route that forwards nothing.
    let owner = model.services.get_key_value(&label.service).or(model.services.first_key_value());
    let service = owner.ok_or(UNTRANSLATED)?.0.clone();
    Ok((
        String::new(),
        REDIRECT_PRIORITY,
        Target { service, redirect: Some((template, status)), ..Target::default() },
    ))
}

/// Rejects the proxy's own files and options, which may add a Caddyfile or select other labels.
fn check(model: &Model, proxy: &Proxy) {
    let Proxy { key, service } = proxy;
    let mounted = Mounted::of(model, proxy);
    for (key, _) in mounted.targets().filter(|(_, path)| path.ends_with("Caddyfile")) {
        key.reject(OWN_CONFIGURATION);
    }
    for name in service.environment.keys().filter(|name| name.starts_with("CADDY_DOCKER_")) {
        key.at("environment").at(name).reject(UNTRANSLATED);
    }
    if service.command.iter().flatten().any(|word| word.starts_with('-')) {
        key.at("command").reject(UNTRANSLATED);
    }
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
        path => rule::prefix(&path.strip_suffix('*')?.to_ascii_lowercase()),
    }
}

/// Parses `{{upstreams [SCHEME] [PORT]}}`, or the address of a service.
fn target(model: &Model, service: &str, upstream: &str) -> Option<Target> {
    let Some(template) = upstream.strip_prefix("{{") else {
        let mut target = Target::default();
        set_server(model, &mut target, &upstream_url(upstream))?;
        return Some(target);
    };
    let arguments = template.strip_suffix("}}")?.trim().strip_prefix("upstreams")?;
    let mut protocol = Protocol::Http;
    let mut port = None;
    for word in arguments.split_whitespace() {
        match word {
            "http" => protocol = Protocol::Http,
            "https" => protocol = Protocol::Https,
            "h2c" => protocol = Protocol::H2c,
            number => port = Some(number.parse().ok()?),
        }
    }
    let port = port.or(Some(if protocol == Protocol::Https { 443 } else { 80 }));
    Some(Target { service: service.into(), port, protocol, ..Target::default() })
}
