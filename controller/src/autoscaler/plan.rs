//! When to look at an autoscaler, and what follows from what is found.

use super::history::History;
use super::limit::{Bounds, limit};
use super::metric::{Around, Fault, Reading, propose};
use super::status::{ABLE, ACTIVE, Draft, EMPTIED, LIMITED};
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

/// How often each autoscaler is looked at.
const PERIOD: Duration = Duration::from_secs(15);

/// An autoscaler.
#[derive(Clone, Debug)]
pub struct View {
    /// As it is in the cache.
    pub autoscaler: Arc<HorizontalPodAutoscaler>,
    /// Whether this leader has looked at it before.
    pub is_known: bool,
}

/// Read scale and metrics, and [`decide`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Look;

/// What can be done about an autoscaler.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Record an event.
    Tell {
        /// Whether something is wrong.
        warning: bool,
        /// In one word.
        reason: &'static str,
        /// For people.
        message: String,
    },
    /// Merge this into the status.
    PatchStatus(Value),
}

fn warn(reason: &'static str, message: String) -> Action {
    Action::Tell { warning: true, reason, message }
}

/// The rule.
#[derive(Clone, Copy, Debug)]
pub struct Rule;

impl Reconcile for Rule {
    type View = View;
    type Action = Look;

    /// What a former leader has just scaled gets its time before the next step.
    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Look> {
        let mut plan = Plan::none();
        let status = view.autoscaler.status.as_ref();
        let scaled = status.and_then(|status| status.last_scale_time.as_ref()).map(|at| at.0);
        let period = SignedDuration::try_from(PERIOD).unwrap_or_default();
        let due = scaled.filter(|at| *at <= now && !view.is_known).map(|at| after(at, period));
        match due.filter(|due| *due > now) {
            Some(due) => plan.recheck_at(due, now),
            None => {
                plan.push(Look);
                plan.recheck(PERIOD);
            }
        }
        plan
    }
}

/// What was found at one look.
#[derive(Clone, Debug)]
pub struct Seen {
    /// The autoscaler.
    pub autoscaler: Arc<HorizontalPodAutoscaler>,
    /// Its target.
    pub target: Target,
    /// The target's pods.
    pub pods: Vec<Arc<Pod>>,
    /// The autoscalers of these pods, if there are several.
    pub rivals: Vec<ObjectKey>,
    /// What each metric of the spec says.
    pub readings: Vec<Result<Reading, String>>,
}

/// What follows from a look: first the actions, then the change of scale.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Decision {
    /// In order.
    pub actions: Vec<Action>,
    /// To be written, and then to be told of as [`Rescale::done`] says.
    pub rescale: Option<Rescale>,
}

/// A change of the target's scale.
#[derive(Clone, Debug, PartialEq)]
pub struct Rescale {
    /// The number of pods that the target wants now.
    pub from: i32,
    /// The number that it is to want.
    pub to: i32,
    why: String,
    /// Whether only the autoscaler will be able to wake the target again.
    empties: bool,
    status: Draft,
}

/// What to do if the target's scale can't be read.
pub fn without_scale(
    autoscaler: &HorizontalPodAutoscaler,
    why: &str,
    now: Timestamp,
) -> Vec<Action> {
    let mut status = Draft::new(autoscaler, now);
    let message = format!("the HPA controller was unable to get the target's current scale: {why}");
    status.set(ABLE, false, ("FailedGetScale", &message));
    let told = warn("FailedGetScale", why.into());
    [told].into_iter().chain(status.patch().map(Action::PatchStatus)).collect()
}

/// What decides the number of pods.
#[derive(Debug, PartialEq)]
pub(super) enum By {
    /// Nothing: the target is switched off.
    Nobody,
    /// A bound, which the number has to keep first.
    Bound(i32, &'static str),
    /// What is measured.
    Metrics,
}

/// What decides the number of pods for a target that wants `current` of them.
pub(super) fn decided_by(autoscaler: &HorizontalPodAutoscaler, current: i32) -> By {
    let (spec, least) = (&autoscaler.spec, least(&autoscaler.spec));
    if current == 0 {
        let emptied = Draft::new(autoscaler, Timestamp::MIN).is(EMPTIED);
        return if emptied && (least != 0 || can_wake(spec)) { By::Metrics } else { By::Nobody };
    }
    if current > spec.max_replicas {
        By::Bound(spec.max_replicas, "Current number of replicas above Spec.MaxReplicas")
    } else if current < least {
        By::Bound(least, BELOW)
    } else {
        By::Metrics
    }
}

const BELOW: &str = "Current number of replicas below Spec.MinReplicas";

fn least(spec: &HorizontalPodAutoscalerSpec) -> i32 {
    spec.min_replicas.unwrap_or(1)
}

/// Whether something is measured that is there without pods too.
fn can_wake(spec: &HorizontalPodAutoscalerSpec) -> bool {
    spec.metrics.iter().flatten().any(|m| m.object.is_some() || m.external.is_some())
}

/// What follows from a look. The recommendation is remembered.
pub fn decide(seen: &Seen, history: &mut History, now: Timestamp) -> Decision {
    let (current, mut status) = (seen.target.wanted, Draft::new(&seen.autoscaler, now));
    let able = "the HPA controller was able to get the target's current scale";
    status.set(ABLE, true, ("SucceededGetScale", able));
    if current > 0 && status.is(EMPTIED) {
        status.emptied(false);
    }
    let (mut actions, mut metrics) = (Vec::new(), Vec::new());
    let (to, why) = match decided_by(&seen.autoscaler, current) {
        By::Nobody => {
            let why = "scaling is disabled since the replica count of the target is zero";
            status.set(ACTIVE, false, ("ScalingDisabled", why));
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
    let empties = to == 0 && least(spec) == 0 && can_wake(spec);
    if empties {
        status.emptied(true);
    }
    Decision { actions, rescale: Some(Rescale { from: current, to, why, empties, status }) }
}

/// The most pods that a metric asks for, and which. Metrics that can't be read are told; as long as there
/// are any, nothing is scaled down.
fn measure(
    seen: &Seen,
    status: &mut Draft,
    metrics: &mut Vec<MetricStatus>,
    actions: &mut Vec<Action>,
    now: Timestamp,
) -> Result<(i32, String), String> {
    check_selector(seen, status, actions)?;
    let around = Around {
        namespace: namespace(&seen.autoscaler.metadata),
        pods: &seen.pods,
        wanted: seen.target.wanted,
        present: seen.target.present,
        tolerance: Tolerance::of(seen.autoscaler.spec.behavior.as_ref()),
        now,
    };
    let specs = seen.autoscaler.spec.metrics.as_deref().unwrap_or_default();
    let (mut most, mut faults): (Option<(i32, String)>, _) = (None, Vec::new());
    for (spec, reading) in specs.iter().zip(&seen.readings) {
        match propose(spec, reading.as_ref(), around) {
            Ok(found) => {
                if most.as_ref().is_none_or(|(replicas, _)| found.replicas > *replicas) {
                    most = Some((found.replicas, found.metric));
                }
                metrics.push(found.status);
            }
            Err(fault) => {
                actions.push(warn(fault.reason, fault.message.clone()));
                faults.push(fault);
                // Its place stays empty, since readers match metrics by their place.
                metrics.push(MetricStatus::default());
            }
        }
    }
    let safe = most.filter(|most| faults.is_empty() || most.0 >= seen.target.wanted);
    safe.ok_or_else(|| invalid(&faults, specs.len(), status)).inspect(|(_, metric)| {
        let what = "the HPA was able to successfully calculate a replica count from";
        status.set(ACTIVE, true, ("ValidMetricFound", &format!("{what} {metric}")));
    })
}

/// What is told if too few metrics can be read: the first failure stands for all.
fn invalid(faults: &[Fault], all: usize, status: &mut Draft) -> String {
    let Some(first) = faults.first() else { return "no metrics are specified".into() };
    let message = format!("the HPA was unable to compute the replica count: {}", first.message);
    status.set(ACTIVE, false, (first.reason, &message));
    let count = format!("{} invalid out of {all}", faults.len());
    let first = format!("{}{}", first.prefix, first.message);
    format!("invalid metrics ({count}), first error is: {first}")
}

/// The target has to say which pods are its own, and nobody else may scale them.
fn check_selector(
    seen: &Seen,
    status: &mut Draft,
    actions: &mut Vec<Action>,
) -> Result<(), String> {
    let selector = &seen.target.selector;
    if selector.is_empty() {
        let message = "the HPA target's scale is missing a selector";
        status.set(ACTIVE, false, ("InvalidSelector", message));
        actions.push(warn("SelectorRequired", "selector is required".into()));
        return Err("selector is required".into());
    }
    let (reason, message) = if let Err(error) = LabelSelector::parse(selector) {
        let what = "couldn't convert selector into a corresponding internal selector object";
        ("InvalidSelector", format!("{what}: {}", error.0))
    } else if let [one, other, ..] = seen.rivals.as_slice() {
        let who = format!("controlled by more than one HPA (e.g. [{one} {other}])");
        ("AmbiguousSelector", format!("pods by selector {selector} are {who}"))
    } else {
        return Ok(());
    };
    status.set(ACTIVE, false, (reason, &message));
    actions.push(warn(reason, message.clone()));
    Err(message)
}

/// What bounds, windows and policies leave of what a metric asks for, and why it is scaled to that.
fn limited(
    seen: &Seen,
    (wanted, metric): (i32, &str),
    status: &mut Draft,
    history: &mut History,
    now: Timestamp,
) -> (i32, String) {
    let (spec, current) = (&seen.autoscaler.spec, seen.target.wanted);
    let bounds = Bounds { current, least: least(spec), most: spec.max_replicas };
    let left = limit(spec.behavior.as_ref(), bounds, wanted, history, now);
    history.recommend(wanted, now);
    status.set(ABLE, true, left.stabilized);
    status.set(LIMITED, left.limited.0, left.limited.1);
    let why = match wanted.cmp(&current) {
        std::cmp::Ordering::Greater => format!("{metric} above target"),
        std::cmp::Ordering::Less => "All metrics below target".into(),
        std::cmp::Ordering::Equal => String::new(),
    };
    // A target that was emptied wakes up when its autoscaler no longer allows that.
    if current == 0 && left.replicas < bounds.least {
        return (bounds.least, if why.is_empty() { BELOW.into() } else { why });
    }
    (left.replicas, why)
}

impl Rescale {
    /// What must stand in the status before the scale is written. Were the leader to die between emptying
    /// the target and saying so, the next would take it for switched off, and never wake it.
    pub fn announcement(&self) -> Option<Value> {
        self.empties.then(|| self.status.conditions())
    }

    /// What to do once the scale is written, or is not.
    pub fn done(self, result: Result<(), String>) -> Vec<Action> {
        let Rescale { to, why, empties, mut status, .. } = self;
        let told = match result {
            Ok(()) => {
                let message =
                    format!("the HPA controller was able to update the target scale to {to}");
                status.set(ABLE, true, ("SucceededRescale", &message));
                status.emptied(empties);
                status.desire(to);
                status.scaled();
                let message = format!("New size: {to}; reason: {why}");
                Action::Tell { warning: false, reason: "SuccessfulRescale", message }
            }
            Err(error) => {
                let message =
                    format!("the HPA controller was unable to update the target scale: {error}");
                status.set(ABLE, false, ("FailedUpdateScale", &message));
                warn("FailedRescale", format!("New size: {to}; reason: {why}; error: {error}"))
            }
        };
        [told].into_iter().chain(status.patch().map(Action::PatchStatus)).collect()
    }
}
