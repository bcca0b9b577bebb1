//! `kubectl proxy` on a TCP port and on a Unix socket.

use crate::run::run;
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

pub const TESTS: &[Test] = &[
    Test::new(
        "[sig-cli] Kubectl client Proxy server should support proxy with --port 0 [Conformance]",
        |ctx| Box::pin(async move { on_port(ctx) }),
    ),
    Test::new(
        "[sig-cli] Kubectl client Proxy server should support --unix-socket=/path [Conformance]",
        |ctx| Box::pin(async move { on_unix_socket(ctx) }),
    ),
];

/// A proxy process that is killed on drop.
struct Proxy(Child);

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a proxy and returns it with the address that it serves on.
fn start(ctx: &TestContext<'_>, args: &[&str]) -> Result<(Proxy, String)> {
    let mut child = Command::new(env!("CARGO_BIN_EXE_rkubectl"))
        .arg("proxy")
        .args(args)
        .env("KUBECONFIG", ctx.cluster.kubeconfig())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()?;
    let output = child.stdout.take().context("its output")?;
    let proxy = Proxy(child);
    let mut line = String::new();
    BufReader::new(output).read_line(&mut line)?;
    let place = line.trim().strip_prefix("Starting to serve on ");
    Ok((proxy, place.with_context(|| line.clone())?.to_owned()))
}

/// Checks that the response lists the API versions.
fn is_api(text: &str) -> Result<()> {
    let versions: Value = serde_json::from_str(text).with_context(|| text.to_owned())?;
    ensure!(versions["versions"].as_array().is_some_and(|list| !list.is_empty()), "{versions}");
    Ok(())
}

fn on_port(ctx: &TestContext<'_>) -> Result<()> {
    let (_proxy, place) = start(ctx, &["-p", "0", "--disable-filter"])?;
    is_api(&run("curl", &["--silent", "--fail", &format!("http://{place}/api/")]).ok())
}

fn on_unix_socket(ctx: &TestContext<'_>) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("test").display().to_string();
    let (_proxy, place) = start(ctx, &[&format!("--unix-socket={path}")])?;
    ensure!(place == path, "{place}");
    let url = "http://localhost/api/";
    is_api(&run("curl", &["--silent", "--fail", "--unix-socket", &path, url]).ok())
}
