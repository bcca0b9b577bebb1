//! Sends the whole logs of the chosen containers to `assets/logs.js`, which saves them as one file.

use super::follow::Target;
use crate::source::Feed;
use futures::StreamExt;
use rkube_api::kinds::POD;
use rkube_api::uri::escape;
use rkube_cli::error::Result;
use serde::de::IgnoredAny;
use serde_json::json;
use std::cell::RefCell;

/// The browser holds the file in memory.
const MAX_BYTES: usize = 128 << 20;

/// `targets` is what the page shows at the time of a click.
#[derive(Default)]
pub struct Download {
    pub targets: RefCell<Vec<Target>>,
}

pub async fn run(feed: &Feed<Download>, namespace: &str) -> Result<()> {
    feed.set(Download::default());
    loop {
        feed.receive::<IgnoredAny>().await;
        let targets =
            feed.get().map(|download| download.targets.borrow().clone()).unwrap_or_default();
        let mut sent = 0;
        for target in targets {
            feed.emit(json!({"text": format!("==> {} <==\n", target.label)})).await;
            if let Err(error) = send(feed, namespace, &target, &mut sent).await {
                let message =
                    format!("The log of {} is incomplete: {}", target.label, error.unprefixed());
                feed.emit(json!({"text": format!("\n{message}\n")})).await;
                feed.notify(&message).await;
            }
        }
        feed.emit(json!({"isComplete": true})).await;
    }
}

async fn send(
    feed: &Feed<Download>,
    namespace: &str,
    target: &Target,
    sent: &mut usize,
) -> Result<()> {
    // A container that waits for a restart has only the log of its last run.
    let is_waiting = !target.is_running && !target.is_finished;
    let pod = POD.path(namespace, &target.pod);
    let container = escape(&target.container);
    let path = format!("{pod}/log?container={container}&timestamps=true");
    let log = match feed.http().stream(&path).await {
        Err(_) if is_waiting => feed.http().stream(&format!("{path}&previous=true")).await?,
        log => log?,
    };
    let mut log = std::pin::pin!(log);
    let mut pending = Vec::new();
    while let Some(chunk) = log.next().await.transpose()? {
        *sent += chunk.len();
        if *sent > MAX_BYTES {
            return Err(rkube_cli::error::Error::msg("a download has at most 128 MiB"));
        }
        // A chunk may end within a character.
        pending.extend(chunk);
        let end = pending.iter().rposition(u8::is_ascii).map_or(0, |last| last + 1);
        feed.emit(json!({"text": String::from_utf8_lossy(&pending[..end])})).await;
        pending.drain(..end);
    }
    feed.emit(json!({"text": String::from_utf8_lossy(&pending)})).await;
    Ok(())
}
