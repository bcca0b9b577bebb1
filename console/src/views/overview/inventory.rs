//! What the overview keeps of nodes, pods and workloads. Only the fields that it needs are decoded.

use crate::page::Page;
use crate::source::{Loaded, Missing};
use crate::ui::Tone;
use crate::usage::{self, Amount, Series};
use crate::watch::Objects;
use rkube_api::extensions::kept::{self, Control, Rest};
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{condition, is_final_phase, name, text};
use rkube_compose_planner::labels;
use rkube_why::ObjectRef;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

/// The reasons for which a container waits although nothing is wrong.
const STARTING: [&str; 3] = ["", "ContainerCreating", "PodInitializing"];
const PRESSURES: [(&str, &str); 3] = [
    ("MemoryPressure", "Low on memory"),
    ("DiskPressure", "Low on disk"),
    ("PIDPressure", "Low on PIDs"),
];

/// Of the Jobs, only those of Compose services count.
const WORKLOAD_KINDS: [Kind; 4] =
    [kinds::DEPLOYMENT, kinds::STATEFUL_SET, kinds::DAEMON_SET, kinds::JOB];

pub struct Inventory {
    pub nodes: Loaded<Objects<Node>>,
    /// In the chosen namespace, like the workloads.
    pub pods: Loaded<Objects<Pod>>,
    workloads: [Loaded<Objects<Workload>>; 4],
    /// The revisions of further objects whose change can start or end a fault.
    revisions: [Loaded<Objects<String>>; 3],
    pub usage: Loaded<Series>,
}

impl Inventory {
    pub fn watch(page: &Page) -> Self {
        let path = |kind: Kind| kind.collection(page.route.param("ns"));
        let workloads = WORKLOAD_KINDS.map(|kind| match kind {
            kinds::JOB => crate::app::selecting(kind, page.route.param("ns"), labels::SERVICE),
            _ => path(kind),
        });
        let revision = |object: Versioned| Some(object.metadata.resource_version);
        Inventory {
            nodes: page.watch(&path(kinds::NODE), |node: Value| Some(Node::new(&node))),
            pods: page.watch(&path(kinds::POD), |pod: PodFields| Some(Pod::new(pod))),
            workloads: workloads.map(|path| page.watch(&path, Workload::new)),
            revisions: [kinds::SERVICE, kinds::INGRESS, kinds::CLAIM]
                .map(|kind| page.watch(&path(kind), revision)),
            usage: usage::nodes(page),
        }
    }

    /// Whether a list has yet to arrive.
    pub fn is_loading(&self) -> bool {
        fn loads<T>(loaded: &Loaded<T>) -> bool {
            matches!(loaded, Err(Missing::Loading))
        }
        loads(&self.nodes)
            || loads(&self.pods)
            || self.workloads.iter().any(loads)
            || self.revisions.iter().any(loads)
    }

    /// The Deployments, StatefulSets, DaemonSets and Compose services, except those that are stopped or have completed.
    pub fn workloads(&self) -> Result<Vec<(ObjectRef, &Workload)>, Missing> {
        let mut all = Vec::new();
        for (kind, loaded) in WORKLOAD_KINDS.into_iter().zip(&self.workloads) {
            for ((namespace, name), workload) in &loaded.as_ref().map_err(Missing::clone)?.items {
                all.push((ObjectRef::new(kind, namespace, name), workload));
            }
        }
        Ok(all)
    }

    /// The latest usage of a node.
    pub fn usage_of(&self, node: &str) -> Option<Amount> {
        self.usage.as_ref().ok()?.latest()?.amounts.get(node).copied()
    }
}

/// Covers what can affect findings.
impl Hash for Inventory {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        for node in self.nodes.iter().flat_map(|nodes| nodes.iter()) {
            (&node.name, node.status).hash(hasher);
        }
        let pods = self.pods.iter().flat_map(|pods| &pods.items);
        for (key, pod) in pods.filter(|(_, pod)| pod.tone != Tone::Ok || pod.restarts > 0) {
            (key, &pod.status, pod.restarts).hash(hasher);
        }
        self.workloads.iter().flatten().for_each(|workloads| workloads.items.hash(hasher));
        self.revisions.iter().flatten().for_each(|revisions| revisions.items.hash(hasher));
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub name: String,
    pub is_ready: bool,
    pub tone: Tone,
    pub status: &'static str,
    pub allocatable: Amount,
    /// The same for the nodes of `rkube up`, each of which reports the resources and the usage of the whole machine.
    pub machine: String,
}

impl Node {
    fn new(node: &Value) -> Self {
        let pressure = PRESSURES.iter().find(|(kind, _)| condition(node, kind)["status"] == "True");
        let ready = text(&condition(node, "Ready")["status"]);
        let (tone, status) = match (ready, pressure) {
            ("True", Some((_, status))) => (Tone::Warning, *status),
            ("True", None) if node["spec"]["unschedulable"] == true => (Tone::Neutral, "Cordoned"),
            ("True", None) => (Tone::Ok, "Ready"),
            ("False", _) => (Tone::Error, "Not ready"),
            _ => (Tone::Error, "Unreachable"),
        };
        let info = &node["status"]["nodeInfo"];
        let is_rkube = text(&info["kubeletVersion"]).contains("+rkube");
        let boot = if is_rkube { info["bootID"].as_str() } else { None };
        Node {
            machine: boot.unwrap_or(name(node)).into(),
            name: name(node).into(),
            is_ready: ready == "True",
            tone,
            status,
            allocatable: Amount::of(&node["status"]["allocatable"]),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Pod {
    /// Empty until the pod is scheduled.
    pub node: Box<str>,
    pub tone: Tone,
    pub status: Box<str>,
    pub is_finished: bool,
    /// The length of the pod's name without its generated suffixes.
    pub stem_length: usize,
    restarts: i64,
    pub requests: Amount,
}

impl Pod {
    fn new(pod: PodFields) -> Self {
        let (tone, status) = pod.state();
        let is_finished = pod.is_finished();
        let spec = &pod.spec;
        let resources = json!({"containers": spec.containers, "initContainers": spec.init_containers,
            "resources": spec.resources, "overhead": spec.overhead});
        Pod {
            node: spec.node_name.as_str().into(),
            tone,
            status: status.into(),
            is_finished,
            stem_length: pod.metadata.stem().len(),
            restarts: pod.containers().map(|container| container.restart_count).sum(),
            requests: if is_finished { Amount::default() } else { Amount::requested(&resources) },
        }
    }
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Workload {
    pub desired: i64,
    pub ready: i64,
    generation: i64,
}

impl Workload {
    fn new(WorkloadFields { metadata, spec, status }: WorkloadFields) -> Option<Self> {
        let controls = metadata.annotations.iter().filter(|(key, _)| key.starts_with(kept::PREFIX));
        let stopped =
            controls.map(|(_, text)| Control::parse(text)?.stopped.then_some(Rest::Stopped));
        let is_idle = |c: &Condition| match c.r#type.as_str() {
            kept::JOB_EXITED => Rest::parse(&c.reason).is_some_and(Rest::is_idle),
            kind => kind == "Complete" && c.status == "True",
        };
        if Rest::of_all(stopped).is_some() || status.conditions.iter().any(is_idle) {
            return None;
        }
        Some(Workload {
            desired: spec.replicas + spec.completions + status.desired_number_scheduled,
            ready: status.ready_replicas + status.number_ready + status.ready,
            generation: metadata.generation,
        })
    }
}

/// Defines structs that decode some fields of an object, all of which may be absent.
macro_rules! fields {
    ($($(#[$attribute:meta])* $name:ident { $($field:ident: $type:ty),* $(,)? })*) => {$(
        #[derive(Default, Deserialize)]
        $(#[$attribute])*
        #[serde(default, rename_all = "camelCase")]
        struct $name { $($field: $type),* }
    )*};
}

fields! {
    Versioned { metadata: Metadata }
    Metadata {
        name: String,
        generate_name: String,
        resource_version: String,
        labels: Value,
        deletion_timestamp: Option<String>,
    }
    WorkloadFields { metadata: WorkloadMetadata, spec: WorkloadSpec, status: WorkloadStatus }
    WorkloadMetadata { generation: i64, annotations: BTreeMap<String, String> }
    WorkloadSpec { replicas: i64, completions: i64 }
    WorkloadStatus {
        ready_replicas: i64,
        desired_number_scheduled: i64,
        number_ready: i64,
        ready: i64,
        conditions: Vec<Condition>,
    }
    PodFields { metadata: Metadata, spec: PodSpec, status: PodStatus }
    PodSpec {
        node_name: String,
        containers: Vec<Container>,
        init_containers: Vec<Container>,
        resources: Value,
        overhead: Value,
    }
    #[derive(serde::Serialize)]
    Container { resources: Value, restart_policy: Option<String> }
    PodStatus {
        phase: String,
        reason: String,
        conditions: Vec<Condition>,
        init_container_statuses: Vec<ContainerStatus>,
        container_statuses: Vec<ContainerStatus>,
    }
    Condition { r#type: String, status: String, reason: String }
    ContainerStatus { restart_count: i64, state: ContainerState }
    ContainerState { waiting: Option<Reason>, terminated: Option<Reason> }
    Reason { reason: String, exit_code: i64 }
}

impl Metadata {
    /// `web` for a replica of that Deployment, and `db-0` for a pod of a StatefulSet.
    fn stem(&self) -> &str {
        let is_generated = self.name.starts_with(&self.generate_name)
            && self.labels["statefulset.kubernetes.io/pod-name"].is_null();
        if !is_generated {
            return &self.name;
        }
        let Some(owner) = self.generate_name.strip_suffix('-') else { return &self.name };
        crate::app::deployment_of(owner, &self.labels).unwrap_or(owner)
    }
}

impl PodFields {
    fn is_finished(&self) -> bool {
        is_final_phase(&self.status.phase) || self.rest().is_some()
    }

    fn rest(&self) -> Option<Rest> {
        Rest::of_conditions(self.status.conditions.iter().map(|c| (&*c.r#type, &*c.reason)))
    }

    fn containers(&self) -> impl Iterator<Item = &ContainerStatus> {
        self.status.init_container_statuses.iter().chain(&self.status.container_statuses)
    }

    fn state(&self) -> (Tone, &str) {
        let status = &self.status;
        let condition = |kind: &str| status.conditions.iter().find(|c| c.r#type == kind);
        let failure = self.containers().find_map(|ContainerStatus { state, .. }| {
            let waiting = state.waiting.as_ref().filter(|w| !STARTING.contains(&w.reason.as_str()));
            let failed =
                waiting.or(state.terminated.as_ref().filter(|exit| exit.exit_code != 0))?;
            Some(if failed.reason.is_empty() { "Error" } else { failed.reason.as_str() })
        });
        match (status.phase.as_str(), failure) {
            ("Succeeded", _) => (Tone::Neutral, "Completed"),
            ("Failed", _) if !status.reason.is_empty() => (Tone::Error, &status.reason),
            ("Failed", failure) => (Tone::Error, failure.unwrap_or("Failed")),
            _ if self.metadata.deletion_timestamp.is_some() => (Tone::Neutral, "Terminating"),
            _ if self.rest() == Some(Rest::Stopped) => (Tone::Neutral, "Stopped"),
            _ if self.rest() == Some(Rest::Completed) => (Tone::Neutral, "Completed"),
            _ if condition("Ready").is_some_and(|c| c.status == "True") => (Tone::Ok, "Running"),
            (_, Some(failure)) => (Tone::Error, failure),
            _ if condition("PodScheduled").is_some_and(|c| c.reason == "Unschedulable") => {
                (Tone::Warning, "Unschedulable")
            }
            ("Running" | "Unknown", None) => (Tone::Warning, "Not ready"),
            _ if self.spec.node_name.is_empty() => (Tone::Progress, "Pending"),
            _ => (Tone::Progress, "Starting"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(fields: Value) -> Pod {
        Pod::new(serde_json::from_value(fields).unwrap())
    }

    #[test]
    fn a_pods_state_names_its_first_fault() {
        let waiting = |reason: &str| json!([{"state": {"waiting": {"reason": reason}}}]);
        let condition =
            |kind, status, why| json!([{"type": kind, "status": status, "reason": why}]);
        let killed = json!([{"state": {"terminated": {"reason": "OOMKilled", "exitCode": 137}}}]);
        for (status, tone, text) in [
            (
                json!({"phase": "Running", "conditions": condition("Ready", "True", "")}),
                Tone::Ok,
                "Running",
            ),
            (
                json!({"phase": "Running", "conditions": condition("Ready", "False", "")}),
                Tone::Warning,
                "Not ready",
            ),
            (json!({"phase": "Running", "containerStatuses": killed}), Tone::Error, "OOMKilled"),
            (
                json!({"initContainerStatuses": waiting("ErrImagePull")}),
                Tone::Error,
                "ErrImagePull",
            ),
            (json!({"containerStatuses": waiting("ContainerCreating")}), Tone::Progress, "Pending"),
            (
                json!({"conditions": condition("PodScheduled", "False", "Unschedulable")}),
                Tone::Warning,
                "Unschedulable",
            ),
            (json!({"phase": "Failed", "reason": "Evicted"}), Tone::Error, "Evicted"),
            (json!({"phase": "Succeeded"}), Tone::Neutral, "Completed"),
        ] {
            let pod = pod(json!({"status": status}));
            assert_eq!((pod.tone, &*pod.status), (tone, text));
        }
    }

    #[test]
    fn requests_include_sidecars_and_exclude_finished_pods() {
        let resources = json!({"requests": {"cpu": "100m", "memory": "1Ki"}});
        let spec = json!({"containers": [{"resources": resources}],
            "initContainers": [{"resources": resources, "restartPolicy": "Always"}]});
        assert_eq!(pod(json!({"spec": spec})).requests, Amount { cpu: 200, memory: 2048 });
        assert_eq!(
            pod(json!({"spec": spec, "status": {"phase": "Failed"}})).requests,
            Amount::default()
        );
    }

    #[test]
    fn the_stem_of_a_name_lacks_generated_suffixes() {
        for (name, prefix, labels, stem) in [
            ("my-web-6cf4-x2x2x", "my-web-6cf4-", json!({"pod-template-hash": "6cf4"}), "my-web"),
            ("agent-x2x2x", "agent-", json!({}), "agent"),
            ("db-0", "db-", json!({"statefulset.kubernetes.io/pod-name": "db-0"}), "db-0"),
            ("a", "unrelated-", json!({}), "a"),
            ("single", "", Value::Null, "single"),
        ] {
            let pod =
                pod(json!({"metadata": {"name": name, "generateName": prefix, "labels": labels}}));
            assert_eq!(&name[..pod.stem_length], stem);
        }
    }
}
