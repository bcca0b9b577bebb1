//! Admission of ResourceQuotas, LimitRanges, PriorityClasses and Pod Security.

use crate::common::{self, ApiResponse, Client, Harness, MAPS, PODS, config_map, pod};
use serde_json::{Value, json};

const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";
const CLASSES: &str = "/apis/scheduling.k8s.io/v1/priorityclasses";

/// Sets the CPU in the `requests` or `limits` of container `c` of pod `p`.
async fn resize_cpu(client: &Client, list: &str, cpu: &str) -> ApiResponse {
    let container = json!({"name": "c", "resources": {(list): {"cpu": cpu}}});
    let patch = json!({"spec": {"containers": [container]}});
    client
        .patch(&format!("{PODS}/p/resize"), "application/strategic-merge-patch+json", &patch)
        .await
}

fn quota(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": name}, "spec": spec})
}

/// Creates a quota and waits until the controller has written its status.
async fn with_quota(admin: &Client, name: &str, spec: Value) {
    admin.post(QUOTAS, &quota(name, spec.clone())).await.expect(201);
    until_used(admin, name, |status| status["hard"] == spec["hard"]).await;
}

/// Waits until a quota's status satisfies `fits`, and returns the status.
async fn until_used(admin: &Client, name: &str, fits: impl Fn(&Value) -> bool) -> Value {
    let path = format!("{QUOTAS}?fieldSelector=metadata.name={name}");
    let list = admin.get(&path).await.expect(200);
    let status = list["items"][0]["status"].clone();
    if fits(&status) {
        return status;
    }
    let from = list["metadata"]["resourceVersion"].as_str().unwrap();
    let mut events =
        admin.watch(&format!("{path}&watch=true&resourceVersion={from}"), "application/json").await;
    loop {
        let event = events.next().await.expect("an event");
        if fits(&event["object"]["status"]) {
            return event["object"]["status"].clone();
        }
    }
}

fn pod_with(name: &str, resources: Value) -> Value {
    let mut pod = pod(name);
    pod["spec"]["containers"][0]["resources"] = resources;
    pod
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_tracks_and_limits_usage() {
    let harness = Harness::with_controllers(&["resourcequota"]).await;
    let admin = harness.admin();
    admin.post(MAPS, &config_map("before")).await.expect(201);
    let hard = json!({"configmaps": "4", "pods": "2", "requests.cpu": "1", "services": "1",
        "services.nodeports": "1", "count/deployments.apps": "1"});
    with_quota(&admin, "q", json!({"hard": hard})).await;
    // `kube-root-ca.crt` counts too, as upstream.
    let status = until_used(&admin, "q", |s| s["used"]["configmaps"] == "2").await;
    assert_eq!(status["used"]["pods"], "0");
    let message = admin.post(PODS, &pod("silent")).await.rejected(403, "Forbidden");
    assert_eq!(
        message,
        "pods \"silent\" is forbidden: failed quota: q: must specify requests.cpu for: c"
    );
    let requests = |cpu: &str| json!({"requests": {"cpu": cpu}});
    admin.post(PODS, &pod_with("a", requests("600m"))).await.expect(201);
    let message =
        admin.post(PODS, &pod_with("b", requests("500m"))).await.rejected(403, "Forbidden");
    assert_eq!(
        message,
        "pods \"b\" is forbidden: exceeded quota: q, requested: requests.cpu=500m, used: requests.cpu=600m, limited: requests.cpu=1"
    );
    let dry = format!("{PODS}?dryRun=All");
    admin.post(&dry, &pod_with("b", requests("500m"))).await.rejected(403, "Forbidden");
    admin.post(PODS, &pod_with("b", requests("400m"))).await.expect(201);
    let message = admin.post(PODS, &pod_with("c", requests("0"))).await.rejected(403, "Forbidden");
    assert!(message.contains("requested: pods=1, used: pods=2, limited: pods=2"), "{message}");
    // Usage appears in the status immediately, and a deletion releases it.
    let used = admin.get(&format!("{QUOTAS}/q")).await.expect(200)["status"]["used"].clone();
    assert_eq!((&used["pods"], &used["requests.cpu"]), (&json!("2"), &json!("1")));
    admin.delete(&format!("{PODS}/a")).await.expect(200);
    until_used(&admin, "q", |s| s["used"]["requests.cpu"] == "400m").await;
    // Deployments are counted as `count/deployments.apps`, and Services also by their node ports.
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    admin.post(deployments, &common::deployment("one")).await.expect(201);
    let message =
        admin.post(deployments, &common::deployment("two")).await.rejected(403, "Forbidden");
    assert!(
        message.contains("exceeded quota: q, requested: count/deployments.apps=1"),
        "{message}"
    );
    let services = "/api/v1/namespaces/default/services";
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"},
        "spec": {"type": "NodePort", "ports": [{"name": "a", "port": 1}, {"name": "b", "port": 2}]}});
    // The `default` namespace already has the `kubernetes` Service.
    let message = admin.post(services, &service).await.rejected(403, "Forbidden");
    assert!(
        message.contains("services=1, services.nodeports=2")
            || message.contains("services=1,services.nodeports=2"),
        "{message}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_creates_never_exceed_a_quota() {
    let harness = Harness::with_controllers(&["resourcequota"]).await;
    let admin = harness.admin();
    with_quota(&admin, "q", json!({"hard": {"configmaps": "11"}})).await;
    let creates = (0..40).map(|i| {
        let admin = admin.clone();
        tokio::spawn(async move { admin.post(MAPS, &config_map(&format!("m{i}"))).await })
    });
    let creates: Vec<_> = creates.collect();
    let mut codes = Vec::new();
    for create in creates {
        let response: ApiResponse = create.await.unwrap();
        codes.push(response.status.as_u16());
    }
    // Ten in addition to `kube-root-ca.crt`.
    assert_eq!(codes.iter().filter(|code| **code == 201).count(), 10, "{codes:?}");
    assert!(codes.iter().all(|code| matches!(code, 201 | 403)), "{codes:?}");
    let list = admin.get(MAPS).await.expect(200);
    assert_eq!(list["items"].as_array().unwrap().len(), 11);
    let status = admin.get(&format!("{QUOTAS}/q")).await.expect(200)["status"].clone();
    assert_eq!(status, json!({"hard": {"configmaps": "11"}, "used": {"configmaps": "11"}}));
}

#[tokio::test(flavor = "multi_thread")]
async fn scopes_select_the_pods_that_a_quota_counts() {
    let harness = Harness::with_controllers(&["resourcequota"]).await;
    let admin = harness.admin();
    let scoped = |scope: &str| json!({"hard": {"pods": "1"}, "scopes": [scope]});
    with_quota(&admin, "terminating", scoped("Terminating")).await;
    with_quota(&admin, "best-effort", scoped("BestEffort")).await;
    admin.post(PODS, &pod("plain")).await.expect(201);
    let mut ends = pod_with("ends", json!({"requests": {"cpu": "1"}}));
    ends["spec"]["activeDeadlineSeconds"] = 3600.into();
    admin.post(PODS, &ends).await.expect(201);
    let used = |s: &Value| s["used"]["pods"].clone();
    assert_eq!(used(&until_used(&admin, "terminating", |s| s["used"]["pods"] == "1").await), "1");
    assert_eq!(used(&until_used(&admin, "best-effort", |s| s["used"]["pods"] == "1").await), "1");
    let message = admin.post(PODS, &pod("more")).await.rejected(403, "Forbidden");
    assert!(message.contains("exceeded quota: best-effort"), "{message}");
    admin.delete(&format!("{PODS}/plain")).await.expect(200);
    until_used(&admin, "best-effort", |s| s["used"]["pods"] == "0").await;
    // A quota can be raised.
    let patch = json!({"spec": {"hard": {"pods": "3"}}});
    let merge = "application/merge-patch+json";
    admin.patch(&format!("{QUOTAS}/best-effort"), merge, &patch).await.expect(200);
    until_used(&admin, "best-effort", |s| s["hard"]["pods"] == "3").await;
    let status = json!({"status": {"hard": {"pods": "7"}}});
    admin.patch(&format!("{QUOTAS}/best-effort/status"), merge, &status).await.expect(200);
    // The controller corrects a status that a client wrote.
    until_used(&admin, "best-effort", |s| s["hard"]["pods"] == "3").await;
    // A removed limit is no longer tracked.
    let other = json!({"spec": {"hard": {"pods": null, "count/pods": "5"}}});
    admin.patch(&format!("{QUOTAS}/best-effort"), merge, &other).await.expect(200);
    until_used(&admin, "best-effort", |s| {
        s["hard"] == json!({"count/pods": "5"}) && s["used"] == json!({"count/pods": "0"})
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_range_sets_defaults_and_enforces_bounds() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    let range = json!({"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "l"},
        "spec": {"limits": [{"type": "Container", "default": {"cpu": "500m", "memory": "500Mi"},
            "defaultRequest": {"cpu": "100m", "memory": "200Mi"}, "min": {"cpu": "50m"},
            "max": {"cpu": "500m", "memory": "500Mi"}}]}});
    let ranges = "/api/v1/namespaces/default/limitranges";
    admin.post(ranges, &range).await.expect(201);
    let created = admin.post(PODS, &pod("p")).await.expect(201);
    assert_eq!(
        created["spec"]["containers"][0]["resources"],
        json!({"limits": {"cpu": "500m", "memory": "500Mi"},
            "requests": {"cpu": "100m", "memory": "200Mi"}})
    );
    assert_eq!(created["status"]["qosClass"], "Burstable");
    assert_eq!(
        created["metadata"]["annotations"]["kubernetes.io/limit-ranger"],
        "LimitRanger plugin set: cpu, memory request for container c; cpu, memory limit for container c"
    );
    let big = pod_with("big", json!({"limits": {"cpu": "600m"}}));
    let message = admin.post(PODS, &big).await.rejected(403, "Forbidden");
    assert_eq!(
        message,
        "pods \"big\" is forbidden: maximum cpu usage per Container is 500m, but limit is 600m"
    );
    let small = pod_with("small", json!({"requests": {"cpu": "10m"}}));
    let message = admin.post(PODS, &small).await.rejected(403, "Forbidden");
    assert!(
        message.ends_with("minimum cpu usage per Container is 50m, but request is 10m"),
        "{message}"
    );
    let resize = async |cpu: &str| resize_cpu(&admin, "limits", cpu).await;
    resize("400m").await.expect(200);
    assert!(resize("64").await.rejected(403, "Forbidden").ends_with("is 500m, but limit is 64"));
    admin.send(http::Method::DELETE, ranges, &[], "").await.expect(200);
    admin.post(PODS, &big).await.expect(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resize_beyond_the_nodes_allocatable_is_forbidden() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    let node = json!({"metadata": {"name": "n1"}, "status": {"allocatable": {"cpu": "2"}}});
    admin.post("/api/v1/nodes", &node).await.expect(201);
    let mut pod = pod_with("p", json!({"requests": {"cpu": "1"}}));
    pod["spec"]["nodeName"] = "n1".into();
    admin.post(PODS, &pod).await.expect(201);
    let resize = async |cpu: &str| resize_cpu(&admin, "requests", cpu).await;
    resize("2").await.expect(200);
    let status = resize("2001m").await.expect(403);
    let message = status["message"].as_str().unwrap();
    assert!(message.ends_with("resources: cpu, requested: 2001, allocatable: 2000"), "{message}");
    assert_eq!(status["details"]["causes"][0]["reason"], "NodeCapacity");
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_priority_is_resolved_from_its_priority_class() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    let class = |name: &str, value: i64| {
        json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass",
            "metadata": {"name": name}, "value": value})
    };
    let system = admin.get(&format!("{CLASSES}/system-node-critical")).await.expect(200);
    assert_eq!(system["value"], 2_000_001_000);
    admin.delete(&format!("{CLASSES}/system-node-critical")).await.rejected(403, "Forbidden");
    admin.post(CLASSES, &class("high", 1000)).await.expect(201);
    let mut named = pod("named");
    named["spec"]["priorityClassName"] = "high".into();
    let created = admin.post(PODS, &named).await.expect(201);
    assert_eq!(
        (&created["spec"]["priority"], &created["spec"]["preemptionPolicy"]),
        (&json!(1000), &json!("PreemptLowerPriority"))
    );
    named["metadata"]["name"] = "missing".into();
    named["spec"]["priorityClassName"] = "none".into();
    let message = admin.post(PODS, &named).await.rejected(403, "Forbidden");
    assert_eq!(message, "pods \"missing\" is forbidden: no PriorityClass with name none was found");
    let merge = "application/merge-patch+json";
    let message = admin
        .patch(&format!("{CLASSES}/high"), merge, &json!({"value": 5}))
        .await
        .rejected(422, "Invalid");
    assert!(message.ends_with("value: Forbidden: may not be changed in an update."), "{message}");
    let mut default = class("usual", 10);
    default["globalDefault"] = true.into();
    admin.post(CLASSES, &default).await.expect(201);
    default["metadata"]["name"] = "usual-too".into();
    let message = admin.post(CLASSES, &default).await.rejected(403, "Forbidden");
    assert!(
        message.ends_with(
            "PriorityClass usual is already marked as default. Only one default can exist"
        ),
        "{message}"
    );
    let created = admin.post(PODS, &pod("plain")).await.expect(201);
    assert_eq!(
        (&created["spec"]["priority"], &created["spec"]["priorityClassName"]),
        (&json!(10), &json!("usual"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn namespace_labels_enforce_pod_security() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    let namespace = |labels: Value| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "safe", "labels": labels}});
    let wrong = namespace(json!({"pod-security.kubernetes.io/enforce": "some"}));
    let message = admin.post("/api/v1/namespaces", &wrong).await.rejected(422, "Invalid");
    assert!(message.contains("must be one of privileged, baseline, restricted"), "{message}");
    let labels = json!({"pod-security.kubernetes.io/enforce": "baseline",
        "pod-security.kubernetes.io/warn": "restricted"});
    admin.post("/api/v1/namespaces", &namespace(labels)).await.expect(201);
    let pods = "/api/v1/namespaces/safe/pods";
    let mut host = pod("host");
    host["spec"]["hostNetwork"] = true.into();
    let message = admin.post(pods, &host).await.rejected(403, "Forbidden");
    assert_eq!(
        message,
        "pods \"host\" is forbidden: violates PodSecurity \"baseline:latest\": host namespaces (hostNetwork=true)"
    );
    let fine = admin.post(pods, &pod("fine")).await;
    let warning = fine.headers["warning"].to_str().unwrap().to_owned();
    assert!(
        warning.contains(
            "would violate PodSecurity \\\"restricted:latest\\\": allowPrivilegeEscalation != false"
        ),
        "{warning}"
    );
    fine.expect(201);
    let deployments = "/apis/apps/v1/namespaces/safe/deployments";
    let created = admin.post(deployments, &common::deployment("d")).await;
    assert!(created.headers["warning"].to_str().unwrap().contains("would violate PodSecurity"));
    created.expect(201);
    let label = |value: &str| json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": value}}});
    let relabel = |value: &str| {
        let admin = admin.clone();
        let label = label(value);
        async move {
            let path = "/api/v1/namespaces/safe";
            let changed = admin.patch(path, "application/merge-patch+json", &label).await;
            let all = changed.headers.get_all("warning").iter();
            let all: Vec<String> = all.map(|w| w.to_str().unwrap().to_owned()).collect();
            changed.expect(200);
            all
        }
    };
    assert_eq!(
        relabel("restricted").await,
        [
            "299 - \"existing pods in namespace \\\"safe\\\" violate the new PodSecurity enforce level \\\"restricted:latest\\\"\"",
            "299 - \"fine: allowPrivilegeEscalation != false, unrestricted capabilities, runAsNonRoot != true, seccompProfile\"",
        ]
    );
    let image = json!({"spec": {"containers": [{"name": "c", "image": "other"}]}});
    let path = format!("{pods}/fine");
    let strategic = "application/strategic-merge-patch+json";
    admin.patch(&path, strategic, &image).await.rejected(403, "Forbidden");
    let mark = json!({"metadata": {"labels": {"a": "b"}}});
    admin.patch(&path, strategic, &mark).await.expect(200);
    assert!(relabel("baseline").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn claim_in_use_is_protected_from_deletion() {
    let harness = Harness::with_controllers(&[
        "persistentvolumeclaim-protection",
        "persistentvolume-protection",
        "resourcequota",
    ])
    .await;
    let admin = harness.admin();
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": {"name": "gold",
            "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "rkube.test/none"});
    admin.post("/apis/storage.k8s.io/v1/storageclasses", &class).await.expect(201);
    let claims = "/api/v1/namespaces/default/persistentvolumeclaims";
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "c"}, "spec": {"accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": "1Gi"}}}});
    let hard = json!({"requests.storage": "3Gi",
        "gold.storageclass.storage.k8s.io/persistentvolumeclaims": "1"});
    with_quota(&admin, "q", json!({"hard": hard})).await;
    let created = admin.post(claims, &claim).await.expect(201);
    assert_eq!(created["spec"]["storageClassName"], "gold");
    assert_eq!(created["metadata"]["finalizers"], json!(["kubernetes.io/pvc-protection"]));
    let mut second = claim.clone();
    second["metadata"]["name"] = "d".into();
    let message = admin.post(claims, &second).await.rejected(403, "Forbidden");
    assert!(
        message.contains("gold.storageclass.storage.k8s.io/persistentvolumeclaims=1"),
        "{message}"
    );
    let mut user = pod("user");
    user["spec"]["nodeName"] = "n1".into();
    user["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
    admin.post(PODS, &user).await.expect(201);
    let terminating = admin.delete(&format!("{claims}/c")).await.expect(200);
    assert!(terminating["metadata"]["deletionTimestamp"].is_string(), "{terminating}");
    let from = terminating["metadata"]["resourceVersion"].as_str().unwrap();
    let path = format!("{claims}?watch=true&resourceVersion={from}");
    let mut events = admin.watch(&path, "application/json").await;
    // The claim still exists: its next event is an unrelated update.
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    admin.patch(&format!("{claims}/c"), "application/merge-patch+json", &label).await.expect(200);
    assert_eq!(events.step().await.0, "MODIFIED");
    admin.delete(&format!("{PODS}/user?gracePeriodSeconds=0")).await.expect(200);
    assert_eq!(events.step().await.0, "DELETED");
    until_used(&admin, "q", |s| s["used"]["requests.storage"] == "0").await;
}
