//! The second example, `manifests/shop.yaml`: a confirmed order survives any failure.
//!
//! Orders arrive continuously while the database's pod, its node and the control plane are killed at random times: each
//! once, or `RKUBE_SHOP_KILLS` times (`make soak NAME=shop`). `RKUBE_SHOP_SEED` reproduces the timing.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::{eventually, run};
use crate::storage::random_volumes::variable;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

pub const TESTS: &[Test] = &[("no_order_is_lost", no_order_is_lost)];

const MANIFEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests/shop.yaml");

/// The component to kill.
#[derive(Clone, Copy, Debug)]
enum Victim {
    Pod,
    Node,
    ControlPlane,
}

fn no_order_is_lost(cluster: &Cluster) {
    let seed = variable("RKUBE_SHOP_SEED").unwrap_or_else(rand::random);
    let kills = variable("RKUBE_SHOP_KILLS").unwrap_or(1);
    println!("RKUBE_SHOP_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let namespace = cluster.namespace("shop");
    let shop = Shop { cluster, ns: &namespace.name, taken: AtomicUsize::new(0) };
    shop.open();

    let mut victims = [Victim::Pod, Victim::Node, Victim::ControlPlane].repeat(kills as usize);
    victims.shuffle(&mut rng);
    let closing = AtomicBool::new(false);
    let taken = std::thread::scope(|scope| {
        let customer = scope.spawn(|| shop.order_until(&closing));
        // Stops the customer thread even if the code below panics.
        let _closing = StopOnDrop(&closing);
        for victim in victims {
            std::thread::sleep(Duration::from_millis(rng.random_range(0..2000)));
            shop.kill(victim);
            shop.await_recovery(victim);
        }
        drop(_closing);
        customer.join().expect("the customer")
    });
    let kept = shop.orders();
    let lost: Vec<&String> = taken.iter().filter(|order| !kept.contains(*order)).collect();
    assert!(lost.is_empty(), "seed {seed}: of {} orders these are lost: {lost:?}", taken.len());
    shop.close();
}

struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Shop<'a> {
    cluster: &'a Cluster,
    ns: &'a str,
    /// Orders that the shop has confirmed.
    taken: AtomicUsize,
}

impl Shop<'_> {
    fn k(&self, args: &[&str]) -> String {
        self.cluster.rkubectl(&[&["-n", self.ns], args].concat()).ok()
    }

    fn open(&self) {
        self.k(&["apply", "-f", MANIFEST]);
        self.k(&["rollout", "status", "statefulset/db", "--timeout=120s"]);
        self.k(&["wait", "--for=condition=Complete", "job/orders", "--timeout=60s"]);
        eventually("each copy has the job's orders", 60, || {
            let count = |pod: &str| self.query(pod, "select count(*) from orders").stdout;
            ["db-0", "db-1"].iter().all(|pod| count(pod) == "1000\n").then_some(())
        });
    }

    fn query(&self, pod: &str, question: &str) -> crate::run::CommandOutput {
        let psql =
            ["-n", self.ns, "exec", pod, "--", "psql", "--host=localhost", "-qtAc", question];
        self.cluster.rkubectl(&psql)
    }

    /// Places orders sequentially and returns the confirmed ones.
    fn order_until(&self, closing: &AtomicBool) -> Vec<String> {
        let mut taken = Vec::new();
        let mut servers = Vec::new();
        for number in 0.. {
            if closing.load(Ordering::Relaxed) {
                break;
            }
            let order = format!("test {number}");
            let confirmed = servers.first().is_some_and(|server: &String| {
                let url = format!("http://{server}:8080/cgi-bin/orders");
                run("curl", &["-s", "-m", "3", "-d", &order, &url]).stdout.starts_with("order ")
            });
            if confirmed {
                taken.push(order);
                self.taken.fetch_add(1, Ordering::Relaxed);
            } else {
                if !servers.is_empty() {
                    servers.rotate_left(1);
                }
                let ready = "{.items[?(@.status.phase=='Running')].status.podIP}";
                let pods = ["-n", self.ns, "get", "pods", "-l", "app=shop", "-o"];
                let found =
                    self.cluster.rkubectl(&[&pods[..], &[&format!("jsonpath={ready}")]].concat());
                // While the control plane is down, keep using the known servers.
                let now: Vec<String> = found.stdout.split_whitespace().map(str::to_owned).collect();
                if found.code == 0 && !now.iter().all(|server| servers.contains(server)) {
                    servers = now;
                }
                std::thread::sleep(Duration::from_millis(100));
            }
        }
        taken
    }

    fn kill(&self, victim: Victim) {
        match victim {
            Victim::Pod => {
                self.k(&["delete", "pod", "db-0", "--force", "--grace-period=0"]);
            }
            Victim::Node => {
                let node = self.cluster.get(&["-n", self.ns, "pod", "db-0"], "{.spec.nodeName}");
                self.cluster.node("kill", &node);
                self.cluster.node("start", &node);
            }
            Victim::ControlPlane => {
                self.cluster.node("kill", "control-plane");
                self.cluster.node("start", "control-plane");
            }
        }
    }

    /// Waits until the shop accepts orders again.
    fn await_recovery(&self, after: Victim) {
        let before = self.taken.load(Ordering::Relaxed);
        eventually(&format!("orders are taken after the death of {after:?}"), 120, || {
            (self.taken.load(Ordering::Relaxed) > before + 5).then_some(())
        });
        self.k(&["wait", "--for=condition=Ready", "pod/db-0", "--timeout=60s"]);
    }

    /// This test's orders in the database.
    fn orders(&self) -> BTreeSet<String> {
        let kept = self.query("db-0", "select what from orders where what like 'test %'").ok();
        kept.lines().map(str::to_owned).collect()
    }

    /// Claims outlive the database, and their volumes are deleted with them. A purge erases the data.
    fn close(&self) {
        self.k(&["delete", "-f", MANIFEST]);
        let claims = self.cluster.get(&["-n", self.ns, "pvc"], "{.items[*].status.phase}");
        assert_eq!(claims, "Bound Bound");
        let names = self.cluster.get(&["-n", self.ns, "pvc"], "{.items[*].spec.volumeName}");
        self.k(&["delete", "pvc", "--all"]);
        let ours = format!("{{.items[?(@.spec.claimRef.namespace=='{}')].metadata.name}}", self.ns);
        eventually("the volumes are gone", 60, || {
            self.cluster.get(&["pv"], &ours).is_empty().then_some(())
        });
        self.k(&["volume", "purge", "--yes"]);
        for node in ["node-1", "node-2", "node-3"] {
            let volumes = self.cluster.data_dir().join("nodes").join(node).join("agent/volumes");
            let left = std::fs::read_dir(volumes).into_iter().flatten().flatten();
            let left: Vec<_> = left
                .map(|entry| entry.file_name())
                .filter(|name| names.split(' ').any(|ours| name.to_string_lossy().contains(ours)))
                .collect();
            assert!(left.is_empty(), "left on {node}: {left:?}");
        }
    }
}
