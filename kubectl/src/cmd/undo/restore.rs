//! Computes the object that `undo` writes, and what it cannot bring back. No I/O.

use rkube_api::claims::BOUND_BY_CONTROLLER;
use rkube_api::extensions::annotations::{self, Content};
use rkube_api::meta::LAST_APPLIED;
use rkube_api::meta::{metadata_str, str_at};
use rkube_api::object;
use rkube_api::object::{controller, list};
use rkube_cli::edit::without_server_fields;
use rkube_cli::threeway;
use rkube_cli::values::remove;
use serde_json::Value;

/// The labels from which a Job's selector is generated.
const JOB_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];

/// The object to write.
#[derive(Debug)]
pub struct Restored {
    pub object: Value,
    /// What the write does not bring back.
    pub notes: Vec<String>,
}

/// The kind of a built-in object that needs special treatment; empty for a custom kind of the same name.
fn builtin_kind(object: &Value) -> &str {
    match str_at(object, &["apiVersion"]) {
        "v1" | "batch/v1" | "apiextensions.k8s.io/v1" => str_at(object, &["kind"]),
        _ => "",
    }
}

/// The fields of `spec` that the control plane assigns once.
fn assigned_fields(object: &Value) -> &'static [&'static str] {
    match builtin_kind(object) {
        "Pod" => &["nodeName", "ephemeralContainers"],
        "Node" => &["podCIDR", "podCIDRs"],
        "Service" => &["clusterIP", "clusterIPs", "healthCheckNodePort"],
        "PersistentVolumeClaim" => &["volumeName"],
        "PersistentVolume" => &["claimRef"],
        _ => &[],
    }
}

/// Returns the part of an object that its users specify, without what the history redacts.
fn specified(object: &Value) -> Value {
    let mut object = object.clone();
    if builtin_kind(&object) == "Secret" {
        remove(&mut object, &[], "data");
        remove(&mut object, &["metadata"], "annotations");
    }
    without_server_fields(object)
}

/// The kind and name of the object's controller, as in `replicaset/web-1`.
fn controller_of(object: &Value) -> Option<String> {
    let owner = controller(object)?;
    Some(format!("{}/{}", str_at(owner, &["kind"]).to_lowercase(), str_at(owner, &["name"])))
}

fn secret_keys(secret: &Value) -> String {
    let keys = secret["data"].as_object().into_iter().flat_map(|data| data.keys());
    keys.map(String::as_str).collect::<Vec<_>>().join(", ")
}

/// Reverses the change from `before` to `after` in the live object. What controllers wrote since then stays.
pub fn revert(live: &Value, before: &Value, after: &Value) -> Restored {
    let mut object = live.clone();
    let patch = threeway::json_merge_two_way(&specified(after), &specified(before));
    json_patch::merge(&mut object, &patch);
    let mut notes = Vec::new();
    let holder = &live["spec"]["claimRef"];
    if builtin_kind(live) == "PersistentVolume"
        && holder["uid"].is_string()
        && object["spec"]["claimRef"] != *holder
    {
        // With the reference to an earlier claim, the present one would lose its volume.
        object["spec"]["claimRef"] = holder.clone();
        notes.push("spec.claimRef stays, because the volume has been bound since.".to_owned());
    }
    if builtin_kind(live) == "Secret" {
        notes.push(
            "The history has no values of Secrets, so its data and annotations stay.".to_owned(),
        );
    }
    if let Some(owner) = controller_of(live) {
        notes.push(format!("The object is controlled by {owner}, which may overwrite the result."));
    }
    Restored { object, notes }
}

/// Like [`revert`], for a change that other changes may have followed.
///
/// # Errors
///
/// Why the result would discard a later change.
pub fn revert_earlier(live: &Value, before: &Value, after: &Value) -> Result<Restored, String> {
    if object::uid(live) != object::uid(after) {
        return Err("changed an earlier object of that name. Use --to".into());
    }
    let [mut before, mut after, present] = [before, after, live].map(specified);
    // The manifest of a later apply stays.
    let manifest = |object: &Value| object["metadata"]["annotations"][LAST_APPLIED].clone();
    if manifest(&after) != manifest(&present) {
        for version in [&mut before, &mut after] {
            remove(version, &["metadata", "annotations"], LAST_APPLIED);
        }
    }
    match changed_since(&threeway::json_merge_two_way(&after, &before), &after, &present) {
        None => Ok(revert(live, &before, &after)),
        Some(path) => Err(format!(
            "changed {}, which has changed again since. Undo the later change first, or use --to",
            path.join(".")
        )),
    }
}

/// The path of a field that a merge patch replaces, and that differs between two versions.
fn changed_since<'a>(patch: &'a Value, old: &Value, new: &Value) -> Option<Vec<&'a str>> {
    match patch.as_object() {
        Some(fields) if old.is_object() && new.is_object() => {
            fields.iter().find_map(|(key, patch)| {
                let rest = changed_since(patch, &old[key], &new[key])?;
                Some([vec![key.as_str()], rest].concat())
            })
        }
        _ => (old != new).then(Vec::new),
    }
}

/// Returns the live object to an earlier version, which may be that of a deleted object of the same name.
pub fn reset(live: &Value, earlier: &Value) -> Restored {
    let mut earlier = earlier.clone();
    for field in ["finalizers", "ownerReferences"] {
        remove(&mut earlier, &["metadata"], field);
        if let Some(value) = live["metadata"].get(field) {
            earlier["metadata"][field] = value.clone();
        }
    }
    for field in assigned_fields(live) {
        if let Some(value) = live["spec"].get(field) {
            earlier["spec"][field] = value.clone();
        }
    }
    revert(live, &earlier, live)
}

/// Prepares a deleted object for its creation.
///
/// # Errors
///
/// Why the object must not be created again.
pub fn recreate(deleted: &Value) -> Result<Restored, String> {
    // A StatefulSet would create its claim again without the data.
    let is_of_set = |owner: &String| {
        deleted["kind"] == "PersistentVolumeClaim" && owner.starts_with("statefulset/")
    };
    if let Some(owner) = controller_of(deleted).filter(|owner| !is_of_set(owner)) {
        return Err(format!(
            "it was controlled by {owner}, which creates its own objects. Undo the change of {owner} instead"
        ));
    }
    let mut object = specified(deleted);
    for (key, value) in deleted["metadata"]["annotations"].as_object().into_iter().flatten() {
        if annotations::content(key) == Content::DurableStatus {
            object["metadata"]["annotations"][key] = value.clone();
        }
    }
    let mut notes = vec!["The object gets a new UID and a new status.".to_owned()];
    let mut note = |text: &str| notes.push(text.to_owned());
    // A reference to a deleted owner would make the garbage collector delete the object again.
    if remove(&mut object, &["metadata"], "ownerReferences").is_some() {
        note("Its owner references are not restored.");
    }
    if remove(&mut object, &["metadata"], "finalizers").is_some() {
        note("Its finalizers are not restored; controllers add theirs again.");
    }
    match builtin_kind(deleted) {
        "Secret" => {
            return Err(format!(
                "the history has no values of Secrets. Create it again with `rkubectl create secret`; its keys were: {}",
                secret_keys(deleted)
            ));
        }
        "CustomResourceDefinition" => {
            note("Its custom objects are not restored. Undo each of them.")
        }
        "Pod" | "Node" => {
            for field in assigned_fields(deleted) {
                if remove(&mut object, &["spec"], field).is_some() {
                    note(&format!("spec.{field} is not restored."));
                }
            }
        }
        "PersistentVolumeClaim"
            if deleted["metadata"]["annotations"].get(BOUND_BY_CONTROLLER).is_some() =>
        {
            remove(&mut object, &["spec"], "volumeName");
        }
        "PersistentVolume" => {
            note("Data that was deleted with the volume is not restored.");
            // With the UID of a deleted claim, the volume would be released and reclaimed at once.
            remove(&mut object, &["spec", "claimRef"], "uid");
            remove(&mut object, &["spec", "claimRef"], "resourceVersion");
        }
        "Job" => {
            note("The Job runs again from the start.");
            if deleted["spec"]["manualSelector"] != true {
                remove(&mut object, &["spec"], "selector");
                for label in JOB_LABELS {
                    remove(&mut object, &["metadata", "labels"], label);
                    remove(&mut object, &["spec", "template", "metadata", "labels"], label);
                }
            }
        }
        _ if deleted["spec"].get("template").or(deleted["spec"].get("jobTemplate")).is_some() => {
            note("The objects that it owned are not restored; its controller creates new ones.");
        }
        _ => {}
    }
    Ok(Restored { object, notes })
}

/// Removes a Service's cluster IPs or node ports if the path of a rejected field is one of them. Returns what it removed.
pub fn release_allocation(service: &mut Value, rejected_field: &str) -> Option<&'static str> {
    if builtin_kind(service) != "Service" {
        return None;
    }
    let spec = service["spec"].as_object_mut()?;
    if rejected_field.starts_with("spec.clusterIP") {
        spec.remove("clusterIPs");
        return spec.remove("clusterIP").map(|_| "cluster IP");
    }
    if rejected_field == "spec.healthCheckNodePort" {
        return spec.remove("healthCheckNodePort").map(|_| "health check node port");
    }
    let index = rejected_field.strip_prefix("spec.ports[")?.strip_suffix("].nodePort")?;
    let port = spec.get_mut("ports")?.get_mut(index.parse::<usize>().ok()?)?;
    port.as_object_mut()?.remove("nodePort").map(|_| "node port")
}

/// The managed fields that let the earlier managers apply again without a conflict. `None` if the earlier version was
/// not managed by server-side apply.
pub fn earlier_managers(earlier: &Value, written: &Value) -> Option<Value> {
    let entries = |object: &Value, of_subresource: bool| -> Vec<Value> {
        let managers = list(&object["metadata"]["managedFields"]).iter();
        managers
            .filter(|entry| entry.get("subresource").is_some() == of_subresource)
            .cloned()
            .collect()
    };
    let mut managers = entries(earlier, false);
    let was_applied = managers.iter().any(|entry| entry["operation"] == "Apply");
    managers.extend(entries(written, true));
    // The data of a Secret is not restored, so its managers must stay too.
    (was_applied && builtin_kind(written) != "Secret").then(|| managers.into())
}

/// Whether two versions are of the same object and differ only in what controllers report.
pub fn is_same_intent(a: &Value, b: &Value) -> bool {
    object::uid(a) == object::uid(b)
        && a.get("data") == b.get("data")
        && metadata_str(b, "deletionTimestamp").is_empty()
        && specified(a) == specified(b)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_api::claims::{LOCAL_NODE, OPERATION};
    use rkube_api::extensions::acme;
    use rkube_api::extensions::standby::ROLES;
    use rkube_wire::history::REDACTED_ANNOTATION;
    use serde_json::json;

    fn object(api_version: &str, kind: &str, mut rest: Value) -> Value {
        json_patch::merge(
            &mut rest,
            &json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "a"}}),
        );
        rest
    }

    #[test]
    fn earlier_change_is_reverted_unless_its_fields_have_changed_again() {
        let version = |a: &str, b: &str| {
            let metadata = json!({"annotations": {LAST_APPLIED: format!("{a}{b}")}});
            object("v1", "ConfigMap", json!({"metadata": metadata, "data": {"a": a, "b": b}}))
        };
        let before = version("1", "1");
        let after = version("2", "1");
        assert_eq!(revert_earlier(&after, &before, &after).unwrap().object, before);
        let restored = revert_earlier(&version("2", "2"), &before, &after).unwrap().object;
        assert_eq!(restored["data"], json!({"a": "1", "b": "2"}));
        assert_eq!(restored["metadata"]["annotations"][LAST_APPLIED], "22");
        let error = revert_earlier(&version("3", "1"), &before, &after).unwrap_err();
        assert!(error.starts_with("changed data.a, which has changed again"), "{error}");
        let mut successor = after.clone();
        successor["metadata"]["uid"] = "other".into();
        assert!(revert_earlier(&successor, &before, &after).is_err());
    }

    #[test]
    fn revert_keeps_what_controllers_wrote_since() {
        let version = |image: &str, replicas: u32, annotations: Value| {
            let metadata = json!({"annotations": annotations, "resourceVersion": image});
            let rest =
                json!({"metadata": metadata, "spec": {"image": image, "replicas": replicas}});
            object("apps/v1", "Deployment", rest)
        };
        let revision = json!({"deployment.kubernetes.io/revision": "2", "team": "a"});
        let live = version("new", 7, revision);
        let restored = revert(
            &live,
            &version("old", 1, Value::Null),
            &version("new", 1, json!({"team": "a"})),
        );
        assert_eq!(restored.object["spec"], json!({"image": "old", "replicas": 7}));
        assert_eq!(
            restored.object["metadata"],
            json!({"name": "a", "resourceVersion": "new", "annotations": {"deployment.kubernetes.io/revision": "2"}})
        );
    }

    #[test]
    fn redacted_values_are_never_written() {
        let metadata = json!({"annotations": {"owner": "ann"}});
        let live = object("v1", "Secret", json!({"metadata": metadata, "data": {"a": "YQ=="}}));
        let metadata = json!({"annotations": {REDACTED_ANNOTATION: "true", "owner": ""}, "labels": {"x": "y"}});
        let earlier =
            object("v1", "Secret", json!({"metadata": metadata, "data": {"a": "", "b": ""}}));
        let mut expected = live.clone();
        expected["metadata"]["labels"] = json!({"x": "y"});
        assert_eq!(reset(&live, &earlier).object, expected);
        assert!(recreate(&earlier).unwrap_err().ends_with("its keys were: a, b"));
    }

    #[test]
    fn reset_keeps_assigned_fields_and_finalizers() {
        let live = json!({"metadata": {"finalizers": ["f"]}, "spec": {"volumeName": "v", "x": 2}});
        let live = object("v1", "PersistentVolumeClaim", live);
        let earlier = object("v1", "PersistentVolumeClaim", json!({"spec": {"x": 1}}));
        let restored = reset(&live, &earlier).object;
        assert_eq!(restored["spec"], json!({"volumeName": "v", "x": 1}));
        assert_eq!(restored["metadata"], live["metadata"]);
    }

    #[test]
    fn reset_keeps_the_present_status_in_annotations() {
        for (api_version, kind, key) in
            [("v1", "PersistentVolume", ROLES), ("networking.k8s.io/v1", "Ingress", acme::STATUS)]
        {
            let version = |status: &str, team: &str| {
                let annotations = json!({key: status, "team": team});
                object(api_version, kind, json!({"metadata": {"annotations": annotations}}))
            };
            let restored = reset(&version("new", "b"), &version("old", "a")).object;
            assert_eq!(restored["metadata"]["annotations"], json!({key: "new", "team": "a"}));
        }
    }

    #[test]
    fn recreated_volume_keeps_the_location_of_its_data() {
        let annotations = json!({ROLES: "roles", LOCAL_NODE: "a", OPERATION: "backup"});
        let deleted =
            object("v1", "PersistentVolume", json!({"metadata": {"annotations": annotations}}));
        let restored = recreate(&deleted).unwrap().object;
        assert_eq!(restored["metadata"]["annotations"], json!({ROLES: "roles", LOCAL_NODE: "a"}));
    }

    #[test]
    fn recreate_drops_what_belonged_to_the_deleted_object() {
        let spec = |api_version: &str, kind: &str, rest: Value| {
            recreate(&object(api_version, kind, rest))
                .map(|restored| restored.object["spec"].clone())
        };
        let template = json!({"metadata": {"labels": {"controller-uid": "1", "app": "a"}}});
        assert_eq!(
            spec("batch/v1", "Job", json!({"spec": {"selector": {}, "template": template}})),
            Ok(json!({"template": {"metadata": {"labels": {"app": "a"}}}}))
        );
        let claim = |annotations: Value| {
            let rest =
                json!({"metadata": {"annotations": annotations}, "spec": {"volumeName": "v"}});
            spec("v1", "PersistentVolumeClaim", rest)
        };
        assert_eq!(claim(json!({BOUND_BY_CONTROLLER: "yes"})), Ok(json!({})));
        assert_eq!(claim(json!({})), Ok(json!({"volumeName": "v"})));
        assert_eq!(
            spec(
                "v1",
                "PersistentVolume",
                json!({"spec": {"claimRef": {"name": "c", "uid": "1"}}})
            ),
            Ok(json!({"claimRef": {"name": "c"}}))
        );
        let owner = json!({"kind": "ReplicaSet", "name": "web", "controller": true});
        let owned = spec("v1", "Pod", json!({"metadata": {"ownerReferences": [owner]}}));
        assert!(owned.unwrap_err().contains("replicaset/web"));
    }
}
