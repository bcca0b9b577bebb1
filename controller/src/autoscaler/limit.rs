//! Limits scaling by replica bounds, stabilization windows and scaling policies.

use super::history::History;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerBehavior,
};

/// Default stabilization window for scaling down.
const DOWN_WINDOW_SECONDS: i32 = 300;
/// Without a behavior, a target at most doubles in one step, …
const SCALE_UP_LIMIT_FACTOR: i32 = 2;
/// … but may always grow to this many pods.
const SCALE_UP_LIMIT_MINIMUM: i32 = 4;

/// The reason and message of a condition.
pub(super) type ReasonMessage = (&'static str, &'static str);

const WITHIN: ReasonMessage =
    ("DesiredWithinRange", "the desired count is within the acceptable range");
const TOO_MANY: ReasonMessage =
    ("TooManyReplicas", "the desired replica count is more than the maximum replica count");
const TOO_FEW: ReasonMessage =
    ("TooFewReplicas", "the desired replica count is less than the minimum replica count");
const UP_TOO_FAST: ReasonMessage =
    ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate");
const DOWN_TOO_FAST: ReasonMessage = (
    "ScaleDownLimit",
    "the desired replica count is decreasing faster than the maximum scale rate",
);
const READY: ReasonMessage = ("ReadyForNewScale", "recommended size matches current size");
const UP_STABILIZED: ReasonMessage = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const DOWN_STABILIZED: ReasonMessage = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent \
     recommendation",
);

/// A target's current, minimum and maximum replicas.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub current: i32,
    pub min: i32,
    pub max: i32,
}

/// A recommendation after stabilization and limits.
#[derive(Debug, PartialEq)]
pub(super) struct Limited {
    pub replicas: i32,
    /// Reports whether the stabilization window changed the recommendation.
    pub stabilized: ReasonMessage,
    /// Whether a replica bound or a policy changed the recommendation, and which one.
    pub limited: (bool, ReasonMessage),
}

/// Applies stabilization, policies and bounds to the latest recommendation.
pub(super) fn limit(
    behavior: Option<&HorizontalPodAutoscalerBehavior>,
    bounds: Bounds,
    recommended: i32,
    history: &History,
    now: Timestamp,
) -> Limited {
    let (stable, held_back, (replicas, why)) = match behavior {
        None => {
            let recent = history.recommended(DOWN_WINDOW_SECONDS, now);
            let stable = recent.fold(recommended, i32::max);
            (stable, DOWN_STABILIZED, by_default_limits(bounds, stable))
        }
        Some(behavior) => {
            let stable = stabilize(behavior, bounds.current, recommended, history, now);
            let up = recommended >= bounds.current;
            let held_back = if up { UP_STABILIZED } else { DOWN_STABILIZED };
            (stable, held_back, by_policies(behavior, bounds, stable, history, now))
        }
    };
    Limited {
        replicas,
        stabilized: if stable == recommended { READY } else { held_back },
        limited: (replicas != stable, why),
    }
}

/// Scales up only to the lowest recommendation in the window, and down only to the highest.
fn stabilize(
    behavior: &HorizontalPodAutoscalerBehavior,
    current: i32,
    recommended: i32,
    history: &History,
    now: Timestamp,
) -> i32 {
    let window = |rules: &Option<HPAScalingRules>, default| {
        rules.as_ref().and_then(|rules| rules.stabilization_window_seconds).unwrap_or(default)
    };
    let up = history.recommended(window(&behavior.scale_up, 0), now);
    let down = history.recommended(window(&behavior.scale_down, DOWN_WINDOW_SECONDS), now);
    current.max(up.fold(recommended, i32::min)).min(down.fold(recommended, i32::max))
}

/// Applies the limits for an autoscaler without `behavior`.
fn by_default_limits(bounds: Bounds, wanted: i32) -> (i32, ReasonMessage) {
    let fastest = bounds.current.saturating_mul(SCALE_UP_LIMIT_FACTOR).max(SCALE_UP_LIMIT_MINIMUM);
    let (most, why) =
        if bounds.max > fastest { (fastest, UP_TOO_FAST) } else { (bounds.max, TOO_MANY) };
    if wanted < bounds.min {
        (bounds.min, TOO_FEW)
    } else if wanted > most {
        (most, why)
    } else {
        (wanted, WITHIN)
    }
}

fn by_policies(
    behavior: &HorizontalPodAutoscalerBehavior,
    bounds: Bounds,
    wanted: i32,
    history: &History,
    now: Timestamp,
) -> (i32, ReasonMessage) {
    let reach = |rules: &Option<HPAScalingRules>, up| match rules {
        Some(rules) => reach(rules, up, bounds.current, history, now),
        None if up => i32::MAX,
        None => 0,
    };
    if wanted > bounds.current {
        let fastest = reach(&behavior.scale_up, true).max(bounds.current);
        let (most, why) =
            if bounds.max > fastest { (fastest, UP_TOO_FAST) } else { (bounds.max, TOO_MANY) };
        if wanted > most { (most, why) } else { (wanted, WITHIN) }
    } else if wanted < bounds.current {
        let fastest = reach(&behavior.scale_down, false).min(bounds.current);
        let (least, why) =
            if bounds.min < fastest { (fastest, DOWN_TOO_FAST) } else { (bounds.min, TOO_FEW) };
        if wanted < least { (least, why) } else { (wanted, WITHIN) }
    } else {
        (wanted, WITHIN)
    }
}

/// The furthest replica count that the policies of one direction allow now.
fn reach(
    rules: &HPAScalingRules,
    up: bool,
    current: i32,
    history: &History,
    now: Timestamp,
) -> i32 {
    let each = rules.policies.iter().flatten().map(|policy| {
        let start = current.saturating_sub(history.growth(policy.period_seconds, now));
        allowed(policy, up, start)
    });
    // The policy that allows the largest change has the highest limit when scaling up and the lowest when scaling down.
    let found = match rules.select_policy.as_deref() {
        Some("Disabled") => return current,
        Some("Min") if up => each.min(),
        Some("Min") => each.max(),
        _ if up => each.max(),
        _ => each.min(),
    };
    found.unwrap_or(if up { i32::MAX } else { 0 })
}

/// The furthest replica count that a policy allows for a target that had `start` pods when its period began.
fn allowed(policy: &HPAScalingPolicy, up: bool, start: i32) -> i32 {
    let start = i64::from(start);
    let value = i64::from(policy.value);
    let reached = match (policy.type_.as_str(), up) {
        ("Percent", true) => (start * (100 + value) + 99).div_euclid(100),
        ("Percent", false) => (start * (100 - value)).div_euclid(100),
        (_, true) => start + value,
        (_, false) => start - value,
    };
    i32::try_from(reached).unwrap_or(i32::MAX)
}
