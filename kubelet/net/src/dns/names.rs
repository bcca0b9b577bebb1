//! The names in the cluster domain, as defined by the Kubernetes DNS specification 1.1.0.

use super::message::kind;
use crate::services::{Endpoint, EndpointPort, Name, Service, Services, Target};
use std::net::{IpAddr, Ipv6Addr};

/// The version of the Kubernetes DNS specification that is implemented.
const VERSION: &str = "1.1.0";

/// The data of a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Data {
    /// An A or AAAA record.
    Address(IpAddr),
    Cname(String),
    Ptr(String),
    /// The port and the target name.
    Srv(u16, String),
    Txt(&'static str),
}

impl Data {
    /// The type of the record.
    pub fn kind(&self) -> u16 {
        match self {
            Data::Address(IpAddr::V4(_)) => kind::A,
            Data::Address(IpAddr::V6(_)) => kind::AAAA,
            Data::Cname(_) => kind::CNAME,
            Data::Ptr(_) => kind::PTR,
            Data::Srv(..) => kind::SRV,
            Data::Txt(_) => kind::TXT,
        }
    }

    /// Whether the record matches a query for this type. A CNAME matches every type.
    pub fn fits(&self, wanted: u16) -> bool {
        matches!(self, Data::Cname(_)) || [kind::ANY, self.kind()].contains(&wanted)
    }
}

/// A record's name and data.
pub type ResourceRecord = (String, Data);

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// The records at the name, of any type; empty if the name only has subdomains.
    Records(Vec<ResourceRecord>),
    /// The name does not exist.
    Nothing,
    /// The name is outside the cluster domain.
    Foreign,
}

/// Looks up a name, given as its lower-case labels from left to right. `domain` is the cluster domain, and `wanted` is
/// the type of the query.
pub fn look_up(services: &Services, domain: &str, labels: &[&str], wanted: u16) -> Found {
    let name = labels.join(".");
    if let Some(reversed) =
        labels.strip_suffix(&["arpa"]).filter(|rest| matches!(rest, [.., "in-addr" | "ip6"]))
    {
        return match address_of(reversed).map(|ip| names_of(services, domain, ip)) {
            Some(names) if !names.is_empty() => {
                Found::Records(names.into_iter().map(|n| (name.clone(), Data::Ptr(n))).collect())
            }
            _ => Found::Foreign,
        };
    }
    let domain_labels: Vec<&str> = domain.split('.').collect();
    let Some(inside) = labels.strip_suffix(&domain_labels[..]) else { return Found::Foreign };
    let records = match inside {
        [] | ["svc" | "pod"] => Some(Vec::new()),
        ["dns-version"] => Some(vec![(name, Data::Txt(VERSION))]),
        [namespace, "svc" | "pod"] => services.has_namespace(namespace).then(Vec::new),
        [address, _, "pod"] => {
            let ip =
                [".", ":"].into_iter().find_map(|mark| address.replace('-', mark).parse().ok());
            ip.map(|ip| vec![(name, Data::Address(ip))])
        }
        [rest @ .., service, namespace, "svc"] => {
            let key = ((*namespace).to_owned(), (*service).to_owned());
            let found = services.get(&key);
            found.and_then(|service| {
                Lookup { services, domain, key: &key, service }.below(&name, rest, wanted)
            })
        }
        _ => None,
    };
    records.map_or(Found::Nothing, Found::Records)
}

/// `["7", "0", "43", "10", "in-addr"]` is 10.43.0.7; `ip6` is preceded by 32 hexadecimal digits.
pub(super) fn address_of(reversed: &[&str]) -> Option<IpAddr> {
    let parts: Vec<&str> = reversed.iter().rev().copied().collect();
    match &parts[..] {
        ["in-addr", numbers @ ..] => numbers.join(".").parse().ok().map(IpAddr::V4),
        ["ip6", digits @ ..] if digits.len() == 32 && digits.iter().all(|d| d.len() == 1) => {
            Some(Ipv6Addr::from_bits(u128::from_str_radix(&digits.concat(), 16).ok()?).into())
        }
        _ => None,
    }
}

/// The fully qualified name of a Service.
fn name_of((namespace, service): &Name, domain: &str) -> String {
    format!("{service}.{namespace}.svc.{domain}")
}

/// The reverse names of an address: that of its Service, or those of endpoints with a hostname.
fn names_of(services: &Services, domain: &str, ip: IpAddr) -> Vec<String> {
    let mut names = Vec::new();
    for (key, service) in services.iter() {
        let name = name_of(key, domain);
        match &service.target {
            Target::Address(own) if own.iter().any(|own| own == ip) => return vec![name],
            Target::Headless => {
                let endpoints = services.slices(key).flat_map(|slice| &slice.endpoints);
                let named = endpoints.filter(|e| e.ip == ip).filter_map(|e| e.hostname.as_ref());
                names.extend(named.map(|host| format!("{host}.{name}")));
            }
            _ => {}
        }
    }
    names
}

/// An endpoint's label under its Service's name.
fn host_of(endpoint: &Endpoint) -> String {
    endpoint.hostname.clone().unwrap_or_else(|| endpoint.ip.to_string().replace(['.', ':'], "-"))
}

/// A lookup under one Service's name.
struct Lookup<'a> {
    services: &'a Services,
    domain: &'a str,
    key: &'a Name,
    service: &'a Service,
}

impl Lookup<'_> {
    /// The records for a name under the Service, where `rest` holds the labels before the Service name; `None` if the
    /// name does not exist.
    fn below(&self, name: &str, rest: &[&str], wanted: u16) -> Option<Vec<ResourceRecord>> {
        let own = name_of(self.key, self.domain);
        match (&self.service.target, rest) {
            (Target::External(other), []) => Some(vec![(name.into(), Data::Cname(other.clone()))]),
            (Target::External(_), _) => None,
            (Target::Headless, []) if self.endpoints().next().is_none() => None,
            (_, []) if wanted == kind::SRV => Some(self.ports(name, &own, |_, _| true)),
            (Target::Address(ips), []) => {
                Some(ips.iter().map(|ip| (name.into(), Data::Address(ip))).collect())
            }
            (Target::Headless, []) => {
                let all = self.reachable().into_iter();
                let addresses = all.map(|(_, e)| (name.to_owned(), Data::Address(e.ip)));
                Some(unique(addresses.collect()))
            }
            (_, [host]) if !host.starts_with('_') => {
                let named = self.endpoints().filter(|(_, e)| host_of(e) == *host);
                some(unique(named.map(|(_, e)| (name.to_owned(), Data::Address(e.ip))).collect()))
            }
            (_, [port, protocol]) => {
                let named = (port.strip_prefix('_')?, protocol.strip_prefix('_')?);
                some(self.ports(name, &own, |port, protocol| (port, protocol) == named))
            }
            (_, ["_tcp" | "_udp" | "_sctp"]) => Some(Vec::new()),
            _ => None,
        }
    }

    /// Ready endpoints with the ports of their slice.
    fn endpoints(&self) -> impl Iterator<Item = (&[EndpointPort], &Endpoint)> {
        let slices = self.services.slices(self.key);
        slices.flat_map(|s| s.endpoints.iter().filter(|e| e.ready).map(|e| (&s.ports[..], e)))
    }

    /// The endpoints that clients should choose from. A Service that publishes all of them serves peer discovery, which
    /// must see the same members on every node.
    fn reachable(&self) -> Vec<(&[EndpointPort], &Endpoint)> {
        let mut all = self.endpoints().collect();
        if !self.service.publishes_unready {
            self.services.withdraw(&mut all, |(_, e): &(_, &Endpoint)| e.ip);
        }
        all
    }

    /// SRV records for the ports that `fits` selects by name and protocol.
    fn ports(
        &self,
        name: &str,
        own: &str,
        fits: impl Fn(&str, &str) -> bool,
    ) -> Vec<ResourceRecord> {
        if self.service.target == Target::Headless {
            let all = self
                .reachable()
                .into_iter()
                .flat_map(|(ports, e)| ports.iter().map(move |p| (p, e)));
            let fit = all.filter(|(p, _)| fits(&p.name, p.protocol.name()));
            let at = fit.map(|(p, e)| Data::Srv(p.port, format!("{}.{own}", host_of(e))));
            return unique(at.map(|data| (name.to_owned(), data)).collect());
        }
        let ports = self.service.ports.iter();
        let fit = ports.filter(|p| fits(&p.name, p.protocol.name()));
        unique(fit.map(|p| (name.to_owned(), Data::Srv(p.port, own.to_owned()))).collect())
    }
}

fn some(records: Vec<ResourceRecord>) -> Option<Vec<ResourceRecord>> {
    (!records.is_empty()).then_some(records)
}

/// An endpoint may appear in several slices.
fn unique(mut records: Vec<ResourceRecord>) -> Vec<ResourceRecord> {
    records.sort_unstable();
    records.dedup();
    records
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::testing::{services, spec};
    use serde_json::json;

    fn found(name: &str) -> Found {
        found_for(name, kind::A)
    }

    fn found_for(name: &str, wanted: u16) -> Found {
        let headless = spec(json!({"clusterIP": "None"}));
        let external = json!({"type": "ExternalName", "externalName": "db.example.com"});
        let services = services(&[
            ("web", spec(json!({"clusterIP": "10.43.0.7"})), &[("ready", "10.42.1.5")]),
            ("peers", headless, &[("ready", "10.42.1.5"), ("ending", "10.42.1.6")]),
            ("empty", spec(json!({"clusterIP": "None"})), &[("ending", "10.42.1.6")]),
            ("away", external, &[]),
            (
                "both",
                spec(json!({"clusterIP": "fd00::a7", "clusterIPs": ["fd00::a7", "10.43.0.8"]})),
                &[],
            ),
            ("six", spec(json!({"clusterIP": "None"})), &[("ready", "fd42::5")]),
        ]);
        look_up(&services, "cluster.local", &name.split('.').collect::<Vec<_>>(), wanted)
    }

    fn data(name: &str) -> Vec<Data> {
        match found(name) {
            Found::Records(records) => records.into_iter().map(|(_, data)| data).collect(),
            other => panic!("{name}: {other:?}"),
        }
    }

    fn a(ip: &str) -> Vec<Data> {
        vec![Data::Address(ip.parse().unwrap())]
    }

    #[test]
    fn names_resolve_as_the_specification_requires() {
        assert_eq!(data("web.shop.svc.cluster.local"), a("10.43.0.7"));
        assert_eq!(data("peers.shop.svc.cluster.local"), a("10.42.1.5"));
        assert_eq!(data("10-42-1-5.peers.shop.svc.cluster.local"), a("10.42.1.5"));
        assert_eq!(data("10-42-1-9.shop.pod.cluster.local"), a("10.42.1.9"));
        let away = Data::Cname("db.example.com".into());
        assert_eq!(data("away.shop.svc.cluster.local"), [away]);
        let port = Data::Srv(80, "web.shop.svc.cluster.local".into());
        assert_eq!(data("_http._tcp.web.shop.svc.cluster.local"), [port]);
        let port = Data::Srv(8080, "10-42-1-5.peers.shop.svc.cluster.local".into());
        assert_eq!(data("_http._tcp.peers.shop.svc.cluster.local"), [port]);
        assert_eq!(data("dns-version.cluster.local"), [Data::Txt("1.1.0")]);
        let name = Data::Ptr("web.shop.svc.cluster.local".into());
        assert_eq!(data("7.0.43.10.in-addr.arpa"), [name]);
    }

    #[test]
    fn name_with_only_subdomains_exists() {
        for name in ["cluster.local", "svc.cluster.local", "shop.svc.cluster.local"] {
            assert_eq!(data(name), [], "{name}");
        }
        assert_eq!(data("_tcp.web.shop.svc.cluster.local"), []);
    }

    #[test]
    fn missing_names_are_distinguished_from_external_ones() {
        for name in [
            "missing.shop.svc.cluster.local",
            "web.stall.svc.cluster.local",
            "stall.svc.cluster.local",
            "x.web.shop.svc.cluster.local",
            "_ftp._tcp.web.shop.svc.cluster.local",
            "10-42-1-6.peers.shop.svc.cluster.local",
            "x.cluster.local",
        ] {
            assert_eq!(found(name), Found::Nothing, "{name}");
        }
        for name in ["example.com", "local", "web.shop.svc", "1.2.0.192.in-addr.arpa"] {
            assert_eq!(found(name), Found::Foreign, "{name}");
        }
    }

    #[test]
    fn ipv6_names_resolve_in_both_directions() {
        assert_eq!(data("both.shop.svc.cluster.local"), [a("fd00::a7"), a("10.43.0.8")].concat());
        for name in ["six.shop.svc", "fd42--5.six.shop.svc", "fd42--5.shop.pod"] {
            assert_eq!(data(&format!("{name}.cluster.local")), a("fd42::5"));
        }
        let reversed = format!("7.a.{}d.f.ip6.arpa", "0.".repeat(28));
        assert_eq!(data(&reversed), [Data::Ptr("both.shop.svc.cluster.local".into())]);
        assert_eq!(found(&reversed[2..]), Found::Foreign);
    }

    #[test]
    fn records_beyond_the_specification_match_coredns() {
        let web = "web.shop.svc.cluster.local";
        let peers = "peers.shop.svc.cluster.local";
        for (name, port, target) in
            [(web, 80, web.into()), (peers, 8080, format!("10-42-1-5.{peers}"))]
        {
            let expected = vec![(name.into(), Data::Srv(port, target))];
            assert_eq!(found_for(name, kind::SRV), Found::Records(expected));
        }
        assert_eq!(data(&format!("10-42-1-5.{web}")), a("10.42.1.5"));
        assert_eq!(found("empty.shop.svc.cluster.local"), Found::Nothing);
    }
}
