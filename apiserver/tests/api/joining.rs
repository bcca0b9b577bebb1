//! Node join tokens: a node gets a certificate only for its own name and addresses.

use crate::common::{ApiResponse, Harness};
use http::Method;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

/// Creates a token from the request body `wanted` and joins with it.
async fn join(h: &Harness, wanted: Value, name: &str, address: &str) -> ApiResponse {
    let created = h.admin().post("/rkube/v1/tokens", &wanted).await.expect(201);
    let bearer =
        format!("Bearer {}", created["token"].as_str().unwrap().split(':').next().unwrap());
    let key = rkube_apiserver::pki::private_key::generate().unwrap();
    let csr = rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
    let body = json!({"nodeName": name, "addresses": [address], "csr": csr}).to_string();
    let headers = [("authorization", bearer.as_str())];
    h.anonymous().send(Method::POST, "/rkube/v1/join", &headers, body).await
}

async fn renew(h: &Harness, name: &str, ago: i64) {
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let then = Timestamp::now() - SignedDuration::from_secs(ago);
    let then = then.strftime("%Y-%m-%dT%H:%M:%S.%6fZ").to_string();
    h.admin().delete(&format!("{leases}/{name}")).await;
    let lease = json!({"metadata": {"name": name}, "spec": {"renewTime": then}});
    h.admin().post(leases, &lease).await.expect(201);
}

#[tokio::test]
async fn a_node_cannot_claim_names_or_addresses_of_others() {
    let h = Harness::start().await;
    let node = || json!({"role": "node"});
    join(&h, node(), "n1", "192.0.2.11").await.expect(201);
    // No token allows the name or address of a Service.
    for wanted in [node(), json!({}), json!({"role": "node", "node": "kubernetes.default.svc"})] {
        join(&h, wanted, "kubernetes.default.svc", "192.0.2.11").await.rejected(403, "Forbidden");
    }
    join(&h, json!({}), "n1", "10.43.0.1").await.rejected(403, "Forbidden");
    // The harness' server is at 192.0.2.1.
    let message = join(&h, node(), "n1", "192.0.2.1").await.rejected(403, "Forbidden");
    assert!(message.contains("rkube token create --node n1"), "{message}");
    join(&h, json!({}), "n1", "192.0.2.1").await.expect(201);
    join(&h, json!({"role": "node", "node": "n1"}), "n1", "192.0.2.1").await.expect(201);

    let other = json!({"metadata": {"name": "n2"}, "status": {
        "addresses": [{"type": "InternalIP", "address": "192.0.2.12"}]}});
    h.admin().post("/api/v1/nodes", &other).await.expect(201);
    h.admin().put("/api/v1/nodes/n2/status", &other).await.expect(200);
    let message = join(&h, node(), "n1", "192.0.2.12").await.rejected(403, "Forbidden");
    assert!(message.contains("rkubectl delete node n2"), "{message}");
    h.stop().await;
}

#[tokio::test]
async fn a_node_name_is_free_once_its_lease_expires() {
    let h = Harness::start().await;
    let node = || json!({"role": "node"});
    renew(&h, "n1", 10).await;
    let message = join(&h, node(), "n1", "192.0.2.11").await.rejected(409, "Conflict");
    // The time that the test has taken so far is deducted from the 40 s that remain.
    let has_delay = (11..=41).any(|seconds| message.contains(&format!("retry in {seconds} s")));
    assert!(has_delay && message.contains("--node n1"), "{message}");
    let for_n1 = || json!({"role": "node", "node": "n1"});
    join(&h, for_n1(), "n1", "192.0.2.11").await.expect(201);
    let message = join(&h, for_n1(), "n2", "192.0.2.12").await.rejected(403, "Forbidden");
    assert!(message.contains("for the node \"n1\""), "{message}");
    renew(&h, "n1", 51).await;
    join(&h, node(), "n1", "192.0.2.11").await.expect(201);
    h.stop().await;
}

#[tokio::test]
async fn token_ttl_and_role_are_validated() {
    let h = Harness::start().await;
    let forever = json!({"role": "node", "ttlSeconds": 0});
    join(&h, forever, "n1", "192.0.2.11").await.expect(201);
    let admin = h.admin();
    for bad in [
        json!({"ttlSeconds": u64::MAX}),
        json!({"ttlSeconds": -1}),
        json!({"role": "any", "node": "n1"}),
    ] {
        admin.post("/rkube/v1/tokens", &bad).await.rejected(400, "BadRequest");
    }
    let bad = json!({"role": "node", "node": "*"});
    admin.post("/rkube/v1/tokens", &bad).await.rejected(422, "Invalid");
    let selected = "/api/v1/namespaces/kube-system/secrets?fieldSelector=\
                    type%3Dbootstrap.kubernetes.io/token";
    let list = admin.get(selected).await.expect(200);
    assert_eq!(list["items"].as_array().unwrap().len(), 1);
    h.stop().await;
}
