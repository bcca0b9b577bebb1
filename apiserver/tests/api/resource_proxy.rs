//! The `proxy` subresource of pods, Services and nodes: what reaches the backend, and what is returned.

use crate::common::kubelet::{kubelet, with_pod};
use crate::common::{Client, Harness, PODS, node, pod};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

const SERVICES: &str = "/api/v1/namespaces/default/services";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
/// A documentation address. It is not routable, so only the node's agent can reach the pod.
const POD_IP: &str = "192.0.2.77";

/// Starts a backend that describes each request as JSON. A few paths behave differently.
async fn backend(tls: bool) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let acceptor = tls.then(|| {
        let created = rcgen::generate_simple_self_signed(["backend".to_owned()]).unwrap();
        let key =
            PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(created.signing_key.serialize_der()));
        let provider = rkube_transport::crypto::provider();
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![created.cert.der().clone()], key)
            .unwrap();
        TlsAcceptor::from(Arc::new(config))
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                match acceptor {
                    Some(acceptor) => serve(acceptor.accept(stream).await.unwrap()).await,
                    None => serve(stream).await,
                }
            });
        }
    });
    port
}

async fn serve(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
    let http = hyper::server::conn::http1::Builder::new();
    let served = http.serve_connection(TokioIo::new(stream), service_fn(respond));
    let _ = served.with_upgrades().await;
}

async fn respond(mut request: Request<Incoming>) -> Result<Response<Full<Bytes>>, !> {
    let page = "<a href=\"/rewriteme\">test</a>";
    let response = Response::builder();
    let response = match request.uri().path() {
        "/page" => response.header("content-type", "text/html").body(Full::from(page)),
        "/moved" => response
            .status(302)
            .header("location", "/else/?a=b")
            .header("access-control-allow-origin", "*")
            .body(Full::default()),
        "/echo" if request.headers().contains_key("upgrade") => {
            let upgraded = hyper::upgrade::on(&mut request);
            tokio::spawn(async move {
                let (mut reader, mut writer) =
                    tokio::io::split(TokioIo::new(upgraded.await.unwrap()));
                tokio::io::copy(&mut reader, &mut writer).await.unwrap();
                writer.shutdown().await.unwrap();
            });
            let response = response.status(101).header("upgrade", "websocket");
            response.header("connection", "Upgrade").body(Full::default())
        }
        "/refused" => response.status(403).body(Full::from("not here")),
        _ => {
            let headers: serde_json::Map<String, Value> = request
                .headers()
                .iter()
                .map(|(name, value)| (name.to_string(), value.to_str().unwrap().into()))
                .collect();
            let method = request.method().to_string();
            let uri = request.uri().to_string();
            let length = request.collect().await.unwrap().to_bytes().len();
            let echo = json!({"method": method, "uri": uri, "headers": headers, "length": length});
            let response = response.header("content-type", "application/json");
            response.body(Full::from(echo.to_string()))
        }
    };
    Ok(response.unwrap())
}

/// A cluster with a pod `p` that has a valid IP and is reachable through its node's agent.
async fn cluster() -> Harness {
    let h = Harness::start().await;
    let agent = kubelet(&h, "n1").await;
    with_pod(&h, agent).await;
    let ip = json!({"status": {"podIP": POD_IP, "podIPs": [{"ip": POD_IP}]}});
    let merge = "application/merge-patch+json";
    h.admin().patch(&format!("{PODS}/p/status"), merge, &ip).await.expect(200);
    h
}

/// Creates a Service and an EndpointSlice for the pod's port. `target` is the endpoint's `targetRef`.
async fn service(admin: &Client, name: &str, port: u16, target: Value) {
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"ports": [{"name": "main", "port": 80}, {"name": "other", "port": 81}]}});
    admin.post(SERVICES, &service).await.expect(201);
    let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
        "addressType": "IPv4", "ports": [{"name": "main", "port": port}],
        "endpoints": [{"addresses": [POD_IP], "conditions": {"ready": true},
            "nodeName": "n1", "targetRef": target}]});
    admin.post(SLICES, &slice).await.expect(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_reaches_the_pod_without_credentials() {
    let h = cluster().await;
    let port = backend(false).await;
    let admin = h.admin();
    let proxy = format!("{PODS}/p:{port}/proxy");
    let headers = [
        ("user-agent", "curl/8"),
        ("authorization", "Basic secret"),
        ("x-remote-user", "forged"),
        ("connection", "x-mine"),
        ("x-mine", "1"),
        ("cookie", "a=b"),
        ("x-forwarded-for", "10.9.8.7"),
    ];
    let path = format!("{proxy}/a%2Fb//c/?x=1&y=%20");
    let response = admin.send(Method::PUT, &path, &headers, "body").await;
    assert!(!response.text().contains('\n'), "a backend's response is not pretty-printed");
    let echo = response.expect(200);
    assert_eq!((&echo["method"], &echo["uri"]), (&json!("PUT"), &json!("/a%2Fb/c/?x=1&y=%20")));
    assert_eq!(echo["length"], 4);
    let got = &echo["headers"];
    assert_eq!((&got["host"], &got["cookie"]), (&json!("localhost"), &json!("a=b")));
    assert_eq!(got["x-forwarded-for"], "10.9.8.7, 127.0.0.1");
    assert_eq!(got["x-forwarded-uri"], format!("{proxy}/a%2Fb//c/"));
    for name in ["authorization", "x-remote-user", "x-mine"] {
        assert!(got[name].is_null(), "{name} in {got}");
    }
    for method in [Method::GET, Method::DELETE, Method::OPTIONS, Method::PATCH, Method::POST] {
        let echo = admin.send(method.clone(), &format!("{proxy}/"), &[], "").await.expect(200);
        assert_eq!((&echo["method"], &echo["uri"]), (&json!(method.as_str()), &json!("/")));
    }
    let head = admin.send(Method::HEAD, &format!("{proxy}/"), &[], "").await;
    assert_eq!((head.status, head.bytes.len()), (StatusCode::OK, 0));
    let trace = admin.send(Method::TRACE, &format!("{proxy}/"), &[], "").await;
    assert_eq!(trace.status, StatusCode::METHOD_NOT_ALLOWED);
    // Bodies of any size are streamed through.
    let large = vec![b'x'; 8 * 1024 * 1024];
    let echo = admin.send(Method::POST, &format!("{proxy}/"), &[], large).await.expect(200);
    assert_eq!(echo["length"], 8 * 1024 * 1024);
    h.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redirects_and_links_are_rewritten() {
    let h = cluster().await;
    let port = backend(false).await;
    let admin = h.admin();
    let proxy = format!("{PODS}/http:p:{port}/proxy");
    let root = admin.get(&format!("{proxy}?a=b")).await;
    assert_eq!(root.status, StatusCode::MOVED_PERMANENTLY);
    assert_eq!(root.headers["location"], format!("{proxy}/?a=b"));
    let echo = admin.send(Method::POST, &format!("{proxy}?a=b"), &[], "").await.expect(200);
    assert_eq!(echo["uri"], "/?a=b");
    let moved = admin.get(&format!("{proxy}/moved")).await;
    assert_eq!(moved.status, StatusCode::FOUND);
    assert_eq!(moved.headers["location"], format!("{proxy}/else/?a=b"));
    assert!(!moved.headers.contains_key("access-control-allow-origin"));
    let page = admin.get(&format!("{proxy}/page")).await;
    assert_eq!(page.text(), format!("<a href=\"{proxy}/rewriteme\">test</a>"));
    h.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn services_are_proxied_to_their_pods() {
    let h = cluster().await;
    let port = backend(false).await;
    let tls = backend(true).await;
    let admin = h.admin();
    let target = json!({"kind": "Pod", "namespace": "default", "name": "p"});
    service(&admin, "web", port, target.clone()).await;
    service(&admin, "tls", tls, target).await;
    for name in ["web:main", "web:80", "http:web:main", "https:tls:main", "https:tls:80"] {
        let echo = admin.get(&format!("{SERVICES}/{name}/proxy/x")).await.expect(200);
        assert_eq!(echo["uri"], "/x", "{name}");
    }
    // The same address, but with a `targetRef` to a pod that does not own it.
    service(&admin, "stray", port, json!({"kind": "Pod", "namespace": "other", "name": "p"})).await;
    service(&admin, "gone", port, json!({"kind": "Pod", "namespace": "default", "name": "q"}))
        .await;
    let unavailable = |name: &str| {
        let name = name.split(':').next().unwrap().to_owned();
        format!("no endpoints available for service {name:?}")
    };
    for name in ["web", "web:other", "web:none", "stray:80", "gone:80"] {
        let response = admin.get(&format!("{SERVICES}/{name}/proxy/")).await;
        assert_eq!(response.rejected(503, "ServiceUnavailable"), unavailable(name));
    }
    let response = admin.get(&format!("{SERVICES}/web:82/proxy/")).await;
    let message = response.rejected(503, "ServiceUnavailable");
    assert_eq!(message, "no service port 82 found for service \"web\"");
    admin.get(&format!("{SERVICES}/none/proxy/")).await.rejected(404, "NotFound");
    let response = admin.get(&format!("{SERVICES}/ftp:web:80/proxy/")).await;
    assert_eq!(response.rejected(400, "BadRequest"), "invalid service request \"ftp:web:80\"");
    h.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn loopback_and_link_local_addresses_are_rejected() {
    let h = cluster().await;
    let port = backend(false).await;
    let admin = h.admin();
    let merge = "application/merge-patch+json";
    for ip in ["127.0.0.1", "169.254.169.254", "::1"] {
        let status = json!({"status": {"podIP": ip, "podIPs": [{"ip": ip}]}});
        admin.patch(&format!("{PODS}/p/status"), merge, &status).await.expect(200);
        let response = admin.get(&format!("{PODS}/p:{port}/proxy/")).await;
        assert_eq!(response.rejected(400, "BadRequest"), "address not allowed", "{ip}");
    }
    admin.post(PODS, &pod("new")).await.expect(201);
    let response = admin.get(&format!("{PODS}/new/proxy/")).await;
    assert_eq!(response.rejected(400, "BadRequest"), "address not allowed");
    admin.get(&format!("{PODS}/none/proxy/")).await.rejected(404, "NotFound");
    admin.get(&format!("{PODS}/p:name/proxy/")).await.rejected(400, "BadRequest");
    let response = admin.get(&format!("/api/v1/nodes/n1:{port}/proxy/")).await;
    assert_eq!(response.rejected(400, "BadRequest"), "address not allowed");
    // Nothing listens on this port.
    let free = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port();
    let status = json!({"status": {"podIP": POD_IP, "podIPs": [{"ip": POD_IP}]}});
    admin.patch(&format!("{PODS}/p/status"), merge, &status).await.expect(200);
    // The fake agent has no error handling and just closes the connection.
    let response = admin.get(&format!("{PODS}/p:{free}/proxy/")).await;
    let message = response.rejected(503, "ServiceUnavailable");
    assert!(message.starts_with("error trying to reach service: "), "{message}");
    h.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_upgrades_are_proxied() {
    let h = cluster().await;
    let port = backend(false).await;
    let admin = h.admin();
    let proxy = format!("{PODS}/p:{port}/proxy");
    let upgrade = [("connection", "keep-alive, Upgrade"), ("upgrade", "websocket")];
    let path = format!("{proxy}/echo");
    let mut response = admin.try_send(Method::GET, &path, &upgrade, "").await.unwrap();
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    let mut stream = TokioIo::new(hyper::upgrade::on(&mut response).await.unwrap());
    stream.write_all(b"hello").await.unwrap();
    let mut echoed = [0; 5];
    stream.read_exact(&mut echoed).await.unwrap();
    assert_eq!(&echoed, b"hello");
    drop(stream);
    let rejected = admin.send(Method::GET, &format!("{proxy}/refused"), &upgrade, "").await;
    assert_eq!((rejected.status, rejected.text()), (StatusCode::FORBIDDEN, "not here".into()));
    let reply = admin.send(Method::GET, &format!("{proxy}/x"), &upgrade, "").await;
    let status = reply.expect(500);
    assert_eq!(status["message"], "invalid upgrade response: status code 200");
    h.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_proxy_reaches_the_nodes_agent() {
    let h = cluster().await;
    let admin = h.admin();
    let at = |tail: &str| format!("/api/v1/nodes/n1/proxy{tail}");
    let echo = admin.get(&at("/stats/summary?only_cpu=true")).await;
    assert_eq!(echo.text(), "GET /stats/summary?only_cpu=true");
    let echo = admin.send(Method::POST, &at("/run/a/b"), &[], "x").await;
    assert_eq!(echo.text(), "POST /run/a/b");
    let node = admin.get("/api/v1/nodes/n1").await.expect(200);
    let port = &node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"];
    let echo = admin.get(&format!("/api/v1/nodes/https:n1:{port}/proxy/pods")).await;
    assert_eq!(echo.text(), "GET /pods");
    // A read-only user cannot run commands through an upgrade.
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
        "metadata": {"name": "reader"},
        "rules": [{"apiGroups": [""], "resources": ["nodes/proxy"], "verbs": ["get"]}]});
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    admin.post(&format!("{rbac}/clusterroles"), &role).await.expect(201);
    let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "ClusterRoleBinding", "metadata": {"name": "reader"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole",
            "name": "reader"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "jane"}]});
    admin.post(&format!("{rbac}/clusterrolebindings"), &binding).await.expect(201);
    let jane = h.user("jane", None);
    assert_eq!(jane.get(&at("/pods")).await.text(), "GET /pods");
    let upgrade = [("connection", "Upgrade"), ("upgrade", "websocket")];
    let response = jane.send(Method::GET, &at("/exec/default/p/c?command=id"), &upgrade, "").await;
    response.rejected(403, "Forbidden");
    jane.post(&at("/pods"), &json!({})).await.rejected(403, "Forbidden");
    h.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_agent_returns_503() {
    let h = Harness::start().await;
    let admin = h.admin();
    let free = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port();
    let mut unreachable = node("n1");
    unreachable["status"]["daemonEndpoints"] = json!({"kubeletEndpoint": {"Port": free}});
    admin.post("/api/v1/nodes", &unreachable).await.expect(201);
    let response = admin.get("/api/v1/nodes/n1/proxy/pods").await;
    let message = response.rejected(503, "ServiceUnavailable");
    assert!(message.starts_with("error trying to reach service: "), "{message}");
    // A node that claims the API server's port is not proxied to.
    let mut claims = node("n2");
    claims["status"]["daemonEndpoints"] = json!({"kubeletEndpoint": {"Port": h.address.port()}});
    admin.post("/api/v1/nodes", &claims).await.expect(201);
    let response = admin.get("/api/v1/nodes/n2/proxy/api").await;
    response.rejected(503, "ServiceUnavailable");
    h.stop().await;
}
