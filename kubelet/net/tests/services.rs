//! The rules for Services in the kernel. Each test has one thread, and network namespaces of its own.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use nix::sched::{CloneFlags, setns, unshare};
use parking_lot::RwLock;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use rkube_api::family::{Family, OfFamily, nth};
use rkube_net::NetError;
use rkube_net::command::{ip_batch, nft, run};
use rkube_net::services::proxy::{Proxy, Ranges};
use rkube_net::services::{NodeInfo, Services};
use serde_json::{Value, from_value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The number of pod IPs that the node has.
const PODS: u32 = 20;

/// A node with one IP family. The pod IPs are its own addresses.
struct Node {
    network: File,
    ranges: Ranges,
    here: NodeInfo,
    known: RwLock<Services>,
    proxy: Proxy,
}

impl Node {
    async fn new(family: Family) -> Self {
        unshare(CloneFlags::CLONE_NEWNET).expect("a new network namespace (requires root)");
        let (services, pods, ip, nodad) = match family {
            Family::V4 => ("10.43.0.0/16", "10.42.0.0/16", "10.0.0.1", ""),
            Family::V6 => ("fd43::/112", "fd42::/64", "fd00::1", "nodad"),
        };
        let services = services.parse().unwrap();
        let pods = pods.parse().unwrap();
        let mut script = format!(
            "link add eth0 type veth peer name eth1\nlink set lo up\nlink set eth1 up\nlink set eth0 up\n\
             addr add {ip} dev eth0 {nodad}\nroute add {services} dev eth0\n"
        );
        script.extend((1..=PODS).map(|n| format!("addr add {} dev lo {nodad}\n", nth(pods, n))));
        ip_batch(&script).await.unwrap();
        let ranges = Ranges { services, pods, dns: nth(services, 10_000) };
        Node {
            network: File::open("/proc/thread-self/ns/net").unwrap(),
            ranges,
            here: NodeInfo { addresses: vec![ip.parse().unwrap()], ..NodeInfo::default() },
            known: RwLock::default(),
            proxy: Proxy::new(ranges),
        }
    }

    fn cluster_ip(&self, n: u32) -> IpAddr {
        nth(self.ranges.services, n)
    }

    /// The Service `s{n}`, with these fields in its spec.
    fn service(&self, n: u32, mut spec: Value) -> Service {
        spec["clusterIP"] = json!(self.cluster_ip(n));
        if spec["ports"].is_null() {
            spec["ports"] = json!([{"port": 80, "nodePort": 30_000 + n}]);
        }
        from_value(
            json!({"metadata": {"namespace": "shop", "name": format!("s{n}")}, "spec": spec}),
        )
        .unwrap()
    }

    /// A slice of `s{n}` with these pods. Those with even numbers are on this node.
    fn slice(&self, n: u32, pods: impl IntoIterator<Item = u32>) -> EndpointSlice {
        let endpoint = |pod| json!({"addresses": [nth(self.ranges.pods, pod)], "nodeName": format!("n{}", pod % 2)});
        let name = format!("s{n}");
        from_value(json!({
            "metadata": {"namespace": "shop", "name": name, "labels": {"kubernetes.io/service-name": name}},
            "addressType": self.ranges.pods.family().name(),
            "endpoints": Vec::from_iter(pods.into_iter().map(endpoint)),
            "ports": (["TCP", "UDP", "SCTP"].map(|protocol| json!({"port": 8080, "protocol": protocol}))),
        }))
        .unwrap()
    }

    fn set(&self, n: u32, spec: Value, pods: impl IntoIterator<Item = u32>) {
        self.known.write().apply_service(&self.service(n, spec));
        self.known.write().apply_slice(&self.slice(n, pods), "n0");
    }

    async fn sync(&mut self) -> Result<(), NetError> {
        self.proxy.mark_changed(&self.known.write().take_changed());
        self.proxy.sync(&self.known, &self.here).await
    }

    /// Asserts that the kernel has what a new proxy writes into an empty namespace.
    async fn assert_equals_rebuild(&self, context: &str) {
        let updated = listing().await;
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        Proxy::new(self.ranges).sync(&self.known, &self.here).await.unwrap();
        assert_eq!(updated, listing().await, "{context}");
        setns(&self.network, CloneFlags::CLONE_NEWNET).unwrap();
    }
}

/// The kernel's ruleset, in an order that does not depend on its history.
async fn listing() -> Vec<String> {
    let text = run("nft", &["list", "ruleset"], "").await.unwrap();
    let mut objects = Vec::new();
    for object in text.split("\n\t}\n") {
        let object = object.split_once('\t').map_or("", |(_, object)| object);
        let (head, elements) = object.split_once("elements = {").unwrap_or((object, ""));
        let mut elements = Vec::from_iter(elements.split([',', '}']).map(str::trim));
        elements.sort_unstable();
        objects.push(format!("{head}{elements:?}"));
    }
    objects.sort();
    objects
}

fn listen() -> TcpListener {
    TcpListener::bind("[::]:8080").unwrap()
}

/// Connects, and returns the pod IP that received the connection.
fn connect(pods: &TcpListener, to: impl Into<SocketAddr>) -> std::io::Result<IpAddr> {
    let _client = TcpStream::connect_timeout(&to.into(), TIMEOUT)?;
    Ok(pods.accept()?.0.local_addr()?.ip().to_canonical())
}

#[tokio::test]
async fn connections_are_spread_evenly_over_the_current_endpoints() {
    for family in Family::ALL {
        let mut node = Node::new(family).await;
        let pods = listen();
        let frontends = [(node.cluster_ip(1), 80), (node.here.addresses[0], 30_001)];
        for wanted in [1..=1, 2..=4, 1..=16, 1..=17, 19..=20] {
            node.set(1, json!({}), wanted.clone());
            node.sync().await.unwrap();
            let wanted = Vec::from_iter(wanted.map(|pod| nth(node.ranges.pods, pod)));
            for to in frontends {
                let mut counts = BTreeMap::new();
                for _ in 0..100 * wanted.len() {
                    *counts.entry(connect(&pods, to).unwrap()).or_insert(0) += 1;
                }
                // The standard deviation is below 10.
                let is_even = counts.values().all(|count| (40..=170).contains(count));
                assert!(counts.keys().eq(&wanted) && is_even, "{to:?}: {counts:?}");
            }
        }
        node.set(1, json!({}), []);
        node.sync().await.unwrap();
        assert_eq!(connect(&pods, frontends[1]).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    }
}

#[tokio::test]
async fn contested_address_goes_to_its_owner_and_then_to_the_first_service() {
    let mut node = Node::new(Family::V4).await;
    let pods = listen();
    let contested = node.cluster_ip(3);
    node.set(1, json!({"externalIPs": [contested], "sessionAffinity": "ClientIP"}), [1]);
    node.set(2, json!({"externalIPs": [contested]}), [2]);
    node.set(3, json!({}), [3]);
    for winner in [3, 1, 2] {
        node.sync().await.unwrap();
        assert_eq!(connect(&pods, (contested, 80)).unwrap(), nth(node.ranges.pods, winner));
        node.known.write().delete_service(&node.service(winner, json!({})));
    }
    node.sync().await.unwrap();
    assert_eq!(connect(&pods, (contested, 80)).unwrap_err().kind(), ErrorKind::ConnectionRefused);
}

#[tokio::test]
async fn rejected_change_has_no_effect_and_the_next_sync_rewrites_the_table() {
    let mut node = Node::new(Family::V4).await;
    node.set(1, json!({}), [1, 2]);
    node.sync().await.unwrap();
    for (damage, pods) in [
        ("flush map ip rkube-services endpoint-1", [3, 4]),
        ("delete table ip rkube-services", [5, 6]),
    ] {
        nft(damage).await.unwrap();
        let before = listing().await;
        node.set(1, json!({}), pods);
        let error = node.sync().await.unwrap_err();
        assert!(matches!(error, NetError::Elements { .. }), "{error}");
        assert_eq!(listing().await, before);
        node.sync().await.unwrap();
        node.assert_equals_rebuild(damage).await;
    }
}

#[tokio::test]
async fn changes_of_any_size_are_applied() {
    let mut node = Node::new(Family::V6).await;
    let pods = listen();
    node.sync().await.unwrap();
    // The largest transaction for netlink; then more than fit into the socket's buffer, or into one netlink attribute.
    for (last, endpoints) in [(32, 1..=16), (1500, 1..=1), (1500, 2..=2)] {
        (1..=last).for_each(|n| node.set(n, json!({"ports": [{"port": 80}]}), endpoints.clone()));
        node.sync().await.unwrap();
        let pod = connect(&pods, (node.cluster_ip(last), 80)).unwrap();
        assert!(endpoints.clone().any(|n| nth(node.ranges.pods, n) == pod), "{pod}");
    }
    node.assert_equals_rebuild("large changes").await;
}

/// A Service whose addresses and ports often collide with those of others.
fn random_service(node: &Node, n: u32, random: &mut StdRng) -> Service {
    let port = json!({"port": 80, "protocol": (["TCP", "TCP", "UDP", "SCTP"].choose(random)),
        "nodePort": random.random_bool(0.5).then(|| random.random_range(30_000..30_003))});
    let mut spec = json!({"ports": [port]});
    let other = node.cluster_ip(random.random_range(1..6));
    let seconds = random.random_range(1..3);
    for (field, value, probability) in [
        ("externalIPs", json!([other]), 0.5),
        ("sessionAffinity", json!("ClientIP"), 0.2),
        ("sessionAffinityConfig", json!({"clientIP": {"timeoutSeconds": seconds}}), 1.0),
        ("internalTrafficPolicy", json!("Local"), 0.2),
        ("externalTrafficPolicy", json!("Local"), 0.2),
        ("loadBalancerSourceRanges", json!(["192.0.2.0/24"]), 0.3),
    ] {
        if random.random_bool(probability) {
            spec[field] = value;
        }
    }
    let mut service = node.service(n, spec);
    if random.random_bool(0.2) {
        // An address from an additional ServiceCIDR.
        service.spec.as_mut().unwrap().cluster_ip =
            Some(nth(node.ranges.pods, 100 + n % 2).to_string());
    }
    let entries =
        [json!({"ip": node.cluster_ip(5)}), json!({"ip": node.cluster_ip(9), "ipMode": "Proxy"})];
    let mut ingress = Vec::new();
    for entry in entries {
        if random.random_bool(0.3) {
            ingress.push(entry);
        }
    }
    service.status = from_value(json!({"loadBalancer": {"ingress": ingress}})).unwrap();
    service
}

fn random_change(node: &mut Node, random: &mut StdRng) {
    let n = random.random_range(1..5);
    let count = *[0, 1, 2, 3, 3, 16, 17].choose(random).unwrap();
    let service = random_service(node, n, random);
    let mut slice = node.slice(n, (1..=PODS).sample(random, count));
    let mut known = node.known.write();
    match random.random_range(0..20) {
        0 => known.delete_service(&service),
        1 => known.delete_slice(&slice),
        2 => known.set_services(&[service], |name| name.1 != "s1"),
        3 => known.set_slices(&[slice], "n0", |name| name.1 != "s2"),
        // The node becomes a load balancer, or stops being one.
        4 => node.here.addresses = vec![node.cluster_ip(random.random_range(8..10))],
        5 => {
            // The slice moves from another Service.
            slice.metadata.name = Some("s3".into());
            known.apply_slice(&slice, "n0");
        }
        6..12 => known.apply_service(&service),
        _ => known.apply_slice(&slice, "n0"),
    }
}

#[tokio::test]
async fn incremental_updates_equal_a_full_rebuild() {
    for (seed, family) in (0..).zip(Family::ALL) {
        let mut node = Node::new(family).await;
        let mut random = StdRng::seed_from_u64(seed);
        node.here.addresses = vec![node.cluster_ip(9)];
        (1..5).for_each(|n| node.set(n, json!({}), 1..=n));
        for step in 0..40 {
            for _ in 0..random.random_range(1..5) {
                random_change(&mut node, &mut random);
            }
            node.sync().await.unwrap();
            node.assert_equals_rebuild(&format!("{family}, step {step}")).await;
        }
    }
}
