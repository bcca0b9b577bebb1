//! Tests of pods with PVCs, from the decision to the Binding. The tests act as the PV binder and the provisioner.

use super::*;
use crate::volumes::tests::{claim, using, volume, volume_on};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use rkube_api::claims::{BIND_COMPLETED, LOCAL_FREE, SELECTED_NODE};
use rkube_api::patch::merge;

/// A fault injected into a write to a claim or volume.
#[derive(Clone, Copy)]
enum WriteFault {
    /// 503, nothing has changed.
    Lost,
    /// The write is applied, but there is no response and no watch event.
    Unseen,
    /// 403
    Forbidden,
}

/// The fake API server's claims and volumes.
pub(super) struct Storage {
    claims: Store<PersistentVolumeClaim>,
    volumes: Store<PersistentVolume>,
    classes: Store<StorageClass>,
    /// The current objects, by name.
    live: Mutex<HashMap<String, Value>>,
    /// The faults for the next writes.
    write_faults: Mutex<Vec<WriteFault>>,
    /// The number of attempted writes.
    write_attempts: Mutex<usize>,
}

impl Storage {
    pub fn over(caches: &Caches) -> Self {
        Storage {
            claims: caches.store(),
            volumes: caches.store(),
            classes: caches.store(),
            live: Mutex::default(),
            write_faults: Mutex::default(),
            write_attempts: Mutex::default(),
        }
    }

    pub fn patch(&self, kind: &str, name: &str, body: &[u8]) -> Reply {
        let patch: Value = serde_json::from_slice(body).unwrap();
        *self.write_attempts.lock() += 1;
        let mut faults = self.write_faults.lock();
        let fault = if faults.is_empty() { None } else { Some(faults.remove(0)) };
        let mut live = self.live.lock();
        let Some(object) = live.get_mut(name) else { return not_found() };
        assert_eq!(kind.ends_with("persistentvolumes"), object["spec"]["capacity"].is_object());
        assert_eq!(patch["metadata"]["uid"], object["metadata"]["uid"]);
        match fault {
            Some(WriteFault::Lost) => return Some((503, status("ServiceUnavailable", 503))),
            Some(WriteFault::Forbidden) => return Some((403, status("Forbidden", 403))),
            _ if patch["metadata"]["resourceVersion"] != object["metadata"]["resourceVersion"] => {
                return Some((409, status("Conflict", 409)));
            }
            _ => {}
        }
        merge(object, &patch);
        renew(object);
        (!matches!(fault, Some(WriteFault::Unseen))).then(|| (200, object.clone()))
    }

    /// Creates or changes an object, as another client would.
    fn write(&self, name: &str, change: Value) {
        let mut live = self.live.lock();
        let object = live.entry(name.into()).or_insert(json!({}));
        merge(object, &change);
        renew(object);
        drop(live);
        self.show(name);
    }

    /// Delivers the object's current state to the watch.
    fn show(&self, name: &str) {
        let object = self.live.lock()[name].clone();
        if object["spec"]["capacity"].is_object() {
            self.volumes.apply(serde_json::from_value(object).unwrap())
        } else {
            self.claims.apply(serde_json::from_value(object).unwrap())
        }
    }

    fn class(&self, name: &str, provisioner: &str) {
        let class = json!({"metadata": {"name": name, "uid": name, "resourceVersion": "1"},
            "provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer"});
        self.classes.apply(serde_json::from_value(class).unwrap());
    }

    /// Completes the binding of the claim and the volume.
    fn bind(&self, claim: &str, volume: &str) {
        let reference =
            json!({"namespace": "default", "name": claim, "uid": format!("{claim}-uid")});
        self.write(volume, json!({"spec": {"claimRef": reference}, "status": {"phase": "Bound"}}));
        let done = json!({"annotations": {BIND_COMPLETED: "yes"}});
        self.write(claim, json!({"metadata": done, "spec": {"volumeName": volume}}));
    }

    /// Provisions a volume for the claim on the node.
    fn provision(&self, claim: &str, node: &str) {
        let name = format!("pvc-{claim}");
        self.write(&name, volume_on(node, &name, "9Gi", "local"));
        self.bind(claim, &name);
    }

    /// Waits until the live object satisfies the predicate.
    async fn until(&self, name: &str, is_so: impl Fn(&Value) -> bool) {
        while !self.live.lock().get(name).is_some_and(&is_so) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Waits until the claim has a selected node, and returns that node.
    async fn selected(&self, claim: &str) -> String {
        let node = |object: &Value| object["metadata"]["annotations"][SELECTED_NODE].clone();
        self.until(claim, |object| node(object).is_string()).await;
        node(&self.live.lock()[claim]).as_str().unwrap().into()
    }
}

/// Increments the `resourceVersion`, as every write does.
fn renew(object: &mut Value) {
    let version = object["metadata"]["resourceVersion"].as_str().unwrap_or("0");
    let next = version.parse::<u64>().unwrap() + 1;
    object["metadata"]["resourceVersion"] = next.to_string().into();
}

impl Running {
    /// Adds a node with this many GiB free for local volumes. `version` must increase.
    fn add_node_with_storage(&self, name: &str, free_gib: i64, version: u64) {
        let mut node = node(name, "4");
        node["metadata"]["annotations"] = json!({LOCAL_FREE: (free_gib << 30).to_string()});
        node["metadata"]["resourceVersion"] = version.to_string().into();
        self.nodes.apply(serde_json::from_value(node).unwrap());
    }

    /// The message of the next event with this reason.
    async fn message(&mut self, reason: &str) -> String {
        loop {
            let event = self.events.recv().await.unwrap();
            if event.reason == reason {
                return event.message;
            }
        }
    }
}

/// Starts with the class `local`, a claim of that class, and nodes with enough capacity for it.
fn start_with_claim(config: SchedulerConfig, nodes: &[&str]) -> Running {
    let r = start_with(config, &[]);
    r.fake.storage.class("local", "local.rkube.io");
    r.fake.storage.write("data", claim("data", "1Gi", "local"));
    nodes.iter().for_each(|name| r.add_node_with_storage(name, 9, 1));
    r
}

#[tokio::test]
async fn pod_is_bound_once_its_volume_is_provisioned() {
    let mut r = start_with_claim(SchedulerConfig::default(), &["n"]);
    r.add_pod(using("a", &["data"]));
    assert_eq!(r.fake.storage.selected("data").await, "n");
    while r.fake.patches.lock().is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let condition = r.fake.patches.lock()[0]["status"]["conditions"][0].clone();
    assert_eq!(condition["message"], "waiting on node n for volumes of PVC data");
    // Other pods are scheduled in the meantime.
    r.add_pod(pod("b", "1"));
    r.bound_to("b").await;
    assert_eq!(r.bindings(), pairs(&[("b", "n")]));
    r.fake.storage.provision("data", "n");
    assert_eq!(r.bound_to("a").await, "n");
    assert_eq!(r.events(2).await, pairs(&[("Scheduled", "a"), ("Scheduled", "b")]));
    assert_eq!(*r.fake.storage.write_attempts.lock(), 1);
    r.end().await;
}

#[tokio::test]
async fn only_one_of_two_pods_gets_the_single_volume() {
    let mut r = start(&[]);
    let storage = &r.fake.storage;
    storage.class("disks", "kubernetes.io/no-provisioner");
    storage.write("disk", volume("disk", "5Gi", "disks"));
    for name in ["x", "y"] {
        storage.write(name, claim(name, "1Gi", "disks"));
    }
    r.add_pod(using("a", &["x"]));
    r.add_pod(using("b", &["y"]));
    r.add_node("n", "4");
    let failure = r.events.recv().await.unwrap();
    assert!(failure.message.contains("no available volume matches claim"), "{}", failure.message);
    let (claim, winner) = match failure.involved.name.as_deref() {
        Some("a") => ("y", "b"),
        _ => ("x", "a"),
    };
    let storage = &r.fake.storage;
    storage.until("disk", |disk| disk["spec"]["claimRef"]["name"] == claim).await;
    let written = storage.live.lock()["disk"].clone();
    assert_eq!(written["spec"]["claimRef"]["uid"], format!("{claim}-uid"));
    assert_eq!(written["metadata"]["annotations"]["pv.kubernetes.io/bound-by-controller"], "yes");
    storage.bind(claim, "disk");
    assert_eq!(r.bound_to(winner).await, "n");
    assert_eq!(r.bindings(), pairs(&[(winner, "n")]));
    r.end().await;
}

#[tokio::test]
async fn pod_is_rescheduled_if_its_volume_is_bound_to_another_claim() {
    let mut r = start(&[]);
    let storage = &r.fake.storage;
    storage.class("disks", "kubernetes.io/no-provisioner");
    storage.write("x", claim("x", "1Gi", "disks"));
    storage.write("disk", volume_on("n", "disk", "5Gi", "disks"));
    storage.write_faults.lock().push(WriteFault::Lost);
    r.add_node("n", "4");
    r.add_node("m", "4");
    r.add_pod(using("a", &["x"]));
    while *r.fake.storage.write_attempts.lock() == 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let other = json!({"namespace": "default", "name": "other", "uid": "other"});
    r.fake.storage.write("disk", json!({"spec": {"claimRef": other}}));
    let why = r.message("FailedScheduling").await;
    assert_eq!(why, "binding volumes: volume disk was bound to another PVC, default/other");
    r.fake.storage.write("second", volume_on("m", "second", "5Gi", "disks"));
    r.fake.storage.until("second", |disk| disk["spec"]["claimRef"]["name"] == "x").await;
    r.fake.storage.bind("x", "second");
    assert_eq!(r.bound_to("a").await, "m");
    r.end().await;
}

#[tokio::test]
async fn pod_is_rescheduled_if_provisioning_fails() {
    let mut r = start_with_claim(SchedulerConfig::default(), &["n"]);
    r.add_pod(using("a", &["data"]));
    assert_eq!(r.fake.storage.selected("data").await, "n");
    r.add_node_with_storage("n", 0, 2);
    r.add_node_with_storage("m", 9, 1);
    r.fake.storage.write("data", json!({"metadata": {"annotations": {SELECTED_NODE: null}}}));
    let why = r.message("FailedScheduling").await;
    assert!(why.starts_with("binding volumes: provisioning failed for PVC \"data\" on node n"));
    assert_eq!(r.fake.storage.selected("data").await, "m");
    r.fake.storage.provision("data", "m");
    assert_eq!(r.bound_to("a").await, "m");
    assert_eq!(r.bindings(), pairs(&[("a", "m")]));
    r.end().await;
}

#[tokio::test]
async fn next_leader_resumes_volume_binding() {
    let mut r = start_with_claim(SchedulerConfig::default(), &["n"]);
    r.add_pod(using("a", &["data"]));
    assert_eq!(r.fake.storage.selected("data").await, "n");
    r.change_leader().await;
    for name in ["k", "m"] {
        r.add_node_with_storage(name, 90, 1);
    }
    r.add_pod(pod("b", "1"));
    r.bound_to("b").await;
    r.fake.storage.provision("data", "n");
    assert_eq!(r.bound_to("a").await, "n");
    assert_eq!(*r.fake.storage.write_attempts.lock(), 1, "the write is not repeated");
    r.end().await;
}

#[tokio::test]
async fn volume_binding_survives_lost_responses() {
    let r = start_with_claim(SchedulerConfig::default(), &["n"]);
    *r.fake.storage.write_faults.lock() = vec![WriteFault::Lost, WriteFault::Unseen];
    r.add_pod(using("a", &["data"]));
    assert_eq!(r.fake.storage.selected("data").await, "n");
    // The third write conflicts with the second, which the scheduler has not observed.
    while *r.fake.storage.write_attempts.lock() < 3 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    r.fake.storage.show("data");
    r.fake.storage.provision("data", "n");
    assert_eq!(r.bound_to("a").await, "n");
    assert_eq!(r.bindings(), pairs(&[("a", "n")]));
    r.end().await;
}

#[tokio::test]
async fn rejected_claim_write_requeues_the_pod() {
    let mut r = start_with_claim(SchedulerConfig::default(), &["n"]);
    r.fake.storage.write_faults.lock().push(WriteFault::Forbidden);
    r.add_pod(using("a", &["data"]));
    let why = r.message("FailedScheduling").await;
    assert!(why.contains("PersistentVolumeClaim default/data: Forbidden"), "{why}");
    assert_eq!(r.fake.storage.selected("data").await, "n", "it is tried again");
    r.end().await;
}

#[tokio::test]
async fn volume_binding_times_out() {
    let timeout = Duration::from_millis(20);
    let profile = Profile { bind_timeout: timeout, ..Profile::default() };
    let config = SchedulerConfig { profiles: vec![profile.into()], ..SchedulerConfig::default() };
    let mut r = start_with_claim(config, &["n"]);
    r.add_pod(using("a", &["data"]));
    let why = r.message("FailedScheduling").await;
    assert!(why.contains("no volume on node n within") && why.ends_with("for PVC data"), "{why}");
    r.fake.storage.provision("data", "n");
    assert_eq!(r.bound_to("a").await, "n");
    r.end().await;
}
