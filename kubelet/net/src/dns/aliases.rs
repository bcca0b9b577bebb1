//! The names on a pod's Docker networks ([`rkube_api::docker::NETWORKS`]). Pure.

use crate::services::{Aliases, Name, Service, Services};
use rkube_api::docker::{NetworkScope, PodNetworks, is_host_name};
use rkube_api::family::Family;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The pod that sends queries.
#[derive(Clone, Debug, Default)]
pub struct Client {
    pub namespace: String,
    pub labels: BTreeMap<String, String>,
    pub ips: Vec<IpAddr>,
    pub networks: PodNetworks,
}

/// A Service that shares a network with the client.
struct Member<'a> {
    key: &'a Name,
    service: &'a Service,
    network: &'a str,
    aliases: &'a [String],
}

impl Member<'_> {
    /// Whether `name` is `ALIAS` or `ALIAS.NETWORK`, ignoring case.
    fn is_named(&self, name: &str) -> bool {
        let qualified = name.len().checked_sub(self.network.len()).and_then(|at| {
            let (alias, network) = name.split_at_checked(at)?;
            alias.strip_suffix('.').filter(|_| network.eq_ignore_ascii_case(self.network))
        });
        let is_alias = |name: &str| self.aliases.iter().any(|a| a.eq_ignore_ascii_case(name));
        is_alias(name) || qualified.is_some_and(is_alias)
    }
}

impl Client {
    /// The addresses of an alias; `None` if no Service on the client's networks has that name.
    pub(super) fn addresses(&self, services: &Services, name: &str) -> Option<BTreeSet<IpAddr>> {
        let mut named: Vec<_> = self.members(services).filter(|m| m.is_named(name)).collect();
        // Another namespace cannot take over a name, even while the Service has no endpoints.
        if named.iter().any(|member| member.key.0 == self.namespace) {
            named.retain(|member| member.key.0 == self.namespace);
        }
        let addresses = named.iter().flat_map(|member| {
            let mut all = Vec::from_iter(self.endpoints(services, member));
            services.withdraw(&mut all, |(ip, _)| *ip);
            let has_ready = all.iter().any(|(_, is_ready)| *is_ready);
            all.into_iter().filter(move |(_, is_ready)| *is_ready || !has_ready).map(|(ip, _)| ip)
        });
        (!named.is_empty()).then(|| addresses.collect())
    }

    /// The name of an address on the client's networks, as `ALIAS.NETWORK`.
    pub(super) fn name_of(&self, services: &Services, ip: IpAddr) -> Option<String> {
        self.members(services)
            .filter(|member| self.endpoints(services, member).any(|(endpoint, _)| endpoint == ip))
            .filter_map(|member| Some(format!("{}.{}", member.aliases.first()?, member.network)))
            .find(|name| is_host_name(name))
    }

    fn members<'a>(&'a self, services: &'a Services) -> impl Iterator<Item = Member<'a>> {
        self.networks.iter().flat_map(move |(network, scope)| {
            let candidates: Box<dyn Iterator<Item = (&Name, &Service)>> = match scope {
                NetworkScope::Namespace => Box::new(services.in_namespace(&self.namespace)),
                NetworkScope::Cluster => Box::new(services.iter()),
            };
            candidates.filter_map(move |(key, service)| {
                let aliases = service.aliases.as_ref()?.by_network.get(network)?;
                Some(Member { key, service, network, aliases })
            })
        })
    }

    /// A Service's endpoints, and whether each counts as ready. They include the client if the Service selects it,
    /// because a container starts before its pod is in an EndpointSlice.
    fn endpoints<'a>(
        &'a self,
        services: &'a Services,
        &Member { key, service, .. }: &Member<'a>,
    ) -> impl Iterator<Item = (IpAddr, bool)> + use<'a> {
        let is_selected = key.0 == self.namespace
            && service.aliases.as_deref().is_some_and(|Aliases { selector, .. }| {
                !selector.is_empty() && selector.iter().all(|(k, v)| self.labels.get(k) == Some(v))
            });
        let own = self.ips.iter().copied();
        let own = own.filter(move |ip| is_selected && Family::of(*ip) == service.family);
        let listed = services.slices(key).flat_map(|slice| &slice.endpoints);
        listed.map(|e| (e.ip, e.ready)).chain(own.map(|ip| (ip, service.publishes_unready)))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use rkube_api::docker::NETWORK_ALIASES;
    use serde_json::{Value, json};

    /// Adds a headless Service that selects `app=NAME`, with endpoints that are not ready.
    pub fn add(
        services: &mut Services,
        (namespace, name): (&str, &str),
        aliases: Value,
        ips: &[&str],
    ) {
        let metadata = json!({"namespace": namespace, "name": name,
            "labels": {"kubernetes.io/service-name": name},
            "annotations": {NETWORK_ALIASES: aliases.to_string()}});
        let spec = json!({"clusterIP": "None", "selector": {"app": name}});
        let service = json!({"metadata": metadata, "spec": spec});
        services.apply_service(&serde_json::from_value(service).unwrap());
        let endpoint = |ip| json!({"addresses": [ip], "conditions": {"ready": false}});
        let endpoints: Vec<Value> = ips.iter().map(endpoint).collect();
        let slice = json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints});
        services.apply_slice(&serde_json::from_value(slice).unwrap(), "n1");
    }

    pub fn client() -> Client {
        let networks = json!({"Back.net": "Namespace", "proxy": "Cluster"});
        Client {
            namespace: "shop".into(),
            labels: [("app".into(), "web".into())].into(),
            ips: vec!["10.42.0.9".parse().unwrap(), "fd00::9".parse().unwrap()],
            networks: serde_json::from_value(networks).unwrap(),
        }
    }

    #[test]
    fn an_alias_resolves_only_on_shared_networks_within_their_scope() {
        let mut services = Services::default();
        for (key, aliases, ips) in [
            (
                ("shop", "db"),
                json!({"Back.net": ["My_DB", "db.local"]}),
                &["10.0.0.1", "10.0.0.2"][..],
            ),
            (("shop", "web"), json!({"Back.net": ["web"], "front": ["www"]}), &[]),
            (("shop", "stopped"), json!({"proxy": ["stopped"]}), &[]),
            (
                ("other", "web"),
                json!({"Back.net": ["far"], "proxy": ["edge", "stopped"]}),
                &["10.0.0.3"],
            ),
        ] {
            add(&mut services, key, aliases, ips);
        }
        for (name, expected) in [
            ("my_db", Some("10.0.0.1 10.0.0.2")),
            ("db.local.back.net", Some("10.0.0.1 10.0.0.2")),
            ("web", Some("10.42.0.9")),
            ("edge.proxy", Some("10.0.0.3")),
            ("stopped", Some("")),
            ("my_db.proxy", None),
            ("my_dbback.net", None),
            ("db", None),
            ("www", None),
            ("far", None),
        ] {
            let found = client().addresses(&services, name);
            let found =
                found.map(|ips| Vec::from_iter(ips.iter().map(IpAddr::to_string)).join(" "));
            assert_eq!(found.as_deref(), expected, "{name}");
        }
    }
}
