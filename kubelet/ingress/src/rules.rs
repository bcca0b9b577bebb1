//! Builds a [`Table`] from the rules and annotations of Ingresses. Does no I/O.

use crate::table::{Backend, Port, Route, Table};
use k8s_openapi::api::networking::v1::{Ingress, IngressBackend};
use rkube_api::ingress::annotations::Scope;
use rkube_api::ingress::nginx::{BackendProtocol, Options};
use rkube_api::ingress::{
    Annotations, Path, Pattern, Rule, annotation, by_precedence, is_canary, name_of, rules,
};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// A rule that annotations apply to: those of its Ingress, of a canary, or of another Ingress of its host.
#[derive(Clone, Debug, PartialEq)]
pub struct AnnotatedRule {
    /// The path as the Ingress specifies it.
    pub path: String,
    /// The path, if it is a regular expression.
    pub pattern: Option<Pattern>,
    /// The Ingresses, by index, whose requirements for client certificates apply.
    pub client_auth: Vec<usize>,
    /// The canary route, which receives a share of the requests.
    pub canary: Option<Route>,
}

/// The cross-Ingress state needed to build each Ingress's rules.
#[derive(Default)]
struct Builder<'a> {
    table: Table,
    blocked: Vec<bool>,
    /// The oldest canary for each host and path.
    canaries: HashMap<(&'a str, Path), (usize, &'a IngressBackend)>,
    client_auth: HashMap<&'a str, Vec<usize>>,
    /// Hosts with a regular expression, for which ingress-nginx treats all paths as expressions.
    regex_hosts: HashSet<&'a str>,
    taken: HashSet<(&'a str, Path)>,
}

impl Table {
    /// Builds the table for the Ingresses that are to be served. Of two rules for one path, the older one applies.
    pub fn new<'a>(ingresses: impl IntoIterator<Item = &'a Ingress>) -> Self {
        let ingresses = by_precedence(ingresses);
        let mut builder = Builder::default();
        let defaults = Arc::new(Options::default());
        for ingress in &ingresses {
            builder.add_ingress(ingress, &defaults);
        }
        for (index, ingress) in ingresses.iter().enumerate().filter(|(_, i)| !is_canary(i)) {
            let mut rules = rules(ingress);
            if builder.table.options[index].redirects.app_root.is_some() {
                let root =
                    |rule: &Rule<'a>| Rule { path: Path::Exact("/".into()), source: None, ..*rule };
                rules.extend(rules.iter().map(root).collect::<Vec<_>>());
            }
            for rule in rules {
                builder.add_rule(ingress, index, rule);
            }
        }
        builder.table
    }
}

impl<'a> Builder<'a> {
    fn add_ingress(&mut self, ingress: &'a Ingress, defaults: &Arc<Options>) {
        let name = name_of(ingress);
        let index = self.table.ingresses.len();
        let Annotations { options, blocked, .. } = Annotations::of(ingress);
        self.table.add_certificates(ingress, &name.0);
        let uses_regex =
            ["use-regex", "rewrite-target"].iter().any(|name| annotation(ingress, name).is_some());
        for host in hosts(ingress) {
            self.table.namespaces.entry(host).insert(name.0.clone());
            if uses_regex {
                self.regex_hosts.insert(host);
            }
            if blocked == Some(Scope::Hosts) {
                let route = Route { backend: None, ingress: index, path_len: 0, annotated: None };
                self.table.paths(host).add_pattern(Pattern::any(usize::MAX), route);
            } else if options.client_auth.is_enabled() {
                self.client_auth.entry(host).or_default().push(index);
                self.table.paths(host).has_client_auth = true;
            }
        }
        if is_canary(ingress) {
            for rule in rules(ingress) {
                self.canaries.entry((rule.host, rule.path)).or_insert((index, rule.backend));
            }
        }
        if let Some(url) = &options.access.external.url
            && let Some(service) = url.service()
        {
            let backend = if url.is_secure { Backend::Https } else { Backend::Service };
            let backend = self.table.backend_index(backend(service, Port::Number(url.port)));
            self.table.auth_backends.insert(index, backend);
        }
        let secrets = options.secrets().map(|secret| (name.0.clone(), secret.to_owned()));
        self.table.auth_secrets.extend(secrets);
        self.table.options.push(if options == **defaults {
            defaults.clone()
        } else {
            options.into()
        });
        self.table.ingresses.push(name);
        self.blocked.push(blocked.is_some());
    }

    fn add_rule(&mut self, ingress: &'a Ingress, index: usize, rule: Rule<'a>) {
        let key = (rule.host, rule.path.clone());
        if !self.taken.insert(key.clone()) {
            return;
        }
        let options = self.table.options[index].clone();
        let is_blocked = self.blocked[index];
        let path = rule.source.map_or("/", |source| source.path.as_deref().unwrap_or("/"));
        let is_regex = rule.source.is_some() && options.is_regex(path);
        // The original controller may match more requests than the path type does here. Those requests must not
        // reach the application through another Ingress of the host, without access control.
        let is_widened = rule.source.is_some_and(|source| {
            (is_blocked || options.access.restricts())
                && (source.path_type == "ImplementationSpecific"
                    || self.regex_hosts.contains(rule.host))
        });
        let fallback = || is_blocked.then(|| Pattern::any(path.trim_end_matches('/').len()));
        let pattern =
            (is_regex || is_widened).then(|| Pattern::new(path).or_else(fallback)).flatten();

        let mut route = self.route(index, rule.backend, &options);
        route.path_len = rule.path.as_str().len();
        let canary = self.canaries.get(&key).copied();
        let canary = canary.map(|(canary, backend)| self.route(canary, backend, &options));
        let mut client_auth = self.client_auth.get(rule.host).cloned().unwrap_or_default();
        // The default backend also serves hosts that the Ingress does not list.
        if options.client_auth.is_enabled() && !client_auth.contains(&index) {
            client_auth.push(index);
        }
        let has_options = ingress.metadata.annotations.is_some() && *options != Options::default();
        if has_options || canary.is_some() || !client_auth.is_empty() {
            route.annotated = Some(self.table.annotated.len());
            let pattern = if is_regex { pattern.clone() } else { None };
            let rule = AnnotatedRule { path: path.to_owned(), pattern, client_auth, canary };
            self.table.annotated.push(rule);
        }
        let paths = self.table.paths(rule.host);
        if let Some(pattern) = pattern {
            paths.add_pattern(pattern, route);
        }
        if !is_regex {
            paths.add(rule.path, route);
        }
    }

    /// The route to a backend of an Ingress, with the protocol in `options`.
    fn route(&mut self, ingress: usize, backend: &IngressBackend, options: &Options) -> Route {
        let backend = table_backend(backend, &self.table.ingresses[ingress].0, options);
        let backend = (!self.blocked[ingress]).then(|| self.table.backend_index(backend));
        Route { backend, ingress, path_len: 0, annotated: None }
    }
}

/// The hosts of an Ingress's rules. An empty host matches all hosts.
fn hosts(ingress: &Ingress) -> HashSet<&str> {
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    let hosts: HashSet<&str> = rules.map(|rule| rule.host.as_deref().unwrap_or("")).collect();
    if hosts.is_empty() { HashSet::from([""]) } else { hosts }
}

fn table_backend(backend: &IngressBackend, namespace: &str, options: &Options) -> Backend {
    let Some(service) = &backend.service else { return Backend::Other };
    let port = service.port.as_ref();
    let number = port.and_then(|port| port.number).and_then(|number| number.try_into().ok());
    let port = match number {
        Some(number) => Port::Number(number),
        None => Port::Name(port.and_then(|port| port.name.clone()).unwrap_or_default()),
    };
    let backend = match options.backend_protocol {
        None => Backend::Service,
        Some(BackendProtocol::Https) => Backend::Https,
        Some(BackendProtocol::Grpc) => Backend::Grpc,
        Some(BackendProtocol::Grpcs) => Backend::Grpcs,
    };
    backend((namespace.to_owned(), service.name.clone()), port)
}
