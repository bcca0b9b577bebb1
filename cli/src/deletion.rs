//! The options of a deletion, and waiting for it to complete.

use crate::client::JSON;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::progress::until_gone;
use crate::resource::Info;
use futures::StreamExt;
use serde_json::{Value, json};
use std::time::Duration;

/// Maps `--cascade` to a propagation policy.
pub fn propagation(cascade: &str) -> Result<&'static str> {
    match cascade {
        "background" | "true" => Ok("Background"),
        "foreground" => Ok("Foreground"),
        "orphan" | "false" => Ok("Orphan"),
        other => Err(Error::msg(format!(
            "invalid cascade value ({other}). Must be \"background\", \"foreground\", or \"orphan\""
        ))),
    }
}

/// Builds the `DeleteOptions` of a request.
pub fn options(grace: Option<i64>, propagation: &str, dry_run: bool) -> Value {
    let mut options = json!({"propagationPolicy": propagation});
    if let Some(seconds) = grace {
        options["gracePeriodSeconds"] = seconds.into();
    }
    if dry_run {
        options["dryRun"] = json!(["All"]);
    }
    options
}

/// Waits until the object is gone, or has been replaced by one with another UID. An empty `uid` matches any object of
/// that name.
pub async fn wait_gone(ctx: &Context, info: &Info, uid: &str, limit: Duration) -> Result<()> {
    let work = async {
        loop {
            if gone(ctx, info, uid).await? {
                return Ok(());
            }
        }
    };
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| {
        Err(Error::msg(format!(
            "timed out waiting for the condition on {}/{}",
            info.resource.plural, info.name
        )))
    })
}

/// Watches the object until it is gone. Returns false if the watch ends first; the caller then retries.
async fn gone(ctx: &Context, info: &Info, uid: &str) -> Result<bool> {
    let http = ctx.http().await?;
    let now = match http.get(&info.path()).await {
        Ok(now) => now,
        Err(e) if e.is_not_found() => return Ok(true),
        Err(e) => return Err(e),
    };
    let other = |object: &Value| {
        !uid.is_empty() && object["metadata"]["uid"].as_str().is_some_and(|u| u != uid)
    };
    if other(&now) {
        return Ok(true);
    }
    ctx.io.waiting(&until_gone(&info.shown(), &now));
    let mut events = std::pin::pin!(http.watch(&info.watch_path(&now), JSON).await?);
    while let Some(event) = events.next().await {
        match event {
            Ok(event) if event["type"] == "DELETED" || other(&event["object"]) => return Ok(true),
            Ok(event) => ctx.io.waiting(&until_gone(&info.shown(), &event["object"])),
            // The watch expired or failed: fetch the object again.
            Err(Error::Status(_) | Error::Unreachable(_)) => break,
            Err(e) => return Err(e),
        }
    }
    // Avoid a tight loop with a server that closes watches immediately.
    tokio::time::sleep(Duration::from_millis(100)).await;
    Ok(false)
}
