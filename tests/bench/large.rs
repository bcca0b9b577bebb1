//! Fills a cluster of 1,000 nodes as fast as possible and compares the results with upstream's SLOs.
//!
//! For each simulated node there is a Deployment, a hundred per namespace, and a connection that watches the node's
//! pods as a kubelet does. A pod has started when that watch shows it running.

use crate::connection::{Connection, Credentials, Lines};
use crate::load::{number_after, over};
use crate::process::{Server, block_on, cpu_all_us, load, memory_mb, percentile};
use crate::scale::HollowNodes;
use crate::{Measurement, Target};
use memchr::memmem;
use rkube_process::descriptors;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

const NODES: usize = 1000;
const REPLICAS: u32 = 30;
const IN_A_NAMESPACE: usize = 100;
/// The limit on concurrently starting Deployments.
const MAX_STARTING: usize = 16;
const START_TIMEOUT: Duration = Duration::from_secs(120);
const IDLE_PERIOD: Duration = Duration::from_secs(20);

/// One semaphore per Deployment, with a permit for each running pod.
type Running = Arc<[Semaphore]>;

/// Measures the load, the idle cluster afterwards, and a restart.
pub fn cluster() -> Vec<Measurement> {
    descriptors::raise().expect("a descriptor for each node");
    let (server, _) = Server::start();
    let hollow = HollowNodes::start(&server, NODES);
    let mut results = block_on(measure(&server));
    hollow.stop();
    let (server, took) = Server::start_in(server.stop());
    let bound = took.as_secs_f64() + load(&server.kubeconfig(), &["binds", "1"])[0].recip();
    results.push(Measurement {
        note: format!("the API is ready after {took:.1?}; at most {:.0} MiB", peak_mib(&server)),
        ..at_most("a restart until a new pod is bound", bound, "s", 30.0)
    });
    server.stop();
    results
}

fn peak_mib(server: &Server) -> f64 {
    memory_mb(server.pid(), "VmHWM:") / 1.024
}

fn at_most(name: &'static str, value: f64, unit: &'static str, limit: f64) -> Measurement {
    Measurement { name, value, unit, target: Target::Below(limit), note: String::new() }
}

async fn measure(server: &Server) -> Vec<Measurement> {
    let credentials = Credentials::read(&server.kubeconfig()).expect("a kubeconfig");
    let running = watch_as_nodes(&credentials).await;
    let pods = NODES * REPLICAS as usize;
    let began = Instant::now();
    let before = cpu_all_us(server.pid());
    let mut calls = Vec::new();
    let starts = tokio::select! {
        starts = fill(&credentials, running) => starts,
        () = probe(&credentials, &mut calls) => unreachable!("the probe never returns"),
    };
    let rate = pods as f64 / began.elapsed().as_secs_f64();
    let cpu = (cpu_all_us(server.pid()) - before) / pods as f64;
    let mut connection = credentials.connect().await;
    let began = Instant::now();
    assert_eq!(count(&mut connection, "/api/v1/pods?").await, pods);
    let list = began.elapsed().as_secs_f64();
    let events = count(&mut connection, "/api/v1/events?").await;
    let lost = count(&mut connection, "/api/v1/events?fieldSelector=reason%3DNodeNotReady").await;
    let before = cpu_all_us(server.pid());
    tokio::time::sleep(IDLE_PERIOD).await;
    let rest = (cpu_all_us(server.pid()) - before) / IDLE_PERIOD.as_micros() as f64 * 100.0;
    let peak = peak_mib(server);
    vec![
        Measurement {
            note: format!("{pods} pods at {rate:.0}/s; server CPU per pod {cpu:.0} µs"),
            ..at_most("a Deployment until its pods run, p99", percentile(starts, 99), "s", 5.0)
        },
        at_most("a call for one object meanwhile, p99", percentile(calls, 99), "ms", 1000.0),
        at_most("NodeNotReady events", lost as f64, "", 0.0),
        at_most("a list of all pods, in pages of 500", list, "s", 30.0),
        at_most("server CPU afterwards", rest, "% core", 100.0),
        Measurement {
            note: format!("{:.1} KiB per pod; {events} events", peak * 1024.0 / pods as f64),
            ..at_most("the server's memory at its peak", peak, "MiB", 4096.0)
        },
    ]
}

async fn watch_as_nodes(credentials: &Credentials) -> Running {
    let running: Running = (0..NODES).map(|_| Semaphore::new(0)).collect();
    for node in 0..NODES {
        let mut connection = credentials.multiplexed().await.expect("a connection");
        let path = format!(
            "https://localhost/api/v1/pods?watch=true&allowWatchBookmarks=true&timeoutSeconds=7200\
             &fieldSelector=spec.nodeName%3Dhollow-{node}"
        );
        let request = http::Request::get(path).body(Default::default()).expect("a request");
        let response = connection.send_request(request).await.expect("a response");
        assert_eq!(response.status(), 200);
        let running = running.clone();
        tokio::spawn(async move {
            let mut lines = Lines::new(response.into_body());
            while let Some(line) = lines.next().await {
                if memmem::find(line, br#""phase":"Running""#).is_some() {
                    running[number_after(line, br#""app":"web-"#).expect("a label")].add_permits(1);
                }
            }
            drop(connection);
            eprintln!("the watch of node {node} was ended");
        });
    }
    running
}

/// Creates all Deployments. Returns the seconds that each took to start.
async fn fill(credentials: &Credentials, running: Running) -> Vec<f64> {
    let mut connection = credentials.connect().await;
    let total = running.len();
    for team in 0..total.div_ceil(IN_A_NAMESPACE) {
        let namespace = json!({"metadata": {"name": format!("team-{team}")}});
        connection.create("/api/v1/namespaces", namespace.to_string().into()).await;
    }
    let (times, taken) = std::sync::mpsc::channel();
    let one = async move |connection: &mut Connection, index: usize| {
        let path = format!("/apis/apps/v1/namespaces/team-{}/deployments", index / IN_A_NAMESPACE);
        let began = Instant::now();
        connection.create(&path, deployment(index, REPLICAS).to_string().into()).await;
        let all = tokio::time::timeout(START_TIMEOUT, running[index].acquire_many(REPLICAS)).await;
        assert!(all.is_ok(), "the pods of web-{index} don't start");
        times.send(began.elapsed().as_secs_f64()).expect("a reader");
    };
    over(std::slice::from_ref(credentials), MAX_STARTING, total, one).await;
    taken.try_iter().collect()
}

pub fn deployment(index: usize, replicas: u32) -> Value {
    let name = format!("web-{index}");
    let resources = json!({"requests": {"cpu": "10m", "memory": "16Mi"}});
    json!({"metadata": {"name": name}, "spec": {
        "replicas": replicas,
        "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": {"containers": [
            {"name": "c", "image": "registry.rkube.local/web:1", "resources": resources},
        ]}},
    }})
}

/// Creates, reads and deletes an object in an endless loop, recording each call's latency in milliseconds.
async fn probe(credentials: &Credentials, times: &mut Vec<f64>) {
    const ALL: &str = "/api/v1/namespaces/default/configmaps";
    let mut connection = credentials.connect().await;
    let one = format!("{ALL}/probe");
    for step in 0.. {
        let began = Instant::now();
        match step % 3 {
            0 => connection.create(ALL, r#"{"metadata":{"name":"probe"}}"#.into()).await,
            1 => assert_eq!(connection.get(&one).await.expect("a response").0, 200),
            _ => connection.delete(&one).await,
        }
        times.push(began.elapsed().as_secs_f64() * 1e3);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Counts objects with a paginated list, as kubectl does.
async fn count(connection: &mut Connection, query: &str) -> usize {
    #[derive(serde::Deserialize)]
    struct Page {
        metadata: Value,
        items: Vec<serde::de::IgnoredAny>,
    }
    let mut count = 0;
    let mut path = format!("{query}&limit=500");
    loop {
        let (status, body) = connection.get(&path).await.expect("a response");
        assert_eq!(status, 200, "{}", String::from_utf8_lossy(&body));
        let page: Page = serde_json::from_slice(&body).expect("a list");
        count += page.items.len();
        let Some(token) = page.metadata["continue"].as_str() else { return count };
        path = format!("{query}&limit=500&continue={token}");
    }
}
