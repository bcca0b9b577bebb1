//! Why a HorizontalPodAutoscaler does not scale its target.

use crate::cluster::{Cluster, Read};
use crate::object::{condition_text, counted, joined, shown, time};
use crate::remedy::Workload;
use crate::rules::capacity::patch_resources;
use crate::rules::quota::initial_amount;
use crate::{Diagnosis, Finding, Remedy, Severity};
use jiff::SignedDuration;
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{
    condition, is_finished, is_ready, is_sidecar, is_terminating, list, name, namespace, number,
    text,
};
use rkube_api::selector::LabelSelector;
use serde_json::{Value, json};

/// How long the first metrics of a new pod may take.
const METRICS_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);
const SCALABLE: [Kind; 4] =
    [kinds::DEPLOYMENT, kinds::STATEFUL_SET, kinds::REPLICA_SET, kinds::REPLICATION_CONTROLLER];

/// The faults of the autoscalers that target a workload, or are meant to.
pub fn of_workload<'a>(cluster: &Cluster<'a>, workload: &'a Value) -> Vec<Finding> {
    if cluster.is_survey() || !SCALABLE.iter().any(|kind| workload["kind"] == kind.name) {
        return Vec::new();
    }
    let all = cluster.list(kinds::AUTOSCALER, namespace(workload)).unwrap_or_default().iter();
    let own = all.filter(|autoscaler| {
        let target = &autoscaler["spec"]["scaleTargetRef"];
        let is_target = target["kind"] == workload["kind"] && target["name"] == name(workload);
        is_target
            || (is_missing(cluster, autoscaler)
                && meant(cluster, autoscaler).is_some_and(|meant| shown(meant) == shown(workload)))
    });
    let findings = own.flat_map(|autoscaler| diagnose(cluster, autoscaler).findings);
    findings.filter(|finding| finding.severity != Severity::Info).collect()
}

fn target<'a>(cluster: &Cluster<'a>, autoscaler: &Value) -> Read<&'a Value> {
    let target = &autoscaler["spec"]["scaleTargetRef"];
    let kind = Kind::find(text(&target["apiVersion"]), text(&target["kind"]));
    kind.map_or(Read::Unknown, |kind| {
        cluster.get(kind, namespace(autoscaler), text(&target["name"]))
    })
}

fn is_missing(cluster: &Cluster<'_>, autoscaler: &Value) -> bool {
    match target(cluster, autoscaler) {
        Read::Unknown => condition(autoscaler, "AbleToScale")["reason"] == "FailedGetScale",
        read => read.is_absent(),
    }
}

/// The workload that a reference to a missing one most likely means. It may be of another kind.
fn meant<'a>(cluster: &Cluster<'a>, autoscaler: &Value) -> Option<&'a Value> {
    let wanted = text(&autoscaler["spec"]["scaleTargetRef"]["name"]);
    let lists = [kinds::DEPLOYMENT, kinds::STATEFUL_SET]
        .map(|kind| cluster.list(kind, namespace(autoscaler)));
    let all = || lists.into_iter().flatten().flatten();
    let named = |wanted: &str| all().find(|workload| name(workload) == wanted);
    named(wanted).or_else(|| named(crate::nearest::nearest(wanted, all().map(name))?))
}

pub fn diagnose<'a>(cluster: &Cluster<'a>, autoscaler: &'a Value) -> Diagnosis {
    let spec = &autoscaler["spec"];
    let status = &autoscaler["status"];
    let min = spec["minReplicas"].as_i64().unwrap_or(1);
    let max = number(&spec["maxReplicas"]);
    let replicas = counted(number(&status["currentReplicas"]), "replica");
    let mut diagnosis = Diagnosis::new(format!("{replicas}, between {min} and {max}"));
    let target = target(cluster, autoscaler).found();
    let pods = target.and_then(|target| {
        super::replicas::select(
            cluster,
            namespace(target),
            &LabelSelector::from_value(&target["spec"]["selector"]).ok()?,
        )
    });
    let mut pods = pods.unwrap_or_default();
    pods.retain(|pod| !is_finished(pod) && !is_terminating(pod));
    let [able, active, limited] =
        ["AbleToScale", "ScalingActive", "ScalingLimited"].map(|kind| condition(autoscaler, kind));
    let newest = pods.iter().copied().max_by_key(|pod| text(&pod["metadata"]["creationTimestamp"]));
    let finding = if is_missing(cluster, autoscaler) {
        Some(missing_target(cluster, autoscaler, able))
    } else if let Some(finding) = target
        .zip(newest)
        .and_then(|(target, pod)| missing_requests(cluster, autoscaler, target, pod))
    {
        Some(finding.all_evidence(
            text(&active["message"]).contains("missing request").then(|| condition_text(active)),
        ))
    } else if active["reason"] == "ScalingDisabled" {
        let remedy = Remedy::new("scale the target to one replica or more");
        Some(
            Finding::info(
                "AutoscalerIdle",
                autoscaler,
                "it is idle, because its target is scaled to zero",
            )
            .remedy(remedy),
        )
    } else if active["status"] == "False" {
        // Only pods that have been ready for a while have metrics. Their own faults are reported for the workload.
        let has_settled = |pod: &&Value| {
            is_ready(pod)
                && cluster.age(&condition(pod, "Ready")["lastTransitionTime"]) >= METRICS_TIMEOUT
        };
        let is_of_pods = text(&active["reason"]).ends_with("ResourceMetric");
        diagnosis.in_progress = is_of_pods && target.is_some() && !pods.iter().any(has_settled);
        (!diagnosis.in_progress).then(|| inactive(autoscaler, active))
    } else if limited["status"] == "True" && limited["reason"] == "TooManyReplicas" && min < max {
        let cause = format!("it needs more than its maximum of {}", counted(max, "replica"));
        let patch = json!({"spec": {"maxReplicas": max.saturating_mul(2)}});
        let finding = Finding::warning("AutoscalerAtMaximum", autoscaler, cause)
            .all_evidence(utilization(autoscaler));
        Some(
            finding
                .since(time(&limited["lastTransitionTime"]))
                .remedy(Remedy::new("raise the maximum").patch(autoscaler, &patch)),
        )
    } else {
        None
    };
    diagnosis.findings.extend(finding);
    diagnosis
}

fn missing_target<'a>(cluster: &Cluster<'a>, autoscaler: &'a Value, able: &Value) -> Finding {
    let reference = &autoscaler["spec"]["scaleTargetRef"];
    let [version, kind, wanted] =
        ["apiVersion", "kind", "name"].map(|field| text(&reference[field]));
    let remedy = match meant(cluster, autoscaler) {
        Some(meant) => {
            let reference = json!({"apiVersion": meant["apiVersion"], "kind": meant["kind"], "name": name(meant)});
            let action = format!("scale the nearest existing workload, {}", shown(meant));
            Remedy::new(action).patch(autoscaler, &json!({"spec": {"scaleTargetRef": reference}}))
        }
        None => Remedy::new("correct scaleTargetRef, or delete the autoscaler").run(
            namespace(autoscaler),
            "edit {}",
            &[&shown(autoscaler)],
        ),
    };
    let is_absent = target(cluster, autoscaler).is_absent();
    let cause = if is_absent {
        format!("its target {}/{wanted} does not exist", kind.to_lowercase())
    } else {
        format!("it cannot read the scale of its target, {kind} {wanted} of {version}")
    };
    let finding = Finding::error("ScaleTargetNotFound", autoscaler, cause);
    finding.all_evidence((!is_absent).then(|| condition_text(able))).remedy(remedy)
}

/// Reports the containers without a request for a resource whose utilization is the target.
fn missing_requests<'a>(
    cluster: &Cluster<'a>,
    autoscaler: &Value,
    target: &'a Value,
    pod: &Value,
) -> Option<Finding> {
    let spec = &pod["spec"];
    let sidecars = list(&spec["initContainers"]).iter().filter(|container| is_sidecar(container));
    list(&autoscaler["spec"]["metrics"]).iter().find_map(|metric| {
        let source = metric.get("resource").or(metric.get("containerResource"))?;
        let resource = text(&source["name"]);
        let only = &source["container"];
        let has_request = |holder: &Value| !holder["resources"]["requests"][resource].is_null();
        let counts = |container: &&Value| if only.is_null() { !has_request(spec) } else { container["name"] == *only };
        let lacking = list(&spec["containers"]).iter().chain(sidecars.clone()).filter(counts).filter(|c| !has_request(c));
        let lacking = Vec::from_iter(lacking.map(|container| text(&container["name"])));
        if source["target"]["type"] != "Utilization" || lacking.is_empty() {
            return None;
        }
        let workload = Workload::of(cluster, target);
        let amount = initial_amount("requests", resource);
        let patch = patch_resources(workload.pod_spec(), |container| if lacking.contains(&text(&container["name"])) {
            json!({"requests": {resource: amount}})
        } else {
            Value::Null
        });
        let action = format!("request the {resource} that a pod uses under normal load, for example {amount}");
        let remedy = patch.map_or_else(|| workload.edit(&action), |patch| workload.patch_spec(&action, patch));
        let cause = format!(
            "it cannot compute the {resource} utilization, because container {} of {} has no {resource} request",
            joined(&lacking),
            shown(target)
        );
        Some(Finding::error("AutoscalerWithoutRequests", autoscaler, cause).remedy(remedy))
    })
}

fn inactive(autoscaler: &Value, active: &Value) -> Finding {
    let action = match text(&active["reason"]) {
        "AmbiguousSelector" => "delete all but one of the autoscalers of these pods",
        "FailedGetResourceMetric" | "FailedGetContainerResourceMetric" => {
            "check the container name, and that `rkubectl top pods` works"
        }
        "FailedGetExternalMetric" => {
            "install an adapter that serves the metric in external.metrics.k8s.io, or remove the metric"
        }
        "FailedGetPodsMetric" | "FailedGetObjectMetric" => {
            "install an adapter that serves the metric in custom.metrics.k8s.io, or remove the metric"
        }
        _ => "correct what the condition names",
    };
    Finding::error(
        "AutoscalerInactive",
        autoscaler,
        "it does not scale, because it cannot compute the number of replicas",
    )
    .evidence(condition_text(active))
    .since(time(&active["lastTransitionTime"]))
    .remedy(Remedy::new(action))
}

fn utilization(autoscaler: &Value) -> impl Iterator<Item = String> {
    let pairs = list(&autoscaler["spec"]["metrics"])
        .iter()
        .zip(list(&autoscaler["status"]["currentMetrics"]));
    pairs.filter_map(|(wanted, current)| {
        let target = wanted["resource"]["target"]["averageUtilization"].as_i64()?;
        let now = current["resource"]["current"]["averageUtilization"].as_i64()?;
        Some(format!(
            "{} is at {now}% of the request, and the target is {target}%",
            text(&wanted["resource"]["name"])
        ))
    })
}
