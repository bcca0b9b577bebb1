//! ResourceClaims with the real controller. The tests simulate the scheduler and the nodes.

use crate::common::{Client, Harness, PODS, pod};
use serde_json::{Value, json};

const CLAIMS: &str = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims";
const TEMPLATES: &str = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaimtemplates";
const SLICES: &str = "/apis/resource.k8s.io/v1/resourceslices";
const MERGE: &str = "application/merge-patch+json";

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "resource.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn one_device() -> Value {
    json!({"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu"}}]}})
}

/// Creates a pod on node n1.
async fn run(admin: &Client, name: &str, entry: Value) {
    let mut pod = pod(name);
    pod["spec"]["nodeName"] = "n1".into();
    pod["spec"]["resourceClaims"] = json!([entry]);
    admin.post(PODS, &pod).await.expect(201);
}

async fn allocate(admin: &Client, claim: &str) {
    let protected =
        json!({"metadata": {"finalizers": ["resource.kubernetes.io/delete-protection"]}});
    admin.patch(claim, MERGE, &protected).await.expect(200);
    let result = json!({"request": "r", "driver": "a.example", "pool": "p", "device": "d"});
    let allocated = json!({"status": {"allocation": {"devices": {"results": [result]}}}});
    admin.patch(&format!("{claim}/status"), MERGE, &allocated).await.expect(200);
}

async fn until_reserved(admin: &Client, count: usize) -> Value {
    let consumers = |claim: &Value| claim["status"]["reservedFor"].as_array().map_or(0, Vec::len);
    admin.until(CLAIMS, |claims| consumers(&claims[0]) == count).await.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_generated_claim_is_readable_by_its_node_and_deleted_when_its_pod_ends() {
    let h = Harness::with_controllers(&["resourceclaim"]).await;
    let admin = h.admin();
    let n1 = h.node("n1");
    run(&admin, "p", json!({"name": "g", "resourceClaimTemplateName": "t"})).await;
    let spec = json!({"metadata": {"labels": {"a": "b"}}, "spec": one_device()});
    admin.post(TEMPLATES, &object("ResourceClaimTemplate", "t", spec)).await.expect(201);
    let pods =
        admin.until(PODS, |pods| pods[0]["status"]["resourceClaimStatuses"].is_array()).await;
    let name = &pods[0]["status"]["resourceClaimStatuses"][0]["resourceClaimName"];
    let path = format!("{CLAIMS}/{}", name.as_str().unwrap());
    let meta = n1.get(&path).await.expect(200)["metadata"].take();
    assert_eq!(meta["labels"], json!({"a": "b"}));
    assert_eq!(meta["annotations"], json!({"resource.kubernetes.io/pod-claim-name": "g"}));
    assert_eq!(meta["ownerReferences"][0]["uid"], pods[0]["metadata"]["uid"]);

    h.node("n2").get(&path).await.expect(403);
    n1.get(CLAIMS).await.expect(403);
    n1.get(&format!("{CLAIMS}/g")).await.expect(403);
    n1.delete(&path).await.expect(403);
    let status = format!("{PODS}/p/status");
    let another = json!({"resourceClaimStatuses": [{"name": "g", "resourceClaimName": "other"}]});
    n1.patch(&status, MERGE, &json!({"status": another})).await.expect(403);

    allocate(&admin, &path).await;
    until_reserved(&admin, 1).await;
    n1.patch(&status, MERGE, &json!({"status": {"phase": "Succeeded"}})).await.expect(200);
    admin.until(CLAIMS, <[Value]>::is_empty).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_claim_is_deallocated_after_its_last_pod() {
    let h = Harness::with_controllers(&["resourceclaim"]).await;
    let admin = h.admin();
    let path = format!("{CLAIMS}/c");
    admin.post(CLAIMS, &object("ResourceClaim", "c", one_device())).await.expect(201);
    for name in ["a", "b"] {
        run(&admin, name, json!({"name": "g", "resourceClaimName": "c"})).await;
    }
    h.node("n1").get(&path).await.expect(200);
    allocate(&admin, &path).await;
    until_reserved(&admin, 2).await;
    admin.delete(&format!("{PODS}/a?gracePeriodSeconds=0")).await.expect(200);
    assert_eq!(until_reserved(&admin, 1).await["status"]["reservedFor"][0]["name"], "b");
    admin.delete(&format!("{PODS}/b?gracePeriodSeconds=0")).await.expect(200);
    let claims =
        admin.until(CLAIMS, |claims| claims[0]["metadata"]["finalizers"][0].is_null()).await;
    assert_eq!(claims[0]["status"], json!({}));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_deletes_only_its_own_slices() {
    let h = Harness::start().await;
    for (node, driver) in [("n1", "gone"), ("n1", "here"), ("n2", "gone")] {
        let spec = json!({"driver": driver, "nodeName": node,
            "pool": {"name": node, "generation": 1, "resourceSliceCount": 1}});
        let slice = object("ResourceSlice", &format!("{node}-{driver}"), spec);
        h.admin().post(SLICES, &slice).await.expect(201);
    }
    for (selector, code) in [
        ("", 403),
        ("spec.nodeName=n2", 403),
        ("spec.nodeName!=n1", 403),
        ("spec.nodeName=n1,spec.driver!=here", 200),
    ] {
        h.node("n1").delete(&format!("{SLICES}?fieldSelector={selector}")).await.expect(code);
    }
    let left = h.admin().get(SLICES).await.expect(200);
    let names = left["items"].as_array().unwrap().iter().map(|slice| &slice["metadata"]["name"]);
    assert_eq!(Vec::from_iter(names), ["n1-here", "n2-gone"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_driver_writes_only_the_status_of_its_own_devices() {
    let h = Harness::start().await;
    let admin = h.admin();
    let driver = h.user("driver", None);
    let path = format!("{CLAIMS}/c");
    admin.post(CLAIMS, &object("ResourceClaim", "c", one_device())).await.expect(201);
    allocate(&admin, &path).await;
    let grant = async |name: &str, subresource: &str, verb: &str, names: &[&str]| {
        let rbac = "/apis/rbac.authorization.k8s.io/v1";
        let rule = json!({"apiGroups": ["resource.k8s.io"], "verbs": [verb],
            "resources": [format!("resourceclaims/{subresource}")], "resourceNames": names});
        let role = json!({"metadata": {"name": name}, "rules": [rule]});
        admin.post(&format!("{rbac}/clusterroles"), &role).await.expect(201);
        let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "User", "name": "driver"}]});
        admin.post(&format!("{rbac}/clusterrolebindings"), &binding).await.expect(201);
    };
    let write = async |status: Value| {
        driver.patch(&format!("{path}/status"), MERGE, &json!({"status": status})).await
    };
    let devices = json!({"devices": [{"driver": "a.example", "pool": "p", "device": "d"}]});
    grant("status", "status", "patch", &[]).await;
    grant("other-driver", "driver", "arbitrary-node:patch", &["b.example"]).await;
    grant("own-node", "driver", "associated-node:patch", &[]).await;
    let denial = r#"is forbidden: User "driver" cannot arbitrary-node:patch resource "resourceclaims/driver""#;
    assert!(write(devices.clone()).await.rejected(422, "Invalid").contains(denial));
    grant("own-driver", "driver", "arbitrary-node:patch", &["a.example"]).await;
    write(devices).await.expect(200);
    let deallocated = json!({"allocation": null, "devices": null});
    assert!(write(deallocated).await.rejected(422, "Invalid").contains("resourceclaims/binding"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_limits_the_devices_of_a_class() {
    let h = Harness::with_controllers(&["resourcequota"]).await;
    let admin = h.admin();
    let quotas = "/api/v1/namespaces/default/resourcequotas";
    let hard = json!({"gpu.deviceclass.resource.k8s.io/devices": "5"});
    admin
        .post(quotas, &json!({"metadata": {"name": "q"}, "spec": {"hard": hard}}))
        .await
        .expect(201);
    admin.until(quotas, |quotas| quotas[0]["status"]["used"].is_object()).await;
    let create = async |name: &str, request: Value| {
        admin
            .post(
                CLAIMS,
                &object("ResourceClaim", name, json!({"devices": {"requests": [request]}})),
            )
            .await
    };
    let all = json!({"name": "r", "exactly": {"deviceClassName": "gpu", "allocationMode": "All"}});
    assert!(create("all", all).await.rejected(403, "Forbidden").contains("devices=32"));
    let alternatives = [("a", 4), ("b", 2)]
        .map(|(name, count)| json!({"name": name, "deviceClassName": "gpu", "count": count}));
    create("four", json!({"name": "r", "firstAvailable": alternatives})).await.expect(201);
    let one = one_device()["devices"]["requests"][0].take();
    create("fifth", one.clone()).await.expect(201);
    create("sixth", one.clone()).await.rejected(403, "Forbidden");
    // After a deletion, the controller counts the devices of the remaining claims.
    admin.delete(&format!("{CLAIMS}/fifth")).await.expect(200);
    let used = json!({"gpu.deviceclass.resource.k8s.io/devices": "4"});
    admin.until(quotas, |quotas| quotas[0]["status"]["used"] == used).await;
    create("sixth", one).await.expect(201);
}
