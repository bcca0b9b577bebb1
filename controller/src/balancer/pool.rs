//! Chooses a Service's virtual IPs from the address pool, without I/O.

use super::plan::{Assignment, View};
use super::service::{families, is_ours, keeps_local, ports, rank};
use k8s_openapi::api::core::v1::{Node, Service};
use rkube_api::extensions::balancer::{
    self, OWN_ADDRESS, Pool, REQUESTED_IPS, SETTINGS, SHARING_KEY, metallb_annotation,
    own_addresses,
};
use rkube_api::family::{Dual, Family};
use rkube_runtime::ObjectKey;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// Condition reasons for a Service without an address.
const BAD_POOL: &str = "BadPool";
const NO_ADDRESS: &str = "NoAddress";
const ADDRESS_IN_USE: &str = "AddressInUse";
const NOT_IN_POOL: &str = "NotInPool";

/// Chooses the addresses of a Service in a cluster with a pool.
pub(super) fn choose(view: &View, pool: &Result<Pool, String>) -> Assignment {
    let (namespace, name) = SETTINGS;
    let settings = format!("ConfigMap {namespace}/{name}");
    let has = own_addresses(&view.service);
    let pool = match pool {
        Ok(pool) => pool,
        // A typo in the pool does not revoke assigned addresses.
        Err(error) => {
            return has.map_or_else(
                || Assignment::none(BAD_POOL, format!("{settings}: {error}")),
                assigned,
            );
        }
    };
    let taken = taken(view);
    let families = families(&view.service);
    let requested = match requested(view, pool, &taken, &settings) {
        Ok(requested) => requested,
        Err(assignment) => return assignment,
    };
    let is_free = |ip: &IpAddr| pool.contains(*ip) && !taken.contains_key(ip);
    let choose = |family: &Family| {
        let partners =
            view.others.iter().filter(|other| sharing(&view.service, other) == Some(Ok(())));
        let in_use = has.into_iter().chain(partners.filter_map(|other| own_addresses(other)));
        let preferred = requested.iter().copied().chain(in_use.flat_map(Dual::iter));
        preferred
            .filter(|ip| Family::of(*ip) == *family)
            .chain(pool.addresses(*family))
            .find(is_free)
    };
    // A dual-stack Service gets a single IP family if only one is available.
    if let Some(chosen) = Dual::first_of(families.iter().filter_map(choose)) {
        return assigned(chosen);
    }
    let message = match families[..] {
        [family] if pool.addresses(family).next().is_none() => {
            format!("{settings} has no {family} addresses; add some to the pool")
        }
        _ => format!(
            "all addresses of {settings} are in use; add addresses or remove a load balancer"
        ),
    };
    Assignment::none(NO_ADDRESS, message)
}

/// The addresses that `loadBalancerIP` or MetalLB's annotation requests, or why the Service cannot have them.
fn requested(
    view: &View,
    pool: &Pool,
    taken: &BTreeMap<IpAddr, String>,
    settings: &str,
) -> Result<Vec<IpAddr>, Assignment> {
    let field = view.service.spec.as_ref().and_then(|spec| spec.load_balancer_ip.as_deref());
    let field = field.filter(|ip| !ip.is_empty()).map(|ip| ("loadBalancerIP", ip));
    let annotated = metallb_annotation(&view.service, REQUESTED_IPS).into_iter();
    let annotated = annotated.flat_map(|all| all.split(',')).map(|ip| (REQUESTED_IPS, ip.trim()));
    let mut all: Vec<IpAddr> = Vec::new();
    for (source, requested) in field.into_iter().chain(annotated) {
        let reject = |reason, why: &str| {
            Err(Assignment::none(reason, format!("{source} {requested} {why}")))
        };
        let Some(ip) = requested.parse().ok().filter(|ip| pool.contains(*ip)) else {
            return reject(NOT_IN_POOL, &format!("is not in the address pool of {settings}"));
        };
        if !families(&view.service).contains(&Family::of(ip)) {
            return reject(NOT_IN_POOL, "does not match any of the Service's ipFamilies");
        }
        if let Some(other) =
            all.iter().find(|other| other.is_ipv4() == ip.is_ipv4() && **other != ip)
        {
            return reject(
                NOT_IN_POOL,
                &format!("conflicts with {other}: request one address per IP family"),
            );
        }
        if let Some(whose) = taken.get(&ip) {
            return reject(ADDRESS_IN_USE, &format!("is in use by {whose}"));
        }
        all.push(ip);
    }
    Ok(all)
}

/// Whether two Services can share an address, by MetalLB's rules. `None` if they have no common sharing key.
fn sharing(service: &Service, other: &Service) -> Option<Result<(), &'static str>> {
    let key = metallb_annotation(service, SHARING_KEY)?;
    if metallb_annotation(other, SHARING_KEY) != Some(key) || !is_ours(other) {
        return None;
    }
    // A single node holds the address, so it must be able to serve both Services.
    let nodes = |service: &Service| {
        let selector = service.spec.as_ref().and_then(|spec| spec.selector.clone());
        keeps_local(service).then(|| (service.metadata.namespace.clone(), selector))
    };
    Some(if !ports(service).is_disjoint(&ports(other)) {
        Err(", which uses one of the same ports")
    } else if nodes(service) != nodes(other) {
        Err(
            "; sharing needs externalTrafficPolicy Cluster on both, or Local with the same selector",
        )
    } else {
        Ok(())
    })
}

fn assigned(ips: Dual<IpAddr>) -> Assignment {
    let addresses: BTreeSet<String> = ips.iter().map(|ip| ip.to_string()).collect();
    let what = if addresses.len() == 1 {
        "is the Service's virtual IP"
    } else {
        "are the Service's virtual IPs"
    };
    let message = format!("{ips} {what}, held by one node at a time");
    Assignment { addresses, mode: "VIP", reason: OWN_ADDRESS, message }
}

/// Addresses that this Service cannot have, with their holders.
fn taken(view: &View) -> BTreeMap<IpAddr, String> {
    let address = |ip: &Option<String>| ip.as_ref()?.parse::<IpAddr>().ok();
    let has = own_addresses(&view.service);
    let is_other = |other: &&Arc<Service>| {
        other.metadata.uid != view.service.metadata.uid
            && other.metadata.deletion_timestamp.is_none()
            && sharing(&view.service, other) != Some(Ok(()))
    };
    let services = view.others.iter().filter(is_other).flat_map(|other| {
        let obstacle = sharing(&view.service, other).and_then(Result::err).unwrap_or_default();
        let whose = format!("Service {}{obstacle}", ObjectKey::of(&other.metadata));
        // Two Services may have been assigned the same address concurrently.
        let has_precedence = is_ours(other) && rank(&view.service) < rank(other);
        let kept = if has_precedence { has } else { None };
        let theirs = balancer::ingress(other).iter().filter_map(move |entry| address(&entry.ip));
        let theirs =
            theirs.filter(move |ip| kept.is_none_or(|kept| kept.iter().all(|one| one != *ip)));
        theirs.map(move |ip| (ip, whose.clone()))
    });
    let nodes = view.nodes.iter().flat_map(|node| {
        let whose = format!("node {}", node.metadata.name.as_deref().unwrap_or_default());
        addresses(node).into_iter().map(move |ip| (ip, whose.clone()))
    });
    services.chain(nodes).collect()
}

fn addresses(node: &Node) -> BTreeSet<IpAddr> {
    let all = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    all.filter_map(|address| address.address.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balancer::plan::testing::{decide, decided, service, view, written};
    use crate::balancer::{Action, plan::Reconciler};
    use crate::testing::at;
    use rkube_api::extensions::balancer::Settings;
    use rkube_runtime::Reconcile;
    use serde_json::{Value, json};

    fn pool(text: &str) -> Option<Result<Pool, String>> {
        let map = json!({"data": {"addresses": text}});
        Settings::read(Some(&serde_json::from_value(map).unwrap())).pool
    }

    fn with(
        pool: Option<Result<Pool, String>>,
        service: Arc<Service>,
        others: &[&Arc<Service>],
    ) -> View {
        View { pool, ..view(service, others) }
    }

    /// A Service that has been assigned this virtual IP.
    fn at_own(name: &str, made: i64, ip: &str) -> Arc<Service> {
        let new = with(pool(ip), service(name, made, json!({}), json!({})), &[]);
        service(name, made, json!({}), written(&new))
    }

    #[test]
    fn each_service_gets_an_unused_address() {
        // 10.0.0.1 and .2 are nodes.
        let three = || pool("10.0.0.1-10.0.0.4");
        let new = || service("web", 5, json!({}), json!({}));
        let first = at_own("a", 1, "10.0.0.3");
        let second = at_own("b", 2, "10.0.0.4");
        assert_eq!(
            decided(&with(three(), new(), &[&first])),
            (vec!["10.0.0.4".into()], OWN_ADDRESS.into(), true)
        );
        let waits = with(three(), new(), &[&first, &second]);
        assert_eq!(decided(&waits), (vec![], NO_ADDRESS.into(), true));
        // It keeps its address as long as the pool contains it.
        assert_eq!(decide(&with(three(), first.clone(), &[&second])), []);
        assert_eq!(decided(&with(pool("10.0.0.9"), first, &[])).0, ["10.0.0.9"]);
    }

    #[test]
    fn older_service_keeps_a_duplicate_address() {
        let old = at_own("a", 1, "10.0.0.3");
        let new = at_own("b", 2, "10.0.0.3");
        assert_eq!(decide(&with(pool("10.0.0.3/29"), old.clone(), &[&new])), []);
        assert_eq!(decided(&with(pool("10.0.0.3/29"), new, &[&old])).0, ["10.0.0.4"]);
    }

    #[test]
    fn requested_address_is_assigned_or_rejected_with_reason() {
        let requesting = |ip: &str| service("web", 5, json!({"loadBalancerIP": ip}), json!({}));
        let other = at_own("a", 1, "10.0.0.3");
        let outcome = |ip: &str| {
            let view = with(pool("10.0.0.3-10.0.0.9"), requesting(ip), &[&other]);
            let Some(Action::Serve { addresses, condition, .. }) = decide(&view).into_iter().next()
            else {
                panic!("nothing to write");
            };
            (addresses, condition.message)
        };
        assert_eq!(outcome("10.0.0.7").0, ["10.0.0.7"]);
        assert!(outcome("10.0.0.3").1.ends_with("is in use by Service shop/a"));
        assert!(
            outcome("10.0.1.3").1.contains("is not in the address pool of ConfigMap kube-system/")
        );
    }

    fn annotated(service: &Service, annotations: &[(&str, &str)]) -> Arc<Service> {
        let mut service = service.clone();
        service.metadata.annotations =
            Some(annotations.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect());
        Arc::new(service)
    }

    #[test]
    fn metallb_annotations_request_addresses() {
        let given = |key: &str, ips: &str| {
            let new = service("web", 5, json!({"ipFamilies": ["IPv4", "IPv6"]}), json!({}));
            let view = with(
                pool("10.0.0.3-10.0.0.9 fd00::3-fd00::9"),
                annotated(&new, &[(key, ips)]),
                &[],
            );
            decided(&view).0.join(" ")
        };
        assert_eq!(given("metallb.io/loadBalancerIPs", "10.0.0.7, fd00::8"), "10.0.0.7 fd00::8");
        assert_eq!(given("metallb.universe.tf/loadBalancerIPs", "10.0.0.7"), "10.0.0.7 fd00::3");
        assert_eq!(given("metallb.io/loadBalancerIPs", "10.0.0.7,10.0.0.8"), "");
    }

    #[test]
    fn services_share_an_address_with_the_same_key_and_different_ports() {
        let key = |key| [("metallb.universe.tf/allow-shared-ip", key)];
        let first = annotated(&at_own("a", 1, "10.0.0.5"), &key("dns"));
        let given = |own_key, spec: Value| {
            let new = annotated(&service("b", 5, spec, json!({})), &key(own_key));
            decided(&with(pool("10.0.0.3-10.0.0.9"), new, &[&first])).0.join(" ")
        };
        let udp = json!([{"port": 80, "protocol": "UDP"}]);
        assert_eq!(given("dns", json!({"ports": udp, "loadBalancerIP": "10.0.0.5"})), "10.0.0.5");
        assert_eq!(given("dns", json!({"ports": udp})), "10.0.0.5");
        assert_eq!(given("other", json!({"ports": udp, "loadBalancerIP": "10.0.0.5"})), "");
        assert_eq!(given("dns", json!({"loadBalancerIP": "10.0.0.5"})), "");
        assert_eq!(
            given("dns", json!({"ports": udp, "externalTrafficPolicy": "Local"})),
            "10.0.0.3"
        );
    }

    #[test]
    fn invalid_pool_keeps_assigned_addresses() {
        let bad = || pool("10.0.0.3-oops");
        assert_eq!(decide(&with(bad(), at_own("a", 1, "10.0.0.3"), &[])), []);
        assert_eq!(decided(&with(bad(), service("b", 1, json!({}), json!({})), &[])).1, BAD_POOL);
    }

    #[test]
    fn node_addresses_are_used_without_pool_or_with_nodes_class() {
        let both = ["10.0.0.1".to_owned(), "10.0.0.2".to_owned()];
        let was = at_own("a", 1, "10.0.0.3");
        assert_eq!(decided(&with(None, was, &[])).0, both);
        let class = json!({"loadBalancerClass": "rkube.dev/nodes"});
        assert_eq!(
            decided(&with(pool("10.0.0.3"), service("a", 1, class, json!({})), &[])).0,
            both
        );
        let theirs: Value = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
        let theirs = with(pool("10.0.0.3"), service("a", 1, json!({}), theirs), &[]);
        assert_eq!(Reconciler.reconcile(&theirs, at(9)).actions, []);
    }

    #[test]
    fn service_gets_an_address_for_each_ip_family_in_the_pool() {
        let given = |addresses: &str, families: &[&str]| {
            let new = service("web", 5, json!({"ipFamilies": families}), json!({}));
            decided(&with(pool(addresses), new, &[])).0.join(" ")
        };
        assert_eq!(given("10.0.0.3 fd00::3", &["IPv6", "IPv4"]), "10.0.0.3 fd00::3");
        assert_eq!(given("10.0.0.3 fd00::3", &["IPv6"]), "fd00::3");
        assert_eq!(given("10.0.0.3", &["IPv6", "IPv4"]), "10.0.0.3");
        assert_eq!(given("10.0.0.3", &["IPv6"]), "");
    }
}
