//! The objects of routes: an Ingress for each, and a Service and a NetworkPolicy for each pod.

use crate::model::route::{Route, Tls};
use crate::model::{NetworkMode, Protocol};
use crate::object::{Metadata, compact};
use crate::planner::{Member, Planner};
use crate::{labels, names};
use base64::{Engine, engine::general_purpose::STANDARD};
use rkube_api::extensions::acme;
use rkube_api::ingress::{Annotations, CLASS, htpasswd, identity, nginx};
use serde_json::{Value, json};
use std::collections::BTreeSet;

impl Planner<'_> {
    /// The routes to a service, each with its port.
    pub fn routes_of(&self, member: &Member) -> Vec<(&Route, u16)> {
        let routes = self.model.routes.iter().filter(|route| route.target.service == member.name);
        let port = |route: &Route| route.target.port.unwrap_or_else(|| self.default_port(member));
        routes.map(|route| (route, port(route))).collect()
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
        let name = names::hashed(&format!("{} http", owner.object_name));
        let mut objects = Vec::new();
        let mut ports = BTreeSet::new();
        for member in members {
            for (route, port) in self.routes_of(member) {
                objects.extend(self.ingress(
                    route,
                    json!({"name": name, "port": {"number": port}}),
                    member,
                    metadata,
                ));
                ports.insert(port);
            }
        }
        if ports.is_empty() {
            return objects;
        }
        if owner.service.network_mode() == NetworkMode::None {
            owner.key.at("network_mode").reject("a service without a network cannot have a route");
        }
        let selector = json!({labels::SERVICE: owner.object_name});
        let named = ports.iter().map(|port| json!({"name": format!("tcp-{port}"), "port": port}));
        let service = json!({"selector": selector, "ports": Vec::from_iter(named)});
        let policy = json!({
            "podSelector": {"matchLabels": selector},
            "policyTypes": ["Ingress"],
            "ingress": [{"from": [identity::peer()], "ports": Vec::from_iter(ports.iter().map(|port| json!({"port": port})))}],
        });
        let specs = [("Service", service), ("NetworkPolicy", policy)];
        objects.splice(
            ..0,
            specs.map(|(kind, spec)| self.object(kind, &name, metadata, json!({"spec": spec}))),
        );
        objects
    }

    /// The Ingress of a route, and the Secret with its users. Their name does not depend on the service, so a route that
    /// moves keeps its precedence over other projects.
    fn ingress(
        &self,
        route: &Route,
        backend: Value,
        member: &Member,
        metadata: &Metadata,
    ) -> Vec<Value> {
        let Route { host, prefix, target, tls, redirects } = route;
        let name = if prefix.is_empty() && !host.is_empty() {
            host.clone()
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
        let mut options = Vec::new();
        if target.users.is_some() || target.realm.is_some() {
            let users = target.users.as_deref().unwrap_or_default();
            let secret = format!("users.{name}");
            let is_valid = |user: &String| {
                user.split_once(':').is_some_and(|(_, hash)| htpasswd::scheme(hash).is_some())
            };
            if users.is_empty() || !users.iter().all(is_valid) {
                member.key.at("labels").reject(format!("the users of {url} are invalid; use the output of `htpasswd -nB`, with `$$` for each `$`"));
            }
            let data = json!({"data": {"auth": STANDARD.encode(users.join("\n"))}});
            objects.push(self.object("Secret", &secret, &metadata, data));
            options.extend([("auth-type", "basic".into()), ("auth-secret", secret)]);
        }
        options.extend(target.realm.clone().map(|realm| ("auth-realm", realm)));
        options.extend(
            target.ranges.as_ref().map(|ranges| ("allowlist-source-range", ranges.join(","))),
        );
        options.extend(redirects.then(|| ("force-ssl-redirect", "true".into())));
        options.extend(target.is_https.then(|| ("backend-protocol", "HTTPS".into())));
        options.extend((!prefix.is_empty()).then(|| ("use-regex", "true".into())));
        if target.stripped.len() > 1 {
            options.extend([
                ("rewrite-target", "$1".into()),
                ("x-forwarded-prefix", target.stripped.clone()),
            ]);
        }
        metadata
            .annotations
            .extend(options.into_iter().map(|(key, value)| ([nginx::PREFIX, key].concat(), value)));

        let tls = if host.is_empty() { None } else { *tls };
        // Each host has its own certificate, so that one wrong DNS record does not affect the others.
        let secret = format!("tls.{host}");
        match tls {
            Some(Tls::Provided) if !acme::is_local(host) => member.key.at("labels").warn(format!(
                "{host} requests no public certificate; store yours in the Secret {secret}"
            )),
            Some(_) => metadata = metadata.annotation(acme::REQUEST, "true"),
            None => {}
        }
        let (kind, path) = path(route);
        let paths = json!([{"path": path, "pathType": kind, "backend": {"service": backend}}]);
        let spec = json!({
            "ingressClassName": CLASS,
            "rules": [compact(json!({"host": (!host.is_empty()).then_some(host), "http": {"paths": paths}}))],
            "tls": tls.map(|_| json!([{"hosts": [host], "secretName": secret}])),
        });
        let ingress = self.object("Ingress", &name, &metadata, json!({"spec": compact(spec)}));
        let warnings = Annotations::of_json(&ingress).unwrap_or_default().warnings().into_iter();
        let is_empty = target.ranges.as_ref().is_some_and(Vec::is_empty);
        for problem in warnings
            .map(|(_, text)| text)
            .chain(is_empty.then(|| "its list of addresses is empty".into()))
        {
            member.key.at("labels").reject(format!("the route {url} is invalid: {problem}"));
        }
        objects.push(ingress);
        objects
    }
}

/// The path's type and text. Only an expression matches a part of a segment. All expressions have the same operators,
/// because the longest one wins.
fn path(Route { prefix, target, .. }: &Route) -> (&'static str, String) {
    let Some(text) = prefix.strip_prefix('/') else { return ("Prefix", "/".into()) };
    let parts: [&str; 2] = text.split_at(target.stripped.len().saturating_sub(1)).into();
    let [removed, kept] = parts.map(|part| part.replace('.', r"\."));
    ("ImplementationSpecific", format!("/(?-i){removed}({kept}.*)"))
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
