//! A plan affects nothing outside its copy.

use super::{DEFINITIONS, Plan, enable, generous, server, service};
use crate::common::hooks::{HookServer, allowed, denied};
use crate::common::{MAPS, PODS, config_map, deployment};
use crate::webhooks::{VALIDATING, validating};
use crate::{audit, conversion};
use serde_json::{Value, json};
use std::sync::atomic::Ordering;

const SERVICES: &str = "/api/v1/namespaces/default/services";

/// A Service that leads to the mocks of these tests.
fn hook_service() -> Value {
    let mut hook = service("hook");
    hook["spec"]["type"] = "ExternalName".into();
    hook["spec"]["externalName"] = "localhost".into();
    hook
}

#[tokio::test(flavor = "multi_thread")]
async fn real_webhooks_are_called_as_dry_runs() {
    let h = server(&["deployment"]).await;
    let hook = HookServer::start(|review| {
        if review["request"]["name"] == "bad" {
            denied(&review, json!({"message": "bad name", "code": 403, "reason": "Forbidden"}))
        } else {
            allowed(&review, &[])
        }
    })
    .await;
    let rules = json!({"rules": [{"operations": ["CREATE"], "apiGroups": ["*"], "apiVersions": ["*"],
        "resources": ["configmaps", "replicasets"]}]});
    h.admin().post(VALIDATING, &validating("real", &hook, rules)).await.expect(201);
    let plan = Plan::of(&h.admin()).await;
    plan.post(MAPS, &config_map("bad")).await.rejected(403, "Forbidden");
    let by_user = hook.last();
    plan.post(super::DEPLOYMENTS, &deployment("web")).await.expect(201);
    // The copy is not at rest while a controller waits for the webhook.
    assert!(plan.shows("component creates replicasets.apps").await);
    for (review, kind) in [(by_user, "ConfigMap"), (hook.last(), "ReplicaSet")] {
        let request = &review["request"];
        assert_eq!(request["kind"]["kind"], kind);
        assert_eq!(
            (&request["dryRun"], &request["options"]["dryRun"]),
            (&json!(true), &json!(["All"]))
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_that_the_plan_defines_or_redirects_are_not_called() {
    let h = server(&[]).await;
    let admin = h.admin();
    let hook = HookServer::start(|review| allowed(&review, &[])).await;
    let behind_service = json!({"clientConfig": {"caBundle": hook.ca_bundle(),
        "service": {"namespace": "default", "name": "hook", "port": hook.port()}}});
    admin.post(VALIDATING, &validating("redirected", &hook, behind_service)).await.expect(201);
    admin.post(VALIDATING, &validating("changed", &hook, json!({"rules": []}))).await.expect(201);
    let plan = Plan::of(&admin).await;
    plan.post(SERVICES, &hook_service()).await.expect(201);
    let changed = validating("changed", &hook, json!({}));
    plan.patch(&format!("{VALIDATING}/changed"), &changed).await.expect(200);
    plan.post(VALIDATING, &validating("new", &hook, json!({}))).await.expect(201);
    plan.post(MAPS, &config_map("m")).await.expect(201);

    plan.post(DEFINITIONS, &conversion::definition(&hook.by_url("/"))).await.expect(201);
    let end = json!({"apiVersion": "net.example.com/v2", "kind": "End", "metadata": {"name": "a"}});
    plan.post("/apis/net.example.com/v2/ends", &end).await.expect(201);

    assert_eq!(hook.connections.load(Ordering::SeqCst), 0);
    let skipped = json!([
        "admission webhook \"changed.rkube.test\"",
        "admission webhook \"new.rkube.test\"",
        "admission webhook \"redirected.rkube.test\"",
        "conversion webhook of \"ends.net.example.com\"",
    ]);
    assert_eq!(plan.report().await["skipped"], skipped);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_real_conversion_webhook_is_called_until_the_plan_changes_it() {
    let h = server(&[]).await;
    let admin = h.admin();
    let hook = HookServer::start(|review| conversion::convert(&review)).await;
    admin.post(DEFINITIONS, &conversion::definition(&hook.by_url("/"))).await.expect(201);
    conversion::established(&admin).await;
    let plan = Plan::of(&admin).await;
    let end = json!({"apiVersion": "net.example.com/v1", "kind": "End", "metadata": {"name": "a"}, "host": "a:1"});
    plan.post("/apis/net.example.com/v1/ends", &end).await.expect(201);
    assert_eq!(plan.get("/apis/net.example.com/v2/ends/a").await.expect(200)["port"], "1");
    let changed = conversion::definition(&hook.by_url("/other"));
    plan.patch(&format!("{DEFINITIONS}/ends.net.example.com"), &changed).await.expect(200);
    assert_eq!(plan.get("/apis/net.example.com/v2/ends/a").await.expect(200)["host"], "a:1");
    assert_eq!(hook.calls(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_nodes_members_and_aggregated_apis_are_out_of_reach() {
    let h = server(&[]).await;
    let admin = h.admin();
    let hook = HookServer::start(|review| review).await;
    admin.post(SERVICES, &hook_service()).await.expect(201);
    let plan = Plan::of(&admin).await;
    let services = "/apis/apiregistration.k8s.io/v1/apiservices";
    let aggregated = json!({"metadata": {"name": "v1.sample.rkube.test"}, "spec": {
        "group": "sample.rkube.test", "version": "v1", "caBundle": hook.ca_bundle(),
        "groupPriorityMinimum": 2000, "versionPriority": 200,
        "service": {"namespace": "default", "name": "hook", "port": hook.port()}}});
    plan.post(services, &aggregated).await.expect(201);
    let available = json!({"status": {"conditions": [{"type": "Available", "status": "True"}]}});
    plan.patch(&format!("{services}/v1.sample.rkube.test/status"), &available).await.expect(200);

    let token = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let responses = [
        plan.post(token, &json!({"spec": {}})).await,
        plan.post("/apis/authentication.k8s.io/v1/tokenreviews", &json!({"spec": {"token": "x"}}))
            .await,
        plan.get(&format!("{PODS}/p/log")).await,
        plan.post(&format!("{PODS}/p/exec?command=true"), &json!({})).await,
        plan.get("/api/v1/nodes/n1/proxy/pods").await,
        plan.get(&format!("{SERVICES}/hook/proxy/")).await,
        plan.get("/apis/metrics.k8s.io/v1beta1/nodes").await,
        plan.delete("/apis/rkube.dev/v1/members/other").await,
        plan.get("/apis/sample.rkube.test/v1/flunders").await,
    ];
    assert_eq!(plan.report().await["skipped"].as_array().unwrap().len(), responses.len());
    for response in responses {
        let message = response.rejected(400, "BadRequest");
        assert!(message.contains("is not simulated in a plan"), "{message}");
    }
    assert!(!plan.get("/apis").await.text().contains("sample.rkube.test"));
    assert_eq!(plan.get("/openapi/v3/apis/sample.rkube.test/v1").await.status, 503);
    assert_eq!(hook.connections.load(Ordering::SeqCst), 0);
    plan.post("/rkube/v1/tokens", &json!({})).await.rejected(405, "MethodNotAllowed");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_users_requests_are_audited_and_secrets_stay_out() {
    let h = audit::audited(audit::LOG_ALL_POLICY, None).await;
    enable(&h, &["deployment"], generous());
    let plan = Plan::of(&h.admin()).await;
    let secret = json!({"metadata": {"name": "s"}, "data": {"key": "c2VjcmV0"}});
    plan.post("/api/v1/namespaces/default/secrets", &secret).await.expect(201);
    plan.post(super::DEPLOYMENTS, &deployment("web")).await.expect(201);
    assert!(plan.shows("component creates replicasets.apps").await);

    let events = audit::events(h).await;
    let resources: Value = events.iter().map(|e| e["objectRef"]["resource"].clone()).collect();
    assert_eq!(resources, json!([null, "secrets", "deployments", null]));
    for event in events {
        assert!(plan.prefix.ends_with(event["annotations"]["rkube.dev/plan"].as_str().unwrap()));
        assert!(event["requestURI"].as_str().unwrap().starts_with(super::PLANS));
        assert!(!event.to_string().contains("c2VjcmV0"), "{event}");
    }
}
