//! Tests controllers and nodes across a leader change.

use crate::Test;
use crate::cluster::{Cluster, RKUBE};
use crate::run::eventually;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Api;
use rkube_testing::process::{KillOnDrop, spawn_with_log};
use serde_json::json;
use std::process::Command;

pub const TESTS: &[Test] = &[
    ("nothing is created twice when the leader dies", nothing_is_created_twice),
    ("a node fails over when its server dies", node_fails_over),
];

const REPLICAS: usize = 60;

fn deployment(replicas: usize) -> Deployment {
    serde_json::from_value(json!({
        "metadata": {"name": "web"},
        "spec": {
            "replicas": replicas, "selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "c", "image": "registry.rkube.local/web:1"}]},
            },
        },
    }))
    .expect("a deployment")
}

fn count<K>(cluster: &Cluster, api: &Api<K>) -> Option<usize>
where
    K: Clone + std::fmt::Debug + serde::de::DeserializeOwned,
{
    let listed = async { api.list(&Default::default()).await.ok() };
    cluster.block_on(listed).map(|list| list.items.len())
}

/// The leader dies while creating a Deployment's pods; the next leader continues from the existing ones.
fn nothing_is_created_twice() {
    let cluster = Cluster::start(3);
    let leader = cluster.await_voters(3);
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let client = cluster.client(others[0], &others);
    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    let sets: Api<ReplicaSet> = Api::default_namespaced(client.clone());
    let deployments: Api<Deployment> = Api::default_namespaced(client);
    let make = async { deployments.create(&Default::default(), &deployment(REPLICAS)).await };
    cluster.block_on(make).expect("a deployment");
    let made = eventually("the first pods", 10, || count(&cluster, &pods).filter(|n| *n > 0));
    cluster.kill(leader);
    eprintln!("the leader died when {made} of {REPLICAS} pods were created");

    eventually("all pods", 20, || count(&cluster, &pods).filter(|n| *n >= REPLICAS));
    let status = || {
        let deployment = cluster.block_on(async { deployments.get("web").await.ok() })?;
        let status = deployment.status?;
        let generation = deployment.metadata.generation;
        let seen = status.observed_generation == generation;
        (seen && status.replicas == Some(REPLICAS as i32)).then_some(())
    };
    eventually("the deployment's status", 20, status);
    cluster.spawn(leader, &[]);
    cluster.await_voters(3);
    assert_eq!(count(&cluster, &pods), Some(REPLICAS));
    assert_eq!(count(&cluster, &sets), Some(1));
    let scopes: Vec<usize> = (0..3)
        .map(|member| {
            cluster.log(member).matches("acquired leadership scope=\"control-plane\"").count()
        })
        .collect();
    assert!(scopes.iter().sum::<usize>() >= 2, "the leader scope did not move: {scopes:?}");
}

/// A hollow node finds the other members through its kubeconfig.
fn node_fails_over() {
    let cluster = Cluster::start(3);
    let log = cluster.log_file("hollow");
    let mut command = Command::new(RKUBE);
    command.args(["hollow", "--nodes", "1", "--kubeconfig", &cluster.kubeconfig(0)]);
    let _node = KillOnDrop(spawn_with_log(&mut command, log));
    let client = cluster.client(1, &[1, 2]);
    let nodes: Api<Node> = Api::all(client.clone());
    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    let leases: Api<Lease> = Api::namespaced(client.clone(), "kube-node-lease");
    eventually("the node is registered", 10, || {
        let leases = count(&cluster, &leases)?;
        (leases == 1 && count(&cluster, &nodes)? == 1).then_some(())
    });
    cluster.kill(0);
    let deployments: Api<Deployment> = Api::default_namespaced(client.clone());
    let made = || {
        let make = async { deployments.create(&Default::default(), &deployment(3)).await.ok() };
        cluster.block_on(make)
    };
    eventually("a deployment", 10, made);
    let running = || {
        let list = cluster.block_on(async { pods.list(&Default::default()).await.ok() })?;
        let phase = |pod: &Pod| pod.status.as_ref().and_then(|s| s.phase.clone());
        let running = list.iter().filter(|pod| phase(pod).as_deref() == Some("Running")).count();
        (running == 3).then_some(())
    };
    eventually("the node runs pods by another member", 30, running);
    let renewed = || {
        let lease = cluster.block_on(async { leases.get("hollow-0").await.ok() })?;
        lease.spec?.renew_time
    };
    let before = eventually("a lease", 20, renewed);
    eventually("the lease is renewed by another member", 30, || {
        renewed().filter(|now| *now != before)
    });
}
