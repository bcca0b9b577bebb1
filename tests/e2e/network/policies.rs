//! NetworkPolicies with real pods: which pod reaches which, by protocol and port.

use crate::Test;
use crate::cluster::{Cluster, Namespace};
use crate::network::pod_network::restart_agent;
use crate::run::{eventually, run};
use crate::support::prober::{Net, Running};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

pub const TESTS: &[Test] = &[
    ("connectivity_matches_the_policies", truth_table),
    ("deleted_nftables_table_is_restored", flushed),
    ("manifests_for_kube_dns_and_services_work", dns_and_services),
    ("a_denied_connection_is_cut_and_a_restart_opens_nothing", cut_and_kept),
];

const PORTS: [u16; 2] = [80, 81];
const PODS: [&str; 3] = ["a", "b", "c"];

/// A source pod, a destination pod, a protocol and a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Flow {
    from: String,
    to: String,
    protocol: &'static str,
    port: u16,
}

/// Three namespaces of three pods each, on two nodes.
struct Fixture<'a> {
    cluster: &'a Cluster,
    namespaces: Vec<Namespace<'a>>,
    /// Each pod's network namespace and IP, by a key such as `x/a`.
    pods: BTreeMap<String, (Net, String)>,
    _servers: Vec<Running>,
}

impl<'a> Fixture<'a> {
    fn new(cluster: &'a Cluster, prefix: &str, names: &[&str]) -> Self {
        let namespaces: Vec<_> =
            names.iter().map(|name| cluster.namespace(&format!("{prefix}-{name}"))).collect();
        let mut manifest = String::new();
        for (i, ns) in namespaces.iter().enumerate() {
            cluster.rkubectl(&["label", "namespace", &ns.name, &format!("ns={}", names[i])]).ok();
            for (j, pod) in PODS.iter().enumerate() {
                manifest += &format!(
                    "apiVersion: v1
kind: Pod
metadata: {{name: {pod}, namespace: {}, labels: {{pod: {pod}}}}}
spec:
  nodeName: node-{}
  terminationGracePeriodSeconds: 0
  containers:
  - {{name: c, image: 'registry.rkube.local/web:1', ports: [{{name: web, containerPort: 81}}]}}
---
",
                    ns.name,
                    1 + (i + j) % 2
                );
            }
        }
        cluster.apply(&manifest);
        let mut fixture =
            Fixture { cluster, namespaces, pods: BTreeMap::new(), _servers: Vec::new() };
        for (i, name) in names.iter().enumerate() {
            for pod in PODS {
                fixture.add(i, name, pod);
            }
        }
        fixture
    }

    fn add(&mut self, namespace: usize, short: &str, pod: &str) {
        let ns = &self.namespaces[namespace].name;
        let ready = "--for=condition=Ready";
        let of = format!("pod/{pod}");
        self.cluster.rkubectl(&["-n", ns, "wait", ready, &of, "--timeout=60s"]).ok();
        let net = Net::of(self.cluster, ns, pod);
        let mut server = net.start("serve", &PORTS.map(|port| port.to_string()));
        server.await_output();
        self._servers.push(server);
        let ip = self.cluster.get(&["-n", ns, "pod", pod], "{.status.podIP}");
        self.pods.insert(format!("{short}/{pod}"), (net, ip));
    }

    fn all_flows(&self) -> impl Iterator<Item = Flow> {
        let ends = self.pods.keys().flat_map(|from| self.pods.keys().map(move |to| (from, to)));
        let ways = ["tcp", "udp"].into_iter().flat_map(|p| PORTS.map(|port| (p, port)));
        let ways: Vec<_> = ways.collect();
        ends.flat_map(move |(from, to)| {
            let talk =
                move |(protocol, port)| Flow { from: from.clone(), to: to.clone(), protocol, port };
            ways.clone().into_iter().map(talk)
        })
    }

    /// The flows that currently succeed.
    fn working(&self) -> BTreeSet<Flow> {
        let probes: Vec<_> = self
            .pods
            .iter()
            .map(|(from, (net, _))| {
                let of_pod: Vec<Flow> = self.all_flows().filter(|t| t.from == *from).collect();
                let target = |t: &Flow| format!("{}/{}:{}", t.protocol, self.pods[&t.to].1, t.port);
                let targets: Vec<String> = of_pod.iter().map(target).collect();
                (net.start("ask", &targets), of_pod, targets)
            })
            .collect();
        let results = probes.into_iter().flat_map(|(probe, of_pod, targets)| {
            let stdout = probe.output();
            let reached: BTreeSet<&str> = stdout.lines().collect();
            let pairs = of_pod.into_iter().zip(targets);
            pairs
                .filter(|(_, target)| reached.contains(target.as_str()))
                .map(|(talk, _)| talk)
                .collect::<Vec<_>>()
        });
        results.collect()
    }

    /// Waits until exactly the allowed flows succeed.
    #[track_caller]
    fn expect(&self, case: &str, allowed: impl Fn(&Flow) -> bool) {
        let expected: BTreeSet<Flow> =
            self.all_flows().filter(|t| t.from == t.to || allowed(t)).collect();
        let mut found = BTreeSet::new();
        for _ in 0..5 {
            found = self.working();
            if found == expected {
                return;
            }
        }
        let open: Vec<_> = found.difference(&expected).collect();
        let closed: Vec<_> = expected.difference(&found).collect();
        panic!("{case}: should be closed: {open:?}\nshould be open: {closed:?}");
    }

    fn policy(&self, namespace: usize, name: &str, spec: &str) {
        let ns = &self.namespaces[namespace].name;
        self.cluster.apply(&format!(
            "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{name: {name}, namespace: {ns}}}
spec: {spec}
"
        ));
    }

    fn delete(&self, namespace: usize, name: &str) {
        let ns = &self.namespaces[namespace].name;
        self.cluster.rkubectl(&["-n", ns, "delete", "netpol", name]).ok();
    }
}

fn truth_table(cluster: &Cluster) {
    let fixture = Fixture::new(cluster, "truth", &["x", "w", "z"]);
    fixture.expect("without policies", |_| true);

    fixture.policy(0, "deny", "{podSelector: {}, policyTypes: [Ingress]}");
    fixture.expect("x is sent nothing", |t| !t.to.starts_with("x/"));

    fixture.policy(0, "from-w", "{podSelector: {matchLabels: {pod: a}}, ingress: [{from: [{namespaceSelector: {matchLabels: {ns: w}}}], ports: [{port: 80}]}]}");
    let from_w =
        |t: &Flow| t.to == "x/a" && t.from.starts_with("w/") && (t.protocol, t.port) == ("tcp", 80);
    fixture.expect("w reaches one port of x/a", |t| !t.to.starts_with("x/") || from_w(t));

    fixture.policy(0, "own", "{podSelector: {matchLabels: {pod: b}}, ingress: [{from: [{podSelector: {matchLabels: {pod: c}}}, {namespaceSelector: {matchLabels: {ns: z}}, podSelector: {matchExpressions: [{key: pod, operator: In, values: [a, b]}]}}], ports: [{protocol: UDP, port: 80, endPort: 81}, {port: web}]}]}");
    let own = |t: &Flow| {
        t.to == "x/b"
            && ["x/c", "z/a", "z/b"].contains(&&*t.from)
            && (t.protocol == "udp" || t.port == 81)
    };
    fixture.expect("selectors, a range and a name", |t| {
        !t.to.starts_with("x/") || from_w(t) || own(t)
    });

    // Restrict the egress of w/a. Its responses to others are unaffected.
    fixture.policy(1, "egress", "{podSelector: {matchLabels: {pod: a}}, policyTypes: [Egress], egress: [{to: [{namespaceSelector: {matchLabels: {ns: z}}}], ports: [{protocol: UDP}]}, {to: [{podSelector: {}}], ports: [{port: web}]}]}");
    let egress = |t: &Flow| {
        t.from != "w/a"
            || t.to.starts_with("z/") && t.protocol == "udp"
            || t.to.starts_with("w/") && (t.protocol, t.port) == ("tcp", 81)
    };
    let ingress = |t: &Flow| !t.to.starts_with("x/") || from_w(t) || own(t);
    fixture.expect("both directions", |t| egress(t) && ingress(t));

    // A namespace's label changes, and two policies are deleted.
    cluster
        .rkubectl(&["label", "namespace", &fixture.namespaces[2].name, "ns=other", "--overwrite"])
        .ok();
    fixture.delete(0, "own");
    fixture.delete(0, "from-w");
    fixture.expect("another label", |t| {
        !t.to.starts_with("x/") && (t.from != "w/a" || t.to.starts_with("w/") && egress(t))
    });
    fixture.delete(0, "deny");
    fixture.delete(1, "egress");

    let [b, c] = ["z/b", "z/c"].map(|pod| fixture.pods[pod].1.clone());
    fixture.policy(2, "block", &format!("{{podSelector: {{matchLabels: {{pod: a}}}}, ingress: [{{from: [{{ipBlock: {{cidr: 10.42.0.0/16, except: [{b}/32]}}}}]}}], policyTypes: [Ingress, Egress], egress: [{{to: [{{ipBlock: {{cidr: {c}/32}}}}]}}]}}"));
    fixture.expect("ranges of addresses", |t| {
        (t.to != "z/a" || t.from != "z/b") && (t.from != "z/a" || t.to == "z/c")
    });
    fixture.delete(2, "block");
    fixture.expect("after the last policy", |_| true);
}

fn cut_and_kept(cluster: &Cluster) {
    let fixture = Fixture::new(cluster, "cut", &["x"]);
    let ns = fixture.namespaces[0].name.as_str();
    let client = &fixture.pods["x/a"];
    let server = &fixture.pods["x/c"];
    let target = format!("{}:80", server.1);
    let mut held = client.0.start("hold", std::slice::from_ref(&target));
    held.await_output();
    fixture.policy(0, "deny", "{podSelector: {}, policyTypes: [Ingress, Egress]}");
    let since = Instant::now();
    eventually("the connection is cut", 10, || held.has_ended().then_some(()));
    // The client's own read timeout is 0.3 s.
    assert!(since.elapsed() < Duration::from_millis(1300), "cut after {:?}", since.elapsed());

    // A new pod is isolated from its first packet.
    let try_it = format!(
        "if timeout 1 wget -qO- http://{}:8080/; then echo LEAK; else echo closed; fi; sleep 99",
        server.1
    );
    cluster.apply(&format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: new, namespace: {ns}}}
spec:
  nodeName: node-1
  terminationGracePeriodSeconds: 0
  containers: [{{name: c, image: 'registry.rkube.local/web:1', command: [sh, -c, '{try_it}']}}]
"
    ));
    eventually("the new pod has tried", 30, || {
        let logs = cluster.rkubectl(&["-n", ns, "logs", "new"]).stdout;
        assert!(!logs.contains("LEAK"), "{logs}");
        logs.contains("closed").then_some(())
    });

    let mut knocking = client.0.start("knock", &[target]);
    knocking.await_output();
    restart_agent(cluster, "node-1");
    let again = "{.status.conditions[?(@.type=='Ready')].status}";
    cluster.await_field(30, &["node", "node-1"], again, "True");
    // Once the agent applies a change, it has rewritten its rules.
    fixture.policy(
        0,
        "web",
        "{podSelector: {}, ingress: [{ports: [{port: 81}]}], egress: [{ports: [{port: 81}]}]}",
    );
    let other = format!("tcp/{}:81", server.1);
    eventually("a later policy is enforced", 30, || {
        let reached = client.0.start("ask", std::slice::from_ref(&other)).output();
        (!reached.is_empty()).then_some(())
    });
    assert!(!knocking.has_ended(), "a denied connection was let in");
    fixture.delete(0, "deny");
    fixture.delete(0, "web");
    eventually("it is let in without the policy", 20, || knocking.has_ended().then_some(()));
}

fn flushed(cluster: &Cluster) {
    let fixture = Fixture::new(cluster, "flushed", &["x"]);
    fixture.policy(0, "deny", "{podSelector: {}, policyTypes: [Ingress]}");
    fixture.expect("nothing passes", |_| false);
    // Delete the nftables table for NetworkPolicies on both nodes.
    for node in ["node-1", "node-2"] {
        let agent = run("pgrep", &["-f", &format!("rkube agent.*--node-name={node}")]).ok();
        let pid = agent.lines().last().expect("an agent");
        run("nsenter", &["-t", pid, "-n", "nft", "delete", "table", "inet", "rkube-policies"]).ok();
    }
    fixture.expect("nothing passes again", |_| false);
}

fn dns_and_services(cluster: &Cluster) {
    let fixture = Fixture::new(cluster, "front", &["x"]);
    let ns = fixture.namespaces[0].name.as_str();
    cluster.apply(&format!(
        "apiVersion: v1
kind: Service
metadata: {{name: front, namespace: {ns}}}
spec: {{selector: {{pod: c}}, ports: [{{port: 80, targetPort: 8080}}]}}
"
    ));
    let fetch = |from: &str| {
        let command = "timeout 2 wget -qO- http://front/";
        cluster.rkubectl(&["-n", ns, "exec", from, "--", "sh", "-c", command]).stdout
    };
    let works = |from: &str| fetch(from).contains("Hello from c");
    eventually("the Service leads to its pod", 20, || works("a").then_some(()));

    fixture.policy(0, "deny", "{podSelector: {}, policyTypes: [Ingress, Egress]}");
    eventually("all traffic is blocked", 10, || (!works("a") && !works("b")).then_some(()));
    // The server admits a and b, and b may send to it; neither can resolve its name yet.
    fixture.policy(0, "server", "{podSelector: {matchLabels: {pod: c}}, ingress: [{from: [{podSelector: {}}], ports: [{port: 8080}]}]}");
    fixture.policy(0, "client", "{podSelector: {matchLabels: {pod: b}}, policyTypes: [Egress], egress: [{to: [{podSelector: {matchLabels: {pod: c}}}]}]}");
    fixture.policy(0, "dns", "{podSelector: {}, policyTypes: [Egress], egress: [{to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}, podSelector: {matchLabels: {k8s-app: kube-dns}}}], ports: [{protocol: UDP, port: 53}, {port: 53}]}]}");
    eventually("b may", 10, || works("b").then_some(()));
    assert!(!works("a"), "a may only query DNS");
    fixture.delete(0, "dns");
    eventually("b finds no name", 10, || (!works("b")).then_some(()));
    // Policies do not apply to the node itself, because the kubelet must reach its pods.
    let why = cluster.rkubectl(&["-n", ns, "why", "pod/c"]).ok();
    assert!(why.contains("only what the NetworkPolicies deny, server allow"), "{why}");
}
