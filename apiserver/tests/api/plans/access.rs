//! Who may use a plan, and what it shows.

use super::{DEPLOYMENTS, NAMESPACES, PLANS, Plan, named, server};
use crate::cel_policies::rules;
use crate::common::{Client, Harness, MAPS, config_map, deployment};
use http::Method;
use serde_json::{Value, json};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

/// A binding of a ClusterRole to the user `jane`.
fn binding(role: &str) -> Value {
    let group = "rbac.authorization.k8s.io";
    json!({
        "metadata": {"name": format!("jane-{role}")},
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": role},
        "subjects": [{"apiGroup": group, "kind": "User", "name": "jane"}],
    })
}

/// Returns the user `jane`, who may create namespaces and bind any role, but read nothing.
async fn binder(h: &Harness) -> Client {
    let rules = json!([
        {"apiGroups": ["*"], "verbs": ["create"],
            "resources": ["namespaces", "rolebindings", "clusterrolebindings"]},
        {"apiGroups": ["*"], "verbs": ["bind"], "resources": ["clusterroles"]},
    ]);
    let role = json!({"metadata": {"name": "binder"}, "rules": rules});
    h.admin().post(&format!("{RBAC}/clusterroles"), &role).await.expect(201);
    h.admin().post(&format!("{RBAC}/clusterrolebindings"), &binding("binder")).await.expect(201);
    h.user("jane", None)
}

/// Starts a plan in which `jane` has become an administrator.
async fn plan_as_administrator(h: &Harness) -> Plan {
    let plan = Plan::of(&binder(h).await).await;
    plan.post(&format!("{RBAC}/clusterrolebindings"), &binding("cluster-admin")).await.expect(201);
    plan
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_belongs_to_the_identity_that_created_it() {
    let h = server(&[]).await;
    let admin = h.admin();
    let jane = h.user("jane", None);
    let plan = Plan::of(&admin).await;
    let as_jane = [("impersonate-user", "jane")];
    for (method, path) in [(Method::GET, MAPS), (Method::GET, "/report"), (Method::DELETE, "")] {
        let path = plan.path(path);
        jane.send(method.clone(), &path, &[], "").await.rejected(410, "Gone");
        admin.send(method.clone(), &path, &as_jane, "").await.rejected(410, "Gone");
        h.anonymous().send(method, &path, &[], "").await.rejected(401, "Unauthorized");
    }
    plan.get(MAPS).await.expect(200);

    let id = admin.send(Method::POST, PLANS, &as_jane, "").await.expect(201)["id"].take();
    let path = format!("{PLANS}/{}{MAPS}", id.as_str().unwrap());
    admin.send(Method::GET, &path, &as_jane, "").await.rejected(403, "Forbidden");
    let message = admin.get(&path).await.rejected(410, "Gone");
    assert!(message.contains("only on the member that created it"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn machines_cannot_plan() {
    let h = server(&[]).await;
    h.anonymous().post(PLANS, &json!({})).await.rejected(401, "Unauthorized");
    for client in [h.node("n1"), h.user("system:bootstrap:abcdef", Some("system:bootstrappers"))] {
        let message = client.post(PLANS, &json!({})).await.rejected(403, "Forbidden");
        assert!(message.ends_with("nodes and join tokens cannot create plans"), "{message}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_binding_in_the_plan_reveals_no_real_object() {
    let h = server(&["deployment"]).await;
    h.admin().post(SECRETS, &named("real")).await.expect(201);
    let plan = plan_as_administrator(&h).await;
    let real = format!("{SECRETS}/real");
    let review = json!({"spec": {"user": "x", "resourceAttributes": {"verb": "get"}}});
    for response in [
        plan.get(&real).await,
        plan.get(SECRETS).await,
        plan.get("/api/v1/secrets").await,
        plan.get(&format!("{SECRETS}?watch=1&fieldSelector=metadata.name%3Dreal")).await,
        plan.patch(&real, &json!({})).await,
        plan.client.put(&plan.path(&real), &named("real")).await,
        plan.delete(&real).await,
        plan.delete(SECRETS).await,
        plan.post("/apis/authorization.k8s.io/v1/subjectaccessreviews", &review).await,
    ] {
        let message = response.rejected(403, "Forbidden");
        assert!(message.ends_with("applies only to the objects that it creates"), "{message}");
    }

    // The binding covers the objects of the user, but not what controllers derive in a real namespace.
    plan.get(&format!("{DEPLOYMENTS}/web")).await.rejected(404, "NotFound");
    plan.post(DEPLOYMENTS, &deployment("web")).await.expect(201);
    plan.patch(&format!("{DEPLOYMENTS}/web"), &json!({"spec": {"replicas": 2}})).await.expect(200);
    assert!(plan.shows("component changes deployments.apps").await);
    assert!(!plan.shows("component creates replicasets.apps").await);
    plan.post(NAMESPACES, &named("shop")).await.expect(201);
    plan.post("/apis/apps/v1/namespaces/shop/deployments", &deployment("web")).await.expect(201);
    assert!(plan.shows("component creates replicasets.apps").await);
    plan.get("/apis/apps/v1/namespaces/shop/replicasets").await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_namespace_with_leftovers_is_not_new() {
    let h = server(&[]).await;
    let admin = h.admin();
    let secrets = "/api/v1/namespaces/shop/secrets";
    admin.post(NAMESPACES, &named("shop")).await.expect(201);
    admin.post(secrets, &named("left")).await.expect(201);
    admin.delete("/api/v1/namespaces/shop").await.expect(200);
    admin.put("/api/v1/namespaces/shop/finalize", &named("shop")).await.expect(200);
    let plan = plan_as_administrator(&h).await;
    plan.post(NAMESPACES, &named("shop")).await.expect(201);
    plan.get(secrets).await.rejected(403, "Forbidden");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_copy_enforces_its_own_roles() {
    let h = server(&[]).await;
    let plan = Plan::of(&binder(&h).await).await;
    plan.post(NAMESPACES, &named("shop")).await.expect(201);
    let maps = "/api/v1/namespaces/shop/configmaps";
    plan.post(maps, &config_map("m")).await.rejected(403, "Forbidden");
    let bindings = format!("{RBAC}/namespaces/shop/rolebindings");
    plan.post(&bindings, &binding("cluster-admin")).await.expect(201);
    plan.post(maps, &config_map("m")).await.expect(201);
    plan.post(MAPS, &config_map("m")).await.rejected(403, "Forbidden");
}

#[tokio::test(flavor = "multi_thread")]
async fn real_permissions_count_as_they_are_now() {
    let h = server(&[]).await;
    let admin = h.admin();
    let jane = h.user("jane", None);
    let bindings = format!("{RBAC}/namespaces/shop/rolebindings");
    let secrets = "/api/v1/namespaces/shop/secrets";
    admin.post(NAMESPACES, &named("shop")).await.expect(201);
    admin.post(&bindings, &binding("cluster-admin")).await.expect(201);
    let plan = Plan::of(&jane).await;
    plan.get(secrets).await.expect(200);
    admin.delete(&format!("{bindings}/jane-cluster-admin")).await.expect(200);
    plan.get(secrets).await.rejected(403, "Forbidden");

    // A role in a new namespace of the same name does not open the old one.
    admin.delete("/api/v1/namespaces/shop").await.expect(200);
    admin.put("/api/v1/namespaces/shop/finalize", &named("shop")).await.expect(200);
    admin.post(NAMESPACES, &named("shop")).await.expect(201);
    admin.post(&bindings, &binding("cluster-admin")).await.expect(201);
    jane.get(secrets).await.expect(200);
    plan.get(secrets).await.rejected(403, "Forbidden");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_in_the_plan_quotes_no_real_object() {
    let h = server(&[]).await;
    let secret = json!({"metadata": {"name": "real"}, "data": {"key": "c2VjcmV0"}});
    h.admin().post(SECRETS, &secret).await.expect(201);
    let policy = json!({"metadata": {"name": "quote"}, "spec": {
        "paramKind": {"apiVersion": "v1", "kind": "Secret"},
        "matchConstraints": rules("configmaps", &["CREATE"]),
        "validations": [{"expression": "false", "messageExpression": "string(params.data.key)"}],
    }});
    let bound = json!({"metadata": {"name": "quote"}, "spec": {
        "policyName": "quote", "validationActions": ["Deny"],
        "paramRef": {"name": "real", "namespace": "default", "parameterNotFoundAction": "Deny"},
    }});
    let janes = plan_as_administrator(&h).await;
    let admins = Plan::of(&h.admin()).await;
    for plan in [&janes, &admins] {
        let group = "/apis/admissionregistration.k8s.io/v1";
        plan.post(&format!("{group}/validatingadmissionpolicies"), &policy).await.expect(201);
        plan.post(&format!("{group}/validatingadmissionpolicybindings"), &bound).await.expect(201);
    }
    let message = admins.post(MAPS, &config_map("m")).await.rejected(422, "Invalid");
    assert!(message.contains("c2VjcmV0"), "{message}");
    janes.post(MAPS, &config_map("m")).await.expect(201);
    assert_eq!(janes.report().await["skipped"], json!(["changes to admission policies"]));
}
