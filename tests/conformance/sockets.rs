//! Conformance tests for exec, logs and watches over WebSocket.

use crate::wire::pod;
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use http::{Request, header};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use kube::client::Body;
use serde_json::{Value, json};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::protocol::Role;

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-node] Pods should support remote command execution over websockets [NodeConformance] [Conformance]",
        |ctx| Box::pin(command(ctx)),
    ),
    Test::new(
        "[sig-node] Pods should support retrieving logs from the container over websockets [NodeConformance] [Conformance]",
        |ctx| Box::pin(log(ctx)),
    ),
];

type Socket = WebSocketStream<TokioIo<Upgraded>>;

async fn open(ctx: &TestContext<'_>, path: &str, protocol: &str) -> Result<Socket> {
    let request = Request::get(path)
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_VERSION, "13")
        .header(header::SEC_WEBSOCKET_KEY, generate_key())
        .header(header::SEC_WEBSOCKET_PROTOCOL, protocol)
        .body(Body::empty())?;
    let response = ctx.client.send(request).await?;
    ensure!(response.status() == 101, "{}", response.status());
    ensure!(response.headers()[header::SEC_WEBSOCKET_PROTOCOL] == protocol, "another protocol");
    let connection = TokioIo::new(hyper::upgrade::on(response).await?);
    Ok(WebSocketStream::from_raw_socket(connection, Role::Client, None).await)
}

/// Starts a pod that logs one line, and returns its path.
async fn start_pod(ctx: &TestContext<'_>) -> Result<String> {
    let path = ctx.path("v1", "pods");
    let mut pod = pod("speaker");
    let script = "echo container is alive; sleep 10000";
    pod["spec"]["containers"][0]["command"] = json!(["/bin/sh", "-c", script]);
    ctx.rest().create(&path, &pod).await?;
    let path = format!("{path}/speaker");
    ctx.rest().wait(&path, |pod| pod["status"]["phase"] == "Running").await?;
    Ok(path)
}

async fn command(ctx: &TestContext<'_>) -> Result<()> {
    let pod = start_pod(ctx).await?;
    let command = "command=echo&command=remote+execution+test";
    let query = format!("container=main&stdout=1&stderr=1&{command}");
    let mut socket = open(ctx, &format!("{pod}/exec?{query}"), "channel.k8s.io").await?;
    let mut output = String::new();
    while let Some(message) = socket.next().await {
        let bytes = match message? {
            Message::Close(_) => break,
            message => message.into_data(),
        };
        match bytes.split_first() {
            Some((1, text)) => output.push_str(std::str::from_utf8(text)?),
            Some((3, status)) if !status.is_empty() => {
                let status: Value = serde_json::from_slice(status).unwrap_or_default();
                ensure!(status["status"] != "Failure", "{status}");
            }
            _ => {}
        }
    }
    ensure!(output.contains("remote execution test"), "{output:?}");
    Ok(())
}

async fn log(ctx: &TestContext<'_>) -> Result<()> {
    let pod = start_pod(ctx).await?;
    let path = format!("{pod}/log?container=main&follow=1");
    let mut socket = open(ctx, &path, "binary.k8s.io").await?;
    let mut output = String::new();
    while !output.contains('\n') {
        let message = socket.next().await.context("the socket is closed")??;
        output.push_str(message.to_text()?);
    }
    ensure!(output == "container is alive\n", "{output:?}");
    watched(ctx).await
}

/// Watches over a WebSocket. Upstream does not test this, but browsers use it.
async fn watched(ctx: &TestContext<'_>) -> Result<()> {
    let path = format!("{}?watch=1", ctx.path("v1", "pods"));
    let mut socket = open(ctx, &path, "any.example.com").await?;
    let message = socket.next().await.context("the socket is closed")??;
    let event: Value = serde_json::from_str(message.to_text()?)?;
    ensure!(event["type"] == "ADDED", "{event}");
    ensure!(event["object"]["metadata"]["name"] == "speaker", "{event}");
    Ok(())
}
