//! Waiting until a volume is attached to this node, which is a controller's work.

use super::{Csi, PATIENCE};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::api::Api;
use rkube_api::csi::{attachment_name, unique_name};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// Between looks at an attachment while the node's object says nothing new.
const PAUSE: Duration = Duration::from_secs(1);

/// What the driver's other half says of an attached volume; None until it is attached.
///
/// # Errors
/// It could not be attached, or is being taken away.
fn publish_context(
    attachment: &VolumeAttachment,
) -> Result<Option<BTreeMap<String, String>>, String> {
    if attachment.metadata.deletion_timestamp.is_some() {
        return Err("volume attachment is being deleted".to_owned());
    }
    let Some(status) = &attachment.status else { return Ok(None) };
    if status.attached {
        return Ok(Some(status.attachment_metadata.clone().unwrap_or_default()));
    }
    match &status.attach_error {
        Some(error) => Err(error.message.clone().unwrap_or_default()),
        None => Ok(None),
    }
}

impl Csi {
    /// Whether the node's object lists a volume as attached. Who takes one away strikes it off first and then
    /// looks whether it is in use; so this is asked last, once the API has heard that it is.
    async fn may_mount(&self, unique: &str) -> bool {
        let nodes: Api<Node> = Api::all(self.client.clone());
        let node = nodes.get(&self.node).await;
        let status = node.ok().and_then(|node| node.status);
        let attached = status.and_then(|status| status.volumes_attached);
        attached.into_iter().flatten().any(|volume| volume.name == unique)
    }

    /// Waits until the API knows that a volume is going to be used here and the volume is attached; gives
    /// what its driver needs to know of that.
    ///
    /// # Errors
    /// It is not, and why.
    pub(super) async fn attached(
        &self,
        driver: &str,
        handle: &str,
    ) -> Result<BTreeMap<String, String>, String> {
        let (name, unique) =
            (attachment_name(driver, handle, &self.node), unique_name(driver, handle));
        let deadline = Instant::now() + PATIENCE;
        let mut told = self.told_in_use.subscribe();
        let is_told =
            timeout_at(deadline, told.wait_for(|names| names.contains(&unique))).await.is_ok();
        if !is_told {
            return Err(format!(
                "volume {unique} has not yet been added to the node's status.volumesInUse"
            ));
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
                // Of one that is not there the API says that a node may not read it.
                let why = found.err().map(|error| format!(": {error}")).unwrap_or_default();
                return Err(format!(
                    "volume attachment {name} of driver {driver} is not attached yet{why}"
                ));
            }
            let _ = timeout(PAUSE, attached.changed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn an_attachment_counts_once_it_is_there_to_stay() {
        let of = |more: Value| {
            let mut all = json!({"metadata": {}, "spec": {"attacher": "d", "nodeName": "n",
                "source": {"persistentVolumeName": "v"}}});
            all.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            publish_context(&serde_json::from_value(all).unwrap())
        };
        assert_eq!(of(json!({})), Ok(None));
        assert_eq!(of(json!({"status": {"attached": false}})), Ok(None));
        let context = json!({"attached": true, "attachmentMetadata": {"device": "3"}});
        assert_eq!(
            of(json!({"status": context})),
            Ok(Some([("device".into(), "3".into())].into()))
        );
        let error = json!({"attached": false, "attachError": {"message": "no room"}});
        assert_eq!(of(json!({"status": error})), Err("no room".to_owned()));
        let going = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"},
            "status": {"attached": true}});
        assert_eq!(of(going), Err("volume attachment is being deleted".to_owned()));
    }
}
