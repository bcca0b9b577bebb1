//! Connects a process in a container to the local streams.

use crate::client::{Http, query};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::platform::{self, RawTerminal};
use crate::resource::Info;
use futures::StreamExt;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use rkube_api::object::{list, text};
use rkube_streaming::CHUNK_BYTES;
use rkube_streaming::spdy::{self, StreamOptions};
use serde_json::Value;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;

pub use rkube_streaming::spdy::Process;

/// The container and the streams to connect.
#[derive(Clone, Debug, Default)]
pub struct Streams {
    pub container: String,
    /// Forward the local stdin.
    pub stdin: bool,
    /// Use a terminal on both sides.
    pub tty: bool,
    /// Suppress rkubectl's own messages.
    pub quiet: bool,
}

/// Returns kube's Pod API for the pod's namespace.
pub async fn api(ctx: &Context, pod: &Info) -> Result<Api<Pod>> {
    let client = ctx.http().await?.kube();
    Ok(Api::namespaced(client, pod.namespace.as_deref().unwrap_or("default")))
}

/// Runs a command in a container, or attaches to the running process if `command` is `None`.
pub async fn start(
    ctx: &Context,
    pod: &Info,
    command: Option<&[String]>,
    streams: &Streams,
) -> Result<Process> {
    open(ctx.http().await?, &pod.path(), command, streams).await
}

/// Like [`start`], for the pod at an API path.
pub async fn open(
    http: &Http,
    pod_path: &str,
    command: Option<&[String]>,
    streams: &Streams,
) -> Result<Process> {
    let sub = if command.is_some() { "exec" } else { "attach" };
    connect(http, &format!("{pod_path}/{sub}"), command, streams).await
}

/// Like [`open`], for the path of the request, which may have a query.
pub async fn connect(
    http: &Http,
    path: &str,
    command: Option<&[String]>,
    streams: &Streams,
) -> Result<Process> {
    let mut pairs: Vec<(&str, String)> =
        command.into_iter().flatten().map(|c| ("command", c.clone())).collect();
    pairs.push(("container", streams.container.clone()));
    for (name, on) in [
        ("stdin", streams.stdin),
        ("stdout", true),
        // A terminal has no separate stderr.
        ("stderr", !streams.tty),
        ("tty", streams.tty),
    ] {
        if on {
            pairs.push((name, "true".into()));
        }
    }
    let path =
        format!("{path}{}{}", if path.contains('?') { '&' } else { '?' }, &query(&pairs)[1..]);
    let connection = http.upgrade(&path, spdy::UPGRADE, spdy::PROTOCOL).await?;
    let Streams { stdin, tty, .. } = *streams;
    Ok(spdy::open(connection, StreamOptions { stdin, stdout: true, stderr: !tty, tty }))
}

/// Copies the streams until the process exits. The error carries the exit code.
pub async fn join(ctx: &Context, mut process: Process, streams: &Streams) -> Result<()> {
    let raw = if streams.tty && streams.stdin { RawTerminal::enter() } else { None };
    let mut helpers = tokio::task::JoinSet::new();
    if let Some(sizes) = process.sizes.take() {
        helpers.spawn(follow_size(sizes));
    }
    let mut stdin = process.stdin.take();
    let stdout = process.stdout.take();
    let stderr = process.stderr.take();
    let out = copy_out(stdout, |bytes| ctx.io.print_raw(bytes));
    let err = copy_out(stderr, |bytes| ctx.io.print_err_raw(bytes));
    let status = tokio::select! {
        ((), (), status) = async { tokio::join!(out, err, process.status()) } => Ok(status),
        Err(error) = copy_in(stdin.as_mut()) => Err(error),
    };
    // In the other order, the process would take the input before an error for complete.
    drop(process);
    drop(stdin);
    drop(raw);
    let status = status.map_err(|error| Error::msg(format!("failed to read stdin: {error}")))?;
    outcome(ctx, &status, streams.quiet)
}

/// Sends the local stdin, and then its end. Only reading it can fail: the status reports a broken connection.
async fn copy_in(to: Option<&mut DuplexStream>) -> io::Result<()> {
    let Some(to) = to else { return Ok(()) };
    let mut from = tokio::io::stdin();
    let mut buffer = vec![0; CHUNK_BYTES];
    while let count @ 1.. = from.read(&mut buffer).await? {
        if to.write_all(&buffer[..count]).await.is_err() {
            return Ok(());
        }
    }
    let _ = to.shutdown().await;
    Ok(())
}

async fn copy_out(from: Option<impl AsyncRead + Unpin>, to: impl Fn(&[u8])) {
    let Some(mut from) = from else { return };
    let mut buffer = vec![0; CHUNK_BYTES];
    // A read error is ignored, since the status reports the cause.
    while let Ok(n @ 1..) = from.read(&mut buffer).await {
        to(&buffer[..n]);
    }
}

async fn follow_size(sizes: mpsc::Sender<(u16, u16)>) {
    let Ok(mut resizes) = platform::resizes() else { return };
    let mut sent = None;
    loop {
        if let Some(size) = platform::terminal_size()
            && sent.replace(size) != Some(size)
            && sizes.send(size).await.is_err()
        {
            return;
        }
        if resizes.next().await.is_none() {
            return;
        }
    }
}

fn outcome(ctx: &Context, status: &Value, quiet: bool) -> Result<()> {
    if status["status"] == "Success" {
        return Ok(());
    }
    if let Some(code) = exit_code(status) {
        if !quiet {
            ctx.io.note(format!("command terminated with exit code {code}"));
        }
        return Err(Error::Exit(code));
    }
    Err(Error::msg(failure(status)))
}

/// The error message for a process that has no exit code.
pub fn failure(status: &Value) -> String {
    match text(&status["message"]) {
        "" => "the connection to the container was lost before the process exited".into(),
        message => message.to_owned(),
    }
}

/// Extracts a process's exit code from a `Status`.
pub fn exit_code(status: &Value) -> Option<u8> {
    let cause = list(&status["details"]["causes"]).iter().find(|c| c["reason"] == "ExitCode")?;
    let code: i32 = text(&cause["message"]).parse().ok()?;
    Some(u8::try_from(code).unwrap_or(1))
}
