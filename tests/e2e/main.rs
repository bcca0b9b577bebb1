//! End-to-end tests against a three-node `rkube up`, with the real binaries, containerd, a registry and kubectl.
//!
//! This binary creates new network, PID, mount and IPC namespaces for the tests, so that they do not affect the host,
//! can run concurrently with other runs, and leave nothing behind.

mod acme;
mod addresses;
mod balancers;
mod browser;
mod builds;
mod claims;
mod cleanup;
mod clients;
mod compose;
mod compose_commands;
mod compose_containers;
mod compose_domains;
mod compose_project;
mod compose_updates;
mod console;
mod containers;
mod control_plane;
mod csi;
mod custom;
mod definitions;
mod devices;
mod diagnostics;
mod dns;
mod docker_pods;
mod docker_volumes;
mod failover;
mod failures;
mod families;
mod firewalls;
mod gateway;
mod hosts;
mod image_volumes;
mod ingress;
mod ingress_load;
mod kinds;
mod kubectl;
mod lost_nodes;
mod machine;
mod node;
mod operations;
mod operators;
mod plan;
mod pod_fields;
mod pod_network;
mod policies;
mod pool;
mod prober;
mod readme;
mod runtime;
mod shared_images;
mod shop;
mod standby_volumes;
mod subnets;
mod usage;
mod user_namespaces;
mod volume_backups;
mod why;
mod workloads;

use cluster::Cluster;
use libtest_mimic::{Arguments, Failed, Trial};
use rkube_testing::{cluster, kubectls, run};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::{Arc, Mutex};

/// A test's name and function.
pub type Test = (&'static str, fn(&Cluster));

/// The groups whose tests are marked `[tools]`. `make test-slow` runs them on a second cluster.
const TOOLS: &[&str] = &[
    "docker_volumes",
    "builds",
    "compose",
    "plan",
    "why",
    "browser",
    "console",
    "compose_commands",
    "compose_containers",
    "compose_domains",
    "compose_updates",
    "shared_images",
];

/// The failures, repeated after the cluster's logs.
static FAILURES: Mutex<Vec<String>> = Mutex::new(Vec::new());

fn main() -> ExitCode {
    if let Some(code) = csi::as_driver() {
        return code;
    }
    if let Some(code) = prober::as_prober() {
        return code;
    }
    let mut arguments = Arguments::from_args();
    if arguments.list {
        return libtest_mimic::run(&arguments, trials(None)).exit_code();
    }
    if !run::is_inside() {
        return run::reexec_in_namespaces();
    }
    assert!(run::run("ip", &["link", "set", "lo", "up"]).code == 0, "no loopback");
    // The tests share one cluster, and some of them kill its components.
    arguments.test_threads = Some(1);
    let cluster = Arc::new(Cluster::start(3));
    let conclusion = libtest_mimic::run(&arguments, trials(Some(cluster.clone())));
    let clean = record_failure("what is left behind", || cluster.stop_and_check_cleanup());
    if conclusion.has_failed() || clean.is_err() {
        cluster.show_logs();
        FAILURES.lock().unwrap().iter().for_each(|failure| eprintln!("FAILED {failure}"));
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Runs `what`. If it panics, records the message under `name` and returns it.
fn record_failure(name: &str, what: impl FnOnce()) -> Result<(), String> {
    catch_unwind(AssertUnwindSafe(what)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref().copied()).unwrap_or("panicked");
        FAILURES.lock().unwrap().push(format!("{name}: {text}"));
        text.to_owned()
    })
}

fn trials(cluster: Option<Arc<Cluster>>) -> Vec<Trial> {
    let groups = [
        ("control_plane", control_plane::TESTS),
        ("kubectl", kubectl::TESTS),
        ("custom", custom::TESTS),
        ("clients", clients::TESTS),
        ("workloads", workloads::TESTS),
        ("kinds", kinds::TESTS),
        ("node", node::TESTS),
        ("containers", containers::TESTS),
        ("diagnostics", diagnostics::TESTS),
        ("pod_fields", pod_fields::TESTS),
        ("user_namespaces", user_namespaces::TESTS),
        ("pod_network", pod_network::TESTS),
        ("policies", policies::TESTS),
        ("runtime", runtime::TESTS),
        ("subnets", subnets::TESTS),
        ("addresses", addresses::TESTS),
        ("families", families::TESTS),
        ("dns", dns::TESTS),
        ("docker_pods", docker_pods::TESTS),
        ("firewalls", firewalls::TESTS),
        ("usage", usage::TESTS),
        ("balancers", balancers::TESTS),
        ("pool", pool::TESTS),
        ("claims", claims::TESTS),
        ("csi", csi::TESTS),
        ("devices", devices::TESTS),
        ("image_volumes", image_volumes::TESTS),
        ("docker_volumes", docker_volumes::TESTS),
        ("builds", builds::TESTS),
        ("compose", compose::TESTS),
        ("plan", plan::TESTS),
        ("ingress", ingress::TESTS),
        ("gateway", gateway::TESTS),
        ("why", why::TESTS),
        ("browser", browser::TESTS),
        ("console", console::TESTS),
        ("ingress_load", ingress_load::TESTS),
        ("compose_commands", compose_commands::TESTS),
        ("compose_containers", compose_containers::TESTS),
        ("compose_updates", compose_updates::TESTS),
        ("compose_domains", compose_domains::TESTS),
        ("acme", acme::TESTS),
        ("failover", failover::TESTS),
        ("volume_backups", volume_backups::TESTS),
        ("standby_volumes", standby_volumes::TESTS),
        ("operators", operators::TESTS),
        ("hosts", hosts::TESTS),
        ("cleanup", cleanup::TESTS),
        ("operations", operations::TESTS),
        ("shared_images", shared_images::TESTS),
        ("lost_nodes", lost_nodes::TESTS),
        ("readme", readme::TESTS),
        ("shop", shop::TESTS),
        ("failures", failures::TESTS),
    ];
    let tests = groups.iter().flat_map(|(group, tests)| tests.iter().map(move |t| (group, t)));
    tests
        .map(|(group, (name, test))| {
            let cluster = cluster.clone();
            let has_own_command = name.contains("(make ");
            let name = format!("{group}::{name}");
            Trial::test(name.clone(), move || {
                let cluster = cluster.ok_or_else(|| Failed::from("no cluster"))?;
                Ok(record_failure(&name, || test(&cluster))?)
            })
            .with_kind(if TOOLS.contains(group) { "tools" } else { "" })
            .with_ignored_flag(has_own_command)
        })
        .collect()
}
