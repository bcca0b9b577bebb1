//! Evaluates NetworkPolicies for one connection. A fact that the user may not read counts in favor of the connection.

use super::ports::{declared, protocol, target};
use crate::cluster::{Cluster, Read};
use crate::object::{joined, plain};
use ipnet::IpNet;
use rkube_api::ingress::identity;
use rkube_api::kinds;
use rkube_api::object::{list, namespace, text};
use rkube_api::selector::LabelSelector;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::IpAddr;

pub const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";

#[derive(Clone, Copy, PartialEq)]
pub enum Direction {
    Ingress,
    Egress,
}

impl Direction {
    /// The field of a policy's spec that holds the rules.
    pub fn rules_field(self) -> &'static str {
        if self == Direction::Ingress { "ingress" } else { "egress" }
    }

    /// The field of a rule that holds the peers.
    pub fn peers_field(self) -> &'static str {
        if self == Direction::Ingress { "from" } else { "to" }
    }

    pub fn rules(self, policy: &Value) -> &[Value] {
        list(&policy["spec"][self.rules_field()])
    }

    pub fn applies(self, policy: &Value) -> bool {
        let types = list(&policy["spec"]["policyTypes"]);
        types.iter().any(|kind| text(kind).eq_ignore_ascii_case(self.rules_field()))
    }
}

/// The other end of a connection.
#[derive(Clone, Copy)]
pub enum Peer<'p> {
    Any,
    Pod(&'p Value),
    /// Cluster DNS, which policies select as the pods `k8s-app=kube-dns` of `kube-system`.
    Dns,
    /// The nodes' proxy for Ingresses and Gateways.
    Proxy,
}

/// The destination port of a connection.
#[derive(Clone, Copy)]
pub struct Port<'p> {
    pub protocol: &'p str,
    pub number: i64,
    pub name: &'p str,
}

impl<'p> Port<'p> {
    pub const DNS: Port<'static> = Port { protocol: "UDP", number: 53, name: "dns" };

    /// The port of a pod to which a Service port forwards.
    pub fn behind(port: &'p Value, pod: &'p Value) -> Option<Self> {
        let protocol_name = protocol(port);
        let number = target(port, pod)?;
        let own = declared(pod)
            .find(|own| own["containerPort"] == number && protocol(own) == protocol_name);
        Some(Port {
            protocol: protocol_name,
            number,
            name: own.map_or("", |own| text(&own["name"])),
        })
    }

    pub fn as_rule(self) -> Value {
        json!({"protocol": self.protocol, "port": self.number})
    }

    fn is_in(self, allowed: &Value) -> bool {
        protocol(allowed) == self.protocol
            && match allowed["port"].as_i64() {
                Some(first) => {
                    (first..=allowed["endPort"].as_i64().unwrap_or(first)).contains(&self.number)
                }
                None => allowed["port"].is_null() || allowed["port"] == self.name,
            }
    }
}

/// The policies that isolate a pod in one direction.
pub struct Isolation<'a> {
    pub direction: Direction,
    /// Not empty. The policy with the broadest selector comes first.
    pub policies: Vec<&'a Value>,
}

impl<'a> Isolation<'a> {
    /// `None` if the pod is not isolated.
    pub fn of(cluster: &Cluster<'a>, pod: &Value, direction: Direction) -> Option<Self> {
        if pod["spec"]["hostNetwork"] == true {
            return None;
        }
        let selector =
            |policy: &Value| LabelSelector::from_value(&policy["spec"]["podSelector"]).ok();
        let all = cluster.list(kinds::NETWORK_POLICY, namespace(pod))?.iter();
        let mut policies = Vec::from_iter(all.filter(|policy| {
            direction.applies(policy)
                && selector(policy)
                    .is_some_and(|selector| selector.matches(&pod["metadata"]["labels"]))
        }));
        policies.sort_by_key(|policy| selector(policy).map(|s| s.requirements().len()));
        (!policies.is_empty()).then_some(Isolation { direction, policies })
    }

    /// The policy and the index of the first rule that allows a connection.
    pub fn allowing(
        &self,
        cluster: &Cluster<'_>,
        peer: Peer<'_>,
        port: Port<'_>,
    ) -> Option<(&'a Value, usize)> {
        self.policies.iter().find_map(|&policy| {
            let index = self.direction.rules(policy).iter().position(|rule| {
                let ports = list(&rule["ports"]);
                let peers = list(&rule[self.direction.peers_field()]);
                (ports.is_empty() || ports.iter().any(|allowed| port.is_in(allowed)))
                    && (peers.is_empty()
                        || peers.iter().any(|allowed| peer.is_in(cluster, policy, allowed)))
            })?;
            Some((policy, index))
        })
    }

    /// Describes what each policy allows.
    pub fn evidence(&self) -> impl Iterator<Item = String> {
        self.policies.iter().map(|policy| {
            let rules =
                self.direction.rules(policy).iter().map(|rule| rule_text(rule, self.direction));
            let name = rkube_api::object::name(policy);
            let way = self.direction.rules_field();
            match Vec::from_iter(rules).join("; ").as_str() {
                "" => format!("NetworkPolicy {name} allows no {way}"),
                rules => format!("NetworkPolicy {name} allows {way} only {rules}"),
            }
        })
    }
}

impl Peer<'_> {
    fn is_in(self, cluster: &Cluster<'_>, policy: &Value, allowed: &Value) -> bool {
        let selector =
            |field| allowed.get(field).and_then(|value| LabelSelector::from_value(value).ok());
        let pods = selector("podSelector").unwrap_or_else(LabelSelector::everything);
        let namespaces = selector("namespaceSelector");
        let selects_namespace = |name: &str, assumed: Option<&BTreeMap<String, String>>| {
            let Some(namespaces) = &namespaces else { return name == namespace(policy) };
            if namespaces.requirements().iter().all(|required| required.key == NAMESPACE_NAME) {
                return namespaces.matches(&json!({NAMESPACE_NAME: name}));
            }
            match cluster.get(kinds::NAMESPACE, "", name) {
                Read::Found(found) => namespaces.matches(&found["metadata"]["labels"]),
                Read::Absent => assumed.is_some_and(|labels| namespaces.matches(labels)),
                Read::Unknown => true,
            }
        };
        match (self, allowed.get("ipBlock")) {
            // A block admits the proxy if it contains the address of the pod's node, which is not checked.
            (Peer::Any, _) | (Peer::Proxy, Some(_)) => true,
            (Peer::Proxy, None) => {
                let selects = |name: &str, assumed: &_| selects_namespace(name, Some(assumed));
                identity::is_selected(&pods, selects, &BTreeMap::new())
            }
            (Peer::Dns, Some(block)) => {
                let service = cluster.get(kinds::SERVICE, "kube-system", "kube-dns").found();
                service.is_none_or(|service| may_contain(block, &service["spec"]["clusterIP"]))
            }
            (Peer::Dns, None) => {
                pods.matches(&json!({"k8s-app": "kube-dns"}))
                    && selects_namespace("kube-system", None)
            }
            (Peer::Pod(pod), Some(block)) => may_contain(block, &pod["status"]["podIP"]),
            (Peer::Pod(pod), None) => {
                pods.matches(&pod["metadata"]["labels"]) && selects_namespace(namespace(pod), None)
            }
        }
    }
}

fn may_contain(block: &Value, address: &Value) -> bool {
    let Ok(address) = text(address).parse::<IpAddr>() else { return true };
    let contains =
        |cidr: &Value| text(cidr).parse::<IpNet>().is_ok_and(|net| net.contains(&address));
    contains(&block["cidr"]) && !list(&block["except"]).iter().any(contains)
}

/// Describes a rule: `from pods app=web at 8080/TCP`.
fn rule_text(rule: &Value, direction: Direction) -> String {
    let peer = |peer: &Value| {
        let labels = |field| Some(LabelSelector::from_value(peer.get(field)?).ok()?.to_string());
        let pods = match labels("podSelector").filter(|labels| !labels.is_empty()) {
            Some(labels) => format!("pods {labels}"),
            None => "all pods".into(),
        };
        match (peer.get("ipBlock"), labels("namespaceSelector").as_deref()) {
            (Some(block), _) => match joined(list(&block["except"]).iter().map(text)).as_str() {
                "" => plain(&block["cidr"]),
                except => format!("{} except {except}", text(&block["cidr"])),
            },
            (None, None) => format!("{pods} of its namespace"),
            (None, Some("")) => format!("{pods} of all namespaces"),
            (None, Some(labels)) => format!("{pods} of the namespaces {labels}"),
        }
    };
    let port = |port: &Value| match (&port["port"], &port["endPort"]) {
        (Value::Null, _) => format!("all {} ports", protocol(port)),
        (only, Value::Null) => format!("{}/{}", plain(only), protocol(port)),
        (first, last) => format!("{first}-{last}/{}", protocol(port)),
    };
    let word = direction.peers_field();
    let peers = match list(&rule[word]) {
        [] => "anywhere".into(),
        peers => joined(peers.iter().map(peer)),
    };
    match list(&rule["ports"]) {
        [] => format!("{word} {peers}"),
        ports => format!("{word} {peers} at {}", joined(ports.iter().map(port))),
    }
}
