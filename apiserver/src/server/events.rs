//! Records failed requests as events: those denied to pods, and status updates that keep failing.
//!
//! Every member records its own. An event's name is derived from the object and the failure, so all members update the
//! same event.

use crate::context::Cx;
use crate::core::Core;
use crate::monitoring::denials::Denied;
use crate::object::key_of;
use crate::rest::{self, metadata};
use rkube_api::ApiError;
use rkube_api::object::{self};
use rkube_store::Key;
use rkube_wire::diagnostics::{Denial, STATUS_FAILURE_REASON};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Limits a member to ten writes per second.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// The part of an event's name that is taken from the object's.
const MAX_PREFIX_CHARS: usize = 200;
const MAX_MESSAGE_CHARS: usize = 1000;
const EVENTS: (&str, &str, &str) = ("", "v1", "events");
const COMPONENT: &str = "rkube-apiserver";

/// Records denials until dropped.
pub async fn record_denials(api: &Arc<Core>) {
    while let Some(denied) = api.denials.next().await {
        if let Err(error) = Box::pin(record_denial(api, &denied)).await {
            tracing::debug!(%error, pod = denied.pod, "failed to record a denied request");
        }
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}

async fn record_denial(api: &Arc<Core>, denied: &Denied) -> Result<(), ApiError> {
    let Denied { namespace, pod, uid, denial, count } = denied;
    let stored = api.storage.view().get(&Key::new("pods", namespace, pod));
    if stored.is_none_or(|found| *found.header.uid != **uid) {
        return Ok(());
    }
    let annotation = serde_json::to_string(denial).map_err(ApiError::internal)?;
    let event = json!({
        "metadata": {"name": event_name(pod, uid, &annotation), "annotations": {Denial::ANNOTATION: annotation}},
        "involvedObject": {"apiVersion": "v1", "kind": "Pod", "namespace": namespace, "name": pod, "uid": uid},
        "reason": Denial::EVENT_REASON,
        "message": denial.to_string(),
    });
    record(api, namespace, event, *count).await
}

/// Takes the outcome of a request, and records it if it is a status update that keeps failing.
pub async fn observe_status_update(api: &Arc<Core>, cx: &Cx, error: Option<&ApiError>) {
    let Some(kind) = &cx.kind else { return };
    let key = || key_of(kind, &cx.info.namespace, &cx.info.name);
    let due = api.status_failures.observe(key, error, Instant::now());
    let (Some(object), Some(error)) = (due.and_then(|key| api.storage.view().get(&key)), error)
    else {
        return;
    };
    let Key { namespace, name, .. } = &object.key;
    let uid = &*object.header.uid;
    let message = format!("Status updates by {} are rejected: {}", cx.identity.user, error.message);
    let event = json!({
        "metadata": {"name": event_name(name, uid, STATUS_FAILURE_REASON)},
        "involvedObject": {"apiVersion": kind.api_version(), "kind": kind.kind, "namespace": &**namespace,
            "name": &**name, "uid": uid},
        "reason": STATUS_FAILURE_REASON,
        "message": String::from_iter(message.chars().take(MAX_MESSAGE_CHARS)),
    });
    let namespace = if namespace.is_empty() { "default" } else { namespace };
    if let Err(error) = Box::pin(record(api, namespace, event, 1)).await {
        tracing::debug!(%error, object = &**name, "failed to record a rejected status update");
    }
}

/// Creates a warning from its name, object, reason and message, or counts it if it exists.
async fn record(
    api: &Arc<Core>,
    namespace: &str,
    mut event: Value,
    count: u32,
) -> Result<(), ApiError> {
    let name = object::name(&event).to_owned();
    let kind = api.kind(EVENTS)?;
    let mut cx = Cx::own(EVENTS, namespace)?;
    let now = metadata::time(cx.now);
    let count = i64::from(count).min(i32::MAX.into());
    if api.storage.view().get(&Key::new("events", namespace, &name)).is_some() {
        cx.info.name.clone_from(&name);
        let repeat = |old: &Value| {
            let mut new = old.clone();
            new["count"] = (old["count"].as_i64().unwrap_or(0) + count).min(i32::MAX.into()).into();
            new["lastTimestamp"] = now.as_str().into();
            new["message"] = event["message"].clone();
            Ok(new)
        };
        return rest::change_main(api, &cx, kind, repeat).await;
    }
    let common = json!({
        "apiVersion": "v1",
        "kind": "Event",
        "type": "Warning",
        "count": count,
        "firstTimestamp": now,
        "lastTimestamp": now,
        "source": {"component": COMPONENT},
        "reportingComponent": COMPONENT,
    });
    json_patch::merge(&mut event, &common);
    rest::create_value(api, &cx, kind, event, false, false).await.map(drop)
}

fn event_name(object: &str, uid: &str, failure: &str) -> String {
    let digest = Sha256::new().chain_update(uid).chain_update(failure).finalize();
    let suffix = digest.iter().take(8).fold(0, |bits, byte| bits << 8 | u64::from(*byte));
    let prefix = String::from_iter(object.chars().take(MAX_PREFIX_CHARS));
    format!("{}.{suffix:016x}", prefix.trim_end_matches(['-', '.']))
}
