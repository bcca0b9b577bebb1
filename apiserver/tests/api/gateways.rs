//! The Gateway API: CRDs that are installed after startup, and the Secrets that nodes may read.

use crate::common::{Client, Harness, node};
use rkube_api::gateway::{GROUP, Kind};
use rkube_api::object::list;
use rkube_testing::gateway as kinds;
use serde_json::{Value, json};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const CLASSES: &str = "/apis/gateway.networking.k8s.io/v1/gatewayclasses";
const GATEWAYS: &str = "/apis/gateway.networking.k8s.io/v1/namespaces/default/gateways";
const GRANTS: &str =
    "/apis/gateway.networking.k8s.io/v1beta1/namespaces/kube-system/referencegrants";

fn holds(object: &Value, kind: &str) -> bool {
    list(&object["status"]["conditions"]).iter().any(|c| c["type"] == kind && c["status"] == "True")
}

/// Creates the CRDs, and waits for them and for rkube's GatewayClass.
async fn install(admin: &Client, kinds: &[Kind]) {
    for kind in kinds {
        admin.post(DEFINITIONS, &kinds::definition(*kind)).await.expect(201);
    }
    admin.until(DEFINITIONS, |all| all.iter().all(|one| holds(one, "Established"))).await;
    admin.until(CLASSES, |all| all.iter().any(|class| holds(class, "Accepted"))).await;
}

/// A Gateway whose certificate is the Secret of the same name in `namespace`.
fn gateway(name: &str, class: &str, namespace: &str) -> Value {
    let listener = json!({"name": "l", "port": 443, "protocol": "HTTPS", "hostname": name,
        "tls": {"certificateRefs": [{"namespace": namespace, "name": name}]}});
    json!({"apiVersion": format!("{GROUP}/v1"), "kind": "Gateway", "metadata": {"name": name},
        "spec": {"gatewayClassName": class, "listeners": [listener]}})
}

#[tokio::test]
async fn the_controller_follows_crd_installation_and_removal() {
    let h = Harness::with_controllers(&["gateway"]).await;
    let admin = h.admin();
    for _ in 0..2 {
        install(&admin, &[Kind::GatewayClass]).await;
        install(&admin, &[Kind::Gateway]).await;
        admin.post(GATEWAYS, &gateway("web", "rkube", "default")).await.expect(201);
        admin.until(GATEWAYS, |all| holds(&all[0], "Accepted")).await;
        admin.delete(DEFINITIONS).await.expect(200);
        admin.until(DEFINITIONS, <[Value]>::is_empty).await;
    }
    h.stop().await;
}

#[tokio::test]
async fn node_reads_only_certificates_that_built_in_gateways_may_use() {
    let h = Harness::with_controllers(&["gateway"]).await;
    let admin = h.admin();
    let n1 = h.node("n1");
    admin.post("/api/v1/nodes", &node("n1")).await.expect(201);
    install(&admin, &Kind::ALL).await;
    for (name, class, namespace, code) in [
        ("own", "rkube", "default", 200),
        ("theirs", "other", "default", 403),
        ("far", "rkube", "kube-system", 403),
    ] {
        let secrets = format!("/api/v1/namespaces/{namespace}/secrets");
        admin.post(&secrets, &json!({"metadata": {"name": name}})).await.expect(201);
        n1.get(&format!("{secrets}/{name}")).await.expect(403);
        admin.post(GATEWAYS, &gateway(name, class, namespace)).await.expect(201);
        n1.get(&format!("{secrets}/{name}")).await.expect(code);
    }
    let grant = json!({"apiVersion": format!("{GROUP}/v1beta1"), "kind": "ReferenceGrant",
        "metadata": {"name": "g"}, "spec": {"to": [{"group": "", "kind": "Secret"}],
            "from": [{"group": GROUP, "kind": "Gateway", "namespace": "default"}]}});
    let far = "/api/v1/namespaces/kube-system/secrets/far";
    n1.post(GRANTS, &grant).await.expect(403);
    admin.post(GRANTS, &grant).await.expect(201);
    n1.get(far).await.expect(200);
    admin.delete(GRANTS).await.expect(200);
    n1.get(far).await.expect(403);
    n1.get(&format!("{DEFINITIONS}/{}", Kind::Gateway.definition())).await.expect(200);
    n1.get(DEFINITIONS).await.expect(403);
    h.stop().await;
}
