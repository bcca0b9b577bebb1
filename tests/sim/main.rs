//! Runs a whole control plane in one process under a seeded schedule of user actions and faults.
//!
//! The API server and store are real and use a real directory; controllers and scheduler are wired as in `rkube
//! server`; nodes are simulated. Users create, scale, change, pause, roll back, evict and delete the workloads of the
//! seed's [`cast`]; components are killed and restarted, the API server is shut down and reopened, responses are lost,
//! watches lag, nodes die and return. Then fault injection stops and the cluster must converge. A calm (fault-free)
//! phase of rollouts, schedules and evictions follows, and the whole watch history is checked ([`check`]). For Jobs,
//! CronJobs, DaemonSets and autoscalers, a minute takes two seconds.
//!
//! A seed fixes the random choices but not tokio's scheduling, and the choices depend on the state at that moment. So a
//! failure often recurs with the same seed, but not always. Only the store's own simulation replays deterministically.
//!
//! `SIM_SEED=7` runs one seed, `SIM_SEEDS=100` the seeds 1 to 100, and `SIM_SEEDS=101-300` that range. `SIM_AT_ONCE`
//! sets how many run concurrently, and `SIM_STEPS` the number of actions and faults.
//!
//! [`plan`] has separate seeds, which compare plans with what applying them does.

mod check;
mod clock;
mod control;
mod history;
mod load;
mod nodes;
mod plan;
mod provisioner;
mod rest;
mod scenario;
mod user;
mod wire;

use control::ControlPlane;
use futures::StreamExt;
use history::History;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use scenario::Scenario;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use wire::Wire;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The default number of seeds: all workloads together once, and each leading workload twice.
const FIXED_SEEDS: u64 = 15;
/// How long the cluster may take to converge; far more than it needs on a busy machine.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(120);

/// The seeds that the variables `PREFIX_SEED` and `PREFIX_SEEDS` select, or the first `default` seeds.
fn seeds(prefix: &str, default: u64) -> Vec<u64> {
    let seed = |text: &str| text.parse::<u64>().expect("a number of a seed");
    let [one, many] = ["SEED", "SEEDS"].map(|name| std::env::var(format!("{prefix}_{name}")));
    match (one.as_deref(), many.as_deref()) {
        (Ok(one), _) => vec![seed(one)],
        (_, Ok(range)) => {
            let (first, last) = range.split_once('-').unwrap_or(("1", range));
            (seed(first)..=seed(last)).collect()
        }
        _ => (1..=default).collect(),
    }
}

/// How many seeds run concurrently; they mostly wait.
fn at_once() -> usize {
    number("SIM_AT_ONCE").unwrap_or(4)
}

fn number(variable: &str) -> Option<usize> {
    std::env::var(variable).ok().map(|text| text.parse().expect("a number"))
}

#[test]
fn cluster_keeps_its_invariants_under_random_faults() {
    if std::env::var_os("RUST_LOG").is_some() {
        tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_writer(std::io::stderr)
            .init();
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut failed = Vec::new();
        let runs = futures::stream::iter(seeds("SIM", FIXED_SEEDS))
            .map(|seed| async move { (seed, tokio::spawn(simulate(seed)).await) });
        let mut runs = runs.buffer_unordered(at_once());
        while let Some((seed, ended)) = runs.next().await {
            let violations = ended.unwrap_or_else(|panic| vec![format!("panicked: {panic}")]);
            let violations =
                violations.into_iter().map(|violation| format!("seed {seed}: {violation}"));
            failed.extend(violations.inspect(|violation| eprintln!("{violation}")));
        }
        assert!(failed.is_empty(), "run with SIM_SEED=<seed>:\n{}", failed.join("\n"));
    });
}

/// The state of one seed's run.
struct Sim {
    wire: Arc<Wire>,
    history: Arc<History>,
    control: ControlPlane,
    nodes: nodes::Nodes,
    user: user::User,
    rng: StdRng,
    /// The revision after which only evictions remove pods.
    drain: Option<u64>,
}

/// Runs one seed and returns the violations.
async fn simulate(seed: u64) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let mut rng = StdRng::seed_from_u64(seed);
    let wire = Wire::new(rng.random());
    let clock = clock::FastClock::start();
    let mut control = ControlPlane::new(dir.path(), wire.clone(), clock);
    control.start_api().await;
    let history = History::follow(wire.client("sim-watcher")).await;
    control.start_controllers();
    control.start_scheduler();
    let nodes = nodes::Nodes::new(wire.clone(), history.clone(), clock, rng.random());
    let cast = Scenario::draw(seed, &mut rng);
    let steps = number("SIM_STEPS").unwrap_or(cast.steps);
    let user = user::User::new(wire.client("sim-user"), history.clone(), cast, rng.random());
    let provisioner = tokio::spawn(provisioner::run(wire.client("sim-storage"), history.clone()));
    let mut sim = Sim { wire, history, control, nodes, user, rng, drain: None };
    let mut violations = sim.run(seed, steps).await;
    provisioner.abort();
    sim.control.stop().await;
    if !violations.is_empty() {
        violations.push(format!("the full history is in {}", sim.dump_history(seed).display()));
    }
    // Each client holds a reference to the `Wire`, so the count reveals leaked clients.
    let wire = Arc::downgrade(&sim.wire);
    drop(sim);
    if !history::wait_until(CONVERGE_TIMEOUT, || wire.strong_count() == 0).await {
        violations.push(format!("{} clients outlive their components", wire.strong_count()));
    }
    violations
}

impl Sim {
    async fn run(&mut self, seed: u64, steps: usize) -> Vec<String> {
        self.user.create_all().await;
        self.chaos(steps).await;
        let chaos_actions = self.user.journal.len();
        self.end_faults().await;
        if let Err(why) = self.converge_and_recreate().await {
            let why = why.into_iter().map(|w| format!("did not converge: {w}"));
            return why.chain(check::check(&self.recording(None).await)).collect();
        }
        let calm = self.history.revision();
        let (rollouts, mut violations) = self.calm().await;
        let upto = self.history.revision();
        violations.extend(self.schedules_and_drain().await);
        violations.extend(self.history.compare(&self.wire.client("sim-user")).await);
        violations.extend(check::check(&self.recording(Some((calm, upto))).await));
        let events = self.history.merged().len();
        println!(
            "seed {seed}: {chaos_actions} actions, {rollouts} calm changes, {events} events, {} \
             acknowledged writes",
            self.wire.acknowledged().len()
        );
        violations
    }

    /// Writes a file with one JSON line for each user action, then one for each event.
    fn dump_history(&self, seed: u64) -> PathBuf {
        let did = self.user.journal.iter().map(|line| json!({"did": line}));
        let events = self.history.merged().into_iter().map(|event| {
            let change = format!("{:?}", event.change);
            json!({"at": event.revision, "kind": event.kind, "change": change, "object": event.object})
        });
        let lines: String = did.chain(events).map(|line| format!("{line}\n")).collect();
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("sim-{seed}.jsonl"));
        std::fs::write(&path, lines).expect("disk space for the history");
        path
    }

    async fn recording(&self, calm: Option<(u64, u64)>) -> check::Recording {
        let acknowledged = self.wire.acknowledged();
        // A write that never appears is reported as lost.
        history::wait_until(CONVERGE_TIMEOUT, || self.history.has_reached(&acknowledged)).await;
        check::Recording {
            events: self.history.merged(),
            acknowledged,
            released: self.user.released.clone(),
            calm,
            drain: self.drain,
            watch_violations: self.history.violations(),
        }
    }

    /// Performs `steps` random user actions and faults.
    async fn chaos(&mut self, steps: usize) {
        self.wire.set_faulty(true);
        for _ in 0..steps {
            match self.rng.random_range(0..100) {
                0..3 => {
                    self.note("controllers");
                    self.control.restart_controllers(self.rng.random()).await;
                }
                3..6 => {
                    self.note("scheduler");
                    self.control.restart_scheduler(self.rng.random()).await;
                }
                6..8 => {
                    self.note("API server");
                    let down = Duration::from_millis(self.rng.random_range(0..300));
                    self.control.restart_api(down).await;
                }
                8..14 => self.nodes.disturb(&mut self.rng).await,
                _ => self.user.act().await,
            }
            tokio::time::sleep(Duration::from_millis(self.rng.random_range(0..50))).await;
        }
    }

    fn note(&mut self, restarted: &str) {
        self.user.journal.push(format!("RESTART {restarted} → \"{}\"", self.history.revision()));
    }

    async fn end_faults(&mut self) {
        self.wire.set_faulty(false);
        self.nodes.heal().await;
        self.user.tidy_up().await;
    }

    /// Waits for convergence, recreates what users deleted, and waits again.
    async fn converge_and_recreate(&mut self) -> Result<(), Vec<String>> {
        tokio::select! {
            rested = rest::wait(&self.history, &self.wire, CONVERGE_TIMEOUT) => rested?,
            never = self.user.sweep() => never,
        }
        self.user.create_all().await;
        self.user.set_schedules(false).await;
        rest::wait(&self.history, &self.wire, CONVERGE_TIMEOUT).await
    }

    /// Rolls out changes under the strictest invariants: no faults, and one change per Deployment at a time.
    async fn calm(&mut self) -> (usize, Vec<String>) {
        let mut changes = 0;
        for _ in 0..2 {
            changes += self.user.roll_all().await;
            if let Err(why) = rest::wait(&self.history, &self.wire, CONVERGE_TIMEOUT).await {
                return (
                    changes,
                    why.iter().map(|w| format!("did not converge without faults: {w}")).collect(),
                );
            }
        }
        (changes, Vec::new())
    }

    /// Runs the CronJobs again, then evicts pods within their budgets.
    async fn schedules_and_drain(&mut self) -> Vec<String> {
        let mut violations = self.user.run_schedules(CONVERGE_TIMEOUT).await;
        violations.extend(self.converge().await);
        self.drain = Some(self.history.revision());
        violations.extend(self.user.drain(CONVERGE_TIMEOUT).await);
        violations.extend(self.converge().await);
        violations
    }

    /// Waits for convergence and returns what did not converge.
    async fn converge(&self) -> Vec<String> {
        let unrest =
            rest::wait(&self.history, &self.wire, CONVERGE_TIMEOUT).await.err().unwrap_or_default();
        unrest.into_iter().map(|why| format!("did not converge: {why}")).collect()
    }
}
