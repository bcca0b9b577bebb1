//! Simulated kubelets on the cluster's existing nodes.
//!
//! They act only when they are called, and only on nodes that are ready. A pod that is bound in the real cluster keeps
//! its state, since the reason why it is not ready is unknown, unless it lacks a ConfigMap or a Secret or has only just
//! been started.

use crate::object::{self, PODS, is_node_ready, version_in};
use crate::{admission, pod, references};
use http::{Method, Request};
use jiff::{SignedDuration, Timestamp};
use kube::client::Body;
use rkube_api::object::{is_sidecar, list, text};
use rkube_apiserver::Identity;
use rkube_apiserver::plans::{Fork, Key, Object, Scope, View};
use serde_json::{Value, json};
use std::collections::{BTreeSet, HashMap};
use tower::ServiceExt;

/// A younger pod that shows no failure is assumed to become ready, like a new one.
const STARTUP_DURATION: SignedDuration = SignedDuration::from_mins(1);

/// What the nodes do in one step.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Remove the terminating pods.
    Terminate,
    /// Report the new pods as running and ready at this time.
    Start(Timestamp),
}

pub struct Nodes {
    fork: Fork,
    /// The number of the copy's changes that have been read.
    seen: usize,
    /// The bound pods that are pending, starting or terminating.
    waiting: BTreeSet<Key>,
    /// The pods that are on their way to readiness in the real cluster.
    starting: BTreeSet<Key>,
}

impl Nodes {
    pub fn new(fork: Fork) -> Self {
        let scope = Scope::all(PODS);
        let mut waiting = BTreeSet::new();
        let mut starting = BTreeSet::new();
        let now = Timestamp::now();
        for pod in fork.base().range(&scope, None) {
            let is_starting = is_starting(&pod, now);
            starting.extend(is_starting.then(|| pod.key.clone()));
            waiting.extend((is_starting || is_waiting(&pod)).then(|| pod.key.clone()));
        }
        Nodes { fork, seen: 0, waiting, starting }
    }

    /// Performs a step on all nodes, and returns whether it changed a pod.
    pub async fn step(&mut self, step: Step) -> bool {
        let changes = self.fork.changes(self.seen);
        self.seen += changes.len();
        let keys = changes.iter().map(|change| &change.object().key);
        self.waiting.extend(keys.filter(|key| *key.resource == *PODS).cloned());
        let view = self.fork.view();
        self.waiting.retain(|key| {
            view.get(key).is_some_and(|pod| is_waiting(&pod) || self.starting.contains(key))
        });

        let mut ready = HashMap::new();
        let mut changed = false;
        for pod in self.waiting.iter().filter_map(|key| view.get(key)) {
            let node = pod::node(&pod).unwrap_or_default();
            if !*ready.entry(node.to_owned()).or_insert_with(|| is_node_ready(&view, node)) {
                continue;
            }
            // If admission rejects a request, the pod stays as it is, as it would on a real node.
            let done = match step {
                Step::Terminate if pod.header.terminating => self.terminate(&pod).await,
                Step::Start(now) if !pod.header.terminating => self.start(&pod, &view, now).await,
                _ => continue,
            };
            let is_written =
                self.fork.view().get(&pod.key).is_none_or(|now| now.revision != pod.revision);
            changed |= done.is_ok() && is_written;
        }
        if step != Step::Terminate {
            self.starting.clear();
        }
        changed
    }

    async fn terminate(&self, pod: &Object) -> Result<(), String> {
        let path = path(pod);
        let uid = &pod.header.uid;
        let metadata = &object::json(pod)["metadata"];
        if metadata["deletionGracePeriodSeconds"] == 0 && !pod::is_running(pod) {
            return Ok(());
        }
        // A finalizer keeps the pod, and the Job controller waits for its terminal phase.
        if !list(&metadata["finalizers"]).is_empty()
            && (pod::is_running(pod) || pod::is_pending(pod))
        {
            let conditions = [json!({"type": "Ready", "status": "False"})];
            let patch = json!({"metadata": {"uid": uid}, "status": {"phase": "Failed", "conditions": conditions}});
            send(&self.fork, Method::PATCH, &format!("{path}/status"), &patch).await?;
        }
        let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": uid}});
        send(&self.fork, Method::DELETE, &path, &options).await
    }

    async fn start(&self, pod: &Object, view: &View, now: Timestamp) -> Result<(), String> {
        let base = self.fork.base();
        let value = object::json(pod);
        let real = version_in(base, pod).filter(|real| pod::node(real).is_some());
        let keeps_state = real.is_some()
            && !self.starting.contains(&pod.key)
            && references::missing(&value, base).is_none();
        if keeps_state
            || references::missing(&value, view).is_some()
            || admission::rejection(pod, &value, &self.fork.view()).is_some()
        {
            return Ok(());
        }
        send(&self.fork, Method::PATCH, &format!("{}/status", path(pod)), &started(&value, now))
            .await
    }
}

fn is_waiting(pod: &Object) -> bool {
    pod::node(pod).is_some() && (pod.header.terminating || pod::is_pending(pod))
}

/// Whether a young pod is not ready yet, and none of its containers has failed.
fn is_starting(pod: &Object, now: Timestamp) -> bool {
    // Most pods are ready, and need not be decoded.
    let is_unready = || String::from_utf8_lossy(&pod.json()).contains(r#""ready":false"#);
    if pod::node(pod).is_none() || !pod::is_active(pod) || !(pod::is_pending(pod) || is_unready()) {
        return false;
    }
    let pod = object::json(pod);
    let created = text(&pod["metadata"]["creationTimestamp"]).parse().unwrap_or(Timestamp::MIN);
    let statuses =
        ["initContainerStatuses", "containerStatuses"].map(|field| list(&pod["status"][field]));
    let is_healthy = |status: &Value| {
        let state = &status["state"];
        status["restartCount"] == 0
            && state["terminated"]["exitCode"].as_i64().unwrap_or(0) == 0
            && matches!(
                text(&state["waiting"]["reason"]),
                "" | "ContainerCreating" | "PodInitializing"
            )
    };
    now.duration_since(created) < STARTUP_DURATION && statuses.into_iter().flatten().all(is_healthy)
}

fn path(pod: &Object) -> String {
    format!("/api/v1/namespaces/{}/pods/{}", pod.key.namespace, pod.key.name)
}

/// The status patch of a pod whose init containers have completed and whose other containers are ready.
fn started(pod: &Value, now: Timestamp) -> Value {
    let now = now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let conditions = ["PodReadyToStartContainers", "Initialized", "ContainersReady", "Ready"]
        .map(|kind| json!({"type": kind, "status": "True", "lastTransitionTime": now, "reason": null, "message": null}));
    let statuses = |field: &str| {
        let status = |container: &Value| {
            let runs = field == "containers" || is_sidecar(container);
            let state = if runs {
                json!({"running": {"startedAt": now}})
            } else {
                json!({"terminated": {"exitCode": 0, "reason": "Completed"}})
            };
            json!({
                "name": container["name"], "image": text(&container["image"]), "imageID": "",
                "restartCount": 0, "ready": true, "started": runs, "state": state,
            })
        };
        Vec::from_iter(list(&pod["spec"][field]).iter().map(status))
    };
    json!({
        "metadata": {"uid": pod["metadata"]["uid"]},
        "status": {
            "phase": "Running", "startTime": now, "conditions": conditions,
            "containerStatuses": statuses("containers"),
            "initContainerStatuses": statuses("initContainers"),
        },
    })
}

/// Sends a strategic merge patch or a deletion to the copy.
pub async fn send(fork: &Fork, method: Method, path: &str, body: &Value) -> Result<(), String> {
    let media = match method {
        Method::PATCH => "application/strategic-merge-patch+json",
        _ => "application/json",
    };
    let request = Request::builder().method(method).uri(path).header("content-type", media);
    let request =
        request.body(Body::from(body.to_string().into_bytes())).map_err(|e| e.to_string())?;
    let Ok(response) = fork.local(Identity::component("system:rkube-plan")).oneshot(request).await;
    if response.status().is_success() {
        Ok(())
    } else {
        Err(format!("failed to write {path}: {}", response.status()))
    }
}
