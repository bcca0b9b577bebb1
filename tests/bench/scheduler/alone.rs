//! Scheduling decisions per second on one core, without any I/O.
//!
//! This counts all that a pod costs between two watch events: the decision, the message if it is unschedulable, and the
//! snapshot updates when it is bound and when its victims terminate. It measures CPU time and takes the fastest of
//! several rounds, so that other load on the machine matters little.

use super::cases::{self, Case, NODES, node_name};
use crate::process::cpu_us;
use crate::{Measurement, Target};
use k8s_openapi::api::core::v1::Node;
use rkube_api::claims::BIND_COMPLETED;
use rkube_runtime::ObjectKey;
use rkube_scheduler::{Decision, Planner, PodInfo, Snapshot};
use serde_json::{Value, json};
use std::sync::Arc;

const ROUNDS: usize = 5;
/// The number of pods that the scheduler takes from its queue at once.
const BATCH: usize = 64;
const DRIVER: &str = "csi.example.com";

type Pods = Vec<Arc<PodInfo>>;

/// Measures scheduling decisions for every case.
pub fn decisions() -> Vec<Measurement> {
    let node = |i| serde_json::from_value(cases::node(i)).expect("a node");
    let nodes: Vec<Node> = (0..NODES).map(node).collect();
    cases::all().iter().map(|case| measure(case, &nodes)).collect()
}

fn measure(case: &Case, nodes: &[Node]) -> Measurement {
    let running = pods(case.running());
    let new = pods(case.waiting());
    // With each batch, one node is added, one is removed, and one of these pods is attempted.
    let churn = pods((0..=new.len() / BATCH).map_while(|i| case.churn(i)));
    let mut fastest = f64::MAX;
    for _ in 0..ROUNDS {
        let mut planner = Planner::default();
        let mut snapshot = Snapshot::default();
        for node in nodes {
            snapshot.set_node(node);
            limit(&mut snapshot, node);
        }
        let claims = running.iter().chain(&new).flat_map(|pod| &pod.claims);
        claims.for_each(|claim| provide(&mut snapshot, &claim.key));
        for pod in &running {
            snapshot.place(pod.clone(), pod.node.as_deref().expect("a node"));
        }
        let before = cpu_us(std::process::id());
        for (i, batch) in new.chunks(BATCH).enumerate() {
            if let Some(pod) = churn.get(i) {
                snapshot.set_node(&nodes[i]);
                snapshot.remove_node(&node_name(i + 1));
                let unschedulable =
                    schedule(&mut planner, &mut snapshot, std::slice::from_ref(pod));
                assert_eq!(unschedulable.len(), 1);
            }
            let mut waiting = schedule(&mut planner, &mut snapshot, batch);
            if !waiting.is_empty() {
                waiting = schedule(&mut planner, &mut snapshot, &waiting);
            }
            assert!(waiting.is_empty(), "{}: {} are left", case.name, waiting.len());
        }
        fastest = fastest.min(cpu_us(std::process::id()) - before);
    }
    let each = fastest / new.len() as f64;
    Measurement {
        name: case.name,
        value: 1e6 / each,
        unit: "/s",
        target: Target::Above(5000.0),
        note: format!("{each:.0} µs per pod"),
    }
}

/// Schedules pods and applies the decisions as if all requests succeeded immediately. Returns the unschedulable pods.
fn schedule(planner: &mut Planner, snapshot: &mut Snapshot, pods: &[Arc<PodInfo>]) -> Pods {
    let mut unschedulable = Pods::new();
    for decision in planner.cycle(snapshot, pods) {
        match decision {
            Decision::Bind { pod, node } => snapshot.place(pod, &node),
            Decision::Unschedulable { pod, fit_error, evict } => {
                std::hint::black_box(fit_error.message());
                for victim in evict {
                    snapshot.remove_pod(&victim.uid);
                }
                unschedulable.push(pod);
            }
        }
    }
    unschedulable
}

/// Sets the CSI driver's volume limit for the node.
fn limit(snapshot: &mut Snapshot, node: &Node) {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let driver = json!({"name": DRIVER, "nodeID": name, "allocatable": {"count": 39}});
    let csi = json!({"metadata": {"name": name}, "spec": {"drivers": [driver]}});
    let csi = serde_json::from_value(csi).expect("a CSINode");
    snapshot.volumes_mut().set_csi_node(name, Some(Arc::new(csi)));
}

/// Binds the claim to a volume of the driver.
fn provide(snapshot: &mut Snapshot, claim: &ObjectKey) {
    let volumes = snapshot.volumes_mut();
    let name = format!("{}-{}", claim.namespace, claim.name);
    let bound =
        json!({"metadata": {"annotations": {BIND_COMPLETED: "yes"}}, "spec": {"volumeName": name}});
    let bound = serde_json::from_value(bound).expect("a claim");
    volumes.set_claim(claim, Some(Arc::new(bound)));
    let csi = json!({"driver": DRIVER, "volumeHandle": name});
    let volume = serde_json::from_value(json!({"spec": {"csi": csi}})).expect("a volume");
    volumes.set_volume(&name, Some(Arc::new(volume)));
}

fn pods(pods: impl Iterator<Item = Value>) -> Pods {
    let pod = |mut pod: Value| {
        let meta = &mut pod["metadata"];
        meta["uid"] = format!("{}/{}", meta["namespace"], meta["name"]).into();
        Arc::new(PodInfo::of(&serde_json::from_value(pod).expect("a pod")))
    };
    pods.map(pod).collect()
}
