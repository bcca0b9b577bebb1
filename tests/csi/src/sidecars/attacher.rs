//! external-attacher: attaches and detaches volumes for VolumeAttachments and updates their status.

use super::{Failure, Sidecar, capability, changes, finalizers, follow, has_finalizer};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::api::storage::v1::{CSINode, VolumeAttachment};
use kube::ResourceExt;
use kube::api::{Api, ListParams, Patch, PatchParams};
use rkube_proto::csi::{ControllerPublishVolumeRequest, ControllerUnpublishVolumeRequest};
use serde_json::json;
use std::collections::BTreeMap;

/// Annotation on an attachment: the driver's node ID, kept because the node may be deleted.
const NODE_ID: &str = "csi.alpha.kubernetes.io/node-id";

pub(super) async fn run(sidecar: &Sidecar) {
    let attachments: Api<VolumeAttachment> = Api::all(sidecar.client.clone());
    let volumes: Api<PersistentVolume> = Api::all(sidecar.client.clone());
    let nodes: Api<CSINode> = Api::all(sidecar.client.clone());
    let all = vec![changes(attachments.clone()), changes(volumes.clone()), changes(nodes)];
    let any = ListParams::default();
    let finalizer = sidecar.attacher_finalizer();
    follow("attacher", all, async || {
        let mut failures = Vec::new();
        let mut used = Vec::new();
        for attachment in attachments.list(&any).await? {
            if attachment.spec.attacher != sidecar.driver {
                continue;
            }
            let done = if attachment.metadata.deletion_timestamp.is_some() {
                sidecar.detach(&attachment).await
            } else {
                sidecar.attach(&attachment).await
            };
            failures.extend(done.err());
            used.extend(attachment.spec.source.persistent_volume_name);
        }
        for volume in volumes.list(&any).await? {
            let name = volume.name_any();
            let is_terminating = volume.metadata.deletion_timestamp.is_some();
            if is_terminating && has_finalizer(&volume, &finalizer) && !used.contains(&name) {
                let patch = Patch::Merge(finalizers(&volume, &finalizer, false));
                volumes.patch(&name, &PatchParams::default(), &patch).await?;
            }
        }
        Ok(failures)
    })
    .await;
}

impl Sidecar {
    /// The finalizer that keeps attachments and their volumes until they are detached.
    fn attacher_finalizer(&self) -> String {
        let name = self.driver.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' });
        format!("external-attacher/{}", name.collect::<String>())
    }

    async fn attach(&self, attachment: &VolumeAttachment) -> Result<(), Failure> {
        if attachment.status.as_ref().is_some_and(|status| status.attached) {
            return Ok(());
        }
        let attachments: Api<VolumeAttachment> = Api::all(self.client.clone());
        let name = attachment.name_any();
        let params = PatchParams::default();
        let status = match self.try_attach(attachment).await {
            Ok(context) => {
                json!({"attached": true, "attachmentMetadata": context, "attachError": null})
            }
            Err(failure) => {
                let message = failure.to_string();
                let error = json!({"message": message, "time": Timestamp::now().to_string()});
                let patch =
                    Patch::Merge(json!({"status": {"attached": false, "attachError": error}}));
                attachments.patch_status(&name, &params, &patch).await?;
                return Err(failure);
            }
        };
        let patch = Patch::Merge(json!({"status": status}));
        attachments.patch_status(&name, &params, &patch).await?;
        Ok(())
    }

    async fn try_attach(
        &self,
        attachment: &VolumeAttachment,
    ) -> Result<BTreeMap<String, String>, Failure> {
        if !self.attaches {
            return Ok(BTreeMap::new());
        }
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        let nodes: Api<CSINode> = Api::all(self.client.clone());
        let name = attachment.spec.source.persistent_volume_name.clone().unwrap_or_default();
        let volume = volumes.get(&name).await?;
        let finalizer = self.attacher_finalizer();
        if volume.metadata.deletion_timestamp.is_some() {
            return Err(format!("PersistentVolume {name:?} is marked for deletion").into());
        }
        let source = self.source(&volume).ok_or("the volume is another driver's")?;
        let params = PatchParams::default();
        if !has_finalizer(&volume, &finalizer) {
            let patch = Patch::Merge(finalizers(&volume, &finalizer, true));
            volumes.patch(&name, &params, &patch).await?;
        }
        let node = nodes.get(&attachment.spec.node_name).await?;
        let mut drivers = node.spec.drivers.iter();
        let driver = drivers.find(|driver| driver.name == self.driver);
        let node_id = driver.map(|driver| driver.node_id.clone()).ok_or_else(|| {
            format!("CSINode {} does not contain driver {}", node.name_any(), self.driver)
        })?;
        if !has_finalizer(attachment, &finalizer) {
            let mut patch = finalizers(attachment, &finalizer, true);
            patch["metadata"]["annotations"] = json!({NODE_ID: node_id});
            let attachments: Api<VolumeAttachment> = Api::all(self.client.clone());
            attachments.patch(&attachment.name_any(), &params, &Patch::Merge(patch)).await?;
        }
        let spec = volume.spec.as_ref();
        let request = ControllerPublishVolumeRequest {
            volume_id: source.volume_handle.clone(),
            node_id,
            volume_capability: spec.map(|spec| {
                let fs_type = source.fs_type.as_deref().unwrap_or_default();
                capability(spec.access_modes.as_ref(), spec.volume_mode.as_ref(), fs_type)
            }),
            readonly: source.read_only.unwrap_or(false),
            secrets: self.secret(source.controller_publish_secret_ref.as_ref()).await?,
            volume_context: source.volume_attributes.clone().unwrap_or_default(),
        };
        let response = self.controller.clone().controller_publish_volume(request).await?;
        Ok(response.into_inner().publish_context)
    }

    async fn detach(&self, attachment: &VolumeAttachment) -> Result<(), Failure> {
        let finalizer = self.attacher_finalizer();
        if !has_finalizer(attachment, &finalizer) {
            return Ok(());
        }
        let attachments: Api<VolumeAttachment> = Api::all(self.client.clone());
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        let volume = attachment.spec.source.persistent_volume_name.clone().unwrap_or_default();
        let volume = volumes.get(&volume).await?;
        let source = self.source(&volume).ok_or("the volume is another driver's")?;
        let node_id = attachment.annotations().get(NODE_ID).cloned().unwrap_or_default();
        let request = ControllerUnpublishVolumeRequest {
            volume_id: source.volume_handle.clone(),
            node_id,
            secrets: self.secret(source.controller_publish_secret_ref.as_ref()).await?,
        };
        let name = attachment.name_any();
        let params = PatchParams::default();
        if let Err(status) = self.controller.clone().controller_unpublish_volume(request).await {
            let error =
                json!({"message": status.to_string(), "time": Timestamp::now().to_string()});
            let patch = Patch::Merge(json!({"status": {"detachError": error}}));
            attachments.patch_status(&name, &params, &patch).await?;
            return Err(status.into());
        }
        let status =
            json!({"status": {"attached": false, "attachmentMetadata": null, "detachError": null}});
        let live = attachments.patch_status(&name, &params, &Patch::Merge(status)).await?;
        let patch = Patch::Merge(finalizers(&live, &finalizer, false));
        attachments.patch(&name, &params, &patch).await?;
        Ok(())
    }
}
