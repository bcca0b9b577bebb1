//! Tests of pods with ResourceClaims, from the decision to the Binding. The watch never shows the scheduler's writes.

use super::*;
use crate::devices::tests::{claim, class, gpus, one, slice, using, write};
use k8s_openapi::api::resource::v1::{DeviceClass, ResourceClaim, ResourceSlice};
use rkube_runtime::resource_claim::FINALIZER;
use serde_json::from_value;

/// The fake API server's ResourceClaims.
#[derive(Default)]
pub(super) struct Claims {
    live: HashMap<String, Value>,
    /// The code with which writes to a claim's status fail.
    failing: HashMap<&'static str, u16>,
    /// The last patch that failed in this way.
    failed: Value,
    conflicts: usize,
}

impl Claims {
    pub fn respond(&mut self, method: &Method, path: &str, body: &[u8]) -> Reply {
        let name = path.trim_end_matches("/status");
        let Some(live) = self.live.get_mut(name) else { return not_found() };
        if method == Method::PATCH {
            let patch: Value = serde_json::from_slice(body).unwrap();
            assert_eq!(patch["status"].is_object(), name != path);
            if let Some(&code) = self.failing.get(name)
                && name != path
            {
                self.failed = patch;
                return Some((code, status(&format!("code {code}"), code)));
            }
            if !write(live, &patch) {
                self.conflicts += 1;
                return Some((409, status("Conflict", 409)));
            }
        }
        Some((200, live.clone()))
    }

    /// Asserts that the pod's claims are allocated, reserved for it and protected by the finalizer.
    pub fn assert_reserved_for(&self, pod: &Pod) {
        let pod = PodInfo::of(pod);
        for claim in &pod.resource_claims {
            let live = &self.live[&claim.key().unwrap().name];
            let consumer = json!({"resource": "pods", "name": pod.key.name, "uid": pod.uid});
            assert!(live["status"]["reservedFor"].as_array().unwrap().contains(&consumer));
            assert!(live["status"]["allocation"].is_object());
            assert_eq!(live["metadata"]["finalizers"], json!([FINALIZER]));
        }
    }
}

impl Running {
    fn with_a_node() -> Self {
        let backoff = Backoff { first: Duration::from_millis(5), ..Backoff::default() };
        let r = start_with(SchedulerConfig { backoff, ..SchedulerConfig::default() }, &[]);
        r.add_node("n", "4");
        r
    }

    /// Starts with one device and the claims `a` and `b`, which both request it.
    fn with_one_device() -> Self {
        let r = Running::with_a_node();
        r.add_device_class();
        r.add_device("n");
        ["a", "b"].iter().for_each(|name| r.add_resource_claim(name));
        r
    }

    fn add_device_class(&self) {
        self.caches.store::<DeviceClass>().apply(from_value(class()).unwrap());
    }

    fn add_device(&self, node: &str) {
        self.caches.store::<ResourceSlice>().apply(from_value(slice(node, gpus(&[0]))).unwrap());
    }

    fn add_resource_claim(&self, name: &str) {
        self.fake.claims.lock().live.insert(name.into(), claim(name, one(json!({}))));
        self.change_resource_claim(name, json!({}));
    }

    fn change_resource_claim(&self, name: &str, patch: Value) {
        let mut claims = self.fake.claims.lock();
        let live = claims.live.get_mut(name).unwrap();
        assert!(write(live, &patch));
        self.caches.store::<ResourceClaim>().apply(from_value(live.clone()).unwrap());
    }

    /// Waits for an event on the pod whose message contains `words`.
    async fn wait_for_event(&mut self, pod: &str, words: &str) {
        loop {
            let next = tokio::time::timeout(Duration::from_secs(30), self.events.recv());
            let event = next.await.expect(words).unwrap();
            if event.involved.name.as_deref() == Some(pod) && event.message.contains(words) {
                return;
            }
        }
    }
}

#[tokio::test]
async fn pod_is_retried_as_each_missing_object_appears() {
    let mut r = Running::with_a_node();
    let mut p = pod("p", "1");
    p["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimTemplateName": "t"}]);
    r.add_pod(p.clone());
    r.wait_for_event("p", "has not been created from its template yet").await;
    // The fake replaces the whole status, so wait until the condition is written.
    while r.fake.patches.lock().is_empty() {
        tokio::task::yield_now().await;
    }
    p["status"] = json!({"resourceClaimStatuses": [{"name": "gpu"}]});
    r.add_pod(p);
    r.wait_for_event("p", "assigned").await;
    r.add_pod(using("q", &["a"]));
    r.wait_for_event("q", "\"a\" not found").await;
    r.add_resource_claim("a");
    r.wait_for_event("q", "device class gpu does not exist").await;
    r.add_device_class();
    r.wait_for_event("q", "0 of 0 match").await;
    r.add_device("n");
    r.wait_for_event("q", "assigned").await;
    r.end().await;
}

#[tokio::test]
async fn claim_is_shared_but_its_device_stays_exclusive_across_leaders() {
    let mut r = Running::with_one_device();
    write(r.fake.claims.lock().live.get_mut("a").unwrap(), &json!({}));
    let sharers = ["p1", "p2", "p3", "p4"];
    sharers.iter().for_each(|name| r.add_pod(using(name, &["a"])));
    r.add_pod(using("q", &["b"]));
    r.wait_for_event("q", "1 in use").await;
    for name in sharers {
        assert_eq!(r.bound_to(name).await, "n");
    }
    assert_eq!(r.fake.claims.lock().conflicts, 1, "for the change that the watch did not show");
    r.change_leader().await;
    r.add_pod(using("s", &["b"]));
    r.wait_for_event("s", "1 in use").await;
    r.change_resource_claim("a", json!({"status": null}));
    r.wait_for_event("q", "assigned").await;
    r.end().await;
}

#[tokio::test]
async fn rejected_write_frees_the_device() {
    let mut r = Running::with_one_device();
    r.fake.claims.lock().failing.insert("a", 403);
    r.add_pod(using("p", &["a"]));
    r.wait_for_event("p", "reserving devices: patch status of ResourceClaim default/a: code 403")
        .await;
    r.add_pod(using("q", &["b"]));
    r.wait_for_event("q", "assigned").await;
    assert_eq!(r.bindings(), [("q".into(), "n".into())]);
    r.end().await;
}

#[tokio::test]
async fn write_with_unknown_outcome_holds_the_device_after_pod_deletion() {
    let mut r = Running::with_one_device();
    r.fake.claims.lock().failing.insert("a", 504);
    r.add_pod(using("p", &["a"]));
    r.wait_for_event("p", "code 504; will retry").await;
    r.fake.pods.delete(&r.fake.pods.named("default", "p").unwrap());
    r.fake.claims.lock().failing.insert("a", 403);
    r.wait_for_event("p", "code 403; will retry").await;
    r.add_pod(using("q", &["b"]));
    r.wait_for_event("q", "1 in use").await;
    let late = r.fake.claims.lock().failed.clone();
    r.change_resource_claim("a", late);
    r.change_resource_claim("a", json!({"status": null}));
    r.wait_for_event("q", "assigned").await;
    assert_eq!(r.bindings(), [("q".into(), "n".into())]);
    r.end().await;
}

#[tokio::test]
async fn claim_is_reallocated_if_its_node_is_deleted() {
    let mut r = Running::with_one_device();
    r.fake.claims.lock().failing.insert("a", 503);
    r.add_pod(using("p", &["a"]));
    r.wait_for_event("p", "will retry").await;
    r.nodes.delete(&r.nodes.named("", "n").unwrap());
    r.add_node("m", "4");
    r.add_device("m");
    r.fake.claims.lock().failing.clear();
    r.wait_for_event("p", "m: claim a is allocated on other nodes").await;
    r.wait_for_event("p", "assigned default/p to m").await;
    r.end().await;
}
