//! Property tests of patches.

use super::{json, merge, strategic};
use crate::schema::{self, FieldValidation, Schema, TypeId};
use proptest::prelude::*;
use serde_json::{Value, json};

fn pod() -> (&'static Schema, TypeId) {
    let schema = schema::builtin();
    (schema, schema.id("core.v1.Pod").unwrap())
}

fn strategically(object: &Value, patch: &Value) -> Value {
    let (schema, pod) = pod();
    strategic::apply(schema, pod, object.clone(), patch).unwrap()
}

/// Generates a container with the fields that a merge can change.
fn container() -> impl Strategy<Value = Value> {
    let env = prop::collection::btree_map("[A-C]", "[xy]", 0..3);
    let args = prop::option::of(prop::collection::vec("[ab]", 0..3));
    ("[a-e]", "[xy]", env, args).prop_map(|(name, image, env, args)| {
        let env: Vec<Value> =
            env.into_iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
        let mut container = json!({"name": name, "image": image, "env": env});
        if let Some(args) = args {
            container["args"] = json!(args);
        }
        container
    })
}

/// A pod with unique container names.
fn object() -> impl Strategy<Value = Value> {
    let containers = prop::collection::vec(container(), 1..5);
    let labels = prop::collection::btree_map("[a-c]", "[xy]", 0..3);
    let finalizers = prop::collection::btree_set("[fgh]", 0..3);
    (containers, labels, finalizers).prop_map(|(mut containers, labels, finalizers)| {
        containers.sort_by_key(|c| c["name"].to_string());
        containers.dedup_by_key(|c| c["name"].clone());
        json!({
            "metadata": {"name": "p", "labels": labels, "finalizers": finalizers},
            "spec": {"containers": containers},
        })
    })
}

fn names(list: &Value) -> Vec<String> {
    let list = list.as_array().cloned().unwrap_or_default();
    list.iter().map(|item| item["name"].to_string()).collect()
}

proptest! {
    #[test]
    fn an_empty_strategic_merge_changes_nothing(object in object()) {
        prop_assert_eq!(strategically(&object, &json!({})), object.clone());
        prop_assert_eq!(strategically(&object, &Value::Null), object);
    }

    #[test]
    fn an_object_merges_into_itself(object in object()) {
        prop_assert_eq!(strategically(&object, &object), object);
    }

    #[test]
    fn strategic_merge_is_idempotent(object in object(), patch in object()) {
        let once = strategically(&object, &patch);
        prop_assert_eq!(strategically(&once, &patch), once);
    }

    #[test]
    fn a_strategic_merge_keeps_and_adds_items(object in object(), patch in object()) {
        let merged = names(&strategically(&object, &patch)["spec"]["containers"]);
        for name in names(&object["spec"]["containers"]).iter().chain(&names(&patch["spec"]["containers"])) {
            prop_assert_eq!(merged.iter().filter(|n| *n == name).count(), 1, "{}", name);
        }
    }

    #[test]
    fn set_element_order_is_applied(object in object(), seed in any::<u64>()) {
        let mut order: Vec<Value> = object["spec"]["containers"].as_array().unwrap().iter()
            .map(|c| json!({"name": c["name"]})).collect();
        let length = order.len();
        order.rotate_left(seed as usize % length);
        let patch = json!({"spec": {"$setElementOrder/containers": order}});
        let merged = strategically(&object, &patch);
        prop_assert_eq!(names(&merged["spec"]["containers"]), names(&json!(order)));
    }

    #[test]
    fn a_deleted_item_is_gone_and_the_others_are_not(object in object(), pick in any::<usize>()) {
        let all = names(&object["spec"]["containers"]);
        let gone = all[pick % all.len()].trim_matches('"').to_owned();
        let patch = json!({"spec": {"containers": [{"name": gone, "$patch": "delete"}]}});
        let left = names(&strategically(&object, &patch)["spec"]["containers"]);
        let expected: Vec<String> =
            all.into_iter().filter(|n| n.trim_matches('"') != gone).collect();
        prop_assert_eq!(left, expected);
    }

    #[test]
    fn merged_objects_can_be_decoded(object in object(), patch in object()) {
        let (schema, pod) = pod();
        for merged in [strategically(&object, &patch), {
            let mut merged = object.clone();
            merge(&mut merged, &patch);
            merged
        }] {
            prop_assert!(schema::check(schema, pod, merged, FieldValidation::Strict).is_ok());
        }
    }

    #[test]
    fn json_patch_add_then_remove_is_a_no_op(object in object(), value in object()) {
        let patch = json!([
            {"op": "add", "path": "/spec/x~1y", "value": value},
            {"op": "test", "path": "/spec/x~1y", "value": value},
            {"op": "copy", "from": "/spec/x~1y", "path": "/spec/z"},
            {"op": "remove", "path": "/spec/x~1y"},
            {"op": "move", "from": "/spec/z", "path": "/spec/a"},
            {"op": "remove", "path": "/spec/a"},
        ]);
        let operations = json::read(pod().0, patch.to_string().as_bytes()).unwrap();
        prop_assert_eq!(json::apply(object.clone(), &operations).unwrap(), object);
    }

    #[test]
    fn json_patch_test_passes_only_for_equal_values(object in object(), other in object()) {
        let patch = json!([{"op": "test", "path": "", "value": other}]);
        let operations = json::read(pod().0, patch.to_string().as_bytes()).unwrap();
        prop_assert_eq!(json::apply(object.clone(), &operations).is_ok(), object == other);
    }
}
