//! Checks the generated rules against the NetworkPolicy semantics, with random policies, pods and changes, and an
//! interpreter for the nftables rules.

use super::objects::{Pod, Policy};
use super::table::Table;
use super::{Name, Policies, kernel::LocalNode};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::IpAddr;

const NAMESPACES: [&str; 3] = ["x", "y", "z"];
const PORTS: [u16; 3] = [80, 81, 82];
/// The Kubernetes and nftables names of the protocols.
const PROTOCOLS: [(&str, &str); 2] = [("TCP", "tcp"), ("UDP", "udp")];

// --- Reference implementation on API objects ---

/// A pod: namespace, labels, address, and the name of its port 81.
#[derive(Clone, Debug, PartialEq)]
struct Peer {
    namespace: String,
    labels: BTreeMap<String, String>,
    ip: IpAddr,
    port: &'static str,
}

#[derive(Debug, Default)]
struct World {
    namespaces: BTreeMap<String, BTreeMap<String, String>>,
    pods: BTreeMap<Name, Peer>,
    policies: BTreeMap<Name, Value>,
}

fn selects(selector: &Value, labels: &BTreeMap<String, String>) -> bool {
    let exact = selector["matchLabels"].as_object().into_iter().flatten();
    let mut terms = selector["matchExpressions"].as_array().into_iter().flatten();
    exact.into_iter().all(|(k, v)| labels.get(k).is_some_and(|have| v == have))
        && terms.all(|term| {
            let have = labels.get(term["key"].as_str().unwrap());
            let is_in =
                have.is_some_and(|h| term["values"].as_array().unwrap().contains(&json!(h)));
            match term["operator"].as_str().unwrap() {
                "In" => is_in,
                _ => !is_in,
            }
        })
}

impl World {
    fn pod_at(&self, ip: IpAddr) -> Option<&Peer> {
        self.pods.values().find(|pod| pod.ip == ip)
    }

    fn is_peer(&self, namespace: &str, peer: &Value, ip: IpAddr) -> bool {
        if let Some(block) = peer.get("ipBlock") {
            let is_in =
                |net: &Value| net.as_str().unwrap().parse::<ipnet::IpNet>().unwrap().contains(&ip);
            let mut except = block["except"].as_array().into_iter().flatten();
            return is_in(&block["cidr"]) && !except.any(is_in);
        }
        let Some(pod) = self.pod_at(ip) else { return false };
        let is_place = match peer.get("namespaceSelector") {
            Some(selector) => selects(selector, &self.namespaces[&pod.namespace]),
            None => pod.namespace == namespace,
        };
        is_place && peer.get("podSelector").is_none_or(|s| selects(s, &pod.labels))
    }

    fn is_port(&self, port: &Value, server: IpAddr, protocol: &str, number: u16) -> bool {
        let of_name = |name: &str| {
            number == 81
                && self.pod_at(server).is_some_and(|pod| pod.port == name)
                && protocol == "TCP"
        };
        port.get("protocol").map_or("TCP", |p| p.as_str().unwrap()) == protocol
            && match &port["port"] {
                Value::Null => true,
                Value::String(name) => of_name(name),
                first => {
                    let first = first.as_u64().unwrap();
                    let last = port["endPort"].as_u64().unwrap_or(first);
                    (first..=last).contains(&number.into())
                }
            }
    }

    /// Whether a pod's policies allow traffic with the other end in a direction.
    fn allows(
        &self,
        way: &str,
        own: IpAddr,
        other: IpAddr,
        server: IpAddr,
        to: (&str, u16),
    ) -> bool {
        let Some(pod) = self.pod_at(own) else { return true };
        let isolating = self.policies.iter().filter(|((namespace, _), policy)| {
            let types = &policy["spec"]["policyTypes"];
            *namespace == pod.namespace
                && selects(&policy["spec"]["podSelector"], &pod.labels)
                && types.as_array().unwrap().contains(&json!(way))
        });
        let isolating: Vec<_> = isolating.collect();
        let (rules, peers) = if way == "Ingress" { ("ingress", "from") } else { ("egress", "to") };
        let any = |list: &Value, is: &dyn Fn(&Value) -> bool| match list.as_array() {
            Some(list) if !list.is_empty() => list.iter().any(is),
            _ => true,
        };
        isolating.is_empty()
            || own == other
            || isolating.iter().any(|((namespace, _), policy)| {
                policy["spec"][rules].as_array().into_iter().flatten().any(|rule| {
                    any(&rule[peers], &|peer| self.is_peer(namespace, peer, other))
                        && any(&rule["ports"], &|port| self.is_port(port, server, to.0, to.1))
                })
            })
    }
}

// --- Interpreter for the generated nftables rules ---

/// A connection as conntrack records it.
struct Connection {
    client: IpAddr,
    server: IpAddr,
    protocol: &'static str,
    port: u16,
}

fn has_element(table: &Table, set: &str, element: (IpAddr, Option<u16>)) -> bool {
    let set = set.trim_start_matches('@').strip_suffix("-ip").expect("a set of IPv4");
    table.sets[set].elements.contains_key(&element)
}

/// The verdict of a chain; None if it has none.
fn verdict(table: &Table, chain: &str, connection: &Connection) -> Option<bool> {
    for rule in table.rules.chains[chain].lines() {
        let mut words = rule.split(' ');
        let mut next = || words.next().unwrap_or_else(|| panic!("{rule:?} is incomplete"));
        // The first condition that does not hold ends the rule.
        let end = |direction: &str| match direction {
            "original" => connection.client,
            "reply" => connection.server,
            other => panic!("{other} in {rule:?}"),
        };
        let outcome = loop {
            let holds = match next() {
                "accept" => break Some(true),
                "drop" => break Some(false),
                "counter" => true,
                "jump" => break verdict(table, next(), connection),
                "meta" => {
                    assert_eq!(next(), "l4proto");
                    next() == connection.protocol
                }
                "ct" => {
                    let direction = next();
                    match next() {
                        "proto-src" => {
                            assert_eq!((direction, next()), ("reply", "{"));
                            listed(&mut next, |range| {
                                let (first, last) = range.split_once('-').unwrap_or((range, range));
                                (first.parse().unwrap()..=last.parse().unwrap())
                                    .contains(&connection.port)
                            })
                        }
                        "ip" => {
                            assert_eq!(next(), "saddr");
                            let ip = end(direction);
                            match next() {
                                "." => {
                                    assert_eq!(
                                        [next(), next(), next()],
                                        ["ct", "reply", "proto-src"]
                                    );
                                    has_element(table, next(), (ip, Some(connection.port)))
                                }
                                "!=" => {
                                    assert_eq!(next(), "{");
                                    !listed(&mut next, |net| is_in(net, ip))
                                }
                                set if set.starts_with('@') => has_element(table, set, (ip, None)),
                                net => is_in(net, ip),
                            }
                        }
                        other => panic!("{other} in {rule:?}"),
                    }
                }
                other => panic!("{other} in {rule:?}"),
            };
            if !holds {
                break None;
            }
        };
        if outcome.is_some() {
            return outcome;
        }
    }
    None
}

/// Whether any element of a list that ends with `}` matches.
fn listed<'a>(next: &mut impl FnMut() -> &'a str, is: impl Fn(&str) -> bool) -> bool {
    let mut found = false;
    loop {
        match next() {
            "}" => return found,
            one => found |= is(one.trim_end_matches(',')),
        }
    }
}

fn is_in(net: &str, ip: IpAddr) -> bool {
    match net.parse::<ipnet::IpNet>() {
        Ok(net) => net.contains(&ip),
        Err(_) => net.parse::<IpAddr>().unwrap() == ip,
    }
}

fn passes(table: &Table, connection: &Connection) -> bool {
    [("egress-ip", connection.client), ("ingress-ip", connection.server)].into_iter().all(
        |(map, ip)| match table.rules.elements.get(&(map, ip.to_string())).map(String::as_str) {
            Some("open") | None => true,
            Some(chain) => {
                verdict(table, chain, connection).expect("every chain ends with a verdict")
            }
        },
    )
}

// --- Random cluster states ---

struct Generator(StdRng);

impl Generator {
    fn below(&mut self, count: usize) -> usize {
        self.0.random_range(0..count)
    }

    fn of<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    fn labels(&mut self) -> BTreeMap<String, String> {
        let value = |chance: &mut Self| chance.of(&["a", "b"]).to_owned();
        let mut labels = BTreeMap::from([("app".to_owned(), value(self))]);
        if self.below(2) == 0 {
            labels.insert("tier".into(), value(self));
        }
        labels
    }

    fn selector(&mut self) -> Value {
        let key = self.of(&["app", "tier"]);
        let value = self.of(&["a", "b"]);
        match self.below(4) {
            0 => json!({}),
            1 => {
                json!({"matchExpressions": [{"key": key, "operator": "NotIn", "values": [value]}]})
            }
            _ => json!({"matchLabels": {key: value}}),
        }
    }

    fn peer(&mut self) -> Value {
        match self.below(5) {
            0 => json!({"podSelector": self.selector()}),
            1 => json!({"namespaceSelector": self.selector()}),
            2 => {
                json!({"ipBlock": {"cidr": "10.42.0.0/16", "except": ["10.42.0.0/30", "10.42.1.2/32"]}})
            }
            3 => json!({"ipBlock": {"cidr": "0.0.0.0/0"}}),
            _ => json!({"podSelector": self.selector(), "namespaceSelector": self.selector()}),
        }
    }

    fn port(&mut self) -> Value {
        match self.below(5) {
            0 => json!({"protocol": "UDP"}),
            1 => json!({"protocol": "TCP", "port": self.of(&["web", "other"])}),
            2 => json!({"protocol": "TCP", "port": 80, "endPort": 81}),
            3 => json!({"protocol": "UDP", "port": self.of(&PORTS)}),
            _ => json!({"port": self.of(&PORTS)}),
        }
    }

    fn rules(&mut self, peers: &str) -> Vec<Value> {
        let rules = 0..self.below(3);
        rules
            .map(|_| {
                let from = 0..self.below(3);
                let ports = 0..self.below(3);
                let from: Vec<Value> = from.map(|_| self.peer()).collect();
                let ports: Vec<Value> = ports.map(|_| self.port()).collect();
                json!({peers: from, "ports": ports})
            })
            .collect()
    }

    fn policy(&mut self, (namespace, name): &Name) -> Value {
        let types = self.of(&[vec!["Ingress"], vec!["Egress"], vec!["Ingress", "Egress"]]);
        json!({
            "metadata": {"namespace": namespace, "name": name, "uid": name},
            "spec": {"podSelector": self.selector(), "policyTypes": types,
                "ingress": self.rules("from"), "egress": self.rules("to")},
        })
    }
}

fn place() -> LocalNode {
    LocalNode {
        pods: vec!["10.42.0.0/24".parse().unwrap()],
        dns: vec!["10.43.0.10".parse().unwrap()],
        ..LocalNode::default()
    }
}

/// Applies one random change to both the model and the implementation.
fn change(chance: &mut Generator, world: &mut World, policies: &mut Policies) {
    let namespace = chance.of(&NAMESPACES).to_owned();
    let name = (namespace.clone(), chance.of(&["1", "2", "3"]).to_owned());
    match chance.below(8) {
        0 => {
            let labels = chance.labels();
            policies.set_namespace(namespace.clone(), Some(labels.clone()));
            world.namespaces.insert(namespace, labels);
        }
        1 | 2 => {
            let new = chance.policy(&name);
            let typed: NetworkPolicy = serde_json::from_value(new.clone()).unwrap();
            policies.set_policy(name.clone(), Policy::of(&typed));
            world.policies.insert(name, new);
        }
        3 => {
            policies.set_policy(name.clone(), None);
            world.policies.remove(&name);
        }
        4 => {
            policies.see_pod(name.clone(), None);
            world.pods.remove(&name);
        }
        _ => {
            // Each name has an address here and one on another node.
            let of_name = NAMESPACES.iter().position(|n| **n == namespace).unwrap() * 3;
            let last = of_name + name.1.parse::<usize>().unwrap();
            let ip = format!("10.42.{}.{last}", chance.below(2)).parse().unwrap();
            let labels = chance.labels();
            let port = chance.of(&["web", "other"]);
            let ports = vec![(crate::Protocol::Tcp, port.to_owned(), 81)];
            let pod = Pod { uid: String::new(), labels: labels.clone(), ips: vec![ip], ports };
            policies.see_pod(name.clone(), Some(pod));
            world.pods.insert(name, Peer { namespace, labels, ip, port });
        }
    }
}

fn compare(seed: u64) {
    let mut chance = Generator(StdRng::seed_from_u64(seed));
    let mut world = World::default();
    let mut policies = Policies::new(place());
    for name in NAMESPACES {
        let labels = chance.labels();
        policies.set_namespace(name.into(), Some(labels.clone()));
        world.namespaces.insert(name.into(), labels);
    }
    for step in 0..60 {
        change(&mut chance, &mut world, &mut policies);
        let table = policies.table();
        let mut ends: Vec<IpAddr> = world.pods.values().map(|pod| pod.ip).collect();
        ends.push("192.0.2.1".parse().unwrap());
        for _ in 0..40 {
            let client = chance.of(&ends);
            let server = chance.of(&ends);
            let port = chance.of(&PORTS);
            let (word, protocol) = chance.of(&PROTOCOLS);
            let is_here = |ip: IpAddr| place().has(ip);
            let to = (word, port);
            let expected = (!is_here(client) || world.allows("Egress", client, server, server, to))
                && (!is_here(server) || world.allows("Ingress", server, client, server, to));
            let found = passes(&table, &Connection { client, server, protocol, port });
            assert_eq!(
                found, expected,
                "seed {seed}, step {step}: {client} to {server} {protocol} {port}\n{world:#?}\n{table:#?}"
            );
        }
    }
}

#[test]
fn rules_match_the_reference_model() {
    (0..60).for_each(compare);
}

fn pod(ip: &str, labels: &[(&str, &str)]) -> Pod {
    let labels = labels.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    Pod { uid: ip.into(), labels, ips: vec![ip.parse().unwrap()], ports: Vec::new() }
}

fn policy(namespace: &str, name: &str, spec: Value) -> (Name, Policy) {
    let object = json!({"metadata": {"namespace": namespace, "name": name}, "spec": spec});
    let typed: NetworkPolicy = serde_json::from_value(object).unwrap();
    ((namespace.into(), name.into()), Policy::of(&typed).unwrap())
}

fn name(namespace: &str, name: &str) -> Name {
    (namespace.into(), name.into())
}

/// A policy `web` that lets pods `app=a` reach port 80 of the pod `p` of this node.
fn web() -> Policies {
    let mut policies = Policies::new(place());
    let from = json!([{"podSelector": {"matchLabels": {"app": "a"}}}]);
    let (of, rule) = policy(
        "x",
        "web",
        json!({"podSelector": {"matchLabels": {"app": "web"}},
        "policyTypes": ["Ingress"], "ingress": [{"from": from, "ports": [{"port": 80}]}]}),
    );
    policies.set_policy(of, Some(rule));
    policies.see_pod(name("x", "p"), Some(pod("10.42.0.5", &[("app", "web")])));
    policies
}

#[test]
fn new_pod_adds_only_a_set_element() {
    let mut policies = web();
    let before = policies.table();
    assert_eq!(
        before.rules.chains["ingress/10.42.0.5"],
        "ct original ip saddr 10.42.0.5 accept\njump ingress/x/web\ncounter drop\n"
    );
    assert_eq!(
        before.rules.chains["ingress/x/web"],
        "ct original ip saddr @set-1-ip meta l4proto tcp ct reply proto-src { 80 } accept\n"
    );
    policies.see_pod(name("x", "a"), Some(pod("10.42.7.1", &[("app", "a")])));
    policies.see_pod(name("y", "a"), Some(pod("10.42.7.2", &[("app", "a")])));
    let after = policies.table();
    assert_eq!(after.script(&before, "inet t"), "add element inet t set-1-ip { 10.42.7.1 }\n");
    assert_eq!(after.script(&after, "inet t"), "");
}

#[test]
fn policies_apply_to_local_pod_before_its_ip_is_reported() {
    let mut policies = web();
    let started = |ip: &str| BTreeMap::from([(name("x", "q"), pod(ip, &[("app", "web")]))]);
    policies.set_started(&started("10.42.0.6"));
    let chain = |policies: &mut Policies, ip: &str| {
        policies.table().rules.elements.get(&("ingress-ip", ip.to_owned())).cloned()
    };
    assert_eq!(chain(&mut policies, "10.42.0.6").unwrap(), "ingress/10.42.0.6");
    // The pod's labels change in the API.
    let seen = Pod { uid: "10.42.0.6".into(), ..pod("10.42.0.9", &[("app", "other")]) };
    policies.see_pod(name("x", "q"), Some(seen));
    assert_eq!(chain(&mut policies, "10.42.0.6").unwrap(), "open");
    assert_eq!(chain(&mut policies, "10.42.0.9"), None);
    policies.set_started(&BTreeMap::new());
    assert_eq!(chain(&mut policies, "10.42.0.6"), None);
}

#[test]
fn policy_allowing_kube_dns_allows_cluster_dns() {
    let mut policies = Policies::new(place());
    policies.set_namespace("kube-system".into(), Some(BTreeMap::new()));
    let to =
        json!([{"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}]);
    let (of, rule) = policy(
        "x",
        "dns",
        json!({"podSelector": {}, "policyTypes": ["Egress"],
        "egress": [{"to": to, "ports": [{"protocol": "UDP", "port": 53}]}]}),
    );
    policies.set_policy(of, Some(rule));
    policies.see_pod(name("x", "p"), Some(pod("10.42.0.5", &[])));
    let table = policies.table();
    let can_reach = |server: &str, protocol, port| {
        let client = "10.42.0.5".parse().unwrap();
        let server = server.parse().unwrap();
        passes(&table, &Connection { client, server, protocol, port })
    };
    assert!(can_reach("10.43.0.10", "udp", 53));
    assert!(!can_reach("10.43.0.10", "tcp", 53) && !can_reach("10.43.0.11", "udp", 53));
}
