//! The tests of the Kubernetes conformance suite whose subject no other suite of this repository covers: what a
//! container sees, the data path of Services, the basic operations of every kind, and the controllers that are otherwise
//! tested only as plans. Upstream's suite is a Go program that CI lacks; `make conformance` runs it.
//!
//! Each test has the name of an upstream test (`names.txt` lists them all), and runs against a real `rkube up`.
//!
//! Tests run concurrently, each in its own namespace. A test that changes shared state runs alone (`Test::serial`).

mod accounts;
mod aggregator;
mod commands;
mod containers;
mod ephemeral;
mod events;
mod field_validation;
mod fixtures;
mod flow;
mod garbage;
mod image;
mod lifecycles;
mod logs;
mod operations;
mod outputs;
mod pods;
mod probes;
mod reach;
mod replicas;
mod resize;
mod rest;
mod scheduling;
mod schemas;
mod scratch;
mod server;
mod service_changes;
mod services;
mod sockets;
mod steps;
mod taints;
mod volumes;
mod wire;
mod world;

use cluster::Cluster;
use libtest_mimic::Arguments;
use rkube_testing::{cluster, kubectls, run};
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::sync::Arc;
use world::{SharedState, Test};

/// The tests, grouped by area.
const GROUPS: &[&[Test]] = &[
    accounts::TESTS,
    aggregator::TESTS,
    commands::TESTS,
    containers::TESTS,
    ephemeral::TESTS,
    events::TESTS,
    field_validation::TESTS,
    flow::TESTS,
    garbage::TESTS,
    lifecycles::TESTS,
    logs::TESTS,
    operations::TESTS,
    outputs::TESTS,
    pods::TESTS,
    probes::TESTS,
    reach::TESTS,
    replicas::TESTS,
    resize::TESTS,
    scheduling::TESTS,
    schemas::TESTS,
    scratch::TESTS,
    service_changes::TESTS,
    services::TESTS,
    sockets::TESTS,
    taints::TESTS,
];

fn main() -> ExitCode {
    if let Some(ended) = server::run_if_in_image() {
        return ended;
    }
    let mut arguments = Arguments::from_args();
    // The tests mostly wait, and they all share one node.
    arguments.test_threads.get_or_insert(4);
    assert_names();
    if arguments.list {
        return libtest_mimic::run(&arguments, trials(None)).exit_code();
    }
    if !run::is_inside() {
        return run::reexec_in_namespaces();
    }
    assert!(run::run("ip", &["link", "set", "lo", "up"]).code == 0, "no loopback");
    let images = image::all();
    let cluster = Arc::new(Cluster::with_images(1, images.path()));
    let conclusion =
        libtest_mimic::run(&arguments, trials(Some(SharedState::new(cluster.clone()))));
    if conclusion.has_failed() {
        cluster.show_logs();
    }
    cluster.stop_and_check_cleanup();
    conclusion.exit_code()
}

fn tests() -> impl Iterator<Item = &'static Test> {
    GROUPS.iter().chain(volumes::GROUPS).flat_map(|tests| tests.iter())
}

fn trials(world: Option<SharedState>) -> Vec<libtest_mimic::Trial> {
    tests().map(|test| test.trial(world.clone())).collect()
}

/// Checks that every test has an upstream name and that no name is used twice.
fn assert_names() {
    let names: BTreeSet<&str> = include_str!("names.txt").lines().collect();
    let mut seen = BTreeSet::new();
    for test in tests() {
        assert!(names.contains(test.name), "not in names.txt: {}", test.name);
        assert!(seen.insert(test.name), "twice: {}", test.name);
    }
}
