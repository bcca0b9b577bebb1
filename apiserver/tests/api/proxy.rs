//! Log requests and upgraded connections are proxied to the kubelet of the pod's node, and only to it.

use crate::common::hooks::{HookServer, denied};
use crate::common::kubelet::{kubelet, with_pod};
use crate::common::{self, Harness, PODS, pod};
use http::{Method, StatusCode};
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[tokio::test]
async fn logs_are_proxied() {
    let h = Harness::start().await;
    let port = kubelet(&h, "n1").await;
    with_pod(&h, port).await;
    let admin = h.admin();
    let logs = admin.get(&format!("{PODS}/p/log?tailLines=5&follow=true&junk=1")).await;
    assert_eq!(logs.text(), "GET /containerLogs/default/p/c?follow=true&tailLines=5");
    admin.get(&format!("{PODS}/p/log?container=x")).await.rejected(400, "BadRequest");
    admin.get(&format!("{PODS}/none/log")).await.rejected(404, "NotFound");
    admin.post(PODS, &pod("unbound")).await.expect(201);
    let none = admin.get(&format!("{PODS}/unbound/log")).await;
    assert_eq!((none.status.as_u16(), none.text()), (200, String::new()));
    let exec = format!("{PODS}/unbound/exec?command=id");
    let message = admin.post(&exec, &json!({})).await.rejected(400, "BadRequest");
    assert!(message.contains("does not have a host assigned"), "{message}");
    h.stop().await;
}

#[tokio::test]
async fn node_proxy_keeps_escapes_and_rejects_traversal() {
    let h = Harness::start().await;
    let port = kubelet(&h, "n1").await;
    with_pod(&h, port).await;
    let root = "/api/v1/nodes/n1/proxy";
    let response = h.admin().get(&format!("{root}/pods%3Fa=b/x%20y%23z?c=d%20e")).await;
    assert_eq!(response.text(), "GET /pods%3Fa=b/x%20y%23z?c=d%20e");
    for path in ["/../exec", "/%2e%2e/exec", "/exec%2F..%2Fpods", "/exec%2F%2e%2e/pods"] {
        h.admin().get(&format!("{root}{path}")).await.rejected(400, "BadRequest");
    }
    // An encoded slash reaches the node as it was sent, as part of a segment.
    let response = h.admin().get(&format!("{root}/exec%2Fdefault/p/c")).await;
    assert_eq!(response.text(), "GET /exec%2Fdefault/p/c");
    h.stop().await;
}

#[tokio::test]
async fn upgraded_connections_are_proxied_unchanged() {
    let h = Harness::start().await;
    let port = kubelet(&h, "n1").await;
    with_pod(&h, port).await;
    let upgrade = [("connection", "Upgrade"), ("upgrade", "SPDY/3.1")];
    let path = format!("{PODS}/p/exec?command=ls&command=-l%20x&stdin=true&stdout=true&tty=false");
    let mut response = h.admin().try_send(Method::POST, &path, &upgrade, "").await.unwrap();
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    assert_eq!(response.headers()["upgrade"], "SPDY/3.1");
    let mut stream = TokioIo::new(hyper::upgrade::on(&mut response).await.unwrap());
    let expected = "POST /exec/default/p/c?input=1&output=1&command=ls&command=-l%20x";
    let mut head = vec![0; expected.len()];
    stream.read_exact(&mut head).await.unwrap();
    assert_eq!(String::from_utf8(head).unwrap(), expected);
    let bytes: Vec<u8> = (0..200_000u32).map(|i| (i % 251) as u8).collect();
    let (mut reader, mut writer) = tokio::io::split(stream);
    let sent = bytes.clone();
    let writing = tokio::spawn(async move {
        writer.write_all(&sent).await.unwrap();
        writer.shutdown().await.unwrap();
    });
    let mut echoed = Vec::new();
    reader.read_to_end(&mut echoed).await.unwrap();
    writing.await.unwrap();
    assert_eq!(echoed, bytes);
    h.stop().await;
}

#[tokio::test]
async fn a_rejected_upgrade_is_returned_unchanged() {
    let h = Harness::start().await;
    let port = kubelet(&h, "n1").await;
    with_pod(&h, port).await;
    let upgrade = [("connection", "Upgrade"), ("upgrade", "websocket")];
    let response =
        h.admin().try_send(Method::GET, &format!("{PODS}/p/attach"), &upgrade, "").await.unwrap();
    assert_eq!(response.status(), StatusCode::FORBIDDEN);
    let body = response.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(body, "GET /attach/default/p/c");
    h.stop().await;
}

#[tokio::test]
async fn a_kubelet_with_another_nodes_certificate_is_rejected() {
    let h = Harness::start().await;
    let port = kubelet(&h, "other").await;
    with_pod(&h, port).await;
    let message = h.admin().get(&format!("{PODS}/p/log")).await.rejected(500, "InternalError");
    assert!(message.contains("error dialing backend"), "{message}");
    h.stop().await;
}

#[tokio::test]
async fn proxying_fails_if_a_node_claims_the_api_server_address() {
    let h = Harness::start().await;
    with_pod(&h, h.address.port()).await;
    let message = h.admin().get(&format!("{PODS}/p/log")).await.rejected(500, "InternalError");
    assert!(message.contains("error dialing backend"), "{message}");
    h.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_in_a_pod_is_reached_through_its_node() {
    let h = Harness::start().await;
    let port = kubelet(&h, "n1").await;
    with_pod(&h, port).await;
    let admin = h.admin();
    let hook =
        HookServer::start(|review| denied(&review, json!({"message": "from the pod"}))).await;
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "hook"},
        "spec": {"ports": [{"port": 443}]}});
    admin.post("/api/v1/namespaces/default/services", &service).await.expect(201);
    // Documentation addresses are not routable, so only the agent can reach the pod.
    let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": "hook", "labels": {"kubernetes.io/service-name": "hook"}},
        "addressType": "IPv4", "ports": [{"name": "", "port": hook.port()}],
        "endpoints": [{"addresses": ["192.0.2.77"], "conditions": {"ready": true},
            "nodeName": "n1", "targetRef": {"kind": "Pod", "namespace": "default", "name": "p"}}]});
    admin
        .post("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", &slice)
        .await
        .expect(201);
    let config = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "pod"}, "webhooks": [{
            "name": "pod.rkube.test", "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "clientConfig": {"caBundle": hook.ca_bundle(),
                "service": {"namespace": "default", "name": "hook"}},
            "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"],
                "resources": ["configmaps"]}]}]});
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    admin.post(path, &config).await.expect(201);
    let response = admin.post(common::MAPS, &common::config_map("m")).await.expect(400);
    assert_eq!(
        response["message"],
        "admission webhook \"pod.rkube.test\" denied the request: from the pod"
    );
}
