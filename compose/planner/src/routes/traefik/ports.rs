//! Translates TCP and UDP routers. One that forwards all of a port is the same as a published port of its service.

use super::backend::INVALID_PORT;
use super::definitions::{Fields, Name, Section};
use super::middlewares::items;
use super::options::Options;
use super::routers::TO_PROXY;
use crate::Model;
use crate::model::{NetworkMode, Port, Protocol};
use crate::routes::messages::UNTRANSLATED;
use crate::routes::proxy::{Label, Proxy, Reach};
use crate::routes::rule;
use rkube_api::ingress::is_true;

const ONLY_HTTP: &str =
    "the built-in proxy routes only HTTP; publish the port with `ports`, and remove the router";

/// The routers of one protocol.
pub struct PortRouters<'r, 'l, 'a> {
    pub model: &'r Model,
    pub proxy: Option<&'r Proxy<'a>>,
    pub options: &'r Options<'a>,
    pub section: &'r Section<'l, 'a>,
    pub protocol: Protocol,
}

impl PortRouters<'_, '_, '_> {
    /// The ports that replace the routers, each with the name of its service.
    pub fn translate(&self) -> Vec<(String, Port)> {
        let routers = self.section.routers.0.iter();
        routers.filter_map(|(name, fields)| self.router(name, fields)).flatten().collect()
    }

    fn router<'l, 'a>(&self, name: &Name, fields: &Fields<'l, 'a>) -> Option<Vec<(String, Port)>> {
        let first = *fields.get("rule").or(fields.values().next())?;
        if !self.forwards_everything(fields) {
            first.key.reject(ONLY_HTTP);
            return None;
        }
        let entries = fields.get("entrypoints").and_then(|label| self.published(&label.value));
        let Some(entries) = entries else {
            first.key.reject(ONLY_HTTP);
            return None;
        };
        let Some(definition) = self.section.service_of(name, fields, first) else {
            first.key.reject(
                "the port of the router's service is unknown; add `loadbalancer.server.port`",
            );
            return None;
        };
        let (service, target) = self.server(definition)?;
        match self.model.services.get(service) {
            None => first.key.reject(TO_PROXY),
            Some(definition) if self.model.is_isolated(definition) => first.key.reject(format!(
                "{service:?} cannot publish the router's port; add it to a network that is not internal"
            )),
            Some(_) => {}
        }
        if entries.is_empty() {
            first.key.warn("ignored: no published port of the proxy leads to this route");
        } else {
            first.key.warn(format!(
                "{service:?} publishes the router's port itself, in place of the proxy"
            ));
        }
        Some(entries.into_iter().map(|entry| (service.into(), Port { target, ..entry })).collect())
    }

    /// Whether a router has no condition, no middleware and no TLS of its own.
    fn forwards_everything(&self, fields: &Fields) -> bool {
        let matches_all = |label: &&Label| rule::call(&label.value) == Some(("HostSNI", vec!["*"]));
        let passes_tls = fields.get("tls.passthrough").is_some_and(|label| is_true(&label.value));
        let is_plain = |(field, label): (&String, &&Label)| match field.as_str() {
            "rule" | "service" | "entrypoints" | "priority" | "tls.passthrough" => true,
            "tls" => passes_tls || label.value == "false",
            _ => false,
        };
        let has_rule =
            self.protocol == Protocol::Udp || fields.get("rule").is_some_and(matches_all);
        has_rule && fields.iter().all(is_plain)
    }

    /// The proxy's entries of `ports` for a list of entry points. `None` if one is unknown, private, or also for HTTP.
    fn published(&self, names: &str) -> Option<Vec<Port>> {
        let proxy = &self.proxy?.service;
        let mut entries = Vec::new();
        for name in items(names) {
            let entry_point = self.options.entry_points.get(&name.to_ascii_lowercase())?;
            let (target, protocol) = entry_point.port?;
            if protocol != self.protocol || entry_point.reach == Reach::Public {
                return None;
            }
            if proxy.network_mode() == NetworkMode::Host {
                let published = Some(target.to_string());
                entries.push(Port { target, published, protocol, ..Port::default() });
            } else {
                let is_for_it = |port: &&Port| port.target == target && port.protocol == protocol;
                entries.extend(proxy.ports.iter().filter(is_for_it).cloned());
            }
        }
        Some(entries)
    }

    /// The name and the port of the service that a definition leads to. `None` after a rejection.
    fn server<'s>(&'s self, definition: &Fields<'s, '_>) -> Option<(&'s str, u16)> {
        let mut server = None;
        for (field, Label { key, service, value, .. }) in definition {
            let (service, port) = match field.as_str() {
                "loadbalancer.server.port" => (Some(service.as_str()), value.as_str()),
                "loadbalancer.servers[0].address" => {
                    let (host, port) = value.rsplit_once(':').unwrap_or_default();
                    (self.model.service_at(host), port)
                }
                _ => {
                    key.reject(UNTRANSLATED);
                    continue;
                }
            };
            match (service, port.parse()) {
                (Some(service), Ok(port @ 1..)) => server = Some((service, port)),
                (Some(_), _) => key.reject(INVALID_PORT),
                (None, _) => {
                    key.reject("expected a service of this project and a port, such as db:5432")
                }
            }
        }
        server
    }
}
