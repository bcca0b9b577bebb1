//! The table row of an autoscaling/v2 HorizontalPodAutoscaler.

use crate::registry::access::{get, int, items, text};
use crate::registry::rules::{spec, status};
use serde_json::Value;

/// The maximum number of metrics in a table row.
const MAX_SHOWN_METRICS: usize = 2;

/// The table cells between `Name` and `Age`.
pub(super) fn cells(object: &Value) -> Vec<Value> {
    let spec = spec(object);
    let status = status(object);
    let target = get(spec, "scaleTargetRef").unwrap_or(&Value::Null);
    let least = int(spec, "minReplicas").map_or("<unset>".into(), |n| n.to_string());
    vec![
        format!("{}/{}", text(target, "kind"), text(target, "name")).into(),
        metrics(spec, status).into(),
        least.into(),
        int(spec, "maxReplicas").unwrap_or(0).into(),
        int(status, "currentReplicas").unwrap_or(0).into(),
    ]
}

fn metrics(spec: &Value, status: &Value) -> String {
    let current: Vec<&Value> = items(status, "currentMetrics").map(|(_, m)| m).collect();
    let all: Vec<String> = items(spec, "metrics")
        .map(|(index, m)| metric(m, current.get(index).copied().unwrap_or(&Value::Null)))
        .collect();
    match all.len() {
        0 => "<none>".into(),
        count if count > MAX_SHOWN_METRICS => {
            format!(
                "{} + {} more...",
                all[..MAX_SHOWN_METRICS].join(", "),
                count - MAX_SHOWN_METRICS
            )
        }
        _ => all.join(", "),
    }
}

/// A metric's current and target values.
fn metric(wanted: &Value, current: &Value) -> String {
    let key = match text(wanted, "type") {
        "External" => "external",
        "Pods" => "pods",
        "Object" => "object",
        "Resource" => "resource",
        "ContainerResource" => "containerResource",
        _ => return "<unknown type>".into(),
    };
    let source = get(wanted, key).unwrap_or(&Value::Null);
    let target = get(source, "target").unwrap_or(&Value::Null);
    let now = get(current, key).and_then(|c| get(c, "current")).unwrap_or(&Value::Null);
    let amount = |of: &Value, name: &str| get(of, name).and_then(Value::as_str).map(str::to_owned);
    let unknown = || "<unknown>".to_owned();
    let average = amount(target, "averageValue");
    if matches!(key, "resource" | "containerResource") {
        let name = text(source, "name");
        if let Some(average) = average {
            let now = amount(now, "averageValue").unwrap_or_else(unknown);
            return format!("{name}: {now}/{average}");
        }
        let percent = |of: &Value| int(of, "averageUtilization").map(|p| format!("{p}%"));
        let now = percent(now).unwrap_or_else(unknown);
        let wanted = percent(target).unwrap_or_else(|| "<auto>".into());
        return format!("{name}: {now}/{wanted}");
    }
    match average {
        Some(average) => {
            let now = amount(now, "averageValue").unwrap_or_else(unknown);
            let mark = if key == "pods" { "" } else { " (avg)" };
            format!("{now}/{average}{mark}")
        }
        None => {
            let now = amount(now, "value").unwrap_or_else(unknown);
            format!("{now}/{}", amount(target, "value").unwrap_or_default())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn metrics_show_current_and_target_values() {
        let cpu = json!({"type": "Resource", "resource": {"name": "cpu",
            "target": {"type": "Utilization", "averageUtilization": 80}}});
        let queue = json!({"type": "External", "external": {"metric": {"name": "q"},
            "target": {"type": "AverageValue", "averageValue": "30"}}});
        let spec = |list: Vec<&Value>| json!({"metrics": list});
        let measured = json!({"currentMetrics": [{"type": "Resource", "resource": {"name": "cpu",
            "current": {"averageUtilization": 12}}}]});
        assert_eq!(metrics(&spec(vec![]), &Value::Null), "<none>");
        assert_eq!(metrics(&spec(vec![&cpu]), &Value::Null), "cpu: <unknown>/80%");
        assert_eq!(
            metrics(&spec(vec![&cpu, &queue]), &measured),
            "cpu: 12%/80%, <unknown>/30 (avg)"
        );
        let three = metrics(&spec(vec![&cpu, &cpu, &queue]), &measured);
        assert_eq!(three, "cpu: 12%/80%, cpu: <unknown>/80% + 1 more...");
    }
}
