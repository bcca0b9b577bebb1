//! Authorization for joining the control plane, removing members and downloading snapshots.

use crate::common::{self, Client, Harness};
use http::Method;
use rkube_apiserver::membership::requests::{ClusterSettings, MemberRequest, PATH};
use serde_json::{Value, json};

async fn token(h: &Harness, request: &Value) -> String {
    let created = h.admin().post("/rkube/v1/tokens", request).await.expect(201);
    let text = created["token"].as_str().unwrap().to_owned();
    text.split_once(':').unwrap().0.to_owned()
}

fn request(h: &Harness) -> MemberRequest {
    MemberRequest {
        lacks_audit: true,
        name: "m2".into(),
        peer_address: "192.0.2.2:2380".into(),
        api_url: "https://192.0.2.2:6443".into(),
        version: env!("CARGO_PKG_VERSION").into(),
        level: 0,
        settings: ClusterSettings::of(h.server.config()),
    }
}

async fn join(client: &Client, token: &str, request: &MemberRequest) -> common::ApiResponse {
    let bearer = format!("Bearer {token}");
    let body = serde_json::to_string(request).unwrap();
    client.send(Method::POST, PATH, &[("authorization", &bearer)], body).await
}

#[tokio::test]
async fn joining_requires_a_member_token() {
    let h = Harness::start().await;
    let anonymous = h.anonymous();
    let good = request(&h);
    for wrong in ["", "a.b", "abcdef.0123"] {
        join(&anonymous, wrong, &good).await.rejected(401, "Unauthorized");
    }
    let node = token(&h, &json!({"role": "node"})).await;
    let message = join(&anonymous, &node, &good).await.rejected(403, "Forbidden");
    assert!(message.contains("for nodes only"), "{message}");
    let own = h.server.create_token(std::time::Duration::from_secs(60)).await.unwrap();
    join(&anonymous, own.split(':').next().unwrap(), &good).await.rejected(403, "Forbidden");

    let any = token(&h, &json!({})).await;
    let mut other = good.clone();
    other.settings.service_cidr = "10.9.0.0/16".into();
    let message = join(&anonymous, &any, &other).await.rejected(400, "BadRequest");
    assert!(message.contains("10.9.0.0/16") && message.contains("10.43.0.0/16"), "{message}");
    let old = MemberRequest { version: "0.2.0+4c84ab520000".into(), ..good.clone() };
    let message = join(&anonymous, &any, &old).await.rejected(400, "BadRequest");
    assert!(message.starts_with("rkube 0.2.0+4c84ab520000 is too old"), "{message}");
    // This server has no peer port, so no member could reach it.
    let message = join(&anonymous, &any, &good).await.rejected(503, "ServiceUnavailable");
    assert!(message.contains("peer port"), "{message}");
    anonymous.get(PATH).await.rejected(405, "MethodNotAllowed");
    let bearer = format!("Bearer {any}");
    let headers = [("authorization", bearer.as_str())];
    anonymous.send(Method::POST, PATH, &headers, "{").await.rejected(400, "BadRequest");
    h.admin().post("/rkube/v1/tokens", &json!({"role": "king"})).await.rejected(400, "BadRequest");
    h.stop().await;
}

#[tokio::test]
async fn member_removal_and_snapshots_require_an_administrator() {
    let h = Harness::start().await;
    let path = format!("{PATH}/m2");
    for non_admin in [h.node("n1"), h.user("jane", None)] {
        non_admin.delete(&path).await.rejected(403, "Forbidden");
        non_admin.get("/rkube/v1/snapshot").await.rejected(403, "Forbidden");
    }
    h.anonymous().delete(&path).await.rejected(401, "Unauthorized");
    h.anonymous().get("/rkube/v1/snapshot").await.rejected(401, "Unauthorized");
    let message = h.admin().delete(&path).await.rejected(404, "NotFound");
    assert!(message.contains("\"m2\""), "{message}");
    let own = format!("{PATH}/{:x}?force=true", h.server.store().identity().member_id);
    let message = h.admin().delete(&own).await.rejected(409, "Conflict");
    assert!(message.contains("last voting member"), "{message}");
    h.stop().await;
}

#[tokio::test]
async fn a_removed_member_does_not_start_again() {
    let h = Harness::start().await;
    let config = h.server.config().clone();
    let identity = h.server.store().identity();
    let _dir = h.stop().await;
    let store_dir = config.store_dir();
    rkube_apiserver::pki::member_file::MemberFile::mark_removed(&store_dir, identity).unwrap();
    let error = rkube_apiserver::ApiServer::start(config).await.err().unwrap().to_string();
    assert!(error.contains("was removed from its cluster") && error.contains("--join"), "{error}");
}
