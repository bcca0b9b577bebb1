//! Computes the replica count that one metric proposes.

use super::pods::{Counted, requests};
use super::usage::{Goal, Tolerance, whole};
use crate::common::{is_ready, phase};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricStatus, ExternalMetricSource, ExternalMetricStatus, MetricIdentifier,
    MetricSpec, MetricStatus, MetricTarget, MetricValueStatus, ObjectMetricSource,
    ObjectMetricStatus, PodsMetricSource, PodsMetricStatus, ResourceMetricStatus,
};
use k8s_openapi::apimachinery::pkg::{
    api::resource, apis::meta::v1::LabelSelector, apis::meta::v1::LabelSelectorRequirement,
};
use rkube_api::quantity::{Format, Quantity};
use rkube_runtime::Pod;
use std::{collections::BTreeMap, sync::Arc};

/// A metric sample of one pod.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    /// The value, in thousandths.
    pub milli: i64,
    pub at: Timestamp,
    /// The interval that the sample covers.
    pub window: SignedDuration,
}

/// A response of a metrics API.
#[derive(Clone, Debug, PartialEq)]
pub enum Reading {
    /// One sample per pod.
    Pods(BTreeMap<String, Sample>),
    /// An object or external metric, in thousandths.
    Total(i64),
}

/// The state of the target against which a metric is evaluated.
#[derive(Clone, Copy, Debug)]
pub(super) struct TargetState<'a> {
    pub namespace: &'a str,
    pub pods: &'a [Arc<Pod>],
    /// The target's `spec.replicas`.
    pub wanted: i32,
    /// The target's `status.replicas`.
    pub present: i32,
    pub tolerance: Tolerance,
    pub now: Timestamp,
}

/// A proposed replica count, with the metric's description and current value.
#[derive(Debug)]
pub(super) struct Proposal {
    pub replicas: i32,
    pub metric: String,
    pub status: MetricStatus,
}

/// Why a metric yields no proposal.
#[derive(Debug)]
pub(super) struct MetricError {
    pub reason: &'static str,
    pub message: String,
    /// The prefix of the message in the summary of all metrics.
    pub prefix: String,
}

type ReadingResult<'a> = Result<&'a Reading, &'a String>;
type ProposalResult = Result<(i32, MetricValueStatus, String), String>;

/// Computes a metric's proposal.
pub(super) fn propose(
    metric: &MetricSpec,
    reading: ReadingResult<'_>,
    around: TargetState<'_>,
) -> Result<Proposal, MetricError> {
    let found = if let Some(r) = &metric.resource {
        resource(&r.name, None, &r.target, reading, around)
    } else if let Some(r) = &metric.container_resource {
        resource(&r.name, Some(&r.container), &r.target, reading, around)
    } else if let Some(source) = &metric.pods {
        of_pods(source, reading, around)
    } else if let Some(source) = &metric.object {
        of_object(source, reading, around)
    } else if let Some(source) = &metric.external {
        external(source, reading, around)
    } else {
        Err(format!("unknown metric source type {:?}", metric.type_))
    };
    match found {
        Ok((replicas, current, name)) => {
            Ok(Proposal { replicas, metric: name, status: status(metric, &current) })
        }
        Err(message) => {
            let (reason, prefix) = failure_reason(metric);
            Err(MetricError { reason, message, prefix })
        }
    }
}

/// Wraps the current value in the status field for the metric's type.
fn status(metric: &MetricSpec, current: &MetricValueStatus) -> MetricStatus {
    let current = || current.clone();
    MetricStatus {
        type_: metric.type_.clone(),
        resource: metric
            .resource
            .as_ref()
            .map(|r| ResourceMetricStatus { current: current(), name: r.name.clone() }),
        container_resource: metric.container_resource.as_ref().map(|r| {
            let container = r.container.clone();
            let name = r.name.clone();
            ContainerResourceMetricStatus { container, current: current(), name }
        }),
        pods: metric
            .pods
            .as_ref()
            .map(|p| PodsMetricStatus { current: current(), metric: p.metric.clone() }),
        object: metric.object.as_ref().map(|o| {
            let described_object = o.described_object.clone();
            let metric = o.metric.clone();
            ObjectMetricStatus { current: current(), described_object, metric }
        }),
        external: metric
            .external
            .as_ref()
            .map(|e| ExternalMetricStatus { current: current(), metric: e.metric.clone() }),
    }
}

/// The reason for a metric's failure, and the prefix for the summary of all metrics.
fn failure_reason(metric: &MetricSpec) -> (&'static str, String) {
    if let Some(r) = &metric.resource {
        let prefix = format!("failed to get {} resource metric value: ", r.name);
        ("FailedGetResourceMetric", prefix)
    } else if let Some(r) = &metric.container_resource {
        let prefix = format!("failed to get {} container metric value: ", r.container);
        ("FailedGetContainerResourceMetric", prefix)
    } else if metric.pods.is_some() {
        ("FailedGetPodsMetric", "failed to get pods metric value: ".into())
    } else if let Some(o) = &metric.object {
        let each = match o.target.type_.as_str() {
            "AverageValue" => format!("failed to get {} object metric: ", o.metric.name),
            _ => String::new(),
        };
        ("FailedGetObjectMetric", format!("failed to get object metric value: {each}"))
    } else if let Some(e) = &metric.external {
        let name = &e.metric.name;
        let each = match e.target.average_value {
            Some(_) => format!("{name} external metric"),
            None => format!("external metric {name}"),
        };
        let prefix = format!("failed to get {name} external metric value: failed to get {each}: ");
        ("FailedGetExternalMetric", prefix)
    } else {
        ("InvalidMetricSourceType", String::new())
    }
}

fn samples<'a>(reading: ReadingResult<'a>) -> Result<&'a BTreeMap<String, Sample>, String> {
    match reading.map_err(String::clone)? {
        Reading::Pods(samples) => Ok(samples),
        Reading::Total(_) => Err("expected a per-pod metric, got a single value".into()),
    }
}

fn total(reading: ReadingResult<'_>) -> Result<i64, String> {
    match reading.map_err(String::clone)? {
        Reading::Total(total) => Ok(*total),
        Reading::Pods(_) => Err("expected a single value, got a per-pod metric".into()),
    }
}

fn resource(
    name: &str,
    container: Option<&str>,
    target: &MetricTarget,
    reading: ReadingResult<'_>,
    around: TargetState<'_>,
) -> ProposalResult {
    let what = if target.average_value.is_some() { "usage" } else { "utilization" };
    let failed = |why| format!("failed to get {name} {what}: {why}");
    let unread = |why| failed(format!("unable to get metrics for resource {name}: {why}"));
    let samples = samples(reading).map_err(unread)?;
    let counted = Counted::new(around.pods, samples, name == "cpu", around.now).map_err(failed)?;
    let (goal, metric) = match (&target.average_value, target.average_utilization) {
        (Some(average), _) => (Goal::Average(milli(average)), format!("{name} resource")),
        (None, Some(percent)) => {
            let requests = requests(around.pods, container, name).map_err(failed)?;
            let of = if container.is_some() { "container resource" } else { "resource" };
            let metric = format!("{name} {of} utilization (percentage of request)");
            (Goal::Utilization { percent, requests }, metric)
        }
        (None, None) => {
            return Err(
                "invalid resource metric source: neither an average utilization target nor \
                        an average value (usage) target was set"
                    .into(),
            );
        }
    };
    let found = counted.replicas(&goal, around.wanted, around.tolerance);
    let (replicas, usage) = found.map_err(failed)?;
    let format = if name == "memory" { Format::BinarySi } else { Format::DecimalSi };
    let current = MetricValueStatus {
        average_utilization: usage.percent,
        average_value: Some(quantity(usage.average, format)),
        value: None,
    };
    Ok((replicas, current, metric))
}

fn of_pods(
    source: &PodsMetricSource,
    reading: ReadingResult<'_>,
    around: TargetState<'_>,
) -> ProposalResult {
    let name = &source.metric.name;
    let samples = samples(reading).map_err(|why| format!("unable to get metric {name}: {why}"))?;
    let counted = Counted::new(around.pods, samples, false, around.now)?;
    let goal = Goal::Average(source.target.average_value.as_ref().map_or(0, milli));
    let (replicas, usage) = counted.replicas(&goal, around.wanted, around.tolerance)?;
    Ok((replicas, average(usage.average), format!("pods metric {name}")))
}

fn of_object(
    source: &ObjectMetricSource,
    reading: ReadingResult<'_>,
    around: TargetState<'_>,
) -> ProposalResult {
    let name = &source.metric.name;
    let object = &source.described_object;
    // The odd argument order is upstream's, so that searches for the message match.
    let unread = |why| {
        let place = format!("{} on {} {}", object.kind, around.namespace, object.name);
        format!("unable to get metric {name}: {place}/{why}")
    };
    let total = total(reading).map_err(unread)?;
    match (&source.target.value, &source.target.average_value) {
        (Some(target), _) if source.target.type_ == "Value" => {
            let replicas = by_value(total, milli(target), around)?;
            Ok((replicas, value(total), format!("{} metric {name}", object.kind)))
        }
        (_, Some(target)) if source.target.type_ == "AverageValue" => {
            let (replicas, current) = by_average(total, milli(target), around);
            Ok((replicas, current, identified(&source.metric)))
        }
        _ => {
            Err("invalid object metric source: neither a value target nor an average value target \
                  was set"
                .into())
        }
    }
}

fn external(
    source: &ExternalMetricSource,
    reading: ReadingResult<'_>,
    around: TargetState<'_>,
) -> ProposalResult {
    let name = &source.metric.name;
    let selector = format_selector(source.metric.selector.as_ref());
    let unread = |why| {
        format!("unable to get external metric {}/{name}/{selector}: {why}", around.namespace)
    };
    let total = total(reading).map_err(unread)?;
    let metric = identified(&source.metric);
    match (&source.target.average_value, &source.target.value) {
        (Some(target), _) => {
            let (replicas, current) = by_average(total, milli(target), around);
            Ok((replicas, current, metric))
        }
        (None, Some(target)) => Ok((by_value(total, milli(target), around)?, value(total), metric)),
        (None, None) => {
            Err("invalid external metric source: neither a value target nor an average \
                             value target was set"
                .into())
        }
    }
}

/// The ready pods multiplied by the usage ratio; when scaled to zero, the ratio itself.
fn by_value(total: i64, target: i64, around: TargetState<'_>) -> Result<i32, String> {
    let ratio = total as f64 / target as f64;
    if around.wanted == 0 {
        return Ok(whole(ratio));
    }
    if around.tolerance.covers(ratio) {
        return Ok(around.wanted);
    }
    if around.pods.is_empty() {
        return Err("unable to calculate ready pods: no pods returned by selector while \
                    calculating replica count"
            .into());
    }
    let ready = around.pods.iter().filter(|pod| phase(pod) == "Running" && is_ready(pod)).count();
    Ok(whole(ratio * ready as f64))
}

/// The replicas needed to bring the per-pod average to the target.
fn by_average(total: i64, target: i64, around: TargetState<'_>) -> (i32, MetricValueStatus) {
    let needed = total as f64 / target as f64;
    let is_covered = around.tolerance.covers(needed / f64::from(around.present));
    let share = (total as f64 / f64::from(around.present.max(1))).ceil() as i64;
    (if is_covered { around.present } else { whole(needed) }, average(share))
}

fn milli(quantity: &resource::Quantity) -> i64 {
    Quantity::parse(&quantity.0).map_or(0, |quantity| quantity.as_milli())
}

fn quantity(milli: i64, format: Format) -> resource::Quantity {
    resource::Quantity(Quantity::from_milli(milli).with_format(format).to_string())
}

fn average(milli: i64) -> MetricValueStatus {
    let average_value = Some(quantity(milli, Format::DecimalSi));
    MetricValueStatus { average_value, ..MetricValueStatus::default() }
}

fn value(milli: i64) -> MetricValueStatus {
    let value = Some(quantity(milli, Format::DecimalSi));
    MetricValueStatus { value, ..MetricValueStatus::default() }
}

fn identified(metric: &MetricIdentifier) -> String {
    format!("external metric {}({})", metric.name, format_selector(metric.selector.as_ref()))
}

/// Formats a selector as upstream's messages do.
fn format_selector(selector: Option<&LabelSelector>) -> String {
    let Some(selector) = selector else { return "nil".into() };
    let labels = selector.match_labels.iter().flatten();
    let labels: String = labels.map(|(key, value)| format!("{key}: {value},")).collect();
    let requirement = |r: &LabelSelectorRequirement| {
        let values = r.values.as_deref().unwrap_or_default().join(" ");
        let key = &r.key;
        let operator = &r.operator;
        format!("LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{values}],}},")
    };
    let expressions: String =
        selector.match_expressions.iter().flatten().map(requirement).collect();
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{labels}}},\
         MatchExpressions:[]LabelSelectorRequirement{{{expressions}}},}}"
    )
}
