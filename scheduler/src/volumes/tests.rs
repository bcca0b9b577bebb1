//! Claims, volumes and classes for tests.

use crate::snapshot::{Snapshot, tests::pod};
use rkube_runtime::ObjectKey;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::Arc;

fn typed<T: DeserializeOwned>(object: Value) -> Option<Arc<T>> {
    Some(Arc::new(serde_json::from_value(object).unwrap()))
}

/// A pod with these claims.
pub(crate) fn using(name: &str, claims: &[&str]) -> Value {
    let mut pod = pod(name, "100m");
    let volumes = claims
        .iter()
        .map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}));
    pod["spec"]["volumes"] = volumes.collect();
    pod
}

/// An unbound claim.
pub(crate) fn claim(name: &str, size: &str, class: &str) -> Value {
    json!({"metadata": {"name": name, "namespace": "default", "uid": format!("{name}-uid"), "resourceVersion": "1"},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": class,
            "resources": {"requests": {"storage": size}}},
        "status": {"phase": "Pending"}})
}

/// A fully bound claim.
pub(crate) fn bound(name: &str, size: &str, class: &str, volume: &str) -> Value {
    let mut claim = claim(name, size, class);
    claim["metadata"]["annotations"] = json!({"pv.kubernetes.io/bind-completed": "yes"});
    claim["spec"]["volumeName"] = volume.into();
    claim["status"]["phase"] = "Bound".into();
    claim
}

/// An available volume.
pub(crate) fn volume(name: &str, size: &str, class: &str) -> Value {
    json!({"metadata": {"name": name, "uid": format!("{name}-uid"), "resourceVersion": "1"},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": class, "capacity": {"storage": size}},
        "status": {"phase": "Available"}})
}

/// An available volume with affinity to one node.
pub(crate) fn volume_on(node: &str, name: &str, size: &str, class: &str) -> Value {
    let mut volume = volume(name, size, class);
    let here = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
    volume["spec"]["nodeAffinity"] =
        json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}});
    volume
}

pub(crate) fn set_claim(s: &mut Snapshot, claim: Value) {
    let key = ObjectKey::new("default", claim["metadata"]["name"].as_str().unwrap());
    s.volumes_mut().set_claim(&key, typed(claim));
}

pub(crate) fn set_volume(s: &mut Snapshot, volume: Value) {
    let name = volume["metadata"]["name"].as_str().unwrap().to_owned();
    s.volumes_mut().set_volume(&name, typed(volume));
}

/// Sets a `WaitForFirstConsumer` class. The fields of `more` override the defaults.
pub(crate) fn class(s: &mut Snapshot, name: &str, more: Value) {
    let mut class = json!({"metadata": {"name": name}, "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer"});
    class.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    s.volumes_mut().set_class(name, typed(class));
}
