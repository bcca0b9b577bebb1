//! Our own implementation of the Kubernetes conformance suite. Each test has the name of an upstream test (`names.txt`
//! lists them all) and performs the same steps against a real `rkube up`. The upstream suite is a Go program that this
//! repository neither contains nor downloads.
//!
//! Tests run concurrently, each in its own namespace. A test that changes shared state runs alone (`Test::serial`).

mod accounts;
mod aggregator;
mod chunking;
mod cli;
mod commands;
mod containers;
mod conversion_webhook;
mod custom;
mod daemon_sets;
mod definitions;
mod discovery;
mod disruption;
mod endpoints;
mod ephemeral;
mod events;
mod field_validation;
mod fixtures;
mod flow;
mod garbage;
mod image;
mod image_volumes;
mod jobs;
mod kubectl_proxy;
mod lifecycles;
mod namespaces;
mod operations;
mod outputs;
mod pod_hooks;
mod pods;
mod policies;
mod probes;
mod proxy;
mod quotas;
mod reach;
mod replicas;
mod resize;
mod rest;
mod scheduling;
mod schemas;
mod scratch;
mod selectors;
mod server;
mod service_changes;
mod services;
mod sockets;
mod stateful_sets;
mod steps;
mod taints;
mod volumes;
mod watchers;
mod webhook;
mod webhook_matching;
mod wire;
mod workloads;
mod world;

use cluster::Cluster;
use libtest_mimic::Arguments;
use rkube_testing::{cluster, hooks, kubectls, run};
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::sync::Arc;
use world::{SharedState, Test};

/// The tests, grouped by area.
const GROUPS: &[&[Test]] = &[
    accounts::TESTS,
    aggregator::TESTS,
    chunking::TESTS,
    cli::TESTS,
    commands::TESTS,
    containers::TESTS,
    conversion_webhook::TESTS,
    daemon_sets::TESTS,
    definitions::TESTS,
    discovery::TESTS,
    disruption::TESTS,
    endpoints::TESTS,
    ephemeral::TESTS,
    events::TESTS,
    field_validation::TESTS,
    flow::TESTS,
    garbage::TESTS,
    image_volumes::TESTS,
    jobs::TESTS,
    kubectl_proxy::TESTS,
    lifecycles::TESTS,
    namespaces::TESTS,
    operations::TESTS,
    outputs::TESTS,
    pods::TESTS,
    policies::TESTS,
    probes::TESTS,
    proxy::TESTS,
    quotas::TESTS,
    reach::TESTS,
    replicas::TESTS,
    resize::TESTS,
    scheduling::TESTS,
    schemas::TESTS,
    scratch::TESTS,
    selectors::TESTS,
    service_changes::TESTS,
    services::TESTS,
    sockets::TESTS,
    stateful_sets::REVISIONS,
    stateful_sets::TESTS,
    taints::TESTS,
    watchers::TESTS,
    webhook::TESTS,
    webhook_matching::TESTS,
    workloads::TESTS,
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
