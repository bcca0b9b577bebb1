//! Benchmark of requests through an Ingress, compared with direct requests and with Debian's haproxy running on the
//! same node. The application is another haproxy that serves a constant response. Also measures its Service: the
//! ClusterIP from the node and the NodePort from outside.

use crate::connection::{Connection, Credentials};
use crate::process::{block_on, cpu_us, median};
use crate::up::Up;
use crate::{Measurement, Target};
use rkube_process::host::address_towards;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const ROUNDS: usize = 5;
const RUN_DURATION: &str = "4s";
const CONNECTIONS: &str = "64";
/// The ports of the application and of the haproxy on the node.
const APPLICATION_PORT: u16 = 8081;
const HAPROXY_PORT: u16 = 8082;
/// The address of the application's Service.
const CLUSTER_IP: &str = "10.43.0.80";
const NODE_PORT: u16 = 30080;

/// The result of one run of the load generator.
pub struct Run {
    pub per_second: f64,
    /// Median latency in milliseconds.
    p50: f64,
    p99: f64,
    /// The proxy's CPU time per request, in microseconds.
    cpu: f64,
}

pub fn requests() -> Vec<Measurement> {
    let up = Up::start(1);
    let dir = tempfile::tempdir().expect("a directory");
    let (node, own) = block_on(addresses(&up));
    let text = "x".repeat(100);
    let directive = format!("http-request return status 200 content-type text/plain string {text}");
    let application = haproxy(dir.path(), "application", &[], APPLICATION_PORT, 1, &directive);
    let agent = up.agent();
    let inside = ["nsenter", "--net", "--target", &agent.to_string()];
    let pass = format!("default_backend b\nbackend b\n server s {own}:{APPLICATION_PORT}");
    let peer = haproxy(dir.path(), "peer", &inside, HAPROXY_PORT, 2, &pass);
    block_on(publish(&up, own));
    let site = format!("http://{node}/");
    until_served(&site);
    let ways: [(&[&str], String, u32); 5] = [
        (&inside, format!("http://{own}:{APPLICATION_PORT}/"), application.id()),
        (&inside, format!("http://{CLUSTER_IP}/"), application.id()),
        (&[], format!("http://{node}:{NODE_PORT}/"), application.id()),
        (&[], format!("http://{node}:{HAPROXY_PORT}/"), peer.id()),
        (&[], site, up.proxy()),
    ];
    ways.iter().filter(|(by, ..)| by.is_empty()).for_each(|(_, url, _)| until_served(url));
    let mut runs: [Vec<Run>; 5] = Default::default();
    for _ in 0..ROUNDS {
        for (runs, (by, url, process)) in runs.iter_mut().zip(&ways) {
            runs.push(load(by, url, *process));
        }
    }
    for mut child in [application, peer] {
        child.kill().expect("a running haproxy");
        child.wait().expect("its end");
    }
    up.stop();
    let of = |runs: &[Run], value: fn(&Run) -> f64| median(runs.iter().map(value).collect());
    let describe = |runs: &[Run]| {
        let rate = of(runs, |r| r.per_second);
        let cpu = of(runs, |r| r.cpu);
        let p50 = of(runs, |r| r.p50);
        let p99 = of(runs, |r| r.p99);
        format!("{rate:.0}/s, p50 {p50:.1} p99 {p99:.1} ms, {cpu:.0} µs of CPU each")
    };
    let rate = |runs: &[Run]| of(runs, |run| run.per_second);
    let figure = |name, runs: &[Run], beside: &[Run], target| Measurement {
        name,
        value: rate(runs) / rate(beside) * 100.0,
        unit: "%",
        target: Target::Above(target),
        note: format!("{}; compared with {}", describe(runs), describe(beside)),
    };
    let [direct, cluster_ip, node_port, haproxy, ingress] = &runs;
    vec![
        figure("requests to a ClusterIP, direct ones = 100", cluster_ip, direct, 90.0),
        figure("requests to a NodePort, haproxy's = 100", node_port, haproxy, 100.0),
        figure("requests through an Ingress, haproxy's = 100", ingress, haproxy, 90.0),
    ]
}

/// Returns the node's address and the address at which the node reaches this host.
pub async fn addresses(up: &Up) -> (IpAddr, IpAddr) {
    let (_, node) = connection(up).await.get("/api/v1/nodes/node-1").await.expect("the node");
    let node: Value = serde_json::from_slice(&node).expect("JSON");
    let mut addresses = node["status"]["addresses"].as_array().expect("addresses").iter();
    let address = addresses.find(|a| a["type"] == "InternalIP").expect("an address");
    let address: IpAddr = address["address"].as_str().expect("text").parse().expect("an address");
    (address, address_towards((address, 80).into()).expect("a route"))
}

async fn connection(up: &Up) -> Connection {
    Credentials::read(&up.kubeconfig()).expect("a kubeconfig").connect().await
}

/// Starts a haproxy, under the wrapper command `by` if that is not empty.
fn haproxy(dir: &Path, name: &str, by: &[&str], port: u16, threads: u8, does: &str) -> Child {
    let file = dir.join(name);
    let text = format!(
        "global\n nbthread {threads}\ndefaults\n mode http\n option forwardfor\n http-reuse always\n \
         timeout client 60s\n timeout server 60s\n timeout connect 5s\n\
         frontend f\n bind :{port}\n {does}\n"
    );
    std::fs::write(&file, text).expect("a file");
    let file = file.display().to_string();
    let words = [by, &["haproxy", "-db", "-f", &file]].concat();
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).stdin(Stdio::null()).stdout(Stdio::null());
    command.spawn().expect("haproxy (make bench installs it)")
}

/// Creates an Ingress that routes to the application.
async fn publish(up: &Up, application: IpAddr) {
    let labels = json!({"kubernetes.io/service-name": "bench"});
    let metadata = json!({"name": "bench", "labels": labels});
    let backend = json!({"service": {"name": "bench", "port": {"number": 80}}});
    let mut connection = connection(up).await;
    for (path, object) in [
        (
            "/api/v1/namespaces/default/services",
            json!({"spec": {"type": "NodePort", "clusterIP": CLUSTER_IP,
                "ports": [{"port": 80, "nodePort": NODE_PORT}]}}),
        ),
        (
            "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices",
            json!({"addressType": "IPv4", "endpoints": [{"addresses": [application]}],
                "ports": [{"name": "", "port": APPLICATION_PORT}]}),
        ),
        (
            "/apis/networking.k8s.io/v1/namespaces/default/ingresses",
            json!({"spec": {"defaultBackend": backend}}),
        ),
    ] {
        let mut object = object;
        object["metadata"] = metadata.clone();
        connection.create(path, object.to_string().into()).await;
    }
}

pub fn until_served(url: &str) {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        let status = Command::new("curl").args(["-sf", "-m", "2", "-o", "/dev/null", url]).status();
        if status.expect("curl").success() {
            return;
        }
        assert!(Instant::now() < deadline, "{url} is not served");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Sends requests as fast as possible, under the wrapper command `by` if that is not empty.
pub fn load(by: &[&str], url: &str, proxy: u32) -> Run {
    let words = [by, &["wrk"]].concat();
    let before = cpu_us(proxy);
    let output = Command::new(words[0])
        .args(&words[1..])
        .args(["--latency", "-t1", "-c", CONNECTIONS, "-d", RUN_DURATION, url])
        .output()
        .expect("wrk (make bench installs it)");
    let cpu = cpu_us(proxy) - before;
    let text = String::from_utf8_lossy(&output.stdout);
    let after = |word: &str| {
        let line = text.lines().find_map(|line| line.trim().strip_prefix(word));
        line.unwrap_or_else(|| panic!("no {word} in {text}")).trim().to_owned()
    };
    assert!(!text.contains("Non-2xx"), "{text}");
    let requests = text.lines().find_map(|line| line.trim().split_once(" requests in "));
    let requests: f64 = requests.expect("a count").0.parse().expect("a number");
    Run {
        per_second: after("Requests/sec:").parse().expect("a number"),
        p50: milliseconds(&after("50%")),
        p99: milliseconds(&after("99%")),
        cpu: cpu / requests,
    }
}

/// Parses a duration in wrk's format.
fn milliseconds(text: &str) -> f64 {
    let end = text.find(|c: char| c.is_ascii_alphabetic()).expect("a unit");
    let number: f64 = text[..end].parse().expect("a number");
    match &text[end..] {
        "us" => number / 1000.0,
        "ms" => number,
        "s" => number * 1000.0,
        other => panic!("the unit {other}"),
    }
}
