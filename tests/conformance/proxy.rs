//! Conformance tests for the `proxy` subresource of pods and Services.

use crate::image;
use crate::pod_hooks::{create, until_endpoints};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use k8s_openapi::api::core::v1::{Pod, ReplicationController, Service};
use kube::api::{Api, ListParams};
use kube::client::Body;
use kube_runtime::conditions::is_pod_running;
use kube_runtime::wait::await_condition;
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-network] Proxy version v1 should proxy through a service and a pod [Conformance]",
        |ctx| Box::pin(through_a_service_and_a_pod(ctx)),
    ),
    Test::new(
        "[sig-network] Proxy version v1 A set of valid responses are returned for both pod and service ProxyWithPath [Conformance]",
        |ctx| Box::pin(all_methods_with_a_path(ctx)),
    ),
    Test::new(
        "[sig-network] Proxy version v1 A set of valid responses are returned for both pod and service Proxy [Conformance]",
        |ctx| Box::pin(all_methods(ctx)),
    ),
];

/// How often each path is requested. Upstream uses 20.
const ROUNDS: usize = 4;

/// Sends a request and returns the response's head and body.
async fn send(
    ctx: &TestContext<'_>,
    method: &str,
    path: &str,
) -> Result<(http::response::Parts, String)> {
    let request = Request::builder().method(method).uri(path).body(Body::empty())?;
    let (head, body) = ctx.client.send(request).await?.into_parts();
    let bytes = body.collect().await?.to_bytes();
    Ok((head, String::from_utf8_lossy(&bytes).into_owned()))
}

async fn through_a_service_and_a_pod(ctx: &TestContext<'_>) -> Result<()> {
    let (ns, client) = (ctx.namespace(), &ctx.client);
    let labels = json!({"proxy-service-target": "true"});
    let port = |name: &str, port: u16, target: Value| json!({"name": name, "port": port, "targetPort": target});
    let services: Api<Service> = Api::namespaced(client.clone(), ns);
    let ports = [
        port("portname1", 80, json!("dest1")),
        port("portname2", 81, json!(162)),
        port("tlsportname1", 443, json!("tlsdest1")),
        port("tlsportname2", 444, json!(462)),
    ];
    let service = json!({"metadata": {"generateName": "proxy-service-"},
        "spec": {"selector": labels, "ports": ports}});
    let name = create(&services, service).await?.metadata.name.context("a name")?;
    let controllers: Api<ReplicationController> = Api::namespaced(client.clone(), ns);
    create(&controllers, porter(&name, &labels)).await?;
    until_endpoints(client, ns, &name).await?;
    let pods: Api<Pod> = Api::namespaced(client.clone(), ns);
    let list = pods.list(&ListParams::default().labels("proxy-service-target=true")).await?;
    let pod = list.items[0].metadata.name.clone().context("a name")?;
    let wanted = expected_bodies(ns, &name, &pod);
    for _ in 0..ROUNDS {
        let requests = wanted.iter().map(|(path, wanted)| async move {
            let (head, text) = send(ctx, "GET", path).await?;
            ensure!(head.status == StatusCode::OK && text == *wanted, "{path}: {head:?} {text}");
            Ok::<_, anyhow::Error>(())
        });
        try_join_all(requests).await?;
    }
    Ok(())
}

/// A server with several ports, some of them with TLS.
fn porter(name: &str, labels: &Value) -> Value {
    let link = "<a href=\"/rewriteme\">test</a>";
    let env: Vec<Value> = [
        ("SERVE_PORT_80", link),
        ("SERVE_PORT_1080", link),
        ("SERVE_PORT_160", "foo"),
        ("SERVE_PORT_162", "bar"),
        ("SERVE_TLS_PORT_443", "<a href=\"/tlsrewriteme\">test</a>"),
        ("SERVE_TLS_PORT_460", "tls baz"),
        ("SERVE_TLS_PORT_462", "tls qux"),
    ]
    .map(|(name, value)| json!({"name": name, "value": value}))
    .into();
    // The pod proxy defaults to the first port.
    let ports: Vec<Value> =
        [("main", 80), ("dest1", 160), ("dest2", 162), ("tlsdest1", 460), ("tlsdest2", 462)]
            .map(|(name, port)| json!({"name": name, "containerPort": port}))
            .into();
    let container = json!({"name": "porter", "image": image::SERVER, "args": ["porter"],
        "env": env, "ports": ports,
        "readinessProbe": {"httpGet": {"port": 80}, "timeoutSeconds": 5, "periodSeconds": 1}});
    json!({"metadata": {"name": name}, "spec": {"replicas": 1,
        "selector": labels, "template": {
            "metadata": {"labels": labels},
            "spec": {"terminationGracePeriodSeconds": 0, "containers": [container]}}}})
}

/// The expected response body for each path.
fn expected_bodies(ns: &str, service: &str, pod: &str) -> Vec<(String, String)> {
    let proxy =
        |resource: &str, name: &str| format!("/api/v1/namespaces/{ns}/{resource}/{name}/proxy");
    let mut wanted = Vec::new();
    for (scheme, port, text) in [
        ("", "portname1", "foo"),
        ("http:", "portname1", "foo"),
        ("", "portname2", "bar"),
        ("http:", "portname2", "bar"),
        ("https:", "tlsportname1", "tls baz"),
        ("https:", "tlsportname2", "tls qux"),
    ] {
        let path = proxy("services", &format!("{scheme}{service}:{port}"));
        wanted.push((format!("{path}/"), text.to_owned()));
    }
    for (scheme, port, text) in [
        ("", "", "<a href=\"P/rewriteme\">test</a>"),
        ("", ":1080", "<a href=\"P/rewriteme\">test</a>"),
        ("http:", ":1080", "<a href=\"P/rewriteme\">test</a>"),
        ("", ":160", "foo"),
        ("http:", ":160", "foo"),
        ("", ":162", "bar"),
        ("http:", ":162", "bar"),
        ("https:", ":443", "<a href=\"P/tlsrewriteme\">test</a>"),
        ("https:", ":460", "tls baz"),
        ("https:", ":462", "tls qux"),
    ] {
        let path = proxy("pods", &format!("{scheme}{pod}{port}"));
        wanted.push((format!("{path}/"), text.replace('P', &path)));
    }
    wanted
}

/// Creates a pod that echoes the request method, and a Service for it. Returns their proxy paths.
async fn echoing(ctx: &TestContext<'_>) -> Result<[String; 2]> {
    let (ns, client) = (ctx.namespace(), &ctx.client);
    let pods: Api<Pod> = Api::namespaced(client.clone(), ns);
    let container = json!({"name": "agnhost", "image": image::SERVER,
        "args": ["porter", "--json-response"],
        "env": [{"name": "SERVE_PORT_80", "value": "foo"}]});
    let pod = json!({"metadata": {"name": "agnhost", "labels": {"test": "response"}},
        "spec": {"containers": [container], "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 0}});
    create(&pods, pod).await?;
    await_condition(pods, "agnhost", is_pod_running()).await?;
    let services: Api<Service> = Api::namespaced(client.clone(), ns);
    let service = json!({"metadata": {"name": "test-service", "labels": {"test": "response"}},
        "spec": {"selector": {"test": "response"},
            "ports": [{"port": 80, "targetPort": 80, "protocol": "TCP"}]}});
    create(&services, service).await?;
    until_endpoints(client, ns, "test-service").await?;
    Ok(["pods/agnhost", "services/test-service"]
        .map(|name| format!("/api/v1/namespaces/{ns}/{name}/proxy")))
}

/// Retries until the server responds, as upstream does, because a running pod may not be listening yet.
async fn until_served(ctx: &TestContext<'_>, method: &str, path: &str) -> Result<()> {
    loop {
        let (head, text) = send(ctx, method, path).await?;
        if head.status == StatusCode::SERVICE_UNAVAILABLE {
            crate::pod_hooks::pause().await;
            continue;
        }
        ensure!(head.status == StatusCode::OK, "{method} {path}: {head:?} {text}");
        if method != "HEAD" {
            let echo: Value = serde_json::from_str(&text)?;
            ensure!(echo == json!({"Method": method, "Body": "foo"}), "{method} {path}: {text}");
        }
        return Ok(());
    }
}

async fn all_methods_with_a_path(ctx: &TestContext<'_>) -> Result<()> {
    for proxy in echoing(ctx).await? {
        for method in ["DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT"] {
            until_served(ctx, method, &format!("{proxy}/some/path/with/{method}")).await?;
        }
    }
    Ok(())
}

async fn all_methods(ctx: &TestContext<'_>) -> Result<()> {
    for proxy in echoing(ctx).await? {
        for method in ["DELETE", "OPTIONS", "PATCH", "POST", "PUT"] {
            until_served(ctx, method, &format!("{proxy}?method={method}")).await?;
        }
        for method in ["GET", "HEAD"] {
            let (head, _) = send(ctx, method, &format!("{proxy}?method={method}")).await?;
            ensure!(head.status == StatusCode::MOVED_PERMANENTLY, "{method}: {head:?}");
            let target = head.headers["location"].to_str()?;
            ensure!(target == format!("{proxy}/?method={method}"), "{target}");
        }
    }
    Ok(())
}
