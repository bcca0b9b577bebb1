//! Explains why a pod is not ready.

use super::{Evidence, Finding, claim, node, policy, shown, warnings};
use crate::describe::{list, number, text};
use serde_json::Value;

/// Whether a pod is ready or has succeeded.
pub fn is_ready(pod: &Value) -> bool {
    pod["metadata"]["deletionTimestamp"].is_null()
        && (condition(pod, "Ready").is_some_and(|c| c["status"] == "True")
            || pod["status"]["phase"] == "Succeeded")
}

fn condition<'a>(pod: &'a Value, kind: &str) -> Option<&'a Value> {
    list(&pod["status"]["conditions"]).iter().find(|c| c["type"] == kind)
}

/// Explains a pod's state and what keeps it from being ready.
pub fn explain(pod: &Value, evidence: &Evidence) -> Finding {
    let (spec, status) = (&pod["spec"], &pod["status"]);
    let ready = is_ready(pod);
    let state = match (pod["metadata"]["deletionTimestamp"].as_str(), text(&status["phase"]), ready)
    {
        (Some(since), _, _) => format!("is being deleted since {since}"),
        (_, phase, true) => format!("{phase}, ready"),
        (_, phase, false) => format!("{phase}, not ready"),
    };
    let on = match text(&spec["nodeName"]) {
        "" => String::new(),
        node => format!(" on node {node}"),
    };
    let mut finding = Finding::new(format!("{}: {state}{on}", shown(pod)));
    if let (Some(_), [first, ..]) =
        (pod["metadata"]["deletionTimestamp"].as_str(), list(&pod["metadata"]["finalizers"]))
    {
        finding.below.push(Finding::new(format!("finalizer {} blocks the deletion", text(first))));
    }
    let isolation = policy::isolation(pod, evidence);
    let isolation_count = isolation.len();
    finding.below.extend(isolation);
    if ready {
        return finding;
    }
    for field in ["reason", "message"] {
        if !text(&status[field]).is_empty() {
            finding.below.push(Finding::new(format!("{field}: {}", text(&status[field]))));
        }
    }
    if text(&spec["nodeName"]).is_empty() {
        finding.below.extend(scheduling(pod, evidence));
    } else {
        finding.below.extend(host(text(&spec["nodeName"]), evidence));
    }
    finding.below.extend(references(pod, evidence));
    finding.below.extend(claims(pod, evidence));
    finding.below.extend(containers(pod));
    finding.below.extend(gates(pod));
    finding.below.extend(warnings(pod, evidence));
    if finding.below.len() == isolation_count {
        finding.below.push(Finding::new("no problem found so far: it may still be starting"));
    }
    finding
}

/// Reports the scheduler's message, and why each node is unsuitable.
fn scheduling(pod: &Value, evidence: &Evidence) -> Vec<Finding> {
    let gates = list(&pod["spec"]["schedulingGates"]);
    if !gates.is_empty() {
        let names: Vec<&str> = gates.iter().map(|g| text(&g["name"])).collect();
        return vec![Finding::new(format!(
            "not scheduled: held by the scheduling gates {}",
            names.join(", ")
        ))];
    }
    let unschedulable = condition(pod, "PodScheduled").filter(|c| c["status"] == "False");
    let mut finding = match unschedulable {
        Some(c) => {
            Finding::new(format!("not scheduled ({}): {}", text(&c["reason"]), text(&c["message"])))
        }
        None => {
            let name = match text(&pod["spec"]["schedulerName"]) {
                "" => "default-scheduler",
                name => name,
            };
            Finding::new(format!(
                "not scheduled: {name} has not reported on it yet; is it running?"
            ))
        }
    };
    if evidence.nodes.is_empty() {
        finding.below.push(Finding::new("the cluster has no nodes"));
    }
    for n in &evidence.nodes {
        let mut reasons = node::unschedulable_reasons(n, pod, evidence.placed.as_deref());
        reasons.extend(claim::against(n, pod, evidence));
        let name = text(&n["metadata"]["name"]);
        finding.below.push(Finding::new(match reasons.is_empty() {
            true => format!("node {name}: no reason found to rule it out"),
            false => format!("node {name}: {}", reasons.join("; ")),
        }));
    }
    vec![finding]
}

/// Reports problems with the pod's node.
fn host(name: &str, evidence: &Evidence) -> Vec<Finding> {
    let Some(node) = evidence.nodes.iter().find(|n| n["metadata"]["name"] == name) else {
        return match evidence.nodes.is_empty() {
            true => Vec::new(),
            false => vec![Finding::new(format!("its node {name} does not exist any more"))],
        };
    };
    node::failing_conditions(node)
        .into_iter()
        .map(|c| Finding::new(format!("node {name}: {c}")))
        .collect()
}

/// Reports the missing ConfigMaps, Secrets and claims that the pod needs.
fn references(pod: &Value, evidence: &Evidence) -> Vec<Finding> {
    needs(pod)
        .into_iter()
        .filter(|need| evidence.missing.contains(need))
        .map(|(kind, name)| {
            Finding::new(format!("{kind}/{name}, which it refers to, does not exist"))
        })
        .collect()
}

/// The kind and name of every object that a pod needs in order to start.
pub fn needs(pod: &Value) -> Vec<(String, String)> {
    let spec = &pod["spec"];
    let mut found = Vec::new();
    let mut add = |kind: &str, name: &Value, holder: &Value| {
        let need = (kind.to_owned(), text(name).to_owned());
        if !need.1.is_empty() && holder["optional"] != true && !found.contains(&need) {
            found.push(need);
        }
    };
    let containers = || list(&spec["initContainers"]).iter().chain(list(&spec["containers"]));
    let mounts = || containers().flat_map(|c| list(&c["volumeMounts"]));
    for v in list(&spec["volumes"]).iter().filter(|v| mounts().any(|m| m["name"] == v["name"])) {
        add("configmap", &v["configMap"]["name"], &v["configMap"]);
        add("secret", &v["secret"]["secretName"], &v["secret"]);
        for source in list(&v["projected"]["sources"]) {
            add("configmap", &source["configMap"]["name"], &source["configMap"]);
            add("secret", &source["secret"]["name"], &source["secret"]);
        }
    }
    for claim in claims_of(pod) {
        add("persistentvolumeclaim", &claim.into(), &Value::Null);
    }
    for c in containers() {
        for from in list(&c["envFrom"]) {
            add("configmap", &from["configMapRef"]["name"], &from["configMapRef"]);
            add("secret", &from["secretRef"]["name"], &from["secretRef"]);
        }
        for e in list(&c["env"]) {
            let (map, secret) =
                (&e["valueFrom"]["configMapKeyRef"], &e["valueFrom"]["secretKeyRef"]);
            add("configmap", &map["name"], map);
            add("secret", &secret["name"], secret);
        }
    }
    add("serviceaccount", &spec["serviceAccountName"], &Value::Null);
    found
}

/// The names of the claims that a pod uses.
pub fn claims_of(pod: &Value) -> Vec<String> {
    let name = |volume: &Value| match text(&volume["persistentVolumeClaim"]["claimName"]) {
        "" if volume["ephemeral"].is_object() => {
            Some(format!("{}-{}", text(&pod["metadata"]["name"]), text(&volume["name"])))
        }
        "" => None,
        name => Some(name.to_owned()),
    };
    list(&pod["spec"]["volumes"]).iter().filter_map(name).collect()
}

fn claims(pod: &Value, evidence: &Evidence) -> Vec<Finding> {
    let used = claims_of(pod);
    let waits = |c: &&Value| {
        c["status"]["phase"] != "Bound" && used.iter().any(|name| c["metadata"]["name"] == **name)
    };
    evidence.claims.iter().filter(waits).map(|c| claim::explain(c, evidence)).collect()
}

fn containers(pod: &Value) -> Vec<Finding> {
    let status = &pod["status"];
    let init = list(&status["initContainerStatuses"])
        .iter()
        .map(|s| (s, "initContainers", "init container"));
    let own = list(&status["containerStatuses"]).iter().map(|s| (s, "containers", "container"));
    // Containers that wait for an init container have no useful status yet.
    let waiting_for_init = init
        .clone()
        .any(|(s, _, _)| s["state"]["terminated"]["exitCode"] != 0 && s["ready"] != true);
    let mut findings = Vec::new();
    for (s, field, word) in init.chain(own) {
        if s["ready"] == true
            || (s["state"]["terminated"]["exitCode"] == 0 && word.starts_with("init"))
        {
            continue;
        }
        if waiting_for_init && s["state"]["waiting"]["reason"] == "PodInitializing" {
            continue;
        }
        let spec = list(&pod["spec"][field]).iter().find(|c| c["name"] == s["name"]);
        findings.push(container(s, spec.unwrap_or(&Value::Null), word));
    }
    findings
}

fn container(status: &Value, spec: &Value, word: &str) -> Finding {
    let state = &status["state"];
    let head = format!("{word} {}", text(&status["name"]));
    let restarts = number(&status["restartCount"]);
    let mut finding = if state["waiting"].is_object() {
        let reason = match text(&state["waiting"]["reason"]) {
            "" => "waiting",
            reason => reason,
        };
        let message = text(&state["waiting"]["message"]);
        let colon = if message.is_empty() { "" } else { ": " };
        Finding::new(format!("{head}: {reason}{colon}{message}"))
    } else if state["terminated"].is_object() {
        Finding::new(format!("{head}: {}", ended(&state["terminated"])))
    } else {
        Finding::new(format!(
            "{head}: running since {}, not ready",
            text(&state["running"]["startedAt"])
        ))
    };
    if matches!(
        text(&state["waiting"]["reason"]),
        "ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" | "ErrImageNeverPull"
    ) {
        finding.below.push(Finding::new(format!("image {}", text(&spec["image"]))));
    }
    let last = &status["lastState"]["terminated"];
    if last.is_object() {
        finding.below.push(Finding::new(format!(
            "last state: {} (restarted {restarts} times)",
            ended(last)
        )));
    }
    if state["running"].is_object() {
        for (name, field) in [("startup", "startupProbe"), ("readiness", "readinessProbe")] {
            let p = &spec[field];
            if p.is_object() && !(field == "readinessProbe" && status["started"] == false) {
                let every = p["periodSeconds"].as_i64().unwrap_or(10);
                let timeout = p["timeoutSeconds"].as_i64().unwrap_or(1);
                finding.below.push(Finding::new(format!(
                    "{name} probe has not succeeded: {}, every {every}s, timeout {timeout}s",
                    probed(p)
                )));
            }
        }
    }
    finding
}

fn ended(t: &Value) -> String {
    let mut out = format!("terminated with exit code {}", number(&t["exitCode"]));
    if number(&t["signal"]) > 0 {
        out.push_str(&format!(" by signal {}", number(&t["signal"])));
    }
    for field in ["reason", "message"] {
        let detail = text(&t[field]).trim();
        if !detail.is_empty() && detail != "Error" {
            out.push_str(&format!(", {detail}"));
        }
    }
    out
}

fn probed(p: &Value) -> String {
    let plain = crate::describe::plain;
    if p["httpGet"].is_object() {
        return format!(
            "GET {} on port {}",
            text(&p["httpGet"]["path"]),
            plain(&p["httpGet"]["port"])
        );
    }
    if p["tcpSocket"].is_object() {
        return format!("connection to port {}", plain(&p["tcpSocket"]["port"]));
    }
    if p["grpc"].is_object() {
        return format!("gRPC on port {}", plain(&p["grpc"]["port"]));
    }
    let words: Vec<&str> = list(&p["exec"]["command"]).iter().map(text).collect();
    format!("command {:?}", words.join(" "))
}

/// Reports the readiness gates that are not met.
fn gates(pod: &Value) -> Vec<Finding> {
    let closed = |g: &&Value| {
        condition(pod, text(&g["conditionType"])).is_none_or(|c| c["status"] != "True")
    };
    let gates = list(&pod["spec"]["readinessGates"]).iter().filter(closed);
    gates
        .map(|g| Finding::new(format!("readiness gate {} is not True", text(&g["conditionType"]))))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn lines(pod: Value, evidence: &Evidence) -> String {
        explain(&pod, evidence).lines().join("\n")
    }

    #[test]
    fn unschedulable_pod_lists_reasons_per_node() {
        let pod = json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "p"},
            "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "2"}}}]},
            "status": {"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/1 nodes are available: 1 Insufficient cpu."}]}});
        let node = json!({"metadata": {"name": "n1"}, "status": {"allocatable": {"cpu": "1", "memory": "1Gi", "pods": "10"}}});
        let placed = json!({"spec": {"nodeName": "n1", "containers": [{"resources": {"requests": {"cpu": "300m"}}}]}});
        let evidence =
            Evidence { nodes: vec![node], placed: Some(vec![placed]), ..Default::default() };
        assert_eq!(
            lines(pod, &evidence),
            "pod/p: Pending, not ready\n└─ not scheduled (Unschedulable): 0/1 nodes are available: 1 \
             Insufficient cpu.\n   └─ node n1: cpu: requests 2, 700m of 1 are free"
        );
    }

    #[test]
    fn crash_loops_pull_errors_and_failing_probes_are_reported() {
        let pod = json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "p"},
            "spec": {"nodeName": "n", "volumes": [{"name": "v", "configMap": {"name": "conf"}},
                {"name": "unused", "secret": {"secretName": "tls"}}], "containers": [
                {"name": "a", "image": "no/such"}, {"name": "b", "volumeMounts": [{"name": "v"}]},
                {"name": "c", "readinessProbe": {"httpGet": {"path": "/ok", "port": 80}}}]},
            "status": {"phase": "Running", "containerStatuses": [
                {"name": "a", "ready": false, "state": {"waiting": {"reason": "ImagePullBackOff", "message": "not found"}}},
                {"name": "b", "ready": false, "restartCount": 4, "state": {"waiting": {"reason": "CrashLoopBackOff"}},
                    "lastState": {"terminated": {"exitCode": 137, "reason": "OOMKilled"}}},
                {"name": "c", "ready": false, "started": true, "state": {"running": {"startedAt": "T"}}}]}});
        let missing = vec![("configmap".into(), "conf".into()), ("secret".into(), "tls".into())];
        let evidence = Evidence { missing, ..Default::default() };
        assert_eq!(
            lines(pod, &evidence),
            "pod/p: Running, not ready on node n\n├─ configmap/conf, which it refers to, does not exist\n├─ \
             container a: ImagePullBackOff: not found\n│  └─ image no/such\n├─ container b: \
             CrashLoopBackOff\n│  └─ last state: terminated with exit code 137, OOMKilled (restarted 4 \
             times)\n└─ container c: running since T, not ready\n   └─ readiness probe has not \
             succeeded: GET /ok on port 80, every 10s, timeout 1s"
        );
    }
}
