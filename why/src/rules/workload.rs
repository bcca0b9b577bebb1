//! Explains Deployments, StatefulSets, DaemonSets, ReplicaSets and ReplicationControllers, and their rollouts.

use super::pods::pod;
use super::pods::references::suggestion;
use super::{creation, job, replicas, status};
use crate::cluster::Cluster;
use crate::finding::{Diagnosis, Finding, Severity};
use crate::nearest::nearest;
use crate::object::{condition_text, counted, joined, shown};
use crate::remedy::{Remedy, Workload};
use jiff::SignedDuration;
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{
    condition, controller, is_finished, is_ready, is_terminating, list, name, namespace, number,
    text,
};
use rkube_api::selector::LabelSelector;
use serde_json::{Value, json};

/// How long a controller may take to react to a new workload.
const CONTROLLER_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
/// How long a failed pod is reported after it has been replaced.
const FAILURE_REPORT_DURATION: SignedDuration = SignedDuration::from_hours(1);
const REVISION: &str = "deployment.kubernetes.io/revision";

/// The pods of a workload, by revision.
struct Pods<'a> {
    /// The object that creates the pods of the current revision.
    creator: Option<&'a Value>,
    current: Vec<&'a Value>,
    outdated: Vec<&'a Value>,
}

/// Examines a workload and its pods, without the Services and autoscalers that refer to it.
pub fn of_any_kind<'a>(cluster: &Cluster<'a>, object: &'a Value) -> Diagnosis {
    match Kind::of(object) {
        Some(kinds::JOB) => job::diagnose(cluster, object),
        Some(kinds::CRON_JOB) => job::diagnose_cron_job(cluster, object),
        _ => diagnose(cluster, object),
    }
}

pub fn diagnose<'a>(cluster: &Cluster<'a>, workload: &'a Value) -> Diagnosis {
    let mut diagnosis = Diagnosis::new(summary(workload));
    let Some(pods) = pods(cluster, workload) else {
        let failing =
            list(&workload["status"]["conditions"]).iter().filter(|c| status::is_failing(c));
        diagnosis.details.extend(failing.map(condition_text));
        return diagnosis;
    };
    let desired = desired(workload);
    let status = &workload["status"];
    let is_active = |pod: &&Value| !is_finished(pod) && !is_terminating(pod);
    let active = pods.current.iter().copied().filter(is_active).count();
    let ready = pods.current.iter().chain(&pods.outdated).filter(|pod| is_ready(pod)).count();
    let is_short = |count: usize| i64::try_from(count).is_ok_and(|count| count < desired);

    // A Deployment replaces its outdated pods, so their faults are already being fixed.
    let is_replaced = workload["kind"] == "Deployment" && workload["spec"]["paused"] != true;
    let outdated =
        pods.outdated.iter().filter(|pod| is_terminating(pod) || !is_replaced && !is_finished(pod));
    let (failed, examined): (Vec<&Value>, Vec<&Value>) = pods
        .current
        .iter()
        .chain(outdated)
        .partition(|pod| is_finished(pod) && !is_terminating(pod));
    let found = pod::diagnose_all(cluster, &examined);
    diagnosis.details.extend(found.details.iter().take(3).cloned());
    diagnosis.absorb(found);
    diagnosis.findings.extend(recent_failures(cluster, failed, !is_short(ready)));
    if let Some(creator) = pods.creator
        && is_short(active)
        && !is_terminating(workload)
    {
        diagnosis.absorb(creation::diagnose(cluster, creator));
    }
    stuck_stateful_set(workload, &pods, &mut diagnosis.findings);
    describe_impact(workload, &pods, &mut diagnosis);

    let is_observed =
        number(&status["observedGeneration"]) >= number(&workload["metadata"]["generation"]);
    let is_rolling = pods.outdated.iter().any(is_active) && !is_held(workload);
    diagnosis.in_progress |= is_short(ready) || is_rolling || !is_observed;
    if diagnosis.findings.is_empty() {
        diagnosis.findings.extend(without_pod_fault(cluster, workload, &pods));
    }
    diagnosis
}

fn desired(workload: &Value) -> i64 {
    match text(&workload["kind"]) {
        "DaemonSet" => number(&workload["status"]["desiredNumberScheduled"]),
        _ => workload["spec"]["replicas"].as_i64().unwrap_or(1),
    }
}

/// Whether outdated pods stay on request.
fn is_held(workload: &Value) -> bool {
    let strategy = &workload["spec"]["updateStrategy"];
    strategy["type"] == "OnDelete" || number(&strategy["rollingUpdate"]["partition"]) > 0
}

fn summary(workload: &Value) -> String {
    let desired = desired(workload);
    let count = |field: &str| number(&workload["status"][field]);
    match text(&workload["kind"]) {
        "Deployment" => format!(
            "{} of {desired} replicas available, {} up to date",
            count("availableReplicas"),
            count("updatedReplicas")
        ),
        "DaemonSet" => format!(
            "{} of {desired} nodes have a ready pod, {} up to date",
            count("numberReady"),
            count("updatedNumberScheduled")
        ),
        _ => format!(
            "{} of {desired} replicas ready, {} created",
            count("readyReplicas"),
            count("replicas")
        ),
    }
}

fn pods<'a>(cluster: &Cluster<'a>, workload: &'a Value) -> Option<Pods<'a>> {
    if workload["kind"] != "Deployment" {
        let revision = &workload["status"]["updateRevision"];
        let generation =
            &workload["metadata"]["annotations"]["deprecated.daemonset.template.generation"];
        let (current, outdated) =
            replicas::owned(cluster, workload)?.into_iter().partition(|pod| {
                let labels = &pod["metadata"]["labels"];
                let agrees = |label: &str, wanted: &Value| {
                    wanted.is_null() || labels[label].is_null() || labels[label] == *wanted
                };
                agrees("controller-revision-hash", revision)
                    && agrees("pod-template-generation", generation)
            });
        return Some(Pods { creator: Some(workload), current, outdated });
    }
    let selector = LabelSelector::from_value(&workload["spec"]["selector"]).ok()?;
    let sets = cluster.owned(kinds::REPLICA_SET, workload);
    let selected = replicas::select(cluster, namespace(workload), &selector);
    let sets = sets?;
    let mut selected = selected?;
    let is_of = |pod: &Value, set: &Value| {
        controller(pod).is_some_and(|owner| owner["uid"] == set["metadata"]["uid"])
    };
    selected.retain(|pod| sets.iter().any(|set| is_of(pod, set)));
    let revision =
        |set: &&Value| text(&set["metadata"]["annotations"][REVISION]).parse::<u64>().ok();
    let creator = sets.iter().copied().max_by_key(revision);
    let (current, outdated) =
        selected.into_iter().partition(|pod| creator.is_some_and(|set| is_of(pod, set)));
    Some(Pods { creator, current, outdated })
}

/// Explains the pods that a node has evicted or rejected recently, which stay after their replacement.
fn recent_failures<'a>(
    cluster: &Cluster<'a>,
    mut failed: Vec<&'a Value>,
    is_whole: bool,
) -> Vec<Finding> {
    failed.retain(|pod| {
        let ended =
            [&condition(pod, "Ready")["lastTransitionTime"], &pod["metadata"]["creationTimestamp"]];
        let is_recent = ended
            .into_iter()
            .any(|time| !time.is_null() && cluster.age(time) < FAILURE_REPORT_DURATION);
        is_recent && !matches!(text(&pod["status"]["reason"]), "" | "Terminated" | "NodeShutdown")
    });
    let findings = pod::diagnose_all(cluster, &failed).findings;
    findings.into_iter().map(|finding| finding.warning_if(is_whole)).collect()
}

/// A StatefulSet waits for a broken pod to become ready before it replaces the pod, even if the template has been fixed.
fn stuck_stateful_set(set: &Value, pods: &Pods, findings: &mut [Finding]) {
    if set["kind"] != "StatefulSet"
        || number(&set["spec"]["updateStrategy"]["rollingUpdate"]["partition"]) > 0
    {
        return;
    }
    for finding in
        findings.iter_mut().filter(|f| f.object == set.into() && f.severity == Severity::Error)
    {
        let is_affected = |pod: &&Value| {
            !is_ready(pod) && finding.affected.iter().any(|a| a.object.name == name(pod))
        };
        let stuck = Vec::from_iter(pods.outdated.iter().copied().filter(is_affected).map(name));
        if stuck.is_empty() {
            continue;
        }
        let cause = format!(
            "pod {} still has an earlier, broken revision, and is not replaced until it is ready",
            joined(&stuck)
        );
        let delete = Remedy::new("delete the pod, so that it is created from the current template")
            .run(namespace(set), "delete pod {}...", &stuck);
        let mut replacement = Finding::error("StatefulSetStuck", set, cause)
            .part(stuck.join(" "))
            .evidence(finding.cause.clone());
        replacement.affected = std::mem::take(&mut finding.affected);
        *finding = replacement.remedy(delete);
    }
}

/// Adds the workload's symptom to each finding, and the rollback if an earlier revision still works.
fn describe_impact(workload: &Value, pods: &Pods, diagnosis: &mut Diagnosis) {
    let serving = pods.outdated.iter().filter(|pod| is_ready(pod)).count();
    let is_stuck = serving > 0 && !pods.current.iter().any(|pod| is_ready(pod));
    let annotate = |finding: Finding| {
        if finding.object != workload.into() {
            return finding.affects(workload, &diagnosis.summary);
        }
        if !is_stuck || finding.severity != Severity::Error || finding.code == "StatefulSetStuck" {
            return finding;
        }
        let back = Remedy::new("return to the previous revision").run(
            namespace(workload),
            "rollout undo {}",
            &[&shown(workload)],
        );
        let state = format!(
            "the rollout is stuck; {} of an earlier revision still ready",
            counted(serving, "pod")
        );
        finding.evidence(state).remedy((workload["kind"] != "StatefulSet").then_some(back))
    };
    diagnosis.findings =
        std::mem::take(&mut diagnosis.findings).into_iter().map(annotate).collect();
}

/// Explains a workload none of whose pods has a fault.
fn without_pod_fault<'a>(
    cluster: &Cluster<'a>,
    workload: &'a Value,
    pods: &Pods,
) -> Option<Finding> {
    let within = namespace(workload);
    let target = shown(workload);
    let status = &workload["status"];
    let is_old = cluster.age(&workload["metadata"]["creationTimestamp"]) > CONTROLLER_TIMEOUT;
    if workload["spec"]["paused"] == true {
        let is_pending = number(&status["updatedReplicas"]) < desired(workload);
        let cause = if is_pending {
            "the rollout is paused, so the current template has not reached all pods"
        } else {
            "rollouts are paused, so a change of the template will have no effect"
        };
        let resume = Remedy::new("resume the rollout").run(within, "rollout resume {}", &[&target]);
        let finding = Finding::info("RolloutPaused", workload, cause).remedy(resume);
        return Some(Finding {
            severity: if is_pending { Severity::Warning } else { Severity::Info },
            ..finding
        });
    }
    if is_old
        && status["observedGeneration"].is_null()
        && pods.current.is_empty()
        && desired(workload) > 0
    {
        let check =
            Remedy::new("check that the controllers run").run("", "get --raw /readyz?verbose", &[]);
        let cause =
            "nothing has been created for it yet, because its controller has not processed it";
        return Some(Finding::error("ControllerInactive", workload, cause).remedy(check));
    }
    if desired(workload) == 0 && workload["kind"] == "DaemonSet" {
        return (!status["observedGeneration"].is_null()).then(|| no_node(cluster, workload));
    }
    if desired(workload) == 0
        && controller(workload).is_none_or(|owner| owner["kind"] != "Deployment")
    {
        let scale = Remedy::new("scale it up").run(within, "scale {} --replicas=1", &[&target]);
        return Some(
            Finding::info("ScaledToZero", workload, "it is scaled to zero replicas").remedy(scale),
        );
    }
    let progress = condition(workload, "Progressing");
    let is_complete = number(&status["updatedReplicas"]).min(number(&status["availableReplicas"]))
        >= desired(workload);
    (status::is_failing(progress) && !is_complete).then(|| {
        let restart =
            Remedy::new("start the rollout again").run(within, "rollout restart {}", &[&target]);
        Finding::error(
            "RolloutStalled",
            workload,
            "the rollout has exceeded its progress deadline, for a reason that no rule recognizes",
        )
        .evidence(condition_text(progress))
        .all_evidence(status::recent_warnings(cluster, workload))
        .remedy(restart)
    })
}

fn no_node<'a>(cluster: &Cluster<'a>, set: &'a Value) -> Finding {
    let workload = Workload::of(cluster, set);
    let selector =
        Vec::from_iter(workload.pod_spec()["nodeSelector"].as_object().into_iter().flatten());
    let pair = |(key, value): (&String, &Value)| format!("{key}={}", text(value));
    let nodes = cluster.metadata(kinds::NODE, "").unwrap_or_default();
    let labels = nodes.iter().filter_map(|node| node["metadata"]["labels"].as_object()).flatten();
    let labels = Vec::from_iter(labels);
    let misspelled =
        selector.iter().filter(|wanted| !labels.contains(wanted)).find_map(|(key, value)| {
            let values =
                labels.iter().filter(|(other, _)| other == key).map(|(_, value)| text(value));
            let keys =
                labels.iter().filter(|(_, other)| other == value).map(|(key, _)| key.as_str());
            let by_value = nearest(text(value), values).map(|value| (key.as_str(), value));
            Some((key.as_str(), by_value.or_else(|| Some((nearest(key, keys)?, text(value))))?))
        });
    let wanted = (!selector.is_empty())
        .then(|| format!("node selector: {}", joined(selector.iter().copied().map(pair))));
    let Some((old, (key, value))) = misspelled else {
        let remedy =
            workload.edit("label the nodes, or change the node selector, affinity or tolerations");
        return Finding::info("NoEligibleNode", set, "no node is eligible for its pods")
            .all_evidence(wanted)
            .remedy(remedy);
    };
    let mut patch = json!({"nodeSelector": {old: null}});
    patch["nodeSelector"][key] = value.into();
    let label = format!("{key}={value}");
    Finding::warning(
        "NoEligibleNode",
        set,
        format!("no node matches its node selector{}", suggestion(Some(&label))),
    )
    .all_evidence(wanted)
    .remedy(workload.patch_spec(format!("select {label}"), patch))
}
