//! The registry entry of PodDisruptionBudget.

use super::access::{get, int, text};
use super::builder::define;
use super::field::{ErrorList, Path};
use super::rules::{Rules, spec, status};
use super::workload::count_or_percent;
use super::{Kind, conditions, metadata};
use crate::percent;
use jiff::Timestamp;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde_json::{Value, json};

const SPEC: Path<'static> = Path::root("spec");
const EVICTION_POLICIES: &[&str] = &["AlwaysAllow", "IfHealthyBudget"];
/// The status counters, which are always present.
const COUNTS: &[&str] = &["disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"];

pub(super) fn entries() -> Vec<Kind> {
    vec![
        define::<PodDisruptionBudget>()
            .needs_revision()
            .short_names(&["pdb"])
            .columns(&[
                ("Name", "string", 0),
                ("Min Available", "string", 0),
                ("Max Unavailable", "string", 0),
                ("Allowed Disruptions", "integer", 0),
                ("Age", "string", 0),
            ])
            .generation()
            .status()
            .rules(Rules {
                status: |_| COUNTS.iter().map(|key| ((*key).to_owned(), json!(0))).collect(),
                check,
                check_status: |errors, new, _| {
                    let root = Path::root("status");
                    for key in COUNTS {
                        errors.non_negative(&root.field(key), int(status(new), key));
                    }
                    conditions::check(errors, &root.field("conditions"), status(new));
                },
                cells,
                ..Rules::default()
            }),
    ]
}

fn check(errors: &mut ErrorList, object: &Value) {
    let spec = spec(object);
    let least = get(spec, "minAvailable");
    let most = get(spec, "maxUnavailable");
    if least.is_some() && most.is_some() {
        let detail = "minAvailable and maxUnavailable cannot be both set";
        errors.invalid(&SPEC, spec.clone(), detail);
    }
    for (key, value) in [("minAvailable", least), ("maxUnavailable", most)] {
        let Some(value) = value else { continue };
        let path = SPEC.field(key);
        count_or_percent(errors, &path, value);
        let percent = value.as_str().and_then(percent::parse);
        if percent.is_some_and(|p| p > 100) {
            errors.invalid(&path, value.clone(), "must not be greater than 100%");
        }
    }
    if let Some(selector) = get(spec, "selector") {
        metadata::label_selector(errors, &SPEC.field("selector"), selector);
    }
    let policy = text(spec, "unhealthyPodEvictionPolicy");
    if !policy.is_empty() && !EVICTION_POLICIES.contains(&policy) {
        errors.not_supported(&SPEC.field("unhealthyPodEvictionPolicy"), policy, EVICTION_POLICIES);
    }
}

fn cells(object: &Value, _now: Timestamp) -> Vec<Value> {
    let shown = |key: &str| match get(spec(object), key) {
        Some(Value::String(percent)) => percent.clone(),
        Some(number) => number.to_string(),
        None => "N/A".into(),
    };
    vec![
        shown("minAvailable").into(),
        shown("maxUnavailable").into(),
        int(status(object), "disruptionsAllowed").unwrap_or(0).into(),
    ]
}
