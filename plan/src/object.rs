//! Reads the store's objects.

use rkube_api::meta::split_api_version;
use rkube_api::object::{controller, text};
use rkube_api::registry::Registry;
use rkube_apiserver::plans::{Key, Object, View};
use rkube_wire::plan::ObjectRef;
use serde_json::Value;
use std::sync::Arc;

pub const PODS: &str = "pods";
pub const NODES: &str = "nodes";
pub const CLAIMS: &str = "persistentvolumeclaims";
pub const VOLUMES: &str = "persistentvolumes";
pub const CONFIG_MAPS: &str = "configmaps";
pub const SECRETS: &str = "secrets";
pub const DEPLOYMENTS: &str = "deployments.apps";
pub const REPLICA_SETS: &str = "replicasets.apps";
pub const REPLICATION_CONTROLLERS: &str = "replicationcontrollers";
pub const STATEFUL_SETS: &str = "statefulsets.apps";
pub const DAEMON_SETS: &str = "daemonsets.apps";
pub const JOBS: &str = "jobs.batch";

/// The controllers that create pods or ReplicaSets, each with the resource of its keys.
pub const WORKLOADS: [(&str, &str); 6] = [
    ("deployment", DEPLOYMENTS),
    ("replicaset", REPLICA_SETS),
    ("replicationcontroller", REPLICATION_CONTROLLERS),
    ("statefulset", STATEFUL_SETS),
    ("daemonset", DAEMON_SETS),
    ("job", JOBS),
];

pub fn is_workload(key: &Key) -> bool {
    WORKLOADS.iter().any(|(_, resource)| **resource == *key.resource)
}

pub fn json(object: &Object) -> Value {
    serde_json::from_slice(&object.json()).expect("the store holds JSON")
}

/// The object of this name; `Value::Null` if it does not exist.
pub fn get(view: &View, resource: &str, namespace: &str, name: &str) -> Value {
    view.get(&Key::new(resource, namespace, name)).map_or(Value::Null, |object| json(&object))
}

/// The version of `object` in another view, unless it is absent there or another object has its name.
pub fn version_in(view: &View, object: &Object) -> Option<Arc<Object>> {
    view.get(&object.key).filter(|found| found.header.uid == object.header.uid)
}

/// The objects of a resource that have an owner reference to `owner`.
pub fn owned(view: &View, resource: &str, owner: &Object) -> Vec<Arc<Object>> {
    view.indexed(resource, &format!("owner={}", owner.header.uid)).collect()
}

pub fn is_node_ready(view: &View, name: &str) -> bool {
    rkube_api::object::is_node_ready(&get(view, NODES, "", name))
}

/// The key of an object's controller, if its kind is served.
pub fn controller_of(object: &Value, registry: &Registry) -> Option<Key> {
    let owner = controller(object)?;
    let (group, _) = split_api_version(text(&owner["apiVersion"]));
    let kind = registry.kinds.iter().find(|k| k.group == group && owner["kind"] == *k.kind)?;
    let namespace = if kind.namespaced { text(&object["metadata"]["namespace"]) } else { "" };
    Some(Key::new(&kind.store_resource(), namespace, text(&owner["name"])))
}

pub fn reference(object: &Object) -> ObjectRef {
    let Key { resource, namespace, name } = &object.key;
    ObjectRef {
        namespace: namespace.to_string(),
        group: resource.split_once('.').map_or("", |(_, group)| group).to_owned(),
        kind: text(&json(object)["kind"]).to_owned(),
        name: name.to_string(),
    }
}
