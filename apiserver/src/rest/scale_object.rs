//! Converts between a workload and its autoscaling/v1 Scale.

use rkube_api::registry::Kind;
use rkube_api::selector::LabelSelector;
use serde_json::{Value, json};

/// The name of the `Scale` type in the schema.
pub const TYPE: &str = "autoscaling.v1.Scale";
pub const API_VERSION: &str = "autoscaling/v1";

/// Builds the `Scale` of an object.
pub fn scale_of(kind: &Kind, value: &Value) -> Value {
    let metadata = &value["metadata"];
    let mut spec = json!({});
    let (wanted, present, selector) = match kind.custom.as_ref().and_then(|c| c.scale.as_ref()) {
        Some(paths) => {
            let at = |path: &[String]| path.iter().try_fold(value, |v, key| v.get(key));
            let desired = at(&paths.spec_replicas).and_then(Value::as_i64);
            let selector = paths.selector.as_deref().and_then(at).and_then(Value::as_str);
            let present = at(&paths.status_replicas).and_then(Value::as_i64);
            (desired, present, selector.unwrap_or("").to_owned())
        }
        None => {
            let selector = &value["spec"]["selector"];
            let selector = match value["kind"].as_str() {
                // A ReplicationController's selector is a plain label map.
                Some("ReplicationController") => {
                    LabelSelector::from_value(&json!({"matchLabels": selector}))
                }
                _ => LabelSelector::from_value(selector),
            };
            (
                value["spec"]["replicas"].as_i64(),
                value["status"]["replicas"].as_i64(),
                selector.map(|s| s.to_string()).unwrap_or_default(),
            )
        }
    };
    if let Some(replicas) = wanted {
        spec["replicas"] = replicas.into();
    }
    json!({
        "kind": "Scale", "apiVersion": API_VERSION,
        "metadata": {
            "name": metadata["name"], "namespace": metadata["namespace"], "uid": metadata["uid"],
            "resourceVersion": metadata["resourceVersion"],
            "creationTimestamp": metadata["creationTimestamp"],
        },
        "spec": spec,
        "status": {
            "replicas": present.unwrap_or(0),
            "selector": selector,
        },
    })
}

/// Sets the desired replicas at the kind's path.
pub fn set_replicas(kind: &Kind, value: &mut Value, replicas: i64) {
    let custom = kind.custom.as_ref().and_then(|c| c.scale.as_ref());
    let path: Vec<&str> = match custom {
        Some(paths) => paths.spec_replicas.iter().map(String::as_str).collect(),
        None => vec!["spec", "replicas"],
    };
    let mut place = value;
    for key in path {
        if !place.is_object() {
            *place = json!({});
        }
        place = &mut place[key];
    }
    *place = replicas.into();
}
