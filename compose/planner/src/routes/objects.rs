//! The objects of routes: an Ingress for each, and a Service and a NetworkPolicy for each pod.

use super::annotations;
use super::rule::Url;
use crate::model::route::{Dialect, Paths, Route, Tls};
use crate::model::{Auth, NetworkMode, Protocol};
use crate::object::{Metadata, compact};
use crate::planner::{Member, Planner};
use crate::report::Key;
use crate::{labels, names};
use base64::{Engine, engine::general_purpose::STANDARD};
use rkube_api::extensions::acme;
use rkube_api::ingress::{Annotations, CLASS, htpasswd, identity};
use rkube_api::object::text;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The backend's port in an Ingress that redirects all requests. An Ingress cannot be without one.
const UNUSED_PORT: u16 = 80;

impl Planner<'_> {
    /// The routes that forward requests to a service, each with its port.
    pub fn routes_of(&self, member: &Member) -> Vec<(&Route, u16)> {
        let routes =
            self.model.routes.iter().filter(|route| {
                route.target.service == member.name && route.target.redirect.is_none()
            });
        let port = |route: &Route| route.target.port.unwrap_or_else(|| self.default_port(member));
        routes.map(|route| (route, port(route))).collect()
    }

    /// See [`Plan::exact_paths`](crate::Plan::exact_paths).
    pub fn exact_paths(&self) -> Vec<(String, String)> {
        let exact = self.model.routes.iter().filter(|route| route.paths.is_exact);
        exact.map(|route| (route.host.clone(), route.paths.prefix.clone())).collect()
    }

    fn default_port(&self, member: &Member) -> u16 {
        if let Some(port) = lowest_port(member) {
            return port;
        }
        if self.inputs.images.contains_key(member.name) {
            member.key.reject("the port of its route is unknown; declare it with `expose`");
        } else {
            member.key.warn("without its image, the port of its route is taken to be 80; declare it with `expose`");
        }
        80
    }

    /// The objects with which the proxy reaches the services of a pod.
    pub fn routing_objects(&self, members: &[Member], metadata: &Metadata) -> Vec<Value> {
        let owner = &members[0];
        let name = self.routing_name(owner.name);
        let mut ports = BTreeSet::new();
        let mut ingresses = Vec::new();
        for member in members {
            let forwarding = self.routes_of(member);
            ports.extend(forwarding.iter().map(|(_, port)| *port));
            ports.extend(self.auth_ports(member.name));
            ports.extend(member.service.extension.route.port);
            let redirecting = self.model.routes.iter().filter(|route| {
                route.target.service == member.name && route.target.redirect.is_some()
            });
            for (route, port) in
                forwarding.into_iter().chain(redirecting.map(|route| (route, UNUSED_PORT)))
            {
                let backend = json!({"name": name, "port": {"number": port}});
                ingresses.extend(self.ingress(route, &backend, member, metadata));
            }
        }
        if ports.is_empty() {
            return ingresses;
        }
        if owner.service.network_mode() == NetworkMode::None {
            owner.key.at("network_mode").reject("a service without a network cannot have a route");
        }
        let selector = json!({labels::SERVICE: owner.object_name});
        let service = json!({"selector": selector, "ports": service_ports(&ports)});
        let policy = json!({
            "podSelector": {"matchLabels": selector},
            "policyTypes": ["Ingress"],
            "ingress": [{"from": [identity::peer()], "ports": Vec::from_iter(ports.iter().map(|port| json!({"port": port})))}],
        });
        let specs = [("Service", service), ("NetworkPolicy", policy)];
        let objects =
            specs.map(|(kind, spec)| self.object(kind, &name, metadata, json!({"spec": spec})));
        objects.into_iter().chain(ingresses).collect()
    }

    /// The name of the Service through which the proxy reaches a service.
    fn routing_name(&self, service: &str) -> String {
        names::hashed(&format!("{} http", self.service_names[self.model.pod_owner(service)]))
    }

    /// The ports at which routes use a service for forward authentication.
    fn auth_ports(&self, service: &str) -> Vec<u16> {
        let urls = self
            .model
            .routes
            .iter()
            .filter_map(|route| Url::parse(&route.target.auth.as_ref()?.url));
        urls.filter(|url| self.model.service_at(url.host) == Some(service))
            .map(|url| url.port)
            .collect()
    }

    /// The URL of forward authentication as the proxy reaches it, which is on no network of the project.
    fn auth_url(&self, auth: &Auth, key: &Key) -> String {
        let Some(Url { scheme, host, port, rest }) = Url::parse(&auth.url) else {
            key.reject(format!("expected a URL for authentication, such as http://auth:9091/verify, but found {:?}", auth.url));
            return auth.url.clone();
        };
        match self.model.service_at(host) {
            Some(service) => format!(
                "{scheme}://{}.{}.svc:{port}{rest}",
                self.routing_name(service),
                self.namespace
            ),
            None if host.contains(['.', ':']) => auth.url.clone(),
            None => {
                key.reject(format!(
                    "the authentication service {host:?} is not in this project; use its public URL"
                ));
                auth.url.clone()
            }
        }
    }

    /// The Ingress of a route, and the Secret with its users. Their name does not depend on the service, so a route that
    /// moves keeps its precedence over other projects.
    fn ingress(
        &self,
        route: &Route,
        backend: &Value,
        member: &Member,
        metadata: &Metadata,
    ) -> Vec<Value> {
        let Route { dialect, host, paths: Paths { prefix, is_exact }, target, tls, .. } = route;
        let key = member.key.at(dialect.key());
        let is_whole_host = prefix.is_empty() && !host.is_empty() && !host.starts_with('*');
        let name = if is_whole_host {
            host.clone()
        } else if *is_exact {
            names::hashed(&format!("path {host}{prefix}"))
        } else {
            names::hashed(&format!("route {host}{prefix}"))
        };
        let url = format!(
            "{}://{}{prefix}",
            if tls.is_some() { "https" } else { "http" },
            if host.is_empty() { "*" } else { host }
        );
        let mut metadata = metadata.clone().annotation(labels::URL, &url);
        let mut objects = Vec::new();
        let users_secret =
            (target.users.is_some() || target.realm.is_some()).then(|| format!("users.{name}"));
        if let Some(secret) = &users_secret {
            let users = target.users.as_deref().unwrap_or_default();
            let is_valid = |user: &String| {
                user.split_once(':').is_some_and(|(_, hash)| htpasswd::scheme(hash).is_some())
            };
            if users.is_empty() || !users.iter().all(is_valid) {
                key.reject(format!("the users of {url} are invalid; use the output of `htpasswd -nB`, with `$$` for each `$`"));
            }
            let data = json!({"data": {"auth": STANDARD.encode(users.join("\n"))}});
            objects.push(self.object("Secret", secret, &metadata, data));
        }
        let auth_url = target.auth.as_ref().map(|auth| self.auth_url(auth, &key));
        metadata.annotations.extend(annotations::of(route, users_secret.as_deref(), auth_url));

        let tls = if host.is_empty() { None } else { *tls };
        // Each host has its own certificate, so that one wrong DNS record does not affect the others.
        let secret = match host.strip_prefix("*.") {
            Some(domain) => format!("tls-wildcard.{domain}"),
            None => format!("tls.{host}"),
        };
        match tls {
            Some(Tls::Provided) if !acme::is_local(host) => {
                key.warn(format!(
                    "{host} requests no public certificate; store yours in the Secret {secret}"
                ));
            }
            Some(_) => metadata = metadata.annotation(acme::REQUEST, "true"),
            None => {}
        }
        let paths = paths(route).into_iter().map(
            |(kind, path)| json!({"path": path, "pathType": kind, "backend": {"service": backend}}),
        );
        let spec = json!({
            "ingressClassName": CLASS,
            "rules": [compact(json!({"host": (!host.is_empty()).then_some(host), "http": {"paths": Vec::from_iter(paths)}}))],
            "tls": tls.map(|_| json!([{"hosts": [host], "secretName": secret}])),
        });
        let ingress = self.object("Ingress", &name, &metadata, json!({"spec": compact(spec)}));
        let warnings = Annotations::of_json(&ingress).unwrap_or_default().warnings().into_iter();
        let is_empty = target.ranges.as_ref().is_some_and(Vec::is_empty);
        for problem in warnings
            .map(|(_, text)| text)
            .chain(is_empty.then(|| "its list of addresses is empty".into()))
        {
            key.reject(format!("the route {url} is invalid: {problem}"));
        }
        objects.push(ingress);
        objects
    }
}

/// The ports of a Service.
pub(crate) fn service_ports(ports: &BTreeSet<u16>) -> Vec<Value> {
    ports.iter().map(|port| json!({"name": format!("tcp-{port}"), "port": port})).collect()
}

/// The type and the text of each path. Only an expression matches a part of a segment. The longest expression wins, so all
/// have operators of the same length, and that of an exact path has one more.
fn paths(Route { dialect, paths, target, .. }: &Route) -> Vec<(&'static str, String)> {
    let Some(text) = paths.prefix.strip_prefix('/') else { return vec![("Prefix", "/".into())] };
    let parts: [&str; 2] = text.split_at(target.stripped.len().saturating_sub(1)).into();
    let [removed, kept] = parts.map(|part| part.replace('.', r"\."));
    let flags = if *dialect == Dialect::Traefik { "(?-i)" } else { "(?is)" };
    let ends: &[&str] = match dialect {
        _ if paths.is_exact => &["$"],
        Dialect::Extension => &["/", "$"],
        Dialect::Traefik | Dialect::Caddy => &[""],
    };
    ends.iter()
        .map(|end| ("ImplementationSpecific", format!("/{flags}{removed}({kept}{end}.*)")))
        .collect()
}

/// Whether a planned Ingress is for only the path of its URL.
pub fn has_exact_path(ingress: &Value) -> bool {
    text(&ingress["spec"]["rules"][0]["http"]["paths"][0]["path"]).ends_with("$.*)")
}

fn lowest_port(Member { service, image, .. }: &Member) -> Option<u16> {
    let exposed =
        service.expose.iter().chain(image.exposed_ports.iter().flat_map(|ports| ports.keys()));
    let exposed = exposed
        .filter(|port| !port.ends_with("/udp"))
        .filter_map(|port| port.split(['-', '/']).next()?.parse().ok());
    let published = service.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
    exposed.chain(published.map(|port| port.target)).min()
}
