//! Converts HorizontalPodAutoscalers between autoscaling/v2 and v1. Fields that v1 lacks are stored in annotations, as
//! JSON.

use crate::registry::access::{child, existing, get, int, remove, text};
use serde_json::{Map, Value, json};

/// The v1 annotations that store the fields which exist only in v2.
pub(super) const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const CURRENT_METRICS: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";

/// The location of a value in v2 and in v1.
type FieldMapping = (&'static str, &'static str);

/// For each metric type: its field, and the mapping of its values to the form in v1's annotations.
const METRIC_FIELDS: &[(&str, &str, &[FieldMapping])] = &[
    (
        "Resource",
        "resource",
        &[
            ("/name", "name"),
            ("/target/averageUtilization", "targetAverageUtilization"),
            ("/target/averageValue", "targetAverageValue"),
            ("/current/averageUtilization", "currentAverageUtilization"),
            ("/current/averageValue", "currentAverageValue"),
        ],
    ),
    (
        "ContainerResource",
        "containerResource",
        &[
            ("/name", "name"),
            ("/container", "container"),
            ("/target/averageUtilization", "targetAverageUtilization"),
            ("/target/averageValue", "targetAverageValue"),
            ("/current/averageUtilization", "currentAverageUtilization"),
            ("/current/averageValue", "currentAverageValue"),
        ],
    ),
    (
        "Pods",
        "pods",
        &[
            ("/metric/name", "metricName"),
            ("/metric/selector", "selector"),
            ("/target/averageValue", "targetAverageValue"),
            ("/current/averageValue", "currentAverageValue"),
        ],
    ),
    (
        "Object",
        "object",
        &[
            ("/describedObject", "target"),
            ("/metric/name", "metricName"),
            ("/metric/selector", "selector"),
            ("/target/value", "targetValue"),
            ("/target/averageValue", "averageValue"),
            ("/current/value", "currentValue"),
            ("/current/averageValue", "averageValue"),
        ],
    ),
    (
        "External",
        "external",
        &[
            ("/metric/name", "metricName"),
            ("/metric/selector", "metricSelector"),
            ("/target/value", "targetValue"),
            ("/target/averageValue", "targetAverageValue"),
            ("/current/value", "currentValue"),
            ("/current/averageValue", "currentAverageValue"),
        ],
    ),
];

/// Whether this is a CPU resource metric, the only kind of metric that v1 has a field for.
fn is_cpu(metric: &Value) -> bool {
    text(metric, "type") == "Resource"
        && metric.pointer("/resource/name").is_some_and(|n| n == "cpu")
}

/// Converts from the storage version to v1.
pub(super) fn to_v1(mut object: Value) -> Value {
    object["apiVersion"] = "autoscaling/v1".into();
    let mut notes = Map::new();
    if let Some(spec) = existing(&mut object, "spec") {
        let mut others = Vec::new();
        for metric in taken(spec, "metrics") {
            let utilization = metric.pointer("/resource/target/averageUtilization");
            match utilization.and_then(Value::as_i64) {
                Some(percent)
                    if is_cpu(&metric) && get(spec, "targetCPUUtilizationPercentage").is_none() =>
                {
                    spec["targetCPUUtilizationPercentage"] = percent.into();
                }
                _ => others.push(to_v1_metric(&metric, "target")),
            }
        }
        if !others.is_empty() {
            notes.insert(METRICS.into(), Value::from(others).to_string().into());
        }
        if let Some(behavior) = remove(spec, "behavior").filter(|b| !b.is_null()) {
            notes.insert(BEHAVIOR.into(), behavior_to_v1(behavior).to_string().into());
        }
    }
    if let Some(status) = existing(&mut object, "status") {
        let metrics = taken(status, "currentMetrics");
        for metric in &metrics {
            let utilization = metric.pointer("/resource/current/averageUtilization");
            if let Some(percent) = utilization.filter(|u| is_cpu(metric) && !u.is_null()) {
                status["currentCPUUtilizationPercentage"] = percent.clone();
            }
        }
        if !metrics.is_empty() {
            let list: Vec<Value> = metrics.iter().map(|m| to_v1_metric(m, "current")).collect();
            notes.insert(CURRENT_METRICS.into(), Value::from(list).to_string().into());
        }
        let conditions = taken(status, "conditions");
        if !conditions.is_empty() {
            notes.insert(CONDITIONS.into(), Value::from(conditions).to_string().into());
        }
        if get(status, "currentReplicas").is_none() {
            status["currentReplicas"] = 0.into();
        }
    }
    if !notes.is_empty()
        && let Some(annotations) =
            child(&mut object, "metadata").and_then(|m| child(m, "annotations"))
        && let Some(map) = annotations.as_object_mut()
    {
        map.append(&mut notes);
    }
    object
}

/// Converts from v1 to the storage version.
pub(super) fn to_v2(mut object: Value) -> Value {
    object["apiVersion"] = "autoscaling/v2".into();
    let mut note = |key: &str| {
        let annotations =
            existing(&mut object, "metadata").and_then(|m| existing(m, "annotations"));
        let text = annotations.and_then(|a| remove(a, key))?;
        serde_json::from_str::<Value>(text.as_str()?).ok()
    };
    let metrics = note(METRICS);
    let behavior = note(BEHAVIOR);
    let current = note(CURRENT_METRICS);
    let conditions = note(CONDITIONS);
    if let Some(metadata) = existing(&mut object, "metadata")
        && existing(metadata, "annotations")
            .is_some_and(|a| a.as_object().is_some_and(Map::is_empty))
    {
        remove(metadata, "annotations");
    }
    let list = |value: Option<Value>| match value {
        Some(Value::Array(list)) => list,
        _ => Vec::new(),
    };
    if let Some(spec) = existing(&mut object, "spec") {
        let mut all: Vec<Value> = list(metrics).iter().map(|m| to_v2_metric(m, "target")).collect();
        if let Some(percent) =
            remove(spec, "targetCPUUtilizationPercentage").filter(|p| !p.is_null())
        {
            all.push(json!({"type": "Resource", "resource": {"name": "cpu",
                "target": {"type": "Utilization", "averageUtilization": percent}}}));
        }
        if !all.is_empty() {
            spec["metrics"] = all.into();
        }
        if let Some(behavior) = behavior {
            spec["behavior"] = behavior_to_v2(behavior);
        }
    }
    if let Some(status) = existing(&mut object, "status") {
        let percent = remove(status, "currentCPUUtilizationPercentage").filter(|p| !p.is_null());
        let mut all: Vec<Value> =
            list(current).iter().map(|m| to_v2_metric(m, "current")).collect();
        if let Some(percent) = percent
            && all.is_empty()
        {
            all.push(json!({"type": "Resource", "resource": {"name": "cpu",
                "current": {"averageUtilization": percent}}}));
        }
        status["currentMetrics"] = if all.is_empty() { Value::Null } else { all.into() };
        if let Some(conditions) = conditions {
            status["conditions"] = conditions;
        }
    }
    object
}

/// Removes a list field and returns its items.
fn taken(value: &mut Value, key: &str) -> Vec<Value> {
    match remove(value, key) {
        Some(Value::Array(list)) => list,
        _ => Vec::new(),
    }
}

/// v1 capitalizes `ScaleUp` and `ScaleDown`.
fn behavior_to_v1(behavior: Value) -> Value {
    renamed(behavior, &[("scaleUp", "ScaleUp"), ("scaleDown", "ScaleDown")])
}

fn behavior_to_v2(behavior: Value) -> Value {
    renamed(behavior, &[("ScaleUp", "scaleUp"), ("ScaleDown", "scaleDown")])
}

fn renamed(mut value: Value, names: &[(&str, &str)]) -> Value {
    for (from, to) in names {
        if let Some(inner) = remove(&mut value, from) {
            value[*to] = inner;
        }
    }
    value
}

/// `side` is `target` for the spec and `current` for the status.
fn to_v1_metric(metric: &Value, side: &str) -> Value {
    let kind = text(metric, "type");
    let Some((_, key, places)) = METRIC_FIELDS.iter().find(|(k, ..)| *k == kind) else {
        return metric.clone();
    };
    let source = metric.get(*key).unwrap_or(&Value::Null);
    let mut old = json!({});
    for (place, name) in in_use(places, side) {
        if let Some(value) = source.pointer(place).filter(|v| !v.is_null()) {
            old[name] = value.clone();
        }
    }
    json!({"type": kind, *key: old})
}

fn to_v2_metric(metric: &Value, side: &str) -> Value {
    let kind = text(metric, "type");
    let Some((_, key, places)) = METRIC_FIELDS.iter().find(|(k, ..)| *k == kind) else {
        return metric.clone();
    };
    let old = metric.get(*key).unwrap_or(&Value::Null);
    let mut new = json!({side: {}});
    for (place, name) in in_use(places, side) {
        let Some(value) = get(old, name) else { continue };
        match place.trim_start_matches('/').split_once('/') {
            Some((outer, inner)) => new[outer][inner] = value.clone(),
            None => new[place.trim_start_matches('/')] = value.clone(),
        }
    }
    if side == "target" {
        let target = &mut new["target"];
        target["type"] = if int(target, "averageUtilization").is_some() {
            "Utilization".into()
        } else if get(target, "averageValue").is_some() {
            "AverageValue".into()
        } else {
            "Value".into()
        };
    }
    json!({"type": kind, *key: new})
}

fn in_use(places: &'static [FieldMapping], side: &str) -> impl Iterator<Item = FieldMapping> {
    let other = if side == "target" { "/current/" } else { "/target/" };
    places.iter().copied().filter(move |(place, _)| !place.starts_with(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object() -> Value {
        json!({
            "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": "x", "annotations": {"own": "1"}},
            "spec": {"maxReplicas": 3, "metrics": [
                {"type": "Pods", "pods": {"metric": {"name": "q"},
                    "target": {"type": "AverageValue", "averageValue": "5"}}},
                {"type": "External", "external": {"metric": {"name": "e", "selector": {"matchLabels": {"a": "b"}}},
                    "target": {"type": "Value", "value": "7"}}},
                {"type": "Object", "object": {"describedObject": {"kind": "Service", "name": "s"},
                    "metric": {"name": "o"}, "target": {"type": "Value", "value": "1"}}},
                {"type": "Resource", "resource": {"name": "cpu",
                    "target": {"type": "Utilization", "averageUtilization": 70}}}],
                "behavior": {"scaleDown": {"selectPolicy": "Min"}}},
            "status": {"currentReplicas": 2, "desiredReplicas": 2,
                "currentMetrics": [{"type": "Resource", "resource": {"name": "cpu",
                    "current": {"averageUtilization": 50, "averageValue": "1"}}}],
                "conditions": [{"type": "AbleToScale", "status": "True"}]},
        })
    }

    #[test]
    fn v1_has_one_metric_and_stores_the_rest_in_annotations() {
        let old = to_v1(object());
        assert_eq!(old["apiVersion"], "autoscaling/v1");
        assert_eq!(old["spec"], json!({"maxReplicas": 3, "targetCPUUtilizationPercentage": 70}));
        assert_eq!(old["status"]["currentCPUUtilizationPercentage"], 50);
        let note = old["metadata"]["annotations"][METRICS].as_str().unwrap();
        let metrics: Value = serde_json::from_str(note).unwrap();
        assert_eq!(
            metrics[0],
            json!({"type": "Pods", "pods": {"metricName": "q", "targetAverageValue": "5"}})
        );
        assert_eq!(metrics[2]["object"]["target"]["name"], "s");
    }

    #[test]
    fn conversion_round_trips() {
        assert_eq!(to_v2(to_v1(object())), object());
    }

    #[test]
    fn annotations_with_invalid_json_are_dropped() {
        let odd = json!({"metadata": {"annotations": {METRICS: "{", "a": "b"}}, "spec": {}});
        assert_eq!(to_v2(odd)["metadata"]["annotations"], json!({"a": "b"}));
    }
}
