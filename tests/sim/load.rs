//! A fake external metrics server for autoscalers. A metric's value is encoded in its name, so a user changes the load
//! by naming another metric.

use serde_json::{Value, json};

const PREFIX: &str = "load-";

/// The metric that demands `pods` pods.
pub fn metric(pods: u32) -> Value {
    json!({"type": "External", "external": {
        "metric": {"name": format!("{PREFIX}{pods}")},
        "target": {"type": "AverageValue", "averageValue": "1"},
    }})
}

/// The number of pods that an autoscaler's metric demands.
pub fn of(autoscaler: &Value) -> Option<u64> {
    let name = autoscaler["spec"]["metrics"][0]["external"]["metric"]["name"].as_str()?;
    name.strip_prefix(PREFIX)?.parse().ok()
}

/// The response for `path`, or `None` if it is not an external metrics path.
pub fn respond(path: &str) -> Option<Value> {
    let (_, load) = path.strip_prefix("/apis/external.metrics.k8s.io/")?.rsplit_once(PREFIX)?;
    Some(json!({"items": [{"value": load}]}))
}
