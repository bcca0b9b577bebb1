//! Load balancers with virtual IPs, which fail over between nodes.

use crate::Test;
use crate::cluster::Cluster;
use crate::network::balancers::{addresses, page, serve, serve_udp, until_page};
use crate::network::ingress::DEMO;
use crate::network::ingress_load::SetOnDrop;
use crate::run::eventually;
use rkube_api::ingress::EXCLUDED;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

pub const TESTS: &[Test] = &[
    ("services_get_virtual_ips", own_addresses),
    ("ingresses_get_a_virtual_ip", of_ingresses),
    ("services_for_tcp_and_udp_share_an_address", shared),
    ("an_address_moves_when_its_node_dies", moves),
];

/// A pool of virtual IPs in the nodes' network, deleted on drop.
pub struct Pool<'a>(&'a Cluster);

impl<'a> Pool<'a> {
    pub fn of(cluster: &'a Cluster, data: &str) -> Self {
        let pool = Pool(cluster);
        pool.set(data);
        pool
    }

    fn set(&self, data: &str) {
        self.0.apply(&format!(
            "apiVersion: v1
kind: ConfigMap
metadata: {{name: load-balancer, namespace: kube-system}}
data: {{{data}}}
"
        ));
    }
}

impl Drop for Pool<'_> {
    fn drop(&mut self) {
        self.0.rkubectl(&["-n", "kube-system", "delete", "configmap", "load-balancer"]);
    }
}

fn why(cluster: &Cluster, ns: &str, name: &str) -> String {
    cluster.rkubectl(&["-n", ns, "why", &format!("svc/{name}")]).ok()
}

/// Waits until a node other than `except` is reported to hold the address, and returns it.
pub fn holder(cluster: &Cluster, ns: &str, address: &str, except: &str) -> String {
    let words = format!("{address} is now announced by node ");
    eventually(&format!("a node has {address}"), 30, || {
        let report = why(cluster, ns, "web");
        let node = report.split(&words).nth(1)?.split_whitespace().next()?.to_owned();
        (node != except).then_some(node)
    })
}

fn own_addresses(cluster: &Cluster) {
    let namespace = cluster.namespace("pool");
    let ns = namespace.name.as_str();
    serve(cluster, ns, "web", 80, "");
    addresses(cluster, ns, "web", 3);
    let pool = Pool::of(cluster, "addresses: 10.99.0.200");
    eventually("the service moves to its own address", 20, || {
        (addresses(cluster, ns, "web", 1) == ["10.99.0.200"]).then_some(())
    });
    until_page("the address", "Hello from ", || page("10.99.0.200:80"));
    // The second Service uses the same port, so it cannot share the address.
    serve(cluster, ns, "other", 80, "");
    let reason = "all addresses of ConfigMap kube-system/load-balancer are in use";
    eventually("the second service waits", 20, || {
        why(cluster, ns, "other").contains(reason).then_some(())
    });
    pool.set("addresses: 10.99.0.200-10.99.0.201");
    assert_eq!(addresses(cluster, ns, "other", 1), ["10.99.0.201"]);
    until_page("the second address", "Hello from other-", || page("10.99.0.201:80"));
    until_page("the first address", "Hello from web-", || page("10.99.0.200:80"));
    // Without a pool, Services use the node addresses again and the virtual IP is released.
    drop(pool);
    addresses(cluster, ns, "web", 3);
    eventually("the address is released", 20, || page("10.99.0.200:80").is_empty().then_some(()));
}

fn shared(cluster: &Cluster) {
    let namespace = cluster.namespace("shared");
    let ns = namespace.name.as_str();
    let _pool = Pool::of(cluster, "addresses: 10.99.0.230-10.99.0.239");
    serve(cluster, ns, "web", 8111, "");
    cluster.apply(&format!(
        "apiVersion: v1
kind: Service
metadata: {{name: udp, namespace: {ns}}}
spec: {{type: LoadBalancer, ports: [{{port: 8111, protocol: UDP}}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {{name: udp, namespace: {ns}, labels: {{kubernetes.io/service-name: udp}}}}
addressType: IPv4
endpoints: [{{addresses: [10.99.0.1]}}]
ports: [{{port: {}, protocol: UDP}}]
",
        serve_udp("pong")
    ));
    let annotate = [
        "-n",
        ns,
        "annotate",
        "svc",
        "web",
        "udp",
        "metallb.io/allow-shared-ip=a",
        "metallb.io/loadBalancerIPs=10.99.0.235",
        "metallb.io/address-pool=b",
    ];
    let warnings = cluster.rkubectl(&annotate).stderr;
    assert!(
        warnings.contains("address-pool is ignored") && !warnings.contains("loadBalancerIPs"),
        "{warnings}"
    );
    eventually("both have the requested address", 20, || {
        ["web", "udp"]
            .iter()
            .all(|name| addresses(cluster, ns, name, 1) == ["10.99.0.235"])
            .then_some(())
    });
    until_page("TCP", "Hello from ", || page("10.99.0.235:8111"));
    for place in ["10.99.0.235:8111", "127.0.0.1:8111"] {
        until_page(place, "pong", || {
            let client = UdpSocket::bind("0.0.0.0:0").expect("a port");
            let mut response = [0; 4];
            client.set_read_timeout(Some(Duration::from_millis(200))).expect("a timeout");
            let _ = client.send_to(b"?", place).and_then(|_| client.recv(&mut response));
            String::from_utf8_lossy(&response).into_owned()
        });
    }
}

fn of_ingresses(cluster: &Cluster) {
    let namespace = cluster.namespace("pool-ingress");
    let ns = namespace.name.as_str();
    cluster.rkubectl(&["-n", ns, "apply", "-f", DEMO]).ok();
    cluster.rkubectl(&["-n", ns, "create", "ingress", "web", "--rule", "/*=web:http"]).ok();
    let at = || cluster.get(&["-n", ns, "ingress", "web"], "{.status.loadBalancer.ingress[*].ip}");
    eventually("it is reached at the nodes", 30, || (at().split(' ').count() == 3).then_some(()));
    let pool = Pool::of(cluster, "ingress: 10.99.0.220");
    eventually("it is reached at one address", 20, || (at() == "10.99.0.220").then_some(()));
    until_page("that address", "Hello from ", || page("10.99.0.220:80"));
    drop(pool);
    eventually("it is reached at the nodes again", 20, || {
        (at().split(' ').count() == 3).then_some(())
    });
}

/// The longest interval without a successful connection, until `is_over`.
fn silence(at: &str, is_over: &AtomicBool) -> Duration {
    let at: SocketAddr = at.parse().expect("an address");
    let mut last = Instant::now();
    let mut longest = Duration::ZERO;
    while !is_over.load(Ordering::Relaxed) {
        if TcpStream::connect_timeout(&at, Duration::from_millis(100)).is_ok() {
            longest = longest.max(last.elapsed());
            last = Instant::now();
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    longest
}

fn moves(cluster: &Cluster) {
    let namespace = cluster.namespace("moving");
    let ns = namespace.name.as_str();
    let _pool = Pool::of(cluster, "addresses: 10.99.0.210");
    serve(cluster, ns, "web", 8110, "");
    let at = "10.99.0.210:8110";
    until_page("the address", "Hello from ", || page(at));
    // Keep the address off the pod's node, which must survive.
    let own = cluster.get(&["-n", ns, "pods"], "{.items[0].spec.nodeName}");
    cluster.rkubectl(&["label", "node", &own, &format!("{EXCLUDED}=")]).ok();
    let first = holder(cluster, ns, "10.99.0.210", &own);
    until_page("the address", "Hello from ", || page(at));
    let is_over = AtomicBool::new(false);
    let silence = std::thread::scope(|scope| {
        let longest = scope.spawn(|| silence(at, &is_over));
        let over = SetOnDrop(&is_over);
        cluster.node("kill", &first);
        let next = holder(cluster, ns, "10.99.0.210", &first);
        until_page("the address at another node", "Hello from ", || page(at));
        drop(over);
        assert_ne!(next, own);
        longest.join().expect("a client")
    });
    eprintln!("no response for {silence:?} after {first} was killed");
    assert!(silence < Duration::from_secs(8), "failover waited for the control plane");
    cluster.node("start", &first);
    cluster.rkubectl(&["label", "node", &own, &format!("{EXCLUDED}-")]).ok();
    let ready = format!("node/{first}");
    cluster.rkubectl(&["wait", "--for=condition=Ready", &ready, "--timeout=60s"]).ok();
}
