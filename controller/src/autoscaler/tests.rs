//! Tests of the autoscaler's decisions, asserting complete action lists.

use super::{
    Action, Decision, Evaluate, History, Observation, Reading, Reconciler, Sample, Target, View,
    decide, without_scale,
};
use crate::testing::at;
use jiff::SignedDuration;
use rkube_runtime::{ObjectKey, Plan, Pod, Reconcile};
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};

/// The current time, long after all pods have started.
const NOW: i64 = 10_000;

fn cpu(percent: i32) -> Value {
    json!({"type": "Resource", "resource": {"name": "cpu",
        "target": {"type": "Utilization", "averageUtilization": percent}}})
}

fn queue(target: Value) -> Value {
    json!({"type": "External", "external": {"metric": {"name": "queue"}, "target": target}})
}

fn pod(name: &str, status: Value) -> Arc<Pod> {
    let container = json!({"name": "c", "resources": {"requests": {"cpu": "100m"}}});
    let pod =
        json!({"metadata": {"name": name}, "spec": {"containers": [container]}, "status": status});
    Arc::new(serde_json::from_value(pod).unwrap())
}

/// A pod that has been ready since `since`.
fn working(name: &str, since: i64) -> Arc<Pod> {
    let since = at(since).to_string();
    let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": since});
    pod(name, json!({"phase": "Running", "startTime": since, "conditions": [ready]}))
}

/// Current pod samples, in thousandths.
fn samples(all: &[(&str, i64)]) -> Result<Reading, String> {
    let sample = |milli| Sample { milli, at: at(NOW), window: SignedDuration::from_secs(15) };
    Ok(Reading::Pods(all.iter().map(|(pod, milli)| ((*pod).to_owned(), sample(*milli))).collect()))
}

/// An autoscaler between 1 and 10, whose target has two ready pods.
fn seen(metrics: &[Value], readings: Vec<Result<Reading, String>>) -> Observation {
    let mut target = Target::default();
    target.wanted = 2;
    target.present = 2;
    target.selector = "app=web".into();
    let autoscaler = json!({"metadata": {"name": "web", "namespace": "shop", "generation": 3},
        "spec": {"minReplicas": 1, "maxReplicas": 10, "metrics": metrics,
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}}});
    Observation {
        autoscaler: Arc::new(serde_json::from_value(autoscaler).unwrap()),
        target,
        pods: vec![working("a", 0), working("b", 0)],
        competitors: Vec::new(),
        readings,
    }
}

impl Observation {
    /// Merges a patch into the autoscaler.
    fn with(mut self, patch: Value) -> Self {
        fn merge(to: &mut Value, from: Value) {
            match from {
                Value::Object(fields) => fields.into_iter().for_each(|(k, v)| merge(&mut to[k], v)),
                other => *to = other,
            }
        }
        let mut autoscaler = serde_json::to_value(&*self.autoscaler).unwrap();
        merge(&mut autoscaler, patch);
        self.autoscaler = Arc::new(serde_json::from_value(autoscaler).unwrap());
        self
    }

    fn wanting(mut self, replicas: i32) -> Self {
        self.target.wanted = replicas;
        self
    }

    fn decide(&self) -> Decision {
        decide(self, &mut History::default(), at(NOW))
    }

    /// The new replica count, if the target is rescaled.
    fn scaled_to(&self) -> Option<i32> {
        self.decide().rescale.map(|rescale| rescale.to)
    }
}

fn event(warning: bool, reason: &'static str, message: &str) -> Action {
    Action::RecordEvent { warning, reason, message: message.into() }
}

fn condition(name: &str, status: &str, reason: &str, message: &str) -> Value {
    json!({"type": name, "status": status, "reason": reason, "message": message,
        "lastTransitionTime": "1970-01-01T02:46:40Z"})
}

const GOT_SCALE: &str = "the HPA controller was able to get the target's current scale";

#[test]
fn autoscaler_is_synced_every_15_seconds() {
    let scaled = seen(&[], vec![]).with(json!({"status": {"lastScaleTime": at(NOW).to_string()}}));
    let view = |is_known| View { autoscaler: scaled.autoscaler.clone(), is_known };
    let every = Some(Duration::from_secs(15));
    let look = Plan { actions: vec![Evaluate], recheck_after: every };
    assert_eq!(Reconciler.reconcile(&view(true), at(NOW + 5)), look);
    // A new leader waits for the former leader's last step to take effect.
    let wait = Plan { actions: vec![], recheck_after: Some(Duration::from_secs(10)) };
    assert_eq!(Reconciler.reconcile(&view(false), at(NOW + 5)), wait);
    assert_eq!(Reconciler.reconcile(&view(false), at(NOW + 15)), look);
    // A clock that went backwards does not block the sync.
    assert_eq!(Reconciler.reconcile(&view(false), at(NOW - 500)), look);
}

#[test]
fn high_utilization_scales_up_and_updates_status() {
    let busy = seen(&[cpu(50)], vec![samples(&[("a", 80), ("b", 100)])]);
    let Decision { actions, rescale } = busy.decide();
    assert_eq!(actions, []);
    let rescale = rescale.unwrap();
    assert_eq!((rescale.from, rescale.to), (2, 4));
    let metric = "cpu resource utilization (percentage of request)";
    let found = format!("the HPA was able to successfully calculate a replica count from {metric}");
    let within = "the desired count is within the acceptable range";
    let status = |able: Value, more: Vec<Value>, desired: Value| {
        let current = json!({"averageUtilization": 90, "averageValue": "90m"});
        let mut conditions = vec![
            able,
            condition("ScalingActive", "True", "ValidMetricFound", &found),
            condition("ScalingLimited", "False", "DesiredWithinRange", within),
        ];
        conditions.extend(more);
        let mut status = json!({"conditions": conditions, "currentReplicas": 2, "observedGeneration": 3,
            "currentMetrics": [{"type": "Resource", "resource": {"name": "cpu", "current": current}}]});
        if desired != Value::Null {
            status["desiredReplicas"] = desired;
            status["lastScaleTime"] = "1970-01-01T02:46:40Z".into();
        }
        Action::PatchStatus(status)
    };
    let scaled = "the HPA controller was able to update the target scale to 4";
    let not_zero = "the HPA controller did not scale the workload to zero";
    let expected = [
        event(false, "SuccessfulRescale", &format!("New size: 4; reason: {metric} above target")),
        status(
            condition("AbleToScale", "True", "SucceededRescale", scaled),
            vec![condition("ScaledToZero", "False", "NotScaledToZero", not_zero)],
            4.into(),
        ),
    ];
    assert_eq!(rescale.clone().done(Ok(())), expected);

    let message = format!("New size: 4; reason: {metric} above target; error: no");
    let failed = "the HPA controller was unable to update the target scale: no";
    let able = condition("AbleToScale", "False", "FailedUpdateScale", failed);
    let expected = [event(true, "FailedRescale", &message), status(able, vec![], Value::Null)];
    assert_eq!(rescale.done(Err("no".into())), expected);
}

#[test]
fn unreadable_scale_is_reported() {
    let message = "the HPA controller was unable to get the target's current scale: gone";
    let status =
        json!({"conditions": [condition("AbleToScale", "False", "FailedGetScale", message)]});
    let expected = [event(true, "FailedGetScale", "gone"), Action::PatchStatus(status)];
    let autoscaler = seen(&[], vec![]).autoscaler;
    assert_eq!(without_scale(&autoscaler, "gone", at(NOW)), expected);
}

#[test]
fn failed_metric_blocks_only_scale_down() {
    let unread = || Err("no metrics returned from resource metrics API".to_owned());
    let alone = seen(&[cpu(50)], vec![unread()]).decide();
    let why = "failed to get cpu utilization: unable to get metrics for resource cpu: \
               no metrics returned from resource metrics API";
    let message = format!("the HPA was unable to compute the replica count: {why}");
    let conditions = [
        condition("AbleToScale", "True", "SucceededGetScale", GOT_SCALE),
        condition("ScalingActive", "False", "FailedGetResourceMetric", &message),
    ];
    let status = json!({"conditions": conditions, "currentMetrics": [{"type": ""}],
        "currentReplicas": 2, "observedGeneration": 3});
    let sum = format!(
        "invalid metrics (1 invalid out of 1), first error is: \
                       failed to get cpu resource metric value: {why}"
    );
    let expected = vec![
        event(true, "FailedGetResourceMetric", why),
        Action::PatchStatus(status),
        event(true, "FailedComputeMetricsReplicas", &sum),
    ];
    assert_eq!(alone, Decision { actions: expected, rescale: None });

    let target = json!({"type": "AverageValue", "averageValue": "10"});
    let both =
        |total| seen(&[cpu(50), queue(target.clone())], vec![unread(), Ok(Reading::Total(total))]);
    assert_eq!(both(70_000).scaled_to(), Some(4), "7 are proposed, twice as many allowed");
    assert_eq!(both(10_000).scaled_to(), None);
}

#[test]
fn highest_proposal_wins() {
    let pods = json!({"type": "Pods", "pods": {"metric": {"name": "requests"},
        "target": {"type": "AverageValue", "averageValue": "10"}}});
    let readings = vec![samples(&[("a", 50), ("b", 50)]), samples(&[("a", 14_000), ("b", 14_000)])];
    let both = seen(&[cpu(50), pods], readings);
    let rescale = both.decide().rescale.unwrap();
    let message = "New size: 3; reason: pods metric requests above target";
    assert_eq!(rescale.done(Ok(()))[0], event(false, "SuccessfulRescale", message));
}

#[test]
fn usage_within_tolerance_does_not_scale() {
    let at_usage = |milli| seen(&[cpu(50)], vec![samples(&[("a", milli), ("b", milli)])]);
    assert_eq!(at_usage(55).scaled_to(), None);
    assert_eq!(at_usage(56).scaled_to(), Some(3));
    let strict = json!({"spec": {"behavior": {"scaleUp": {"tolerance": "0"}}}});
    assert_eq!(at_usage(55).with(strict.clone()).scaled_to(), Some(3));
    assert_eq!(at_usage(46).with(strict).scaled_to(), None);
}

#[test]
fn pods_without_metrics_dampen_scaling() {
    let mut seen = seen(&[cpu(50)], vec![samples(&[("a", 100), ("b", 100), ("c", 100)])]);
    assert_eq!(seen.scaled_to(), Some(4));
    // The third pod has just started, so its usage does not count.
    seen.target.wanted = 3;
    seen.pods.push(working("c", NOW - 5));
    assert_eq!(seen.scaled_to(), Some(4), "its usage is that of its start");
    seen.pods[2] = pod("c", json!({"phase": "Pending"}));
    assert_eq!(seen.scaled_to(), Some(4));
    seen.pods[2] = working("c", 0);
    assert_eq!(seen.scaled_to(), Some(6));
    // A pod without a sample counts as idle when scaling up and as busy when scaling down.
    seen.readings = vec![samples(&[("a", 100), ("b", 100)])];
    assert_eq!(seen.scaled_to(), Some(4));
    seen.readings = vec![samples(&[("a", 10), ("b", 10)])];
    assert_eq!(seen.scaled_to(), None);
    seen.readings = vec![samples(&[("a", 10), ("b", 10), ("c", 10)])];
    assert_eq!(seen.scaled_to(), Some(1));
}

#[test]
fn stabilization_window_delays_scaling() {
    let idle = seen(&[cpu(50)], vec![samples(&[("a", 10), ("b", 10)])]);
    let mut history = History::new(2, None, at(NOW));
    let held = decide(&idle, &mut history, at(NOW + 299));
    assert_eq!(held.rescale, None);
    let Action::PatchStatus(status) = &held.actions[0] else { panic!("{held:?}") };
    assert_eq!(status["conditions"][0]["reason"], "ScaleDownStabilized");
    assert_eq!(decide(&idle, &mut history, at(NOW + 300)).rescale.unwrap().to, 1);
    // Each direction has a separate window.
    let windows = json!({"spec": {"behavior": {"scaleUp": {"stabilizationWindowSeconds": 60},
        "scaleDown": {"stabilizationWindowSeconds": 0}}}});
    let mut history = History::new(2, None, at(NOW));
    let idle = idle.with(windows.clone());
    assert_eq!(decide(&idle, &mut history, at(NOW + 1)).rescale.unwrap().to, 1);
    let busy = seen(&[cpu(50)], vec![samples(&[("a", 100), ("b", 100)])]).with(windows);
    let mut history = History::new(2, None, at(NOW));
    let held = decide(&busy, &mut history, at(NOW + 59));
    let Action::PatchStatus(status) = &held.actions[0] else { panic!("{held:?}") };
    assert_eq!(status["conditions"][0]["reason"], "ScaleUpStabilized");
    assert_eq!(decide(&busy, &mut history, at(NOW + 60)).rescale.unwrap().to, 4);
}

#[test]
fn policies_count_scale_events_within_their_period() {
    let policy = |kind, value| json!({"type": kind, "value": value, "periodSeconds": 60});
    let rules = |select| {
        let policies = [policy("Pods", 1), policy("Percent", 100)];
        json!({"selectPolicy": select, "policies": policies, "stabilizationWindowSeconds": 0})
    };
    let scaled = |select, usage, history: &History, now| {
        let seen = seen(&[cpu(10)], vec![samples(&[("a", usage), ("b", usage)])]);
        let behavior = json!({"scaleUp": rules(select), "scaleDown": rules(select)});
        let seen = seen.with(json!({"spec": {"behavior": behavior, "minReplicas": 1}}));
        decide(&seen, &mut history.clone(), at(now)).rescale.map(|rescale| rescale.to)
    };
    let fresh = History::default();
    assert_eq!(scaled("Max", 90, &fresh, NOW), Some(4));
    assert_eq!(scaled("Min", 90, &fresh, NOW), Some(3));
    assert_eq!(scaled("Disabled", 90, &fresh, NOW), None);
    assert_eq!(scaled("Min", 1, &fresh, NOW), Some(1));
    assert_eq!(scaled("Disabled", 1, &fresh, NOW), None);
    // A former leader has just scaled from one to two without updating the status.
    let grown = History::new(2, Some(1), at(NOW));
    assert_eq!(scaled("Max", 90, &grown, NOW + 59), None);
    assert_eq!(scaled("Max", 90, &grown, NOW + 60), Some(4));
}

#[test]
fn replica_bounds_take_precedence_over_metrics() {
    let away = |replicas| seen(&[cpu(50)], vec![]).wanting(replicas).decide();
    let rescale = away(12).rescale.unwrap();
    assert_eq!(rescale.to, 10);
    let message = "New size: 10; reason: Current number of replicas above Spec.MaxReplicas";
    assert_eq!(rescale.done(Ok(()))[0], event(false, "SuccessfulRescale", message));
    let few = seen(&[cpu(50)], vec![]).with(json!({"spec": {"minReplicas": 3}}));
    assert_eq!(few.scaled_to(), Some(3));
}

#[test]
fn manually_zeroed_target_is_not_scaled() {
    let why = "scaling is disabled since the replica count of the target is zero";
    let conditions = [
        condition("AbleToScale", "True", "SucceededGetScale", GOT_SCALE),
        condition("ScalingActive", "False", "ScalingDisabled", why),
    ];
    let status = json!({"conditions": conditions, "currentReplicas": 0, "observedGeneration": 3});
    let off = seen(&[cpu(50)], vec![]).wanting(0).decide();
    assert_eq!(off, Decision { actions: vec![Action::PatchStatus(status)], rescale: None });
}

#[test]
fn autoscaler_scales_up_from_zero_if_it_scaled_to_zero() {
    let target = json!({"type": "Value", "value": "10"});
    let with = |total, least: i32| {
        let seen = seen(&[queue(target.clone())], vec![Ok(Reading::Total(total))]);
        seen.with(json!({"spec": {"minReplicas": least}}))
    };
    let rescale = with(0, 0).decide().rescale.unwrap();
    assert_eq!(rescale.to, 0);
    let announced = rescale.announcement().unwrap();
    let Action::PatchStatus(status) = rescale.done(Ok(())).remove(1) else { panic!() };
    let message = "the HPA controller scaled the workload to zero";
    assert_eq!(status["conditions"][3], condition("ScaledToZero", "True", "ScaledToZero", message));
    let emptied = |total, least| with(total, least).with(json!({"status": status})).wanting(0);
    assert_eq!(emptied(0, 0).scaled_to(), None);
    assert_eq!(emptied(25_000, 0).scaled_to(), Some(3));
    assert_eq!(emptied(0, 2).scaled_to(), Some(2), "minReplicas no longer allows zero");
    assert_eq!(with(25_000, 0).wanting(0).scaled_to(), None, "another client scaled it to zero");

    // The leader crashed right after writing the condition, before or after it wrote the scale.
    let orphaned = |total| with(total, 0).with(json!({"status": announced}));
    let woken = orphaned(25_000).wanting(0).decide().rescale.unwrap();
    assert_eq!((woken.to, woken.announcement()), (3, None));
    let [Action::PatchStatus(status)] = &orphaned(10_000).decide().actions[..] else { panic!() };
    assert_eq!(status["conditions"][3]["reason"], "NotScaledToZero");
}

#[test]
fn overlapping_autoscalers_do_not_scale() {
    let mut seen = seen(&[cpu(50)], vec![]);
    seen.competitors = vec![ObjectKey::new("shop", "other"), ObjectKey::new("shop", "web")];
    let message = "pods by selector app=web are controlled by more than one HPA \
                   (e.g. [shop/other shop/web])";
    let conditions = [
        condition("AbleToScale", "True", "SucceededGetScale", GOT_SCALE),
        condition("ScalingActive", "False", "AmbiguousSelector", message),
    ];
    let status = json!({"conditions": conditions, "currentReplicas": 2, "observedGeneration": 3});
    let actions = vec![
        event(true, "AmbiguousSelector", message),
        Action::PatchStatus(status),
        event(true, "FailedComputeMetricsReplicas", message),
    ];
    assert_eq!(seen.decide(), Decision { actions, rescale: None });
}

#[test]
fn finished_pods_need_no_requests_and_do_not_count_as_missing_metrics() {
    for phase in ["Succeeded", "Failed"] {
        let hook = json!({"metadata": {"name": "hook"}, "spec": {"containers": [{"name": "c"}]},
            "status": {"phase": phase}});
        for (usage, replicas) in [(100, 4), (20, 1)] {
            let mut seen = seen(&[cpu(50)], vec![samples(&[("a", usage), ("b", usage)])]);
            seen.pods.push(Arc::new(serde_json::from_value(hook.clone()).unwrap()));
            seen.pods.push(pod("job", json!({"phase": phase})));
            assert_eq!(seen.scaled_to(), Some(replicas), "{phase}");
        }
    }
}
