//! `why`, `history`, `plan` and notifications on a cluster with 10,000 pods, and the history's cost for each write.

use crate::connection::{Connection, Credentials};
use crate::large::deployment;
use crate::load::over;
use crate::ports::free_port;
use crate::process::{Server, block_on, cpu_all_us, load, median, memory_mb, rkubectl_path};
use crate::scale::HollowNodes;
use crate::{Measurement, Target};
use serde_json::{Value, json};
use std::process::Command;
use std::time::{Duration, Instant};

pub const NODES: usize = 200;
/// All Deployments are in one namespace, which is the worst case for a command that lists a namespace.
const DEPLOYMENTS: usize = 1000;
const REPLICAS: u32 = 10;
const COLLECTION: &str = "/apis/apps/v1/namespaces/default/deployments";
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// Longer than the delay with which the history is written.
const FLUSH_DELAY: Duration = Duration::from_millis(2500);

/// The median duration of whole commands.
pub fn commands() -> Vec<Measurement> {
    let (server, _) = Server::start();
    let nodes = HollowNodes::start(&server, NODES);
    block_on(fill(&server));
    rkubectl(&server, "set resources deployment/web-1 --requests=cpu=1000", 0);
    let mut changed = deployment(2, REPLICAS);
    changed["apiVersion"] = json!("apps/v1");
    changed["kind"] = json!("Deployment");
    changed["spec"]["template"]["spec"]["containers"][0]["image"] = json!("web:2");
    std::fs::write(server.dir.path().join("changed.json"), changed.to_string()).expect("a file");
    let began = Instant::now();
    while !rkubectl(&server, "why deployment/web-1", 0).contains("CPU") {
        assert!(began.elapsed() < START_TIMEOUT, "web-1 has no finding");
    }

    let time = |line: &str, code: i32, expected: &str| {
        let once = |_| {
            let began = Instant::now();
            let output = rkubectl(&server, line, code);
            assert!(output.contains(expected), "{line}: {output}");
            began.elapsed().as_secs_f64() * 1e3
        };
        median((0..7).map(once).collect())
    };
    let floor = time("get deployment/web-1", 0, "web-1");
    let measure = |name, line, code, expected, limit| Measurement {
        name,
        value: time(line, code, expected),
        unit: "ms",
        target: Target::Below(limit),
        note: format!("a get of that Deployment: {floor:.0} ms"),
    };
    let mut results = vec![
        measure("why of a healthy Deployment", "why deployment/web-0", 0, "web-0", 200.0),
        measure("why of an unschedulable Deployment", "why deployment/web-1", 0, "CPU", 200.0),
        measure("why -A", "why -A", 0, "web-1", 3000.0),
        measure("history of a Deployment", "history deployment/web-1", 0, "1k", 200.0),
        measure("history of the namespace", "history", 0, "web-1", 1000.0),
        measure(
            "get of a Deployment in the past",
            "get deployment/web-1 --at 1s",
            0,
            "web-1",
            200.0,
        ),
    ];
    let before = memory_mb(server.pid(), "VmHWM:");
    let plan = measure("plan of one Deployment", "plan -f changed.json", 1, "10 replaced", 3000.0);
    let after = memory_mb(server.pid(), "VmHWM:");
    let note = format!("the server's peak memory: {before:.0} MB before, {after:.0} MB after");
    results.push(Measurement { note, ..plan });
    nodes.stop();
    server.stop();
    results
}

/// What the surveys for a notification target add to the idle leader of that cluster.
pub fn notifications() -> Vec<Measurement> {
    const PERIOD: Duration = Duration::from_secs(120);
    let (server, _) = Server::start();
    let nodes = HollowNodes::start(&server, NODES);
    block_on(fill(&server));
    std::thread::sleep(FLUSH_DELAY);
    let usage = || {
        let before = cpu_all_us(server.pid());
        std::thread::sleep(PERIOD);
        let seconds = (cpu_all_us(server.pid()) - before) / 1e6;
        (seconds / PERIOD.as_secs_f64() * 100.0, memory_mb(server.pid(), "VmHWM:"))
    };
    let (idle_cpu, idle_memory) = usage();
    // A target is added even if its test message fails.
    let add = format!("notify add bench http://127.0.0.1:{} --format json", free_port());
    assert!(rkubectl(&server, &add, 1).contains("added"));
    let (cpu, memory) = usage();
    nodes.stop();
    server.stop();
    vec![Measurement {
        name: "notifications for 10,000 pods",
        value: cpu - idle_cpu,
        unit: "% of a core",
        target: Target::Below(20.0),
        note: format!(
            "{idle_cpu:.1} % without them; peak memory from {idle_memory:.0} to {memory:.0} MB"
        ),
    }]
}

/// Creates the Deployments, and waits until all their pods are available.
pub async fn fill(server: &Server) {
    let credentials = Credentials::read(&server.kubeconfig()).expect("a kubeconfig");
    let create = async |connection: &mut Connection, index: usize| {
        connection.create(COLLECTION, deployment(index, REPLICAS).to_string().into()).await;
    };
    over(std::slice::from_ref(&credentials), 4, DEPLOYMENTS, create).await;
    let mut connection = credentials.connect().await;
    let began = Instant::now();
    loop {
        let (_, body) = connection.get(COLLECTION).await.expect("a response");
        let list: Value = serde_json::from_slice(&body).expect("JSON");
        let items = list["items"].as_array().expect("a list");
        if items.iter().all(|item| item["status"]["availableReplicas"] == REPLICAS) {
            return;
        }
        assert!(began.elapsed() < START_TIMEOUT, "the pods do not start");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Runs rkubectl, checks its exit code, and returns its stdout.
fn rkubectl(server: &Server, line: &str, code: i32) -> String {
    let output = Command::new(rkubectl_path())
        .args(line.split(' '))
        .env("KUBECONFIG", server.kubeconfig())
        .current_dir(server.dir.path())
        .output()
        .expect("rkubectl");
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The CPU time per write of a server with history, relative to one without. The two take turns, because the speed of
/// a shared machine varies by more than the difference.
pub fn write_cost() -> Vec<Measurement> {
    const ROUNDS: usize = 7;
    const REQUESTS: u32 = 10_000;
    const CASES: [(&str, &str); 5] = [
        ("history: create of a ConfigMap", "create"),
        ("history: patch of a ConfigMap", "patch"),
        ("history: create of a pod", "create-pod"),
        ("history: patch of a pod's status", "report-pod"),
        ("history: delete of a pod", "delete-pod"),
    ];
    let start = |flags| Server::start_with(tempfile::tempdir().expect("a directory"), flags).0;
    let servers = [start(&[]), start(&["--history-max-age=0"])];
    let mut samples = CASES.map(|_| Vec::new());
    for round in 0..ROUNDS {
        for ((_, what), samples) in CASES.iter().zip(&mut samples) {
            let used = || servers.each_ref().map(|server| cpu_all_us(server.pid()));
            let before = used();
            let requests = REQUESTS.to_string();
            let prefix = round.to_string();
            for server in [&servers[round % 2], &servers[1 - round % 2]] {
                load(&server.kubeconfig(), &["requests", what, "8", &requests, &prefix]);
            }
            std::thread::sleep(FLUSH_DELAY);
            let after = used();
            samples.push([0, 1].map(|index| (after[index] - before[index]) / f64::from(REQUESTS)));
        }
    }
    // A server that skips changes under load would appear cheaper.
    let history: Value =
        serde_json::from_str(&rkubectl(&servers[0], "history -o json", 0)).expect("JSON");
    let gaps = history["gaps"].as_array().map_or(0, Vec::len);
    servers.into_iter().for_each(|server| drop(server.stop()));
    let result = |((name, _), samples): ((&'static str, &str), Vec<[f64; 2]>)| {
        let of = |value: fn(&[f64; 2]) -> f64| median(samples.iter().map(value).collect());
        let with = of(|pair| pair[0]);
        let without = of(|pair| pair[1]);
        Measurement {
            name,
            value: of(|[with, without]| (with / without - 1.0) * 100.0),
            unit: "% CPU",
            target: Target::Below(5.0),
            note: format!("{with:.0} µs with history, {without:.0} µs without; {gaps} gaps"),
        }
    };
    CASES.into_iter().zip(samples).map(result).collect()
}
