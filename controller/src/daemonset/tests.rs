//! Tests of the DaemonSet reconciler against a fake cluster that applies its actions.

use super::{Action, Reconciler, View, placement::node_of};
use crate::{
    common::{merge_diff, name, seconds},
    history::Change,
    testing::{at, ready},
};
use k8s_openapi::api::{apps::v1::DaemonSet, core::v1::Node};
use rkube_runtime::{Plan, Pod, Reconcile};
use serde_json::{Value, json};
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

/// A fake cluster in which actions take effect immediately.
struct Cluster {
    view: View,
    now: i64,
}

fn set(strategy: Value) -> DaemonSet {
    serde_json::from_value(json!({
        "metadata": {"name": "web", "namespace": "default", "uid": "uid-d", "generation": 1,
            "annotations": {"deprecated.daemonset.template.generation": "1"}},
        "spec": {
            "selector": {"matchLabels": {"app": "web"}},
            "revisionHistoryLimit": 1,
            "minReadySeconds": 0,
            "updateStrategy": strategy,
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "c", "image": "nginx:1"}]},
            },
        },
    }))
    .unwrap()
}

fn rolling(max_surge: Value, max_unavailable: Value) -> Value {
    json!({"type": "RollingUpdate",
        "rollingUpdate": {"maxSurge": max_surge, "maxUnavailable": max_unavailable}})
}

fn node(name: &str) -> Arc<Node> {
    Arc::new(serde_json::from_value(json!({"metadata": {"name": name}})).unwrap())
}

impl Cluster {
    fn new(nodes: &[&str], strategy: Value) -> Self {
        let view = View {
            set: Arc::new(set(strategy)),
            nodes: nodes.iter().map(|name| node(name)).collect(),
            pods: Vec::new(),
            revisions: Vec::new(),
            taken: HashSet::new(),
            departed: 0,
            waits: HashMap::new(),
        };
        Cluster { view, now: 100 }
    }

    /// A cluster whose pods are all ready.
    fn running(nodes: &[&str], strategy: Value) -> Self {
        let mut cluster = Cluster::new(nodes, strategy);
        cluster.step();
        cluster.all_ready();
        cluster.step();
        assert_eq!(cluster.step(), [""; 0]);
        cluster
    }

    fn plan(&self) -> Plan<Action> {
        Reconciler.reconcile(&self.view, at(self.now))
    }

    /// Executes a plan and returns a summary of its actions, except status patches.
    fn step(&mut self) -> Vec<String> {
        let actions = self.plan().actions;
        actions.into_iter().flat_map(|action| self.execute(action)).collect()
    }

    fn execute(&mut self, action: Action) -> Vec<String> {
        match action {
            Action::Create(pods) => pods.into_iter().map(|pod| self.create(pod)).collect(),
            Action::Delete(pods) => pods.iter().map(|pod| self.delete("delete", pod)).collect(),
            Action::Withdraw(pods) => pods.iter().map(|pod| self.delete("withdraw", pod)).collect(),
            Action::Replace { pod, .. } => vec![self.delete("replace", &pod)],
            Action::PatchStatus(patch) => {
                let mut set = json!(self.view.set.as_ref());
                json_merge(&mut set["status"], &patch);
                self.view.set = Arc::new(serde_json::from_value(set).unwrap());
                Vec::new()
            }
            Action::Revise(Change::Create(revision)) => {
                let summary = format!("revision {}", revision.revision.unwrap());
                self.view.revisions.push(Arc::new(*revision));
                vec![summary]
            }
            Action::Revise(Change::Delete(revision)) => {
                self.view.revisions.retain(|r| *r != revision);
                vec![format!("forget {}", revision.revision.unwrap())]
            }
            other => panic!("{other:?}"),
        }
    }

    fn create(&mut self, mut pod: Pod) -> String {
        let summary = format!("create {}", node_of(&pod).unwrap());
        let name = pod.metadata.name.clone().unwrap();
        assert!(self.view.taken.insert(name.clone()), "{name} twice");
        pod.metadata.uid = Some(format!("uid-{name}"));
        pod.metadata.creation_timestamp = Some(seconds(at(self.now)));
        self.view.pods.push(Arc::new(pod));
        summary
    }

    fn delete(&mut self, verb: &str, pod: &Arc<Pod>) -> String {
        self.view.pods.retain(|there| there != pod);
        self.view.departed += 1;
        format!("{verb} {}", node_of(pod).unwrap())
    }

    fn change(&mut self, node: &str, change: impl Fn(Pod) -> Pod) {
        for pod in self.view.pods.iter_mut().filter(|pod| node_of(pod) == Some(node)) {
            *pod = Arc::new(change(pod.as_ref().clone()));
        }
    }

    fn all_ready(&mut self) {
        let now = self.now;
        let nodes: Vec<_> = self.view.nodes.iter().map(|n| name(&n.metadata).to_owned()).collect();
        nodes.iter().for_each(|node| self.change(node, |pod| ready(pod, now)));
    }

    fn set(&mut self, pointer: &str, value: Value) {
        let mut set = json!(self.view.set.as_ref());
        *set.pointer_mut(pointer).unwrap() = value;
        self.view.set = Arc::new(serde_json::from_value(set).unwrap());
    }

    /// Changes the template, incrementing the generations as the API server does.
    fn update(&mut self, image: &str) {
        let metadata = &self.view.set.metadata;
        let generation = metadata.generation.unwrap() + 1;
        self.set("/metadata/generation", json!(generation));
        let counted = json!({"deprecated.daemonset.template.generation": generation.to_string()});
        self.set("/metadata/annotations", counted);
        self.set("/spec/template/spec/containers/0/image", json!(image));
    }

    fn status(&self) -> Value {
        json!(self.view.set.status)
    }
}

fn json_merge(target: &mut Value, patch: &Value) {
    let Value::Object(fields) = patch else { return *target = patch.clone() };
    if !target.is_object() {
        *target = json!({});
    }
    for (key, value) in fields {
        match value {
            Value::Null => drop(target.as_object_mut().unwrap().remove(key)),
            value => json_merge(&mut target[key], value),
        }
    }
}

#[test]
fn a_new_set_gets_a_revision_and_a_pod_for_each_node() {
    let cluster = Cluster::new(&["n1"], json!({"type": "OnDelete"}));
    let plan = cluster.plan();
    let [
        Action::Revise(Change::Create(revision)),
        Action::PatchStatus(status),
        Action::Create(pods),
    ] = &plan.actions[..]
    else {
        panic!("{plan:?}")
    };
    let counts = json!({"currentNumberScheduled": 0, "desiredNumberScheduled": 1,
        "numberMisscheduled": 0, "numberReady": 0, "numberUnavailable": 1, "observedGeneration": 1});
    assert_eq!(*status, counts);
    let hash = &revision.metadata.labels.as_ref().unwrap()["controller-revision-hash"];
    let [pod] = &pods[..] else { panic!("{pods:?}") };
    let mut expected = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": pod.metadata.name,
            "generateName": "web-",
            "namespace": "default",
            "labels": {"app": "web", "controller-revision-hash": hash, "pod-template-generation": "1"},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "web",
                "uid": "uid-d", "controller": true, "blockOwnerDeletion": true}],
        },
        "spec": {
            "containers": [{"name": "c", "image": "nginx:1"}],
            "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
                "nodeSelectorTerms": [{"matchFields": [
                    {"key": "metadata.name", "operator": "In", "values": ["n1"]}]}]}}},
        },
    });
    let tolerations = [
        ("not-ready", "NoExecute"),
        ("unreachable", "NoExecute"),
        ("disk-pressure", "NoSchedule"),
        ("memory-pressure", "NoSchedule"),
        ("pid-pressure", "NoSchedule"),
        ("unschedulable", "NoSchedule"),
    ];
    let toleration = |(key, effect)| json!({"key": format!("node.kubernetes.io/{key}"), "operator": "Exists", "effect": effect});
    expected["spec"]["tolerations"] = tolerations.into_iter().map(toleration).collect();
    assert_eq!(merge_diff(&json!(pod), &expected), json!({}));
}

#[test]
fn pods_are_created_and_deleted_as_nodes_change() {
    let mut cluster = Cluster::running(&["n1", "n2"], json!({"type": "OnDelete"}));
    let expected = json!({"currentNumberScheduled": 2, "desiredNumberScheduled": 2,
        "numberMisscheduled": 0, "numberReady": 2, "numberAvailable": 2,
        "updatedNumberScheduled": 2, "observedGeneration": 1});
    assert_eq!(cluster.status(), expected);
    cluster.view.nodes.push(node("n3"));
    assert_eq!(cluster.step(), ["create n3"]);
    let mut tainted = node("n1").as_ref().clone();
    let taints = json!({"taints": [{"key": "x", "effect": "NoExecute"}]});
    tainted.spec = serde_json::from_value(taints).unwrap();
    cluster.view.nodes[0] = Arc::new(tainted);
    // The third node is deleted before its pod is bound; a bound pod would be left to the pod GC.
    cluster.view.nodes.pop();
    let bind = |mut pod: Pod| {
        pod.spec.as_mut().unwrap().node_name = Some("n2".into());
        pod
    };
    cluster.change("n2", bind);
    cluster.view.nodes.pop();
    assert_eq!(cluster.step(), ["withdraw n1", "withdraw n3"]);
    assert_eq!(cluster.status()["numberMisscheduled"], 1);
}

#[test]
fn replacement_pod_gets_a_new_name() {
    let mut cluster = Cluster::running(&["n1"], json!({"type": "OnDelete"}));
    let first = cluster.view.pods[0].clone();
    cluster.delete("delete", &first);
    cluster.view.taken.clear();
    assert_eq!(cluster.step(), ["create n1"]);
    assert_ne!(cluster.view.pods[0].metadata.name, first.metadata.name);
}

#[test]
fn terminal_pods_are_replaced_after_backoff() {
    let mut cluster = Cluster::running(&["n1", "n2"], rolling(json!(0), json!(1)));
    let ended = |phase: &'static str| {
        move |mut pod: Pod| {
            pod.status.as_mut().unwrap().phase = Some(phase.into());
            pod
        }
    };
    cluster.change("n1", ended("Failed"));
    cluster.change("n2", ended("Succeeded"));
    cluster.view.waits.insert("n1".into(), at(104));
    let plan = cluster.plan();
    assert_eq!(plan.recheck_after, Some(Duration::from_secs(4)));
    assert_eq!(cluster.step(), ["replace n2"]);
    // With `maxSurge`, the replacement is created immediately, but not during the backoff.
    cluster.set("/spec/updateStrategy", rolling(json!(1), json!(0)));
    assert_eq!(cluster.step(), ["create n2"]);
    assert_eq!(cluster.step(), [""; 0]);
    cluster.now = 104;
    assert_eq!(cluster.step(), ["replace n1", "create n1"]);
}

#[test]
fn only_the_oldest_pod_on_a_node_is_kept() {
    let mut cluster = Cluster::running(&["n1"], json!({"type": "OnDelete"}));
    let mut second = cluster.view.pods[0].as_ref().clone();
    second.metadata.name = Some("a".into());
    second.metadata.creation_timestamp = Some(seconds(at(200)));
    cluster.view.pods.insert(0, Arc::new(second.clone()));
    let plan = cluster.plan();
    assert_eq!(plan.actions, [Action::Delete(vec![Arc::new(second)])]);
}

#[test]
fn adopted_pod_without_node_is_deleted() {
    let mut cluster = Cluster::running(&["n1"], json!({"type": "OnDelete"}));
    let mut adopted = cluster.view.pods[0].as_ref().clone();
    adopted.metadata.name = Some("a".into());
    adopted.spec.as_mut().unwrap().affinity = None;
    cluster.view.pods.push(Arc::new(adopted.clone()));
    assert_eq!(cluster.plan().actions, [Action::Withdraw(vec![Arc::new(adopted)])]);
}

#[test]
fn rolling_update_respects_max_unavailable() {
    let mut cluster = Cluster::running(&["n1", "n2", "n3"], rolling(json!(0), json!("34%")));
    cluster.update("nginx:2");
    // Two may be unavailable; the third follows when the new pods are ready.
    assert_eq!(cluster.step(), ["revision 2", "delete n1", "delete n2"]);
    assert_eq!(cluster.step(), ["create n1", "create n2"]);
    assert_eq!(cluster.step(), [""; 0]);
    cluster.change("n1", |pod| ready(pod, 100));
    assert_eq!(cluster.step(), ["delete n3"]);
    assert_eq!(cluster.step(), ["create n3"]);
    assert_eq!(cluster.status()["updatedNumberScheduled"], 2);
    cluster.all_ready();
    cluster.step();
    let expected = json!({"currentNumberScheduled": 3, "desiredNumberScheduled": 3,
        "numberMisscheduled": 0, "numberReady": 3, "numberAvailable": 3,
        "updatedNumberScheduled": 3, "observedGeneration": 2});
    assert_eq!(cluster.status(), expected);
    // The history keeps one old revision.
    cluster.update("nginx:3");
    assert_eq!(cluster.step(), ["revision 3", "delete n1", "delete n2"]);
    cluster.step();
    cluster.all_ready();
    assert_eq!(cluster.step(), ["delete n3"]);
    assert_eq!(cluster.step(), ["forget 1", "create n3"]);
}

#[test]
fn pod_with_other_hash_is_replaced_regardless_of_generation() {
    let mut cluster = Cluster::running(&["n1"], rolling(json!(0), json!(1)));
    cluster.change("n1", |mut pod| {
        pod.metadata.labels.as_mut().unwrap().insert("controller-revision-hash".into(), "x".into());
        pod
    });
    assert_eq!(cluster.step(), ["delete n1"]);
}

#[test]
fn unavailable_old_pods_are_deleted_immediately() {
    let mut cluster = Cluster::running(&["n1", "n2", "n3"], rolling(json!(0), json!(1)));
    for node in ["n2", "n3"] {
        cluster.change(node, |pod| Pod { status: None, ..pod });
    }
    cluster.update("nginx:2");
    assert_eq!(cluster.step(), ["revision 2", "delete n2", "delete n3", "delete n1"]);
}

#[test]
fn max_surge_starts_new_pods_alongside_old_ones() {
    let mut cluster = Cluster::running(&["n1", "n2"], rolling(json!(1), json!(0)));
    cluster.set("/spec/minReadySeconds", json!(10));
    cluster.now = 150;
    cluster.update("nginx:2");
    assert_eq!(cluster.step(), ["revision 2", "create n1"]);
    assert_eq!(cluster.step(), [""; 0]);
    let is_new = |pod: &Pod| pod.metadata.creation_timestamp == Some(seconds(at(150)));
    cluster.change("n1", |pod| if is_new(&pod) { ready(pod, 155) } else { pod });
    cluster.now = 160;
    assert_eq!(cluster.plan().recheck_after, Some(Duration::from_secs(5)));
    assert_eq!(cluster.step(), [""; 0], "the new pod has to be ready for minReadySeconds");
    cluster.now = 165;
    assert_eq!(cluster.step(), ["delete n1"]);
    assert_eq!(cluster.step(), ["create n2"]);
}

#[test]
fn on_delete_strategy_keeps_old_pods() {
    let mut cluster = Cluster::running(&["n1"], json!({"type": "OnDelete"}));
    cluster.update("nginx:2");
    assert_eq!(cluster.step(), ["revision 2"]);
    assert_eq!(cluster.status()["updatedNumberScheduled"], Value::Null);
    let old = cluster.view.pods[0].clone();
    cluster.delete("delete", &old);
    assert_eq!(cluster.step(), ["create n1"]);
    cluster.step();
    assert_eq!(cluster.status()["updatedNumberScheduled"], 1);
}

#[test]
fn terminating_set_or_empty_selector_does_nothing() {
    let mut cluster = Cluster::new(&["n1"], json!({"type": "OnDelete"}));
    cluster.set("/spec/selector", json!({}));
    let message =
        "This daemon set is selecting all pods. A non-empty selector is required.".to_owned();
    assert_eq!(cluster.plan().actions, [Action::Warn { reason: "SelectingAll", message }]);
    let mut cluster = Cluster::new(&["n1"], json!({"type": "OnDelete"}));
    let mut set = cluster.view.set.as_ref().clone();
    set.metadata.deletion_timestamp = Some(seconds(at(1)));
    cluster.view.set = Arc::new(set);
    assert_eq!(cluster.plan(), Plan::none());
}
