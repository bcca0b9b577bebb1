//! The rules about objects that several components share, for objects in JSON. [`typed`] has their equivalents for
//! the structs of k8s-openapi.
//!
//! As in Go, a field that is absent or has another type reads as its zero value.

pub mod references;
pub mod typed;

use serde_json::Value;

/// An annotation of a pod. A ReplicaSet deletes the pods with the lowest value first.
pub const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// A string, or `""`.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Like [`text`], but returns a copy.
pub fn owned_text(value: &Value) -> String {
    text(value).to_owned()
}

/// The [`owned_text`] of each item of an array.
pub fn owned_texts(value: &Value) -> Vec<String> {
    list(value).iter().map(owned_text).collect()
}

/// An integer, or 0.
pub fn number(value: &Value) -> i64 {
    value.as_i64().unwrap_or_default()
}

/// Whether a field has its zero value, and can be omitted.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The items of an array, or none.
pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The fields of a JSON object, or none.
pub fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

pub fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

pub fn namespace(object: &Value) -> &str {
    text(&object["metadata"]["namespace"])
}

pub fn uid(object: &Value) -> &str {
    text(&object["metadata"]["uid"])
}

/// The value of an annotation, or `""`.
pub fn annotation<'a>(object: &'a Value, key: &str) -> &'a str {
    find_annotation(object, key).unwrap_or_default()
}

/// Like [`annotation`], but distinguishes an absent annotation from an empty one.
pub fn find_annotation<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object["metadata"]["annotations"][key].as_str()
}

/// Whether an object is being deleted.
pub fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

/// The condition of a type, or null.
pub fn condition<'a>(object: &'a Value, kind: &str) -> &'a Value {
    list(&object["status"]["conditions"]).iter().find(|c| c["type"] == kind).unwrap_or(&Value::Null)
}

/// The owner reference of an object's controller.
pub fn controller(object: &Value) -> Option<&Value> {
    list(&object["metadata"]["ownerReferences"]).iter().find(|owner| owner["controller"] == true)
}

/// Whether a pod is ready and not terminating.
pub fn is_ready(pod: &Value) -> bool {
    !is_terminating(pod) && condition(pod, "Ready")["status"] == "True"
}

/// Whether a node has stopped reporting to the control plane.
pub fn is_node_unreachable(node: &Value) -> bool {
    condition(node, "Ready")["status"] == "Unknown"
}

/// Whether a node reports that it is ready.
pub fn is_node_ready(node: &Value) -> bool {
    condition(node, "Ready")["status"] == "True"
}

/// Whether a pod in this phase never runs again.
pub fn is_final_phase(phase: &str) -> bool {
    matches!(phase, "Succeeded" | "Failed")
}

/// Whether a pod has succeeded or failed.
pub fn is_finished(pod: &Value) -> bool {
    is_final_phase(text(&pod["status"]["phase"]))
}

/// Whether an init container keeps running beside the pod's containers.
pub fn is_sidecar(init_container: &Value) -> bool {
    init_container["restartPolicy"] == "Always"
}

/// The init containers and containers of a pod spec.
pub fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    list(&spec["initContainers"]).iter().chain(list(&spec["containers"]))
}

/// The names of the claims that a pod uses. The claims of ephemeral volumes are named after the pod.
pub fn claims_of(pod: &Value) -> Vec<String> {
    let claim = |volume: &Value| match text(&volume["persistentVolumeClaim"]["claimName"]) {
        "" if volume["ephemeral"].is_object() => {
            Some(format!("{}-{}", name(pod), text(&volume["name"])))
        }
        "" => None,
        claim => Some(claim.to_owned()),
    };
    list(&pod["spec"]["volumes"]).iter().filter_map(claim).collect()
}

/// The most that a pod's containers need at one time: the sum of its containers and sidecars, or the need of an init
/// container together with the sidecars before it.
///
/// `init` has the amount of each init container, and whether it is a sidecar. `raise` keeps the larger of two amounts.
pub fn peak<T: Default>(
    containers: impl Iterator<Item = T>,
    init: impl Iterator<Item = (T, bool)>,
    add: impl Fn(&mut T, &T),
    raise: impl Fn(&mut T, &T),
) -> T {
    let mut sum = T::default();
    let mut sidecars = T::default();
    let mut starting = T::default();
    for amount in containers {
        add(&mut sum, &amount);
    }
    for (mut amount, is_sidecar) in init {
        if is_sidecar {
            add(&mut sum, &amount);
            add(&mut sidecars, &amount);
        } else {
            add(&mut amount, &sidecars);
            raise(&mut starting, &amount);
        }
    }
    raise(&mut sum, &starting);
    sum
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    #[test]
    fn typed_rules_agree_with_those_for_json() {
        let owner = |uid, controller| json!({"apiVersion": "v1", "kind": "K", "name": "n", "uid": uid, "controller": controller});
        for (phase, policy, owners, expected) in [
            ("Running", None, json!([]), (false, false, None)),
            ("Failed", Some("Never"), json!([owner("a", false)]), (true, false, None)),
            (
                "Succeeded",
                Some("Always"),
                json!([owner("a", false), owner("b", true)]),
                (true, true, Some("b")),
            ),
        ] {
            let init = json!({"name": "i", "restartPolicy": policy});
            let pod = json!({"metadata": {"ownerReferences": owners}, "status": {"phase": phase}});
            let owner = controller(&pod).map(|owner| text(&owner["uid"]));
            assert_eq!((is_finished(&pod), is_sidecar(&init), owner), expected);
            let pod = serde_json::from_value::<Pod>(pod).unwrap();
            let init = serde_json::from_value(init).unwrap();
            let owner = typed::controller_of(&pod.metadata).map(|owner| owner.uid.as_str());
            assert_eq!(
                (typed::is_finished(pod.status.as_ref()), typed::is_sidecar(&init), owner),
                expected
            );
        }
    }

    #[test]
    fn claims_include_ephemeral_volumes() {
        let volumes = json!([{"name": "a", "persistentVolumeClaim": {"claimName": "data"}},
            {"name": "scratch", "ephemeral": {}}, {"name": "b", "emptyDir": {}}]);
        let pod = json!({"metadata": {"name": "p"}, "spec": {"volumes": volumes}});
        assert_eq!(claims_of(&pod), ["data", "p-scratch"]);
    }
}
