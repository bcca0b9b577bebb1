//! An Ingress and a Service under load: no request fails during a rolling update, a drain or a node failure.

use crate::Test;
use crate::cluster::Cluster;
use crate::network::ingress::{DEMO, nodes};
use crate::run::{eventually, run};
use rkube_testing::traffic::{Traffic, get};
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

pub const TESTS: &[Test] = &[
    ("no_request_fails_during_a_rolling_update", rolling_update),
    ("no_request_fails_during_twenty_updates_and_a_drain (make soak NAME=waits)", many_updates),
    ("stop_signal_waits_for_late_and_unread_requests", late_requests),
    ("no_request_fails_when_a_node_is_killed", killed_node),
];

const CLIENTS: usize = 8;
/// An upper bound that no request may reach.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// Longer than the least delay of a stop signal, and well below the greatest.
const FAULT_DURATION: Duration = Duration::from_secs(3);
/// More connections than the listen queue of BusyBox's httpd holds.
const FLOOD_SIZE: usize = 14;
/// How long before the fault the flood begins. Its clients have then backed off to retransmissions 2 s or more apart.
const FLOOD_LEAD: Duration = Duration::from_secs(2);

/// Sends requests until `is_over`, a hundred per connection. Returns the errors.
fn send_requests(node: &str, is_over: &AtomicBool, succeeded: &AtomicUsize) -> Vec<String> {
    let mut errors = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        let result = TcpStream::connect((node, 80)).and_then(|mut stream| {
            stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
            for _ in 0..100 {
                stream.write_all(b"GET / HTTP/1.1\r\nhost: load.example\r\n\r\n")?;
                let response = read(&mut stream)?;
                if !response.starts_with("HTTP/1.1 200 ") || !response.contains("Hello from rkube")
                {
                    return Err(std::io::Error::other(response));
                }
                succeeded.fetch_add(1, Ordering::Relaxed);
                if is_over.load(Ordering::Relaxed) {
                    break;
                }
            }
            Ok(())
        });
        errors.extend(result.err().map(|error| error.to_string()));
    }
    errors
}

/// Reads one complete response.
fn read(stream: &mut TcpStream) -> std::io::Result<String> {
    let mut text = String::new();
    let mut bytes = [0; 4096];
    loop {
        let count = stream.read(&mut bytes)?;
        if count == 0 {
            return Err(std::io::Error::other(format!("the connection ended after {text:?}")));
        }
        text.push_str(&String::from_utf8_lossy(&bytes[..count]));
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let lower = head.to_lowercase();
        let length = lower.lines().find_map(|line| line.strip_prefix("content-length: "));
        let is_whole = match length {
            Some(length) => body.len() >= length.parse().map_err(std::io::Error::other)?,
            None => body.ends_with("0\r\n\r\n"),
        };
        if is_whole {
            return Ok(text);
        }
    }
}

/// Sends load to the node while `what` runs.
fn under_load(node: &str, what: impl FnOnce(&AtomicUsize)) {
    let is_over = AtomicBool::new(false);
    let succeeded = AtomicUsize::new(0);
    let errors: Vec<String> = std::thread::scope(|scope| {
        let run_client = || send_requests(node, &is_over, &succeeded);
        let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(run_client)).collect();
        let over = SetOnDrop(&is_over);
        eventually("responses", 20, || (succeeded.load(Ordering::Relaxed) > 100).then_some(()));
        what(&succeeded);
        drop(over);
        clients.into_iter().flat_map(|client| client.join().expect("a client")).collect()
    });
    let succeeded = succeeded.into_inner();
    assert!(errors.is_empty(), "{} of {succeeded} failed: {:?}", errors.len(), &errors[..1]);
}

/// Sets the flag on drop, including during a panic.
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn serve(cluster: &Cluster, ns: &str) {
    // The previous test's namespace keeps its Ingress until its pods are gone, and the older Ingress gets the host.
    eventually("the host is free", 60, || {
        let hosts = cluster.get(&["ingress", "-A"], "{.items[*].spec.rules[*].host}");
        (!hosts.contains("load.example")).then_some(())
    });
    cluster.rkubectl(&["-n", ns, "apply", "-f", DEMO]).ok();
    let rule = "load.example/*=web:http";
    cluster.rkubectl(&["-n", ns, "create", "ingress", "web", "--rule", rule]).ok();
    cluster.rkubectl(&["-n", ns, "rollout", "status", "deploy/web", "--timeout=60s"]).ok();
    for node in nodes(cluster) {
        eventually(&format!("{node} serves"), 20, || {
            let mut stream = TcpStream::connect((node.as_str(), 80)).ok()?;
            stream.write_all(b"GET / HTTP/1.1\r\nhost: load.example\r\n\r\n").ok()?;
            read(&mut stream).ok()?.starts_with("HTTP/1.1 200 ").then_some(())
        });
    }
}

fn rolling_update(cluster: &Cluster) {
    let namespace = cluster.namespace("ingress-load");
    let ns = namespace.name.as_str();
    serve(cluster, ns);
    under_load(&nodes(cluster)[0], |_| {
        for image in ["web=registry.rkube.local/web:2", "web=registry.rkube.local/web:1"] {
            cluster.rkubectl(&["-n", ns, "set", "image", "deploy/web", image]).ok();
            cluster.rkubectl(&["-n", ns, "rollout", "status", "deploy/web", "--timeout=90s"]).ok();
        }
    });
}

/// On its stop signal, this server closes its port at once, and finishes the requests that it has accepted.
const GRACEFUL_SERVER: &str = r#"trap 'kill $!; while pidof httpd; do sleep 0.1; done; exit' TERM
    echo Hello >/www/index.html; httpd -f -p 8080 -h /www & wait"#;

fn serve_gracefully(cluster: &Cluster, ns: &str, replicas: u32) {
    serve(cluster, ns);
    // httpd forks for each request, which takes more than the demo's CPU request on a busy machine.
    let container = json!({"name": "web", "command": ["sh", "-c", GRACEFUL_SERVER],
        "resources": {"requests": {"cpu": "200m"}}});
    let patch = json!({"spec": {
        "replicas": replicas,
        "strategy": {"rollingUpdate": {"maxSurge": 3}},
        "template": {"metadata": {"labels": {"graceful": ""}}, "spec": {"containers": [container]}},
    }});
    cluster.rkubectl(&["-n", ns, "patch", "deploy/web", "-p", &patch.to_string()]).ok();
    cluster.rkubectl(&["-n", ns, "rollout", "status", "deploy/web", "--timeout=90s"]).ok();
}

/// One pod gets requests as from a node with outdated rules. Another does not run, as on an overloaded machine. A third
/// does not run either, and its listen queue overflows.
fn late_requests(cluster: &Cluster) {
    let namespace = cluster.namespace("late-requests");
    let ns = namespace.name.as_str();
    serve_gracefully(cluster, ns, 4);
    let pods = cluster.get(&["-n", ns, "pods", "-l", "graceful"], "{.items[*].metadata.name}");
    let rkubectl = |line: String| {
        cluster.rkubectl(&Vec::from_iter(["-n", ns].into_iter().chain(line.split(' ')))).ok()
    };
    let [(late, late_address), (stalled, stalled_address), (flooded, flooded_address)] = [0, 1, 2]
        .map(|index| {
            let pod = pods.split(' ').nth(index).expect("a pod");
            rkubectl(format!("label pod {pod} only={pod}"));
            rkubectl(format!("expose pod {pod} --type=NodePort --port=8080"));
            rkubectl(format!(
                r#"patch service {pod} -p {{"spec":{{"publishNotReadyAddresses":true}}}}"#
            ));
            let port = cluster.get(&["-n", ns, "service", pod], "{.spec.ports[0].nodePort}");
            (pod, format!("{}:{port}", nodes(cluster)[0]))
        });
    let traffic = Traffic::start(&late_address, REQUEST_TIMEOUT);
    let mut waiting = Vec::new();
    for (pod, address, count) in
        [(stalled, stalled_address, 1), (flooded, flooded_address, FLOOD_SIZE)]
    {
        Traffic::start(&address, REQUEST_TIMEOUT).finish();
        rkubectl(format!("exec {pod} -- killall -STOP httpd"));
        let address = address.parse().unwrap();
        waiting
            .extend((0..count).map(|_| std::thread::spawn(move || get(address, REQUEST_TIMEOUT))));
    }
    std::thread::sleep(FLOOD_LEAD);

    rkubectl(format!("delete pod {late} {stalled} {flooded} --wait=false"));
    std::thread::sleep(FAULT_DURATION);
    for pod in [flooded, stalled] {
        // The container may stop before the command has returned.
        cluster.rkubectl(&["-n", ns, "exec", pod, "--", "killall", "-CONT", "httpd"]);
    }
    traffic.assert_no_failure();
    for request in waiting {
        request.join().unwrap().unwrap();
    }
}

/// Unlike an Ingress, a Service retries nothing.
fn many_updates(cluster: &Cluster) {
    let namespace = cluster.namespace("many-updates");
    let ns = namespace.name.as_str();
    let rkubectl = |args: &[&str]| cluster.rkubectl(&[&["-n", ns], args].concat()).ok();
    serve_gracefully(cluster, ns, 3);
    rkubectl(&["patch", "service/web", "-p", r#"{"spec": {"type": "NodePort"}}"#]);
    let node_port = cluster.get(&["-n", ns, "service/web"], "{.spec.ports[0].nodePort}");
    let node = &nodes(cluster)[0];
    let traffic =
        [&node_port, "80"].map(|port| Traffic::start(&format!("{node}:{port}"), REQUEST_TIMEOUT));
    for update in 0..20 {
        let image = if update == 9 { "missing:1" } else { ["web:2", "web:1"][update % 2] };
        rkubectl(&["set", "image", "deploy/web", &format!("web=registry.rkube.local/{image}")]);
        rkubectl(&["set", "env", "deploy/web", &format!("UPDATE={update}")]);
        if update == 9 {
            eventually("the pull fails", 60, || {
                rkubectl(&["get", "pods"]).contains("ImagePull").then_some(())
            });
        } else {
            rkubectl(&["rollout", "status", "deploy/web", "--timeout=90s"]);
        }
    }
    let drained = cluster.rkubectl(&["drain", "node-2", "--pod-selector=app=web", "--timeout=60s"]);
    cluster.rkubectl(&["uncordon", "node-2"]).ok();
    drained.ok();
    rkubectl(&["rollout", "status", "deploy/web", "--timeout=90s"]);
    traffic.into_iter().for_each(Traffic::assert_no_failure);
}

fn killed_node(cluster: &Cluster) {
    let namespace = cluster.namespace("ingress-node");
    let ns = namespace.name.as_str();
    serve(cluster, ns);
    let address = |name: &str| {
        cluster.get(&["node", name], "{.status.addresses[?(@.type=='InternalIP')].address}")
    };
    let on = cluster.get(&["-n", ns, "pods"], "{.items[*].spec.nodeName}");
    assert!(on.contains("node-3"), "no pod on the node that is killed: {on}");
    under_load(&address("node-1"), |succeeded| {
        // Dying processes close their connections, which looks like a crash of the application. A power failure sends nothing.
        let netns = format!("--net={}", cluster.data_dir().join("nodes/node-3/netns").display());
        run("nsenter", &[&netns, "ip", "link", "set", "eth0", "down"]).ok();
        cluster.node("kill", "node-3");
        let before = succeeded.load(Ordering::Relaxed);
        eventually("requests are served without the node", 30, || {
            (succeeded.load(Ordering::Relaxed) > before + 1000).then_some(())
        });
        let gone = address("node-3");
        eventually("the Ingress is no longer reached there", 60, || {
            let path = "{.status.loadBalancer.ingress[*].ip}";
            let at = cluster.get(&["-n", ns, "ingress", "web"], path);
            (!at.split_whitespace().any(|ip| ip == gone)).then_some(())
        });
    });
    cluster.node("start", "node-3");
    cluster.rkubectl(&["wait", "--for=condition=Ready", "node/node-3", "--timeout=60s"]).ok();
}
