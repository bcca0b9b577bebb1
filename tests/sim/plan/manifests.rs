//! The objects of the plan tests.

use super::cluster::Api;
use rkube_api::claims::LOCAL_FREE;
use serde_json::{Value, json};

/// The collection path of an object.
pub fn collection(object: &Value) -> String {
    let version = object["apiVersion"].as_str().unwrap();
    let kind = object["kind"].as_str().unwrap();
    let root = if version == "v1" { "api" } else { "apis" };
    let namespace =
        object["metadata"]["namespace"].as_str().map(|name| format!("/namespaces/{name}"));
    let plural = if kind.ends_with('s') { "es" } else { "s" };
    format!("/{root}/{version}{}/{}{plural}", namespace.unwrap_or_default(), kind.to_lowercase())
}

pub fn path(object: &Value) -> String {
    format!("{}/{}", collection(object), object["metadata"]["name"].as_str().unwrap())
}

/// An object named `name` or `namespace/name`, with these top-level fields.
pub fn object(version: &str, kind: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = version.into();
    fields["kind"] = kind.into();
    fields["metadata"] = match name.split_once('/') {
        Some((namespace, name)) => json!({"namespace": namespace, "name": name}),
        None => json!({"name": name}),
    };
    fields
}

pub fn namespace(name: &str) -> Value {
    object("v1", "Namespace", name, json!({}))
}

pub fn config_map(name: &str) -> Value {
    object("v1", "ConfigMap", name, json!({"data": {"level": "info"}}))
}

/// A Deployment, StatefulSet or DaemonSet whose pods request 100m of CPU.
pub fn workload(kind: &str, name: &str, replicas: u32) -> Value {
    let labels = json!({"app": name.rsplit('/').next()});
    let container =
        json!({"name": "main", "image": "app:1", "resources": {"requests": {"cpu": "100m"}}});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [container]}});
    let mut spec = json!({"selector": {"matchLabels": labels}, "template": template});
    if kind != "DaemonSet" {
        spec["replicas"] = replicas.into();
    }
    object("apps/v1", kind, name, json!({"spec": spec}))
}

pub fn pod_spec(workload: &mut Value) -> &mut Value {
    &mut workload["spec"]["template"]["spec"]
}

/// Makes a workload's pods read a ConfigMap into their environment.
pub fn with_settings(mut workload: Value, name: &str) -> Value {
    pod_spec(&mut workload)["containers"][0]["envFrom"] = json!([{"configMapRef": {"name": name}}]);
    workload
}

/// Gives each pod of a StatefulSet a claim of this class.
pub fn with_claims(mut set: Value, class: &str) -> Value {
    let resources = json!({"requests": {"storage": "1Gi"}});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": class, "resources": resources});
    set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": spec}]);
    set
}

/// A patch of a workload's container.
pub fn container_patch(mut fields: Value) -> Value {
    fields["name"] = "main".into();
    json!({"spec": {"template": {"spec": {"containers": [fields]}}}})
}

/// Registers a ready node with capacity for `slots` pods of 100m and 100 GiB of volumes. A pool taints the node.
pub async fn add_node(api: &Api, name: &str, slots: u32, pool: Option<&str>) {
    let resources = json!({"cpu": format!("{}m", slots * 100), "memory": "64Gi", "pods": "110"});
    let status =
        json!({"capacity": resources, "allocatable": resources, "conditions": [ready(true)]});
    let mut node = object("v1", "Node", name, json!({"status": status}));
    node["metadata"]["labels"] = json!({"kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "pool": pool.unwrap_or("general")});
    node["metadata"]["annotations"] = json!({LOCAL_FREE: (100_i64 << 30).to_string()});
    node["spec"] = json!({"taints": Vec::from_iter(pool.map(|pool| json!({"key": pool, "effect": "NoSchedule"})))});
    api.create(&node).await;
}

pub fn ready(is_ready: bool) -> Value {
    json!({"type": "Ready", "status": if is_ready { "True" } else { "False" }})
}

pub fn eviction(namespace: &str, pod: &str) -> (String, Value) {
    let body = object("policy/v1", "Eviction", &format!("{namespace}/{pod}"), json!({}));
    (format!("/api/v1/namespaces/{namespace}/pods/{pod}/eviction"), body)
}
