//! Pods per second from the first create to the last binding, compared with upstream's thresholds. As upstream, nodes
//! are objects without agents.

use super::cases::{self, Case, HIGH, NAMESPACES, NODES};
use crate::connection::{Connection, Credentials};
use crate::load::{bindings, over};
use crate::process::{Server, block_on, cpu_all_us};
use crate::scale::wait_for_nodes;
use crate::{Measurement, Target};
use bytes::Bytes;
use serde_json::{Value, json};
use std::rc::Rc;
use std::time::{Duration, Instant};

const ALL_NODES: &str = "/api/v1/nodes";

/// Runs all cases that have an upstream threshold.
pub fn bound() -> Vec<Measurement> {
    cases::all().iter().filter_map(|case| Some(measure(case, case.floor?))).collect()
}

fn measure(case: &Case, floor: f64) -> Measurement {
    let dir = tempfile::tempdir().expect("a directory");
    let (server, _) = Server::start_with(dir, &["--node-monitor-grace-period", "3600"]);
    let credentials = Credentials::read(&server.kubeconfig()).expect("a kubeconfig");
    let [running, new, churning] = NAMESPACES.map(|name| format!("/api/v1/namespaces/{name}/pods"));
    block_on(async {
        let class = json!({"metadata": {"name": HIGH.0}, "value": HIGH.1});
        let classes = "/apis/scheduling.k8s.io/v1/priorityclasses";
        create(&credentials, classes, bodies([class])).await;
        let namespaces = NAMESPACES.map(|name| json!({"metadata": {"name": name}}));
        create(&credentials, "/api/v1/namespaces", bodies(namespaces)).await;
        create(&credentials, ALL_NODES, bodies((0..NODES).map(cases::node))).await;
    });
    wait_for_nodes(&server, NODES);
    block_on(create(&credentials, &running, bodies(case.running())));
    let pods = bodies(case.waiting());
    let count = pods.len();
    let began = Instant::now();
    let before = cpu_all_us(server.pid());
    block_on(async {
        let bound = bindings(&credentials, &new, count).await;
        tokio::select! {
            _ = async { tokio::join!(create(&credentials, &new, pods), bound) } => {}
            never = churn(&credentials, &churning, case) => never,
        }
    });
    let value = count as f64 / began.elapsed().as_secs_f64();
    let note =
        format!("server CPU per pod {:.0} µs", (cpu_all_us(server.pid()) - before) / count as f64);
    server.stop();
    Measurement { name: case.name, value, unit: "/s", target: Target::Above(floor), note }
}

fn bodies(objects: impl IntoIterator<Item = Value>) -> Rc<[Bytes]> {
    objects.into_iter().map(|object| object.to_string().into()).collect()
}

async fn create(credentials: &Credentials, path: &str, bodies: Rc<[Bytes]>) {
    let path = path.to_owned();
    let count = bodies.len();
    let one = async move |connection: &mut Connection, i: usize| {
        connection.create(&path, bodies[i].clone()).await;
    };
    over(std::slice::from_ref(credentials), count.min(32), count, one).await;
}

/// Five times a second, creates a churn pod and recreates a cordoned node.
async fn churn(credentials: &Credentials, pods: &str, case: &Case) -> ! {
    let mut connection = credentials.connect().await;
    let mut node = cases::node(NODES);
    node["spec"] = json!({"unschedulable": true});
    let mut ticks = tokio::time::interval(Duration::from_millis(200));
    for pod in (0..).map_while(|i| case.churn(i)) {
        connection.create(pods, pod.to_string().into()).await;
        connection.create(ALL_NODES, node.to_string().into()).await;
        ticks.tick().await;
        connection.delete(&format!("{ALL_NODES}/{}", cases::node_name(NODES))).await;
    }
    std::future::pending().await
}
