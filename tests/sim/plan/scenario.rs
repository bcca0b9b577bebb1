//! A seed's cluster and its change.
//!
//! The general nodes have ample capacity for Deployments, a StatefulSet and a DaemonSet in `shop`, a Deployment under a
//! quota in `limited`, and two Deployments in `other` that never become ready. On the tainted nodes of the pool `scarce`,
//! `urgent` can preempt `batch`.

use super::cluster::{Api, BROKEN_IMAGE, Cluster};
use super::manifests::*;
use crate::history::name_of;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rkube_api::claims::LOCAL_PROVISIONER;
use serde_json::{Value, json};

/// The new value of the Secret, in base64.
pub const SECRET_VALUE: &str = "aHVudGVyMg==";
const POOL: &str = "scarce";

#[derive(Debug)]
pub enum Edit {
    Create(Value),
    Patch(String, Value),
    Delete(String),
    /// Cordons the node and evicts these pods, by namespace and name.
    Drain(String, Vec<(String, String)>),
}

/// An object before and after a request; `Value::Null` where it does not exist.
pub type Write = (Value, Value);

pub struct Scenario {
    pub edits: Vec<Edit>,
}

impl Scenario {
    /// Fills the cluster, lets it come to rest, and draws a change.
    pub async fn create(cluster: &Cluster, rng: &mut StdRng) -> Self {
        let api = &cluster.api;
        let general = rng.random_range(2..=3);
        for index in 0..general {
            add_node(api, &format!("general-{index}"), rng.random_range(80..200), None).await;
        }
        let mut slots = 0;
        for index in 0..rng.random_range(1..=2) {
            let size = rng.random_range(2..=4);
            add_node(api, &format!("{POOL}-{index}"), size, Some(POOL)).await;
            slots += size;
        }
        let kept = json!({"provisioner": LOCAL_PROVISIONER, "reclaimPolicy": "Retain", "volumeBindingMode": "WaitForFirstConsumer"});
        let secret = object("v1", "Secret", "shop/token", json!({"data": {"token": "b2xk"}}));
        let budget = json!({"spec": {"maxUnavailable": rng.random_range(1..=2), "selector": {"matchLabels": {"app": "web"}}}});
        let namespaces = ["shop", "limited", "other", POOL].map(namespace);
        let settings = [
            object("storage.k8s.io/v1", "StorageClass", "kept", kept),
            object("scheduling.k8s.io/v1", "PriorityClass", "urgent", json!({"value": 1000})),
            object("policy/v1", "PodDisruptionBudget", "shop/web", budget),
            config_map("shop/settings"),
            secret.clone(),
        ];
        for object in namespaces.iter().chain(&settings) {
            api.create(object).await;
        }
        cluster.rest().await;

        let shop = [
            with_settings(deployment("shop/web", rng), "settings"),
            with_settings(deployment("shop/api", rng), "settings"),
            stateful_set(rng),
            daemon_set(rng),
        ];
        let limited = deployment("limited/worker", rng);
        let urgent =
            in_pool(workload("Deployment", "scarce/urgent", rng.random_range(1..slots)), true);
        let free = slots - replicas(&urgent);
        let mut batch =
            in_pool(workload("Deployment", "scarce/batch", rng.random_range(1..=free + 1)), false);
        batch["spec"]["strategy"] = strategy(rng);
        let mut broken =
            [workload("Deployment", "other/crashing", 1), workload("Deployment", "other/huge", 1)];
        pod_spec(&mut broken[0])["containers"][0]["image"] = BROKEN_IMAGE.into();
        pod_spec(&mut broken[1])["containers"][0]["resources"] =
            json!({"requests": {"cpu": "1000"}});
        for object in shop.iter().chain(&broken).chain([&limited, &urgent]) {
            api.create(object).await;
        }
        cluster.rest().await;
        let hard = json!({"pods": (replicas(&limited) + rng.random_range(0..=2)).to_string()});
        api.create(&object("v1", "ResourceQuota", "limited/pods", json!({"spec": {"hard": hard}})))
            .await;
        api.create(&batch).await;
        cluster.settle().await;

        let mut edits = Vec::new();
        if rng.random_bool(0.15) {
            edits.push(drain(cluster, format!("general-{}", rng.random_range(0..general))));
        } else {
            for workload in shop.iter().chain([&limited]) {
                if rng.random_bool(0.35) {
                    edits.push(edit(workload, rng));
                }
            }
        }
        let scale = |workload, replicas: u32| {
            Edit::Patch(path(workload), json!({"spec": {"replicas": replicas}}))
        };
        edits.extend(match rng.random_range(0..8) {
            0 | 1 => Some(scale(&urgent, rng.random_range(0..=slots + 1))),
            2 => Some(scale(&batch, rng.random_range(0..=slots))),
            3 => Some(Edit::Create(in_pool(
                workload("Deployment", "scarce/new", rng.random_range(1..=3)),
                true,
            ))),
            // If pods of both templates were pending, either could get a free slot.
            4 if replicas(&batch) <= free => {
                Some(Edit::Patch(path(&batch), container_patch(json!({"image": "app:2"}))))
            }
            _ => None,
        });
        edits.extend(match rng.random_range(0..8) {
            0 | 1 => vec![Edit::Patch(
                path(&config_map("shop/settings")),
                json!({"data": {"level": "debug"}}),
            )],
            2 => vec![Edit::Patch(path(&secret), json!({"data": {"token": SECRET_VALUE}}))],
            3 => vec![
                Edit::Create(namespace("new")),
                Edit::Create(with_claims(workload("StatefulSet", "new/db", 2), "local")),
            ],
            _ => Vec::new(),
        });
        Scenario { edits }
    }

    /// Sends the change to the cluster or to a plan. `settle` waits when a budget blocks an eviction.
    pub async fn change(&self, api: &Api, settle: impl AsyncFn()) -> Vec<Write> {
        let get = async |path: &str| api.send("GET", path, &Value::Null).await;
        let patch = async |path: &str, patch: &Value| {
            (get(path).await, api.send("PATCH", path, patch).await)
        };
        let mut writes = Vec::new();
        for edit in &self.edits {
            match edit {
                Edit::Create(object) => writes.push((Value::Null, api.create(object).await)),
                Edit::Patch(path, body) => writes.push(patch(path, body).await),
                Edit::Delete(path) => {
                    writes.push((get(path).await, Value::Null));
                    api.send("DELETE", path, &Value::Null).await;
                }
                Edit::Drain(node, pods) => {
                    writes.push(
                        patch(
                            &format!("/api/v1/nodes/{node}"),
                            &json!({"spec": {"unschedulable": true}}),
                        )
                        .await,
                    );
                    let mut left = pods.clone();
                    while !left.is_empty() {
                        for (namespace, name) in std::mem::take(&mut left) {
                            let (path, body) = eviction(&namespace, &name);
                            let pod = get(path.trim_end_matches("/eviction")).await;
                            match api.try_send("POST", &path, &body).await {
                                Ok(_) => writes.push((pod, Value::Null)),
                                Err(kube::Error::Api(status)) if status.code == 429 => {
                                    left.push((namespace, name))
                                }
                                Err(error) => panic!("{path}: {error}"),
                            }
                        }
                        settle().await;
                    }
                }
            }
        }
        writes
    }
}

fn replicas(workload: &Value) -> u32 {
    workload["spec"]["replicas"].as_u64().unwrap_or(0) as u32
}

fn strategy(rng: &mut StdRng) -> Value {
    let bounds = [
        json!([1, 0]),
        json!([0, 1]),
        json!([2, 2]),
        json!(["25%", "25%"]),
        json!(["100%", "50%"]),
    ];
    let bounds = bounds.choose(rng).unwrap();
    if rng.random_bool(0.15) {
        json!({"type": "Recreate"})
    } else {
        json!({"rollingUpdate": {"maxSurge": bounds[0], "maxUnavailable": bounds[1]}})
    }
}

/// Sometimes adds `minReadySeconds`, which the real cluster has to wait for.
fn maybe_waiting(mut workload: Value, rng: &mut StdRng) -> Value {
    if rng.random_bool(0.08) && replicas(&workload) <= 3 {
        workload["spec"]["minReadySeconds"] = 1.into();
        workload["spec"]["template"]["metadata"]["labels"]["waits"] = "true".into();
    }
    workload
}

fn deployment(name: &str, rng: &mut StdRng) -> Value {
    let mut deployment = workload("Deployment", name, rng.random_range(1..=5));
    deployment["spec"]["strategy"] = strategy(rng);
    maybe_waiting(deployment, rng)
}

fn stateful_set(rng: &mut StdRng) -> Value {
    let mut pick = |values: &[&'static str]| *values.choose(rng).unwrap();
    let class = pick(&["local", "local", "kept"]);
    let policy = pick(&["OrderedReady", "Parallel"]);
    let retention = json!({"whenScaled": pick(&["Delete", "Delete", "Retain"]), "whenDeleted": pick(&["Delete", "Delete", "Retain"])});
    let mut set = with_claims(workload("StatefulSet", "shop/db", rng.random_range(1..=3)), class);
    set["spec"]["podManagementPolicy"] = policy.into();
    set["spec"]["persistentVolumeClaimRetentionPolicy"] = retention;
    set["spec"]["updateStrategy"] =
        json!({"rollingUpdate": {"partition": u8::from(rng.random_bool(0.2))}});
    maybe_waiting(set, rng)
}

fn daemon_set(rng: &mut StdRng) -> Value {
    let mut set = workload("DaemonSet", "shop/logs", 0);
    let (surge, unavailable) = *[(0, 1), (0, 2), (1, 0)].choose(rng).unwrap();
    set["spec"]["updateStrategy"] =
        json!({"rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}});
    maybe_waiting(set, rng)
}

fn in_pool(mut workload: Value, is_urgent: bool) -> Value {
    let spec = pod_spec(&mut workload);
    spec["nodeSelector"] = json!({"pool": POOL});
    spec["tolerations"] = json!([{"key": POOL, "operator": "Exists"}]);
    if is_urgent {
        spec["priorityClassName"] = "urgent".into();
    }
    workload
}

/// Scales, updates, breaks or deletes a workload of the general nodes.
fn edit(workload: &Value, rng: &mut StdRng) -> Edit {
    let scales = workload["kind"] != "DaemonSet";
    let replicas = rng.random_range(0..=6);
    let mut patch = container_patch(json!({"image": "app:2"}));
    match rng.random_range(0..10) {
        0 => return Edit::Delete(path(workload)),
        1..=3 if scales => patch = json!({"spec": {"replicas": replicas}}),
        4 if workload["kind"] == "Deployment" && workload["metadata"]["namespace"] == "shop" => {
            patch["spec"]["replicas"] = replicas.into();
        }
        5 => patch = container_patch(json!({"resources": {"requests": {"cpu": "500"}}})),
        6 => patch = container_patch(json!({"envFrom": [{"configMapRef": {"name": "absent"}}]})),
        // The pods lack the toleration for these nodes.
        7 if scales => pod_spec(&mut patch)["nodeSelector"] = json!({"pool": POOL}),
        _ => {}
    }
    Edit::Patch(path(workload), patch)
}

/// The drain of a node. It leaves the broken pod, whose replacement a plan assumes to start.
fn drain(cluster: &Cluster, node: String) -> Edit {
    let is_evicted = |pod: &Value| {
        let is_daemon = pod["metadata"]["ownerReferences"][0]["kind"] == "DaemonSet";
        pod["spec"]["nodeName"] == *node
            && !is_daemon
            && ["shop", "limited"].contains(&&*name_of(pod).0)
    };
    let pods = cluster
        .history
        .objects("Pod")
        .values()
        .filter(|pod| is_evicted(pod))
        .map(|pod| name_of(pod))
        .collect();
    Edit::Drain(node, pods)
}
