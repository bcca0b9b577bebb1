//! Translates the labels of Traefik 2 and 3.

use super::traefik_middlewares::{Middleware, items};
use super::traefik_options::{EntryPoint, Options};
use super::{Label, NOT_PUBLIC, Proxy, Reach, Router, UNTRANSLATED, rule};
use crate::Model;
use crate::model::route::{Dialect, Protocol, Target, Tls};
use crate::report::Key;
use rkube_api::ingress::is_true;
use rkube_api::regexp;
use std::collections::BTreeMap;

/// Ends a chain of middlewares that contains itself.
const MAX_MIDDLEWARES: usize = 64;
/// The maximum size of a compiled expression.
const MAX_REGEX_BYTES: usize = 64 << 10;

/// The labels of a router, a service or a middleware, by the rest of their names in lower case.
type Fields<'l, 'a> = BTreeMap<String, &'l Label<'a>>;
type Definitions<'l, 'a> = BTreeMap<String, Fields<'l, 'a>>;

struct Labels<'l, 'a> {
    model: &'l Model,
    options: Options,
    routers: Definitions<'l, 'a>,
    services: Definitions<'l, 'a>,
    middlewares: Definitions<'l, 'a>,
}

fn find<'d, 'l, 'a>(
    definitions: &'d Definitions<'l, 'a>,
    name: &str,
    user: &Key,
) -> Option<&'d Fields<'l, 'a>> {
    let found = definitions.get(&name.trim_end_matches("@docker").to_ascii_lowercase());
    if found.is_none() {
        user.reject(format!("no label of this project defines {name:?}; copy its definition here"));
    }
    found
}

pub fn translate<'a>(
    model: &Model,
    proxy: Option<&Proxy<'a>>,
    labels: &[Label<'a>],
) -> Vec<Router<'a>> {
    let (routers, services, middlewares) = Default::default();
    let mut parsed = Labels {
        model,
        options: proxy.map_or_else(Options::assumed, Options::of),
        routers,
        services,
        middlewares,
    };
    for of_service in labels.chunk_by(|a, b| a.service == b.service) {
        let service =
            model.services.get(&of_service[0].service).or(proxy.map(|proxy| &proxy.service));
        let has_label = |(name, value): &(String, String)| {
            service.is_some_and(|s| s.labels.get(name) == Some(value))
        };
        let enable =
            of_service.iter().find(|label| label.name.eq_ignore_ascii_case("traefik.enable"));
        match enable.map(|label| is_true(&label.value)) {
            Some(false) => {}
            None if !parsed.options.exposes_by_default => {
                of_service[0].key.warn("ignored: the service lacks traefik.enable=true")
            }
            _ if !parsed.options.constraint.iter().all(has_label) => {
                of_service[0].key.warn("ignored: the proxy's constraint excludes the service")
            }
            _ => of_service.iter().for_each(|label| parsed.add(label)),
        }
    }
    parsed.routers.values().filter_map(|fields| parsed.router(fields)).flatten().collect()
}

impl<'l, 'a> Labels<'l, 'a> {
    fn add(&mut self, label: &'l Label<'a>) {
        let path = label.name.to_ascii_lowercase();
        let (definitions, name, field) = match Vec::from_iter(path.splitn(5, '.'))[1..] {
            ["http", "routers", name, field] => (&mut self.routers, name, field),
            ["http", "services", name, field] => (&mut self.services, name, field),
            ["http", "middlewares", name, field] => (&mut self.middlewares, name, field),
            ["tcp" | "udp", ..] => {
                return label.key.reject("the built-in proxy routes only HTTP; publish the port with `ports`, and remove the label");
            }
            ["enable" | "constraint-label"] | ["docker", "network"] => return,
            _ if self.options.constraint.as_ref().is_some_and(|(name, _)| *name == label.name) => {
                return;
            }
            _ => return label.key.reject(UNTRANSLATED),
        };
        let fields = definitions.entry(name.into()).or_default();
        let may_repeat = path.starts_with("traefik.http.middlewares.");
        let is_shared = !may_repeat && fields.values().any(|other| other.service != label.service);
        if fields.insert(field.into(), label).is_some_and(|other| other.value != label.value)
            || is_shared
        {
            label.key.reject(format!("{name:?} is defined twice; rename one"));
        }
    }

    /// A router for each entry point and each alternative of the rule.
    fn router(&self, fields: &Fields<'l, 'a>) -> Option<Vec<Router<'a>>> {
        let rule = fields.get("rule").or(fields.values().next())?;
        let service = fields.get("service").map(|label| label.value.as_str());
        if service.is_some_and(|name| name.ends_with("@internal") && name != "noop@internal") {
            rule.key.warn("ignored: Traefik's own pages do not exist; use `rkubectl console`");
            return None;
        }
        let mut priority = rule.value.len() as i64;
        let mut tls = None;
        let mut middlewares = "";
        for (field, Label { key, value, .. }) in fields {
            match (field.as_str(), value.parse()) {
                ("rule" | "service" | "entrypoints", _) | ("priority", Ok(0)) => {}
                ("priority", Ok(number)) => priority = number,
                ("middlewares", _) => middlewares = value,
                ("tls", _) => tls = (value.is_empty() || is_true(value)).then_some(Tls::Provided),
                ("tls.certresolver", _) => {
                    tls = Some(if value.is_empty() { Tls::Provided } else { Tls::Automatic })
                }
                _ if field.starts_with("tls.domains") => {
                    key.warn("ignored: each host gets its own certificate");
                    tls.get_or_insert(Tls::Provided);
                }
                _ => key.reject(UNTRANSLATED),
            }
        }
        let Some(matches) = rule::parse(&rule.value) else {
            rule.key.reject("expected a rule of `Host` and `PathPrefix` with plain names and paths, `&&` and `||`");
            return None;
        };
        let backend = self.backend(rule, service);
        let mut routers = Vec::new();
        let entries = self.entry_points(fields.get("entrypoints").copied(), &rule.key);
        for entry in &entries {
            let tls = tls.or(entry.tls);
            let is_unused = tls.is_none() && (entry.redirects || entry.is_for_https);
            if is_unused {
                continue;
            }
            for (host, prefix) in matches.iter().cloned() {
                let mut router = Router {
                    key: rule.key.clone(),
                    dialect: Dialect::Traefik,
                    host,
                    prefix,
                    priority,
                    tls,
                    target: Some(backend.clone()),
                };
                self.apply(&format!("{},{middlewares}", entry.middlewares), &mut router);
                let is_on_proxy =
                    |target: &Target| !self.model.services.contains_key(&target.service);
                if router.target.as_ref().is_some_and(is_on_proxy)
                    && self.redirect_all(&mut router).is_none()
                {
                    rule.key.reject(
                        "the route leads to the proxy itself, which is left out; remove it",
                    );
                }
                routers.push(router);
            }
        }
        if routers.is_empty() && entries.iter().all(|entry| !entry.redirects) {
            rule.key.warn("ignored: no published port of the proxy leads to this route");
        }
        Some(routers)
    }

    /// Turns a router without a container into the redirect of its `redirectregex`. `None` unless that moves a whole host.
    fn redirect_all(&self, router: &mut Router) -> Option<()> {
        let substitution = router.target.as_ref()?.url_redirects.first()?;
        let regex = regexp::compile(&substitution.regex, MAX_REGEX_BYTES).ok()?;
        let scheme = if router.tls.is_some() { "https" } else { "http" };
        let base_for = |path: &str| {
            let url = format!("{scheme}://{}{path}", router.host);
            let moved = regex.replace_all(&url, &substitution.replacement);
            Some(moved.strip_suffix(path)?.to_owned())
                .filter(|base| moved != url && rule::Url::parse(base).is_some())
        };
        let base =
            base_for("/").filter(|base| Some(base) == base_for("/any/path?query").as_ref())?;
        let status = if substitution.permanent { 308 } else { 307 };
        let redirect = Some((format!("{base}$request_uri"), status));
        // Any service can own a route that forwards nothing.
        let service = self.model.services.keys().next()?.clone();
        router.target = Some(Target { service, redirect, ..Target::default() });
        Some(())
    }

    /// The public entry points among those that a label names, or among the default ones.
    fn entry_points(&self, label: Option<&Label>, router: &Key) -> Vec<&EntryPoint> {
        let entry_points = &self.options.entry_points;
        let has_defaults = entry_points.values().any(|entry| entry.is_default);
        let defaults = entry_points.values().filter(|entry| entry.is_default || !has_defaults);
        let mut found = match label {
            None => Vec::from_iter(defaults.map(Some)),
            Some(label) => items(&label.value)
                .map(|name| entry_points.get(&name.to_ascii_lowercase()))
                .collect(),
        };
        let is_private =
            found.iter().any(|entry| entry.is_none_or(|entry| entry.reach == Reach::Restricted));
        found.retain(|entry| entry.is_some_and(|entry| entry.reach == Reach::Public));
        if found.is_empty() && is_private {
            label
                .map_or(router, |label| &label.key)
                .reject(format!("the entry point is unknown or private, and {NOT_PUBLIC}"));
        }
        found.into_iter().flatten().collect()
    }

    /// The named service, or else the only one of the rule's container.
    fn backend(&self, rule: &Label, name: Option<&str>) -> Target {
        let of_container = self
            .services
            .values()
            .filter(|fields| fields.values().any(|label| label.service == rule.service));
        let candidates = match name {
            Some("noop@internal") => return Target::default(),
            Some(name) => Vec::from_iter(find(&self.services, name, &rule.key)),
            None => of_container.collect(),
        };
        if candidates.len() > 1 {
            rule.key.reject(
                "the container has several services; name one in the router's label `service`",
            );
        }
        let mut target = Target { service: rule.service.clone(), ..Target::default() };
        for (field, Label { key, service, value, .. }) in candidates.into_iter().flatten() {
            target.service.clone_from(service);
            match (
                field.strip_prefix("loadbalancer.").unwrap_or_default(),
                value.as_str(),
                value.parse(),
            ) {
                ("server.port", _, Ok(port @ 1..)) => target.port = Some(port),
                ("server.port", ..) => key.reject("expected a port between 1 and 65535"),
                ("server.scheme", "http", _) => target.protocol = Protocol::Http,
                ("server.scheme", "https", _) => target.protocol = Protocol::Https,
                ("server.scheme", "h2c", _) => target.protocol = Protocol::H2c,
                ("passhostheader", ..) if is_true(value) => {}
                (field, ..)
                    if field
                        .strip_prefix("sticky")
                        .is_some_and(|rest| set_cookie(&mut target, rest, value)) => {}
                (field, ..) if field.starts_with("healthcheck.") => {
                    key.warn("ignored: the service's `healthcheck` applies")
                }
                _ => key.reject(UNTRANSLATED),
            }
        }
        target
    }

    /// Applies a list of middlewares.
    fn apply(&self, names: &str, router: &mut Router) {
        let mut pending = Vec::from_iter(items(names).rev());
        for _ in 0..MAX_MIDDLEWARES {
            let Some(name) = pending.pop() else { return };
            let Some(fields) = find(&self.middlewares, &name, &router.key) else { continue };
            for mut middleware in Middleware::all(fields) {
                pending.extend(items(middleware.take_chain()).rev());
                middleware.apply(router);
            }
        }
        router.key.reject("the router has too many middlewares, or a chain contains itself");
    }
}

/// Applies a field below `loadbalancer.sticky`. Returns false if it has no translation.
fn set_cookie(target: &mut Target, field: &str, value: &str) -> bool {
    let option = match field {
        "" | ".cookie" => {
            target.is_sticky |= value.is_empty() || is_true(value);
            return true;
        }
        // The cookie always has this attribute.
        ".cookie.httponly" => None,
        ".cookie.name" => Some("session-cookie-name"),
        ".cookie.path" => Some("session-cookie-path"),
        ".cookie.domain" => Some("session-cookie-domain"),
        ".cookie.secure" => Some("session-cookie-secure"),
        ".cookie.samesite" => Some("session-cookie-samesite"),
        // For Traefik, zero is a cookie of the session.
        ".cookie.maxage" => (value != "0").then_some("session-cookie-max-age"),
        _ => return false,
    };
    target.is_sticky = true;
    target.options.extend(option.map(|option| (option, value.into())));
    true
}
