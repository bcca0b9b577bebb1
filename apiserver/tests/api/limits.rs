//! Per-user request limits, the body size limit and heartbeat batching.

use crate::common::hooks::HookServer;
use crate::common::{Harness, MAPS, config_map, soon};
use crate::webhooks::{VALIDATING, validating};
use http_body_util::Empty;
use jiff::{SignedDuration, Timestamp};
use rkube_apiserver::Identity;
use serde_json::json;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tower::ServiceExt;

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

#[tokio::test(flavor = "multi_thread")]
async fn only_the_user_with_too_many_requests_gets_429() {
    let harness = Harness::with(|config| {
        config.limits.requests_in_flight = 1;
        config.limits.requests_per_user = 2;
    })
    .await;
    let admin = harness.admin();
    let jane = harness.user("jane", Some("system:masters"));
    let (hook, mut called) = HookServer::holding().await;
    admin
        .post(VALIDATING, &validating("a", &hook, json!({"timeoutSeconds": 30})))
        .await
        .expect(201);
    let mut held = JoinSet::new();
    for name in ["a", "b"] {
        // In the second round this is like a webhook that calls back: the only seat must be free.
        jane.get(MAPS).await.expect(200);
        let jane = jane.clone();
        held.spawn(async move { jane.post(MAPS, &config_map(name)).await });
        soon(called.recv()).await;
    }
    let rejected = jane.get(MAPS).await;
    assert_eq!(rejected.headers["retry-after"], "1");
    assert!(rejected.headers.contains_key("x-kubernetes-pf-flowschema-uid"));
    rejected.rejected(429, "TooManyRequests");

    let counted = "apiserver_flowcontrol_rejected_requests_total{reason=\"queue-full\"} 1";
    assert!(admin.get("/metrics").await.text().contains(counted));
    jane.watch(&format!("{MAPS}?watch=1"), "*/*").await;
    let request = http::Request::get(MAPS).body(Empty::new()).unwrap();
    let within = harness.server.local(Identity::component("jane")).oneshot(request).await;
    assert_eq!(within.unwrap().status(), 200);

    drop(hook);
    held.join_all().await;
    jane.get(MAPS).await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_renews_its_lease_while_its_other_requests_are_rejected() {
    const EVENTS: &str = "/api/v1/namespaces/default/events";
    let harness = Harness::with(|config| config.limits.requests_per_user = 1).await;
    let admin = harness.admin();
    let node = harness.node("n0");
    admin.post(LEASES, &json!({"metadata": {"name": "n0"}})).await.expect(201);
    let (hook, mut called) = HookServer::holding().await;
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["events"]});
    let settings = json!({"timeoutSeconds": 30, "rules": [rule]});
    admin.post(VALIDATING, &validating("a", &hook, settings)).await.expect(201);
    let event =
        json!({"metadata": {"name": "e"}, "involvedObject": {"kind": "Node", "name": "n0"}});
    let sender = node.clone();
    let held = tokio::spawn(async move { sender.post(EVENTS, &event).await });
    soon(called.recv()).await;

    let path = format!("{LEASES}/n0");
    node.get(&path).await.rejected(429, "TooManyRequests");
    let renewal = json!({"spec": {"holderIdentity": "n0"}});
    node.patch(&path, "application/merge-patch+json", &renewal).await.expect(200);
    held.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_body_size_limit_is_configurable() {
    let limit = config_map("a").to_string().len();
    let harness = Harness::with(|config| config.limits.body_bytes = limit).await;
    harness.admin().post(MAPS, &config_map("a")).await.expect(201);
    let rejected = harness.admin().post(MAPS, &config_map("ab")).await;
    assert!(
        rejected.rejected(413, "RequestEntityTooLarge").ends_with(&format!("limit is {limit}"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeats_are_batched_only_in_large_clusters_and_never_when_late() {
    let harness = Harness::start().await;
    let admin = harness.admin();
    let own = harness.node("n0");
    admin.post(LEASES, &json!({"metadata": {"name": "n0"}})).await.expect(201);
    // Whether all ten renewals of a lease of this age were delayed. A slow machine only adds time.
    let waits = async |age: i64| {
        for _ in 0..10 {
            let time = format!("{:.6}", Timestamp::now() - SignedDuration::from_secs(age));
            let renewal = json!({"spec": {"renewTime": time}});
            let began = Instant::now();
            let path = format!("{LEASES}/n0");
            let lease = own.patch(&path, "application/merge-patch+json", &renewal).await;
            assert_eq!(lease.expect(200)["spec"]["renewTime"], time);
            if began.elapsed() < Duration::from_millis(200) {
                return false;
            }
        }
        true
    };
    for index in 0..99 {
        admin
            .post("/api/v1/nodes", &json!({"metadata": {"name": format!("n{index}")}}))
            .await
            .expect(201);
    }
    assert!(!waits(0).await);
    admin.post("/api/v1/nodes", &json!({"metadata": {"name": "n99"}})).await.expect(201);
    assert!(waits(0).await);
    assert!(!waits(15).await);
}
