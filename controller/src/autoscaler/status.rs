//! Builds an autoscaler's status.

use crate::common::{seconds, typed_diff};
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerStatus,
    MetricStatus,
};
use serde_json::{Value, json};

/// Whether the target's scale can be read and written.
pub(super) const ABLE_TO_SCALE: &str = "AbleToScale";
/// Whether a replica count can be computed.
pub(super) const SCALING_ACTIVE: &str = "ScalingActive";
/// Whether a replica bound or a policy changed the desired replica count.
pub(super) const SCALING_LIMITED: &str = "ScalingLimited";
/// Whether the autoscaler scaled the target to zero; a target that another client scaled to zero stays there.
pub(super) const SCALED_TO_ZERO: &str = "ScaledToZero";

/// The old status and the new one being built.
#[derive(Clone, Debug, PartialEq)]
pub struct Draft {
    old: HorizontalPodAutoscalerStatus,
    new: HorizontalPodAutoscalerStatus,
    generation: Option<i64>,
    now: Timestamp,
}

impl Draft {
    pub fn new(autoscaler: &HorizontalPodAutoscaler, now: Timestamp) -> Self {
        let old = autoscaler.status.clone().unwrap_or_default();
        let generation = autoscaler.metadata.generation;
        Draft { new: old.clone(), old, generation, now }
    }

    pub(super) fn is(&self, condition: &str) -> bool {
        let mut all = self.new.conditions.iter().flatten();
        all.any(|c| c.type_ == condition && c.status == "True")
    }

    pub(super) fn set(&mut self, condition: &str, holds: bool, (reason, message): (&str, &str)) {
        let status = if holds { "True" } else { "False" };
        let all = self.new.conditions.get_or_insert_default();
        let place = all.iter().position(|c| c.type_ == condition).unwrap_or_else(|| {
            let type_ = condition.to_owned();
            all.push(HorizontalPodAutoscalerCondition { type_, ..Default::default() });
            all.len() - 1
        });
        let found = &mut all[place];
        if found.status != status {
            found.last_transition_time = Some(seconds(self.now));
        }
        found.status = status.into();
        found.reason = Some(reason.into());
        found.message = Some(message.into());
    }

    pub(super) fn set_scaled_to_zero(&mut self, is: bool) {
        let why = if is {
            ("ScaledToZero", "the HPA controller scaled the workload to zero")
        } else {
            ("NotScaledToZero", "the HPA controller did not scale the workload to zero")
        };
        self.set(SCALED_TO_ZERO, is, why);
    }

    /// Records the current replicas and metrics.
    pub(super) fn observe(&mut self, current: i32, metrics: Vec<MetricStatus>) {
        self.new.current_replicas = Some(current);
        self.new.current_metrics = (!metrics.is_empty()).then_some(metrics);
        self.new.observed_generation = self.generation;
    }

    pub(super) fn desire(&mut self, replicas: i32) {
        self.new.desired_replicas = replicas;
    }

    pub(super) fn scaled(&mut self) {
        self.new.last_scale_time = Some(seconds(self.now));
    }

    /// The merge patch that writes the conditions, even if they are unchanged.
    pub(super) fn conditions(&self) -> Value {
        json!({"conditions": self.new.conditions})
    }

    /// The merge patch that writes the status; `None` if nothing changed.
    pub(super) fn patch(self) -> Option<Value> {
        typed_diff(Some(&self.old), &self.new)
    }
}
