//! Tests of the scheduler's main loop against a minimal fake API server.

mod claiming;
mod reserving;

use super::*;
use crate::snapshot::tests::{node, pod};
use claiming::Storage;
use http::{Method, Request, Response};
use kube::client::Body;
use parking_lot::Mutex;
use rkube_runtime::event::Occurrence;
use rkube_runtime::{ObjectKey, Store};
use serde_json::Value;
use std::collections::HashMap;
use std::time::Duration;
use tokio::sync::mpsc;

/// How the fake server handles a binding request.
#[derive(Clone, Copy)]
enum BindFault {
    /// 409, and nothing has changed.
    Conflict,
    /// 403
    Forbidden,
    /// 503, nothing has changed.
    Lost,
    /// The pod is bound, but there is no response and no watch event.
    NoResponse,
    /// No response. The pod is bound after the next live read, without a watch event.
    Late,
    /// 409: another client has bound the pod to this node, without a watch event.
    Elsewhere(&'static str),
    /// No response. The pod was deleted, without a watch event.
    Removed,
}

/// A fake API server whose watch shows the contents of the store. It binds pods, injecting the configured faults.
struct Fake {
    /// The pods that the watch has delivered.
    pods: Store<Pod>,
    /// Changes that the watch has not delivered yet. `None` for a deleted pod.
    ahead: Mutex<HashMap<ObjectKey, Option<Pod>>>,
    /// The faults for the next bindings, by pod name.
    bind_faults: Mutex<Vec<(&'static str, BindFault)>>,
    late: Mutex<Option<(ObjectKey, String)>>,
    /// The number of live reads that will fail.
    unreadable: Mutex<usize>,
    /// The number of live reads, including failed ones.
    reads: Mutex<usize>,
    /// The binding requests received: pod and node.
    bindings: Mutex<Vec<(String, String)>>,
    versions: Mutex<u64>,
    patches: Mutex<Vec<Value>>,
    /// Claims and volumes.
    storage: Storage,
    claims: Mutex<reserving::Claims>,
}

/// Status code and body; None if the connection broke.
type Reply = Option<(u16, Value)>;

impl Fake {
    fn respond(&self, method: &Method, path: &str, body: &[u8]) -> Reply {
        let parts: Vec<&str> = path.split('/').collect();
        if let Some((kind, name)) = path.rsplit_once('/')
            && path.contains("persistent")
        {
            return self.storage.patch(kind, name, body);
        }
        if let Some((_, claim)) = path.split_once("/resourceclaims/") {
            return self.claims.lock().respond(method, claim, body);
        }
        let key = ObjectKey::new(parts[4], parts[6]);
        let sent: Value = serde_json::from_slice(body).unwrap_or_default();
        match parts.get(7).copied() {
            None if method == Method::DELETE => {
                let Some(pod) = self.pods.get(&key) else { return not_found() };
                self.pods.delete(&pod);
                Some((200, serde_json::to_value(&*pod).unwrap()))
            }
            None => self.read(&key),
            Some("binding") => self.bind(&key, &sent),
            Some("status") => {
                let Some(mut live) = self.live(&key) else { return not_found() };
                let version = sent["metadata"]["resourceVersion"].as_str();
                if version.is_some() && version != live.metadata.resource_version.as_deref() {
                    return Some((409, status("Conflict", 409)));
                }
                if let Some(annotations) = sent["metadata"].get("annotations") {
                    if key.name == "guarded" {
                        return Some((422, status("Invalid", 422)));
                    }
                    live.metadata.annotations = serde_json::from_value(annotations.clone()).ok();
                }
                live.status = serde_json::from_value(sent["status"].clone()).unwrap();
                self.patches.lock().push(sent);
                Some((200, serde_json::to_value(self.next(live)).unwrap()))
            }
            Some(other) => panic!("unexpected subresource {other}"),
        }
    }

    fn live(&self, key: &ObjectKey) -> Option<Pod> {
        let ahead = self.ahead.lock().get(key).cloned();
        ahead.unwrap_or_else(|| self.pods.get(key).map(|pod| (*pod).clone()))
    }

    fn read(&self, key: &ObjectKey) -> Reply {
        *self.reads.lock() += 1;
        let mut unreadable = self.unreadable.lock();
        if *unreadable > 0 {
            *unreadable -= 1;
            return (*unreadable > 0).then(|| (500, status("InternalError", 500)));
        }
        let live = self.live(key);
        if let Some((key, node)) = self.late.lock().take() {
            self.bind_ahead(&key, &node);
        }
        live.map_or_else(not_found, |live| Some((200, serde_json::to_value(live).unwrap())))
    }

    fn bind(&self, key: &ObjectKey, sent: &Value) -> Reply {
        let node = sent["target"]["name"].as_str().unwrap();
        self.bindings.lock().push((key.name.clone(), node.into()));
        let Some(mut live) = self.live(key) else { return not_found() };
        assert_eq!(sent["metadata"]["uid"], Value::from(live.metadata.uid.clone()));
        if live.spec.as_ref().unwrap().node_name.is_some() {
            return Some((409, status("Conflict", 409)));
        }
        self.claims.lock().assert_reserved_for(&live);
        match self.next_bind_fault(&key.name) {
            Some(BindFault::Conflict) => Some((409, status("Conflict", 409))),
            Some(BindFault::Forbidden) => Some((403, status("Forbidden", 403))),
            Some(BindFault::Lost) => Some((503, status("ServiceUnavailable", 503))),
            Some(BindFault::NoResponse) => {
                self.bind_ahead(key, node);
                None
            }
            Some(BindFault::Late) => {
                *self.late.lock() = Some((key.clone(), node.into()));
                None
            }
            Some(BindFault::Elsewhere(other)) => {
                self.bind_ahead(key, other);
                Some((409, status("Conflict", 409)))
            }
            Some(BindFault::Removed) => {
                self.ahead.lock().insert(key.clone(), None);
                None
            }
            None => {
                live.spec.as_mut().unwrap().node_name = Some(node.into());
                self.pods.apply(self.next(live));
                let bound = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
                Some((201, bound))
            }
        }
    }

    fn next_bind_fault(&self, pod: &str) -> Option<BindFault> {
        let mut faults = self.bind_faults.lock();
        let next = faults.iter().position(|(name, _)| *name == pod)?;
        Some(faults.remove(next).1)
    }

    fn bind_ahead(&self, key: &ObjectKey, node: &str) {
        let mut live = self.live(key).unwrap();
        live.spec.as_mut().unwrap().node_name = Some(node.into());
        let live = self.next(live);
        self.ahead.lock().insert(key.clone(), Some(live));
    }

    /// Delivers all withheld changes to the watch.
    fn catch_up(&self) {
        for (key, live) in self.ahead.lock().drain() {
            match live {
                Some(live) => self.pods.apply(live),
                None => self.pods.delete(&self.pods.get(&key).unwrap()),
            }
        }
    }

    fn next(&self, mut pod: Pod) -> Pod {
        let mut version = self.versions.lock();
        *version += 10;
        pod.metadata.resource_version = Some(version.to_string());
        pod
    }
}

fn status(reason: &str, code: u16) -> Value {
    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "reason": reason, "message": reason, "code": code})
}

fn not_found() -> Reply {
    Some((404, status("NotFound", 404)))
}

struct Running {
    fake: Arc<Fake>,
    nodes: Store<Node>,
    caches: Caches,
    client: Client,
    events: mpsc::Receiver<Occurrence>,
    stop: CancellationToken,
    task: tokio::task::JoinHandle<()>,
}

fn start(faults: &[(&'static str, BindFault)]) -> Running {
    start_with(SchedulerConfig::default(), faults)
}

fn start_with(config: SchedulerConfig, faults: &[(&'static str, BindFault)]) -> Running {
    let caches = Caches::offline();
    let pods = caches.store::<Pod>();
    let nodes = caches.store::<Node>();
    let fake = Arc::new(Fake {
        pods,
        ahead: Mutex::default(),
        bind_faults: Mutex::new(faults.to_vec()),
        late: Mutex::default(),
        unreadable: Mutex::default(),
        reads: Mutex::default(),
        bindings: Mutex::default(),
        versions: Mutex::new(1000),
        patches: Mutex::default(),
        storage: Storage::over(&caches),
        claims: Mutex::default(),
    });
    let server = fake.clone();
    let service = tower::service_fn(move |request: Request<Body>| {
        let server = server.clone();
        async move {
            let method = request.method().clone();
            let path = request.uri().path().to_string();
            let body = request.into_body().collect_bytes().await?;
            let Some((code, reply)) = server.respond(&method, &path, &body) else {
                return Err(kube::Error::Service("connection reset".into()));
            };
            let response = Response::builder()
                .status(code)
                .body(Body::from(reply.to_string().into_bytes()))
                .unwrap();
            Ok(response)
        }
    });
    let client =
        Client::new(kube::Client::new(service, "default"), caches.clone(), "kube-scheduler");
    let (events, stop, task) = lead(&caches, &client, config);
    Running { fake, nodes, caches, client, events, stop, task }
}

type Leading = (mpsc::Receiver<Occurrence>, CancellationToken, tokio::task::JoinHandle<()>);

fn lead(caches: &Caches, client: &Client, config: SchedulerConfig) -> Leading {
    let (recorder, events) = Recorder::channel(rkube_runtime::Metrics::default());
    let stop = CancellationToken::new();
    let caches = caches.clone();
    let client = client.clone();
    let metrics = Metrics::default();
    let scheduler = Scheduler { caches, client, recorder, metrics, config };
    (events, stop.clone(), tokio::spawn(scheduler.run(stop)))
}

/// Starts with a node that pod `a` fills, and returns once the live read for `a`'s binding has been requested.
async fn start_unclear(faults: &[(&'static str, BindFault)]) -> Running {
    let r = start(faults);
    r.add_node("n", "1");
    r.add_pod(pod("a", "1"));
    r.reads(1).await;
    r
}

impl Running {
    fn add_node(&self, name: &str, cpu: &str) {
        self.nodes.apply(serde_json::from_value(node(name, cpu)).unwrap());
    }

    fn add_pod(&self, value: Value) {
        let pod = serde_json::from_value(value).unwrap();
        self.fake.pods.apply(self.fake.next(pod));
    }

    async fn bound_to(&self, name: &str) -> String {
        loop {
            let pod = self.fake.pods.named("default", name);
            if let Some(node) = pod.and_then(|p| p.spec.as_ref()?.node_name.clone()) {
                return node;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Waits until `count` live reads have been requested.
    async fn reads(&self, count: usize) {
        while *self.fake.reads.lock() < count {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// The next events, sorted: reason and pod.
    async fn events(&mut self, count: usize) -> Vec<(String, String)> {
        let mut events = Vec::new();
        for _ in 0..count {
            let event = self.events.recv().await.unwrap();
            events.push((event.reason, event.involved.name.unwrap()));
        }
        events.sort();
        events
    }

    fn bindings(&self) -> Vec<(String, String)> {
        self.fake.bindings.lock().clone()
    }

    /// Another scheduler takes over.
    async fn change_leader(&mut self) {
        self.stop.cancel();
        (&mut self.task).await.unwrap();
        (self.events, self.stop, self.task) =
            lead(&self.caches, &self.client, SchedulerConfig::default());
    }

    async fn end(self) {
        self.stop.cancel();
        self.task.await.unwrap();
    }
}

#[tokio::test]
async fn pods_are_bound_and_get_a_scheduled_event() {
    let mut r = start(&[]);
    r.add_node("n", "4");
    r.add_pod(pod("a", "1"));
    assert_eq!(r.bound_to("a").await, "n");
    let event = r.events.recv().await.unwrap();
    assert_eq!(
        (event.reason.as_str(), event.message.as_str()),
        ("Scheduled", "Successfully assigned default/a to n")
    );
    let mut other = pod("b", "1");
    other["spec"]["schedulerName"] = "another".into();
    r.add_pod(other);
    r.add_pod(pod("c", "1"));
    r.bound_to("c").await;
    assert!(r.fake.pods.named("default", "b").unwrap().spec.as_ref().unwrap().node_name.is_none());
    r.end().await;
}

#[tokio::test]
async fn each_pod_is_scheduled_by_the_profile_it_names() {
    let text =
        "{apiVersion: kubescheduler.config.k8s.io/v1, kind: KubeSchedulerConfiguration, profiles: [
        {schedulerName: default-scheduler},
        {schedulerName: packed, pluginConfig: [
            {name: NodeResourcesFit, args: {scoringStrategy: {type: MostAllocated}}}]}]}";
    let config = crate::configuration::read(text).unwrap().config;
    let mut r = start_with(config, &[]);
    r.add_node("a", "8");
    r.add_node("b", "8");
    r.add_pod(pod("first", "2"));
    let taken = r.bound_to("first").await;
    let component = r.events.recv().await.unwrap().component;
    assert_eq!(component.as_deref(), Some("default-scheduler"));
    for name in ["p1", "p2"] {
        let mut packed = pod(name, "1");
        packed["spec"]["schedulerName"] = "packed".into();
        r.add_pod(packed);
        assert_eq!(r.bound_to(name).await, taken);
        let event = r.events.recv().await.unwrap();
        assert_eq!(
            (event.reason.as_str(), event.component.as_deref()),
            ("Scheduled", Some("packed"))
        );
    }
    r.add_pod(pod("spread", "1"));
    assert_ne!(r.bound_to("spread").await, taken);
    r.end().await;
}

#[tokio::test]
async fn unschedulable_pod_gets_a_condition_and_is_bound_once_it_fits() {
    let mut r = start(&[]);
    r.add_node("n", "1");
    r.add_pod(pod("a", "1250m"));
    let event = r.events.recv().await.unwrap();
    assert_eq!(event.reason, "FailedScheduling");
    assert_eq!(event.message, "0/1 nodes are available: 1 Insufficient cpu. n: cpu short by 250m");
    while r.fake.patches.lock().is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let condition = r.fake.patches.lock()[0]["status"]["conditions"][0].clone();
    assert_eq!(
        (&condition["status"], &condition["reason"]),
        (&json!("False"), &json!("Unschedulable"))
    );
    assert_eq!(condition["message"], event.message);
    let annotations = r.fake.patches.lock()[0]["metadata"]["annotations"].clone();
    let verdict = Verdict::of(&serde_json::from_value(annotations).unwrap()).unwrap();
    assert_eq!(verdict.groups[0].closest, "n");
    r.add_node("m", "2");
    assert_eq!(r.bound_to("a").await, "m");
    r.end().await;
}

#[tokio::test]
async fn condition_is_written_if_the_verdict_is_rejected() {
    let r = start(&[]);
    r.add_node("n", "1");
    r.add_pod(pod("guarded", "2"));
    while r.fake.patches.lock().is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(r.fake.patches.lock()[0]["status"]["conditions"][0]["reason"], "Unschedulable");
    r.end().await;
}

#[tokio::test]
async fn higher_priority_pod_preempts_another() {
    let mut r = start(&[]);
    r.add_node("n", "1");
    r.add_pod(pod("low", "1"));
    r.bound_to("low").await;
    let mut high = pod("high", "1");
    high["spec"]["priority"] = 9.into();
    r.add_pod(high);
    assert_eq!(r.bound_to("high").await, "n");
    assert!(r.fake.pods.named("default", "low").is_none());
    let events = r.events(4).await;
    let expected = [
        ("FailedScheduling", "high"),
        ("Preempted", "low"),
        ("Scheduled", "high"),
        ("Scheduled", "low"),
    ];
    let owned = |(reason, pod): (&str, &str)| (reason.to_owned(), pod.to_owned());
    assert_eq!(events, expected.map(owned));
    let patches = r.fake.patches.lock().clone();
    let why = patches.iter().find(|p| p["metadata"]["uid"] == "low").unwrap();
    assert_eq!(why["status"]["conditions"][0]["reason"], "PreemptionByScheduler");
    let patch = patches.iter().find(|p| p["metadata"]["uid"] == "high").unwrap();
    assert_eq!(patch["status"]["nominatedNodeName"], "n");
    r.end().await;
}

#[tokio::test]
async fn failed_binding_requeues_only_that_pod() {
    let r = start(&[("a", BindFault::Conflict)]);
    r.add_node("n", "2");
    r.add_pod(pod("a", "1"));
    r.add_pod(pod("b", "1"));
    assert_eq!((r.bound_to("a").await, r.bound_to("b").await), ("n".into(), "n".into()));
    r.end().await;
}

#[tokio::test]
async fn gated_pod_gets_scheduling_gated_condition() {
    let r = start(&[]);
    r.add_node("n", "2");
    let mut gated = pod("a", "1");
    gated["spec"]["schedulingGates"] = json!([{"name": "g"}]);
    r.add_pod(gated);
    while r.fake.patches.lock().is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(r.fake.patches.lock()[0]["status"]["conditions"][0]["reason"], "SchedulingGated");
    r.add_pod(pod("a", "1"));
    assert_eq!(r.bound_to("a").await, "n");
    r.end().await;
}

#[tokio::test]
async fn deleted_pod_frees_resources() {
    let r = start(&[]);
    r.add_node("n", "1");
    r.add_pod(pod("a", "1"));
    r.bound_to("a").await;
    r.add_pod(pod("b", "1"));
    while r.fake.patches.lock().is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let a = r.fake.pods.named("default", "a").unwrap();
    r.fake.pods.delete(&a);
    assert_eq!(r.bound_to("b").await, "n");
    r.end().await;
}

#[tokio::test]
async fn one_successor_of_a_pod_with_kept_containers_gets_its_node() {
    let r = start(&[]);
    let kept = |name: &str| {
        let mut kept = pod(name, "1");
        kept["metadata"]["annotations"] = serde_json::json!({"container.rkube.dev/c": "{}"});
        kept
    };
    let add = async |name: &str| {
        r.add_pod(kept(name));
        r.bound_to(name).await
    };
    r.add_node("small", "4");
    let mut old = kept("old");
    old["spec"]["nodeName"] = "small".into();
    r.add_pod(old);
    // Once this pod is bound, the scheduler has seen the previous one.
    add("other").await;
    r.add_node("large", "64");
    r.fake.pods.delete(&r.fake.pods.named("default", "old").unwrap());
    assert_eq!([add("new").await, add("further").await], ["small", "large"]);
    r.end().await;
}

#[tokio::test]
async fn exited_kept_containers_do_not_count_against_the_limit_of_pods() {
    let mut r = start(&[]);
    let mut small = node("n", "2");
    small["status"]["allocatable"]["pods"] = "1".into();
    r.nodes.apply(serde_json::from_value(small).unwrap());
    let kept = |reason: &str| {
        let mut a = pod("a", "1");
        a["spec"]["nodeName"] = "n".into();
        let condition =
            json!({"type": "container.rkube.dev/c", "status": "False", "reason": reason});
        a["status"] = json!({"phase": "Running", "conditions": [condition]});
        a
    };
    r.add_pod(kept(""));
    r.add_pod(pod("b", "1"));
    assert_eq!(r.events(1).await, pairs(&[("FailedScheduling", "b")]));
    r.add_pod(kept("Completed"));
    assert_eq!(r.bound_to("b").await, "n");
    r.end().await;
}

#[tokio::test]
async fn completed_downsize_frees_resources() {
    let mut r = start(&[]);
    r.add_node("n", "2");
    let shrinking = |allocated: &str| {
        let mut a = pod("a", "1");
        a["spec"]["nodeName"] = "n".into();
        a["status"] = json!({"phase": "Running", "containerStatuses": [{
            "name": a["spec"]["containers"][0]["name"],
            "state": {"running": {}},
            "allocatedResources": {"cpu": allocated},
        }]});
        a
    };
    r.add_pod(shrinking("2"));
    r.add_pod(pod("b", "1"));
    assert_eq!(r.events(1).await, pairs(&[("FailedScheduling", "b")]));
    r.add_pod(shrinking("1"));
    assert_eq!(r.bound_to("b").await, "n");
    r.end().await;
}

#[tokio::test]
async fn label_change_requeues_pod_blocked_by_anti_affinity() {
    let mut r = start(&[]);
    r.add_node("n", "2");
    let labelled = |app: &str| {
        let mut a = pod("a", "1");
        a["spec"]["nodeName"] = "n".into();
        a["metadata"]["labels"] = json!({"app": app});
        a
    };
    r.add_pod(labelled("web"));
    let mut b = pod("b", "1");
    let term = json!({"labelSelector": {"matchLabels": {"app": "web"}}, "topologyKey": "kubernetes.io/hostname"});
    b["spec"]["affinity"] =
        json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    r.add_pod(b);
    assert_eq!(r.events(1).await, pairs(&[("FailedScheduling", "b")]));
    r.add_pod(labelled("db"));
    assert_eq!(r.bound_to("b").await, "n");
    r.end().await;
}

fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(a, b)| ((*a).into(), (*b).into())).collect()
}

#[tokio::test]
async fn binding_with_lost_response_is_confirmed_by_live_read() {
    let mut r = start(&[("a", BindFault::NoResponse)]);
    r.add_node("n", "1");
    r.add_pod(pod("a", "1"));
    assert_eq!(r.events(1).await, pairs(&[("Scheduled", "a")]));
    r.add_pod(pod("b", "1"));
    assert_eq!(r.events(1).await, pairs(&[("FailedScheduling", "b")]));
    // The watch delivers an older change first.
    let mut older = pod("a", "1");
    let bound = r.fake.live(&ObjectKey::new("default", "a")).unwrap();
    let version: u64 = bound.metadata.resource_version.unwrap().parse().unwrap();
    older["metadata"]["labels"] = json!({"k": "v"});
    older["metadata"]["resourceVersion"] = (version - 1).to_string().into();
    r.fake.pods.apply(serde_json::from_value(older).unwrap());
    r.add_pod(pod("c", "2"));
    assert_eq!(r.events(1).await, pairs(&[("FailedScheduling", "c")]));
    r.fake.catch_up();
    let a = r.fake.pods.named("default", "a").unwrap();
    r.fake.pods.delete(&a);
    assert_eq!(r.bound_to("b").await, "n");
    assert_eq!(r.bindings(), pairs(&[("a", "n"), ("b", "n")]));
    r.end().await;
}

#[tokio::test]
async fn lost_binding_is_resent_to_the_same_node() {
    let r = start_unclear(&[("a", BindFault::Lost)]).await;
    r.add_node("m", "1");
    r.add_pod(pod("b", "1"));
    assert_eq!((r.bound_to("b").await, r.bound_to("a").await), ("m".into(), "n".into()));
    let sent = r.bindings().into_iter().filter(|(pod, _)| pod == "a");
    assert_eq!(sent.collect::<Vec<_>>(), pairs(&[("a", "n"), ("a", "n")]));
    r.end().await;
}

#[tokio::test]
async fn resources_stay_reserved_for_a_delayed_binding() {
    let mut r = start_unclear(&[("a", BindFault::Late)]).await;
    r.add_pod(pod("b", "1"));
    // The resent binding gets a conflict, which triggers a second live read.
    assert_eq!(r.events(2).await, pairs(&[("FailedScheduling", "b"), ("Scheduled", "a")]));
    assert_eq!(r.bindings(), pairs(&[("a", "n"), ("a", "n")]));
    assert_eq!(*r.fake.reads.lock(), 2);
    r.end().await;
}

#[tokio::test]
async fn conflict_does_not_resolve_an_earlier_lost_binding() {
    let mut r = start(&[("a", BindFault::Lost), ("a", BindFault::Conflict)]);
    r.add_node("n", "1");
    r.add_pod(pod("a", "1"));
    r.reads(2).await;
    r.add_pod(pod("b", "1"));
    assert_eq!(r.events(2).await, pairs(&[("FailedScheduling", "b"), ("Scheduled", "a")]));
    assert_eq!(r.bindings(), pairs(&[("a", "n"), ("a", "n"), ("a", "n")]));
    r.end().await;
}

#[tokio::test]
async fn pod_stays_assumed_while_live_reads_fail() {
    let mut r = start(&[("a", BindFault::NoResponse)]);
    *r.fake.unreadable.lock() = 3;
    r.add_node("n", "1");
    r.add_pod(pod("a", "1"));
    r.reads(1).await;
    r.add_pod(pod("b", "1"));
    assert_eq!(r.events(2).await, pairs(&[("FailedScheduling", "b"), ("Scheduled", "a")]));
    assert_eq!(*r.fake.reads.lock(), 4);
    assert_eq!(r.bindings(), pairs(&[("a", "n")]));
    r.end().await;
}

#[tokio::test]
async fn pod_bound_by_another_client_counts_on_its_actual_node() {
    let mut r = start(&[("a", BindFault::Elsewhere("m"))]);
    // Makes `b` unschedulable first, so that it must be requeued when the resources are freed.
    *r.fake.unreadable.lock() = 2;
    r.add_node("n", "1");
    r.add_pod(pod("a", "1"));
    r.reads(1).await;
    r.add_pod(pod("b", "1"));
    assert_eq!(r.bound_to("b").await, "n");
    r.add_node("m", "1");
    r.add_pod(pod("c", "1"));
    let mut events = r.events(1).await;
    while !events.iter().any(|(_, pod)| pod == "c") {
        events.extend(r.events(1).await);
    }
    assert_eq!(events.last().unwrap().0, "FailedScheduling");
    assert_eq!(r.bindings(), pairs(&[("a", "n"), ("b", "n")]));
    r.end().await;
}

#[tokio::test]
async fn pod_deleted_during_binding_frees_resources() {
    let r = start(&[("a", BindFault::Removed), ("b", BindFault::Conflict)]);
    r.add_node("n", "1");
    r.add_pod(pod("a", "1"));
    r.add_pod(pod("b", "1"));
    // `a` would have been retried before `b`.
    assert_eq!(r.bound_to("b").await, "n");
    assert_eq!(r.bindings(), pairs(&[("a", "n"), ("b", "n"), ("b", "n")]));
    r.end().await;
}

#[tokio::test]
async fn rejected_resend_frees_resources() {
    let r = start_unclear(&[("a", BindFault::Lost), ("a", BindFault::Forbidden)]).await;
    r.add_pod(pod("b", "1"));
    assert_eq!(r.bound_to("b").await, "n");
    assert_eq!(r.bindings(), pairs(&[("a", "n"), ("a", "n"), ("b", "n")]));
    r.end().await;
}

#[tokio::test]
async fn pod_terminating_before_binding_frees_resources() {
    let r = start_unclear(&[("a", BindFault::Lost)]).await;
    let mut leaving = pod("a", "1");
    leaving["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    leaving["metadata"]["finalizers"] = json!(["example.com/hold"]);
    r.add_pod(leaving);
    r.add_pod(pod("b", "1"));
    assert_eq!(r.bound_to("b").await, "n");
    assert_eq!(r.bindings(), pairs(&[("a", "n"), ("b", "n")]));
    r.end().await;
}

#[tokio::test]
async fn a_lost_binding_is_not_sent_again_to_a_cordoned_node() {
    let r = start_unclear(&[("a", BindFault::Lost)]).await;
    let mut cordoned = node("n", "1");
    cordoned["spec"] = json!({"unschedulable": true});
    cordoned["metadata"]["resourceVersion"] = "2".into();
    r.nodes.apply(serde_json::from_value(cordoned).unwrap());
    r.add_node("m", "1");
    assert_eq!(r.bound_to("a").await, "m");
    assert_eq!(r.bindings(), pairs(&[("a", "n"), ("a", "m")]));
    r.end().await;
}
