//! Explains why an object is not ready, from objects and events. The functions are pure: the caller fetches the
//! objects. Each finding includes the relevant numbers.

pub mod claim;
pub mod gateway;
pub mod ingress;
pub mod node;
pub mod pod;
mod policy;
pub mod service;

use crate::describe::{last_seen, list, number, text};
use serde_json::Value;

/// The fetched objects of a namespace, and the nodes.
#[derive(Default)]
pub struct Evidence {
    /// Objects that may have an owner: ReplicaSets, Jobs, Pods, …
    pub objects: Vec<Value>,
    /// The events of the namespace.
    pub events: Vec<Value>,
    pub nodes: Vec<Value>,
    /// The pods of all namespaces that are bound to nodes; `None` if they cannot be listed.
    pub placed: Option<Vec<Value>>,
    /// The kind and name of each object that pods reference but that does not exist.
    pub missing: Vec<(String, String)>,
    /// The claims of the namespace.
    pub claims: Vec<Value>,
    /// The StorageClasses; `None` if they cannot be listed.
    pub classes: Option<Vec<Value>>,
    /// The PersistentVolumes; `None` if they cannot be listed.
    pub volumes: Option<Vec<Value>>,
    /// The quotas of the namespace.
    pub quotas: Vec<Value>,
    /// The network policies of the namespace.
    pub policies: Vec<Value>,
    /// Additional objects for an Ingress or a route.
    pub ingress: ingress::IngressEvidence,
}

/// One line of the explanation, with its nested details.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Finding {
    pub text: String,
    /// The nested details.
    pub below: Vec<Finding>,
}

impl Finding {
    /// Creates a finding without details.
    pub fn new(text: impl Into<String>) -> Self {
        Finding { text: text.into(), below: Vec::new() }
    }

    /// Renders the finding as the lines of a tree.
    pub fn lines(&self) -> Vec<String> {
        let mut out = vec![self.text.clone()];
        for (i, child) in self.below.iter().enumerate() {
            let last = i + 1 == self.below.len();
            for (j, line) in child.lines().into_iter().enumerate() {
                let mark = match (last, j) {
                    (true, 0) => "└─ ",
                    (false, 0) => "├─ ",
                    (true, _) => "   ",
                    (false, _) => "│  ",
                };
                out.push(format!("{mark}{line}"));
            }
        }
        out
    }
}

/// An object's name as commands print it: `deployment.apps/web`.
pub fn shown(object: &Value) -> String {
    let kind = text(&object["kind"]).to_lowercase();
    let name = text(&object["metadata"]["name"]);
    match text(&object["apiVersion"]).split_once('/') {
        Some((group, _)) => format!("{kind}.{group}/{name}"),
        None => format!("{kind}/{name}"),
    }
}

/// Explains an object and its dependents, down to its pods.
pub fn chain(object: &Value, evidence: &Evidence) -> Finding {
    if object["kind"] == "Pod" {
        return pod::explain(object, evidence);
    }
    if object["kind"] == "Node" {
        return node::explain(object);
    }
    if object["kind"] == "PersistentVolumeClaim" {
        return claim::explain(object, evidence);
    }
    if object["kind"] == "Ingress" {
        return ingress::explain(object, evidence);
    }
    if gateway::concerns(object) {
        return gateway::explain(object, evidence);
    }
    let mut finding = Finding::new(format!("{}: {}", shown(object), state(object, evidence)));
    let problems = failing_conditions(object);
    if problems.iter().any(|c| c.text.contains("exceeded quota")) {
        finding.below.extend(full_quotas(evidence));
    }
    finding.below.extend(problems);
    finding.below.extend(service::outside(object, evidence));
    finding.below.extend(warnings(object, evidence));
    let owned = owned(object, evidence);
    let (settled, current): (Vec<&Value>, Vec<&Value>) = owned.iter().partition(|o| is_finished(o));
    let (fine, troubled): (Vec<&Value>, Vec<&Value>) =
        current.into_iter().partition(|o| o["kind"] == "Pod" && pod::is_ready(o));
    for child in troubled {
        finding.below.push(chain(child, evidence));
    }
    if !fine.is_empty() {
        let names: Vec<&str> = fine.iter().map(|p| text(&p["metadata"]["name"])).collect();
        finding.below.push(Finding::new(format!(
            "{} ready: {}",
            counted(fine.len(), "pod"),
            names.join(", ")
        )));
    }
    // A warning event or failing condition would show that the controller is running.
    if owned.is_empty() && finding.below.is_empty() && wants_pods(object) {
        finding
            .below
            .push(Finding::new("nothing has been created for it yet: is its controller running?"));
    }
    if !settled.is_empty() {
        finding
            .below
            .push(Finding::new(format!("{} of earlier revisions or runs left out", settled.len())));
    }
    finding
}

/// Formats a count with its noun: `1 pod`, `2 pods`.
pub fn counted(n: usize, what: &str) -> String {
    format!("{n} {what}{}", if n == 1 { "" } else { "s" })
}

fn wants_pods(object: &Value) -> bool {
    object["spec"]["replicas"].as_i64().is_some_and(|n| n > 0) && object["kind"] != "Service"
}

/// Whether the object is a ReplicaSet scaled to zero, or a Job or Pod that succeeded.
fn is_finished(object: &Value) -> bool {
    match text(&object["kind"]) {
        "ReplicaSet" => {
            number(&object["spec"]["replicas"]) == 0 && number(&object["status"]["replicas"]) == 0
        }
        "Job" => list(&object["status"]["conditions"])
            .iter()
            .any(|c| c["type"] == "Complete" && c["status"] == "True"),
        "Pod" => object["status"]["phase"] == "Succeeded",
        _ => false,
    }
}

/// The objects that an object owns, or the pods that a Service selects.
fn owned<'a>(object: &Value, evidence: &'a Evidence) -> Vec<&'a Value> {
    let uid = &object["metadata"]["uid"];
    if object["kind"] == "Service" {
        let Some(selector) = object["spec"]["selector"].as_object().filter(|s| !s.is_empty())
        else {
            return Vec::new();
        };
        let fits = |p: &&Value| {
            p["kind"] == "Pod"
                && selector.iter().all(|(k, v)| p["metadata"]["labels"].get(k) == Some(v))
        };
        return evidence.objects.iter().filter(fits).collect();
    }
    let owns = |o: &&Value| {
        list(&o["metadata"]["ownerReferences"]).iter().any(|r| !uid.is_null() && r["uid"] == *uid)
    };
    evidence.objects.iter().filter(owns).collect()
}

/// Summarizes an object's progress in numbers.
fn state(object: &Value, evidence: &Evidence) -> String {
    let (spec, status) = (&object["spec"], &object["status"]);
    let wanted = spec["replicas"].as_i64().unwrap_or(1);
    let paused = if spec["paused"] == true { ", paused" } else { "" };
    match text(&object["kind"]) {
        "Deployment" => format!(
            "{} of {wanted} replicas available, {} up to date{paused}",
            number(&status["availableReplicas"]),
            number(&status["updatedReplicas"])
        ),
        "ReplicaSet" | "StatefulSet" | "ReplicationController" => format!(
            "{} of {wanted} replicas ready, {} created",
            number(&status["readyReplicas"]),
            number(&status["replicas"])
        ),
        "DaemonSet" => format!(
            "{} of {} nodes have a ready pod, {} up to date",
            number(&status["numberReady"]),
            number(&status["desiredNumberScheduled"]),
            number(&status["updatedNumberScheduled"])
        ),
        "Job" => format!(
            "{} of {} completed, {} active, {} failed{}",
            number(&status["succeeded"]),
            spec["completions"].as_i64().unwrap_or(1),
            number(&status["active"]),
            number(&status["failed"]),
            if spec["suspend"] == true { ", suspended" } else { "" }
        ),
        "CronJob" => format!(
            "schedule {:?}, {} active, last run {}{}",
            text(&spec["schedule"]),
            list(&status["active"]).len(),
            crate::describe::or_none(text(&status["lastScheduleTime"])),
            if spec["suspend"] == true { ", suspended" } else { "" }
        ),
        "Service" if spec["selector"].as_object().is_none_or(serde_json::Map::is_empty) => {
            "selects nothing: it has no selector".into()
        }
        "Service" => {
            let pods = owned(object, evidence);
            let ready = pods.iter().filter(|p| pod::is_ready(p)).count();
            match pods.len() {
                0 => format!(
                    "no pod has the labels {}",
                    crate::describe::map_text(&spec["selector"])
                ),
                n => format!("{ready} of {n} selected pods are ready"),
            }
        }
        _ => match text(&status["phase"]) {
            "" => "no status is available for this kind".into(),
            phase => phase.to_owned(),
        },
    }
}

/// Returns a finding for each condition that reports a problem.
fn failing_conditions(object: &Value) -> Vec<Finding> {
    let bad = |c: &&Value| match text(&c["type"]) {
        "ReplicaFailure" | "Failed" | "FailureTarget" => c["status"] == "True",
        "Available" | "Progressing" | "Ready" => c["status"] == "False",
        _ => false,
    };
    list(&object["status"]["conditions"]).iter().filter(bad).map(condition_finding).collect()
}

fn condition_finding(condition: &Value) -> Finding {
    let [kind, status, reason, message] =
        ["type", "status", "reason", "message"].map(|field| text(&condition[field]));
    Finding::new(format!("condition {kind}={status} ({reason}): {message}{}", rejected_by(message)))
}

/// The usage of each resource of each quota.
fn full_quotas(evidence: &Evidence) -> Vec<Finding> {
    let mut findings = Vec::new();
    for quota in &evidence.quotas {
        for (name, hard) in crate::describe::sorted_pairs(&quota["status"]["hard"]) {
            let used = text(&quota["status"]["used"][&name]);
            findings.push(Finding::new(format!("{}: {name}: {used} of {hard} used", shown(quota))));
        }
    }
    findings
}

/// Names the component that rejected a request, based on the error message.
fn rejected_by(message: &str) -> &'static str {
    if message.contains("exceeded quota") {
        " [rejected by a resource quota]"
    } else if message.contains("admission webhook") || message.contains("failed calling webhook") {
        " [rejected by an admission webhook]"
    } else if message.contains("ValidatingAdmissionPolicy") {
        " [rejected by an admission policy]"
    } else if message.contains("violates PodSecurity") {
        " [rejected by pod security]"
    } else if message.contains("LimitRange")
        || message.contains("maximum cpu usage per")
        || message.contains("maximum memory usage per")
        || message.contains("minimum cpu usage per")
    {
        " [rejected by a limit range]"
    } else if message.contains("serviceaccount") && message.contains("not found") {
        " [its service account is missing]"
    } else {
        ""
    }
}

/// The Warning events of an object, deduplicated, newest first.
pub fn warnings(object: &Value, evidence: &Evidence) -> Vec<Finding> {
    let about = |e: &&Value| {
        let o = &e["involvedObject"];
        e["type"] == "Warning"
            && !service::is_covered(e)
            && !ingress::is_about_annotations(e)
            && o["name"] == object["metadata"]["name"]
            && o["kind"] == object["kind"]
            && (o["uid"].is_null()
                || object["metadata"]["uid"].is_null()
                || o["uid"] == object["metadata"]["uid"])
    };
    let mut events: Vec<&Value> = evidence.events.iter().filter(about).collect();
    events.sort_by_key(|e| std::cmp::Reverse(last_seen(e)));
    let mut seen = Vec::new();
    let mut findings = Vec::new();
    for e in events {
        let message = text(&e["message"]);
        let same = (text(&e["reason"]), message);
        if seen.contains(&same) || findings.len() == 5 {
            continue;
        }
        seen.push(same);
        let count = number(&e["count"]).max(number(&e["series"]["count"]));
        let times = if count > 1 { format!(" (x{count})") } else { String::new() };
        findings.push(Finding::new(format!(
            "event {}{times}: {}{}",
            text(&e["reason"]),
            message.trim(),
            rejected_by(message)
        )));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn web(available: i64) -> Value {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "uid": "d"},
            "spec": {"replicas": 2}, "status": {"availableReplicas": available, "updatedReplicas": 2}})
    }

    fn set(owner: &str) -> Value {
        json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "web-1", "uid": "rs", "ownerReferences": [{"uid": owner}]},
            "spec": {"replicas": 2}, "status": {"replicas": 1, "readyReplicas": 1, "conditions": [
                {"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": "pods \"web-1-x\" is forbidden: exceeded quota: q"}]}})
    }

    #[test]
    fn deployment_chain_reports_exceeded_quota() {
        let ready = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web-1-a", "uid": "p", "ownerReferences": [{"uid": "rs"}]},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
        let evidence = Evidence { objects: vec![set("d"), ready], ..Default::default() };
        assert_eq!(
            chain(&web(1), &evidence).lines().join("\n"),
            "deployment.apps/web: 1 of 2 replicas available, 2 up to date\n└─ replicaset.apps/web-1: 1 of 2 \
             replicas ready, 1 created\n   ├─ condition ReplicaFailure=True (FailedCreate): pods \
             \"web-1-x\" is forbidden: exceeded quota: q [rejected by a resource quota]\n   └─ 1 pod \
             ready: web-1-a"
        );
    }

    #[test]
    fn workload_without_dependents_points_to_its_controller() {
        let text = chain(&web(0), &Evidence::default()).lines().join("\n");
        assert!(
            text.ends_with("└─ nothing has been created for it yet: is its controller running?"),
            "{text}"
        );
    }

    #[test]
    fn service_reports_a_selector_that_matches_no_pods() {
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"}, "spec": {"selector": {"a": "b"}}});
        assert_eq!(
            chain(&service, &Evidence::default()).lines(),
            ["service/s: no pod has the labels a=b"]
        );
    }
}
