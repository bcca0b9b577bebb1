//! Tests of the rules, and the objects that they share.

mod cluster;
mod containers;
mod go_live;
mod later;
mod mistakes;
mod network;
mod protection;
mod quotations;
mod reports;
mod workloads;

use crate::fake::{Fake, ago};
use crate::report::{Report, State};
use serde_json::{Value, json};

/// Applies a JSON merge patch.
fn with(mut base: Value, patch: Value) -> Value {
    let Value::Object(fields) = patch else { return patch };
    for (key, value) in fields {
        base[&key] = with(base[&key].take(), value);
    }
    base
}

fn owned_by(api_version: &str, kind: &str, name: &str) -> Value {
    json!([{"apiVersion": api_version, "kind": kind, "name": name, "uid": name, "controller": true}])
}

/// A pod spec with the container `app`.
fn spec(container: Value) -> Value {
    json!({"containers": [with(json!({"name": "app", "image": "r.example/web:1"}), container)]})
}

fn deployment(spec: &Value) -> Value {
    json!({"kind": "Deployment", "metadata": {"name": "web", "generation": 1},
        "spec": {"replicas": 1, "selector": {"matchLabels": {"app": "web"}}, "template": {"spec": spec}},
        "status": {"observedGeneration": 1, "updatedReplicas": 1}})
}

fn replica_set(revision: u32) -> Value {
    json!({"kind": "ReplicaSet", "metadata": {"name": format!("web-{revision}"), "labels": {"app": "web"},
        "annotations": {"deployment.kubernetes.io/revision": revision.to_string()},
        "ownerReferences": owned_by("apps/v1", "Deployment", "web")},
        "spec": {"selector": {"matchLabels": {"app": "web"}}}})
}

/// A pod of `web-1`, two minutes old.
fn pod(name: &str, spec: &Value, status: Value) -> Value {
    let ready = if status["ready"] == true { "True" } else { "False" };
    json!({"kind": "Pod", "metadata": {"name": name, "labels": {"app": "web"}, "creationTimestamp": ago(120),
        "ownerReferences": owned_by("apps/v1", "ReplicaSet", "web-1")},
        "spec": with(json!({"nodeName": "n1"}), spec.clone()),
        "status": {"phase": "Running", "containerStatuses": [with(json!({"name": "app"}), status)],
            "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": ago(120)}]}})
}

fn node() -> Value {
    json!({"kind": "Node", "metadata": {"name": "n1"}, "status": {"conditions": [{"type": "Ready", "status": "True"}],
        "images": [{"names": ["r.example/web:1", "r.example/database:1"]}]}})
}

/// A cluster with the Deployment `web` and its pod `p`.
fn app(spec: &Value, status: Value, others: impl IntoIterator<Item = Value>) -> Fake {
    let objects = [node(), deployment(spec), replica_set(1), pod("p", spec, status)];
    Fake::new(objects.into_iter().chain(others))
}

fn running(seconds: i64) -> Value {
    json!({"started": true, "state": {"running": {"startedAt": ago(seconds)}}})
}

fn ready() -> Value {
    with(running(100), json!({"ready": true}))
}

fn waiting(reason: &str, message: &str) -> Value {
    json!({"state": {"waiting": {"reason": reason, "message": message}}})
}

fn crashed(code: i64, reason: &str) -> Value {
    let exit =
        json!({"exitCode": code, "reason": reason, "startedAt": ago(21), "finishedAt": ago(20)});
    with(
        waiting("CrashLoopBackOff", ""),
        json!({"restartCount": 3, "lastState": {"terminated": exit}}),
    )
}

fn event(kind: &str, name: &str, reason: &str, message: &str) -> Value {
    json!({"kind": "Event", "type": "Warning", "reason": reason, "message": message, "lastTimestamp": ago(5),
        "involvedObject": {"kind": kind, "name": name}})
}

fn diagnostics(fake: Fake, report: Value) -> Fake {
    fake.respond("/api/v1/namespaces/ns/pods/p/log/diagnostics", with(json!({"uid": "p"}), report))
}

fn why(fake: &Fake) -> Report {
    fake.explain("Deployment", "web")
}

/// Asserts that a report has exactly one finding, and that its text has some parts.
#[track_caller]
fn assert_finds(report: &Report, code: &str, parts: &[&str]) {
    let text = report.text();
    assert_eq!(Vec::from_iter(report.findings.iter().map(|f| &f.code)), [code], "{text}");
    assert!(!report.findings[0].remedies.is_empty(), "{text}");
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

#[track_caller]
fn assert_state(report: &Report, state: State) {
    assert!(report.findings.is_empty() && report.objects[0].state == state, "{}", report.text());
}
