//! Networking between pods of one node: point-to-point links that preserve source addresses.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::{eventually, run};

pub const TESTS: &[Test] =
    &[("source_addresses_are_preserved_and_cannot_be_spoofed", own_addresses)];

/// Creates a pod of the demo web server on the given node.
pub fn pod(cluster: &Cluster, ns: &str, name: &str, node: &str, container: &str) {
    cluster.apply(&format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: {name}, namespace: {ns}, labels: {{app: {name}}}}}
spec:
  nodeName: {node}
  terminationGracePeriodSeconds: 1
  containers:
  - name: c
    image: registry.rkube.local/web:1
    readinessProbe: {{httpGet: {{port: 8080}}, periodSeconds: 1}}
    {container}
"
    ));
}

/// Waits until a pod is ready and returns its IP.
pub fn ready(cluster: &Cluster, ns: &str, name: &str) -> String {
    let pod = format!("pod/{name}");
    cluster.rkubectl(&["-n", ns, "wait", "--for=condition=Ready", &pod, "--timeout=60s"]).ok();
    cluster.get(&["-n", ns, &pod], "{.status.podIP}")
}

pub fn exec(cluster: &Cluster, ns: &str, name: &str, script: &str) -> String {
    cluster.rkubectl(&["-n", ns, "exec", name, "--", "sh", "-c", script]).ok()
}

fn own_addresses(cluster: &Cluster) {
    let namespace = cluster.namespace("own-addresses");
    let ns = namespace.name.as_str();
    let may = "securityContext: {capabilities: {add: [NET_ADMIN]}}";
    pod(cluster, ns, "client", "node-1", may);
    pod(cluster, ns, "server", "node-1", "");
    cluster.apply(&format!(
        "apiVersion: v1
kind: Service
metadata: {{name: front, namespace: {ns}}}
spec: {{selector: {{app: server}}, ports: [{{port: 80, targetPort: 8080}}]}}
"
    ));
    let client = ready(cluster, ns, "client");
    let server = ready(cluster, ns, "server");

    let fetch_command = "timeout 3 wget -qO- http://front/";
    eventually("the Service leads to its pod", 20, || {
        let ran = cluster.rkubectl(&["-n", ns, "exec", "client", "--", "sh", "-c", fetch_command]);
        ran.stdout.contains("Hello from server").then_some(())
    });
    let seen = cluster.rkubectl(&["-n", ns, "logs", "server"]);
    assert!((seen.stdout + &seen.stderr).contains(&client), "{client} is not among the clients");
    assert!(
        exec(cluster, ns, "server", fetch_command).contains("Hello from server"),
        "hairpin traffic works"
    );

    // Count the pings that reach the server from the client's assigned IP and from a spoofed one.
    let forged = server.rsplit_once('.').unwrap().0.to_owned() + ".250";
    exec(cluster, ns, "client", &format!("ip addr add {forged}/32 dev eth0"));
    let received_from = |source: &str| {
        let before = echoes(cluster, ns, "server");
        let ping = format!("ping -c 2 -W 1 -I {source} {server} || true");
        exec(cluster, ns, "client", &ping);
        echoes(cluster, ns, "server") - before
    };
    assert_eq!((received_from(&client), received_from(&forged)), (2, 0));
}

/// The number of ICMP echo requests that a pod has received.
fn echoes(cluster: &Cluster, ns: &str, name: &str) -> u32 {
    let text = exec(cluster, ns, name, "grep Icmp: /proc/net/snmp");
    let (names, values) = text.split_once('\n').unwrap();
    let mut fields = names.split(' ').zip(values.split(' '));
    fields.find(|(name, _)| *name == "InEchos").unwrap().1.trim().parse().unwrap()
}

/// Kills a node's agent and starts it again.
pub fn restart_agent(cluster: &Cluster, node: &str) {
    let ends = || cluster.up_log().matches(&format!("the agent of {node} exited")).count();
    let before = ends();
    let agent = run("pgrep", &["-f", &format!("rkube agent.*--node-name={node}")]).ok();
    run("kill", &[&["-KILL"], &agent.lines().collect::<Vec<_>>()[..]].concat());
    eventually("its end is noticed", 20, || (ends() > before).then_some(()));
    cluster.node("start", node);
}
