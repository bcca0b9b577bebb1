//! The rounds: each creates and deletes pods, kills processes, and checks the invariants.

use crate::cluster::Cluster;
use crate::deaths::{Victim, VictimPicker};
use crate::inventory::Inventory;
use crate::run::eventually;
use crate::starts;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::time::{Duration, Instant};

pub const NS: &str = "soak";
/// The number of pods, behind a Service, that are never killed.
const STEADY_PODS: usize = 4;
/// Transient pods created per round; each is deleted two rounds later.
const TRANSIENT_PODS: usize = 3;
const SECOND_CONTAINER: &str =
    r#",{"name":"idle","image":"registry.rkube.local/web:1","command":["sleep","9999"]}"#;
/// Rounds between two checks that every node starts a new pod.
const START_CHECK_INTERVAL: u32 = 5;
/// After this many rounds, the test pauses until all resources of the transient pods are gone. An agent that keeps
/// being killed, or always has pods to start, cleans up late.
const CLEANUP_CHECK_INTERVAL: u32 = 25;
/// How long that cleanup may take.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(200);
/// How long the Service may take to have all its endpoints again.
const ENDPOINTS_TIMEOUT_SECONDS: u64 = 30;

/// The condition that ends the test.
enum StopCondition {
    Rounds(u32),
    Time(Instant),
}

/// Runs the number of rounds or minutes set in the environment; twenty rounds by default.
pub fn run(cluster: &Cluster) {
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let seed = number("RKUBE_SOAK_SEED").unwrap_or(1);
    let until = match (number("RKUBE_SOAK_MINUTES"), number("RKUBE_SOAK_ROUNDS")) {
        (Some(minutes), _) => {
            StopCondition::Time(Instant::now() + Duration::from_secs(60 * minutes))
        }
        (None, rounds) => StopCondition::Rounds(rounds.unwrap_or(20) as u32),
    };
    println!("seed {seed}");
    let _namespace = cluster.namespace(NS);
    start_steady(cluster);
    let mut soak = Soak {
        cluster,
        seed,
        lives: steady_container_states(cluster),
        inventory: Inventory::begin(cluster),
        round: 0,
    };
    while match until {
        StopCondition::Rounds(rounds) => soak.round < rounds,
        StopCondition::Time(end) => Instant::now() < end,
    } {
        soak.round += 1;
        soak.play();
        if soak.round.is_multiple_of(START_CHECK_INTERVAL) {
            starts::assert_new_pods_start(cluster, &format!("round-{}", soak.round));
        }
        if soak.round.is_multiple_of(CLEANUP_CHECK_INTERVAL) {
            starts::burst(cluster, soak.round / CLEANUP_CHECK_INTERVAL);
            soak.rest();
        }
    }
    soak.rest();
    println!("{} rounds with seed {seed}", soak.round);
}

fn start_steady(cluster: &Cluster) {
    let image = "--image=registry.rkube.local/web:1";
    let replicas = format!("--replicas={STEADY_PODS}");
    cluster.rkubectl(&["-n", NS, "create", "deployment", "steady", image, &replicas]).ok();
    cluster.rkubectl(&["-n", NS, "expose", "deployment", "steady", "--port=8080"]).ok();
    cluster.rkubectl(&["-n", NS, "rollout", "status", "deploy/steady", "--timeout=60s"]).ok();
}

/// The container ID and restart count of each steady pod.
fn steady_container_states(cluster: &Cluster) -> String {
    let path = "{range .items[*]}{.metadata.name} {.status.containerStatuses[0].containerID} \
        {.status.containerStatuses[0].restartCount}{\"\\n\"}{end}";
    cluster.get(&["-n", NS, "pods", "-l", "app=steady"], path)
}

fn ready_endpoints(cluster: &Cluster) -> usize {
    let path = "{range .items[*].endpoints[?(@.conditions.ready==true)]}{.addresses[0]} {end}";
    let slices = ["-n", NS, "endpointslices", "-l", "kubernetes.io/service-name=steady"];
    cluster.get(&slices, path).split_whitespace().count()
}

struct Soak<'a> {
    cluster: &'a Cluster,
    seed: u64,
    lives: String,
    inventory: Inventory,
    round: u32,
}

impl Soak<'_> {
    fn play(&self) {
        self.bring_pods();
        // Each round has a separate generator, because the number of earlier draws depends on the cluster's state.
        let mut random = StdRng::seed_from_u64(self.seed.wrapping_add(self.round.into()));
        let victims = VictimPicker::draw(&mut random, crate::NODES);
        println!("round {}: {}", self.round, Victim::list(&victims));
        // Kill at a random point during the pods' startup.
        std::thread::sleep(Duration::from_millis(random.random_range(0..400)));
        for victim in &victims {
            victim.kill(self.cluster, &self.inventory, &mut random);
        }
        victims.iter().for_each(|victim| victim.revive(self.cluster));
        self.take_pods(self.round.saturating_sub(2));
        self.check();
    }

    /// Creates a few pods that are named after the round. The first one has two containers.
    fn bring_pods(&self) {
        let pod = |index| {
            let second = if index == 0 { SECOND_CONTAINER } else { "" };
            format!(
                r#"{{"apiVersion":"v1","kind":"Pod","metadata":{{"name":"passing-{0}-{index}",
"labels":{{"app":"passing","round":"{0}"}}}},"spec":{{"terminationGracePeriodSeconds":1,
"containers":[{{"name":"web","image":"registry.rkube.local/web:1"}}{second}]}}}}"#,
                self.round
            )
        };
        let pods: Vec<String> = (0..TRANSIENT_PODS).map(pod).collect();
        let program = env!("CARGO_BIN_EXE_rkubectl");
        let ran = self.cluster.kubectl_with(
            program,
            &["-n", NS, "apply", "-f", "-"],
            &pods.join("\n---\n"),
        );
        ran.ok();
    }

    fn take_pods(&self, round: u32) {
        let label = format!("round={round}");
        eventually("the API takes a deletion", 20, || {
            let delete = ["-n", NS, "delete", "pods", "-l", &label, "--wait=false"];
            (self.cluster.rkubectl(&delete).code == 0).then_some(())
        });
    }

    fn check(&self) {
        eventually(
            &format!("round {}: the Service is full", self.round),
            ENDPOINTS_TIMEOUT_SECONDS,
            || (ready_endpoints(self.cluster) == STEADY_PODS).then_some(()),
        );
        assert_eq!(steady_container_states(self.cluster), self.lives, "round {}", self.round);
    }

    /// Deletes all transient pods and waits until their resources are gone from the nodes.
    fn rest(&self) {
        let all = ["-n", NS, "delete", "pods", "-l", "app=passing", "--timeout=60s"];
        self.cluster.rkubectl(&all).ok();
        let deadline = Instant::now() + CLEANUP_TIMEOUT;
        loop {
            let left = self.inventory.additions(self.cluster);
            if left.is_empty() {
                break;
            }
            assert!(
                Instant::now() < deadline,
                "round {}: left on the nodes: {left:#?}",
                self.round
            );
            std::thread::sleep(Duration::from_millis(500));
        }
        assert_eq!(steady_container_states(self.cluster), self.lives);
    }
}
