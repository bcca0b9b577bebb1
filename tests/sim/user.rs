//! Simulated users: the seed chooses their actions, and the targets come from the existing objects.

mod autoscalers;
mod claims;
mod services;
mod workloads;

use crate::history::{History, Name, path_of};
use crate::rest::{controller, is_terminating};
use crate::scenario::{APPS, DAEMON, SCALED, STATEFUL, Scenario};
use http::Request;
use kube::Client;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

/// A finalizer that only the user removes.
pub const USER_FINALIZER: &str = "sim.example.com/hold";
/// The kinds that users act on, with their weights.
const TARGETS: [(&str, u32); 14] = [
    ("Deployment", 26),
    ("Pod", 26),
    ("Node", 7),
    ("ReplicaSet", 4),
    ("StatefulSet", 20),
    ("DaemonSet", 12),
    ("Job", 15),
    ("CronJob", 8),
    ("PodDisruptionBudget", 3),
    ("HorizontalPodAutoscaler", 30),
    ("Endpoints", 10),
    ("Namespace", 1),
    ("PersistentVolumeClaim", 4),
    ("PersistentVolume", 1),
];

pub struct User {
    client: Client,
    history: Arc<History>,
    rng: StdRng,
    cast: Scenario,
    /// The requests so far, with their results.
    pub journal: Vec<String>,
    /// UIDs whose finalizer the user tried to remove.
    pub released: BTreeSet<String>,
}

type UserRequest = (&'static str, &'static str, String, Value);

/// The replica counts that a user may request for a Deployment. Zero would disable an autoscaler.
fn sizes(app: &str) -> RangeInclusive<u32> {
    match app {
        "port" => 0..=2,
        SCALED => 1..=4,
        _ => 0..=4,
    }
}

fn pod_path((namespace, name): &Name) -> String {
    format!("/api/v1/namespaces/{namespace}/pods/{name}")
}

/// The change that adds the user's finalizer to an object's existing finalizers.
fn hold(object: &Value) -> Value {
    match object["metadata"]["finalizers"].as_array() {
        Some(_) => {
            json!([{"op": "add", "path": "/metadata/finalizers/-", "value": USER_FINALIZER}])
        }
        None => json!({"metadata": {"finalizers": [USER_FINALIZER]}}),
    }
}

/// The path and body of an eviction request for a pod.
fn eviction(name: &Name) -> (String, Value) {
    let eviction = json!({
        "apiVersion": "policy/v1", "kind": "Eviction",
        "metadata": {"name": name.1, "namespace": name.0},
    });
    (pod_path(name), eviction)
}

impl User {
    pub fn new(client: Client, history: Arc<History>, cast: Scenario, seed: u64) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        User { client, history, rng, cast, journal: Vec::new(), released: BTreeSet::new() }
    }

    async fn send(&mut self, method: &str, path: &str, body: Value) -> kube::Result<Value> {
        let media = match (method, body.is_array()) {
            ("PATCH", true) => "application/json-patch+json",
            ("PATCH", false) => "application/merge-patch+json",
            _ => "application/json",
        };
        let request = Request::builder().method(method).uri(path).header("content-type", media);
        let bytes = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let request = request.body(bytes).map_err(kube::Error::HttpError)?;
        let response = self.client.request::<Value>(request).await;
        let summary = match &response {
            Ok(object) => object["metadata"]["resourceVersion"].to_string(),
            Err(error) => error.to_string(),
        };
        self.journal.push(format!("{method} {path} {body} → {summary}"));
        response
    }

    /// Creates the namespaces with their Services and initial workloads.
    pub async fn create_all(&mut self) {
        for namespace in self.cast.namespaces {
            self.populate(namespace).await;
        }
    }

    async fn populate(&mut self, namespace: &str) {
        self.make_namespace(namespace).await;
        self.create_services(namespace).await;
        for app in self.cast.among(&APPS) {
            let deployment = self.deployment(app);
            self.post("Deployment", namespace, deployment).await;
        }
        self.create_workloads(namespace).await;
    }

    fn any_namespace(&mut self) -> &'static str {
        self.cast.namespaces.choose(&mut self.rng).expect("there is one")
    }

    async fn make_namespace(&mut self, namespace: &str) {
        let object =
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
        let _ = self.send("POST", "/api/v1/namespaces", object).await;
    }

    fn deployment(&mut self, app: &str) -> Value {
        let rng = &mut self.rng;
        let bounds = [json!(0), json!(1), json!(2), json!("25%"), json!("50%")];
        let mut bound = || bounds.choose(rng).cloned().unwrap_or_default();
        // A surge pod with a host port may find no free node.
        let fixed = (app == "port").then(|| (json!(0), json!(1)));
        let (surge, unavailable) = fixed.unwrap_or_else(|| (bound(), bound()));
        let rolling = json!({"type": "RollingUpdate", "rollingUpdate": {
            "maxSurge": if unavailable == 0 && surge == 0 { json!(1) } else { surge },
            "maxUnavailable": unavailable,
        }});
        let recreate = app == "db" && rng.random_bool(0.7);
        let mut container = json!({
            "name": "main", "image": "image:0",
            "resources": {"requests": {
                "cpu": format!("{}m", rng.random_range(1..=2) * 100),
                "memory": format!("{}Mi", rng.random_range(1..=3) * 32),
            }},
        });
        let replicas = rng.random_range(sizes(app));
        if app == "port" {
            container["ports"] = json!([{"containerPort": 80, "hostPort": 8080}]);
        }
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": app},
            "spec": {
                "replicas": replicas, "selector": {"matchLabels": {"app": app}},
                "revisionHistoryLimit": rng.random_range(0..4),
                "strategy": if recreate { json!({"type": "Recreate"}) } else { rolling },
                "template": {
                    "metadata": {"labels": {"app": app}},
                    "spec": {"containers": [container], "terminationGracePeriodSeconds": 1},
                },
            },
        })
    }

    fn any(&mut self, kind: &str) -> Option<(Name, Arc<Value>)> {
        let ours = |(namespace, _): &Name| namespace.is_empty() || namespace.starts_with("sim-");
        let objects = self.history.objects(kind);
        let all: Vec<_> = objects.iter().filter(|(name, _)| ours(name)).collect();
        all.choose(&mut self.rng).map(|(name, object)| ((*name).clone(), (*object).clone()))
    }

    /// Performs one random user action.
    pub async fn act(&mut self) {
        if self.rng.random_bool(0.04) {
            let namespace = self.any_namespace();
            return self.populate(namespace).await;
        }
        let weight =
            |(kind, weight): &(&str, u32)| if self.cast.has_kind(kind) { *weight } else { 0 };
        let (kind, _) = *TARGETS.choose_weighted(&mut self.rng, weight).expect("there are nodes");
        if kind == "Namespace" {
            return self.delete_namespace().await;
        }
        let Some((name, object)) = self.any(kind) else {
            return self.create_all().await;
        };
        let act = match kind {
            "Deployment" => self.on_deployment(&name, &object),
            "Pod" => self.on_pod(&name, &object),
            "ReplicaSet" => self.on_set(&name),
            "StatefulSet" => self.on_stateful(&name, &object),
            "DaemonSet" => self.on_daemon(&name, &object),
            "Job" => self.on_job(&name, &object),
            "CronJob" => self.on_cron(&name, &object),
            "PodDisruptionBudget" => self.on_budget(&name),
            "HorizontalPodAutoscaler" => self.on_autoscaler(&name),
            "Endpoints" => self.on_endpoints(&name.0, &name.1),
            "PersistentVolumeClaim" => self.on_claim(&name),
            "PersistentVolume" => self.on_volume(&name, &object),
            _ => {
                let cordon = json!({"spec": {"unschedulable": self.rng.random_bool(0.4)}});
                Some(("PATCH", "", format!("/api/v1/nodes/{}", name.1), cordon))
            }
        };
        if let Some((method, sub, path, body)) = act {
            let _ = self.send(method, &format!("{path}{sub}"), body).await;
        }
    }

    async fn delete_namespace(&mut self) {
        let namespace = self.any_namespace();
        let path = format!("/api/v1/namespaces/{namespace}");
        let _ = self.send("DELETE", &path, Value::Null).await;
    }

    fn on_deployment(&mut self, name: &Name, object: &Value) -> Option<UserRequest> {
        let path = format!("{}/{}", path_of("Deployment", &name.0), name.1);
        let patch = |body| Some(("PATCH", "", path.clone(), body));
        match self.rng.random_range(0..100) {
            0..25 => {
                let scale = json!({"spec": {"replicas": self.rng.random_range(sizes(&name.1))}});
                Some(("PATCH", "/scale", path, scale))
            }
            25..55 => patch(self.image()),
            55..63 => patch(json!({"spec": {"paused": true}})),
            63..75 => patch(json!({"spec": {"paused": null}})),
            75..83 => self.roll_back(&path, object),
            83..88 => self.delete(path),
            88..92 => patch(json!({"metadata": {"finalizers": [USER_FINALIZER]}})),
            92..95 => patch(self.release_patch(object)),
            _ => {
                let app = *self.cast.among(&APPS).choose(&mut self.rng)?;
                Some(("POST", "", path_of("Deployment", &name.0), self.deployment(app)))
            }
        }
    }

    fn image(&mut self) -> Value {
        // A JSON patch, because a merge patch would replace the whole list of containers.
        let image = format!("image:{}", self.rng.random_range(0..5));
        json!([{"op": "replace", "path": "/spec/template/spec/containers/0/image", "value": image}])
    }

    fn roll_back(&mut self, path: &str, deployment: &Value) -> Option<UserRequest> {
        let sets = self.history.objects("ReplicaSet");
        let uid = deployment["metadata"]["uid"].as_str();
        let own: Vec<_> = sets.values().filter(|s| controller(s) == uid).collect();
        let mut template = own.choose(&mut self.rng)?["spec"]["template"].clone();
        let labels = template["metadata"]["labels"].as_object_mut()?;
        labels.remove("pod-template-hash");
        let patch = json!([{"op": "replace", "path": "/spec/template", "value": template}]);
        Some(("PATCH", "", path.to_owned(), patch))
    }

    fn delete(&mut self, path: String) -> Option<UserRequest> {
        let policies = ["Background", "Background", "Foreground", "Orphan"];
        let policy = policies[self.rng.random_range(0..4)];
        let options = json!({
            "kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": policy,
        });
        Some(("DELETE", "", path, options))
    }

    /// The patch that removes the user's finalizer.
    fn release_patch(&mut self, object: &Value) -> Value {
        let finalizers = object["metadata"]["finalizers"].as_array().cloned().unwrap_or_default();
        self.released.insert(object["metadata"]["uid"].as_str().unwrap_or_default().to_owned());
        let Some(at) = finalizers.iter().position(|f| f == USER_FINALIZER) else {
            return json!({"metadata": {"annotations": {"held": "no"}}});
        };
        let path = format!("/metadata/finalizers/{at}");
        json!([
            {"op": "test", "path": path, "value": USER_FINALIZER},
            {"op": "remove", "path": path},
        ])
    }

    fn on_set(&mut self, name: &Name) -> Option<UserRequest> {
        let path = format!("/apis/apps/v1/namespaces/{}/replicasets/{}", name.0, name.1);
        if self.rng.random_bool(0.5) {
            self.delete(path)
        } else {
            let scale = json!({"spec": {"replicas": self.rng.random_range(0..4)}});
            Some(("PATCH", "", path, scale))
        }
    }

    fn on_pod(&mut self, name: &Name, object: &Value) -> Option<UserRequest> {
        let path = pod_path(name);
        let patch = |body| Some(("PATCH", "", path.clone(), body));
        match self.rng.random_range(0..100) {
            0..20 => Some(("DELETE", "", path, Value::Null)),
            20..35 => {
                let (path, eviction) = eviction(name);
                Some(("POST", "/eviction", path, eviction))
            }
            35..48 => patch(json!({"metadata": {"labels": {"app": "stray"}}})),
            // A Job keeps its pods whatever their labels, and a budget cannot compute a Job's scale.
            48..62 if object["spec"]["restartPolicy"] == "Always" => {
                let adopting = self.cast.among(&[&APPS[..], &STATEFUL, &[DAEMON]].concat());
                let app = adopting.choose(&mut self.rng)?;
                patch(json!({"metadata": {"labels": {"app": app}}}))
            }
            75..82 => patch(hold(object)),
            82..88 => patch(self.release_patch(object)),
            _ => {
                Some(("POST", "", format!("/api/v1/namespaces/{}/pods", name.0), self.large_pod()))
            }
        }
    }

    /// A standalone pod so large that only one fits on a node. Some preempt.
    fn large_pod(&mut self) -> Value {
        let class = self.rng.random_bool(0.3).then_some("system-cluster-critical");
        json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"generateName": "large-", "labels": {"app": "large"}},
            "spec": {"terminationGracePeriodSeconds": 1, "priorityClassName": class, "containers": [{
                "name": "main", "image": "image:0",
                "resources": {"requests": {"cpu": format!("{}m", self.rng.random_range(10..18) * 100)}},
            }]},
        })
    }

    /// Undoes what prevents convergence: finalizers, pauses and cordons.
    pub async fn tidy_up(&mut self) {
        for (_, node) in self.history.objects("Node").keys() {
            let path = format!("/api/v1/nodes/{node}");
            self.insist("PATCH", &path, json!({"spec": {"unschedulable": null}})).await;
        }
        self.set_schedules(false).await;
        for namespace in self.cast.namespaces {
            for (path, deployment) in self.all("Deployment", namespace).await {
                self.release(&path, &deployment).await;
                self.insist("PATCH", &path, json!({"spec": {"paused": null}})).await;
            }
            self.tidy_workloads(namespace).await;
            for (path, pod) in self.all("Pod", namespace).await {
                self.release(&path, &pod).await;
            }
        }
    }

    /// Deletes orphans, which would take capacity and names from other objects. Lagging controllers may still orphan
    /// more, so this runs until it is dropped.
    pub async fn sweep(&mut self) -> ! {
        loop {
            for kind in ["ReplicaSet", "Pod"] {
                let all = self.history.objects(kind);
                let orphans =
                    all.iter().filter(|(_, o)| controller(o).is_none() && !is_terminating(o));
                for ((namespace, name), object) in orphans {
                    let seen = json!({"resourceVersion": object["metadata"]["resourceVersion"]});
                    let path = format!("{}/{name}", path_of(kind, namespace));
                    let _ = self.send("DELETE", &path, json!({"preconditions": seen})).await;
                }
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// The objects of a kind with their paths.
    async fn all(&mut self, kind: &str, namespace: &str) -> Vec<(String, Value)> {
        let all = path_of(kind, namespace);
        let list = self.insist("GET", &all, Value::Null).await;
        let items = list["items"].as_array().cloned().unwrap_or_default();
        let name = |object: &Value| object["metadata"]["name"].as_str().map(str::to_owned);
        items.into_iter().map(|o| (format!("{all}/{}", name(&o).unwrap_or_default()), o)).collect()
    }

    /// Removes the user's finalizer, wherever it has moved in the list.
    async fn release(&mut self, path: &str, object: &Value) {
        let mut object = object.clone();
        while object["metadata"]["finalizers"]
            .as_array()
            .is_some_and(|f| f.iter().any(|f| f == USER_FINALIZER))
        {
            let patch = self.release_patch(&object);
            self.insist("PATCH", path, patch).await;
            object = self.insist("GET", path, Value::Null).await;
        }
    }

    /// Retries a request until it succeeds or is rejected with a client error.
    async fn insist(&mut self, method: &str, path: &str, body: Value) -> Value {
        for _ in 0..100 {
            match self.send(method, path, body.clone()).await {
                Ok(response) => return response,
                Err(kube::Error::Api(error)) if error.code < 500 && error.code != 429 => {
                    break;
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
        Value::Null
    }

    /// Sets a new image on every workload that supports rollouts.
    pub async fn roll_all(&mut self) -> usize {
        let mut count = 0;
        for kind in ["Deployment", "StatefulSet", "DaemonSet"] {
            let all = self.history.objects(kind);
            for (namespace, name) in all.keys() {
                let image = format!("calm:{}", self.rng.random::<u16>());
                let path = "/spec/template/spec/containers/0/image";
                let patch = json!([{"op": "replace", "path": path, "value": image}]);
                let object = format!("{}/{name}", path_of(kind, namespace));
                self.insist("PATCH", &object, patch).await;
            }
            count += all.len();
        }
        count
    }
}
