//! Load balancer addresses: the configured pool, and the addresses recorded in a Service's status.

use crate::family::{Dual, Family, nth};
use ipnet::{IpAddrRange, IpNet, Ipv4AddrRange, Ipv6AddrRange};
use k8s_openapi::api::core::v1::{ConfigMap, LoadBalancerIngress, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

/// The namespace and name of the ConfigMap that configures the address pool.
pub const SETTINGS: (&str, &str) = ("kube-system", "load-balancer");
/// The ConfigMap's keys: address ranges for Services, and the address shared by all Ingresses.
const ADDRESSES: &str = "addresses";
const INGRESS: &str = "ingress";
/// The Service condition that reports whether nodes serve the load balancer, and if not, why.
pub const CONDITION: &str = "rkube.dev/ServedByNodes";
/// The condition's reason for a Service with a virtual IP from the pool. The message begins with the addresses.
pub const OWN_ADDRESS: &str = "OwnAddress";
/// The condition's reason for a Service with `externalTrafficPolicy: Local` that has its ports, but no ready endpoint.
pub const NO_ENDPOINTS: &str = "NoEndpoints";

/// A Node annotation: the comma-separated TCP ports on which the node serves Ingresses, if they are not 80 and 443.
pub const INGRESS_PORTS: &str = "rkube.dev/ingress-ports";
/// On a Node: the ports of load balancers on which a process of the node listens, such as `53/UDP,80/TCP`.
pub const PORTS_IN_USE: &str = "rkube.dev/ports-in-use";
/// On a Service: its pods see the addresses of clients outside the cluster, whichever node these connect to. With the value
/// [`UNLESS_SHARED`], the Ingress proxy may still take its ports.
pub const CLIENT_ADDRESSES: &str = "rkube.dev/client-addresses";
pub const ALWAYS: &str = "Always";
pub const UNLESS_SHARED: &str = "UnlessShared";
/// The reason of a Service's event: a process of a node has taken one of its ports.
pub const PORT_TAKEN: &str = "PortTakenOnNode";
/// The reason of a Service's event: that process has released the port.
pub const PORT_SERVED: &str = "PortServedOnNode";
/// The current and the former prefix of MetalLB's annotations.
const METALLB_PREFIXES: [&str; 2] = ["metallb.io/", "metallb.universe.tf/"];
/// MetalLB's annotation that requests addresses, one for each IP family.
pub const REQUESTED_IPS: &str = "loadBalancerIPs";
/// MetalLB's annotation with a key: Services with the same key can share an address.
pub const SHARING_KEY: &str = "allow-shared-ip";

/// The value of one of MetalLB's annotations on a Service.
pub fn metallb_annotation<'a>(service: &'a Service, name: &str) -> Option<&'a str> {
    let annotations = service.metadata.annotations.as_ref()?;
    let value =
        METALLB_PREFIXES.iter().find_map(|prefix| annotations.get(&format!("{prefix}{name}")))?;
    Some(value.trim()).filter(|value| !value.is_empty())
}

/// The warning for an annotation of MetalLB that has no effect.
pub fn metallb_warning(key: &str, has_pool: bool) -> Option<String> {
    let (namespace, name) = SETTINGS;
    match METALLB_PREFIXES.iter().find_map(|prefix| key.strip_prefix(prefix))? {
        REQUESTED_IPS if !has_pool => Some(format!(
            "annotation {key} has no effect until the ConfigMap {namespace}/{name} lists addresses; the Service uses the addresses of the nodes"
        )),
        REQUESTED_IPS | SHARING_KEY | "ip-allocated-from-pool" => None,
        _ => Some(format!(
            "annotation {key} is ignored: all addresses come from the ConfigMap {namespace}/{name}"
        )),
    }
}

/// The Service's `status.loadBalancer.ingress`.
pub fn ingress(service: &Service) -> &[LoadBalancerIngress] {
    let balancer = service.status.as_ref().and_then(|s| s.load_balancer.as_ref());
    balancer.and_then(|b| b.ingress.as_deref()).unwrap_or_default()
}

/// Whether the Ingress proxy may take a port of the Service, and pass the connections for unknown hosts on to it. That
/// hides the client's address, so it is ruled out if the Service depends on the address.
pub fn can_share_ports(service: &Service) -> bool {
    let needs_address = client_addresses(service).is_some_and(|value| value != UNLESS_SHARED);
    service.spec.as_ref().is_some_and(|spec| {
        let keeps_address =
            needs_address || spec.external_traffic_policy.as_deref() == Some("Local");
        let checks_address = spec.load_balancer_source_ranges.iter().flatten().next().is_some();
        spec.type_.as_deref() == Some("LoadBalancer") && !keeps_address && !checks_address
    })
}

/// The Service's [`CLIENT_ADDRESSES`].
pub fn client_addresses(service: &Service) -> Option<&str> {
    crate::object::typed::find_annotation(&service.metadata, CLIENT_ADDRESSES)
}

/// The Service's [`CONDITION`].
pub fn condition(service: &Service) -> Option<&Condition> {
    let conditions = service.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == CONDITION)
}

/// The pool addresses assigned to a Service. None if another controller has since assigned different ones.
pub fn own_addresses(service: &Service) -> Option<Dual<IpAddr>> {
    let condition = condition(service).filter(|c| c.reason == OWN_ADDRESS)?;
    let assigned: Dual<IpAddr> = condition.message.split(' ').next()?.parse().ok()?;
    let shown: BTreeSet<Option<IpAddr>> =
        ingress(service).iter().map(|entry| entry.ip.as_ref()?.parse().ok()).collect();
    (shown == assigned.iter().map(Some).collect()).then_some(assigned)
}

/// The parsed ConfigMap. Each key has its own error, worded to follow the ConfigMap's name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The address pool for Services, if one is configured.
    pub pool: Option<Result<Pool, String>>,
    /// The virtual IP of all Ingresses, one per IP family, used instead of the nodes' addresses.
    pub ingress: Option<Result<Dual<IpAddr>, String>>,
}

impl Settings {
    /// Parses the ConfigMap. Without one, both settings are unset.
    pub fn read(map: Option<&ConfigMap>) -> Self {
        map.and_then(|map| map.data.as_ref()).map_or_else(Settings::default, Settings::of)
    }

    /// The Ingress address, falling back to `last` if the setting is invalid, so that a typo changes nothing.
    pub fn ingress_after(&self, last: Option<Dual<IpAddr>>) -> Option<Dual<IpAddr>> {
        match self.ingress {
            Some(Ok(ip)) => Some(ip),
            Some(Err(_)) => last,
            None => None,
        }
    }

    fn of(data: &BTreeMap<String, String>) -> Self {
        let ingress = data.get(INGRESS).map(|text| {
            text.split(',').try_for_each(|part| address(part.trim()).map(drop))?;
            text.parse()
        });
        let taken = ingress.as_ref().and_then(|ip| ip.as_ref().ok()).copied();
        let unknown = data.keys().find(|key| ![ADDRESSES, INGRESS].contains(&key.as_str()));
        let pool = match unknown {
            Some(unknown) => Some(Err(format!(
                "unknown key {unknown:?}; the supported keys are {ADDRESSES:?} and {INGRESS:?}"
            ))),
            None => data.get(ADDRESSES).map(|text| Pool::read(text, taken)),
        };
        Settings { pool, ingress }
    }
}

/// The addresses that can be assigned to load balancers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pool {
    /// Both ends of a range have the same IP family.
    ranges: Vec<RangeInclusive<IpAddr>>,
    /// The Ingress addresses, which are excluded even if they are in a range.
    excluded: Option<Dual<IpAddr>>,
}

impl Pool {
    fn read(text: &str, without: Option<Dual<IpAddr>>) -> Result<Self, String> {
        let parts = text.split([',', ' ', '\t', '\r', '\n']).filter(|part| !part.is_empty());
        let ranges = parts.map(range).collect::<Result<Vec<_>, _>>()?;
        if ranges.is_empty() {
            Err(format!("the key {ADDRESSES:?} lists no address"))
        } else {
            Ok(Pool { ranges, excluded: without })
        }
    }

    /// Whether the address is in the pool.
    pub fn contains(&self, ip: IpAddr) -> bool {
        let is_left_out =
            self.excluded.is_some_and(|excluded| excluded.iter().any(|address| address == ip));
        !is_left_out && self.ranges.iter().any(|range| range.contains(&ip))
    }

    /// The addresses of one IP family, in order.
    pub fn addresses(&self, family: Family) -> impl Iterator<Item = IpAddr> {
        let ranges = self.ranges.iter().filter(move |range| Family::of(*range.start()) == family);
        let addresses = ranges.filter_map(|range| between(*range.start(), *range.end())).flatten();
        addresses.filter(|ip| self.contains(*ip))
    }
}

/// None if the IP families differ.
fn between(first: IpAddr, last: IpAddr) -> Option<IpAddrRange> {
    match (first, last) {
        (IpAddr::V4(first), IpAddr::V4(last)) => Some(Ipv4AddrRange::new(first, last).into()),
        (IpAddr::V6(first), IpAddr::V6(last)) => Some(Ipv6AddrRange::new(first, last).into()),
        _ => None,
    }
}

fn address(text: &str) -> Result<IpAddr, String> {
    let ip: IpAddr = text.parse().map_err(|_| {
        format!(
            "{text:?} is not an IP address; expected a range (192.168.1.240-192.168.1.250), a CIDR \
             (192.168.1.240/28) or a single address"
        )
    })?;
    let is_reserved = match ip {
        IpAddr::V4(ip) => ip.is_broadcast() || ip.octets()[0] == 0,
        IpAddr::V6(ip) => ip.is_unicast_link_local() || ip.octets()[0] == 0,
    };
    if is_reserved || ip.is_loopback() || ip.is_multicast() {
        Err(format!("{ip} is not a usable unicast address"))
    } else {
        Ok(ip)
    }
}

/// Parses `FIRST-LAST`, a CIDR (without its network and broadcast addresses), or a single address.
fn range(text: &str) -> Result<RangeInclusive<IpAddr>, String> {
    let (first, last) = if let Some((first, last)) = text.split_once('-') {
        (address(first)?, address(last)?)
    } else if let Some((ip, _)) = text.split_once('/') {
        let ip = address(ip)?;
        let most = IpNet::from(ip).prefix_len();
        let net = text.parse::<IpNet>().ok().filter(|net| net.prefix_len() >= 8);
        let net =
            net.ok_or_else(|| format!("{text:?}: the prefix length must be between 8 and {most}"))?;
        let first = nth(net, u32::from(net.prefix_len() < most - 1));
        (first, net.hosts().next_back().unwrap_or(first))
    } else {
        (address(text)?, address(text)?)
    };
    match between(first, last) {
        None => Err(format!("{text:?} mixes IP families")),
        Some(_) if first > last => Err(format!("{text:?} ends before it begins")),
        Some(_) => Ok(first..=last),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(entries: &[(&str, &str)]) -> Settings {
        let data = entries.iter().map(|(key, text)| (key.to_string(), text.to_string())).collect();
        Settings::read(Some(&ConfigMap { data: Some(data), ..ConfigMap::default() }))
    }

    fn pool(text: &str) -> Result<Pool, String> {
        read(&[(ADDRESSES, text)]).pool.unwrap()
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn pool_accepts_ranges_cidrs_and_single_addresses() {
        let two = pool("192.0.2.9-192.0.2.10,\n  192.0.2.4/30 192.0.2.1\r\n").unwrap();
        let taken: BTreeSet<IpAddr> = two.addresses(Family::V4).collect();
        let all = ["192.0.2.1", "192.0.2.5", "192.0.2.6", "192.0.2.9", "192.0.2.10"].map(ip);
        assert_eq!(taken, all.into());
        assert!(
            !two.contains(ip("192.0.2.4")) && pool("10.0.0.7/32").unwrap().contains(ip("10.0.0.7"))
        );
    }

    #[test]
    fn invalid_pool_is_reported() {
        for (text, wanted) in [
            ("", "lists no address"),
            ("192.0.2.1-x", "\"x\" is not an IP address"),
            ("192.0.2.1-2001:db8::1", "mixes IP families"),
            ("fe80::1", "not a usable unicast address"),
            ("2001:db8::/129", "must be between 8 and 128"),
            ("192.0.2.9-192.0.2.1", "ends before it begins"),
            ("192.0.2.0/33", "must be between 8 and 32"),
            ("0.0.0.0/8", "not a usable unicast address"),
            ("127.0.0.1", "not a usable unicast address"),
            ("239.0.0.1", "not a usable unicast address"),
        ] {
            let error = pool(text).unwrap_err();
            assert!(error.contains(wanted), "{text}: {error}");
        }
        let typo = read(&[("adresses", "192.0.2.1"), (INGRESS, "192.0.2.2")]);
        assert!(typo.pool.unwrap().unwrap_err().contains("\"adresses\""));
        assert_eq!(
            typo.ingress,
            Some(Ok(ip("192.0.2.2").into())),
            "an error in one key does not affect the other"
        );
    }

    #[test]
    fn invalid_ingress_address_keeps_the_previous_one() {
        let last = Some(ip("192.0.2.2").into());
        let after = |entries: &[(&str, &str)]| read(entries).ingress_after(last);
        assert_eq!(after(&[(INGRESS, "192.0.2.x")]), last);
        assert_eq!(after(&[(INGRESS, "192.0.2.3")]), Some(ip("192.0.2.3").into()));
        assert_eq!(after(&[]), None);
    }

    #[test]
    fn ingress_address_is_not_allocated_to_services() {
        for (at, left) in [("192.0.2.1", 2), ("192.0.2.2", 2), ("192.0.2.3", 2), ("192.0.2.4", 3)] {
            let settings = read(&[(ADDRESSES, "192.0.2.1-192.0.2.3"), (INGRESS, at)]);
            assert_eq!(settings.ingress, Some(Ok(ip(at).into())));
            let pool = settings.pool.unwrap().unwrap();
            assert!(!pool.contains(ip(at)));
            assert_eq!(
                (1..=3).filter(|n| pool.contains(IpAddr::from([192, 0, 2, *n]))).count(),
                left
            );
        }
        assert_eq!(read(&[(INGRESS, "192.0.2.1")]).pool, None);
    }

    #[test]
    fn own_addresses_require_matching_status() {
        let service = |ip: &str, reason: &str| -> Service {
            let condition = json!({"type": CONDITION, "status": "True", "reason": reason,
                "lastTransitionTime": "2026-01-02T03:04:05Z", "message": "192.0.2.1 is its own"});
            let status =
                json!({"loadBalancer": {"ingress": [{"ip": ip}]}, "conditions": [condition]});
            serde_json::from_value(json!({"status": status})).unwrap()
        };
        assert_eq!(own_addresses(&service("192.0.2.1", OWN_ADDRESS)), Some(ip("192.0.2.1").into()));
        assert_eq!(own_addresses(&service("192.0.2.11", OWN_ADDRESS)), None);
        assert_eq!(own_addresses(&service("192.0.2.1", "Served")), None);
    }

    #[test]
    fn ip_families_are_allocated_separately() {
        let both = read(&[
            (ADDRESSES, "2001:db8::/64, 192.0.2.1-192.0.2.2"),
            (INGRESS, "192.0.2.1, 2001:db8::1"),
        ]);
        let pool = both.pool.unwrap().unwrap();
        let first = Family::ALL.map(|family| pool.addresses(family).next().unwrap());
        assert_eq!(first, ["192.0.2.2", "2001:db8::2"].map(ip));
    }
}
