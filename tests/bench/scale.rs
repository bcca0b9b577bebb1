//! Benchmarks with hollow nodes in a separate process: ten thousand pods on a thousand nodes.

use crate::connection::Credentials;
use crate::process::{Server, block_on, cpu_us, load, memory_mb, resident_mb, rkube};
use crate::{Measurement, Target};
use rkube_testing::process::{kill_and_reap, with_parent_death_signal};
use serde_json::Value;
use std::os::unix::fs::FileExt;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

const NODES: usize = 1000;
const PODS: usize = 10_000;

/// Measures the time from the first pod create to the last binding, on hollow nodes.
pub fn hollow() -> Vec<Measurement> {
    let (server, _) = Server::start();
    let began = Instant::now();
    let nodes = HollowNodes::start(&server, NODES);
    let registered = began.elapsed().as_secs_f64();
    let mut results = leases(&server);
    let before = cpu_us(server.pid());
    let nodes_before = cpu_us(nodes.pid());
    let numbers = load(&server.kubeconfig(), &["binds", &PODS.to_string()]);
    let cpu = (cpu_us(server.pid()) - before) / PODS as f64;
    let nodes_cpu = (cpu_us(nodes.pid()) - nodes_before) / PODS as f64;
    let memory = resident_mb(nodes.pid());
    nodes.stop();
    server.stop();
    results.push(Measurement {
        name: "pods from create to bound, 1,000 nodes",
        value: numbers[0],
        unit: "/s",
        target: Target::Above(5000.0),
        note: format!(
            "10,000 created in {:.1} s; CPU per pod: server {cpu:.0} µs, nodes {nodes_cpu:.0} µs; nodes \
             registered in {registered:.1} s, {memory:.0} MB",
            numbers[1]
        ),
    });
    results
}

/// The server's memory after a hundred pods were created and deleted.
pub fn memory_after_churn() -> Vec<Measurement> {
    let (server, _) = Server::start();
    let nodes = HollowNodes::start(&server, 3);
    let before = resident_mb(server.pid());
    load(&server.kubeconfig(), &["binds", "100"]);
    load(&server.kubeconfig(), &["requests", "delete-pod", "8", "100", ""]);
    std::thread::sleep(Duration::from_secs(15));
    let value = resident_mb(server.pid());
    let heap = memory_mb(server.pid(), "RssAnon:");
    nodes.stop();
    server.stop();
    vec![Measurement {
        name: "the server 15 s after 100 pods came and went",
        value,
        unit: "MB",
        target: Target::Below(50.0),
        note: format!("{before:.0} MB before; {heap:.0} MB anonymous"),
    }]
}

/// The cost of a heartbeat, both when it needs a separate sync and when batched.
fn leases(server: &Server) -> Vec<Measurement> {
    let figure = |name, count: usize, note: &str, work: &dyn Fn()| {
        let before = cpu_us(server.pid());
        work();
        let value = (cpu_us(server.pid()) - before) / count as f64;
        Measurement { name, value, unit: "µs", target: Target::Below(60.0), note: note.into() }
    };
    let flat_out = || drop(load(&server.kubeconfig(), &["requests", "renew", "64", "20000", ""]));
    // Let the work caused by node registration finish.
    std::thread::sleep(Duration::from_secs(3));
    let one_round = || std::thread::sleep(Duration::from_secs(10));
    let floor = format!("a bare fdatasync at that pace: {:.0} µs of CPU", lone_sync());
    vec![
        figure("server CPU per lease, 100 a second", NODES, &floor, &one_round),
        figure("  flat out", 20_000, "64 connections", &flat_out),
    ]
}

/// The CPU time of a small durable write after an idle period, in microseconds.
fn lone_sync() -> f64 {
    let file = tempfile::tempfile().expect("a file");
    let before = cpu_us(std::process::id());
    for _ in 0..200 {
        file.write_all_at(&[1; 1024], 0).and_then(|()| file.sync_data()).expect("a write");
        std::thread::sleep(Duration::from_millis(10));
    }
    (cpu_us(std::process::id()) - before) / 200.0
}

/// The process that simulates the nodes.
pub struct HollowNodes(Child);

impl HollowNodes {
    /// Returns once every node is registered and schedulable.
    pub fn start(server: &Server, count: usize) -> Self {
        let child = with_parent_death_signal("KILL", rkube())
            .args(["hollow", "--log", "warn"])
            .args(["--nodes", &count.to_string(), "--kubeconfig"])
            .arg(server.kubeconfig())
            .stdin(Stdio::null())
            .spawn()
            .expect("rkube hollow");
        wait_for_nodes(server, count);
        HollowNodes(child)
    }

    pub fn pid(&self) -> u32 {
        self.0.id()
    }

    pub fn stop(mut self) {
        kill_and_reap(&mut self.0);
    }
}

/// Waits until `count` nodes exist without a taint.
fn wait_for_nodes(server: &Server, count: usize) {
    let deadline = Instant::now() + Duration::from_secs(300);
    block_on(async {
        let credentials = Credentials::read(&server.kubeconfig()).expect("a kubeconfig");
        let mut connection = credentials.connect().await;
        loop {
            let (status, body) = connection.get("/api/v1/nodes").await.expect("a response");
            assert_eq!(status, 200);
            let list: Value = serde_json::from_slice(&body).expect("JSON");
            let nodes = list["items"].as_array().expect("nodes");
            let usable = nodes.iter().filter(|node| node["spec"]["taints"].is_null()).count();
            if usable == count {
                return;
            }
            assert!(Instant::now() < deadline, "{usable} of {} nodes are usable", nodes.len());
            tokio::time::sleep(Duration::from_millis(100.max(count as u64 / 5))).await;
        }
    });
}
