//! What is known of a claim after its deletion, so that its data can be restored.
//!
//! A claim and its namespace are gone by the time that its volume is reclaimed. The built-in provisioner therefore records
//! an [`Owner`] on each bound volume, and passes a [`DeletedClaim`] to the node that keeps the data.

use super::annotations::is_own_setting;
use crate::claims;
use crate::object::typed::annotation;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// On a built-in volume: its [`Owner`].
pub const OWNER: &str = "rkube.dev/owner.v1";

/// The label with which Compose records the purpose of a claim.
const COMPOSE_VOLUME: &str = "compose.rkube.dev/volume";
/// Its values for an anonymous volume, with and without a container.
const ANONYMOUS_PURPOSES: [&str; 2] = ["anonymous", "dangling"];

/// The facts about a claim that its volume's spec lacks.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Owner {
    pub claim_uid: String,
    /// Tells the claim's namespace from a later one of the same name. `None` if it is unknown.
    pub namespace_uid: Option<String>,
    /// Whether the volume is anonymous or ephemeral, so that its data is erased with the claim.
    pub is_disposable: bool,
    /// Whether the claim was created for a restore that has not succeeded, so that the volume is no newer than a backup.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_restore: bool,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Only rkube's own settings.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

impl Owner {
    pub fn new(claim: &PersistentVolumeClaim, namespace_uid: Option<String>) -> Self {
        let labels = claim.metadata.labels.clone().unwrap_or_default();
        let purpose = labels.get(COMPOSE_VOLUME).map_or("", String::as_str);
        let is_disposable = ANONYMOUS_PURPOSES.contains(&purpose) || claims::is_ephemeral(claim);
        let mut annotations = claim.metadata.annotations.clone().unwrap_or_default();
        annotations.retain(|key, _| is_own_setting(key));
        let awaits_restore = claims::awaits_restore(claim);
        let claim_uid = claim.metadata.uid.clone().unwrap_or_default();
        Owner { claim_uid, namespace_uid, is_disposable, awaits_restore, labels, annotations }
    }

    /// `None` if the volume has no valid record of the claim in its `claimRef`.
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        let owner: Owner = serde_json::from_str(annotation(&volume.metadata, OWNER)).ok()?;
        let claim_uid = volume.spec.as_ref()?.claim_ref.as_ref()?.uid.as_ref()?;
        (owner.claim_uid == *claim_uid).then_some(owner)
    }

    /// The value of [`OWNER`].
    pub fn text(&self) -> String {
        json!(self).to_string()
    }
}

/// Everything that is needed to create a claim again. It is the body of a node's `DELETE /volumes/NAME`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DeletedClaim {
    pub namespace: String,
    pub name: String,
    pub class: String,
    /// The volume's capacity, as a quantity.
    pub size: String,
    pub access_modes: Vec<String>,
    pub is_block: bool,
    pub owner: Owner,
}

impl DeletedClaim {
    /// The claim that a released volume had. `None` if the data is not to be kept.
    ///
    /// Without an [`Owner`], the data is kept, and only an administrator can restore it.
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        let owner = Owner::of(volume).unwrap_or_default();
        if owner.is_disposable {
            return None;
        }
        let spec = volume.spec.as_ref()?;
        let reference = spec.claim_ref.as_ref()?;
        Some(DeletedClaim {
            namespace: reference.namespace.clone()?,
            name: reference.name.clone()?,
            class: claims::class_of_volume(volume).into(),
            size: claims::capacity(volume)?.to_string(),
            access_modes: spec.access_modes.clone().unwrap_or_default(),
            is_block: spec.volume_mode.as_deref() == Some("Block"),
            owner: Owner { claim_uid: reference.uid.clone().unwrap_or_default(), ..owner },
        })
    }

    /// A claim that waits for the volume with this name, instead of getting an empty one.
    pub fn manifest(&self, volume: &str) -> Value {
        json!({
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": self.name, "labels": self.owner.labels, "annotations": self.owner.annotations},
            "spec": {
                "storageClassName": self.class,
                "accessModes": self.access_modes,
                "resources": {"requests": {"storage": self.size}},
                "volumeMode": if self.is_block { "Block" } else { "Filesystem" },
                "volumeName": volume,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_deletion(mut metadata: Value, claim_uid: &str) -> Option<DeletedClaim> {
        metadata["name"] = "db-data".into();
        metadata["uid"] = "c1".into();
        let claim = serde_json::from_value(json!({"metadata": metadata})).unwrap();
        let owner = Owner::new(&claim, Some("n1".into()));
        let volume = json!({"metadata": {"annotations": {OWNER: owner.text()}},
            "spec": {"storageClassName": "local", "capacity": {"storage": "1Gi"},
                "claimRef": {"namespace": "shop", "name": "db-data", "uid": claim_uid}}});
        DeletedClaim::of(&serde_json::from_value(volume).unwrap())
    }

    #[test]
    fn only_anonymous_and_ephemeral_volumes_are_not_kept() {
        let owned_by = |kind| {
            let owner = json!({"apiVersion": "v1", "kind": kind, "name": "db", "uid": "1", "controller": true});
            json!({"ownerReferences": [owner]})
        };
        for (metadata, is_kept) in [
            (json!({}), true),
            (json!({"labels": {COMPOSE_VOLUME: "named"}}), true),
            (json!({"labels": {COMPOSE_VOLUME: "anonymous"}}), false),
            (json!({"labels": {COMPOSE_VOLUME: "dangling"}}), false),
            (owned_by("StatefulSet"), true),
            (owned_by("Pod"), false),
        ] {
            assert_eq!(after_deletion(metadata.clone(), "c1").is_some(), is_kept, "{metadata}");
        }
    }

    #[test]
    fn record_of_an_earlier_claim_neither_erases_data_nor_grants_access() {
        let anonymous = json!({"labels": {COMPOSE_VOLUME: "anonymous"}});
        let deleted = after_deletion(anonymous, "c2").unwrap();
        assert_eq!(deleted.owner, Owner { claim_uid: "c2".into(), ..Owner::default() });
    }

    #[test]
    fn manifest_has_the_settings_and_no_status() {
        let annotations =
            json!({claims::BACKUP_MODE: "live", claims::CONVERTED_TO: "x", "note": "y"});
        let deleted = after_deletion(json!({"annotations": annotations}), "c1").unwrap();
        let manifest = deleted.manifest("pvc-c1");
        assert_eq!(manifest["metadata"]["annotations"], json!({claims::BACKUP_MODE: "live"}));
        assert_eq!(manifest["spec"]["volumeName"], "pvc-c1");
    }
}
