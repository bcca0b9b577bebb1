//! Evicts pods on behalf of the control plane and sets their `DisruptionTarget` condition.

use crate::{Client, ClientError, ObjectKey, Pod};
use jiff::Timestamp;
use kube::api::{DeleteParams, Patch, Preconditions};
use serde_json::{Value, json};

/// Sets the `DisruptionTarget` condition of the pod with this uid, then deletes it. A missing pod counts as success.
pub async fn evict(
    client: &Client,
    (key, uid): (&ObjectKey, &str),
    reason: (&str, &str),
    now: Timestamp,
) -> Result<(), ClientError> {
    let uid_alone = Preconditions { uid: Some(uid.into()), ..Preconditions::default() };
    let params = DeleteParams::default().preconditions(uid_alone);
    let done = async {
        client.patch_status::<Pod>(key, disrupted(Some(uid), reason, None, now)).await?;
        client.delete::<Pod>(key, &params).await
    };
    match done.await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

/// The status patch that sets `DisruptionTarget` on the pod with this uid, and also `phase` if no kubelet will.
pub fn disrupted(
    uid: Option<&str>,
    (reason, message): (&str, &str),
    phase: Option<&str>,
    now: Timestamp,
) -> Patch<Value> {
    let mut status = json!({ "conditions": [{
        "type": "DisruptionTarget",
        "status": "True",
        "reason": reason,
        "message": message,
        "lastTransitionTime": now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
    }] });
    if let Some(phase) = phase {
        status["phase"] = phase.into();
    }
    Patch::Strategic(json!({ "metadata": { "uid": uid }, "status": status }))
}
