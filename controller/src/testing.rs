//! Object fixtures for tests.

use crate::common::{controlled_by, seconds};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        apps::v1::{Deployment, ReplicaSet, StatefulSet},
        core::v1::PodCondition,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use rkube_runtime::Pod;
use serde_json::json;

/// The timestamp `second` seconds after the epoch.
pub fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

pub fn set(name: &str, replicas: i32) -> ReplicaSet {
    serde_json::from_value(json!({
        "metadata": {"name": name, "namespace": "default", "uid": format!("uid-{name}"), "generation": 1},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "c", "image": "nginx:1"}]},
            },
        },
    }))
    .unwrap()
}

pub fn deployment(
    replicas: i32,
    max_surge: serde_json::Value,
    max_unavailable: serde_json::Value,
) -> Deployment {
    serde_json::from_value(json!({
        "metadata": {"name": "web", "namespace": "default", "uid": "uid-d", "generation": 1},
        "spec": {
            "replicas": replicas,
            "progressDeadlineSeconds": 600,
            "revisionHistoryLimit": 10,
            "selector": {"matchLabels": {"app": "web"}},
            "strategy": {
                "type": "RollingUpdate",
                "rollingUpdate": {"maxSurge": max_surge, "maxUnavailable": max_unavailable},
            },
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "c", "image": "nginx:1"}]},
            },
        },
    }))
    .unwrap()
}

/// A StatefulSet as the API server stores it.
pub fn stateful_set(replicas: i32) -> StatefulSet {
    serde_json::from_value(json!({
        "metadata": {"name": "web", "namespace": "default", "uid": "uid-web", "generation": 1},
        "spec": {
            "replicas": replicas,
            "podManagementPolicy": "OrderedReady",
            "revisionHistoryLimit": 10,
            "selector": {"matchLabels": {"app": "web"}},
            "serviceName": "nginx",
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "c", "image": "nginx:1"}]},
            },
        },
    }))
    .unwrap()
}

/// A pod built from a ReplicaSet's template.
pub fn pod_of(set: &ReplicaSet, name: &str) -> Pod {
    let template = set.spec.template.clone().unwrap();
    let metadata = ObjectMeta {
        name: Some(name.into()),
        namespace: set.metadata.namespace.clone(),
        uid: Some(format!("uid-{name}")),
        labels: template.metadata.unwrap().labels,
        owner_references: Some(vec![controlled_by(&set.metadata, "apps/v1", "ReplicaSet")]),
        ..Default::default()
    };
    Pod { metadata, spec: template.spec.map(Into::into), status: None }
}

/// Marks the pod as ready since `since`.
pub fn ready(mut pod: Pod, since: i64) -> Pod {
    let status = pod.status.get_or_insert_default();
    status.phase = Some("Running".into());
    status.conditions = Some(vec![PodCondition {
        type_: "Ready".into(),
        status: "True".into(),
        last_transition_time: Some(seconds(at(since))),
        ..Default::default()
    }]);
    pod
}
