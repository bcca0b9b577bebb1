//! PersistentVolumeClaims and PersistentVolumes with the real binder. The tests simulate users, the scheduler and
//! nodes.

use crate::common::kubelet::fake_kubelet;
use crate::common::{Client, Harness, PODS, node, pod};
use http::{Method, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const VOLUMES: &str = "/api/v1/persistentvolumes";
const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
const EVENTS: &str = "/api/v1/namespaces/default/events";
const MERGE: &str = "application/merge-patch+json";
const GIB: i64 = 1 << 30;
const CONTROLLERS: [&str; 5] = [
    "persistentvolume-binder",
    "ephemeral-volume",
    "local-volume-provisioner",
    "persistentvolumeclaim-protection",
    "persistentvolume-protection",
];

fn claim(name: &str, spec: Value) -> Value {
    let mut claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": name}, "spec": {"accessModes": ["ReadWriteOnce"],
            "storageClassName": "", "resources": {"requests": {"storage": "5Gi"}}}});
    rkube_api::patch::merge(&mut claim["spec"], &spec);
    claim
}

fn volume(name: &str, size: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": size},
            "hostPath": {"path": "/data"}}})
}

async fn until(admin: &Client, path: &str, name: &str, fits: impl Fn(&Value) -> bool) -> Value {
    let named = |items: &[Value]| items.iter().find(|o| o["metadata"]["name"] == name).cloned();
    let items = admin.until(path, |items| named(items).is_some_and(|o| fits(&o))).await;
    named(&items).unwrap()
}

async fn until_phase(admin: &Client, path: &str, name: &str, phase: &str) -> Value {
    until(admin, path, name, |object| object["status"]["phase"] == phase).await
}

async fn until_event(admin: &Client, reason: &str) -> String {
    let events = admin.until(EVENTS, |events| events.iter().any(|e| e["reason"] == reason)).await;
    let event = events.iter().find(|event| event["reason"] == reason).unwrap();
    event["message"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn volumes_are_bound_released_and_lost() {
    let h = Harness::with_controllers(&CONTROLLERS).await;
    let admin = h.admin();
    for (name, size) in [("large", "50Gi"), ("small", "1Gi"), ("right", "6Gi")] {
        admin.post(VOLUMES, &volume(name, size)).await.expect(201);
        until_phase(&admin, VOLUMES, name, "Available").await;
    }
    let created = admin.post(CLAIMS, &claim("data", json!({}))).await;
    assert_eq!(created.headers.get("warning"), None, "the kind has a controller");
    created.expect(201);
    let bound = until_phase(&admin, CLAIMS, "data", "Bound").await;
    assert_eq!(bound["spec"]["volumeName"], "right");
    assert_eq!(bound["status"]["capacity"]["storage"], "6Gi");
    let volume = until_phase(&admin, VOLUMES, "right", "Bound").await;
    assert_eq!(volume["spec"]["claimRef"]["uid"], bound["metadata"]["uid"]);

    // A retained volume outlives its claim and is not bound to another one.
    admin.delete(&format!("{CLAIMS}/data")).await.expect(200);
    until_phase(&admin, VOLUMES, "right", "Released").await;
    admin.post(CLAIMS, &claim("data", json!({}))).await.expect(201);
    let bound = until_phase(&admin, CLAIMS, "data", "Bound").await;
    assert_eq!(bound["spec"]["volumeName"], "large");
    let free = json!({"spec": {"claimRef": null}});
    admin.patch(&format!("{VOLUMES}/right"), MERGE, &free).await.expect(200);
    until_phase(&admin, VOLUMES, "right", "Available").await;

    let forced = json!({"metadata": {"finalizers": null}});
    admin.delete(&format!("{VOLUMES}/large")).await.expect(200);
    admin.patch(&format!("{VOLUMES}/large"), MERGE, &forced).await.expect(200);
    until_phase(&admin, CLAIMS, "data", "Lost").await;
    let message = until_event(&admin, "ClaimLost").await;
    assert_eq!(message, "Bound claim has lost its PersistentVolume. Data on the volume is lost!");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_class_exists_and_is_assigned_retroactively() {
    let h = Harness::with_controllers(&CONTROLLERS).await;
    let admin = h.admin();
    let mark = "storageclass.kubernetes.io/is-default-class";
    let class = until(&admin, CLASSES, "local", |_| true).await;
    assert_eq!(class["metadata"]["annotations"][mark], "true");
    assert_eq!(class["provisioner"], "local.rkube.io");
    let marked = |value: &str| json!({"metadata": {"annotations": {mark: value}}});
    let local = format!("{CLASSES}/local");
    admin.patch(&local, MERGE, &marked("false")).await.expect(200);
    let created = admin.post(CLAIMS, &claim("data", json!({"storageClassName": null}))).await;
    assert_eq!(created.expect(201)["spec"]["storageClassName"], Value::Null);
    until_event(&admin, "FailedBinding").await;
    admin.patch(&local, MERGE, &marked("true")).await.expect(200);
    until(&admin, CLAIMS, "data", |claim| claim["spec"]["storageClassName"] == "local").await;
    until_event(&admin, "WaitForFirstConsumer").await;
}

/// The sizes of a node's volume directories, by volume name.
type VolumeDirs = Arc<Mutex<BTreeMap<String, i64>>>;

/// Creates a fake node that accepts volumes of up to 10 GiB.
async fn node_with_storage(h: &Harness) -> VolumeDirs {
    let dirs = VolumeDirs::default();
    let kept = Arc::clone(&dirs);
    let port = fake_kubelet(h, "n1", move |request| {
        let kept = Arc::clone(&kept);
        async move {
            let name = request.uri().path().strip_prefix("/volumes/").unwrap().to_owned();
            let method = request.method().clone();
            let body = request.into_body().collect().await.unwrap().to_bytes();
            if method == Method::DELETE {
                kept.lock().unwrap().remove(&name);
                return Ok(Response::new(Full::default()));
            }
            if method == Method::PATCH && !kept.lock().unwrap().contains_key(&name) {
                let mut missing = Response::new(Full::from("the volume is not on this node"));
                *missing.status_mut() = StatusCode::NOT_FOUND;
                return Ok(missing);
            }
            let requested: Value = serde_json::from_slice(&body).unwrap();
            let bytes = requested["bytes"].as_i64().unwrap();
            if bytes > 10 * GIB {
                let mut full = Response::new(Full::from("10 GiB are free"));
                *full.status_mut() = StatusCode::INSUFFICIENT_STORAGE;
                return Ok(full);
            }
            let dir = json!({"path": format!("/v/{name}"), "bytes": bytes, "enforced": true});
            kept.lock().unwrap().insert(name, bytes);
            Ok(Response::new(Full::from(dir.to_string())))
        }
    });
    let mut node = node("n1");
    node["metadata"]["labels"] = json!({"kubernetes.io/hostname": "host-1"});
    node["status"]["daemonEndpoints"] = json!({"kubeletEndpoint": {"Port": port.await}});
    h.admin().post("/api/v1/nodes", &node).await.expect(201);
    dirs
}

/// Selects the node for a claim, as the scheduler would.
async fn select_node(admin: &Client, claim: &str) {
    let chosen = json!({"metadata": {"annotations": {"volume.kubernetes.io/selected-node": "n1"}}});
    admin.patch(&format!("{CLAIMS}/{claim}"), MERGE, &chosen).await.expect(200);
}

fn storage_request(size: &str) -> Value {
    json!({"spec": {"resources": {"requests": {"storage": size}}}})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_is_provisioned_expanded_and_deleted() {
    let h = Harness::with_controllers(&CONTROLLERS).await;
    let admin = h.admin();
    let dirs = node_with_storage(&h).await;
    let wanted = claim("data", json!({"storageClassName": "local"}));
    admin.post(CLAIMS, &wanted).await.expect(201);
    until_event(&admin, "WaitForFirstConsumer").await;
    select_node(&admin, "data").await;
    let bound = until_phase(&admin, CLAIMS, "data", "Bound").await;
    let name = format!("pvc-{}", bound["metadata"]["uid"].as_str().unwrap());
    assert_eq!(bound["spec"]["volumeName"], name.as_str());
    let volume = until_phase(&admin, VOLUMES, &name, "Bound").await;
    assert_eq!(volume["spec"]["local"]["path"], format!("/v/{name}"));
    let terms = &volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"];
    assert_eq!(terms[0]["matchExpressions"][0]["values"], json!(["host-1"]));
    assert_eq!(dirs.lock().unwrap().get(&name), Some(&(5 * GIB)));
    let is_free =
        |claim: &Value| claim["metadata"]["finalizers"] == json!(["kubernetes.io/pvc-protection"]);
    until(&admin, CLAIMS, "data", is_free).await;

    let path = format!("{CLAIMS}/data");
    let has = |size: &'static str| move |c: &Value| c["status"]["capacity"]["storage"] == size;
    admin.patch(&path, MERGE, &storage_request("7Gi")).await.expect(200);
    until(&admin, CLAIMS, "data", has("7Gi")).await;
    assert_eq!(dirs.lock().unwrap().get(&name), Some(&(7 * GIB)));
    until_event(&admin, "VolumeResizeSuccessful").await;
    // After a failed expansion the user may lower the request again, but not below the current capacity.
    admin.patch(&path, MERGE, &storage_request("20Gi")).await.expect(200);
    assert!(until_event(&admin, "VolumeResizeFailed").await.ends_with("10 GiB are free"));
    let rejected =
        admin.patch(&path, MERGE, &storage_request("6Gi")).await.rejected(422, "Invalid");
    assert!(rejected.ends_with("field can not be less than status.capacity"), "{rejected}");
    admin.patch(&path, MERGE, &storage_request("8Gi")).await.expect(200);
    let grown = until(&admin, CLAIMS, "data", has("8Gi")).await;
    assert_eq!(grown["status"].get("conditions").unwrap_or(&json!([])), &json!([]));

    admin.delete(&path).await.expect(200);
    admin.until(VOLUMES, <[Value]>::is_empty).await;
    assert!(dirs.lock().unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn expansion_does_not_create_a_lost_volume() {
    let h = Harness::with_controllers(&CONTROLLERS).await;
    let admin = h.admin();
    let dirs = node_with_storage(&h).await;
    admin.post(CLAIMS, &claim("data", json!({"storageClassName": "local"}))).await.expect(201);
    select_node(&admin, "data").await;
    until_phase(&admin, CLAIMS, "data", "Bound").await;
    dirs.lock().unwrap().clear();

    admin.patch(&format!("{CLAIMS}/data"), MERGE, &storage_request("7Gi")).await.expect(200);
    assert!(until_event(&admin, "VolumeResizeFailed").await.ends_with("not on this node"));
    assert!(dirs.lock().unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_is_rescheduled_if_its_node_lacks_capacity() {
    let h = Harness::with_controllers(&CONTROLLERS).await;
    let admin = h.admin();
    node_with_storage(&h).await;
    let mut pod = pod("p");
    let spec = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "local",
        "resources": {"requests": {"storage": "50Gi"}}});
    pod["spec"]["volumes"] =
        json!([{"name": "tmp", "ephemeral": {"volumeClaimTemplate": {"spec": spec}}}]);
    admin.post(PODS, &pod).await.expect(201);
    let created = until(&admin, CLAIMS, "p-tmp", |_| true).await;
    assert_eq!(created["metadata"]["ownerReferences"][0]["name"], "p");
    let message = until_event(&admin, "WaitForPodScheduled").await;
    assert_eq!(message, "waiting for pod p to be scheduled");
    select_node(&admin, "p-tmp").await;
    let message = until_event(&admin, "ProvisioningFailed").await;
    assert!(message.ends_with("node n1: 10 GiB are free"), "{message}");
    let is_back = |claim: &Value| {
        let annotations = &claim["metadata"]["annotations"];
        annotations.get("volume.kubernetes.io/selected-node").is_none()
            && annotations.get("local.rkube.io/node").is_none()
    };
    until(&admin, CLAIMS, "p-tmp", is_back).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_node_does_not_block_volume_deletion() {
    let h = Harness::with_controllers(&CONTROLLERS).await;
    let admin = h.admin();
    node_with_storage(&h).await;
    let wanted = claim("data", json!({"storageClassName": "local"}));
    admin.post(CLAIMS, &wanted).await.expect(201);
    select_node(&admin, "data").await;
    until_phase(&admin, CLAIMS, "data", "Bound").await;
    admin.until(VOLUMES, |volumes| volumes[0]["status"]["phase"] == "Bound").await;
    admin.delete("/api/v1/nodes/n1").await.expect(200);
    let message = until_event(&admin, "NodeGone").await;
    assert!(message.contains("kubectl delete pvc data -n default"), "{message}");
    admin.delete(&format!("{CLAIMS}/data")).await.expect(200);
    admin.until(VOLUMES, <[Value]>::is_empty).await;
}
