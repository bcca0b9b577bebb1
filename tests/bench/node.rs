//! Benchmarks pods on a real node against plain CRI calls, and the resource usage of an idle cluster.

use crate::connection::{Connection, Credentials, Lines};
use crate::cri::{IMAGE, Plain};
use crate::process::{block_on, cpu_us, load, median, resident_mb};
use crate::up::Up;
use crate::{Measurement, Target};
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::process::Command;
use std::time::{Duration, Instant};

const PODS: &str = "/api/v1/namespaces/default/pods";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const ROUNDS: usize = 20;
const REPLICAS: usize = 20;
const DEPLOYMENT_ROUNDS: usize = 5;
/// Time for the agent to catch up after SIGCONT.
pub const CATCH_UP_DELAY: Duration = Duration::from_millis(200);
/// Time for a cluster to settle before it counts as idle.
const SETTLE_DELAY: Duration = Duration::from_secs(10);
const IDLE_PERIOD: Duration = Duration::from_secs(30);

/// Starts and stops pods, singly and twenty at once. Each round follows the same round by plain CRI calls, so that
/// noise affects both equally.
pub fn pods() -> Vec<Measurement> {
    let up = Up::start(1);
    let results = block_on(async {
        let plain = Plain::new(&up.containerd(), up.cgroup()).await;
        let mut user = User::new(&up).await;
        let agent = up.agent();
        // Warm-up.
        plain_round(&plain, agent, "warm").await;
        user.round("warm").await;
        let mut floors = Vec::new();
        let mut rounds = Vec::new();
        for n in 0..ROUNDS {
            floors.push(plain_round(&plain, agent, &n.to_string()).await);
            rounds.push(user.round(&format!("one-{n}")).await);
        }
        let mut floor = Vec::new();
        let mut together = Vec::new();
        for _ in 0..DEPLOYMENT_ROUNDS {
            signal(agent, "-STOP");
            floor.push(plain.many(REPLICAS, 4).await.min(plain.many(REPLICAS, REPLICAS).await));
            signal(agent, "-CONT");
            tokio::time::sleep(CATCH_UP_DELAY).await;
            together.push(user.deployment().await);
        }
        to_measurements(up.ready_seconds, &floors, &rounds, (median(floor), median(together)))
    });
    up.stop();
    results
}

pub fn signal(pid: u32, name: &str) {
    let status = Command::new("kill").args([name, &pid.to_string()]).status();
    assert!(status.expect("kill").success());
}

/// Seconds to start and to stop a pod by plain CRI calls. The agent is suspended meanwhile, because it would remove the
/// unknown pod.
async fn plain_round(plain: &Plain, agent: u32, name: &str) -> (f64, f64) {
    signal(agent, "-STOP");
    let began = Instant::now();
    let pod = plain.up(&format!("plain-{name}")).await;
    let up = began.elapsed().as_secs_f64();
    let began = Instant::now();
    plain.down(pod).await;
    let down = began.elapsed().as_secs_f64();
    signal(agent, "-CONT");
    tokio::time::sleep(CATCH_UP_DELAY).await;
    (up, down)
}

fn to_measurements(
    ready: f64,
    floors: &[(f64, f64)],
    rounds: &[(f64, f64)],
    (floor, together): (f64, f64),
) -> Vec<Measurement> {
    let milliseconds = |name, value: f64, floor: f64, limit: f64| Measurement {
        name,
        value: value * 1000.0,
        unit: "ms",
        target: Target::Below(limit * 1000.0),
        note: format!("by plain CRI calls {:.0} ms", floor * 1000.0),
    };
    let ups = |times: &[(f64, f64)]| median(times.iter().map(|t| t.0).collect());
    let downs = |times: &[(f64, f64)]| median(times.iter().map(|t| t.1).collect());
    let up = ups(floors);
    let down = downs(floors);
    vec![
        Measurement {
            name: "start of the agent to its node Ready",
            value: ready * 1000.0,
            unit: "ms",
            target: Target::Below(1000.0),
            note: "fresh data directory, containerd's start included".into(),
        },
        milliseconds("a pod from create to Running (p50 of 20)", ups(rounds), up, up + 0.06),
        milliseconds("a pod from delete to gone (p50 of 20)", downs(rounds), down, down + 0.06),
        milliseconds("a Deployment of 20, all Running (p50 of 5)", together, floor, floor * 1.3),
    ]
}

/// A client that writes on one connection and watches pods on another.
struct User {
    connection: Connection,
    pods: Lines,
    _watch: Connection,
}

impl User {
    async fn new(up: &Up) -> Self {
        let credentials = Credentials::read(&up.kubeconfig()).expect("a kubeconfig");
        let mut watch = credentials.connect().await;
        let path = format!("{PODS}?watch=true&timeoutSeconds=600");
        let response = watch.send("GET", &path, &[], Bytes::new()).await.expect("a watch");
        assert_eq!(response.status(), 200);
        let pods = Lines::new(response.into_body());
        User { connection: credentials.connect().await, pods, _watch: watch }
    }

    /// Returns the type and the pod of the next watch event.
    async fn event(&mut self) -> (String, Value) {
        let line = self.pods.next().await.expect("an open watch");
        let mut event: Value = serde_json::from_slice(line).expect("JSON");
        (event["type"].as_str().unwrap_or_default().into(), event["object"].take())
    }

    /// Creates and deletes one pod. Returns the seconds of each step.
    async fn round(&mut self, name: &str) -> (f64, f64) {
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
            "spec": {"containers": [{"name": "web", "image": IMAGE}]},
        });
        let began = Instant::now();
        self.connection.create(PODS, pod.to_string().into()).await;
        self.wait_for(1, is_running).await;
        let up = began.elapsed().as_secs_f64();
        let began = Instant::now();
        self.connection.delete(&format!("{PODS}/{name}")).await;
        self.wait_for(1, |kind, _| kind == "DELETED").await;
        (up, began.elapsed().as_secs_f64())
    }

    /// Seconds from the creation of a Deployment until all its pods run.
    async fn deployment(&mut self) -> f64 {
        let labels = json!({"app": "many"});
        let deployment = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "many"},
            "spec": {"replicas": REPLICAS, "selector": {"matchLabels": labels}, "template": {
                "metadata": {"labels": labels},
                "spec": {"containers": [{"name": "web", "image": IMAGE}]},
            }},
        });
        let began = Instant::now();
        self.connection.create(DEPLOYMENTS, deployment.to_string().into()).await;
        self.wait_for(REPLICAS, is_running).await;
        let took = began.elapsed().as_secs_f64();
        self.connection.delete(&format!("{DEPLOYMENTS}/many?propagationPolicy=Background")).await;
        self.wait_for(REPLICAS, |kind, _| kind == "DELETED").await;
        took
    }

    /// Waits until `count` distinct pods have matched the predicate.
    async fn wait_for(&mut self, count: usize, is_so: impl Fn(&str, &Value) -> bool) {
        let mut seen = BTreeSet::new();
        let all = async {
            while seen.len() < count {
                let (kind, pod) = self.event().await;
                if is_so(&kind, &pod) {
                    seen.insert(pod["metadata"]["uid"].to_string());
                }
            }
        };
        let done = tokio::time::timeout(Duration::from_secs(60), all).await;
        assert!(done.is_ok(), "{} of {count} pods within 60 s", seen.len());
    }
}

fn is_running(kind: &str, pod: &Value) -> bool {
    kind != "DELETED" && pod["status"]["phase"] == "Running"
}

/// Measures the memory and CPU of an idle control plane and agent.
pub fn idle() -> Vec<Measurement> {
    let up = Up::start(1);
    let mut results = quiet(&up, ["memory of an idle cluster", "its CPU"], 60.0);
    load(&up.kubeconfig(), &["pods", "1000"]);
    results.extend(quiet(&up, ["the same with 1,000 pod objects", "its CPU then"], 120.0));
    up.stop();
    results
}

fn quiet(up: &Up, names: [&'static str; 2], limit: f64) -> Vec<Measurement> {
    std::thread::sleep(SETTLE_DELAY);
    let server = up.server();
    let agent = up.agent();
    let cpu = || cpu_us(server) + cpu_us(agent);
    let before = cpu();
    std::thread::sleep(IDLE_PERIOD);
    let percent = (cpu() - before) / (IDLE_PERIOD.as_secs_f64() * 1e6) * 100.0;
    let memory = (resident_mb(server), resident_mb(agent));
    vec![
        Measurement {
            name: names[0],
            value: memory.0 + memory.1,
            unit: "MB",
            target: Target::Below(limit),
            note: format!("control plane {:.1}, agent {:.1}", memory.0, memory.1),
        },
        Measurement {
            name: names[1],
            value: percent,
            unit: "% core",
            target: Target::Below(1.0),
            note: "over 30 s".into(),
        },
    ]
}
