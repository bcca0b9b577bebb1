//! The server of external metrics that autoscalers ask. A metric says what its name says, so a user changes
//! the load by naming another one.

use serde_json::{Value, json};

const PREFIX: &str = "load-";

/// The metric that asks for so many pods.
pub fn metric(pods: u32) -> Value {
    json!({"type": "External", "external": {
        "metric": {"name": format!("{PREFIX}{pods}")},
        "target": {"type": "AverageValue", "averageValue": "1"},
    }})
}

/// For how many pods the metric of an autoscaler asks.
pub fn of(autoscaler: &Value) -> Option<u64> {
    let name = autoscaler["spec"]["metrics"][0]["external"]["metric"]["name"].as_str()?;
    name.strip_prefix(PREFIX)?.parse().ok()
}

/// None if the path is another server's.
pub fn answer(path: &str) -> Option<Value> {
    let (_, load) = path.strip_prefix("/apis/external.metrics.k8s.io/")?.rsplit_once(PREFIX)?;
    Some(json!({"items": [{"value": load}]}))
}
