//! PodResizeValidator: rejects a resize that the pod's node could never satisfy.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use rkube_api::object::text;
use rkube_api::quantity::Quantity;
use rkube_api::{ApiError, Cause, quota};
use rkube_store::Key;
use serde_json::Value;

/// Compares the requests of a resized pod with its node's allocatable CPU and memory.
pub struct PodResizeValidator;

impl Plugin for PodResizeValidator {
    fn name(&self) -> &'static str {
        "PodResizeValidator"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        a.operation == Operation::Update && a.subresource == "resize"
    }

    fn validate_now(&self, context: &PluginContext, a: &Attributes<'_>) -> Result<(), ApiError> {
        let spec = &a.object["spec"];
        let name = text(&spec["nodeName"]);
        if name.is_empty() || *spec == a.old["spec"] {
            return Ok(());
        }
        let node = context.storage.view().get(&Key::new("nodes", "", name));
        let node: Value = node
            .and_then(|node| serde_json::from_slice(&node.json()).ok())
            .ok_or_else(|| a.forbidden(format!("node {name:?} not found")))?;
        let shortages = shortages(spec, &node["status"]["allocatable"]).join("; ");
        if shortages.is_empty() {
            return Ok(());
        }
        let mut error =
            a.forbidden(format!("node didn't have enough allocatable resources: {shortages}"));
        let reason = "NodeCapacity".into();
        error.causes.push(Cause { reason, message: String::new(), field: String::new() });
        Err(error)
    }
}

/// Describes each request that exceeds `allocatable`, in millicores or bytes.
fn shortages(spec: &Value, allocatable: &Value) -> Vec<String> {
    let requests = quota::total(spec, "requests");
    let shortage = |name: &str| {
        let amount = |q: Quantity| if name == "cpu" { q.as_milli() } else { q.value() };
        let requested = amount(*requests.get(name)?);
        let allocatable = Quantity::from_value(&allocatable[name]).map_or(0, amount);
        (requested > allocatable)
            .then(|| format!("{name}, requested: {requested}, allocatable: {allocatable}"))
    };
    ["cpu", "memory"].into_iter().filter_map(shortage).collect()
}
