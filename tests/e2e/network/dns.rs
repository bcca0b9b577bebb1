//! Cluster DNS with custom configuration.

use crate::Test;
use crate::cluster::Cluster;
use crate::network::balancers::{on_node, serve as serve_web};
use crate::run::eventually;
use crate::storage::claims::InNamespace;
use serde_json::json;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

pub const TESTS: &[Test] = &[
    ("stub_domain_is_forwarded_to_its_server", stub_domain),
    ("coredns_custom_applies_and_warns", custom),
    ("a_dns_server_of_the_host_runs_beside_cluster_dns", host_port_53),
];

/// The address at which the nodes reach this process.
const HOST_IP: &str = "10.99.0.1";
const KUBE_DNS_CONFIG: [&str; 4] = ["-n", "kube-system", "configmap", "kube-dns"];
pub const COREDNS_CUSTOM_CONFIG: [&str; 4] = ["-n", "kube-system", "configmap", "coredns-custom"];

/// Deletes the ConfigMap on drop.
pub struct ConfigMapGuard<'a>(pub &'a Cluster, pub [&'a str; 4]);

impl Drop for ConfigMapGuard<'_> {
    fn drop(&mut self) {
        self.0.rkubectl(&[&["delete"], &self.1[..]].concat());
    }
}

/// Responds to every query with the A record 192.0.2.7.
pub fn serve(socket: &UdpSocket) {
    let mut message = [0; 1500];
    while let Ok((length, from)) = socket.recv_from(&mut message) {
        let mut answer = message[..length].to_vec();
        answer[2] |= 0x80;
        answer[7] = 1;
        // Drop the additional section.
        answer[10..12].copy_from_slice(&[0, 0]);
        let end = 12 + answer[12..].iter().position(|byte| *byte == 0).expect("a name") + 5;
        answer.truncate(end);
        answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 192, 0, 2, 7]);
        let _ = socket.send_to(&answer, from);
    }
}

fn stub_domain(cluster: &Cluster) {
    let socket = UdpSocket::bind((HOST_IP, 0)).unwrap();
    let port = socket.local_addr().unwrap().port();
    std::thread::spawn(move || serve(&socket));
    let namespace = cluster.namespace("dns");
    let ns = ["-n", &namespace.name];
    let image = "--image=registry.rkube.local/web:1";
    cluster.rkubectl(&[&ns[..], &["run", "asker", image]].concat()).ok();
    let ready = ["wait", "pod/asker", "--for=condition=Ready", "--timeout=60s"];
    cluster.rkubectl(&[&ns[..], &ready].concat()).ok();

    let servers = format!(r#"--from-literal=stubDomains={{"corp.example":["{HOST_IP}:{port}"]}}"#);
    let _settings = ConfigMapGuard(cluster, KUBE_DNS_CONFIG);
    cluster.rkubectl(&[&["create"], &KUBE_DNS_CONFIG[..], &[&servers]].concat()).ok();
    let lookup_args = ["exec", "asker", "--", "nslookup", "-type=a", "db.corp.example"];
    eventually("the stub domain's server is queried", 20, || {
        cluster
            .rkubectl(&[&ns[..], &lookup_args].concat())
            .stdout
            .contains("192.0.2.7")
            .then_some(())
    });
}

/// Starts the pod `client` on node-1.
fn start_client(place: &InNamespace) {
    place.apply(&[json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "client"},
        "spec": {"nodeName": "node-1", "terminationGracePeriodSeconds": 0,
            "containers": [{"name": "c", "image": "registry.rkube.local/web:1"}]}})]);
    place.runs("client");
}

fn custom(cluster: &Cluster) {
    let namespace = cluster.namespace("dns-custom");
    let place = InNamespace { cluster, ns: &namespace.name };
    start_client(&place);
    let block =
        "--from-literal=home.server=home.test {\n log\n hosts {\n 192.0.2.9 nas.home.test\n }\n}";
    let settings = ConfigMapGuard(cluster, COREDNS_CUSTOM_CONFIG);
    let warnings =
        cluster.rkubectl(&[&["create"], &COREDNS_CUSTOM_CONFIG[..], &[block]].concat()).stderr;
    assert!(warnings.contains("home.server: line 2: \"log\" is ignored"), "{warnings}");
    let resolves = || place.sh("client", "nslookup -type=a nas.home.test").contains("192.0.2.9");
    eventually("the name resolves", 20, || resolves().then_some(()));
    drop(settings);
    eventually("the name is removed", 30, || (!resolves()).then_some(()));
}

fn host_port_53(cluster: &Cluster) {
    let namespace = cluster.namespace("dns-host");
    let place = InNamespace { cluster, ns: &namespace.name };
    start_client(&place);
    let resolves = || {
        let query = "nslookup -type=a kubernetes.default.svc.cluster.local kube-dns.kube-system.svc.cluster.local";
        let response = place.sh("client", query);
        assert!(response.contains("10.43.0.10") && response.contains("10.43.0.1\n"), "{response}");
        let over_tcp = on_node(cluster, "node-1", || {
            let mut stream = TcpStream::connect("10.43.0.10:53")?;
            stream.set_read_timeout(Some(Duration::from_secs(10)))?;
            stream.write_all(
                b"\0\x1f\0\x07\0\0\0\x01\0\0\0\0\0\0\x07cluster\x05local\0\0\x01\0\x01",
            )?;
            let mut header = [0; 4];
            stream.read_exact(&mut header).map(|()| header[3])
        });
        assert_eq!(over_tcp.expect("a response over TCP"), 7);
    };
    // Bind the way dnsmasq does by default.
    let (udp, tcp) = on_node(cluster, "node-1", || {
        (UdpSocket::bind("0.0.0.0:53"), TcpListener::bind("0.0.0.0:53"))
    });
    let udp = udp.expect("UDP port 53 is free");
    let tcp = tcp.expect("TCP port 53 is free");
    udp.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout");
    resolves();
    let node = place.get("pod/client", "{.status.hostIP}");
    place.sh("client", &format!("timeout 1 nslookup -type=a host.test {node}"));
    udp.recv(&mut [0; 512]).expect("the host's server receives queries to the node's address");
    drop((udp, tcp));
    // A load balancer binds port 53 on all node addresses except the cluster DNS address.
    serve_web(cluster, place.ns, "web", 53, "");
    let page = format!("{node}:53");
    crate::network::balancers::until_page(&page, "Hello from ", || {
        crate::network::balancers::page(&page)
    });
    resolves();
}
