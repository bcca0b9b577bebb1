//! external-resizer: expands the volume of a bound claim whose request has grown, and marks the claim for node
//! expansion.

use super::{Failure, Sidecar, capability, changes, claim_of, follow, provisioner::bytes};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt;
use kube::api::{Api, ListParams, Patch, PatchParams};
use rkube_api::claims::{capacity, refers_to, requested, volume_name};
use rkube_proto::csi::{CapacityRange, ControllerExpandVolumeRequest};
use serde_json::json;

pub(super) async fn run(sidecar: &Sidecar) {
    let claims: Api<PersistentVolumeClaim> = Api::all(sidecar.client.clone());
    let volumes: Api<PersistentVolume> = Api::all(sidecar.client.clone());
    let any = ListParams::default();
    follow("resizer", vec![changes(claims.clone())], async || {
        let mut failures = Vec::new();
        for claim in claims.list(&any).await? {
            let volume = match volume_name(&claim) {
                "" => None,
                volume => volumes.get_opt(volume).await?,
            };
            let Some(volume) = volume else { continue };
            let is_its = claim_of(&volume).is_some_and(|reference| refers_to(reference, &claim));
            if is_its && requested(&claim) > capacity(&volume) && sidecar.source(&volume).is_some()
            {
                failures.extend(sidecar.grow(&claim, &volume).await.err());
            }
        }
        Ok(failures)
    })
    .await;
}

impl Sidecar {
    async fn grow(
        &self,
        claim: &PersistentVolumeClaim,
        volume: &PersistentVolume,
    ) -> Result<(), Failure> {
        let Some(source) = self.source(volume) else { return Ok(()) };
        let wanted = requested(claim).map_or(0, |size| size.value());
        let progress = |condition: &str, step: &str, size: i64| {
            let conditions = json!([{"type": condition, "status": "True",
                "lastTransitionTime": Timestamp::now().to_string()}]);
            json!({"status": {"conditions": conditions, "allocatedResources": {"storage": bytes(size)},
                "allocatedResourceStatuses": {"storage": step}}})
        };
        let claims: Api<PersistentVolumeClaim> =
            Api::namespaced(self.client.clone(), &claim.namespace().unwrap_or_default());
        let name = claim.name_any();
        let params = PatchParams::default();
        let patch = Patch::Merge(progress("Resizing", "ControllerResizeInProgress", wanted));
        claims.patch_status(&name, &params, &patch).await?;
        let note = format!("External resizer is resizing volume {}", volume.name_any());
        self.emit_event(claim, true, "Resizing", note).await;

        let spec = volume.spec.as_ref();
        let request = ControllerExpandVolumeRequest {
            volume_id: source.volume_handle.clone(),
            capacity_range: Some(CapacityRange { required_bytes: wanted, limit_bytes: 0 }),
            secrets: self.secret(source.controller_expand_secret_ref.as_ref()).await?,
            volume_capability: spec.map(|spec| {
                let fs_type = source.fs_type.as_deref().unwrap_or_default();
                capability(spec.access_modes.as_ref(), spec.volume_mode.as_ref(), fs_type)
            }),
        };
        let response = match self.controller.clone().controller_expand_volume(request).await {
            Ok(response) => response.into_inner(),
            Err(status) => {
                self.emit_event(claim, false, "VolumeResizeFailed", status.to_string()).await;
                return Err(status.into());
            }
        };
        let size = response.capacity_bytes;
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        let patch = Patch::Merge(json!({"spec": {"capacity": {"storage": bytes(size)}}}));
        volumes.patch(&volume.name_any(), &params, &patch).await?;
        if response.node_expansion_required {
            let patch =
                Patch::Merge(progress("FileSystemResizePending", "NodeResizePending", size));
            claims.patch_status(&name, &params, &patch).await?;
            let note = "Require file system resize of volume on node".to_owned();
            self.emit_event(claim, true, "FileSystemResizeRequired", note).await;
        } else {
            let status = json!({"conditions": null, "capacity": {"storage": bytes(size)},
                "allocatedResourceStatuses": null});
            let patch = Patch::Merge(json!({"status": status}));
            claims.patch_status(&name, &params, &patch).await?;
            let note = "Resize volume succeeded".to_owned();
            self.emit_event(claim, true, "VolumeResizeSuccessful", note).await;
        }
        Ok(())
    }
}
