//! Describes HorizontalPodAutoscalers (autoscaling/v2).

use super::{Page, date};
use rkube_api::object::{list, number, text};
use rkube_cli::printers::text::plain;
use serde_json::Value;

/// Describes an autoscaler with its last observed metrics.
pub fn describe(page: &mut Page, autoscaler: &Value, events: Option<&[Value]>) {
    let spec = &autoscaler["spec"];
    let status = &autoscaler["status"];
    page.header(autoscaler, true);
    page.field(0, "CreationTimestamp", date(&autoscaler["metadata"]["creationTimestamp"]));
    let target = &spec["scaleTargetRef"];
    let kind = text(&target["kind"]);
    page.field(0, "Reference", format!("{kind}/{}", text(&target["name"])));
    page.line(0, "Metrics:\t( current / target )");
    for (index, metric_spec) in list(&spec["metrics"]).iter().enumerate() {
        page.line(1, metric(metric_spec, &status["currentMetrics"][index]));
    }
    let min_replicas = match &spec["minReplicas"] {
        Value::Null => "<unset>".into(),
        value => plain(value),
    };
    page.field(0, "Min replicas", min_replicas);
    page.field(0, "Max replicas", number(&spec["maxReplicas"]).to_string());
    behavior(page, &spec["behavior"]);
    let current = &status["currentReplicas"];
    let desired = &status["desiredReplicas"];
    let replicas = format!("{} current / {} desired", number(current), number(desired));
    page.field(0, &format!("{kind} pods"), replicas);
    conditions(page, list(&status["conditions"]));
    page.events(events);
}

fn conditions(page: &mut Page, conditions: &[Value]) {
    if conditions.is_empty() {
        return;
    }
    page.line(0, "Conditions:");
    page.line(1, "Type\tStatus\tReason\tMessage");
    page.line(1, "----\t------\t------\t-------");
    for condition in conditions {
        let cells = ["type", "status", "reason", "message"].map(|key| text(&condition[key]));
        page.line(1, cells.join("\t"));
    }
}

fn behavior(page: &mut Page, behavior: &Value) {
    if behavior.is_null() {
        return;
    }
    page.line(0, "Behavior:");
    for (title, rules) in
        [("Scale Up", &behavior["scaleUp"]), ("Scale Down", &behavior["scaleDown"])]
    {
        if rules.is_null() {
            continue;
        }
        page.line(1, format!("{title}:"));
        if let Some(seconds) = rules["stabilizationWindowSeconds"].as_i64() {
            page.line(2, format!("Stabilization Window: {seconds} seconds"));
        }
        let policies = list(&rules["policies"]);
        if policies.is_empty() {
            continue;
        }
        let select = rules["selectPolicy"].as_str().unwrap_or("Max");
        page.line(2, format!("Select Policy: {select}"));
        page.line(2, "Policies:");
        for policy in policies {
            let kind = text(&policy["type"]);
            let value = number(&policy["value"]);
            let period = number(&policy["periodSeconds"]);
            page.line(3, format!("- Type: {kind}\tValue: {value}\tPeriod: {period} seconds"));
        }
    }
}

/// Formats one metric with its current and target values.
fn metric(metric: &Value, current: &Value) -> String {
    let kind = text(&metric["type"]);
    let key = match kind {
        "Resource" => "resource",
        "ContainerResource" => "containerResource",
        "Pods" => "pods",
        "Object" => "object",
        "External" => "external",
        _ => return format!("<unknown metric type {kind:?}>"),
    };
    let source = &metric[key];
    let now = &current[key]["current"];
    let target = &source["target"];
    let name = text(&source["name"]);
    let metric_name = text(&source["metric"]["name"]);
    let average = !target["averageValue"].is_null();
    let value = if average { "averageValue" } else { "value" };
    let target_label = if average { "target average value" } else { "target value" };
    let label = match key {
        "resource" => format!("resource {name} on pods"),
        "containerResource" => {
            format!("resource {name} of container {:?} on pods", text(&source["container"]))
        }
        "pods" => format!("{metric_name:?} on pods"),
        "object" => {
            let object = &source["describedObject"];
            format!(
                "{metric_name:?} on {}/{} ({target_label})",
                text(&object["kind"]),
                text(&object["name"])
            )
        }
        _ => format!("{metric_name:?} ({target_label})"),
    };
    if !average && matches!(key, "resource" | "containerResource") {
        let percent = |utilization: i64| format!("{utilization}%");
        let target_percent = target["averageUtilization"].as_i64().map_or("<auto>".into(), percent);
        let now = match now["averageUtilization"].as_i64() {
            Some(utilization) => format!("{utilization}% ({})", plain(&now["averageValue"])),
            None => "<unknown>".into(),
        };
        return format!("{label}  (as a percentage of request):\t{now} / {target_percent}");
    }
    let now = match &now[value] {
        Value::Null => "<unknown>".into(),
        now => plain(now),
    };
    format!("{label}:\t{now} / {}", plain(&target[value]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The output of kubectl 1.33 for the object below.
    const EXPECTED: &str = "\
Name:                                                  web
Namespace:                                             default
Labels:                                                <none>
Annotations:                                           <none>
CreationTimestamp:                                     Thu, 01 Jan 2026 00:00:00 +0000
Reference:                                             Deployment/web
Metrics:                                               ( current / target )
  resource cpu on pods  (as a percentage of request):  90% (90m) / 50%
  resource memory of container \"c\" on pods:            <unknown> / 1Gi
  \"requests\" on pods:                                  19500m / 10
  \"hits\" on Ingress/i (target value):                  30 / 10
  \"queue\" (target average value):                      30 / 10
Min replicas:                                          1
Max replicas:                                          10
Behavior:
  Scale Up:
    Stabilization Window: 0 seconds
    Select Policy: Max
    Policies:
      - Type: Pods     Value: 4    Period: 15 seconds
      - Type: Percent  Value: 100  Period: 15 seconds
  Scale Down:
    Select Policy: Min
    Policies:
      - Type: Percent  Value: 100  Period: 15 seconds
Deployment pods:       2 current / 4 desired
Conditions:
  Type         Status  Reason            Message
  ----         ------  ------            -------
  AbleToScale  True    SucceededRescale  able
";

    fn autoscaler_with_all_metrics() -> Value {
        let metric_spec = |kind: &str, key: &str, source: Value| json!({"type": kind, key: source});
        let utilization = json!({"type": "Utilization", "averageUtilization": 50});
        let average = |amount| json!({"type": "AverageValue", "averageValue": amount});
        let queue = json!({"name": "queue"});
        let hits = json!({"name": "hits"});
        let ingress = json!({"kind": "Ingress", "name": "i"});
        let metrics = [
            metric_spec("Resource", "resource", json!({"name": "cpu", "target": utilization})),
            metric_spec(
                "ContainerResource",
                "containerResource",
                json!({"name": "memory", "container": "c", "target": average("1Gi")}),
            ),
            metric_spec(
                "Pods",
                "pods",
                json!({"metric": {"name": "requests"}, "target": average("10")}),
            ),
            metric_spec(
                "Object",
                "object",
                json!({"metric": hits, "describedObject": ingress,
                "target": {"type": "Value", "value": "10"}}),
            ),
            metric_spec("External", "external", json!({"metric": queue, "target": average("10")})),
        ];
        let now = |key: &str, current: Value| json!({key: {"current": current}});
        let current = [
            now("resource", json!({"averageUtilization": 90, "averageValue": "90m"})),
            json!({"type": ""}),
            now("pods", json!({"averageValue": "19500m"})),
            now("object", json!({"value": "30"})),
            now("external", json!({"averageValue": "30"})),
        ];
        let policy = |kind: &str, value| json!({"type": kind, "value": value, "periodSeconds": 15});
        let up = json!({"stabilizationWindowSeconds": 0, "selectPolicy": "Max",
            "policies": [policy("Pods", 4), policy("Percent", 100)]});
        let down = json!({"selectPolicy": "Min", "policies": [policy("Percent", 100)]});
        json!({
            "metadata": {"name": "web", "namespace": "default",
                "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"minReplicas": 1, "maxReplicas": 10, "metrics": metrics,
                "scaleTargetRef": {"kind": "Deployment", "name": "web"},
                "behavior": {"scaleUp": up, "scaleDown": down}},
            "status": {"currentReplicas": 2, "desiredReplicas": 4, "currentMetrics": current,
                "conditions": [{"type": "AbleToScale", "status": "True",
                    "reason": "SucceededRescale", "message": "able"}]},
        })
    }

    #[test]
    fn all_metric_types_are_described_like_kubectl() {
        let mut page = Page::new(jiff::Timestamp::UNIX_EPOCH);
        let autoscaler = autoscaler_with_all_metrics();
        describe(&mut page, &autoscaler, None);
        let local_date = date(&autoscaler["metadata"]["creationTimestamp"]);
        assert_eq!(page.finish(), EXPECTED.replace("Thu, 01 Jan 2026 00:00:00 +0000", &local_date));
    }
}
