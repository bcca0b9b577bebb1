//! Benchmarks a thousand pods of each workload kind on hollow nodes, and the resource usage of a cluster full of
//! finished Jobs.

use crate::connection::{Connection, Credentials};
use crate::process::{Server, block_on, cpu_us, resident_mb};
use crate::scale::HollowNodes;
use crate::{Measurement, Target};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const NODES: usize = 50;
const PODS: usize = 1000;
const JOBS: usize = 1000;
const CRON_JOBS: usize = 200;
/// Time for the cluster to settle before it counts as idle.
const SETTLE_DELAY: Duration = Duration::from_secs(5);
const IDLE_PERIOD: Duration = Duration::from_secs(10);

/// Time from creating the object until its status reports all pods running or finished.
pub fn thousand_pods() -> Vec<Measurement> {
    let (server, _) = Server::start();
    let nodes = HollowNodes::start(&server, NODES);
    let template = template(json!({}));
    let spec = json!({"replicas": PODS, "selector": selector(), "template": template});
    let mut stateful = spec.clone();
    stateful["podManagementPolicy"] = "Parallel".into();
    stateful["serviceName"] = "web".into();
    let job = json!({
        "completions": PODS, "parallelism": PODS, "template": self::template(json!({"restartPolicy": "Never"})),
    });
    let cases = [
        ("Deployment", "apps", spec, "readyReplicas"),
        ("StatefulSet", "apps", stateful, "readyReplicas"),
        ("Job", "batch", job, "succeeded"),
    ];
    let results = cases.map(|(kind, group, spec, counter)| {
        let before = cpu_us(server.pid());
        let seconds = block_on(rolled_out(&server, kind, group, &spec, counter));
        let cpu = (cpu_us(server.pid()) - before) / PODS as f64;
        Measurement {
            name: match kind {
                "Job" => "a Job of 1,000 pods until all have ended",
                "StatefulSet" => "a parallel StatefulSet of 1,000 until all run",
                _ => "a Deployment of 1,000 until all run",
            },
            value: seconds,
            unit: "s",
            target: Target::Below(2.0),
            note: format!(
                "server CPU per pod {cpu:.0} µs, termination included; 50 simulated nodes"
            ),
        }
    });
    nodes.stop();
    server.stop();
    results.into()
}

/// Resource usage with finished Jobs and idle nightly CronJobs.
pub fn finished_jobs() -> Vec<Measurement> {
    let (server, _) = Server::start();
    let nodes = HollowNodes::start(&server, NODES);
    let before = resident_mb(server.pid());
    let objects = block_on(async {
        let mut connection = connect(&server).await;
        let job = json!({"template": template(json!({"restartPolicy": "Never"}))});
        for i in 0..JOBS {
            create(&mut connection, "Job", "batch", &format!("job-{i}"), &job).await;
        }
        let cron = json!({"schedule": "0 3 * * *", "jobTemplate": {"spec": job}});
        for i in 0..CRON_JOBS {
            create(&mut connection, "CronJob", "batch", &format!("nightly-{i}"), &cron).await;
        }
        let deadline = Instant::now() + Duration::from_secs(60);
        while complete(&mut connection).await < JOBS {
            assert!(Instant::now() < deadline, "the jobs did not end");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        let events = read(&mut connection, "/api/v1/namespaces/default/events").await;
        2 * JOBS + CRON_JOBS + events["items"].as_array().expect("events").len()
    });
    std::thread::sleep(SETTLE_DELAY);
    let memory = resident_mb(server.pid()) - before;
    let began = cpu_us(server.pid());
    let start = Instant::now();
    std::thread::sleep(IDLE_PERIOD);
    let cpu = (cpu_us(server.pid()) - began) / start.elapsed().as_micros() as f64 * 100.0;
    nodes.stop();
    server.stop();
    vec![
        Measurement {
            name: "idle CPU with 1,000 finished jobs",
            value: cpu,
            unit: "% core",
            target: Target::Below(1.0),
            note: "200 cron jobs wait; 50 simulated nodes renew their leases".into(),
        },
        Measurement {
            name: "memory per object",
            value: memory * 1000.0 / objects as f64,
            unit: "KB",
            target: Target::Below(30.0),
            note: format!("{objects}: jobs, their pods, cron jobs and events; with all caches"),
        },
    ]
}

async fn connect(server: &Server) -> Connection {
    Credentials::read(&server.kubeconfig()).expect("a kubeconfig").connect().await
}

fn selector() -> Value {
    json!({"matchLabels": {"app": "web"}})
}

fn template(more: Value) -> Value {
    let mut spec = json!({"containers": [{
        "name": "c", "image": "none", "resources": {"requests": {"cpu": "10m", "memory": "16Mi"}},
    }]});
    for (field, value) in more.as_object().into_iter().flatten() {
        spec[field] = value.clone();
    }
    json!({"metadata": {"labels": {"app": "web"}}, "spec": spec})
}

fn path(kind: &str, group: &str) -> String {
    format!("/apis/{group}/v1/namespaces/default/{}s", kind.to_lowercase())
}

async fn create(connection: &mut Connection, kind: &str, group: &str, name: &str, spec: &Value) {
    let object = json!({
        "apiVersion": format!("{group}/v1"), "kind": kind, "metadata": {"name": name}, "spec": spec,
    });
    connection.create(&path(kind, group), object.to_string().into()).await;
}

/// Creates the object, waits until its status counter reaches `PODS`, and deletes it with its pods.
async fn rolled_out(server: &Server, kind: &str, group: &str, spec: &Value, counter: &str) -> f64 {
    let mut connection = connect(server).await;
    let object = format!("{}/web", path(kind, group));
    let began = Instant::now();
    create(&mut connection, kind, group, "web", spec).await;
    let deadline = began + Duration::from_secs(120);
    loop {
        let status = read(&mut connection, &object).await["status"].take();
        if status[counter] == PODS {
            break;
        }
        assert!(Instant::now() < deadline, "{kind}: {status}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let seconds = began.elapsed().as_secs_f64();
    connection.delete(&format!("{object}?propagationPolicy=Foreground")).await;
    while connection.get(&object).await.expect("a response").0 != 404 {
        assert!(Instant::now() < deadline, "{kind} is still there");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    seconds
}

async fn complete(connection: &mut Connection) -> usize {
    let jobs = read(connection, &path("Job", "batch")).await;
    let jobs = jobs["items"].as_array().expect("jobs");
    jobs.iter().filter(|job| !job["status"]["completionTime"].is_null()).count()
}

async fn read(connection: &mut Connection, path: &str) -> Value {
    let (status, body) = connection.get(path).await.expect("a response");
    assert_eq!(status, 200, "{path}");
    serde_json::from_slice(&body).expect("JSON")
}
