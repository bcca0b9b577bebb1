//! Field paths (`spec/template/spec/containers/image`; lists are traversed item by item), cluster-scoped kinds, and the
//! order in which kinds are created.

use crate::kustomize::resource::Res;
use serde_json::{Map, Value};

/// Calls `then` for every value at `path`. With `create`, missing maps are created and a missing leaf is set to null.
pub fn visit(value: &mut Value, path: &str, create: bool, then: &mut dyn FnMut(&mut Value)) {
    if let Value::Array(items) = value {
        return items.iter_mut().for_each(|item| visit(item, path, create, then));
    }
    let Some((key, rest)) = step(path) else { return then(value) };
    if value.is_null() && create {
        *value = Value::Object(Map::new());
    }
    let Value::Object(map) = value else { return };
    if create && !map.contains_key(&key) {
        map.insert(key.clone(), Value::Null);
    }
    if let Some(inner) = map.get_mut(&key) {
        visit(inner, rest, create, then);
    }
}

/// Splits off the first key of a path. A slash within a key is written `\/`.
fn step(path: &str) -> Option<(String, &str)> {
    if path.is_empty() {
        return None;
    }
    let mut from = 0;
    while let Some(at) = path[from..].find('/').map(|at| at + from) {
        if at > 0 && path.as_bytes()[at - 1] == b'\\' {
            from = at + 1;
            continue;
        }
        return Some((path[..at].replace("\\/", "/"), &path[at + 1..]));
    }
    Some((path.replace("\\/", "/"), ""))
}

/// The path of the pod spec in a kind, if it has one.
pub fn pod_spec(kind: &str) -> Option<&'static str> {
    match kind {
        "Pod" => Some("spec"),
        "PodTemplate" => Some("template/spec"),
        "CronJob" => Some("spec/jobTemplate/spec/template/spec"),
        "Deployment"
        | "ReplicaSet"
        | "DaemonSet"
        | "StatefulSet"
        | "Job"
        | "ReplicationController" => Some("spec/template/spec"),
        _ => None,
    }
}

/// Cluster-scoped kinds that the registry lacks, since they are not stored or were removed.
const NOT_STORED: [&str; 6] = [
    "PodSecurityPolicy",
    "SelfSubjectAccessReview",
    "SelfSubjectRulesReview",
    "StorageVersion",
    "SubjectAccessReview",
    "TokenReview",
];

/// Whether a kind is cluster-scoped. Unknown kinds count as namespaced.
pub fn cluster_scoped(group: &str, kind: &str) -> bool {
    let mut known = rkube_api::registry::builtin().kinds.iter();
    known.any(|k| !k.namespaced && k.kind == kind && k.group == group) || NOT_STORED.contains(&kind)
}

const ORDER_FIRST: [&str; 22] = [
    "Namespace",
    "ResourceQuota",
    "StorageClass",
    "CustomResourceDefinition",
    "ServiceAccount",
    "PodSecurityPolicy",
    "Role",
    "ClusterRole",
    "RoleBinding",
    "ClusterRoleBinding",
    "ConfigMap",
    "Secret",
    "Endpoints",
    "Service",
    "LimitRange",
    "PriorityClass",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "Deployment",
    "StatefulSet",
    "CronJob",
    "PodDisruptionBudget",
];
const ORDER_LAST: [&str; 2] = ["MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"];

/// Sorts the objects into creation order, dependencies first.
pub fn sort(all: &mut [Res]) {
    all.sort_by_cached_key(|r| {
        let first = ORDER_FIRST.iter().position(|k| *k == r.kind());
        let last = ORDER_LAST.iter().position(|k| *k == r.kind());
        let rank = first.unwrap_or(ORDER_FIRST.len() + last.map_or(0, |l| l + 1));
        let or = |text: &str, other: &str| {
            if text.is_empty() { other.to_owned() } else { text.to_owned() }
        };
        let kind =
            format!("{}_{}_{}", or(r.group(), "~G"), or(r.version(), "~V"), or(r.kind(), "~K"));
        (rank, kind, or(r.namespace(), "~X"), r.name().to_owned())
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_api::schema::FieldType;
    use serde_json::json;

    #[test]
    fn visit_traverses_lists_and_creates_missing_maps() {
        let mut object = json!({"a": [{"b": 1}, {"b": 2}]});
        visit(&mut object, "a/b", false, &mut |v| *v = json!(v.as_i64().unwrap_or(0) * 10));
        visit(&mut object, "x/y\\/z", true, &mut |v| *v = json!("new"));
        visit(&mut object, "no/way", false, &mut |v| *v = json!("never"));
        assert_eq!(object, json!({"a": [{"b": 10}, {"b": 20}], "x": {"y/z": "new"}}));
    }

    #[test]
    fn cluster_scope_depends_on_the_group() {
        assert!(cluster_scoped("", "Node") && cluster_scoped("storage.k8s.io", "CSINode"));
        assert!(!cluster_scoped("longhorn.io", "Node") && !cluster_scoped("apps", "Deployment"));
    }

    /// Finds the path of the pod spec within a type, according to the schema.
    fn path_to_pods(name: &str) -> Option<String> {
        let types = rkube_api::schema::builtin();
        let fields = &types.type_def(name)?.fields;
        fields.iter().find_map(|(field, def)| {
            let FieldType::Struct(id) = def.ty else { return None };
            match types.get(id).name.as_str() {
                "core.v1.PodSpec" => Some(field.to_owned()),
                below => path_to_pods(below).map(|rest| format!("{field}/{rest}")),
            }
        })
    }

    #[test]
    fn pod_spec_path_matches_the_schema_of_every_builtin_kind() {
        for kind in &rkube_api::registry::builtin().kinds {
            let path = path_to_pods(&kind.type_name);
            assert_eq!(pod_spec(&kind.kind), path.as_deref(), "`pod_spec` and {}", kind.kind);
        }
    }
}
