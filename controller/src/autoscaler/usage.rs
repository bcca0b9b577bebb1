//! Computes the desired replica count from per-pod usage.

use super::pods::Counted;
use k8s_openapi::api::autoscaling::v2::HPAScalingRules;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscalerBehavior;
use rkube_api::quantity::Quantity;
use std::collections::BTreeMap;

/// The tolerance, as a fraction of the target, if `behavior` specifies none.
const DEFAULT_TOLERANCE: f64 = 0.1;

/// How far usage may deviate from its target without triggering scaling.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerance {
    down: f64,
    up: f64,
}

impl Tolerance {
    pub fn of(behavior: Option<&HorizontalPodAutoscalerBehavior>) -> Self {
        let specified = |rules: Option<&HPAScalingRules>| {
            let quantity = Quantity::parse(&rules?.tolerance.as_ref()?.0).ok()?;
            Some(quantity.approximate())
        };
        Tolerance {
            down: specified(behavior.and_then(|b| b.scale_down.as_ref()))
                .unwrap_or(DEFAULT_TOLERANCE),
            up: specified(behavior.and_then(|b| b.scale_up.as_ref())).unwrap_or(DEFAULT_TOLERANCE),
        }
    }

    /// Whether the usage ratio is within the tolerance.
    pub fn covers(self, ratio: f64) -> bool {
        (1.0 - self.down..=1.0 + self.up).contains(&ratio)
    }
}

/// Rounds up to a replica count, saturating at the limits of `i32`.
pub(super) fn whole(pods: f64) -> i32 {
    pods.ceil() as i32
}

/// The target average usage per pod, in milli-units or as utilization of the requests.
#[derive(Debug)]
pub(super) enum Goal {
    Average(i64),
    Utilization { percent: i32, requests: BTreeMap<String, i64> },
}

/// The current average usage per pod.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Usage {
    /// Usage divided by the target.
    pub ratio: f64,
    /// The average value, in milli-units.
    pub average: i64,
    /// Usage as a percentage of the requests.
    pub percent: Option<i32>,
}

impl Goal {
    fn usage(&self, pods: &BTreeMap<String, i64>) -> Result<Usage, String> {
        let count = i128::try_from(pods.len().max(1)).unwrap_or(i128::MAX);
        let average = |total: i128| i64::try_from(total / count).unwrap_or(i64::MAX);
        let (percent, requests) = match self {
            Goal::Average(target) => {
                let average = average(pods.values().copied().map(i128::from).sum());
                let ratio = average as f64 / *target as f64;
                return Ok(Usage { ratio, average, percent: None });
            }
            Goal::Utilization { percent, requests } => (percent, requests),
        };
        let known = pods.iter().filter_map(|(pod, used)| Some((*used, *requests.get(pod)?)));
        let (used, requested) = known.fold((0_i128, 0_i128), |(used, requested), (u, r)| {
            (used + i128::from(u), requested + i128::from(r))
        });
        if requested == 0 {
            return Err("no metrics returned matched known pods".into());
        }
        let now = i32::try_from(used * 100 / requested).unwrap_or(i32::MAX);
        let ratio = f64::from(now) / f64::from(*percent);
        Ok(Usage { ratio, average: average(used), percent: Some(now) })
    }

    /// The usage assumed for a pod without a sample when scaling down.
    fn assumed(&self, pod: &str) -> i64 {
        match self {
            Goal::Average(target) => *target,
            Goal::Utilization { percent, requests } => {
                let request = requests.get(pod).copied().unwrap_or(0);
                request.saturating_mul((*percent).max(100).into()) / 100
            }
        }
    }
}

impl Counted {
    /// Returns the desired replica count and the current usage. Pods without a sample are assumed to counteract the
    /// others; if that reverses the direction, nothing is scaled.
    ///
    /// # Errors
    /// If no sample matches a pod with requests.
    pub fn replicas(
        &self,
        goal: &Goal,
        current: i32,
        tolerance: Tolerance,
    ) -> Result<(i32, Usage), String> {
        let usage = goal.usage(&self.usage)?;
        let is_high = usage.ratio > 1.0;
        if self.missing.is_empty() && (self.unready.is_empty() || !is_high) {
            let wanted = whole(usage.ratio * self.ready as f64);
            return Ok((if tolerance.covers(usage.ratio) { current } else { wanted }, usage));
        }
        let mut pods = self.usage.clone();
        if is_high {
            pods.extend(self.missing.iter().chain(&self.unready).map(|pod| (pod.clone(), 0)));
        } else if usage.ratio < 1.0 {
            pods.extend(self.missing.iter().map(|pod| (pod.clone(), goal.assumed(pod))));
        }
        let ratio = goal.usage(&pods)?.ratio;
        let wanted = whole(ratio * pods.len() as f64);
        let turned =
            if is_high { ratio < 1.0 || wanted < current } else { ratio > 1.0 || wanted > current };
        Ok((if tolerance.covers(ratio) || turned { current } else { wanted }, usage))
    }
}
