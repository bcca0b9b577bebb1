//! Runs the benchmarks and prints each result with its target and, where there is one, a baseline or a competitor from
//! the same run.
//!
//! `make bench` runs all groups; `cargo bench --bench figures -- NAME…` runs those named. Needs root and an otherwise
//! idle machine. Each group's heading shows the machine's current speed, because shared machines vary by a factor of
//! three from one minute to the next. The load comes from a separate process (`load`), so that it does not count as
//! server CPU. A name selects all groups with that prefix: `creates` also selects `creates-members`.

mod api;
mod beside_build;
mod builds;
mod calibration;
mod connection;
mod console;
mod cri;
mod dns;
mod docker;
mod explain;
mod failover;
mod fairness;
mod ingress;
mod kv;
mod large;
mod load;
mod node;
mod policies;
mod process;
mod requests;
mod scale;
mod services;
mod standby;
mod up;
mod volumes;
mod workloads;

use rkube_testing::ports;
use std::process::ExitCode;

/// The allocator that rkube uses, for the store members that run in this binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A benchmark result with its target.
pub struct Measurement {
    pub name: &'static str,
    pub value: f64,
    pub unit: &'static str,
    pub target: Target,
    /// Additional detail, such as the baseline or the spread.
    pub note: String,
}

/// The limit that a measurement should meet.
pub enum Target {
    /// An inclusive upper limit.
    Below(f64),
    /// An inclusive lower limit.
    Above(f64),
}

impl Target {
    fn is_met_by(&self, value: f64) -> bool {
        match self {
            Target::Below(limit) => value <= *limit,
            Target::Above(limit) => value >= *limit,
        }
    }
}

impl Measurement {
    fn print(&self) {
        let (sign, limit) = match self.target {
            Target::Below(limit) => ("<=", limit),
            Target::Above(limit) => (">=", limit),
        };
        let verdict = if self.target.is_met_by(self.value) { "met" } else { "MISSED" };
        println!(
            "{:<44} {:>10.1} {:<6} {sign} {limit:>8.1}  {verdict:<6}  {}",
            self.name, self.value, self.unit, self.note
        );
    }
}

/// Benchmarks that run together.
struct Group {
    name: &'static str,
    /// Runs the benchmarks and prints the results.
    run: fn(),
    /// Whether the group runs in separate Linux namespaces, as those that start containers must.
    isolated: bool,
}

const fn group(name: &'static str, isolated: bool, run: fn()) -> Group {
    Group { name, run, isolated }
}

fn show(results: Vec<Measurement>) {
    results.iter().for_each(Measurement::print);
}

const GROUPS: &[Group] = &[
    group("start", false, || show(api::start())),
    group("creates", false, || show(api::creates())),
    group("creates-members", false, || show(api::members())),
    group("list", false, || show(api::list())),
    group("watch", false, || show(api::watch())),
    group("api", false, || show(requests::all())),
    group("api-pods", false, || show(requests::pods())),
    group("fairness", false, || show(fairness::floods())),
    group("scale", false, || show(scale::hollow())),
    group("scale-back", false, || show(scale::memory_after_churn())),
    group("large", false, || show(large::cluster())),
    group("workloads", false, || show(workloads::thousand_pods())),
    group("workloads-ended", false, || show(workloads::finished_jobs())),
    group("explain", false, || show(explain::commands())),
    group("notifications", false, || show(explain::notifications())),
    group("history", false, || show(explain::write_cost())),
    group("console", true, || show(console::all())),
    group("kv-puts", false, kv::puts),
    group("policies", true, || show(policies::one_pod_more())),
    group("services", true, || show(services::programmed())),
    group("dns", false, || show(dns::answers())),
    group("pods", true, || show(node::pods())),
    group("ingress", true, || show(ingress::requests())),
    group("failover", true, || show(failover::power_failures())),
    group("failover-overload", true, || show(failover::overload())),
    group("failover-idle", true, || show(failover::idle_cost())),
    group("volumes", true, || show(volumes::backups())),
    group("standby", true, || show(standby::postgres())),
    group("builds", true, || show(builds::all())),
    group("builds-two-nodes", true, || show(builds::on_two_nodes())),
    group("builds-beside-site", true, || show(beside_build::latency())),
    group("docker", true, || show(docker::commands())),
    group("docker-floor", true, || show(docker::floor::measure())),
    group("idle", true, || show(node::idle())),
];

fn main() -> ExitCode {
    // `cargo bench` adds `--bench`.
    let args: Vec<String> = std::env::args().skip(1).filter(|a| a != "--bench").collect();
    if args.first().is_some_and(|a| a == "load") {
        load::main(&args[1..]);
        return ExitCode::SUCCESS;
    }
    if args.first().is_some_and(|a| a == "constant-server") {
        requests::serve(&args[1..]);
        return ExitCode::SUCCESS;
    }
    if args.first().is_some_and(|a| a == "kv-server") {
        kv::server::main(&args[1..]);
        return ExitCode::SUCCESS;
    }
    let means = |arg: &String, group: &Group| {
        group.name.strip_prefix(arg.as_str()).is_some_and(|r| r.is_empty() || r.starts_with('-'))
    };
    let chosen = |group: &&Group| {
        if up::is_isolated() {
            // The parent process runs the other groups with this prefix.
            args == [group.name]
        } else {
            args.is_empty() || args.iter().any(|arg| means(arg, group))
        }
    };
    for group in GROUPS.iter().filter(chosen) {
        if group.isolated && !up::is_isolated() {
            up::isolate(group.name);
            continue;
        }
        println!("# {}; {}", group.name, calibration::reading());
        (group.run)();
    }
    ExitCode::SUCCESS
}
