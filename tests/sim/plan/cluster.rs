//! A real control plane with plans enabled, its simulated kubelets, and a client for it or for one of its plans.

use crate::history::{History, name_of};
use crate::rest::{condition, is_ready, is_terminating};
use bytes::Bytes;
use http::{Method, Request, Response};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rkube_apiserver::http::body::{Body, BoxError};
use rkube_apiserver::plans::{PlanLimits, Simulator};
use rkube_apiserver::{ApiServer, ApiServerConfig, Identity};
use rkube_controller::{ControllersConfig, Parts};
use rkube_runtime::{AlwaysLeader, Caches, Metrics, SystemClock, Tasks};
use rkube_scheduler::{SchedulerConfig, queue::Backoff};
use rkube_wire::plan::{self, Created, Report, Settled};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tower::ServiceExt;

/// The image of pods that never start.
pub const BROKEN_IMAGE: &str = "broken";
/// How long nothing must happen before the cluster is taken to be at rest. It covers the first retry of a conflict.
const QUIET_INTERVAL: Duration = Duration::from_millis(8);

/// When the kubelets act.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    /// At once, and their pods have been ready for an hour.
    Setup,
    /// Only when the controllers are at rest, and they start pods only when none is terminating.
    Slow,
    /// On each pod after a random delay.
    Random(u64),
}

pub struct Cluster {
    server: Arc<ApiServer>,
    pub api: Api,
    pub history: Arc<History>,
    /// The volumes whose directories the agents were requested to remove.
    pub removed_volumes: Arc<Mutex<BTreeSet<String>>>,
    /// The components' requests in flight.
    requests: TaskTracker,
    parked: Arc<Notify>,
    pace: Mutex<(Pace, StdRng)>,
    controllers: Mutex<Option<DropGuard>>,
}

/// Runs a test on a new cluster. The runtime has one thread, so it parks only when no component can proceed.
pub fn run<T>(test: impl AsyncFnOnce(&mut Cluster) -> T) -> T {
    run_with(Arc::new(rkube_plan::Planner::default()), PlanLimits::default(), test)
}

pub fn run_with<T>(
    simulator: Arc<dyn Simulator>,
    limits: PlanLimits,
    test: impl AsyncFnOnce(&mut Cluster) -> T,
) -> T {
    let dir = tempfile::tempdir().unwrap();
    let parked = Arc::new(Notify::new());
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let notify = parked.clone();
    let runtime =
        runtime.enable_all().on_thread_park(move || notify.notify_waiters()).build().unwrap();
    runtime.block_on(async {
        let server = ApiServer::start(ApiServerConfig::new(dir.path())).await.unwrap();
        server.terms().wait_for(Option::is_some).await.unwrap();
        server.enable_plans(simulator, limits);
        let client = kube::Client::new(server.local(Identity::component("sim-user")), "default");
        let mut cluster = Cluster {
            history: History::follow(client.clone()).await,
            api: Api { client, prefix: String::new() },
            server,
            removed_volumes: Arc::default(),
            requests: TaskTracker::new(),
            parked,
            pace: Mutex::new((Pace::Setup, StdRng::seed_from_u64(0))),
            controllers: Mutex::default(),
        };
        cluster.restart_controllers();
        let backoff =
            Backoff { first: Duration::from_millis(1), longest: Duration::from_millis(1) };
        let config = SchedulerConfig { backoff, ..SchedulerConfig::default() };
        let stop = CancellationToken::new();
        tokio::spawn(rkube_scheduler::run(cluster.component(), config, stop.clone()));
        let outcome = test(&mut cluster).await;
        stop.cancel();
        cluster.controllers.lock().take();
        cluster.server.shutdown().await;
        outcome
    })
}

impl Cluster {
    pub fn revision(&self) -> u64 {
        self.server.store().view().revision()
    }

    pub fn set_pace(&self, pace: Pace) {
        let seed = if let Pace::Random(seed) = pace { seed } else { 0 };
        *self.pace.lock() = (pace, StdRng::seed_from_u64(seed));
    }

    /// Creates a plan as an administrator.
    pub async fn plan(&self) -> Api {
        self.api.plan().await
    }

    pub fn api_as(&self, user: &str) -> Api {
        let client = kube::Client::new(self.server.local(Identity::new(user, [])), "default");
        Api { client, prefix: String::new() }
    }

    pub fn restart_controllers(&self) {
        let client = self.component();
        let stop = CancellationToken::new();
        let parts = Parts {
            // The nodes renew no leases.
            config: ControllersConfig {
                node_monitor_grace_period: Duration::from_secs(3600),
                ..ControllersConfig::default()
            },
            scope: Arc::new(AlwaysLeader { term: self.server.store().status().term }),
            tasks: Tasks::default(),
            metrics: Metrics::default(),
            clock: Arc::new(SystemClock),
            authority: None,
            timers: None,
        };
        *self.controllers.lock() = Some(stop.clone().drop_guard());
        let caches = Caches::new(client.clone());
        tokio::spawn(async move {
            let _end = caches.end_on_drop();
            rkube_controller::run(client, caches, parts, stop).await;
        });
    }

    /// A component's client. It serves the agents' volume API, and drops events so that a retry writes nothing.
    fn component(&self) -> kube::Client {
        let service = self.server.local(Identity::component("sim-component"));
        let requests = self.requests.clone();
        let removed = self.removed_volumes.clone();
        let send = move |request: Request<kube::client::Body>| {
            let service = service.clone();
            let removed = removed.clone();
            requests.track_future(async move {
                let path = request.uri().path();
                if path.contains("/events")
                    && matches!(*request.method(), Method::POST | Method::PATCH)
                {
                    return Err(BoxError::from("dropped"));
                }
                let Some((_, volume)) = path.split_once("/proxy/volumes/") else {
                    return Ok(service.oneshot(request).await?);
                };
                if request.method() == Method::DELETE {
                    removed.lock().insert(volume.to_owned());
                }
                Ok(Response::new(Body::from(Bytes::from(r#"{"path": "/data", "enforced": true}"#))))
            })
        };
        kube::Client::new(tower::service_fn(send), "default")
    }

    /// Waits until the controllers and the scheduler are at rest.
    pub async fn rest(&self) {
        loop {
            let revision = self.revision();
            tokio::time::sleep(QUIET_INTERVAL).await;
            self.parked.notified().await;
            if self.requests.is_empty() && self.revision() == revision {
                return;
            }
        }
    }

    /// Runs the kubelets until nothing more happens.
    pub async fn settle(&self) {
        loop {
            let pace = self.pace.lock().0;
            if pace == Pace::Slow {
                self.rest().await;
            }
            if self.step().await {
                tokio::time::sleep(Duration::from_millis(1)).await;
                continue;
            }
            let revision = self.revision();
            self.rest().await;
            if self.revision() == revision && !self.has_new_pod() {
                return;
            }
        }
    }

    /// Runs a user's requests. Kubelets of random pace act meanwhile.
    pub async fn during<T>(&self, requests: impl Future<Output = T>) -> T {
        let kubelets = async {
            while matches!(self.pace.lock().0, Pace::Random(_)) {
                self.step().await;
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            done = requests => done,
            never = kubelets => never,
        }
    }

    /// Whether a controller still waits for a pod's `minReadySeconds`, which is at most 1 in tests that apply.
    fn has_new_pod(&self) -> bool {
        let recent = Timestamp::now() - SignedDuration::from_millis(1100);
        let is_new = |pod: &Value| {
            let since =
                pod["status"]["startTime"].as_str().and_then(|time| time.parse::<Timestamp>().ok());
            is_ready(pod) && pod["metadata"]["labels"]["waits"] == "true" && since > Some(recent)
        };
        self.history.objects("Pod").values().any(|pod| is_new(pod))
    }

    /// Starts and removes pods, and returns whether there were any.
    async fn step(&self) -> bool {
        let pods = self.history.objects("Pod");
        let nodes = self.history.objects("Node");
        let has_kubelet = |pod: &&Arc<Value>| {
            let node =
                (String::new(), pod["spec"]["nodeName"].as_str().unwrap_or_default().to_owned());
            nodes.get(&node).is_some_and(|node| condition(node, "Ready") == Some("True"))
        };
        let mut ending = Vec::new();
        let mut starting = Vec::new();
        for pod in pods.values().filter(has_kubelet) {
            if is_terminating(pod) {
                ending.push(pod);
            } else if pod["status"]["phase"] == "Pending" && self.can_start(pod).await {
                starting.push(pod);
            }
        }
        let pace = self.pace.lock().0;
        if pace == Pace::Slow && !ending.is_empty() {
            starting.clear();
        }
        for pod in ending.iter().chain(&starting) {
            if matches!(pace, Pace::Random(_)) && self.pace.lock().1.random_bool(0.7) {
                continue;
            }
            let (namespace, name) = name_of(pod);
            let uid = &pod["metadata"]["uid"];
            let path = format!("/api/v1/namespaces/{namespace}/pods/{name}");
            let age = SignedDuration::from_hours((pace == Pace::Setup).into());
            let since = (Timestamp::now() - age).strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
            let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": since});
            let status = json!({"phase": "Running", "startTime": since, "conditions": [ready]});
            // The pod may be gone, and is tried again otherwise.
            let _ = if is_terminating(pod) {
                self.api
                    .try_send(
                        "DELETE",
                        &path,
                        &json!({"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}),
                    )
                    .await
            } else {
                self.api
                    .try_send(
                        "PATCH",
                        &format!("{path}/status"),
                        &json!({"metadata": {"uid": uid}, "status": status}),
                    )
                    .await
            };
        }
        !(ending.is_empty() && starting.is_empty())
    }

    async fn can_start(&self, pod: &Value) -> bool {
        let container = &pod["spec"]["containers"][0];
        let Some(name) = container["envFrom"][0]["configMapRef"]["name"].as_str() else {
            return container["image"] != BROKEN_IMAGE;
        };
        let path = format!("/api/v1/namespaces/{}/configmaps/{name}", name_of(pod).0);
        self.api.try_send("GET", &path, &Value::Null).await.is_ok()
    }
}

/// A client of the cluster, or of the copy of a plan.
pub struct Api {
    client: kube::Client,
    prefix: String,
}

impl Api {
    /// Sends a request. A patch is a strategic merge patch.
    pub async fn try_send(&self, method: &str, path: &str, body: &Value) -> kube::Result<Value> {
        let media = if method == "PATCH" { "strategic-merge-patch+json" } else { "json" };
        let request = Request::builder().method(method).uri(format!("{}{path}", self.prefix));
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        self.client
            .request(
                request.header("content-type", format!("application/{media}")).body(body).unwrap(),
            )
            .await
    }

    pub async fn send(&self, method: &str, path: &str, body: &Value) -> Value {
        self.try_send(method, path, body)
            .await
            .unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    }

    pub async fn create(&self, object: &Value) -> Value {
        self.send("POST", &super::manifests::collection(object), object).await
    }

    pub async fn plan(&self) -> Api {
        let created: Created =
            serde_json::from_value(self.send("POST", plan::PLANS, &Value::Null).await).unwrap();
        Api { client: self.client.clone(), prefix: plan::prefix(&created.id) }
    }

    pub async fn settle(&self) {
        let settled: Settled =
            serde_json::from_value(self.send("POST", "/settle", &Value::Null).await).unwrap();
        assert_eq!(settled.limit, None);
    }

    /// Returns the report and deletes the plan.
    pub async fn report(&self) -> Report {
        let report = self.send("GET", "/report", &Value::Null).await;
        self.send("DELETE", "", &Value::Null).await;
        serde_json::from_value(report).unwrap()
    }
}
