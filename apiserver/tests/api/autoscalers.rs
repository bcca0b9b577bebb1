//! HorizontalPodAutoscalers with real controllers. The tests simulate the nodes and the metrics server.

use crate::aggregation::{front_proxy_ca, until as until_service};
use crate::common::hooks::HookServer;
use crate::common::{Client, Harness, PODS};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

const AUTOSCALERS: &str = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const EVENTS: &str = "/api/v1/namespaces/default/events";
const MERGE: &str = "application/merge-patch+json";
const RESOURCE_METRICS: &str = "/apis/metrics.k8s.io/v1beta1/namespaces/default/pods";
const CUSTOM_METRICS: &str = "/apis/custom.metrics.k8s.io/v1beta1/namespaces/default";
const EXTERNAL_METRICS: &str = "/apis/external.metrics.k8s.io/v1beta1/namespaces/default";

/// A cluster with fake metrics.
struct Fixture {
    harness: Harness,
    admin: Client,
    server: HookServer,
    /// The items of each list, by path.
    metrics: Arc<Mutex<BTreeMap<String, Value>>>,
}

impl Fixture {
    async fn new() -> Self {
        let controllers = ["horizontal-pod-autoscaler", "deployment", "replicaset"];
        let harness = Harness::with_controllers(&controllers).await;
        let admin = harness.admin();
        let metrics: Arc<Mutex<BTreeMap<String, Value>>> = Arc::default();
        let served_metrics = Arc::clone(&metrics);
        let response = move |request: Request<Bytes>| {
            let path = request.uri().path();
            let items = served_metrics.lock().get(path).cloned();
            let list = json!({"kind": "List", "apiVersion": "v1", "resources": [], "items": items});
            Response::new(Full::new(list.to_string().into()))
        };
        let server = HookServer::serving(&front_proxy_ca(&admin).await, response).await;
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "hook"},
            "spec": {"type": "ExternalName", "externalName": "localhost",
                "ports": [{"port": server.port()}]}});
        admin.post("/api/v1/namespaces/default/services", &service).await.expect(201);
        Fixture { harness, admin, server, metrics }
    }

    /// Registers the fake server for a metrics API group.
    async fn serve(&self, group: &str) {
        let name = format!("v1beta1.{group}");
        let service = json!({"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
            "metadata": {"name": name},
            "spec": {"group": group, "version": "v1beta1", "caBundle": self.server.ca_bundle(),
                "groupPriorityMinimum": 100, "versionPriority": 100,
                "service": {"namespace": "default", "name": "hook", "port": self.server.port()}}});
        let path = format!(
            "/apis/apiregistration.k8s.io/v1/apiservices/{name}?fieldManager=test&force=true"
        );
        let applied = self.admin.patch(&path, "application/apply-patch+yaml", &service).await;
        assert!(applied.status.is_success(), "{}", applied.text());
        until_service(&self.admin, &name, "True", "Passed").await;
    }

    fn set_metrics(&self, path: &str, items: Value) {
        self.metrics.lock().insert(path.to_owned(), items);
    }

    /// Sets the CPU usage of every pod.
    async fn use_cpu(&self, amount: &str) {
        let pods = self.admin.get(PODS).await.expect(200);
        let usage = |pod: &Value| {
            json!({"metadata": {"name": pod["metadata"]["name"]}, "window": "15s",
                "timestamp": "2026-01-01T00:01:00Z",
                "containers": [{"name": "c", "usage": {"cpu": amount, "memory": "1Mi"}}]})
        };
        self.set_metrics(
            RESOURCE_METRICS,
            pods["items"].as_array().unwrap().iter().map(usage).collect(),
        );
    }

    /// Waits for a Deployment's pods, marks them ready as their kubelet would, and waits until the controllers and the
    /// autoscaler's cache have observed that.
    async fn run(&self, replicas: i64) {
        let is_new = |pod: &Value| pod["status"]["phase"] == "Pending";
        self.admin.until(PODS, |pods| pods.len() as i64 == replicas).await;
        let pods = self.admin.get(PODS).await.expect(200);
        for pod in pods["items"].as_array().unwrap().iter().filter(|pod| is_new(pod)) {
            let since = "2026-01-01T00:00:00Z";
            let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": since});
            let status = json!({"status": {"phase": "Running", "startTime": since,
                "conditions": [ready]}});
            let path = format!("{PODS}/{}/status", pod["metadata"]["name"].as_str().unwrap());
            self.admin.patch(&path, MERGE, &status).await.expect(200);
        }
        let works = |d: &[Value]| d[0]["status"]["readyReplicas"] == replicas;
        self.admin.until(DEPLOYMENTS, works).await;
    }

    async fn deploy(&self, replicas: i64) {
        let labels = json!({"app": "web"});
        let container =
            json!({"name": "c", "image": "a:1", "resources": {"requests": {"cpu": "100m"}}});
        let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": "web"}, "spec": {"replicas": replicas,
                "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels},
                    "spec": {"containers": [container]}}}});
        self.admin.post(DEPLOYMENTS, &deployment).await.expect(201);
        self.run(replicas).await;
    }

    /// Creates an autoscaler for the Deployment that scales down without a stabilization window.
    async fn autoscale(&self, name: &str, spec: Value) {
        let mut all = json!({"maxReplicas": 10, "scaleTargetRef":
            {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
            "behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}}});
        for (key, value) in spec.as_object().unwrap() {
            all[key] = value.clone();
        }
        let autoscaler = json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": name}, "spec": all});
        let created = self.admin.post(AUTOSCALERS, &autoscaler).await;
        assert_eq!(created.headers.get("warning"), None, "the kind has a controller");
        created.expect(201);
    }

    /// Patches an autoscaler, which triggers an immediate reconcile.
    async fn change(&self, name: &str, spec: Value) {
        let path = format!("{AUTOSCALERS}/{name}");
        self.admin.patch(&path, MERGE, &json!({"spec": spec})).await.expect(200);
    }

    /// Waits for a matching status of the autoscaler's latest generation.
    async fn until_status(&self, name: &str, fits: impl Fn(&Value) -> bool) -> Value {
        let of = |all: &[Value]| all.iter().find(|a| a["metadata"]["name"] == name).cloned();
        let arrived = |all: &[Value]| {
            of(all).is_some_and(|a| {
                a["status"]["observedGeneration"] == a["metadata"]["generation"]
                    && fits(&a["status"])
            })
        };
        of(&self.admin.until(AUTOSCALERS, arrived).await).unwrap()["status"].clone()
    }
}

fn reason<'a>(status: &'a Value, condition: &str) -> &'a str {
    let mut all = status["conditions"].as_array().into_iter().flatten();
    all.find(|c| c["type"] == condition).and_then(|c| c["reason"].as_str()).unwrap_or("")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deployment_scales_with_cpu_usage() {
    let world = Fixture::new().await;
    world.deploy(2).await;
    let cpu = json!([{"type": "Resource", "resource": {"name": "cpu",
        "target": {"type": "Utilization", "averageUtilization": 50}}}]);
    world.autoscale("web", json!({"metrics": cpu})).await;
    let status = world.until_status("web", |s| !reason(s, "ScalingActive").is_empty()).await;
    assert_eq!(reason(&status, "ScalingActive"), "FailedGetResourceMetric", "{status}");

    world.serve("metrics.k8s.io").await;
    world.use_cpu("90m").await;
    world.change("web", json!({"maxReplicas": 9})).await;
    let status = world.until_status("web", |s| s["desiredReplicas"] == 4).await;
    assert_eq!(reason(&status, "AbleToScale"), "SucceededRescale");
    let current = json!({"averageUtilization": 90, "averageValue": "90m"});
    assert_eq!(status["currentMetrics"][0]["resource"], json!({"name": "cpu", "current": current}));
    let message =
        "New size: 4; reason: cpu resource utilization (percentage of request) above target";
    world.admin.until(EVENTS, |all| all.iter().any(|e| e["message"] == message)).await;

    world.run(4).await;
    world.use_cpu("10m").await;
    world.change("web", json!({"minReplicas": 2})).await;
    let status = world.until_status("web", |s| s["desiredReplicas"] == 2).await;
    assert_eq!(reason(&status, "ScalingLimited"), "TooFewReplicas");
    world.admin.until(DEPLOYMENTS, |all| all[0]["spec"]["replicas"] == 2).await;
    world.harness.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_and_object_metrics_drive_scaling() {
    let world = Fixture::new().await;
    world.deploy(1).await;
    let value = |kind: &str, key: &str| json!({"type": kind, key: "10"});
    let metrics = json!([
        {"type": "Pods", "pods": {"metric": {"name": "requests"},
            "target": value("AverageValue", "averageValue")}},
        {"type": "Object", "object": {"metric": {"name": "hits"},
            "describedObject": {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "name": "i"},
            "target": value("Value", "value")}},
    ]);
    world.autoscale("web", json!({"metrics": metrics})).await;
    let status = world.until_status("web", |s| !reason(s, "ScalingActive").is_empty()).await;
    let message = "the HPA was unable to compute the replica count: unable to get metric requests: \
                   unable to fetch metrics from custom metrics API: \
                   no custom metrics API (custom.metrics.k8s.io) registered";
    assert_eq!(status["conditions"][1]["message"], message);

    world.serve("custom.metrics.k8s.io").await;
    let pods = world.admin.get(PODS).await.expect(200);
    let measured = |name: &Value, value: &str| {
        json!([{"describedObject": {"name": name}, "timestamp": "2026-01-01T00:01:00Z",
            "value": value}])
    };
    let pod = &pods["items"][0]["metadata"]["name"];
    world.set_metrics(&format!("{CUSTOM_METRICS}/pods/*/requests"), measured(pod, "19500m"));
    let hits = format!("{CUSTOM_METRICS}/ingresses.networking.k8s.io/i/hits");
    world.set_metrics(&hits, measured(&json!("i"), "30"));
    world.change("web", json!({"maxReplicas": 9})).await;
    let status = world.until_status("web", |s| s["desiredReplicas"] == 3).await;
    let now = &status["currentMetrics"];
    assert_eq!(now[0]["pods"]["current"], json!({"averageValue": "19500m"}));
    assert_eq!(now[1]["object"]["current"], json!({"value": "30"}));
    world.harness.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_autoscalers_of_the_same_pods_do_not_scale() {
    let world = Fixture::new().await;
    world.deploy(1).await;
    world.serve("external.metrics.k8s.io").await;
    world.set_metrics(&format!("{EXTERNAL_METRICS}/queue"), json!([{"value": "10"}]));
    let target = json!({"type": "AverageValue", "averageValue": "10"});
    let queue = json!([{"type": "External", "external": {"metric": {"name": "queue"},
        "target": target}}]);
    world.autoscale("one", json!({"metrics": queue})).await;
    let active = |s: &Value| reason(s, "ScalingActive").to_owned();
    world.until_status("one", |s| active(s) == "ValidMetricFound").await;
    world.autoscale("two", json!({"metrics": queue})).await;
    let status = world.until_status("two", |s| !active(s).is_empty()).await;
    let message = "pods by selector app=web are controlled by more than one HPA \
                   (e.g. [default/one default/two])";
    assert_eq!(status["conditions"][1]["message"], message);
    world.change("one", json!({"maxReplicas": 9})).await;
    world.until_status("one", |s| active(s) == "AmbiguousSelector").await;

    world.admin.delete(&format!("{AUTOSCALERS}/two")).await.expect(200);
    // The controller observes the deletion before the change.
    world.change("one", json!({"maxReplicas": 8})).await;
    world.until_status("one", |s| active(s) == "ValidMetricFound").await;
    world.harness.stop().await;
}

/// Defines a custom resource whose scale subresource has non-standard replica paths.
async fn define_workers(admin: &Client) {
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let scale = json!({"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size",
        "labelSelectorPath": ".status.selector"});
    let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "workers.rkube.test"}, "spec": {"group": "rkube.test",
            "scope": "Namespaced", "names": {"plural": "workers", "kind": "Worker"},
            "versions": [{"name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": schema}, "subresources": {"scale": scale}}]}});
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    admin.post(path, &definition).await.expect(201);
    let is_served = |all: &[Value]| {
        let conditions = all.iter().filter_map(|d| d["status"]["conditions"].as_array()).flatten();
        conditions.into_iter().any(|c| c["type"] == "Established" && c["status"] == "True")
    };
    admin.until(path, is_served).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_custom_resource_scales_to_zero_and_back() {
    let world = Fixture::new().await;
    define_workers(&world.admin).await;
    let workers = "/apis/rkube.test/v1/namespaces/default/workers";
    let worker = json!({"apiVersion": "rkube.test/v1", "kind": "Worker", "metadata": {"name": "w"},
        "spec": {"size": 1}, "status": {"size": 1, "selector": "app=w"}});
    world.admin.post(workers, &worker).await.expect(201);
    world.serve("external.metrics.k8s.io").await;
    let queue = format!("{EXTERNAL_METRICS}/queue");
    world.set_metrics(&queue, json!([{"value": "0"}]));
    let target = json!({"type": "AverageValue", "averageValue": "10"});
    let metrics = json!([{"type": "External", "external": {"metric": {"name": "queue"},
        "target": target}}]);
    let reference = json!({"apiVersion": "rkube.test/v1", "kind": "Worker", "name": "w"});
    let spec = json!({"metrics": metrics, "minReplicas": 0, "scaleTargetRef": reference});
    world.autoscale("w", spec).await;
    world.until_status("w", |s| reason(s, "ScaledToZero") == "ScaledToZero").await;
    let size =
        async || world.admin.get(&format!("{workers}/w")).await.expect(200)["spec"]["size"].clone();
    assert_eq!(size().await, 0);

    world.set_metrics(&queue, json!([{"value": "15"}, {"value": "10"}]));
    world.change("w", json!({"maxReplicas": 9})).await;
    world.until_status("w", |s| s["desiredReplicas"] == 3).await;
    assert_eq!(size().await, 3);

    // A target that was scaled to zero manually stays at zero.
    world
        .admin
        .patch(&format!("{workers}/w"), MERGE, &json!({"spec": {"size": 0}}))
        .await
        .expect(200);
    world.change("w", json!({"maxReplicas": 8})).await;
    world.until_status("w", |s| reason(s, "ScalingActive") == "ScalingDisabled").await;
    assert_eq!(size().await, 0);
    world.harness.stop().await;
}
