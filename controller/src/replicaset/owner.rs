//! Converts ReplicationControllers to ReplicaSets, so that both kinds share one reconciler.

use k8s_openapi::{
    api::{
        apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetSpec, ReplicaSetStatus},
        core::v1::{
            ReplicationController, ReplicationControllerCondition, ReplicationControllerSpec,
            ReplicationControllerStatus,
        },
    },
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use rkube_runtime::Cached;
use std::sync::Arc;

/// A kind's names, and how its status differs.
#[derive(Debug, PartialEq)]
pub struct Owner {
    pub api_version: &'static str,
    pub kind: &'static str,
    /// Whether its status has `terminatingReplicas`.
    pub counts_terminating: bool,
    /// The controller's name in metrics and logs.
    pub(super) controller: &'static str,
    /// The source component of the controller's events.
    pub(super) component: &'static str,
}

pub const REPLICA_SET: &Owner = &Owner {
    api_version: "apps/v1",
    kind: "ReplicaSet",
    counts_terminating: true,
    controller: "replicaset",
    component: "replicaset-controller",
};

pub const REPLICATION_CONTROLLER: &Owner = &Owner {
    api_version: "v1",
    kind: "ReplicationController",
    counts_terminating: false,
    controller: "replicationcontroller",
    component: "replication-controller",
};

/// A kind that keeps a number of replicas.
pub(super) trait Replicated: Cached {
    const OWNER: &'static Owner;

    /// The object converted to a ReplicaSet.
    fn as_set(object: &Arc<Self>) -> Arc<ReplicaSet>;
}

impl Replicated for ReplicaSet {
    const OWNER: &'static Owner = REPLICA_SET;

    fn as_set(object: &Arc<Self>) -> Arc<ReplicaSet> {
        object.clone()
    }
}

impl Replicated for ReplicationController {
    const OWNER: &'static Owner = REPLICATION_CONTROLLER;

    fn as_set(object: &Arc<Self>) -> Arc<ReplicaSet> {
        Arc::new(ReplicaSet {
            metadata: object.metadata.clone(),
            spec: object.spec.clone().map(set_spec).unwrap_or_default(),
            status: object.status.clone().map(set_status),
        })
    }
}

fn set_spec(spec: ReplicationControllerSpec) -> ReplicaSetSpec {
    let selector = LabelSelector { match_labels: spec.selector, ..LabelSelector::default() };
    ReplicaSetSpec {
        min_ready_seconds: spec.min_ready_seconds,
        replicas: spec.replicas,
        selector,
        template: spec.template,
    }
}

fn set_status(status: ReplicationControllerStatus) -> ReplicaSetStatus {
    let conditions = status.conditions.map(|all| all.into_iter().map(set_condition).collect());
    ReplicaSetStatus {
        available_replicas: status.available_replicas,
        conditions,
        fully_labeled_replicas: status.fully_labeled_replicas,
        observed_generation: status.observed_generation,
        ready_replicas: status.ready_replicas,
        replicas: status.replicas,
        terminating_replicas: None,
    }
}

fn set_condition(condition: ReplicationControllerCondition) -> ReplicaSetCondition {
    ReplicaSetCondition {
        last_transition_time: condition.last_transition_time,
        message: condition.message,
        reason: condition.reason,
        status: Some(condition.status),
        type_: Some(condition.type_),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn replication_controller_converts_to_a_replica_set_with_match_labels() {
        let controller: ReplicationController = serde_json::from_value(json!({
            "metadata": {"name": "web", "namespace": "default", "uid": "u", "generation": 2},
            "spec": {
                "replicas": 3,
                "minReadySeconds": 4,
                "selector": {"app": "web"},
                "template": {"metadata": {"labels": {"app": "web"}},
                    "spec": {"containers": [{"name": "c", "image": "nginx:1"}]}},
            },
            "status": {"replicas": 1, "readyReplicas": 1, "observedGeneration": 1,
                "conditions": [{"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate"}]},
        }))
        .unwrap();
        let set = Replicated::as_set(&Arc::new(controller));
        let expected = json!({
            "apiVersion": "apps/v1",
            "kind": "ReplicaSet",
            "metadata": {"name": "web", "namespace": "default", "uid": "u", "generation": 2},
            "spec": {
                "replicas": 3,
                "minReadySeconds": 4,
                "selector": {"matchLabels": {"app": "web"}},
                "template": {"metadata": {"labels": {"app": "web"}},
                    "spec": {"containers": [{"name": "c", "image": "nginx:1"}]}},
            },
            "status": {"replicas": 1, "readyReplicas": 1, "observedGeneration": 1,
                "conditions": [{"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate"}]},
        });
        assert_eq!(serde_json::to_value(set.as_ref()).unwrap(), expected);
    }
}
