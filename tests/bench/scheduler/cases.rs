//! The nodes and pods of each case.

use serde_json::{Value, json};

pub const NODES: usize = 5000;
/// The class and priority of pods that may preempt.
pub const HIGH: (&str, i32) = ("high", 10);
/// The namespaces of the running pods, the new pods and the churn pods.
pub const NAMESPACES: [&str; 3] = ["sched-0", "sched-1", "churn"];
const HOST: &str = "kubernetes.io/hostname";
const ZONE: &str = "topology.kubernetes.io/zone";

pub struct Case {
    pub name: &'static str,
    /// Upstream's threshold in pods per second, through its API.
    pub floor: Option<f64>,
    /// The pods already running, evenly spread: a count for each template.
    running: Vec<(usize, Value)>,
    /// The count and template of the pods to schedule.
    new: (usize, Value),
    /// If set, nodes are added and removed meanwhile, and pods of this template, which fit no node, are attempted.
    churn: Option<Value>,
}

pub fn all() -> Vec<Case> {
    let plain = template("none", "100m", json!({}));
    let preferred = json!([{"weight": 1, "podAffinityTerm": term("red", HOST)}]);
    let preferred =
        json!({"podAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}});
    let preferred = template("red", "100m", json!({ "affinity": preferred }));
    let required = |kind: &str, term: Value| json!({"affinity": {kind: {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
    let near = template("blue", "100m", required("podAffinity", term("blue", ZONE)));
    let apart = template("green", "100m", required("podAntiAffinity", term("green", HOST)));
    let constraint = json!({"maxSkew": 5, "topologyKey": ZONE, "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"color": "blue"}}});
    let spread = template("blue", "100m", json!({"topologySpreadConstraints": [constraint]}));
    // There is no agent to terminate a victim.
    let low = template("none", "900m", json!({"terminationGracePeriodSeconds": 0}));
    let urgent = json!({"priorityClassName": HIGH.0, "priority": HIGH.1});
    let high = template("none", "3", urgent.clone());
    let huge = template("none", "9", urgent);
    let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": ""}});
    let claiming = template("none", "100m", json!({"volumes": [volume]}));
    let case = |name, floor, running: (usize, &Value), new: (usize, &Value)| Case {
        name,
        floor,
        running: vec![(running.0, running.1.clone())],
        new: (new.0, new.1.clone()),
        churn: None,
    };
    let mixed = [&plain, &near, &apart, &preferred];
    vec![
        case("basic pods", Some(680.0), (1000, &plain), (10_000, &plain)),
        case("preferred pod affinity", Some(90.0), (5000, &preferred), (5000, &preferred)),
        case("required pod affinity", Some(35.0), (5000, &near), (5000, &near)),
        case("required pod anti-affinity", Some(60.0), (1000, &apart), (2000, &apart)),
        case("topology spreading", Some(460.0), (5000, &plain), (5000, &spread)),
        case("pods with a volume each", None, (5000, &claiming), (5000, &claiming)),
        Case {
            running: mixed.map(|template| (2000, template.clone())).into(),
            ..case("basic pods among all of these", Some(140.0), (0, &plain), (5000, &plain))
        },
        case("pods that all preempt", None, (20_000, &low), (5000, &high)),
        Case {
            churn: Some(high),
            ..case("basic pods while others preempt", Some(570.0), (20_000, &low), (5000, &plain))
        },
        Case {
            churn: Some(huge),
            ..case("mixed churn", Some(710.0), (0, &plain), (10_000, &plain))
        },
    ]
}

impl Case {
    /// The pods that are already running, each bound to a node.
    pub fn running(&self) -> impl Iterator<Item = Value> {
        let templates = self.running.iter().flat_map(|(count, pod)| (0..*count).map(move |_| pod));
        templates.enumerate().map(|(i, template)| {
            let mut pod = pod(NAMESPACES[0], template, i);
            pod["spec"]["nodeName"] = node_name(i % NODES).into();
            pod
        })
    }

    /// The pods to schedule.
    pub fn waiting(&self) -> impl Iterator<Item = Value> {
        (0..self.new.0).map(|i| pod(NAMESPACES[1], &self.new.1, i))
    }

    /// The `i`-th churn pod, if the case has churn.
    pub fn churn(&self, i: usize) -> Option<Value> {
        Some(pod(NAMESPACES[2], self.churn.as_ref()?, i))
    }
}

pub fn node_name(i: usize) -> String {
    format!("node-{i}")
}

pub fn node(i: usize) -> Value {
    let name = node_name(i);
    let capacity = json!({"cpu": "4", "memory": "32Gi", "pods": "110"});
    json!({
        "metadata": {"name": name, "labels": {HOST: name, ZONE: format!("moon-{}", i % 3 + 1)}},
        "status": {"capacity": capacity, "allocatable": capacity,
            "conditions": [{"type": "Ready", "status": "True"}]},
    })
}

fn term(color: &str, topology_key: &str) -> Value {
    json!({"labelSelector": {"matchLabels": {"color": color}}, "topologyKey": topology_key,
        "namespaces": NAMESPACES[..2]})
}

fn template(color: &str, cpu: &str, spec: Value) -> Value {
    let resources = json!({"requests": {"cpu": cpu, "memory": "500Mi"}});
    let mut pod = json!({"metadata": {"labels": {"color": color}}, "spec": spec});
    pod["spec"]["containers"] = json!([{"name": "c", "image": "pause", "resources": resources}]);
    pod
}

fn pod(namespace: &str, template: &Value, i: usize) -> Value {
    let mut pod = template.clone();
    let name = format!("pod-{i}");
    pod["metadata"]["namespace"] = namespace.into();
    if let Some(claim) = pod.pointer_mut("/spec/volumes/0/persistentVolumeClaim/claimName") {
        *claim = name.as_str().into();
    }
    pod["metadata"]["name"] = name.into();
    pod
}
