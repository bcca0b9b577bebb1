//! Translates Traefik's HTTP routers.

use super::backend;
use super::definitions::{Definitions, Fields, Name, Origin};
use super::middlewares::{Middleware, items};
use super::options::{EntryPoint, OWN_CERTIFICATES, Options, is_enabled};
use crate::Model;
use crate::model::route::{Dialect, Target, Tls};
use crate::report::Key;
use crate::routes::messages::{NOT_PUBLIC, UNTRANSLATED};
use crate::routes::mounted::Mounted;
use crate::routes::proxy::{Label, Reach};
use crate::routes::router::Router;
use crate::routes::rule::{self, Match};
use rkube_api::regexp;
use std::net::IpAddr;

/// Ends a chain of middlewares that contains itself.
const MAX_MIDDLEWARES: usize = 64;
/// The maximum size of a compiled expression.
const MAX_REGEX_BYTES: usize = 64 << 10;
/// The service that only responds with an error.
const NO_SERVICE: &str = "noop@internal";

pub const TO_PROXY: &str = "the route leads to the proxy itself, which is left out; remove it";
const OWN_PAGES: &str = "ignored: Traefik's own pages do not exist; use `rkubectl console`";

pub struct HttpRouters<'r, 'l, 'a> {
    pub model: &'r Model,
    pub options: &'r Options<'a>,
    pub definitions: &'r Definitions<'l, 'a>,
    /// `None` if the proxy is in another project.
    pub mounted: Option<&'r Mounted<'a>>,
}

/// The fields of a router besides its rule, its service and its entry points.
struct RouterSettings<'l> {
    priority: i64,
    tls: Option<Tls>,
    middlewares: &'l str,
}

impl<'l, 'a> HttpRouters<'_, 'l, 'a> {
    pub fn translate(&self) -> Vec<Router<'a>> {
        let routers = self.definitions.http.routers.0.iter();
        routers.filter_map(|(name, fields)| self.router(name, fields)).flatten().collect()
    }

    /// A router for each entry point and each alternative of the rule.
    fn router(&self, name: &Name, fields: &Fields<'l, 'a>) -> Option<Vec<Router<'a>>> {
        let first = fields.get("rule").or(fields.values().next())?;
        let service = fields.get("service").map_or("", |label| label.value.as_str());
        if service.ends_with("@internal") && service != NO_SERVICE {
            first.key.warn(OWN_PAGES);
            return None;
        }
        let Some(&rule) = fields.get("rule") else {
            match fields.get("middlewares") {
                // Its name may be misspelled, so that a guard is missing from another router.
                Some(label) => label.key.reject("the router has middlewares, but no rule"),
                None => first.key.warn("ignored: a router without a rule is not published"),
            }
            return None;
        };
        let settings = self.settings(name, fields, rule);
        let matches = matches(rule)?;
        let backend = if service == NO_SERVICE {
            Target::default()
        } else {
            backend::target(self.model, rule, self.definitions.http.service_of(name, fields, rule))?
        };
        let entries = self.entry_points(fields.get("entrypoints").copied(), &rule.key);
        let is_used = |entry: &&&EntryPoint| {
            settings.tls.or(entry.tls).is_some() || !(entry.redirects || entry.is_for_https)
        };
        let used = Vec::from_iter(entries.iter().filter(is_used));
        if used.is_empty() && entries.iter().all(|entry| !entry.redirects) {
            rule.key.warn("ignored: no published port of the proxy leads to this route");
        }
        let mut routers = Vec::new();
        for entry in used {
            for Match { host, paths } in matches.iter().cloned() {
                let mut router = Router {
                    key: rule.key.clone(),
                    dialect: Dialect::Traefik,
                    host,
                    paths,
                    priority: settings.priority,
                    tls: settings.tls.or(entry.tls),
                    target: Some(backend.clone()),
                };
                let middlewares = format!("{},{}", entry.middlewares, settings.middlewares);
                self.apply(&middlewares, name.origin, &mut router);
                routers.extend(self.without_proxy(router));
            }
        }
        Some(routers)
    }

    fn settings(&self, name: &Name, fields: &Fields<'l, 'a>, rule: &Label) -> RouterSettings<'l> {
        let mut priority = rule.value.len() as i64;
        let mut tls = None;
        let mut middlewares = "";
        for (field, Label { key, value, .. }) in fields {
            match (field.as_str(), value.parse()) {
                ("rule" | "rulesyntax" | "service" | "entrypoints", _) | ("priority", Ok(0)) => {}
                ("priority", Ok(number)) => priority = number,
                ("middlewares", _) => middlewares = value,
                ("tls", _) => tls = is_enabled(value).then_some(Tls::Provided),
                ("tls.certresolver", _) => {
                    tls = Some(if value.is_empty() { Tls::Provided } else { Tls::Automatic })
                }
                // Options that the project defines have no client certificates, or are rejected.
                ("tls.options", _) => {
                    if value != "default" {
                        self.definitions.tls_options.find(value, name.origin, key);
                    }
                    tls.get_or_insert(Tls::Provided);
                }
                _ if field.starts_with("tls.domains") => {
                    key.warn(OWN_CERTIFICATES);
                    tls.get_or_insert(Tls::Provided);
                }
                _ if field.starts_with("observability.") => {}
                _ => key.reject(UNTRANSLATED),
            }
        }
        RouterSettings { priority, tls, middlewares }
    }

    /// What remains of a router whose target may be no service of the project.
    fn without_proxy(&self, mut router: Router<'a>) -> Option<Router<'a>> {
        let Some(target) = &router.target else { return Some(router) };
        if self.model.services.contains_key(&target.service) {
            return Some(router);
        }
        // A route for only some paths of a host may be there to block them.
        let is_whole_host = !router.host.is_empty() && router.paths.prefix.is_empty();
        let is_dashboard = target.port.is_some() && target.url_redirects.is_empty();
        if is_whole_host && is_dashboard {
            router.key.warn(OWN_PAGES);
            return None;
        }
        if self.redirect_all(&mut router).is_none() {
            router.key.reject(TO_PROXY);
        }
        Some(router)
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

    /// Applies a list of middlewares.
    fn apply(&self, names: &str, origin: Origin, router: &mut Router) {
        let mut pending = Vec::from_iter(items(names).rev().map(|name| (name, origin)));
        for _ in 0..MAX_MIDDLEWARES {
            let Some((reference, origin)) = pending.pop() else { return };
            let found = self.definitions.middlewares.find(&reference, origin, &router.key);
            let Some((name, fields)) = found else { continue };
            for mut middleware in Middleware::all(fields) {
                let chain = items(middleware.take_chain()).rev();
                pending.extend(chain.map(|member| (member, name.origin)));
                middleware.apply(router, self.mounted);
            }
        }
        router.key.reject("the router has too many middlewares, or a chain contains itself");
    }
}

/// The alternatives of a rule that an Ingress can have. `None` after a rejection.
fn matches(rule: &Label) -> Option<Vec<Match>> {
    let Some(mut matches) = rule::parse(&rule.value) else {
        rule.key.reject(
            "expected a rule of `Host`, `Path` and `PathPrefix` with plain names and paths, `&&` and `||`; for a wildcard, use `x-rkube`",
        );
        return None;
    };
    for by_address in matches.extract_if(.., |found| found.host.parse::<IpAddr>().is_ok()) {
        rule.key.warn(format!("ignored: a route needs a host name, not {}", by_address.host));
    }
    Some(matches)
}
