//! Records the requests that were denied to pods as events about those pods.
//!
//! Every member records its own denials. An event's name is derived from the pod and the denial, so all members update
//! the same event.

use crate::context::Cx;
use crate::core::Core;
use crate::monitoring::denials::Denied;
use crate::rest::{self, metadata};
use rkube_api::ApiError;
use rkube_report::diagnostics::Denial;
use rkube_store::Key;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::sync::Arc;
use std::time::Duration;

/// Limits a member to ten writes per second.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// The part of an event's name that is taken from the pod's.
const MAX_PREFIX_CHARS: usize = 200;
const EVENTS: (&str, &str, &str) = ("", "v1", "events");
const COMPONENT: &str = "rkube-apiserver";

/// Records denials until dropped.
pub async fn run(api: &Arc<Core>) {
    while let Some(denied) = api.denials.next().await {
        if let Err(error) = Box::pin(record(api, &denied)).await {
            tracing::debug!(%error, pod = denied.pod, "failed to record a denied request");
        }
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}

async fn record(api: &Arc<Core>, denied: &Denied) -> Result<(), ApiError> {
    let Denied { namespace, pod, uid, denial, count } = denied;
    let stored = |resource, name| api.storage.view().get(&Key::new(resource, namespace, name));
    if stored("pods", pod).is_none_or(|found| *found.header.uid != **uid) {
        return Ok(());
    }
    let annotation = serde_json::to_string(denial).map_err(ApiError::internal)?;
    let name = event_name(pod, uid, &annotation);
    let (kind, mut cx) = (api.kind(EVENTS)?, Cx::own(EVENTS, namespace)?);
    let (now, count) = (metadata::time(cx.now), i64::from(*count).min(i32::MAX.into()));
    if stored("events", &name).is_some() {
        cx.info.name.clone_from(&name);
        let repeat = |old: &Value| {
            let mut new = old.clone();
            new["count"] = (old["count"].as_i64().unwrap_or(0) + count).min(i32::MAX.into()).into();
            new["lastTimestamp"] = now.as_str().into();
            Ok(new)
        };
        return rest::change_main(api, &cx, kind, repeat).await;
    }
    let event = json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": name, "annotations": {Denial::ANNOTATION: annotation}},
        "involvedObject": {"apiVersion": "v1", "kind": "Pod", "namespace": namespace, "name": pod, "uid": uid},
        "type": "Warning",
        "reason": Denial::EVENT_REASON,
        "message": denial.to_string(),
        "count": count,
        "firstTimestamp": now,
        "lastTimestamp": now,
        "source": {"component": COMPONENT},
        "reportingComponent": COMPONENT,
    });
    rest::create_value(api, &cx, kind, event, false, false).await.map(drop)
}

fn event_name(pod: &str, uid: &str, denial: &str) -> String {
    let digest = Sha256::new().chain_update(uid).chain_update(denial).finalize();
    let suffix = digest.iter().take(8).fold(0, |bits, byte| bits << 8 | u64::from(*byte));
    let prefix = String::from_iter(pod.chars().take(MAX_PREFIX_CHARS));
    format!("{}.{suffix:016x}", prefix.trim_end_matches(['-', '.']))
}
