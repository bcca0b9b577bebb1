//! Decides when to sync an autoscaler, and how to scale given what a sync has read.

use super::history::History;
use super::limit::{Bounds, limit};
use super::metric::{MetricError, Reading, TargetState, propose};
use super::status::{ABLE_TO_SCALE, Draft, SCALED_TO_ZERO, SCALING_ACTIVE, SCALING_LIMITED};
use super::target::Target;
use super::usage::Tolerance;
use crate::common::{after, namespace};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec, MetricStatus,
};
use rkube_api::selector::LabelSelector;
use rkube_runtime::{ObjectKey, Plan, Pod, Reconcile};
use serde_json::Value;
use std::{sync::Arc, time::Duration};

/// How often each autoscaler is synced.
const SYNC_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Clone, Debug)]
pub struct View {
    pub autoscaler: Arc<HorizontalPodAutoscaler>,
    /// Whether this leader has synced it before.
    pub is_known: bool,
}

/// Read the scale and the metrics, then call [`decide`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Evaluate;

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    RecordEvent {
        warning: bool,
        reason: &'static str,
        message: String,
    },
    /// Apply this merge patch to the status.
    PatchStatus(Value),
}

fn warn(reason: &'static str, message: String) -> Action {
    Action::RecordEvent { warning: true, reason, message }
}

#[derive(Clone, Copy, Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Evaluate;

    /// If a former leader has just scaled the target, waits one interval before the next step.
    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Evaluate> {
        let mut plan = Plan::none();
        let status = view.autoscaler.status.as_ref();
        let scaled = status.and_then(|status| status.last_scale_time.as_ref()).map(|at| at.0);
        let period = SignedDuration::try_from(SYNC_INTERVAL).unwrap_or_default();
        let due = scaled.filter(|at| *at <= now && !view.is_known).map(|at| after(at, period));
        match due.filter(|due| *due > now) {
            Some(due) => plan.recheck_at(due, now),
            None => {
                plan.push(Evaluate);
                plan.recheck(SYNC_INTERVAL);
            }
        }
        plan
    }
}

/// What one sync has read.
#[derive(Clone, Debug)]
pub struct Observation {
    pub autoscaler: Arc<HorizontalPodAutoscaler>,
    pub target: Target,
    /// The target's pods.
    pub pods: Vec<Arc<Pod>>,
    /// The autoscalers that select these pods, if there is more than one.
    pub competitors: Vec<ObjectKey>,
    /// The reading of each metric in the spec.
    pub readings: Vec<Result<Reading, String>>,
}

/// The outcome of a sync: first the actions, then the change of scale.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Decision {
    pub actions: Vec<Action>,
    /// The scale to write; [`Rescale::done`] then returns the actions that report the result.
    pub rescale: Option<Rescale>,
}

/// A change of the target's scale.
#[derive(Clone, Debug, PartialEq)]
pub struct Rescale {
    /// The target's current `spec.replicas`.
    pub from: i32,
    /// The new `spec.replicas`.
    pub to: i32,
    why: String,
    /// Whether this scales to zero, from where only the autoscaler will scale the target up again.
    scales_to_zero: bool,
    status: Draft,
}

/// The actions for a target whose scale cannot be read.
pub fn without_scale(
    autoscaler: &HorizontalPodAutoscaler,
    why: &str,
    now: Timestamp,
) -> Vec<Action> {
    let mut status = Draft::new(autoscaler, now);
    let message = format!("the HPA controller was unable to get the target's current scale: {why}");
    status.set(ABLE_TO_SCALE, false, ("FailedGetScale", &message));
    let event = warn("FailedGetScale", why.into());
    [event].into_iter().chain(status.patch().map(Action::PatchStatus)).collect()
}

/// What determines the replica count.
#[derive(Debug, PartialEq)]
pub(super) enum By {
    /// Nothing: scaling is disabled because the target has zero replicas.
    Disabled,
    /// `minReplicas` or `maxReplicas`, which the current count violates.
    Bound(i32, &'static str),
    Metrics,
}

/// What determines the replica count of a target with `current` replicas.
pub(super) fn decided_by(autoscaler: &HorizontalPodAutoscaler, current: i32) -> By {
    let spec = &autoscaler.spec;
    let least = min_replicas(&autoscaler.spec);
    if current == 0 {
        let emptied = Draft::new(autoscaler, Timestamp::MIN).is(SCALED_TO_ZERO);
        return if emptied && (least != 0 || can_scale_from_zero(spec)) {
            By::Metrics
        } else {
            By::Disabled
        };
    }
    if current > spec.max_replicas {
        By::Bound(spec.max_replicas, "Current number of replicas above Spec.MaxReplicas")
    } else if current < least {
        By::Bound(least, BELOW_MIN_MESSAGE)
    } else {
        By::Metrics
    }
}

const BELOW_MIN_MESSAGE: &str = "Current number of replicas below Spec.MinReplicas";

fn min_replicas(spec: &HorizontalPodAutoscalerSpec) -> i32 {
    spec.min_replicas.unwrap_or(1)
}

/// Whether the spec has an object or external metric, which exists even without pods.
fn can_scale_from_zero(spec: &HorizontalPodAutoscalerSpec) -> bool {
    spec.metrics.iter().flatten().any(|m| m.object.is_some() || m.external.is_some())
}

/// Computes the outcome of a sync and records the recommendation in `history`.
pub fn decide(seen: &Observation, history: &mut History, now: Timestamp) -> Decision {
    let current = seen.target.wanted;
    let mut status = Draft::new(&seen.autoscaler, now);
    let able = "the HPA controller was able to get the target's current scale";
    status.set(ABLE_TO_SCALE, true, ("SucceededGetScale", able));
    if current > 0 && status.is(SCALED_TO_ZERO) {
        status.set_scaled_to_zero(false);
    }
    let mut actions = Vec::new();
    let mut metrics = Vec::new();
    let (to, why) = match decided_by(&seen.autoscaler, current) {
        By::Disabled => {
            let why = "scaling is disabled since the replica count of the target is zero";
            status.set(SCALING_ACTIVE, false, ("ScalingDisabled", why));
            (current, String::new())
        }
        By::Bound(bound, why) => (bound, why.to_owned()),
        By::Metrics => match measure(seen, &mut status, &mut metrics, &mut actions, now) {
            Ok((wanted, metric)) => limited(seen, (wanted, &metric), &mut status, history, now),
            Err(why) => {
                status.observe(current, metrics);
                actions.extend(status.patch().map(Action::PatchStatus));
                actions.push(warn("FailedComputeMetricsReplicas", why));
                return Decision { actions, rescale: None };
            }
        },
    };
    status.observe(current, metrics);
    if to == current {
        status.desire(current);
        actions.extend(status.patch().map(Action::PatchStatus));
        return Decision { actions, rescale: None };
    }
    let spec = &seen.autoscaler.spec;
    let empties = to == 0 && min_replicas(spec) == 0 && can_scale_from_zero(spec);
    if empties {
        status.set_scaled_to_zero(true);
    }
    Decision {
        actions,
        rescale: Some(Rescale { from: current, to, why, scales_to_zero: empties, status }),
    }
}

/// Returns the highest proposal and its metric. Failed metrics are reported as events, and prevent scaling down.
fn measure(
    seen: &Observation,
    status: &mut Draft,
    metrics: &mut Vec<MetricStatus>,
    actions: &mut Vec<Action>,
    now: Timestamp,
) -> Result<(i32, String), String> {
    check_selector(seen, status, actions)?;
    let around = TargetState {
        namespace: namespace(&seen.autoscaler.metadata),
        pods: &seen.pods,
        wanted: seen.target.wanted,
        present: seen.target.present,
        tolerance: Tolerance::of(seen.autoscaler.spec.behavior.as_ref()),
        now,
    };
    let specs = seen.autoscaler.spec.metrics.as_deref().unwrap_or_default();
    let mut most: Option<(i32, String)> = None;
    let mut errors = Vec::new();
    for (spec, reading) in specs.iter().zip(&seen.readings) {
        match propose(spec, reading.as_ref(), around) {
            Ok(found) => {
                if most.as_ref().is_none_or(|(replicas, _)| found.replicas > *replicas) {
                    most = Some((found.replicas, found.metric));
                }
                metrics.push(found.status);
            }
            Err(error) => {
                actions.push(warn(error.reason, error.message.clone()));
                errors.push(error);
                // Keep an empty entry, since clients match metrics by index.
                metrics.push(MetricStatus::default());
            }
        }
    }
    let safe = most.filter(|most| errors.is_empty() || most.0 >= seen.target.wanted);
    safe.ok_or_else(|| invalid(&errors, specs.len(), status)).inspect(|(_, metric)| {
        let what = "the HPA was able to successfully calculate a replica count from";
        status.set(SCALING_ACTIVE, true, ("ValidMetricFound", &format!("{what} {metric}")));
    })
}

/// Sets the condition and returns the message for too many failed metrics, using the first failure.
fn invalid(errors: &[MetricError], all: usize, status: &mut Draft) -> String {
    let Some(first) = errors.first() else { return "no metrics are specified".into() };
    let message = format!("the HPA was unable to compute the replica count: {}", first.message);
    status.set(SCALING_ACTIVE, false, (first.reason, &message));
    let count = format!("{} invalid out of {all}", errors.len());
    let first = format!("{}{}", first.prefix, first.message);
    format!("invalid metrics ({count}), first error is: {first}")
}

/// The target must have a valid selector, and no other autoscaler may select its pods.
fn check_selector(
    seen: &Observation,
    status: &mut Draft,
    actions: &mut Vec<Action>,
) -> Result<(), String> {
    let selector = &seen.target.selector;
    if selector.is_empty() {
        let message = "the HPA target's scale is missing a selector";
        status.set(SCALING_ACTIVE, false, ("InvalidSelector", message));
        actions.push(warn("SelectorRequired", "selector is required".into()));
        return Err("selector is required".into());
    }
    let (reason, message) = if let Err(error) = LabelSelector::parse(selector) {
        let what = "couldn't convert selector into a corresponding internal selector object";
        ("InvalidSelector", format!("{what}: {}", error.0))
    } else if let [one, other, ..] = seen.competitors.as_slice() {
        let who = format!("controlled by more than one HPA (e.g. [{one} {other}])");
        ("AmbiguousSelector", format!("pods by selector {selector} are {who}"))
    } else {
        return Ok(());
    };
    status.set(SCALING_ACTIVE, false, (reason, &message));
    actions.push(warn(reason, message.clone()));
    Err(message)
}

/// Applies bounds, windows and policies to a metric's proposal; returns the replica count and the reason.
fn limited(
    seen: &Observation,
    (wanted, metric): (i32, &str),
    status: &mut Draft,
    history: &mut History,
    now: Timestamp,
) -> (i32, String) {
    let spec = &seen.autoscaler.spec;
    let current = seen.target.wanted;
    let bounds = Bounds { current, min: min_replicas(spec), max: spec.max_replicas };
    let left = limit(spec.behavior.as_ref(), bounds, wanted, history, now);
    history.recommend(wanted, now);
    status.set(ABLE_TO_SCALE, true, left.stabilized);
    status.set(SCALING_LIMITED, left.limited.0, left.limited.1);
    let why = match wanted.cmp(&current) {
        std::cmp::Ordering::Greater => format!("{metric} above target"),
        std::cmp::Ordering::Less => "All metrics below target".into(),
        std::cmp::Ordering::Equal => String::new(),
    };
    // A target at zero is scaled up once `minReplicas` no longer allows zero.
    if current == 0 && left.replicas < bounds.min {
        return (bounds.min, if why.is_empty() { BELOW_MIN_MESSAGE.into() } else { why });
    }
    (left.replicas, why)
}

impl Rescale {
    /// The status to write before the scale. If the leader crashed between scaling to zero and recording that, the next
    /// leader would consider scaling disabled and never scale the target up.
    pub fn announcement(&self) -> Option<Value> {
        self.scales_to_zero.then(|| self.status.conditions())
    }

    /// The actions that report the result of writing the scale.
    pub fn done(self, result: Result<(), String>) -> Vec<Action> {
        let Rescale { to, why, scales_to_zero: empties, mut status, .. } = self;
        let event = match result {
            Ok(()) => {
                let message =
                    format!("the HPA controller was able to update the target scale to {to}");
                status.set(ABLE_TO_SCALE, true, ("SucceededRescale", &message));
                status.set_scaled_to_zero(empties);
                status.desire(to);
                status.scaled();
                let message = format!("New size: {to}; reason: {why}");
                Action::RecordEvent { warning: false, reason: "SuccessfulRescale", message }
            }
            Err(error) => {
                let message =
                    format!("the HPA controller was unable to update the target scale: {error}");
                status.set(ABLE_TO_SCALE, false, ("FailedUpdateScale", &message));
                warn("FailedRescale", format!("New size: {to}; reason: {why}; error: {error}"))
            }
        };
        [event].into_iter().chain(status.patch().map(Action::PatchStatus)).collect()
    }
}
