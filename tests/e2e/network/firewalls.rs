//! Hosts with a default-drop firewall, as Docker and ufw configure it.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::{CommandOutput, eventually, run};

pub const TESTS: &[Test] = &[
    ("cluster_traffic_passes_a_default_drop_firewall", closed_machines),
    ("removed_rules_and_routes_are_restored", removed),
];

/// The parts of ufw's and Docker's filter table that affect other software.
const ENABLE_FIREWALL: &str = "iptables-restore --wait <<END
*filter
:INPUT DROP [0:0]
:FORWARD DROP [0:0]
:OUTPUT ACCEPT [0:0]
:DOCKER-USER - [0:0]
-A INPUT -i lo -j ACCEPT
-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A INPUT -p tcp -m multiport --dports 6443,10250,2380 -j ACCEPT
-A FORWARD -j DOCKER-USER
-A DOCKER-USER -j RETURN
COMMIT
END";
const DISABLE_FIREWALL: &str = "nft delete table ip filter";

/// Runs a script in a node's network namespace, or on the host.
fn shell(node: Option<&str>, script: &str) -> CommandOutput {
    let Some(node) = node else { return run("sh", &["-ec", script]) };
    let agent = format!("agent .*--node-name={node} ");
    let pid = run("pgrep", &["--full", "--oldest", "--", &agent]).ok();
    run("nsenter", &["--net", "--target", pid.trim(), "sh", "-ec", script])
}

const HOSTS: [Option<&str>; 3] = [None, Some("node-1"), Some("node-2")];

/// Removes all firewalls on drop.
struct FirewallGuard;

impl Drop for FirewallGuard {
    fn drop(&mut self) {
        HOSTS.iter().for_each(|place| drop(shell(*place, DISABLE_FIREWALL)));
    }
}

fn closed_machines(cluster: &Cluster) {
    let namespace = cluster.namespace("firewalls");
    let ns = namespace.name.as_str();
    for (name, node) in [("client", "node-1"), ("server", "node-2")] {
        cluster.apply(&format!(
            "apiVersion: v1
kind: Pod
metadata: {{name: {name}, namespace: {ns}, labels: {{app: {name}}}}}
spec:
  nodeName: {node}
  terminationGracePeriodSeconds: 1
  containers: [{{name: c, image: 'registry.rkube.local/web:1'}}]
---
apiVersion: v1
kind: Service
metadata: {{name: {name}, namespace: {ns}}}
spec: {{selector: {{app: {name}}}, ports: [{{port: 80, targetPort: 8080}}]}}
"
        ));
    }
    let pods = ["pod/client", "pod/server"];
    let ready = ["-n", ns, "wait", "--for=condition=Ready", "--timeout=60s"];
    cluster.rkubectl(&[&ready[..], &pods].concat()).ok();

    let _closed = FirewallGuard;
    HOSTS.iter().for_each(|place| drop(shell(*place, ENABLE_FIREWALL).ok()));
    let page = || {
        let command = "timeout 2 wget -qO- http://server/";
        let output = cluster.rkubectl(&["-n", ns, "exec", "client", "--", "sh", "-c", command]);
        output.stdout.contains("Hello from server").then_some(())
    };
    eventually("pods on firewalled nodes connect by name", 20, page);
    let rules =
        || shell(Some("node-1"), "iptables-save -t filter | grep -c 'comment rkube '").stdout;
    assert_eq!(rules().trim(), "5");
    // The rules are restored after an administrator reloads the firewall.
    shell(Some("node-1"), ENABLE_FIREWALL).ok();
    eventually("the rules are back", 10, || (rules().trim() == "5").then_some(()));
    eventually("pods still connect", 20, page);
    drop(_closed);
    eventually("an open machine has no rules of ours", 10, || {
        (rules().trim() == "0").then_some(())
    });
}

/// nftables rule files begin with `flush ruleset`, so loading one removes rkube's rules, and systemd-networkd removes
/// foreign routes.
fn removed(cluster: &Cluster) {
    let namespace = cluster.namespace("removed");
    let ns = namespace.name.as_str();
    cluster.apply(&format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: web, namespace: {ns}, labels: {{app: web}}}}
spec:
  nodeName: node-2
  terminationGracePeriodSeconds: 1
  containers:
    - name: c
      image: registry.rkube.local/web:1
      ports: [{{containerPort: 8080, hostPort: 8188}}]
---
apiVersion: v1
kind: Service
metadata: {{name: web, namespace: {ns}}}
spec: {{selector: {{app: web}}, ports: [{{port: 80, targetPort: 8080}}]}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{name: web, namespace: {ns}}}
spec: {{podSelector: {{}}, ingress: [{{ports: [{{port: 8080}}]}}]}}
"
    ));
    cluster.rkubectl(&["-n", ns, "wait", "--for=condition=Ready", "pod/web", "--timeout=60s"]).ok();
    let service = cluster.get(&["-n", ns, "service", "web"], "{.spec.clusterIP}");
    let node = cluster.get(&["-n", ns, "pod", "web"], "{.status.hostIP}");
    let is_reachable = |from: Option<&str>, at: &str| {
        let output = shell(from, &format!("curl -s -m 2 http://{at}/"));
        output.stdout.contains("Hello from web")
    };
    // Compare chains only, without counters and set contents.
    let rules = || {
        let text = shell(Some("node-2"), "nft --stateless --terse list ruleset; ip -4 route").ok();
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort_unstable();
        lines
    };
    let works =
        || is_reachable(Some("node-2"), &service) && is_reachable(None, &format!("{node}:8188"));
    eventually("the service and the host port", 20, || works().then_some(()));
    let before = rules();
    let tables =
        ["ip rkube ", "ip rkube-services ", "inet rkube-loopback ", "inet rkube-policies "];
    for table in tables {
        assert!(before.contains(&format!("table {table}{{")), "{before:?}");
    }
    for removal in ["nft flush ruleset", "ip route flush proto 142"] {
        shell(Some("node-2"), removal).ok();
        eventually(&format!("all is back after {removal}"), 10, || {
            (rules() == before).then_some(())
        });
        eventually("both work again", 10, || works().then_some(()));
    }
}
