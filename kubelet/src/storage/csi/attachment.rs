//! Waits until the attach/detach controller has attached a volume to this node.

use super::{Csi, WAIT_TIMEOUT};
use anyhow::{Result, anyhow, bail};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::api::Api;
use rkube_api::csi::{attachment_name, unique_name};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// How often the VolumeAttachment is polled while the Node object does not change.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The publish context from the driver's controller plugin; `None` until the volume is attached.
///
/// # Errors
/// Attaching failed, or the attachment is being deleted.
fn publish_context(attachment: &VolumeAttachment) -> Result<Option<BTreeMap<String, String>>> {
    if attachment.metadata.deletion_timestamp.is_some() {
        bail!("volume attachment is being deleted");
    }
    let Some(status) = &attachment.status else { return Ok(None) };
    if status.attached {
        return Ok(Some(status.attachment_metadata.clone().unwrap_or_default()));
    }
    match &status.attach_error {
        Some(error) => Err(anyhow!(error.message.clone().unwrap_or_default())),
        None => Ok(None),
    }
}

impl Csi {
    /// Whether the Node lists a volume as attached. Before detaching, the controller removes the volume from that list
    /// and then checks whether it is in use. So this check comes last, after the volume is reported as in use.
    async fn may_mount(&self, unique: &str) -> bool {
        let nodes: Api<Node> = Api::all(self.client.clone());
        let node = nodes.get(&self.node).await;
        let status = node.ok().and_then(|node| node.status);
        let attached = status.and_then(|status| status.volumes_attached);
        attached.into_iter().flatten().any(|volume| volume.name == unique)
    }

    /// Waits until the volume is reported as in use on this node and is attached. Returns the publish context.
    ///
    /// # Errors
    /// Attaching failed or timed out.
    pub(super) async fn attached(
        &self,
        driver: &str,
        handle: &str,
    ) -> Result<BTreeMap<String, String>> {
        let name = attachment_name(driver, handle, &self.node);
        let unique = unique_name(driver, handle);
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let mut reported = self.reported_in_use.subscribe();
        let is_reported =
            timeout_at(deadline, reported.wait_for(|names| names.contains(&unique))).await.is_ok();
        if !is_reported {
            bail!("volume {unique} has not yet been added to the node's status.volumesInUse");
        }
        let api: Api<VolumeAttachment> = Api::all(self.client.clone());
        let mut attached = self.attached.subscribe();
        loop {
            attached.mark_unchanged();
            let found = api.get_opt(&name).await;
            if let Ok(Some(attachment)) = &found
                && let Some(context) = publish_context(attachment)?
                && self.may_mount(&unique).await
            {
                return Ok(context);
            }
            if Instant::now() > deadline {
                // If the attachment does not exist, the API server responds with Forbidden to a node.
                let why = found.err().map(|error| format!(": {error}")).unwrap_or_default();
                bail!("volume attachment {name} of driver {driver} is not attached yet{why}");
            }
            let _ = timeout(POLL_INTERVAL, attached.changed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;
    use serde_json::{Value, json};

    #[test]
    fn publish_context_requires_an_attached_volume_that_is_not_being_deleted() {
        let of = |more: Value| {
            let mut all = json!({"metadata": {}, "spec": {"attacher": "d", "nodeName": "n",
                "source": {"persistentVolumeName": "v"}}});
            all.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            publish_context(&serde_json::from_value(all).unwrap())
        };
        assert_eq!(of(json!({})).unwrap(), None);
        assert_eq!(of(json!({"status": {"attached": false}})).unwrap(), None);
        let context = json!({"attached": true, "attachmentMetadata": {"device": "3"}});
        assert_eq!(
            of(json!({"status": context})).unwrap(),
            Some([("device".into(), "3".into())].into())
        );
        let error = json!({"attached": false, "attachError": {"message": "no room"}});
        assert_eq!(of(json!({"status": error})).error_text(), "no room");
        let deleting = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"},
            "status": {"attached": true}});
        assert_eq!(of(deleting).error_text(), "volume attachment is being deleted");
    }
}
