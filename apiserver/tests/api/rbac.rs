//! RBAC through the whole server: roles, bindings, escalation prevention, impersonation and access reviews.

use crate::common::{Client, Harness, MAPS, PODS, config_map, pod};
use http::Method;
use serde_json::{Value, json};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const GROUP: &str = "rbac.authorization.k8s.io";

fn rule(resource: &str, verbs: &[&str]) -> Value {
    json!({"apiGroups": [""], "resources": [resource], "verbs": verbs})
}

fn role(kind: &str, name: &str, rules: Value) -> Value {
    json!({"apiVersion": format!("{GROUP}/v1"), "kind": kind, "metadata": {"name": name}, "rules": rules})
}

fn binding(kind: &str, name: &str, role: (&str, &str), user: &str) -> Value {
    json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": kind, "metadata": {"name": name},
        "roleRef": {"apiGroup": GROUP, "kind": role.0, "name": role.1},
        "subjects": [{"apiGroup": GROUP, "kind": "User", "name": user}],
    })
}

fn in_default(plural: &str) -> String {
    format!("{RBAC}/namespaces/default/{plural}")
}

/// Binds a user to a default ClusterRole in the namespace `default`.
async fn grant(admin: &Client, user: &str, role: &str) {
    let object = binding("RoleBinding", &format!("{user}-{role}"), ("ClusterRole", role), user);
    admin.post(&in_default("rolebindings"), &object).await.expect(201);
}

#[tokio::test]
async fn user_who_can_join_a_network_may_read_its_status() {
    let h = Harness::start().await;
    let admin = h.admin();
    let jane = h.user("jane", None);
    let status = "/rkube/v1/namespaces/default/projects/shop/networks/front";
    jane.get(status).await.rejected(403, "Forbidden");
    let rules = json!([{"apiGroups": ["networking.k8s.io"], "resources": ["networkpolicies"], "verbs": ["create"]}]);
    admin
        .post(&format!("{RBAC}/clusterroles"), &role("ClusterRole", "join", rules))
        .await
        .expect(201);
    grant(&admin, "jane", "join").await;
    jane.get(status).await.expect(200);
    jane.get("/rkube/v1/namespaces/default/nodes").await.rejected(403, "Forbidden");
    h.stop().await;
}

#[tokio::test]
async fn a_binding_grants_access_until_it_is_deleted() {
    let h = Harness::start().await;
    let admin = h.admin();
    let jane = h.user("jane", None);
    let denial = |what: &str| {
        format!(
            r#"configmaps is forbidden: User "jane" cannot {what} resource "configmaps" in API group "" in the namespace "default""#
        )
    };
    assert_eq!(jane.get(MAPS).await.rejected(403, "Forbidden"), denial("list"));
    let readers = role("Role", "readers", json!([rule("configmaps", &["get", "list"])]));
    admin.post(&in_default("roles"), &readers).await.expect(201);
    let object = binding("RoleBinding", "jane", ("Role", "readers"), "jane");
    admin.post(&in_default("rolebindings"), &object).await.expect(201);
    jane.get(MAPS).await.expect(200);
    assert_eq!(
        jane.post(MAPS, &config_map("x")).await.rejected(403, "Forbidden"),
        denial("create")
    );
    jane.get("/api/v1/namespaces/kube-system/configmaps").await.rejected(403, "Forbidden");
    jane.get("/api/v1/configmaps").await.rejected(403, "Forbidden");
    // The denial names the binding's missing role.
    admin.delete(&format!("{}/readers", in_default("roles"))).await.expect(200);
    let why = jane.get(MAPS).await.rejected(403, "Forbidden");
    assert_eq!(
        why,
        denial("list") + r#": RBAC: role.rbac.authorization.k8s.io "readers" not found"#
    );
    admin.post(&in_default("roles"), &readers).await.expect(201);
    jane.get(MAPS).await.expect(200);
    admin.delete(&format!("{}/jane", in_default("rolebindings"))).await.expect(200);
    jane.get(MAPS).await.rejected(403, "Forbidden");
    h.stop().await;
}

#[tokio::test]
async fn default_roles_exist_and_are_aggregated() {
    let h = Harness::with_controllers(&["clusterrole-aggregation"]).await;
    let admin = h.admin();
    grant(&admin, "vera", "view").await;
    grant(&admin, "edda", "edit").await;
    let vera = h.user("vera", None);
    let edda = h.user("edda", None);
    vera.get(PODS).await.expect(200);
    vera.get("/api/v1/namespaces/default/secrets").await.rejected(403, "Forbidden");
    vera.post(PODS, &pod("p")).await.rejected(403, "Forbidden");
    edda.post(PODS, &pod("p")).await.expect(201);
    edda.get("/api/v1/namespaces/default/secrets").await.expect(200);
    edda.get(&in_default("roles")).await.rejected(403, "Forbidden");
    let admins = admin.get(&format!("{RBAC}/clusterroles/admin")).await.expect(200);
    let rules = admins["rules"].as_array().unwrap();
    // The rules of `view` are aggregated into `admin` through `edit`.
    assert!(rules.iter().any(|r| r["resources"] == json!(["pods/eviction"])), "{rules:?}");
    assert!(rules.iter().any(|r| r["resources"] == json!(["endpointslices"])), "{rules:?}");
    // Any ClusterRole with the label is aggregated.
    let mut more = role("ClusterRole", "more", json!([rule("widgets", &["get"])]));
    more["metadata"]["labels"] = json!({"rbac.authorization.k8s.io/aggregate-to-view": "true"});
    admin.post(&format!("{RBAC}/clusterroles"), &more).await.expect(201);
    let mut watch = admin
        .watch(
            &format!(
                "{RBAC}/clusterroles?watch=1&fieldSelector=metadata.name%3Dadmin&resourceVersion=0"
            ),
            "application/json",
        )
        .await;
    while !watch.next().await.unwrap()["object"]["rules"].to_string().contains("widgets") {}
    let columns = [("accept", "application/json;as=Table;g=meta.k8s.io;v=v1")];
    let path = format!("{RBAC}/clusterrolebindings/cluster-admin");
    let table = admin.send(Method::GET, &path, &columns, "").await.expect(200);
    let cells = &table["rows"][0]["cells"];
    assert_eq!(
        (&cells[1], &cells[4]),
        (&json!("ClusterRole/cluster-admin"), &json!("system:masters"))
    );
    h.stop().await;
}

#[tokio::test]
async fn default_roles_are_repaired_at_the_next_start() {
    let h = Harness::start().await;
    let admin = h.admin();
    let merge = "application/merge-patch+json";
    let path = |name: &str| format!("{RBAC}/clusterroles/{name}");
    let off = json!({"metadata": {"annotations": {"rbac.authorization.kubernetes.io/autoupdate": "false"}}, "rules": []});
    admin.patch(&path("system:basic-user"), merge, &off).await.expect(200);
    admin.patch(&path("system:discovery"), merge, &json!({"rules": []})).await.expect(200);
    admin.delete(&path("system:node-proxier")).await.expect(200);
    let dir = h.stop().await;
    let config = rkube_apiserver::ApiServerConfig::new(dir.path());
    let server = rkube_apiserver::ApiServer::start(config).await.unwrap();
    let read = async |name: &str| {
        let request = http::Request::get(path(name))
            .body(http_body_util::Empty::<bytes::Bytes>::new())
            .unwrap();
        let mut local = server.local(rkube_apiserver::Identity::component("test"));
        let response = tower::Service::call(&mut local, request).await.unwrap();
        let bytes =
            http_body_util::BodyExt::collect(response.into_body()).await.unwrap().to_bytes();
        serde_json::from_slice::<Value>(&bytes).unwrap()
    };
    assert_eq!(read("system:discovery").await["rules"].as_array().unwrap().len(), 1);
    assert_eq!(read("system:node-proxier").await["kind"], "ClusterRole");
    let own = read("system:basic-user").await;
    assert!(own["rules"].as_array().is_none_or(Vec::is_empty), "{own}");
    server.shutdown().await;
}

#[tokio::test]
async fn users_cannot_grant_permissions_they_lack() {
    let h = Harness::start().await;
    let admin = h.admin();
    let mallory = h.user("mallory", None);
    grant(&admin, "mallory", "admin").await;
    let roles = in_default("roles");
    // A user may grant permissions that they hold.
    let fine = role("Role", "fine", json!([rule("pods", &["get", "list"])]));
    mallory.post(&roles, &fine).await.expect(201);
    let more = role("Role", "more", json!([rule("nodes", &["get", "list"])]));
    let why = mallory.post(&roles, &more).await.rejected(403, "Forbidden");
    assert_eq!(
        why,
        "roles.rbac.authorization.k8s.io \"more\" is forbidden: user \"mallory\" (groups=[\"system:authenticated\"]) is attempting to grant RBAC permissions not currently held:\n{APIGroups:[\"\"], Resources:[\"nodes\"], Verbs:[\"get\" \"list\"]}"
    );
    let json = "application/json-patch+json";
    let widen = json!([{"op": "add", "path": "/rules/-", "value": rule("*", &["*"])}]);
    mallory.patch(&format!("{roles}/fine"), json, &widen).await.rejected(403, "Forbidden");
    // A server-side apply that creates the role is denied too.
    let apply = "application/apply-patch+yaml";
    mallory
        .patch(&format!("{roles}/more?fieldManager=m"), apply, &more)
        .await
        .rejected(403, "Forbidden");
    let bindings = in_default("rolebindings");
    let to =
        |name: &str, role: &str| binding("RoleBinding", name, ("ClusterRole", role), "mallory");
    let why = mallory.post(&bindings, &to("top", "cluster-admin")).await.rejected(403, "Forbidden");
    assert!(why.contains("is attempting to grant RBAC permissions not currently held"), "{why}");
    mallory.post(&bindings, &to("none", "nowhere")).await.rejected(404, "NotFound");
    mallory.post(&bindings, &to("same", "edit")).await.expect(201);
    let cluster = binding("ClusterRoleBinding", "top", ("ClusterRole", "view"), "mallory");
    mallory.post(&format!("{RBAC}/clusterrolebindings"), &cluster).await.rejected(403, "Forbidden");
    // The `bind` and `escalate` verbs allow it.
    let verbs = json!([
        {"apiGroups": [GROUP], "resources": ["clusterroles"], "verbs": ["bind"], "resourceNames": ["cluster-admin"]},
        {"apiGroups": [GROUP], "resources": ["roles"], "verbs": ["escalate"]},
    ]);
    admin.post(&roles, &role("Role", "trusted", verbs)).await.expect(201);
    let trust = binding("RoleBinding", "trust", ("Role", "trusted"), "mallory");
    admin.post(&bindings, &trust).await.expect(201);
    mallory.post(&roles, &more).await.expect(201);
    mallory.post(&bindings, &to("top", "cluster-admin")).await.expect(201);
    h.stop().await;
}

#[tokio::test]
async fn an_aggregation_rule_requires_cluster_admin() {
    let h = Harness::start().await;
    let admin = h.admin();
    let carl = h.user("carl", None);
    let roles = json!([{"apiGroups": [GROUP], "resources": ["clusterroles"], "verbs": ["create", "get", "update", "patch"]}]);
    admin
        .post(&format!("{RBAC}/clusterroles"), &role("ClusterRole", "smith", roles))
        .await
        .expect(201);
    let object = binding("ClusterRoleBinding", "carl", ("ClusterRole", "smith"), "carl");
    admin.post(&format!("{RBAC}/clusterrolebindings"), &object).await.expect(201);
    let mut all = role("ClusterRole", "all", json!([]));
    all["aggregationRule"] = json!({"clusterRoleSelectors": [{"matchLabels": {"kubernetes.io/bootstrapping": "rbac-defaults"}}]});
    let why = carl.post(&format!("{RBAC}/clusterroles"), &all).await.rejected(403, "Forbidden");
    assert!(why.ends_with("must have cluster-admin privileges to use an aggregationRule"), "{why}");
    h.stop().await;
}

#[tokio::test]
async fn impersonation_requires_permission() {
    let h = Harness::start().await;
    let admin = h.admin();
    let jane = h.user("jane", None);
    let who =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}).to_string();
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let json = ("content-type", "application/json");
    let review = async |client: &Client, headers: &[(&str, &str)]| {
        let headers: Vec<(&str, &str)> = headers.iter().copied().chain([json]).collect();
        client.send(Method::POST, path, &headers, who.clone()).await
    };
    let as_joe = [
        ("impersonate-user", "joe"),
        ("impersonate-group", "a"),
        ("impersonate-uid", "7"),
        ("impersonate-extra-Why", "b"),
    ];
    let info = review(&admin, &as_joe).await.expect(201)["status"]["userInfo"].clone();
    assert_eq!(
        info,
        json!({"username": "joe", "uid": "7", "groups": ["a", "system:authenticated"], "extra": {"why": ["b"]}})
    );
    // The admin's permissions do not apply while impersonating joe.
    let as_joe = [("impersonate-user", "joe")];
    let why = admin.send(Method::GET, PODS, &as_joe, "").await.rejected(403, "Forbidden");
    assert!(why.contains("User \"joe\" cannot list"), "{why}");
    let why = review(&jane, &as_joe).await.rejected(403, "Forbidden");
    assert_eq!(
        why,
        r#"users "joe" is forbidden: User "jane" cannot impersonate resource "users" in API group "" at the cluster scope"#
    );
    let rules = json!([{"apiGroups": [""], "resources": ["users"], "verbs": ["impersonate"], "resourceNames": ["joe"]}]);
    admin
        .post(&format!("{RBAC}/clusterroles"), &role("ClusterRole", "as-joe", rules))
        .await
        .expect(201);
    let object = binding("ClusterRoleBinding", "as-joe", ("ClusterRole", "as-joe"), "jane");
    admin.post(&format!("{RBAC}/clusterrolebindings"), &object).await.expect(201);
    review(&jane, &as_joe).await.expect(201);
    // Each impersonated attribute needs its own permission.
    for more in [
        ("impersonate-group", "system:masters"),
        ("impersonate-uid", "7"),
        ("impersonate-extra-a", "b"),
    ] {
        review(&jane, &[as_joe[0], more]).await.rejected(403, "Forbidden");
    }
    review(&jane, &[("impersonate-user", "kubernetes-admin")]).await.rejected(403, "Forbidden");
    review(&jane, &[("impersonate-group", "system:masters")]).await.rejected(500, "InternalError");
    review(&h.anonymous(), &as_joe).await.rejected(401, "Unauthorized");
    h.stop().await;
}

#[tokio::test]
async fn access_reviews_report_permissions() {
    let h = Harness::start().await;
    let admin = h.admin();
    let vera = h.user("vera", None);
    grant(&admin, "vera", "view").await;
    let version = "authorization.k8s.io/v1";
    let post = async |client: &Client, place: &str, kind: &str, spec: Value| {
        let review = json!({"apiVersion": version, "kind": kind, "spec": spec});
        let plural = format!("{}s", kind.to_lowercase());
        client.post(&format!("/apis/{version}/{place}{plural}"), &review).await
    };
    let list = json!({"verb": "list", "resource": "pods", "namespace": "default"});
    let own = post(&vera, "", "SelfSubjectAccessReview", json!({"resourceAttributes": list}))
        .await
        .expect(201);
    assert_eq!(
        own["status"],
        json!({"allowed": true, "reason": r#"RBAC: allowed by RoleBinding "vera-view/default" of ClusterRole "view" to User "vera""#})
    );
    let url = json!({"nonResourceAttributes": {"path": "/metrics", "verb": "get"}});
    let own = post(&vera, "", "SelfSubjectAccessReview", url).await.expect(201);
    assert_eq!(own["status"], json!({"allowed": false}));
    let rules = post(&vera, "", "SelfSubjectRulesReview", json!({"namespace": "default"}))
        .await
        .expect(201);
    let held = rules["status"]["resourceRules"].to_string();
    assert!(held.contains("pods/log") && !held.contains("secrets"), "{held}");
    assert_eq!(rules["status"]["incomplete"], false);
    let of = |user: &str| json!({"user": user, "resourceAttributes": list});
    let about = post(&admin, "", "SubjectAccessReview", of("vera")).await.expect(201);
    assert_eq!(about["status"]["allowed"], true);
    post(&vera, "", "SubjectAccessReview", of("admin")).await.rejected(403, "Forbidden");
    let there = "namespaces/default/";
    let about = post(&admin, there, "LocalSubjectAccessReview", of("joe")).await.expect(201);
    assert_eq!(about["status"]["allowed"], false);
    let why = post(&admin, "namespaces/kube-system/", "LocalSubjectAccessReview", of("joe")).await;
    assert!(why.rejected(422, "Invalid").contains("must match metadata.namespace"));
    let why = post(&admin, "", "SubjectAccessReview", json!({"user": "x"})).await;
    assert!(
        why.rejected(422, "Invalid").contains(
            "exactly one of nonResourceAttributes or resourceAttributes must be specified"
        )
    );
    h.stop().await;
}

#[tokio::test]
async fn a_signers_trust_bundle_requires_the_attest_verb() {
    let h = Harness::start().await;
    let admin = h.admin();
    let jane = h.user("jane", None);
    let bundles = "/apis/certificates.k8s.io/v1/clustertrustbundles";
    let certificate = h.server.ca_pem();
    let bundle = |name: &str, signer: &str, text: &str| {
        json!({"apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle",
            "metadata": {"name": name}, "spec": {"signerName": signer, "trustBundle": text}})
    };
    let writers = json!([{"apiGroups": ["certificates.k8s.io"],
        "resources": ["clustertrustbundles"], "verbs": ["create", "update", "patch"]}]);
    admin
        .post(&format!("{RBAC}/clusterroles"), &role("ClusterRole", "w", writers))
        .await
        .expect(201);
    let object = binding("ClusterRoleBinding", "w", ("ClusterRole", "w"), "jane");
    admin.post(&format!("{RBAC}/clusterrolebindings"), &object).await.expect(201);
    jane.post(bundles, &bundle("own", "", &certificate)).await.expect(201);
    let theirs = bundle("a.b:c:x", "a.b/c", &certificate);
    assert_eq!(
        jane.post(bundles, &theirs).await.rejected(403, "Forbidden"),
        r#"clustertrustbundles.certificates.k8s.io "a.b:c:x" is forbidden: user not permitted to attest for signerName "a.b/c""#
    );
    let attest = json!([{"apiGroups": ["certificates.k8s.io"], "resources": ["signers"],
        "resourceNames": ["a.b/*"], "verbs": ["attest"]}]);
    admin
        .post(&format!("{RBAC}/clusterroles"), &role("ClusterRole", "a", attest))
        .await
        .expect(201);
    let object = binding("ClusterRoleBinding", "a", ("ClusterRole", "a"), "jane");
    admin.post(&format!("{RBAC}/clusterrolebindings"), &object).await.expect(201);
    jane.post(bundles, &theirs).await.expect(201);
    let message = jane.post(bundles, &bundle("none", "", "x")).await.rejected(422, "Invalid");
    assert!(message.ends_with("at least one trust anchor must be provided"), "{message}");
}
