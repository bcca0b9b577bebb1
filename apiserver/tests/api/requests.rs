//! CertificateSigningRequests from creation to a usable certificate; also request timeouts and metrics.

use crate::common::{Client, Harness};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use rkube_apiserver::pki::Pair;
use serde_json::{Value, json};

const PATH: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";
const KUBELET_SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";

/// Generates a key and returns it with a CertificateSigningRequest for it.
fn new_csr(name: &str, signer: &str, user: &str, group: &str) -> (KeyPair, Value) {
    let key = rkube_apiserver::pki::private_key::generate().unwrap();
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, user);
    params.distinguished_name.push(DnType::OrganizationName, group);
    let pem = params.serialize_request(&key).unwrap().pem().unwrap();
    let object = json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": name},
        "spec": {"request": STANDARD.encode(pem), "signerName": signer,
            "usages": ["digital signature", "client auth"], "expirationSeconds": 3600,
            "username": "kubernetes-admin", "groups": ["system:masters"]},
    });
    (key, object)
}

/// Waits until a CertificateSigningRequest satisfies `holds`, and returns it.
async fn until(admin: &Client, name: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let path = format!("{PATH}?watch=1&resourceVersion=0&fieldSelector=metadata.name%3D{name}");
    let mut watch = admin.watch(&path, "application/json").await;
    loop {
        let object = watch.next().await.unwrap()["object"].clone();
        if holds(&object) {
            return object;
        }
    }
}

fn pair(csr: &Value, key: &KeyPair) -> Pair {
    let pem = STANDARD.decode(csr["status"]["certificate"].as_str().unwrap()).unwrap();
    Pair { certificate: String::from_utf8(pem).unwrap(), key: key.serialize_pem() }
}

fn approved(mut csr: Value) -> Value {
    csr["status"]["conditions"] = json!([{"type": "Approved", "status": "True", "reason": "x"}]);
    csr
}

#[tokio::test]
async fn certificate_of_an_approved_csr_authenticates_its_user() {
    let h = Harness::with_controllers(&["certificatesigningrequest"]).await;
    let admin = h.admin();
    let (key, object) = new_csr("jane", CLIENT_SIGNER, "jane", "team");
    let created = admin.post(PATH, &object).await.expect(201);
    assert_eq!(created["spec"]["username"], "kubernetes-admin");
    admin.put(&format!("{PATH}/jane/approval"), &approved(created)).await.expect(200);
    let csr = until(&admin, "jane", |csr| csr["status"]["certificate"].is_string()).await;
    let jane = h.client(Some(pair(&csr, &key)));
    let who = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let who =
        jane.post("/apis/authentication.k8s.io/v1/selfsubjectreviews", &who).await.expect(201);
    assert_eq!(
        who["status"]["userInfo"],
        json!({"username": "jane", "groups": ["team", "system:authenticated"]})
    );
    // The server records the admin's actual groups, not those in the request.
    assert_eq!(csr["spec"]["groups"], json!(["system:masters", "system:authenticated"]));
    let mut later = csr.clone();
    later["status"]["conditions"] = json!([]);
    later["metadata"].as_object_mut().unwrap().remove("resourceVersion");
    admin.put(&format!("{PATH}/jane/approval"), &later).await.rejected(422, "Invalid");
    h.stop().await;
}

#[tokio::test]
async fn certificates_require_authorized_approval_and_signing() {
    let h = Harness::with_controllers(&["certificatesigningrequest"]).await;
    let admin = h.admin();
    let (_, master) = new_csr("master", CLIENT_SIGNER, "jane", "system:masters");
    let why = admin.post(PATH, &master).await.rejected(403, "Forbidden");
    assert!(why.contains("signer with system:masters group is not allowed"), "{why}");
    // Permission to write requests does not allow approving or signing them.
    let group = "rbac.authorization.k8s.io";
    let rules = json!([{"apiGroups": ["certificates.k8s.io"], "verbs": ["*"],
        "resources": ["certificatesigningrequests", "certificatesigningrequests/approval", "certificatesigningrequests/status"]}]);
    let object = json!({"apiVersion": format!("{group}/v1"), "kind": "ClusterRole", "metadata": {"name": "asker"}, "rules": rules});
    admin.post(&format!("/apis/{group}/v1/clusterroles"), &object).await.expect(201);
    let object = json!({"apiVersion": format!("{group}/v1"), "kind": "ClusterRoleBinding", "metadata": {"name": "jane"},
        "roleRef": {"kind": "ClusterRole", "name": "asker", "apiGroup": group},
        "subjects": [{"kind": "User", "name": "jane", "apiGroup": group}]});
    admin.post(&format!("/apis/{group}/v1/clusterrolebindings"), &object).await.expect(201);
    let jane = h.user("jane", None);
    let (_, object) = new_csr("own", CLIENT_SIGNER, "boss", "team");
    let created = jane.post(PATH, &object).await.expect(201);
    assert_eq!(
        (&created["spec"]["username"], &created["spec"]["groups"]),
        (&json!("jane"), &json!(["system:authenticated"]))
    );
    let why = jane
        .put(&format!("{PATH}/own/approval"), &approved(created.clone()))
        .await
        .rejected(403, "Forbidden");
    assert!(why.ends_with(r#"user not permitted to approve requests with signerName "kubernetes.io/kube-apiserver-client""#), "{why}");
    let mut signed = created.clone();
    signed["status"] = json!({"certificate": "eA=="});
    let why = jane.put(&format!("{PATH}/own/status"), &signed).await.rejected(403, "Forbidden");
    assert!(why.contains("user not permitted to sign requests"), "{why}");
    // An approval that is written to the main resource is ignored.
    let same = jane.put(&format!("{PATH}/own"), &approved(created)).await.expect(200);
    assert!(same["status"]["conditions"].is_null(), "{same}");
    let (_, mut rubbish) = new_csr("rubbish", CLIENT_SIGNER, "x", "y");
    rubbish["spec"]["request"] = STANDARD.encode("rubbish").into();
    jane.post(PATH, &rubbish).await.rejected(422, "Invalid");
    h.stop().await;
}

#[tokio::test]
async fn node_certificate_renewals_are_auto_approved() {
    let h = Harness::with_controllers(&["certificatesigningrequest"]).await;
    let admin = h.admin();
    let node = h.node("n1");
    let (key, object) = new_csr("own", KUBELET_SIGNER, "system:node:n1", "system:nodes");
    node.post(PATH, &object).await.expect(201);
    let csr = until(&admin, "own", |csr| csr["status"]["certificate"].is_string()).await;
    assert_eq!(csr["status"]["conditions"][0]["reason"], "AutoApproved");
    let renewed = h.client(Some(pair(&csr, &key)));
    renewed.get("/api/v1/nodes/n1").await.rejected(404, "NotFound");
    // A request for another node's name is not approved.
    let (_, object) = new_csr("other", KUBELET_SIGNER, "system:node:n2", "system:nodes");
    node.post(PATH, &object).await.expect(201);
    // Requests are processed in name order in one pass, so once this one is signed, the other has been skipped.
    let (_, object) = new_csr("zlast", KUBELET_SIGNER, "system:node:n1", "system:nodes");
    node.post(PATH, &object).await.expect(201);
    until(&admin, "zlast", |csr| csr["status"]["certificate"].is_string()).await;
    let other = admin.get(&format!("{PATH}/other")).await.expect(200);
    assert!(other["status"]["conditions"].is_null(), "{other}");
    node.delete(&format!("{PATH}/other")).await.rejected(403, "Forbidden");
    h.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_timeout_parameter_must_be_a_duration() {
    let h = Harness::start().await;
    for (timeout, code) in [("32s", 200), ("0s", 200), ("", 200), ("soon", 400), ("5", 400)] {
        for path in ["/api/v1/secrets", "/version"] {
            h.admin().get(&format!("{path}?timeout={timeout}")).await.expect(code);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn request_metrics_have_a_scope_and_only_known_subresources() {
    let h = Harness::start().await;
    h.admin().get("/api/v1/namespaces/default/pods").await.expect(200);
    for subresource in ["status", "invented"] {
        h.admin()
            .get(&format!("/api/v1/namespaces/default/pods/p/{subresource}"))
            .await
            .expect(404);
    }
    let text = h.admin().get("/metrics").await.text();
    for labels in [
        r#"verb="LIST",group="",resource="pods",subresource="",scope="namespace""#,
        r#"verb="GET",group="",resource="pods",subresource="status",scope="resource""#,
    ] {
        let series = format!("apiserver_request_sli_duration_seconds_count{{{labels}}} 1\n");
        assert!(text.contains(&series), "{series} in {text}");
    }
    assert!(text.contains("kubernetes_build_info{git_version=") && !text.contains("invented"));
}

#[tokio::test(flavor = "multi_thread")]
async fn health_checks_are_exported_as_metrics() {
    let h = Harness::start().await;
    let text = h.admin().get("/metrics/slis").await.text();
    assert!(text.contains("kubernetes_healthcheck{name=\"store\",type=\"livez\"} 1\n"), "{text}");
}
