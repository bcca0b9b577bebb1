//! Nodes on different subnets: `rkube server` and `rkube agent` on four simulated machines, with a router between the
//! nodes and networks that filter traffic.

use crate::StandaloneTest;
use crate::run::{CommandOutput, eventually, run};
use crate::support::prober::Net;
use rkube_testing::leftovers::remove_cgroups_when_empty;
use rkube_testing::namespaces::unshare;
use rkube_testing::process::{kill_and_reap, read_log, spawn_with_log};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Child;
use std::time::Duration;

pub const TESTS: &[StandaloneTest] =
    &[("pods_on_nodes_in_different_subnets_reach_each_other", meet)];

/// The simulated machines. Dropping this kills all their processes.
struct Machines {
    dir: tempfile::TempDir,
    outer: Child,
    init: String,
}

impl Machines {
    fn start() -> Self {
        let dir = tempfile::Builder::new().prefix("rkube-subnets-").tempdir().unwrap();
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let image = format!("oci:{}:1", root.join("target/images/web_1").display());
        let log = std::fs::File::create(dir.path().join("log")).unwrap();
        let mut command = unshare();
        command
            .arg(root.join("tests/e2e/network/subnets.sh"))
            .arg(dir.path())
            .args([env!("CARGO_BIN_EXE_rkube"), &image]);
        let outer = spawn_with_log(&mut command, log);
        let mut machines = Machines { dir, outer, init: String::new() };
        let parent = machines.outer.id().to_string();
        machines.init = eventually("the first process", 10, || {
            let found = run("pgrep", &["-P", &parent]).stdout.trim().to_owned();
            (!found.is_empty()).then_some(found)
        });
        eventually("the machines are up", 60, || machines.path("up").exists().then_some(()));
        machines
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.dir.path().join(name)
    }

    fn rkubectl(&self, args: &[&str]) -> CommandOutput {
        let config = format!("--kubeconfig={}", self.path("server/admin.kubeconfig").display());
        let enter = ["-t", &self.init, "-n", env!("CARGO_BIN_EXE_rkubectl"), &config];
        run("nsenter", &[&enter[..], args].concat())
    }

    fn pod(&self, name: &str, node: &str) {
        let manifest = self.path("pod.yaml");
        let text = format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  nodeName: {node}\n  \
             containers: [{{name: c, image: 'registry.rkube.local/web:1', \
             ports: [{{containerPort: 8080, hostPort: 8099}}]}}]\n"
        );
        std::fs::write(&manifest, text).unwrap();
        self.rkubectl(&["apply", "-f", &manifest.display().to_string()]).ok();
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for name in ["log", "server.log", "n1.log", "n2.log", "n3.log"] {
                eprintln!("--- {name}\n{}", read_log(&self.path(name)));
            }
        }
        kill_and_reap(&mut self.outer);
        // Killing `unshare` does not wait for the processes in its namespaces. `subnets.sh` names their cgroups after
        // the directory.
        let dir_name = self.dir.path().file_name().expect("a name").to_string_lossy();
        remove_cgroups_when_empty(&dir_name);
    }
}

fn meet() {
    let machines = Machines::start();
    eventually("all nodes are Ready", 60, || {
        let path = "jsonpath={.items[*].status.conditions[?(@.type=='Ready')].status}";
        let ran = machines.rkubectl(&["get", "nodes", "-o", path]);
        (ran.stdout.trim() == "True True True").then_some(())
    });
    let report = eventually("a node reports which port is closed", 60, || {
        let report = machines.rkubectl(&["why", "node/n2"]).ok();
        report.contains("PodNetworkBlocked").then_some(report)
    });
    assert!(report.contains("ufw allow 8472/udp") && report.contains("10.2.0.12"), "{report}");
    std::fs::write(machines.path("open"), "").unwrap();
    eventually("the node clears the condition", 60, || {
        machines.rkubectl(&["why", "node/n2"]).ok().contains("node/n2: ready").then_some(())
    });

    for n in ["1", "2", "3"] {
        machines.pod(&format!("p{n}"), &format!("n{n}"));
    }
    let pods = ["pod/p1", "pod/p2", "pod/p3"];
    let ready = ["wait", "--for=condition=Ready", "--timeout=60s"];
    machines.rkubectl(&[&ready[..], &pods].concat()).ok();
    let ip =
        |pod: &str| machines.rkubectl(&["get", "pod", pod, "-o", "jsonpath={.status.podIP}"]).ok();
    let fetch = |from: &str, url: &str| {
        machines.rkubectl(&["exec", from, "--", "timeout", "10", "wget", "-qO-", url]).ok()
    };
    // Through the router, and between nodes of one subnet that drops pod addresses.
    for (from, to) in [("p1", "p2"), ("p2", "p1"), ("p1", "p3"), ("p3", "p1")] {
        let url = format!("http://{}:8080/", ip(to));
        let exec = ["exec", from, "--", "timeout", "2", "wget", "-qO-", &url];
        eventually(&format!("{from} reaches {to}"), 60, || {
            let response = machines.rkubectl(&exec).stdout;
            response.starts_with(&format!("Hello from {to}")).then_some(())
        });
        // The server sees the pod's address, not the node's.
        let seen = machines.rkubectl(&["logs", to]).ok();
        assert!(seen.contains(&format!("{}]", ip(from))), "{seen}");
    }
    // Larger than one packet, to detect packets that exceed the tunnel's MTU.
    machines.rkubectl(&["exec", "p2", "--", "sh", "-c", "yes | head -c 2000000 >/www/big"]).ok();
    let url = format!("http://{}:8080/big", ip("p2"));
    assert_eq!(fetch("p1", &url).len(), 2_000_000);
    assert!(fetch("p1", "http://10.2.0.12:8099/").starts_with("Hello from p2"));
    only_nodes_use_the_tunnel(&machines, ip("p3").parse().unwrap(), ip("p1").parse().unwrap());
}

/// The router, the pod `p3` and its node each send a datagram from `p3` to `p1` through the tunnel of `n1`.
fn only_nodes_use_the_tunnel(machines: &Machines, source: Ipv4Addr, target: Ipv4Addr) {
    let pod = |name: &str| {
        Net::of_pod(&machines.rkubectl(&["get", "pod", name, "-o=jsonpath={.metadata.uid}"]).ok())
    };
    let agent = format!("agent --node-name n3 .*{}", machines.dir.path().display());
    let node = Net::of_process(run("pgrep", &["--full", "--newest", &agent]).ok().trim());
    let receiver = pod("p1").bind_udp(9);
    receiver.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    for (sender, mark) in [(Net::of_process(&machines.init), b'r'), (pod("p3"), b'p'), (node, b'n')]
    {
        sender.bind_udp(0).send_to(&tunneled(source, target, mark), "10.1.0.11:8472").unwrap();
    }
    let mut first = [0];
    receiver.recv(&mut first).unwrap();
    assert_eq!(&first, b"n");
}

/// A VXLAN packet for `n1`, with a datagram of one byte for port 9.
fn tunneled(source: Ipv4Addr, target: Ipv4Addr, byte: u8) -> Vec<u8> {
    let vxlan = [8, 0, 0, 0, 0, 0, 42, 0];
    let ethernet = [0x0a, 0x52, 10, 1, 0, 11, 0x0a, 0x52, 10, 1, 0, 13, 8, 0];
    let fields = [0x45, 0, 0, 29, 0, 0, 0, 0, 64, 17, 0, 0];
    let mut ip = [&fields[..], &source.octets(), &target.octets()].concat();
    let sum: u32 = ip.chunks(2).map(|word| u32::from(word[0]) << 8 | u32::from(word[1])).sum();
    let checksum = !u16::try_from(sum % 0xffff).unwrap();
    ip[10..12].copy_from_slice(&checksum.to_be_bytes());
    let udp = [0, 9, 0, 9, 0, 9, 0, 0, byte];
    [&vxlan[..], &ethernet, &ip, &udp].concat()
}
