//! In-place resizes of a pod that its node does not apply.

use crate::object::{condition_text, plain, time};
use crate::rules::capacity::{milli, patch_resources};
use crate::{Finding, Remedy};
use rkube_api::object::{condition, list, name, namespace, text};
use serde_json::Value;

pub fn of_pod(pod: &Value) -> Vec<Finding> {
    let pending = condition(pod, "PodResizePending");
    let started = condition(pod, "PodResizeInProgress");
    let node = text(&pod["spec"]["nodeName"]);
    let (reported, why, other) = match text(&pending["reason"]) {
        "Infeasible" => {
            (pending, format!("node {node} is too small"), "recreate the pod on a larger node")
        }
        "Deferred" => (
            pending,
            format!("node {node} has too little free capacity"),
            "stop other pods on the node",
        ),
        _ if started["reason"] == "Error" => {
            (started, "the node failed to apply it".into(), "restart the container")
        }
        _ => return Vec::new(),
    };
    let status = &pod["status"];
    let statuses =
        || list(&status["containerStatuses"]).iter().chain(list(&status["initContainerStatuses"]));
    let mut changes = Vec::new();
    let patch = patch_resources(&pod["spec"], |container| {
        let mut reverted = Value::Null;
        let Some(own) = statuses().find(|own| own["name"] == container["name"]) else {
            return reverted;
        };
        for field in ["requests", "limits"] {
            for (resource, has) in own["resources"][field].as_object().into_iter().flatten() {
                let wanted = &container["resources"][field][resource];
                if milli(wanted) != milli(has) {
                    let name = text(&own["name"]);
                    let from = plain(has);
                    let to = plain(wanted);
                    changes.push(format!(
                        "container {name} has {field}.{resource}={from}, and is to get {to}"
                    ));
                    reverted[field][resource] = has.clone();
                }
            }
        }
        reverted
    });
    let revert = patch.map(|spec| {
        let patch = serde_json::json!({"spec": spec}).to_string();
        Remedy::new("go back to the resources that it has").run(
            namespace(pod),
            "patch pod {} --subresource=resize -p {}",
            &[name(pod), &patch],
        )
    });
    let finding = Finding::warning("ResizeStuck", pod, format!("it is not resized, because {why}"))
        .all_evidence(changes)
        .evidence(condition_text(reported))
        .since(time(&reported["lastTransitionTime"]));
    vec![finding.remedy(revert).remedy(Remedy::new(other))]
}
