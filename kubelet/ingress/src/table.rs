//! The routing table: matches a request to an Ingress or route, and to a Service. Pure.

use crate::listeners::{self, Entry, Listeners, Socket, Target};
use crate::rules::AnnotatedRule;
use k8s_openapi::api::networking::v1::Ingress;
use rkube_api::extensions::acme;
use rkube_api::gateway::hostname::{ByHostname, Specificity};
use rkube_api::gateway::{self, Gateway, Kind, Objects};
use rkube_api::ingress::nginx::Options;
use rkube_api::ingress::{Path, Pattern, canonical, wildcard_of};
use rkube_net::services::Name;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// The Ingress routing table, by host and path.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Table {
    hosts: HashMap<String, Paths>,
    /// Keyed by the domain after `*.`. The wildcard matches one label.
    wildcards: HashMap<String, Paths>,
    any: Paths,
    /// The namespaces whose rules name each host.
    pub(crate) namespaces: ByHostname<BTreeSet<String>>,
    /// Under `rkube up`, the port on the user's machine for each port of the node.
    pub(crate) localhost_ports: BTreeMap<u16, u16>,
    /// The backends that routes reference by index.
    pub backends: Vec<Backend>,
    pub(crate) backend_indexes: HashMap<Backend, usize>,
    /// The Ingresses that routes reference by index.
    pub ingresses: Vec<Name>,
    /// The options from each Ingress's annotations.
    pub(crate) options: Vec<Arc<Options>>,
    pub(crate) annotated: Vec<AnnotatedRule>,
    /// The backend that an Ingress's `auth-url` may name, by the index of the Ingress.
    pub(crate) auth_backends: HashMap<usize, usize>,
    /// The Secrets that hold basic authentication users or client CAs.
    pub auth_secrets: BTreeSet<Name>,
    /// The Secret with each host's certificate. The empty host applies to all unlisted hosts.
    pub certificates: BTreeMap<String, Name>,
    /// The listeners of Gateways.
    pub listeners: BTreeMap<Socket, Listeners>,
    /// The Secrets with the listeners' certificates.
    pub listener_certificates: Vec<Name>,
    /// The routes that are attached to the listeners, each with its kind: `httproute/web`.
    routes: Vec<Name>,
    /// The hosts with automatic certificates.
    pub acme_hosts: HashMap<String, acme::Host>,
    /// For each socket that the proxy shares with a load balancer, the backend that gets the unknown hosts.
    pub(crate) fallbacks: BTreeMap<Socket, usize>,
}

/// A backend of an Ingress or a route.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Backend {
    /// A port of a Service.
    Service(Name, Port),
    /// A port of a Service with HTTP/2, even if its `appProtocol` does not specify that.
    Grpc(Name, Port),
    /// A port of a Service with HTTP/1.1 over TLS.
    Https(Name, Port),
    /// A port of a Service with HTTP/2 over TLS.
    Grpcs(Name, Port),
    /// A resource backend, which is not supported.
    Other,
}

impl Backend {
    /// The namespace of the Service.
    pub(crate) fn namespace(&self) -> Option<&String> {
        match self {
            Backend::Service(name, _)
            | Backend::Grpc(name, _)
            | Backend::Https(name, _)
            | Backend::Grpcs(name, _) => Some(&name.0),
            Backend::Other => None,
        }
    }
}

/// A Service port, as an Ingress references it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Port {
    Number(u16),
    Name(String),
}

/// Indexes into [`Table::backends`] and [`Table::ingresses`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// `None` if an annotation blocks the Ingress.
    pub backend: Option<usize>,
    /// The Ingress that owns the route.
    pub ingress: usize,
    /// The length of the rule's path in canonical form.
    pub path_len: usize,
    /// The index among the annotated rules; `None` if no annotation applies.
    pub annotated: Option<usize>,
}

/// The paths of one host.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Paths {
    exact: HashMap<String, Route>,
    below: HashMap<String, Route>,
    rest: Option<Route>,
    /// The rules that match as regular expressions, the longest first.
    patterns: Vec<(Pattern, Route)>,
    /// Whether the TLS handshake requests a client certificate.
    pub has_client_auth: bool,
}

impl Table {
    /// Adds the Gateways of our classes, and their routes.
    pub fn with_gateways(mut self, objects: &Objects) -> Self {
        let gateways = gateway::gateways(objects);
        self.listeners = listeners::by_socket(&gateways);
        self.listener_certificates =
            gateways.iter().flat_map(Gateway::certificates).cloned().collect();
        let is_accepted =
            |route: &&gateway::Route| route.parents.iter().any(|p| p.attachments.is_ok());
        for route in gateway::routes(objects, &gateways).iter().filter(is_accepted) {
            let entries = self.add_route(route);
            for parent in &route.parents {
                self.attach(&gateways[parent.gateway], parent, &entries);
                for host in
                    parent.attachments.iter().flatten().flat_map(|attachment| &attachment.hostnames)
                {
                    self.namespaces.entry(host).insert(route.object.namespace().into());
                }
            }
        }
        self
    }

    /// Passes the requests and connections for unknown hosts on a socket to the same port of a Service.
    pub fn add_fallback(&mut self, socket: Socket, service: Name) {
        let backend = self.backend_index(Backend::Service(service, Port::Number(socket.port)));
        self.fallbacks.insert(socket, backend);
    }

    /// The sockets that have routes or challenges, those of Ingresses first.
    pub fn sockets(&self, of_ingresses: &[Socket]) -> Vec<Socket> {
        let has_challenges = self.acme_hosts.values().any(|host| !host.responses.is_empty());
        let is_used =
            |socket: &&Socket| !self.ingresses.is_empty() || has_challenges && !socket.is_secure;
        let first = Vec::from_iter(of_ingresses.iter().filter(is_used));
        let others = self.listeners.keys().filter(|socket| !first.contains(socket));
        first.iter().copied().chain(others).copied().collect()
    }

    /// Whether an Ingress names a host or a wildcard.
    pub fn has_hosts(&self) -> bool {
        !self.hosts.is_empty() || !self.wildcards.is_empty()
    }

    /// Whether a socket has a fallback.
    pub(crate) fn shares(&self, socket: Socket) -> bool {
        self.fallbacks.contains_key(&socket)
    }

    /// Whether an Ingress, or a listener or a route on the socket, names a host or its wildcard.
    pub(crate) fn knows(&self, socket: Socket, host: &str) -> bool {
        self.specificity(host) > Specificity::Any
            || self.listeners.get(&socket).is_some_and(|listeners| listeners.knows(host))
    }

    /// The owner and the challenges of a host with an automatic certificate, which may be a wildcard.
    pub(crate) fn acme_host(&self, host: &str) -> Option<&acme::Host> {
        self.acme_hosts.get(host).or_else(|| self.acme_hosts.get(&wildcard_of(host)?))
    }

    fn add_route(&mut self, route: &gateway::Route) -> Vec<Entry> {
        let kind = route.object.kind;
        let (namespace, name) = route.object.name();
        let owner = self.ingresses.len() + self.routes.len();
        let is_grpc = kind == Kind::GRPCRoute;
        self.routes.push((namespace, format!("{}/{name}", kind.name().to_lowercase())));
        let backend = if is_grpc { Backend::Grpc } else { Backend::Service };
        let mut place = |service: &Result<(Name, u16), _>| {
            let (name, port) = service.as_ref().ok()?;
            Some(self.backend_index(backend(name.clone(), Port::Number(*port))))
        };
        let mut entries = Vec::new();
        for rule in &route.rules {
            let action = rule.action.clone().unwrap_or_default();
            let backends = action.backends.iter().map(|backend| place(&backend.service)).collect();
            let mirrors = action.mirrors.iter().map(|mirror| place(&mirror.service)).collect();
            let target = Arc::new(Target { action, backends, mirrors, owner, is_grpc });
            entries.extend(rule.matches.iter().map(|wanted| (wanted.clone(), target.clone())));
        }
        entries
    }

    fn attach(&mut self, gateway: &Gateway, parent: &gateway::Parent, entries: &[Entry]) {
        for attachment in parent.attachments.iter().flatten() {
            let listener = &gateway.listeners[attachment.listener];
            let socket = listeners::socket_of(gateway, listener);
            if let Some(listeners) = socket.and_then(|socket| self.listeners.get_mut(&socket)) {
                listeners.attach(&listener.hostname, &attachment.hostnames, entries);
            }
        }
    }

    /// The objects that have separate metrics: Ingresses, then routes.
    pub(crate) fn owners(&self) -> impl Iterator<Item = &Name> {
        self.ingresses.iter().chain(&self.routes)
    }

    pub(crate) fn backend_index(&mut self, backend: Backend) -> usize {
        *self.backend_indexes.entry(backend).or_insert_with_key(|backend| {
            self.backends.push(backend.clone());
            self.backends.len() - 1
        })
    }

    pub(crate) fn add_certificates(&mut self, ingress: &Ingress, namespace: &str) {
        for tls in ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten()) {
            let Some(secret) = tls.secret_name.as_ref().filter(|name| !name.is_empty()) else {
                continue;
            };
            let hosts = tls.hosts.as_deref().filter(|hosts| !hosts.is_empty());
            for host in hosts.unwrap_or(&[String::new()]) {
                let secret = || (namespace.to_owned(), secret.clone());
                self.certificates.entry(host.clone()).or_insert_with(secret);
            }
        }
    }

    pub(crate) fn paths(&mut self, host: &str) -> &mut Paths {
        match host.strip_prefix("*.") {
            _ if host.is_empty() => &mut self.any,
            Some(domain) => self.wildcards.entry(domain.to_owned()).or_default(),
            None => self.hosts.entry(host.to_owned()).or_default(),
        }
    }

    /// Finds the route of the most specific host that has one for the path. The longest path wins, and exact matches
    /// take precedence. `host` must be lower case.
    pub fn find(&self, host: &str, path: &str) -> Option<(Specificity, Route)> {
        let path = canonical(path);
        let near = self.matching_hosts(host);
        let by_path =
            near.clone().filter_map(|(specificity, paths)| Some((specificity, paths.find(&path)?)));
        let defaults = near.filter_map(|(specificity, paths)| Some((specificity, paths.rest?)));
        by_path.chain(defaults).find(|(specificity, route)| {
            *specificity > Specificity::Any || !self.is_foreign(host, route.ingress)
        })
    }

    /// Whether only other namespaces than that of an Ingress or a route name a host. Its rules without a host then get none
    /// of these requests.
    pub(crate) fn is_foreign(&self, host: &str, owner: usize) -> bool {
        let (namespace, _) =
            self.ingresses.get(owner).unwrap_or_else(|| &self.routes[owner - self.ingresses.len()]);
        let closest = self.namespaces.matching(host).next();
        closest.is_some_and(|(specificity, namespaces)| {
            specificity > Specificity::Any && !namespaces.contains(namespace)
        })
    }

    /// How specifically the Ingresses match a host.
    pub(crate) fn specificity(&self, host: &str) -> Specificity {
        self.matching_hosts(host).next().map_or(Specificity::Any, |(specificity, _)| specificity)
    }

    /// Whether a rule lists the host by its exact name.
    pub(crate) fn lists_host(&self, host: &str) -> bool {
        self.hosts.contains_key(host)
    }

    /// Whether `spec.tls` of an Ingress covers a host. A certificate without hosts counts only for its own namespace.
    pub(crate) fn has_certificate(&self, host: &str, namespace: &str) -> bool {
        self.certificates.contains_key(host)
            || wildcard_of(host).is_some_and(|wildcard| self.certificates.contains_key(&wildcard))
            || self.certificates.get("").is_some_and(|(within, _)| within == namespace)
    }

    /// Whether the TLS handshake for a host requests a client certificate.
    pub(crate) fn has_client_auth(&self, host: &str) -> bool {
        self.matching_hosts(host).any(|(_, paths)| paths.has_client_auth)
    }

    fn matching_hosts(&self, host: &str) -> impl Iterator<Item = (Specificity, &Paths)> + Clone {
        let exact = self.hosts.get(host).map(|paths| (Specificity::Exact, paths));
        let wildcard = host.split_once('.').and_then(|(_, domain)| {
            Some((Specificity::Wildcard(domain.len()), self.wildcards.get(domain)?))
        });
        [exact, wildcard, Some((Specificity::Any, &self.any))].into_iter().flatten()
    }
}

impl Paths {
    /// Adds a rule, unless its path already has one.
    pub fn add(&mut self, path: Path, route: Route) {
        match path {
            Path::Exact(path) => self.exact.entry(path).or_insert(route),
            Path::Below(path) => self.below.entry(path).or_insert(route),
            Path::Rest => self.rest.get_or_insert(route),
        };
    }

    pub fn add_pattern(&mut self, pattern: Pattern, route: Route) {
        let at = self.patterns.partition_point(|(other, _)| other.rule_len >= pattern.rule_len);
        self.patterns.insert(at, (pattern, route));
    }

    fn find(&self, path: &str) -> Option<Route> {
        let literal = self.longest_match(path);
        let literal_len = literal.map(|route| route.path_len);
        let mut longer =
            self.patterns.iter().take_while(|(pattern, _)| Some(pattern.rule_len) > literal_len);
        let matching = |(pattern, route): &(Pattern, Route)| {
            Some(Route { path_len: pattern.matched_prefix(path)?, ..*route })
        };
        longer.find_map(matching).or(literal)
    }

    fn longest_match(&self, path: &str) -> Option<Route> {
        if let Some(route) = self.exact.get(path) {
            return Some(*route);
        }
        let mut above = path.trim_end_matches('/');
        loop {
            match (self.below.get(above), above.rfind('/')) {
                (Some(route), _) => return Some(*route),
                (None, _) if above.is_empty() => return None,
                (None, end) => above = &above[..end.unwrap_or(0)],
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn ingress(name: &str, spec: &Value) -> Ingress {
        let created = format!("2026-01-01T00:00:0{}Z", name.len());
        let metadata = json!({"namespace": "shop", "name": name, "creationTimestamp": created});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
    }

    fn to(service: &str) -> Value {
        json!({"service": {"name": service, "port": {"number": 80}}})
    }

    /// A rule with paths as `=/exact` or `/prefix`, each with its Service.
    fn rule(host: &str, paths: &[(&str, &str)]) -> Value {
        let path = |(path, service): &(&str, &str)| {
            let kind = if path.starts_with('=') { "Exact" } else { "Prefix" };
            json!({"path": path.trim_start_matches('='), "pathType": kind, "backend": to(service)})
        };
        let paths: Vec<Value> = paths.iter().map(path).collect();
        match host {
            "" => json!({"http": {"paths": paths}}),
            host => json!({"host": host, "http": {"paths": paths}}),
        }
    }

    /// The Service that a request reaches.
    fn reached<'a>(table: &'a Table, host: &str, path: &str) -> &'a str {
        let route = table.find(host, path);
        match route.map(|(_, route)| route.backend.map(|backend| &table.backends[backend])) {
            Some(Some(Backend::Service((_, name), _))) => name,
            Some(None) => "blocked",
            _ => "",
        }
    }

    /// Covers the path type examples in the Kubernetes documentation, and cases derived from them.
    #[test]
    fn paths_match_by_segment_and_longest_wins() {
        let paths = [
            ("/", "root"),
            ("/aaa/bb", "bb"),
            ("/foo/", "foo"),
            ("=/foo", "exact"),
            ("=/bar/", "slash"),
        ];
        let table = Table::new([&ingress("i", &json!({"rules": [rule("h", &paths)]}))]);
        for (path, service) in [
            ("/", "root"),
            ("/aaa/bbb", "root"),
            ("/aaa/bb", "bb"),
            ("/aaa/bb/", "bb"),
            ("/aaa/bb/c/d", "bb"),
            ("/foo", "exact"),
            ("/foo/", "foo"),
            ("/foo/x", "foo"),
            ("/food", "root"),
            ("/bar", "root"),
            ("/bar/", "slash"),
            ("/foo/../aaa/bb", "bb"),
            ("/aaa%2Fbb", "bb"),
            ("*", "root"),
        ] {
            assert_eq!(reached(&table, "h", path), service, "{path}");
        }
        assert_eq!(reached(&table, "other", "/"), "");
    }

    #[test]
    fn most_specific_host_wins() {
        let rules = json!({"rules": [
            rule("a.example", &[("/", "exact")]),
            rule("*.example", &[("/", "wildcard")]),
            rule("b.example", &[("/only", "b")]),
            rule("", &[("/health", "any")]),
        ], "defaultBackend": to("rest")});
        let table = Table::new([&ingress("i", &rules)]);
        for (host, path, service) in [
            ("a.example", "/health", "exact"),
            ("c.example", "/", "wildcard"),
            ("b.example", "/only/x", "b"),
            ("b.example", "/x", "wildcard"),
            ("c.d.example", "/health", "any"),
            ("c.d.example", "/", "rest"),
            ("example", "/", "rest"),
            ("", "/", "rest"),
        ] {
            assert_eq!(reached(&table, host, path), service, "{host}{path}");
        }
    }

    /// An Ingress with one rule and these annotations of ingress-nginx.
    fn annotated(name: &str, rule: &Value, annotations: &[(&str, &str)]) -> Ingress {
        let mut ingress = ingress(name, &json!({"rules": [rule]}));
        let entry = |(name, value): &(&str, &str)| {
            (format!("nginx.ingress.kubernetes.io/{name}"), (*value).to_owned())
        };
        ingress.metadata.annotations = Some(annotations.iter().map(entry).collect());
        ingress
    }

    #[test]
    fn requests_for_a_blocked_ingress_do_not_reach_another_one() {
        let open = [("/", "root"), ("/admin/public/x", "public")];
        let open = annotated("i", &rule("h", &open), &[("proxy-body-size", "1m")]);
        let auth = ("auth-type", "basic");
        let regex = ("use-regex", "true");
        let prefix = "Prefix";
        let specific = "ImplementationSpecific";
        for (kind, path, annotations, blocked, served) in [
            (prefix, "/admin", &[auth][..], &["/admin", "/x/../admin/y"][..], &["/admins"][..]),
            (specific, "/admin", &[auth], &["/admin.php", "/Admin"], &["/", "/admin/public/x"]),
            (specific, "/admin(/|$)(.*)", &[auth, regex], &["/admin", "/ADMIN/x"], &["/admins"]),
            (prefix, "/a|/b", &[auth, regex], &["/a", "/b/c"], &["/c/b"]),
            (specific, "/(?!open).*", &[auth, regex], &["/x", "/"], &["/admin/public/x"]),
            (prefix, "/admin", &[("auth-tls-secret", "other/ca")], &["/", "/admin/public/x"], &[]),
        ] {
            let mut rule = rule("h", &[(path, "admin")]);
            rule["http"]["paths"][0]["pathType"] = kind.into();
            let table = Table::new([&open, &annotated("ii", &rule, annotations)]);
            for request in blocked {
                assert_eq!(reached(&table, "h", request), "blocked", "{path}: {request}");
            }
            for request in served {
                let service = reached(&table, "h", request);
                assert!(["root", "public"].contains(&service), "{path}: {request}: {service}");
            }
            assert_eq!(reached(&table, "other", "/admin"), "");
        }
    }

    #[test]
    fn longest_rule_wins_whether_regex_or_not() {
        let plain = annotated("i", &rule("h", &[("/", "root"), ("/shop/images/big", "big")]), &[]);
        let paths = [("/shop(/|$)(.*)", "shop"), ("/shop/[a-z]+/cart$", "cart")];
        let regex = annotated("ii", &rule("h", &paths), &[("use-regex", "true")]);
        let range = [("allowlist-source-range", "192.0.2.0/24")];
        let guarded = annotated("iii", &rule("h", &[("/admin", "admin")]), &range);
        let canary =
            annotated("iiii", &rule("h", &[("/admin/x", "canary")]), &[("canary", "true")]);
        let table = Table::new([&plain, &regex, &guarded, &canary]);
        for (path, service) in [
            ("/Shop/x", "shop"),
            ("/shops", "root"),
            ("/shop/ann/cart", "cart"),
            ("/shop/images/big/1", "big"),
            ("/ADMIN.php", "admin"),
            ("/admin/x", "admin"),
        ] {
            assert_eq!(reached(&table, "h", path), service, "{path}");
        }
    }

    #[test]
    fn an_older_canary_does_not_take_the_path_of_a_blocked_ingress() {
        let canary = annotated("i", &rule("h", &[("/", "canary")]), &[("canary", "true")]);
        let main = annotated("ii", &rule("h", &[("/", "main")]), &[("auth-snippet", "x")]);
        assert_eq!(reached(&Table::new([&canary, &main]), "h", "/"), "blocked");
    }

    #[test]
    fn ingresses_of_one_host_are_merged_and_the_older_one_wins() {
        let tls =
            |secret: &str| json!([{"hosts": ["h"], "secretName": secret}, {"secretName": "d"}]);
        let old = json!({"rules": [rule("h", &[("/a", "old")])], "tls": tls("old")});
        let new = json!({"rules": [rule("h", &[("/a", "new"), ("/b", "new")])], "tls": tls("new")});
        let old = ingress("i", &old);
        let new = ingress("ii", &new);
        let table = Table::new([&new, &old]);
        assert_eq!((reached(&table, "h", "/a"), reached(&table, "h", "/b")), ("old", "new"));
        assert_eq!(table, Table::new([&old, &new]), "whatever the order");
        let secret = |name: &str| ("shop".to_owned(), name.to_owned());
        let wanted = [("".to_owned(), secret("d")), ("h".to_owned(), secret("old"))];
        assert_eq!(table.certificates, BTreeMap::from(wanted));
        assert_eq!(table.ingresses, [secret("i"), secret("ii")]);
    }
}
