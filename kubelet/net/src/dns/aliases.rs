//! The names on a pod's Docker networks ([`rkube_api::extensions::docker::NETWORKS`]). Pure.

use crate::services::{Aliases, Name, Service, Services};
use rkube_api::extensions::docker::{NetworkScope, PodNetworks, ReplicaNames, is_host_name};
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
    /// Whether `name` is `own` or `own.NETWORK`, ignoring case.
    fn matches(&self, name: &str, own: &str) -> bool {
        let Some((first, rest)) = name.split_at_checked(own.len()) else { return false };
        let is_qualified =
            rest.strip_prefix('.').is_some_and(|n| n.eq_ignore_ascii_case(self.network));
        first.eq_ignore_ascii_case(own) && (rest.is_empty() || is_qualified)
    }

    fn has_alias(&self, name: &str) -> bool {
        self.aliases.iter().any(|alias| self.matches(name, alias))
    }

    /// The addresses of the one pod that a name stands for: its own name, or one of its [`ReplicaNames`]. They are empty
    /// while the replica has no pod.
    fn replica(&self, services: &Services, name: &str) -> Option<Vec<IpAddr>> {
        let replicas = &self.service.aliases.as_ref()?.replicas;
        let endpoints = || services.slices(self.key).flat_map(|slice| &slice.endpoints);
        let is_named = |replica: &ReplicaNames| replica.names.iter().any(|n| self.matches(name, n));
        let pod = match replicas.iter().position(is_named) {
            Some(index) => {
                let staying = endpoints().filter(|endpoint| !endpoint.terminating);
                let pods = staying.filter_map(|endpoint| endpoint.pod_name.as_deref());
                let Some(pod) = pod_of_replica(replicas, index, pods) else {
                    return Some(Vec::new());
                };
                pod
            }
            None => {
                let mut pods = endpoints().filter_map(|endpoint| endpoint.pod_name.as_deref());
                pods.find(|pod| self.matches(name, pod))?
            }
        };
        let own = endpoints().filter(|endpoint| endpoint.pod_name.as_deref() == Some(pod));
        Some(own.map(|endpoint| endpoint.ip).collect())
    }
}

/// The one among `pods` to which the entry at `index` is assigned.
fn pod_of_replica<'p>(
    replicas: &[ReplicaNames],
    index: usize,
    pods: impl Iterator<Item = &'p str>,
) -> Option<&'p str> {
    let prefix = replicas[index].pod_prefix.as_str();
    let has_prefix = |pod: &&str| {
        let prefixes = replicas.iter().map(|replica| replica.pod_prefix.as_str());
        let longest = prefixes.filter(|other| pod.starts_with(other)).max_by_key(|p| p.len());
        longest == Some(prefix)
    };
    let earlier = replicas[..index].iter().filter(|other| other.pod_prefix == prefix).count();
    BTreeSet::from_iter(pods.filter(has_prefix)).into_iter().nth(earlier)
}

impl Client {
    /// The addresses of a name; `None` if no Service on the client's networks, and none of their pods, has it.
    pub(super) fn addresses(&self, services: &Services, name: &str) -> Option<BTreeSet<IpAddr>> {
        // Another namespace cannot take over a name, even while the Service has no endpoints.
        let (own, foreign): (Vec<_>, Vec<_>) =
            self.members(services).partition(|member| member.key.0 == self.namespace);
        self.resolve(services, &own, name).or_else(|| self.resolve(services, &foreign, name))
    }

    fn resolve(
        &self,
        services: &Services,
        members: &[Member<'_>],
        name: &str,
    ) -> Option<BTreeSet<IpAddr>> {
        let named = Vec::from_iter(members.iter().filter(|member| member.has_alias(name)));
        if named.is_empty() {
            let replica = members.iter().find_map(|member| member.replica(services, name))?;
            return Some(replica.into_iter().collect());
        }
        let addresses = named.into_iter().flat_map(|member| {
            member.replica(services, name).unwrap_or_else(|| self.serving(services, member))
        });
        Some(addresses.collect())
    }

    /// The addresses of a Service's reachable endpoints: the ready ones, if there are any.
    fn serving(&self, services: &Services, member: &Member<'_>) -> Vec<IpAddr> {
        let mut all = Vec::from_iter(self.endpoints(services, member));
        services.withdraw(&mut all, |(ip, _)| *ip);
        let has_ready = all.iter().any(|(_, is_ready)| *is_ready);
        all.retain(|(_, is_ready)| *is_ready || !has_ready);
        all.into_iter().map(|(ip, _)| ip).collect()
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
    use rkube_api::extensions::docker::{NETWORK_ALIASES, REPLICA_NAMES};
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
    fn a_replica_resolves_by_its_names_and_by_that_of_its_pod() {
        let replica = |prefix: &str, name: &str| json!({"podPrefix": prefix, "names": [name]});
        let replicas = json!([
            replica("db-", "shop-db-1"),
            replica("db-", "shop-db-2"),
            replica("db-3-", "shop-db-3"),
            replica("db-4-", "shop-db-4"),
            replica("db-3-", "cache"),
        ]);
        let metadata = json!({"namespace": "shop", "name": "db",
        "labels": {"kubernetes.io/service-name": "db", "service.kubernetes.io/headless": ""},
        "annotations": {
            NETWORK_ALIASES: json!({"proxy": ["db", "shop-db-1"]}).to_string(),
            REPLICA_NAMES: replicas.to_string(),
        }});
        let endpoints = [("db-y", 1), ("db-3-a", 2), ("db-x", 3)].map(|(pod, host)| {
            json!({"addresses": [format!("10.0.0.{host}")], "targetRef": {"name": pod}})
        });
        let service = json!({"metadata": metadata, "spec": {"clusterIP": "None"}});
        let slice = json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints});
        let mut services = Services::default();
        services.apply_service(&serde_json::from_value(service).unwrap());
        services.apply_slice(&serde_json::from_value(slice).unwrap(), "n1");
        add(&mut services, ("shop", "cache"), json!({"proxy": ["cache"]}), &["10.0.0.9"]);
        for (name, expected) in [
            ("db", Some("10.0.0.1 10.0.0.2 10.0.0.3")),
            ("shop-db-1", Some("10.0.0.3")),
            ("Shop-DB-2.proxy", Some("10.0.0.1")),
            ("shop-db-3", Some("10.0.0.2")),
            ("shop-db-4", Some("")),
            ("db-y", Some("10.0.0.1")),
            ("cache", Some("10.0.0.9")),
            ("db-z", None),
        ] {
            assert_eq!(resolved(&services, name).as_deref(), expected, "{name}");
        }
    }

    fn resolved(services: &Services, name: &str) -> Option<String> {
        let ips = client().addresses(services, name)?;
        Some(Vec::from_iter(ips.iter().map(IpAddr::to_string)).join(" "))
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
            assert_eq!(resolved(&services, name).as_deref(), expected, "{name}");
        }
    }
}
