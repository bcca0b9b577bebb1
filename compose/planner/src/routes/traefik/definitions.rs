//! Groups Traefik's dynamic configuration into routers, services and middlewares.

use super::options::{LabelProvider, OWN_TRANSPORT, VERSION_1};
use crate::report::Key;
use crate::routes::messages::{OWN_TLS, UNTRANSLATED};
use crate::routes::proxy::Label;
use rkube_api::ingress::is_true;
use std::collections::BTreeMap;

/// What a definition belongs to. A name without `@` refers to one with the same origin.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    Labels,
    Files,
}

/// The identity of a definition.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub origin: Origin,
    /// In lower case.
    text: String,
}

/// The labels of a definition, by the rest of their names in lower case.
pub type Fields<'l, 'a> = BTreeMap<String, &'l Label<'a>>;

/// The definitions of one kind.
#[derive(Default)]
pub struct Table<'l, 'a>(pub BTreeMap<Name, Fields<'l, 'a>>);

/// The routers and the services of one protocol.
#[derive(Default)]
pub struct Section<'l, 'a> {
    pub routers: Table<'l, 'a>,
    pub services: Table<'l, 'a>,
}

#[derive(Default)]
pub struct Definitions<'l, 'a> {
    pub http: Section<'l, 'a>,
    pub tcp: Section<'l, 'a>,
    pub udp: Section<'l, 'a>,
    pub middlewares: Table<'l, 'a>,
    pub tls_options: Table<'l, 'a>,
}

impl<'l, 'a> Table<'l, 'a> {
    /// Resolves a reference such as `auth` or `auth@file`, or rejects its user.
    pub fn find(
        &self,
        reference: &str,
        origin: Origin,
        user: &Key,
    ) -> Option<(&Name, &Fields<'l, 'a>)> {
        let (text, origin) = match reference.rsplit_once('@') {
            Some((text, "docker" | "swarm")) => (text, Origin::Labels),
            Some((text, "file")) => (text, Origin::Files),
            _ => (reference, origin),
        };
        let found = self.0.get_key_value(&Name { origin, text: text.to_ascii_lowercase() });
        if found.is_none() {
            user.reject(match origin {
                Origin::Labels => format!("no label of this project defines {reference:?}; copy its definition here"),
                Origin::Files => format!("no file of a proxy in this project defines {reference:?}; define it in labels, without `@file`"),
            });
        }
        found
    }

    /// Adds a field. With `may_repeat`, several services can have equal definitions.
    fn insert(&mut self, name: Name, field: &str, label: &'l Label<'a>, may_repeat: bool) {
        let fields = self.0.entry(name.clone()).or_default();
        let is_shared = !may_repeat && fields.values().any(|other| other.service != label.service);
        let earlier = fields.insert(field.into(), label);
        if is_shared || earlier.is_some_and(|earlier| earlier.value != label.value) {
            label.key.reject(format!("{:?} is defined twice; rename one", name.text));
        }
    }
}

impl<'l, 'a> Section<'l, 'a> {
    /// The service that a router names, or else the only one of its container, if that has any.
    pub fn service_of(
        &self,
        router: &Name,
        fields: &Fields<'l, 'a>,
        rule: &Label,
    ) -> Option<&Fields<'l, 'a>> {
        if let Some(label) = fields.get("service") {
            let (name, service) = self.services.find(&label.value, router.origin, &rule.key)?;
            let has_server = service.keys().any(|field| field.starts_with("loadbalancer.servers["));
            if name.origin == Origin::Files && !has_server {
                label.key.reject("the service lacks `loadBalancer.servers`");
            }
            return Some(service);
        }
        if router.origin == Origin::Files {
            rule.key.reject("the router lacks `service`");
            return None;
        }
        let is_of_container =
            |fields: &&Fields| fields.values().any(|label| label.service == rule.service);
        let mut candidates = self.services.0.values().filter(is_of_container);
        let first = candidates.next();
        if candidates.next().is_some() {
            rule.key.reject(
                "the container has several services; name one in the router's label `service`",
            );
        }
        first
    }
}

impl<'l, 'a> Definitions<'l, 'a> {
    /// Adds the labels of one service, if the provider exposes it. `all` includes those that are not Traefik's.
    pub fn add_service(
        &mut self,
        labels: &'l [Label<'a>],
        all: &BTreeMap<String, String>,
        provider: &LabelProvider,
    ) {
        let constraint = provider.constraint.as_ref();
        let meets_constraint = constraint.is_none_or(|(name, value)| all.get(name) == Some(value));
        let enable = labels.iter().find(|label| label.name.eq_ignore_ascii_case("traefik.enable"));
        match enable.map(|label| is_true(&label.value)) {
            Some(false) => {}
            None if !provider.exposes_by_default => {
                labels[0].key.warn("ignored: the service lacks traefik.enable=true")
            }
            _ if !meets_constraint => {
                labels[0].key.warn("ignored: the proxy's constraint excludes the service")
            }
            _ => {
                let is_constraint =
                    |label: &&Label| constraint.is_some_and(|(name, _)| *name == label.name);
                for label in labels.iter().filter(|label| !is_constraint(label)) {
                    self.add(label, Origin::Labels);
                }
            }
        }
    }

    pub fn add(&mut self, label: &'l Label<'a>, origin: Origin) {
        let path = label.name.to_ascii_lowercase();
        let words = Vec::from_iter(path.splitn(5, '.'));
        let (table, name, field) = match words[1..] {
            ["http", "routers", name, field] => (&mut self.http.routers, name, field),
            ["http", "services", name, field] => (&mut self.http.services, name, field),
            ["http", "middlewares", name, field] => (&mut self.middlewares, name, field),
            ["tcp", "routers", name, field] => (&mut self.tcp.routers, name, field),
            ["tcp", "services", name, field] => (&mut self.tcp.services, name, field),
            ["udp", "routers", name, field] => (&mut self.udp.routers, name, field),
            ["udp", "services", name, field] => (&mut self.udp.services, name, field),
            ["tls", "options", name, field] if origin == Origin::Files => {
                check_tls_option(field, &label.key);
                (&mut self.tls_options, name, field)
            }
            ref other => return check_other(other, label, origin),
        };
        let may_repeat = origin == Origin::Labels && words[2] == "middlewares";
        table.insert(Name { origin, text: name.into() }, field, label, may_repeat);
    }
}

/// Rejects client certificates, whichever hosts they apply to.
fn check_tls_option(field: &str, key: &Key) {
    match field {
        "minversion"
        | "maxversion"
        | "ciphersuites"
        | "curvepreferences"
        | "snistrict"
        | "alpnprotocols"
        | "preferserverciphersuites"
        | "disablesessiontickets" => key.warn(OWN_TLS),
        _ => key.reject(UNTRANSLATED),
    }
}

/// Reports a label that is no field of a definition.
fn check_other(words: &[&str], Label { key, value, .. }: &Label, origin: Origin) {
    match words {
        ["enable" | "constraint-label"] | ["docker" | "swarm", "network" | "lbswarm"] => {}
        // The section is empty.
        [_] | [_, _] if origin == Origin::Files && value.is_empty() => {}
        ["tls", list, ..] if list.starts_with("certificates") || *list == "stores" => {
            key.warn("ignored: the built-in proxy obtains certificates, or reads them from Secrets")
        }
        ["http", "serverstransports", _, field]
            if *field == "insecureskipverify" || field.starts_with("forwardingtimeouts.") =>
        {
            key.warn(OWN_TRANSPORT)
        }
        ["frontend", ..] | [_, "frontend", ..] => key.reject(VERSION_1),
        // They publish nothing without a frontend.
        ["port" | "protocol" | "weight" | "backend", ..] => {
            key.warn("ignored: only Traefik 1 reads this label")
        }
        _ => key.reject(UNTRANSLATED),
    }
}
