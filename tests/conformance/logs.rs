//! The filters of `kubectl logs`.

use crate::steps::KUBECTL;
use crate::wire::{pod, until};
use crate::world::{Test, TestContext, tests};
use anyhow::{Context, Result, ensure};
use serde_json::json;

pub const TESTS: &[Test] = tests! {
    "[sig-cli] Kubectl logs logs", "[Conformance]";
    "should be able to retrieve and filter logs" => filters;
};

async fn filters(ctx: &TestContext<'_>) -> Result<()> {
    let mut talker = pod("logs");
    let talk = "for i in 1 2 3; do echo $i; done; echo a longer last line; sleep 1000";
    talker["spec"]["containers"][0]["command"] = json!(["/bin/sh", "-c", talk]);
    let pods = ctx.path("v1", "pods");
    ctx.rest().create(&pods, &talker).await?;
    ctx.rest().wait(&format!("{pods}/logs"), |pod| pod["status"]["phase"] == "Running").await?;
    let logs = |flags: &[&str]| {
        ctx.cluster
            .kubectl(&KUBECTL, &[&["-n", ctx.namespace(), "logs", "logs"], flags].concat())
            .ok()
    };
    until(async || Ok(logs(&["--tail=1"]) == "a longer last line\n")).await?;
    let limited = logs(&["--limit-bytes=1"]);
    ensure!(limited == "1", "{limited:?}");
    let stamped = logs(&["--tail=1", "--timestamps"]);
    let (time, line) = stamped.split_once(' ').context("a time and a line")?;
    time.parse::<jiff::Timestamp>()?;
    ensure!(line == "a longer last line\n", "{stamped:?}");
    let all = logs(&["--since=24h"]);
    ensure!(all.lines().count() == 4, "{all:?}");
    until(async || Ok(logs(&["--since=1s"]).lines().count() < 4)).await
}
