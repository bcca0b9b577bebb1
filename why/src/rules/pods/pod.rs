//! Explains a pod: decides which stage of its life fails, and folds symptoms under their causes.

use super::case::{Case, Container};
use super::{access, container, crash, hosts, limits, logs, references, resize};
use crate::cluster::Cluster;
use crate::finding::{Diagnosis, Finding, Severity};
use crate::object::{ObjectRef, condition_text, duration_text, event_text, joined, time};
use crate::remedy::{Remedy, Workload};
use crate::rules::network::{clients, policy};
use crate::rules::replicas::signature;
use crate::rules::{node, scheduling, status};
use jiff::{SignedDuration, Timestamp};
use rkube_api::extensions::kept::Rest;
use rkube_api::kinds;
use rkube_api::object::{condition, is_ready, is_terminating, list, name, namespace, number, text};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// How long a pod may be unready without a visible cause.
const START_TIMEOUT: SignedDuration = SignedDuration::from_mins(5);
/// How long a gate may stay closed.
const GATE_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
/// How long a pod may outlast its grace period.
const TERMINATION_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
/// The longest delay between two restarts of a container, with some time for its run.
const MAX_RESTART_SECONDS: i64 = 330;

/// The findings that only describe how a container fails, and that a denial or an unresolved name explains.
const SYMPTOMS: [&str; 5] = [
    "ContainerCrashed",
    "ContainerExits",
    "FrequentRestarts",
    "InitContainerWaits",
    "ProbeFailing",
];

/// Examines pods. Of the replicas that are in the same state, only the oldest is examined.
pub fn diagnose_all<'a>(cluster: &Cluster<'a>, pods: &[&'a Value]) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    let Some(first) = pods.first() else { return diagnosis };
    let denied = access::pods_with_hidden_faults(cluster, namespace(first));
    let mut groups = BTreeMap::<String, Vec<&Value>>::new();
    for pod in pods {
        groups.entry(signature(pod, &denied)).or_default().push(pod);
    }
    for group in groups.into_values() {
        let oldest = group.iter().min_by_key(|pod| text(&pod["metadata"]["creationTimestamp"]));
        let Some(oldest) = oldest else { continue };
        let found = diagnose(cluster, oldest);
        if found.in_progress && found.findings.is_empty() {
            let notes = found.details.iter().map(|line| format!("pod/{}: {line}", name(oldest)));
            diagnosis.details.extend(notes);
        }
        diagnosis.in_progress |= found.in_progress;
        if found.findings.is_empty() {
            continue;
        }
        let listed = BTreeSet::from_iter(group.iter().copied().map(ObjectRef::from));
        let affected = Vec::from_iter(listed.iter().flat_map(|pod| cluster.represented_by(pod)));
        for finding in found.findings {
            let affect = |finding: Finding, pod: &ObjectRef| finding.affects(pod, "");
            diagnosis.findings.push(affected.iter().fold(finding, affect));
        }
    }
    diagnosis
}

/// Examines one pod.
pub fn diagnose<'a>(cluster: &Cluster<'a>, pod: &'a Value) -> Diagnosis {
    let mut diagnosis = Diagnosis::new(summary(pod));
    let is_idle = Rest::of_pod(pod).is_some_and(Rest::is_idle);
    if (is_idle || pod["status"]["phase"] == "Succeeded") && !is_terminating(pod) {
        return diagnosis;
    }
    let case =
        Case { cluster, pod, workload: Workload::of(cluster, pod), events: cluster.events(pod) };
    let on_lost_node = node::of_pod(cluster, pod);
    if !on_lost_node.is_empty() {
        diagnosis.findings = crate::rules::storage::standby::of_claims(cluster, pod);
        diagnosis.findings.extend(on_lost_node);
    } else if is_terminating(pod) {
        diagnosis.in_progress = true;
        diagnosis.findings.extend(terminating(&case));
    } else if let Some(finding) = stopped_by_node(&case) {
        diagnosis.findings.push(finding);
    } else if text(&pod["spec"]["nodeName"]).is_empty() {
        unscheduled(&case, &mut diagnosis);
    } else {
        scheduled(&case, &mut diagnosis);
        isolated(&case, &mut diagnosis);
        diagnosis.findings.extend(resize::of_pod(pod));
        diagnosis.findings.extend(limits::exhausted(&case));
    }
    diagnosis.findings.extend(crate::rules::status::failing_updates(cluster, pod, &case.events));
    if !cluster.is_loading() {
        logs::redact(cluster, namespace(pod), &pod["spec"], &mut diagnosis.findings);
    }
    let began = began(&case);
    let complete =
        |finding: Finding| Finding { since: finding.since.or(began), ..finding }.affects(pod, "");
    diagnosis.findings = diagnosis.findings.into_iter().map(complete).collect();
    diagnosis
}

fn summary(pod: &Value) -> String {
    let rest = Rest::of_pod(pod).map_or("", Rest::as_str);
    let state = match (pod["metadata"]["deletionTimestamp"].as_str(), text(&pod["status"]["phase"]))
    {
        (Some(_), _) => "Terminating".into(),
        (_, phase @ ("Succeeded" | "Failed")) => phase.into(),
        _ if !rest.is_empty() => rest.into(),
        (_, phase) if is_ready(pod) => format!("{phase}, ready"),
        (_, phase) => format!("{phase}, not ready"),
    };
    match text(&pod["spec"]["nodeName"]) {
        "" => state,
        node => format!("{state} on node {node}"),
    }
}

/// When the pod's trouble began: at its creation, unless it has been ready for a long time.
fn began(case: &Case) -> Option<Timestamp> {
    let restarts =
        Container::all(case.pod).map(|container| container.restarts()).max().unwrap_or(0);
    let has_run = Container::all(case.pod).any(|container| !container.state("running").is_null());
    let is_old = case.age().as_secs() > (restarts + 1).saturating_mul(MAX_RESTART_SECONDS);
    let changed = time(&condition(case.pod, "Ready")["lastTransitionTime"]);
    let created = time(&case.pod["metadata"]["creationTimestamp"]);
    let may_have_been_ready = is_old && (has_run || restarts > 0);
    if may_have_been_ready { changed.or(created) } else { created }
}

fn unscheduled(case: &Case, diagnosis: &mut Diagnosis) {
    let gates = list(&case.pod["spec"]["schedulingGates"]);
    if !gates.is_empty() {
        let held = format!(
            "held by the scheduling gates {}",
            joined(gates.iter().map(|g| text(&g["name"])))
        );
        if case.age() < GATE_TIMEOUT {
            diagnosis.in_progress = true;
            return diagnosis.details.push(held);
        }
        let open = Remedy::new("start the controller that removes the gates, or remove them")
            .patch(case.pod, &json!([{"op": "remove", "path": "/spec/schedulingGates"}]));
        let finding =
            Finding::warning("SchedulingGated", &case.workload, format!("the pod is {held}"));
        return diagnosis.findings.push(finding.remedy(open));
    }
    diagnosis.findings.extend(references::missing(case, &[]));
    if diagnosis.findings.is_empty() {
        diagnosis.absorb(scheduling::of_pod(case.cluster, case.pod));
    }
    if diagnosis.findings.is_empty() {
        unrecognized(case, diagnosis);
    }
}

/// Adds what the pod's NetworkPolicies block. Blocked DNS explains a container that fails to resolve a name.
fn isolated(case: &Case, diagnosis: &mut Diagnosis) {
    let Diagnosis { details, findings, .. } = policy::of_pod(case.cluster, case.pod);
    let is_cause =
        |finding: &Finding| finding.code == "PolicyBlocksDns" && hosts::has_failed_lookup(case);
    let (causes, others): (Vec<_>, Vec<_>) = findings.into_iter().partition(is_cause);
    let causes = causes.into_iter().map(|cause| Finding { severity: Severity::Error, ..cause });
    fold(&mut diagnosis.findings, causes.collect());
    diagnosis.findings.extend(others);
    diagnosis.details.extend(details);
}

fn scheduled(case: &Case, diagnosis: &mut Diagnosis) {
    let pod = case.pod;
    container::diagnose_all(case, diagnosis);
    let mut causes = access::denials(case);
    causes.extend(hosts::unknown(case));
    // Many variables are never used, so a port counts only if the pod fails.
    if diagnosis.findings.iter().any(|finding| SYMPTOMS.contains(&finding.code.as_str())) {
        causes.extend(clients::wrong_ports(case.cluster, pod));
    }
    fold(&mut diagnosis.findings, causes);
    if is_ready(pod) || !diagnosis.findings.is_empty() {
        return;
    }
    match closed_gate(case) {
        Some(finding) => diagnosis.findings.push(finding),
        None => unrecognized(case, diagnosis),
    }
}

/// Adds causes. The first one that is an error replaces the symptoms, and takes over their log.
fn fold(findings: &mut Vec<Finding>, mut causes: Vec<Finding>) {
    if let Some(cause) = causes.iter_mut().find(|cause| cause.severity == Severity::Error) {
        for symptom in findings.extract_if(.., |finding| SYMPTOMS.contains(&finding.code.as_str()))
        {
            cause.evidence.push(symptom.cause);
            cause.log = symptom.log.or(cause.log.take());
        }
    }
    findings.extend(causes);
}

fn closed_gate(case: &Case) -> Option<Finding> {
    let ready = condition(case.pod, "ContainersReady");
    if ready["status"] != "True" || case.cluster.age(&ready["lastTransitionTime"]) < GATE_TIMEOUT {
        return None;
    }
    let mut gates =
        list(&case.pod["spec"]["readinessGates"]).iter().map(|g| text(&g["conditionType"]));
    let gate = gates.find(|gate| condition(case.pod, gate)["status"] != "True")?;
    let state = match condition(case.pod, gate) {
        Value::Null => "no controller has set the condition".into(),
        condition => condition_text(condition),
    };
    let others = list(&case.workload.pod_spec()["readinessGates"]).iter();
    let others = Vec::from_iter(others.filter(|other| other["conditionType"] != gate));
    let action = "start the controller that sets the condition, or remove the gate";
    let cause = format!("the containers are ready, but readiness gate {gate} is not True");
    let finding = Finding::error("ReadinessGateClosed", &case.workload, cause).evidence(state);
    Some(finding.remedy(case.workload.patch_spec(action, json!({"readinessGates": others}))))
}

/// Handles an unready pod in which no rule found a fault.
fn unrecognized(case: &Case, diagnosis: &mut Diagnosis) {
    let pod = case.pod;
    let status = &case.pod["status"];
    let unready = case.cluster.age(&condition(pod, "Ready")["lastTransitionTime"]);
    let unready = if unready.is_zero() { case.age() } else { unready };
    let warnings = status::recent_warnings(case.cluster, pod);
    if status["phase"] != "Failed" && (unready < START_TIMEOUT || diagnosis.in_progress) {
        diagnosis.in_progress = true;
        if diagnosis.details.is_empty() {
            diagnosis.details.extend(warnings.into_iter().filter(|line| !line.contains("probe")));
        }
        return;
    }
    let cause = match text(&status["phase"]) {
        "Failed" => "the pod has failed for a reason that no rule recognizes".into(),
        _ => format!(
            "the pod has not been ready for {}, for a reason that no rule recognizes",
            duration_text(unready)
        ),
    };
    let conditions = list(&status["conditions"]).iter().filter(|c| c["status"] != "True");
    let finding = Finding::error("PodNotReady", &case.workload, cause)
        .evidence(text(&status["message"]))
        .all_evidence(conditions.take(1).map(condition_text).chain(warnings));
    diagnosis.findings.push(finding.remedy(status::inspect(pod)));
}

/// The server of one of a pod's NFS volumes.
fn nfs_server(case: &Case) -> Option<String> {
    let cluster = case.cluster;
    let of_claim = |volume: &Value| {
        let claim = volume["persistentVolumeClaim"]["claimName"].as_str()?;
        let claim =
            cluster.quietly(|| cluster.get(kinds::CLAIM, case.namespace(), claim)).found()?;
        let bound = claim["spec"]["volumeName"].as_str()?;
        let bound = cluster.quietly(|| cluster.get(kinds::VOLUME, "", bound)).found()?;
        bound["spec"]["nfs"]["server"].as_str()
    };
    let mut volumes = list(&case.pod["spec"]["volumes"]).iter();
    let server =
        volumes.find_map(|volume| volume["nfs"]["server"].as_str().or_else(|| of_claim(volume)));
    server.map(Into::into)
}

fn terminating(case: &Case) -> Option<Finding> {
    let cluster = case.cluster;
    let pod = case.pod;
    // The timestamp is the end of the grace period.
    let overdue = cluster.age(&pod["metadata"]["deletionTimestamp"]);
    if let Some(finding) = status::stuck_deletion(cluster, pod) {
        return Some(finding);
    }
    if overdue < TERMINATION_TIMEOUT {
        return None;
    }
    let node = text(&pod["spec"]["nodeName"]);
    let cause = format!(
        "node {node} has not confirmed the termination, {} after the grace period",
        duration_text(overdue)
    );
    let event = case.event(&["FailedKillPod", "FailedUnmount", "FailedPreStopHook"]);
    let nfs = nfs_server(case).map(|server| {
        Remedy::new(format!(
            "check that the NFS server {server} responds: a process that waits for it cannot exit, and its volume \
             cannot be unmounted"
        ))
    });
    let force = Remedy::new(
        "repair the node; if the pod's processes have certainly stopped, force the deletion",
    )
    .run(case.namespace(), "delete pod {} --force --grace-period=0", &[name(pod)]);
    Some(
        Finding::error("PodStuckTerminating", pod, cause)
            .remedy(nfs)
            .all_evidence(event.map(event_text))
            .remedy(force),
    )
}

/// Explains a pod that its kubelet has evicted, rejected or stopped.
fn stopped_by_node(case: &Case) -> Option<Finding> {
    let status = &case.pod["status"];
    let workload = &case.workload;
    if status["phase"] != "Failed" {
        return None;
    }
    let reason = status["reason"].as_str()?;
    let message = text(&status["message"]);
    let node = text(&case.pod["spec"]["nodeName"]);
    let finding = match reason {
        "Evicted" => evicted(case, message),
        "DeadlineExceeded" => {
            let seconds = number(&case.pod["spec"]["activeDeadlineSeconds"]);
            let cause = format!("the pod ran longer than its activeDeadlineSeconds of {seconds}");
            let patch = json!({"activeDeadlineSeconds": seconds.saturating_mul(4)});
            Finding::error("DeadlineExceeded", workload, cause)
                .remedy(workload.patch_spec("raise the deadline", patch))
        }
        _ => Finding::error(
            "PodRejected",
            workload,
            format!("node {node} stopped or rejected the pod: {reason}"),
        )
        .evidence(message)
        .remedy(
            workload.edit("change what the message names, or let the scheduler choose the node"),
        ),
    };
    Some(finding)
}

fn evicted(case: &Case, message: &str) -> Finding {
    let workload = &case.workload;
    let spec = &case.pod["spec"];
    let volume =
        list(&spec["volumes"]).iter().find(|v| message.contains(&format!("volume {}", v["name"])));
    let limited = Container::all(case.pod).filter(|c| !c.limit("ephemeral-storage").is_null());
    let container = limited.max_by_key(|c| message.contains(&format!("Container {} ", c.name())));
    let (cause, remedy) = if let Some(volume) = volume {
        let name = text(&volume["name"]);
        let cause = format!(
            "the pod was evicted because it wrote more to volume {name} than its sizeLimit"
        );
        (cause, crash::raise_size_limit(workload, volume))
    } else if let Some(container) = container
        && message.contains("exceed")
    {
        let limit = crash::scaled(container.limit("ephemeral-storage"), 4);
        let patch = json!({"resources": {"limits": {"ephemeral-storage": limit}}});
        let action =
            format!("write less to the container's files and logs, or raise the limit to {limit}");
        let cause = "the pod was evicted because it exceeded its ephemeral storage limit".into();
        (cause, workload.patch_container(action, container.name(), patch))
    } else {
        let cause = format!(
            "the pod was evicted because node {} ran short of a resource",
            text(&spec["nodeName"])
        );
        (
            cause,
            workload.edit(
                "free the resource on the node, or request as much of it as the containers use",
            ),
        )
    };
    Finding::error("PodEvicted", workload, cause).evidence(message).remedy(remedy)
}
