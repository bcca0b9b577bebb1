//! Plans: the routes, the copy and its guards. The simulator of these tests runs a few real controllers, and its report
//! lists what the copy has recorded.

mod access;
mod limits;
mod side_effects;

use crate::common::{ApiResponse, Client, Harness, MAPS, PODS, config_map, deployment, pod};
use futures::future::BoxFuture;
use rkube_api::ApiError;
use rkube_apiserver::Identity;
use rkube_apiserver::plans::{Change, Fork, PlanLimits, Simulation, Simulator};
use rkube_controller::{ControllersConfig, Parts};
use rkube_runtime::{Caches, Metrics, SystemClock, Tasks, TermScope};
use rkube_wire::plan::PLANS;
use serde_json::{Value, json};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const NAMESPACES: &str = "/api/v1/namespaces";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const MERGE: &str = "application/merge-patch+json";

/// Limits that no test reaches by accident on a busy machine.
fn generous() -> PlanLimits {
    let long = Duration::from_secs(600);
    PlanLimits { queue_timeout: long, idle_timeout: long, lifetime: long, ..PlanLimits::default() }
}

/// Runs the named controllers.
#[derive(Default)]
struct Controllers {
    names: &'static [&'static str],
    /// The simulation of the last plan.
    last: parking_lot::Mutex<Weak<Running>>,
}

struct Running {
    fork: Fork,
    _terms: watch::Sender<Option<u64>>,
}

impl Simulator for Controllers {
    fn start(&self, fork: Fork) -> BoxFuture<'static, Result<Arc<dyn Simulation>, ApiError>> {
        let (sender, terms) = watch::channel(Some(1));
        if !self.names.is_empty() {
            let identity = Identity::component("system:kube-controller-manager");
            let client = kube::Client::new(fork.local(identity), "default");
            let controllers = self.names.iter().map(|name| (*name).to_owned()).collect();
            let parts = Parts {
                config: ControllersConfig { controllers, ..ControllersConfig::default() },
                scope: Arc::new(TermScope::new(terms)),
                tasks: Tasks::default(),
                metrics: Metrics::default(),
                clock: Arc::new(SystemClock),
                authority: None,
                timers: None,
            };
            let caches = Caches::new(client.clone());
            tokio::spawn(rkube_controller::run(client, caches, parts, CancellationToken::new()));
        }
        let running = Arc::new(Running { fork, _terms: sender });
        *self.last.lock() = Arc::downgrade(&running);
        Box::pin(async move {
            running.fork.idle().await;
            Ok(running as Arc<dyn Simulation>)
        })
    }
}

impl Simulation for Running {
    fn settle(&self) -> BoxFuture<'_, Result<Value, ApiError>> {
        Box::pin(async {
            self.fork.idle().await;
            Ok(json!({"revision": self.fork.view().revision()}))
        })
    }

    fn report(&self) -> BoxFuture<'_, Result<Value, ApiError>> {
        let describe = |change: &Change| {
            let author = if change.by_user { "user" } else { "component" };
            let verb = match (&change.before, &change.after) {
                (None, _) => "creates",
                (_, None) => "deletes",
                _ => "changes",
            };
            format!("{author} {verb} {}", change.object().key.resource)
        };
        Box::pin(async move {
            let fork = &self.fork;
            fork.idle().await;
            let readable = fork.changes(0).into_iter().filter(|c| fork.may_read(c.object()));
            Ok(json!({
                "changes": Vec::from_iter(readable.map(|change| describe(&change))),
                "skipped": Vec::from_iter(fork.skipped().into_iter().map(|skipped| skipped.what)),
                "limit": fork.limit_reached(),
            }))
        })
    }
}

fn enable(h: &Harness, names: &'static [&'static str], limits: PlanLimits) -> Arc<Controllers> {
    let simulator = Arc::new(Controllers { names, ..Controllers::default() });
    h.server.enable_plans(simulator.clone(), limits);
    simulator
}

async fn server(controllers: &'static [&'static str]) -> Harness {
    let h = Harness::start().await;
    enable(&h, controllers, generous());
    h
}

/// A client of one plan.
struct Plan {
    client: Client,
    prefix: String,
}

impl Plan {
    async fn of(client: &Client) -> Self {
        let created = client.post(PLANS, &json!({})).await.expect(201);
        let prefix = format!("{PLANS}/{}", created["id"].as_str().unwrap());
        Plan { client: client.clone(), prefix }
    }

    fn path(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }

    async fn get(&self, path: &str) -> ApiResponse {
        self.client.get(&self.path(path)).await
    }

    async fn post(&self, path: &str, value: &Value) -> ApiResponse {
        self.client.post(&self.path(path), value).await
    }

    async fn patch(&self, path: &str, value: &Value) -> ApiResponse {
        self.client.patch(&self.path(path), MERGE, value).await
    }

    async fn delete(&self, path: &str) -> ApiResponse {
        self.client.delete(&self.path(path)).await
    }

    async fn report(&self) -> Value {
        self.get("/report").await.expect(200)
    }

    /// Whether the report shows a change such as `user creates pods`.
    async fn shows(&self, change: &str) -> bool {
        self.report().await["changes"].as_array().unwrap().contains(&change.into())
    }
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn service(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"ports": [{"port": 443}]}})
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_and_controllers_change_only_the_copy() {
    let h = server(&["deployment", "replicaset"]).await;
    let admin = h.admin();
    admin.post(MAPS, &config_map("old")).await.expect(201);
    let plan = Plan::of(&admin).await;
    let list = plan.get(MAPS).await.expect(200);
    admin.post(MAPS, &config_map("later")).await.expect(201);
    plan.get(&format!("{MAPS}/later")).await.rejected(404, "NotFound");

    plan.patch(&format!("{MAPS}/old"), &json!({"data": {"a": "2"}})).await.expect(200);
    plan.delete(&format!("{MAPS}/old")).await.expect(200);
    let since = list["metadata"]["resourceVersion"].as_str().unwrap();
    let path = plan.path(&format!("{MAPS}?watch=1&resourceVersion={since}"));
    let mut events = admin.watch(&path, "*/*").await;
    assert_eq!([events.step().await.0, events.step().await.0], ["MODIFIED", "DELETED"]);

    let created = plan.post(DEPLOYMENTS, &deployment("web")).await.expect(201);
    assert_eq!(created["spec"]["replicas"], 1, "defaults apply");
    plan.patch(&format!("{DEPLOYMENTS}/web/scale"), &json!({"spec": {"replicas": 3}}))
        .await
        .expect(200);
    plan.post(MAPS, &config_map("Not Valid")).await.rejected(422, "Invalid");
    plan.post("/settle", &json!({})).await.expect(200);
    assert_eq!(plan.get(PODS).await.expect(200)["items"].as_array().unwrap().len(), 3);
    assert!(plan.shows("user deletes configmaps").await);
    assert!(plan.shows("component creates pods").await && !plan.shows("user creates pods").await);

    assert_eq!(admin.get(&format!("{MAPS}/old")).await.expect(200)["data"]["a"], "1");
    assert_eq!(admin.get(PODS).await.expect(200)["items"], json!([]));
    admin.get(&format!("{DEPLOYMENTS}/web")).await.rejected(404, "NotFound");
    assert!(!admin.get("/metrics").await.text().contains("subresource=\"scale\""));
}

#[tokio::test(flavor = "multi_thread")]
async fn new_namespaces_and_definitions_are_usable_at_once() {
    let h = server(&["serviceaccount"]).await;
    let admin = h.admin();
    let plan = Plan::of(&admin).await;
    plan.post(NAMESPACES, &named("shop")).await.expect(201);
    plan.get("/api/v1/namespaces/shop/serviceaccounts/default").await.expect(200);
    plan.post("/api/v1/namespaces/shop/pods", &pod("p")).await.expect(201);
    let created = plan.post("/api/v1/namespaces/shop/services", &service("s")).await.expect(201);
    assert!(created["spec"]["clusterIP"].as_str().unwrap().starts_with("10.43."));

    let mut definition = crate::conversion::definition(&Value::Null);
    definition["spec"]["conversion"] = json!({"strategy": "None"});
    plan.post(DEFINITIONS, &definition).await.expect(201);
    let end = json!({"apiVersion": "net.example.com/v1", "kind": "End", "metadata": {"name": "a"}});
    plan.post("/apis/net.example.com/v1/ends", &end).await.expect(201);
    assert!(plan.get("/apis").await.text().contains("net.example.com"));
    assert!(plan.get("/openapi/v3").await.text().contains("net.example.com"));
    assert!(!admin.get("/apis").await.text().contains("net.example.com"));

    plan.delete(&format!("{DEFINITIONS}/ends.net.example.com")).await.expect(200);
    assert!(plan.shows("component deletes ends.net.example.com").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn plans_are_disabled_without_a_simulator() {
    let h = Harness::start().await;
    let message = h.admin().post(PLANS, &json!({})).await.rejected(403, "Forbidden");
    assert_eq!(message, "plans are disabled on this server");
}
