//! Simulated nodes. They register, renew leases, and run and terminate pods, sometimes late; they die, return, and are
//! deleted while dead.

use crate::clock::FastClock;
use crate::history::{History, Name, path_of, revision_of};
use crate::rest::{claim_of, condition, is_ready, is_terminal, is_terminating};
use crate::wire::Wire;
use http::Request;
use jiff::Timestamp;
use kube::Client;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rkube_apiserver::Identity;
use rkube_runtime::Clock;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tokio_util::task::TaskTracker;

const NODE_COUNT: usize = 4;
/// Small, so that capacity is scarce.
pub const MILLI_CPU: u64 = 2700;
pub const MEBIBYTES: u64 = 2048;
pub const PODS: usize = 22;
const RENEW_INTERVAL: Duration = Duration::from_millis(700);
const SYNC_INTERVAL: Duration = Duration::from_millis(40);

/// The simulated nodes. A node without a task is dead.
pub struct Nodes {
    wire: Arc<Wire>,
    history: Arc<History>,
    clock: FastClock,
    rng: StdRng,
    alive: Vec<Option<JoinHandle<()>>>,
    addresses: Arc<AtomicU32>,
    /// Whether status updates are delayed.
    slow: Arc<AtomicBool>,
}

impl Nodes {
    pub fn new(wire: Arc<Wire>, history: Arc<History>, clock: FastClock, seed: u64) -> Self {
        let alive = (0..NODE_COUNT).map(|_| None).collect();
        let addresses = Arc::default();
        let slow = Arc::new(AtomicBool::new(true));
        let rng = StdRng::seed_from_u64(seed);
        let mut nodes = Nodes { wire, history, clock, rng, alive, addresses, slow };
        (0..NODE_COUNT).for_each(|index| nodes.boot(index));
        nodes
    }

    fn boot(&mut self, index: usize) {
        let name = format!("n{index}");
        let tracker = TaskTracker::new();
        let node = Node {
            client: self.wire.link(Identity::node(&name), true, &tracker),
            name,
            history: self.history.clone(),
            clock: self.clock,
            rng: StdRng::seed_from_u64(self.rng.random()),
            addresses: self.addresses.clone(),
            slow: self.slow.clone(),
            renewed: None,
            due: HashMap::new(),
        };
        self.alive[index] = Some(tokio::spawn(node.live()));
    }

    /// Kills a random node and sometimes deletes its Node object. If the node is already dead, restarts it.
    pub async fn disturb(&mut self, rng: &mut StdRng) {
        let index = rng.random_range(0..NODE_COUNT);
        let Some(task) = self.alive[index].take() else { return self.boot(index) };
        task.abort();
        if rng.random_bool(0.3) {
            let path = format!("/api/v1/nodes/n{index}");
            let request = Request::delete(path).body(Vec::new()).expect("a request");
            // The deletion is optional, so a failure is ignored.
            let _ = self.wire.client("sim-user").request::<Value>(request).await;
        }
    }

    /// Restarts all nodes and stops delaying status updates.
    pub async fn heal(&mut self) {
        self.slow.store(false, Ordering::SeqCst);
        for index in 0..NODE_COUNT {
            // A node whose object was deleted must register again.
            if let Some(task) = self.alive[index].take() {
                task.abort();
            }
            self.boot(index);
        }
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.alive.iter().flatten().for_each(JoinHandle::abort);
    }
}

struct Node {
    name: String,
    client: Client,
    history: Arc<History>,
    clock: FastClock,
    rng: StdRng,
    addresses: Arc<AtomicU32>,
    slow: Arc<AtomicBool>,
    renewed: Option<Instant>,
    /// When a pod's next step is due, by its uid and step.
    due: HashMap<(String, &'static str), Instant>,
}

impl Node {
    async fn live(mut self) {
        while self.register().await.is_err() {
            tokio::time::sleep(SYNC_INTERVAL).await;
        }
        loop {
            self.keep_alive().await;
            let pods = self.history.objects("Pod");
            let node = self.name.clone();
            for (name, pod) in pods.iter().filter(|(_, p)| p["spec"]["nodeName"] == *node) {
                self.step(name, pod).await;
                // Renew the lease between pods, so that a busy node is not marked unreachable.
                self.keep_alive().await;
            }
            drop(pods);
            tokio::time::sleep(SYNC_INTERVAL).await;
        }
    }

    async fn keep_alive(&mut self) {
        let due = self.renewed.is_none_or(|at| at.elapsed() > RENEW_INTERVAL);
        if due && self.renew().await.is_ok() {
            self.renewed = Some(Instant::now());
        }
    }

    async fn send(&self, method: &str, path: &str, body: Value) -> kube::Result<Value> {
        let media = match method {
            "PATCH" => "application/strategic-merge-patch+json",
            _ => "application/json",
        };
        let request = Request::builder().method(method).uri(path).header("content-type", media);
        let request =
            request.body(body.to_string().into_bytes()).map_err(kube::Error::HttpError)?;
        self.client.request(request).await
    }

    async fn register(&self) -> kube::Result<()> {
        let resources = json!({
            "cpu": format!("{MILLI_CPU}m"), "memory": format!("{MEBIBYTES}Mi"),
            "pods": PODS.to_string(),
        });
        let mut node = json!({
            "apiVersion": "v1", "kind": "Node",
            "metadata": {"name": self.name, "labels": {"kubernetes.io/hostname": self.name}},
        });
        let status = json!({"status": {
            "capacity": resources, "allocatable": resources, "conditions": [ready(true)],
        }});
        node["status"] = status["status"].clone();
        match self.send("POST", "/api/v1/nodes", node).await {
            Err(kube::Error::Api(error)) if error.code == 409 => {}
            other => return other.map(drop),
        }
        self.send("PATCH", &format!("/api/v1/nodes/{}/status", self.name), status).await.map(drop)
    }

    async fn renew(&self) -> kube::Result<()> {
        const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
        let nodes = self.history.objects("Node");
        let Some(node) = nodes.get(&(String::new(), self.name.clone())) else { return Ok(()) };
        if condition(node, "Ready") != Some("True") {
            let path = format!("/api/v1/nodes/{}/status", self.name);
            self.send("PATCH", &path, json!({"status": {"conditions": [ready(true)]}})).await?;
        }
        let now = Timestamp::now().strftime("%Y-%m-%dT%H:%M:%S.%6fZ").to_string();
        let spec = json!({
            "holderIdentity": self.name, "leaseDurationSeconds": 4, "renewTime": now,
        });
        let path = format!("{LEASES}/{}", self.name);
        match self.send("PATCH", &path, json!({"spec": spec})).await {
            Err(kube::Error::Api(error)) if error.code == 404 => {}
            other => return other.map(drop),
        }
        let owner = json!({
            "apiVersion": "v1", "kind": "Node", "name": self.name,
            "uid": node["metadata"]["uid"],
        });
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "spec": spec,
            "metadata": {"name": self.name, "ownerReferences": [owner]},
        });
        self.send("POST", LEASES, lease).await.map(drop)
    }

    /// Performs the kubelet's next step for a pod once it is due; a failed step is retried.
    async fn step(&mut self, (namespace, name): &Name, pod: &Value) {
        let terminating = is_terminating(pod);
        let step = match (terminating, is_terminal(pod)) {
            (true, true) => "remove",
            (true, false) => "stop",
            (false, true) => return,
            (false, false) if !is_ready(pod) => "run",
            (false, false) if pod["spec"]["restartPolicy"] == "Always" => return,
            (false, false) => "end",
        };
        let uid = pod["metadata"]["uid"].as_str().unwrap_or_default();
        let late = if self.slow.load(Ordering::SeqCst) { 600 } else { 80 };
        let delay = Duration::from_millis(self.rng.random_range(0..late));
        let due = self.due.entry((uid.into(), step)).or_insert(Instant::now() + delay);
        if *due > Instant::now() {
            return;
        }
        let path = format!("/api/v1/namespaces/{namespace}/pods/{name}");
        let status = match step {
            "remove" => {
                let options = json!({
                    "kind": "DeleteOptions", "apiVersion": "v1", "gracePeriodSeconds": 0,
                    "preconditions": {"uid": uid},
                });
                if self.send("DELETE", &path, options).await.is_ok() {
                    self.due.remove(&(uid.to_owned(), step));
                }
                return;
            }
            "run" if !self.can_mount(namespace, pod).await => return,
            "run" => self.outcome(pod),
            _ => self.end(terminating),
        };
        // The write is conditional, so that it does not overwrite a newer change to the pod.
        let seen = json!({"uid": uid, "resourceVersion": revision_of(pod).to_string()});
        let patch = json!({"metadata": seen, "status": status});
        if self.send("PATCH", &format!("{path}/status"), patch).await.is_ok() {
            self.due.remove(&(uid.to_owned(), step));
        }
    }

    /// Whether the pod's claim, if any, exists and is bound. The scheduler may not have seen its deletion, and during
    /// faults its protection finalizer may have been released before the pod was bound.
    async fn can_mount(&self, namespace: &str, pod: &Value) -> bool {
        let Some(name) = claim_of(pod) else { return true };
        let path = format!("{}/{name}", path_of("PersistentVolumeClaim", namespace));
        let request = Request::get(path).body(Vec::new()).expect("a request");
        self.client.request::<Value>(request).await.is_ok_and(|claim| {
            let may_vanish = is_terminating(&claim) && self.slow.load(Ordering::SeqCst);
            claim["status"]["phase"] == "Bound" && !may_vanish
        })
    }

    /// Most pods run; a few fail during fault injection.
    fn outcome(&mut self, pod: &Value) -> Value {
        if self.slow.load(Ordering::SeqCst) && self.rng.random_bool(0.05) {
            let mut unready = ready(false);
            unready["reason"] = "PodFailed".into();
            return json!({"phase": "Failed", "reason": "Evicted", "conditions": [unready]});
        }
        let address = match pod["status"]["podIP"].as_str() {
            Some(known) => known.to_owned(),
            None => {
                let n = self.addresses.fetch_add(1, Ordering::SeqCst);
                std::net::Ipv4Addr::from(0x6440_0000 + n).to_string()
            }
        };
        json!({
            "phase": "Running", "podIP": address, "podIPs": [{"ip": address}],
            "conditions": [ready(true)],
        })
    }

    /// The status after the container exits, on its own or because it was stopped.
    fn end(&mut self, stopped: bool) -> Value {
        let fails = match (stopped, self.slow.load(Ordering::SeqCst)) {
            (true, _) => 0.6,
            (false, true) => 0.2,
            (false, false) => 0.0,
        };
        let code = i32::from(self.rng.random_bool(fails));
        let at = self.clock.now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        json!({
            "phase": if code == 0 { "Succeeded" } else { "Failed" },
            "conditions": [ready(false)],
            "containerStatuses": [{
                "name": "main", "image": "image", "imageID": "", "ready": false, "restartCount": 0,
                "state": {"terminated": {"exitCode": code, "startedAt": at, "finishedAt": at}},
            }],
        })
    }
}

fn ready(is: bool) -> Value {
    let now = Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    json!({
        "type": "Ready", "status": if is { "True" } else { "False" }, "reason": "Simulated",
        "lastHeartbeatTime": now, "lastTransitionTime": now,
    })
}
