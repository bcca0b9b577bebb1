//! Exposes load balancers, node ports, host ports, Ingresses and Gateways on the host's `localhost`, because the nodes
//! are on a separate network. Each port is forwarded as long as it has a target. If the host already uses a port,
//! another one is chosen. Each mapping is printed, and listed in a ConfigMap ([`published`]).

mod forward;
mod published;
mod udp;

pub use forward::{Publisher, free_port, relay_tcp, relay_udp};

use crate::names::Names;
use forward::Forwarders;
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node, Pod, Service, ServicePort};
use k8s_openapi::api::networking::v1::{Ingress, IngressLoadBalancerIngress};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::{Api, Client, Resource, ResourceExt};
use rkube_api::extensions::balancer;
use rkube_api::gateway::{self, Gateway, Listener, Protocol};
use rkube_api::host_port::HostPort;
use rkube_api::object::list;
use rkube_api::object::typed::is_node_ready;
use rkube_net::nft::Protocol as Transport;
use rkube_runtime::list_watch::Event;
use rkube_runtime::{GatewayWatch, ListWatch};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

/// The target of a forwarded port.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Target {
    /// A description for the user, such as `service default/web`.
    description: String,
    transport: Transport,
    /// `http`, `https`, or empty if unknown.
    scheme: &'static str,
    /// The creation time of the object.
    since: Option<Time>,
    claim: Claim,
    /// The node addresses to forward to. Empty for a node port, until [`targets`] adds all nodes.
    nodes: Vec<SocketAddr>,
    /// For a port on a node's loopback address: the node's network namespace, from which alone it is reachable.
    netns: Option<PathBuf>,
}

/// How a target holds its port on the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Claim {
    Exclusive,
    /// A load balancer that lets the Ingress proxy listen in its place.
    Shareable,
    IngressProxy,
}

/// Targets by protocol and port.
type Targets = BTreeMap<(Transport, u16), Target>;

/// Keeps the forwarded ports in sync with the cluster. Never returns.
pub async fn serve(client: Client, names: Names, publisher: Publisher) -> ! {
    let (ports, to_publish) = watch::channel(published::Ports::new());
    let _publisher =
        AbortOnDropHandle::new(tokio::spawn(published::keep(client.clone(), to_publish)));
    let mut services = ListWatch::<Service>::new(Api::all(client.clone()));
    let mut pods = ListWatch::<Pod>::new(Api::all(client.clone())).fields("status.phase=Running");
    let mut nodes = ListWatch::<Node>::new(Api::all(client.clone()));
    let mut of_pods = BTreeMap::new();
    let mut addresses = BTreeMap::new();
    let mut ingresses = ListWatch::<Ingress>::new(Api::all(client.clone()));
    let mut gateways = GatewayWatch::new(client);
    let mut of_gateways = Vec::new();
    let mut of_services = BTreeMap::new();
    let mut of_ingresses = BTreeMap::new();
    let mut forwarders = Forwarders::new(publisher);
    loop {
        tokio::select! {
            event = services.next() => apply_event(event, &mut of_services, of_service),
            event = pods.next() => apply_event(event, &mut of_pods, |pod| of_pod(pod, &names)),
            event = nodes.next() => apply_event(event, &mut addresses, ready_addresses),
            event = ingresses.next() => apply_event(event, &mut of_ingresses, of_ingress),
            objects = gateways.next() => {
                of_gateways = gateway::gateways(&objects).iter().flat_map(of_gateway).collect();
            }
        }
        let of_proxy = of_ingresses.values().chain([&of_gateways]);
        let all = of_proxy.chain(of_services.values()).chain(of_pods.values());
        let nodes: Vec<IpAddr> = addresses.values().flatten().copied().collect();
        let wanted = targets(all.flatten(), &nodes);
        forwarders.set(wanted).await;
        let open = forwarders.ports();
        ports.send_if_modified(|known| std::mem::replace(known, open) != *known);
    }
}

/// Chooses each port's target as the nodes do: the oldest object wins, unless it shares the port with the Ingress
/// proxy. Ties go to the first in `all`, which starts with the proxy's targets.
fn targets<'a>(all: impl Iterator<Item = &'a (u16, Target)>, nodes: &[IpAddr]) -> Targets {
    let mut targets = Targets::new();
    for (port, target) in all {
        let first = targets.entry((target.transport, *port)).or_insert_with(|| target.clone());
        let is_shared = (first.claim, target.claim) == (Claim::IngressProxy, Claim::Shareable);
        if target.since < first.since && !is_shared {
            *first = target.clone();
        }
    }
    for ((_, port), target) in targets.iter_mut().filter(|(_, goal)| goal.nodes.is_empty()) {
        target.nodes = at(nodes, *port);
    }
    targets
}

/// Applies a watch event to `known`, which maps object names to their ports.
fn apply_event<K: Resource<DynamicType = ()>, T>(
    event: Event<K>,
    known: &mut BTreeMap<String, Vec<T>>,
    ports: impl Fn(&K) -> Vec<T>,
) {
    let objects = match event {
        Event::Listed { items, skipped, .. } => {
            known.retain(|key, _| {
                key.split_once('/').is_some_and(|(ns, n)| skipped.contains(ns, n))
            });
            items
        }
        Event::Applied(object) => vec![object],
        Event::Deleted(object) => {
            known.remove(&name(&object));
            return;
        }
        Event::Undecodable(_) => return,
        Event::Failed(error) => {
            tracing::debug!(%error, "failed to watch the objects to publish on localhost");
            return;
        }
    };
    for object in objects {
        known.insert(name(&object), ports(&object));
    }
}

fn name<K: Resource<DynamicType = ()>>(object: &K) -> String {
    format!("{}/{}", object.namespace().unwrap_or_default(), object.name_any())
}

fn of_service(service: &Service) -> Vec<(u16, Target)> {
    let ip = |entry: &LoadBalancerIngress| entry.ip.as_ref()?.parse().ok();
    let nodes: Vec<IpAddr> = balancer::ingress(service).iter().filter_map(ip).collect();
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    let claim =
        if balancer::can_share_ports(service) { Claim::Shareable } else { Claim::Exclusive };
    let target = |port: &ServicePort, number: i32, nodes: &[IpAddr]| {
        let what = format!("the service {}", name(service));
        let transport = transport(port.protocol.as_deref())?;
        let number = number.try_into().ok()?;
        let since = service.creation_timestamp();
        let nodes = at(nodes, number);
        Some((
            number,
            Target {
                description: what,
                transport,
                scheme: scheme(port),
                since,
                claim,
                nodes,
                netns: None,
            },
        ))
    };
    let mut targets = Vec::new();
    if !nodes.is_empty() {
        targets.extend(ports.clone().filter_map(|port| target(port, port.port, &nodes)));
    }
    targets.extend(ports.filter_map(|port| target(port, port.node_port?, &[])));
    targets
}

/// Returns `None` for SCTP, which is not forwarded.
fn transport(protocol: Option<&str>) -> Option<Transport> {
    Transport::of(protocol).filter(|transport| *transport != Transport::Sctp)
}

fn of_pod(pod: &Pod, names: &Names) -> Vec<(u16, Target)> {
    let node = pod.status.as_ref().and_then(|status| status.host_ip.as_ref()?.parse().ok());
    let target = |port: HostPort| {
        let ip = port.ip.parse().ok().filter(|ip: &IpAddr| !ip.is_unspecified()).or(node)?;
        let node_name = pod.spec.as_ref()?.node_name.as_ref()?;
        let netns = ip.is_loopback().then(|| names.netns(node_name));
        let transport = transport(Some(&port.protocol))?;
        let number = port.port.try_into().ok()?;
        let what = format!("the pod {}", name(pod));
        let since = pod.creation_timestamp();
        Some((
            number,
            Target {
                description: what,
                transport,
                scheme: "",
                since,
                claim: Claim::Exclusive,
                nodes: at(&[ip], number),
                netns,
            },
        ))
    };
    pod.spec.iter().flat_map(HostPort::of).filter_map(target).collect()
}

fn ready_addresses(node: &Node) -> Vec<IpAddr> {
    if !is_node_ready(node) {
        return Vec::new();
    }
    let all = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    all.filter(|a| a.type_ == "InternalIP").filter_map(|a| a.address.parse().ok()).collect()
}

/// Guesses the URL scheme from the port's number, name and application protocol.
fn scheme(port: &ServicePort) -> &'static str {
    let hints = [port.app_protocol.as_deref(), port.name.as_deref()].into_iter().flatten();
    let mut hints = hints.map(|word| word.rsplit('/').next().unwrap_or_default());
    let is = |word: &str, scheme: &str| word == scheme || word.starts_with(&format!("{scheme}-"));
    match port.port {
        443 | 8443 => "https",
        _ if hints.clone().any(|word| is(word, "https")) => "https",
        80 | 8080 => "http",
        _ if hints.any(|word| is(word, "http")) => "http",
        _ => "",
    }
}

fn of_ingress(ingress: &Ingress) -> Vec<(u16, Target)> {
    let balancer = ingress.status.as_ref().and_then(|s| s.load_balancer.as_ref());
    let entries = balancer.and_then(|b| b.ingress.as_ref()).into_iter().flatten();
    let ip = |entry: &IngressLoadBalancerIngress| entry.ip.as_ref()?.parse().ok();
    let nodes: Vec<IpAddr> = entries.filter_map(ip).collect();
    if nodes.is_empty() {
        return Vec::new();
    }
    let has_tls = ingress.spec.as_ref().and_then(|s| s.tls.as_ref()).is_some_and(|t| !t.is_empty());
    let target = |port, scheme| {
        let what = "the cluster's Ingresses".into();
        let since = ingress.creation_timestamp();
        (
            port,
            Target {
                description: what,
                transport: Transport::Tcp,
                scheme,
                since,
                claim: Claim::IngressProxy,
                nodes: at(&nodes, port),
                netns: None,
            },
        )
    };
    [target(80, "http")].into_iter().chain(has_tls.then(|| target(443, "https"))).collect()
}

fn of_gateway(gateway: &Gateway) -> Vec<(u16, Target)> {
    let addresses = list(&gateway.object.status["addresses"]).iter();
    let nodes: Vec<IpAddr> = addresses.filter_map(|a| a["value"].as_str()?.parse().ok()).collect();
    if nodes.is_empty() {
        return Vec::new();
    }
    let (namespace, name) = gateway.object.name();
    let target = |listener: &Listener| {
        let scheme = match gateway.serves(listener)? {
            Protocol::Http => "http",
            Protocol::Https => "https",
            Protocol::Passthrough => "",
        };
        let what = format!("the gateway {namespace}/{name}");
        let since = gateway.object.metadata.creation_timestamp.clone();
        Some((
            listener.port,
            Target {
                description: what,
                transport: Transport::Tcp,
                scheme,
                since,
                claim: Claim::Exclusive,
                nodes: at(&nodes, listener.port),
                netns: None,
            },
        ))
    };
    gateway.listeners.iter().filter_map(target).collect()
}

fn at(nodes: &[IpAddr], port: u16) -> Vec<SocketAddr> {
    nodes.iter().map(|ip| SocketAddr::new(*ip, port)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn service(ports: Value, ingress: Value) -> Vec<(u16, Target)> {
        let service = json!({"metadata": {"name": "web", "namespace": "shop"},
            "spec": {"ports": ports}, "status": {"loadBalancer": {"ingress": ingress}}});
        of_service(&serde_json::from_value(service).unwrap())
    }

    #[test]
    fn each_load_balancer_port_is_a_target_with_a_scheme() {
        let ports = json!([{"port": 80}, {"port": 53, "protocol": "UDP"}, {"port": 5432, "name": "db"},
            {"port": 9000, "appProtocol": "kubernetes.io/https"}]);
        let found = service(ports, json!([{"ip": "10.99.0.11"}]));
        let lines: Vec<String> =
            found.iter().map(|(port, goal)| forward::describe(*port, *port, None, goal)).collect();
        assert_eq!(
            lines,
            [
                "http://localhost/ forwards to the service shop/web",
                "localhost:53/UDP forwards to the service shop/web",
                "localhost:5432 forwards to the service shop/web",
                "https://localhost:9000/ forwards to the service shop/web",
            ]
        );
        assert_eq!(found[0].1.nodes, ["10.99.0.11:80".parse().unwrap()]);
        assert_eq!(service(json!([{"port": 80}]), json!([])), []);
    }

    #[test]
    fn a_loopback_host_port_is_reached_from_inside_its_node() {
        let ports = json!([{"containerPort": 80, "hostPort": 81, "hostIP": "127.0.0.1"},
            {"containerPort": 80, "hostPort": 82}]);
        let pod = json!({"status": {"hostIP": "10.99.0.12"},
            "spec": {"nodeName": "node-2", "containers": [{"name": "c", "ports": ports}]}});
        let names = Names::new("/data".as_ref(), "10.99.0.0/24".parse().unwrap());
        let targets = of_pod(&serde_json::from_value(pod).unwrap(), &names).into_iter();
        assert_eq!(
            Vec::from_iter(targets.map(|(_, target)| (target.nodes[0].to_string(), target.netns))),
            [("127.0.0.1:81".into(), Some(names.netns("node-2"))), ("10.99.0.12:82".into(), None)]
        );
    }

    #[test]
    fn an_ingress_uses_port_80_and_with_tls_443() {
        let ingress = |tls: Value| {
            let ingress = json!({"metadata": {"name": "web"}, "spec": {"tls": tls},
                "status": {"loadBalancer": {"ingress": [{"ip": "10.99.0.11"}]}}});
            of_ingress(&serde_json::from_value(ingress).unwrap()).into_iter().map(|(port, _)| port)
        };
        assert_eq!(Vec::from_iter(ingress(json!([]))), [80]);
        assert_eq!(Vec::from_iter(ingress(json!([{"hosts": ["a.example"]}]))), [80, 443]);
    }

    #[test]
    fn the_oldest_object_gets_the_port() {
        let target = |what: &str, since: &str, claim: Claim| {
            let since = Some(Time(since.parse().unwrap()));
            (
                80,
                Target {
                    description: what.into(),
                    transport: Transport::Tcp,
                    scheme: "http",
                    since,
                    claim,
                    nodes: Vec::new(),
                    netns: None,
                },
            )
        };
        let ingress = target("ingress", "2026-01-02T00:00:00Z", Claim::IngressProxy);
        let first = |since: &str, claim: Claim| {
            let service = target("service", since, claim);
            targets([&ingress, &service].into_iter(), &[])[&(Transport::Tcp, 80)]
                .description
                .clone()
        };
        assert_eq!(first("2026-01-01T00:00:00Z", Claim::Exclusive), "service");
        assert_eq!(first("2026-01-01T00:00:00Z", Claim::Shareable), "ingress");
        assert_eq!(first("2026-01-02T00:00:00Z", Claim::Exclusive), "ingress");
    }
}
