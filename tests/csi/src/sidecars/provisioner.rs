//! external-provisioner: provisions volumes for the driver's claims and deletes released volumes.

use super::{Failure, Sidecar, capability, changes, finalizers, follow, has_finalizer, reference};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, SecretReference};
use k8s_openapi::api::storage::v1::{CSINode, StorageClass, VolumeAttachment};
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::{Resource, ResourceExt};
use rkube_api::claims::{
    OLD_PROVISIONER, PROVISIONED_BY, PROVISIONER, SELECTED_NODE, class_of_claim, requested,
    volume_name,
};
use rkube_api::object::typed::annotation;
use rkube_api::quantity::{Format, Quantity};
use rkube_proto::csi::volume_content_source::{SnapshotSource, Type as Source, VolumeSource};
use rkube_proto::csi::{
    CapacityRange, CreateVolumeRequest, DeleteVolumeRequest, Topology, TopologyRequirement,
    VolumeContentSource,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tonic::Code;

/// Keeps a PersistentVolume until the provisioner has deleted its backing volume.
const FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";
/// Annotations on a volume that name its deletion secret, kept because the class may be deleted.
const DELETION_SECRET: [&str; 2] = [
    "volume.kubernetes.io/provisioner-deletion-secret-name",
    "volume.kubernetes.io/provisioner-deletion-secret-namespace",
];
/// StorageClass parameters with this prefix are not passed to the driver.
const RESERVED_PREFIX: &str = "csi.storage.k8s.io/";

pub(super) async fn run(sidecar: &Sidecar) {
    let claims: Api<PersistentVolumeClaim> = Api::all(sidecar.client.clone());
    let volumes: Api<PersistentVolume> = Api::all(sidecar.client.clone());
    let attachments: Api<VolumeAttachment> = Api::all(sidecar.client.clone());
    let classes: Api<StorageClass> = Api::all(sidecar.client.clone());
    let all = vec![
        changes(claims.clone()),
        changes(volumes.clone()),
        changes(attachments),
        changes(classes.clone()),
    ];
    let any = ListParams::default();
    follow("provisioner", all, async || {
        let mut failures = Vec::new();
        for claim in claims.list(&any).await? {
            let class = match class_of_claim(&claim) {
                Some(class) if awaits_driver(&claim, &sidecar.driver) => {
                    classes.get_opt(class).await?
                }
                _ => continue,
            };
            let Some(class) = class.filter(|class| can_provision(&claim, class)) else { continue };
            let note = format!(
                "External provisioner is provisioning volume for claim \"{}/{}\"",
                claim.namespace().unwrap_or_default(),
                claim.name_any()
            );
            sidecar.emit_event(&claim, true, "Provisioning", note).await;
            let made = sidecar.provision(&claim, &class).await;
            let (is_good, reason, note) = match &made {
                Ok(name) => (
                    true,
                    "ProvisioningSucceeded",
                    format!("Successfully provisioned volume {name}"),
                ),
                Err(why) => {
                    let class = class.name_any();
                    let note =
                        format!("failed to provision volume with StorageClass {class:?}: {why}");
                    (false, "ProvisioningFailed", note)
                }
            };
            sidecar.emit_event(&claim, is_good, reason, note).await;
            failures.extend(made.err());
        }
        for volume in volumes.list(&any).await? {
            if is_released(&volume, &sidecar.driver) {
                failures.extend(sidecar.delete(&volume).await.err());
            }
        }
        Ok(failures)
    })
    .await;
}

/// Whether a claim is waiting for this driver to provision it.
fn awaits_driver(claim: &PersistentVolumeClaim, driver: &str) -> bool {
    let who = [PROVISIONER, OLD_PROVISIONER].map(|key| annotation(&claim.metadata, key));
    claim.meta().deletion_timestamp.is_none()
        && volume_name(claim).is_empty()
        && who.into_iter().find(|who| !who.is_empty()) == Some(driver)
}

/// Whether a claim can be provisioned now; the scheduler may have to select a node first.
fn can_provision(claim: &PersistentVolumeClaim, class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() != Some("WaitForFirstConsumer")
        || !annotation(&claim.metadata, SELECTED_NODE).is_empty()
}

fn is_released(volume: &PersistentVolume, driver: &str) -> bool {
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    let spec = volume.spec.as_ref();
    let policy = spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    phase == Some("Released")
        && policy == Some("Delete")
        && annotation(&volume.metadata, PROVISIONED_BY) == driver
        && (volume.meta().deletion_timestamp.is_none() || has_finalizer(volume, FINALIZER))
}

/// Resolves, for one claim, the Secret that a StorageClass specifies for an operation such as `node-stage`.
fn secret(
    class: &StorageClass,
    purpose: &str,
    claim: &PersistentVolumeClaim,
    volume: &str,
) -> Option<SecretReference> {
    let get = |what: &str| {
        let template =
            class.parameters.as_ref()?.get(&format!("{RESERVED_PREFIX}{purpose}-secret-{what}"))?;
        let text = template.replace("${pvc.name}", &claim.name_any());
        let text = text.replace("${pvc.namespace}", &claim.namespace().unwrap_or_default());
        Some(text.replace("${pv.name}", volume))
    };
    Some(reference(&get("name")?, &get("namespace")?))
}

impl Sidecar {
    async fn provision(
        &self,
        claim: &PersistentVolumeClaim,
        class: &StorageClass,
    ) -> Result<String, Failure> {
        let name = format!("pvc-{}", claim.uid().unwrap_or_default());
        let spec = claim.spec.clone().unwrap_or_default();
        let parameters = class.parameters.clone().unwrap_or_default();
        let fs_type =
            parameters.get(&format!("{RESERVED_PREFIX}fstype")).cloned().unwrap_or("ext4".into());
        let is_for_driver = |(key, _): &(String, String)| !key.starts_with(RESERVED_PREFIX);
        let deletion = secret(class, "provisioner", claim, &name);
        let size = requested(claim).map_or(0, |size| size.value());
        let request = CreateVolumeRequest {
            name: name.clone(),
            capacity_range: Some(CapacityRange { required_bytes: size, limit_bytes: 0 }),
            volume_capabilities: vec![capability(
                spec.access_modes.as_ref(),
                spec.volume_mode.as_ref(),
                &fs_type,
            )],
            parameters: parameters.into_iter().filter(is_for_driver).collect(),
            secrets: self.secret(deletion.as_ref()).await?,
            volume_content_source: self.content(claim).await?,
            accessibility_requirements: self.topology(claim).await?,
            ..CreateVolumeRequest::default()
        };
        let provisioned = match self.controller.clone().create_volume(request).await {
            Ok(response) => response.into_inner().volume.ok_or("the driver gave no volume")?,
            Err(status) => {
                if status.code() == Code::ResourceExhausted {
                    self.clear_selected_node(claim).await?;
                }
                return Err(status.into());
            }
        };
        let of = |purpose: &str| secret(class, purpose, claim, &name);
        let mut annotations = BTreeMap::from([(PROVISIONED_BY, self.driver.clone())]);
        if let Some(SecretReference { name: Some(name), namespace: Some(namespace) }) = deletion {
            annotations.extend(DELETION_SECRET.into_iter().zip([name, namespace]));
        }
        let is_block = spec.volume_mode.as_deref() == Some("Block");
        let source = json!({
            "driver": self.driver, "volumeHandle": provisioned.volume_id,
            "volumeAttributes": provisioned.volume_context,
            "fsType": (!is_block).then_some(fs_type),
            "controllerPublishSecretRef": of("controller-publish"),
            "nodeStageSecretRef": of("node-stage"), "nodePublishSecretRef": of("node-publish"),
            "controllerExpandSecretRef": of("controller-expand"),
            "nodeExpandSecretRef": of("node-expand"),
        });
        let volume: PersistentVolume = serde_json::from_value(json!({
            "metadata": {"name": name, "annotations": annotations, "finalizers": [FINALIZER]},
            "spec": {
                "accessModes": spec.access_modes, "volumeMode": spec.volume_mode, "csi": source,
                "capacity": {"storage": bytes(provisioned.capacity_bytes)},
                "claimRef": claim.object_ref(&()), "storageClassName": class.name_any(),
                "mountOptions": class.mount_options, "nodeAffinity": affinity(&provisioned.accessible_topology),
                "persistentVolumeReclaimPolicy": class.reclaim_policy,
            },
        }))?;
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        match volumes.create(&PostParams::default(), &volume).await {
            Err(kube::Error::Api(status)) if status.is_already_exists() => Ok(name),
            made => made.map(|_| name).map_err(Into::into),
        }
    }

    /// The content source of a claim's volume.
    async fn content(
        &self,
        claim: &PersistentVolumeClaim,
    ) -> Result<Option<VolumeContentSource>, Failure> {
        let spec = claim.spec.as_ref();
        let Some(source) = spec.and_then(|spec| spec.data_source.as_ref()) else { return Ok(None) };
        let namespace = claim.namespace().unwrap_or_default();
        let from = if source.kind == "VolumeSnapshot" {
            let snapshot_id = self.snapshot_handle(&namespace, &source.name).await?;
            Source::Snapshot(SnapshotSource { snapshot_id })
        } else {
            let claims: Api<PersistentVolumeClaim> =
                Api::namespaced(self.client.clone(), &namespace);
            let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
            let volume = volumes.get(volume_name(&claims.get(&source.name).await?)).await?;
            let source = self.source(&volume).ok_or("the source is another driver's volume")?;
            Source::Volume(VolumeSource { volume_id: source.volume_handle.clone() })
        };
        Ok(Some(VolumeContentSource { r#type: Some(from) }))
    }

    /// Where the volume must be accessible: from the selected node, or from any node.
    async fn topology(
        &self,
        claim: &PersistentVolumeClaim,
    ) -> Result<Option<TopologyRequirement>, Failure> {
        if !self.has_zones {
            return Ok(None);
        }
        let chosen = annotation(&claim.metadata, SELECTED_NODE);
        let nodes: Api<Node> = Api::all(self.client.clone());
        let csi_nodes: Api<CSINode> = Api::all(self.client.clone());
        let mut requisite = Vec::new();
        for csi_node in csi_nodes.list(&ListParams::default()).await? {
            let name = csi_node.name_any();
            let mut drivers = csi_node.spec.drivers.iter();
            let Some(driver) = drivers.find(|one| one.name == self.driver) else {
                continue;
            };
            if !chosen.is_empty() && name != chosen {
                continue;
            }
            let labels = nodes.get(&name).await?.metadata.labels.unwrap_or_default();
            let keys = driver.topology_keys.iter().flatten();
            let segments = keys.filter_map(|key| Some((key.clone(), labels.get(key)?.clone())));
            let place = Topology { segments: segments.collect() };
            if !requisite.contains(&place) {
                requisite.push(place);
            }
        }
        if requisite.is_empty() {
            return Err("no node has the driver yet".into());
        }
        Ok(Some(TopologyRequirement { preferred: requisite.clone(), requisite }))
    }

    /// Lets the scheduler choose another node.
    async fn clear_selected_node(&self, claim: &PersistentVolumeClaim) -> Result<(), Failure> {
        let claims: Api<PersistentVolumeClaim> =
            Api::namespaced(self.client.clone(), &claim.namespace().unwrap_or_default());
        let patch = Patch::Merge(json!({"metadata": {"annotations": {SELECTED_NODE: null}}}));
        claims.patch(&claim.name_any(), &PatchParams::default(), &patch).await?;
        Ok(())
    }

    async fn delete(&self, volume: &PersistentVolume) -> Result<(), Failure> {
        let Some(source) = self.source(volume) else { return Ok(()) };
        let name = volume.name_any();
        let attachments: Api<VolumeAttachment> = Api::all(self.client.clone());
        for attachment in attachments.list(&ListParams::default()).await? {
            if attachment.spec.source.persistent_volume_name.as_ref() == Some(&name) {
                let node = attachment.spec.node_name;
                let why = format!("persistentvolume {name} is still attached to node {node}");
                self.emit_event(volume, false, "VolumeFailedDelete", why.clone()).await;
                return Err(why.into());
            }
        }
        let [secret, namespace] = DELETION_SECRET.map(|key| annotation(&volume.metadata, key));
        let secret = (!secret.is_empty()).then(|| reference(secret, namespace));
        let secrets = self.secret(secret.as_ref()).await?;
        let request = DeleteVolumeRequest { volume_id: source.volume_handle.clone(), secrets };
        if let Err(status) = self.controller.clone().delete_volume(request).await {
            self.emit_event(volume, false, "VolumeFailedDelete", status.to_string()).await;
            return Err(status.into());
        }
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        volumes.delete(&name, &DeleteParams::default()).await?;
        let Some(live) = volumes.get_opt(&name).await? else { return Ok(()) };
        let patch = Patch::Merge(finalizers(&live, FINALIZER, false));
        volumes.patch(&name, &PatchParams::default(), &patch).await?;
        Ok(())
    }
}

/// Formats a byte count as a quantity.
pub(super) fn bytes(count: i64) -> String {
    Quantity::from_i64(count).with_format(Format::BinarySi).to_string()
}

/// Builds a volume's node affinity from its accessible topology.
fn affinity(topologies: &[Topology]) -> Value {
    let term = |place: &Topology| {
        let expressions = place
            .segments
            .iter()
            .map(|(key, value)| json!({"key": key, "operator": "In", "values": [value]}));
        json!({"matchExpressions": expressions.collect::<Vec<_>>()})
    };
    let terms: Vec<_> = topologies.iter().map(term).collect();
    if terms.is_empty() { Value::Null } else { json!({"required": {"nodeSelectorTerms": terms}}) }
}
