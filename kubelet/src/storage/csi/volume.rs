//! Describes a pod's volume in CSI terms. Pure.

use super::driver::Capabilities;
use anyhow::{Result, anyhow};
use k8s_openapi::api::core::v1::{CSIVolumeSource, PersistentVolume, Pod, SecretReference};
use k8s_openapi::api::storage::v1::CSIDriverSpec;
use kube::ResourceExt;
use rkube_api::claims;
use rkube_api::csi::{hash, inline_handle};
use rkube_proto::csi::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};
use rkube_proto::csi::{VolumeCapability, volume_capability::access_mode::Mode};
use std::collections::BTreeMap;

/// Which component applies the pod's `fsGroup` to a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FsGroupHandler {
    /// `fsGroup` is not applied.
    Skipped,
    /// The driver applies it.
    Driver,
    /// The kubelet applies it.
    Kubelet,
}

/// A CSI volume that a pod uses.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Volume {
    pub driver: String,
    /// The driver's ID of the volume.
    pub handle: String,
    /// The PersistentVolume name or, for an inline volume, the name in the pod spec.
    pub name: String,
    /// An inline ephemeral volume, whose lifetime is the pod's.
    pub is_inline: bool,
    pub is_block: bool,
    pub read_only: bool,
    pub fs_type: String,
    pub mount_options: Vec<String>,
    /// The access modes, by their API names.
    pub access_modes: Vec<String>,
    pub attributes: BTreeMap<String, String>,
    pub stage_secret: Option<SecretReference>,
    pub publish_secret: Option<SecretReference>,
    pub expand_secret: Option<SecretReference>,
    /// The capacity; 0 if unspecified.
    pub bytes: i64,
}

impl Volume {
    /// The volume of a PersistentVolume; `None` if that has no CSI source.
    pub fn of_claim(volume: &PersistentVolume, read_only: bool) -> Option<Self> {
        let spec = volume.spec.as_ref()?;
        let source = spec.csi.clone()?;
        Some(Self {
            driver: source.driver,
            handle: source.volume_handle,
            name: volume.name_any(),
            is_inline: false,
            is_block: spec.volume_mode.as_deref() == Some("Block"),
            read_only,
            fs_type: source.fs_type.unwrap_or_default(),
            mount_options: spec.mount_options.clone().unwrap_or_default(),
            access_modes: spec.access_modes.clone().unwrap_or_default(),
            attributes: source.volume_attributes.unwrap_or_default(),
            stage_secret: source.node_stage_secret_ref,
            publish_secret: source.node_publish_secret_ref,
            expand_secret: source.node_expand_secret_ref,
            bytes: claims::capacity(volume).map_or(0, |size| size.value()),
        })
    }

    /// An inline volume of a pod's spec.
    pub fn inline(pod: &Pod, name: &str, source: &CSIVolumeSource) -> Self {
        let secret = source.node_publish_secret_ref.as_ref();
        Self {
            driver: source.driver.clone(),
            handle: inline_handle(&pod.uid().unwrap_or_default(), name),
            name: name.to_owned(),
            is_inline: true,
            read_only: source.read_only == Some(true),
            fs_type: source.fs_type.clone().unwrap_or_default(),
            access_modes: vec!["ReadWriteOnce".to_owned()],
            attributes: source.volume_attributes.clone().unwrap_or_default(),
            publish_secret: secret.map(|secret| SecretReference {
                name: Some(secret.name.clone()),
                namespace: pod.namespace(),
            }),
            ..Self::default()
        }
    }

    /// The volume's ID on this node.
    pub fn id(&self) -> String {
        hash(&[&self.driver, "^", &self.handle])
    }

    /// Checks the volume against the driver's `volumeLifecycleModes`.
    ///
    /// # Errors
    /// The mode is unsupported; the message is upstream's.
    pub fn check(&self, driver_spec: &CSIDriverSpec) -> Result<()> {
        let mode = if self.is_inline { "Ephemeral" } else { "Persistent" };
        let usual = ["Persistent".to_owned()];
        let modes = driver_spec.volume_lifecycle_modes.as_deref().filter(|modes| !modes.is_empty());
        if modes.unwrap_or(&usual).iter().any(|known| known == mode) {
            Ok(())
        } else {
            Err(anyhow!(
                "volume mode {mode:?} not supported by driver {} (only supports {:?})",
                self.driver,
                modes.unwrap_or(&usual)
            ))
        }
    }

    /// Which component applies the pod's `fsGroup`, if it has one.
    pub fn fs_group_handler(
        &self,
        capabilities: &Capabilities,
        driver_spec: &CSIDriverSpec,
    ) -> FsGroupHandler {
        let is_for_one = |mode: &String| mode == "ReadWriteOnce" || mode == "ReadWriteOncePod";
        match driver_spec.fs_group_policy.as_deref() {
            _ if self.is_block => FsGroupHandler::Skipped,
            _ if capabilities.mount_group => FsGroupHandler::Driver,
            _ if self.read_only => FsGroupHandler::Skipped,
            Some("None") => FsGroupHandler::Skipped,
            Some("File") => FsGroupHandler::Kubelet,
            _ if self.fs_type.is_empty() => FsGroupHandler::Skipped,
            _ if self.access_modes.iter().any(is_for_one) => FsGroupHandler::Kubelet,
            _ => FsGroupHandler::Skipped,
        }
    }

    /// The CSI capability with which the volume is used. `group` is an `fsGroup` for the driver to apply.
    pub fn capability(&self, capabilities: &Capabilities, group: Option<u32>) -> VolumeCapability {
        let access_type = if self.is_block {
            AccessType::Block(BlockVolume {})
        } else {
            AccessType::Mount(MountVolume {
                fs_type: self.fs_type.clone(),
                mount_flags: self.mount_options.clone(),
                volume_mount_group: group.map(|id| id.to_string()).unwrap_or_default(),
            })
        };
        let mode = match (self.access_modes.first().map(String::as_str), capabilities.multi_writer)
        {
            (Some("ReadOnlyMany"), _) => Mode::MultiNodeReaderOnly,
            (Some("ReadWriteMany"), _) => Mode::MultiNodeMultiWriter,
            (Some("ReadWriteOncePod"), true) => Mode::SingleNodeSingleWriter,
            (_, true) => Mode::SingleNodeMultiWriter,
            (_, false) => Mode::SingleNodeWriter,
        };
        VolumeCapability {
            access_mode: Some(AccessMode { mode: mode.into() }),
            access_type: Some(access_type),
        }
    }

    /// The volume's attributes, plus pod information if the driver sets `podInfoOnMount`.
    pub fn context(&self, pod: &Pod, driver_spec: &CSIDriverSpec) -> BTreeMap<String, String> {
        let mut context = self.attributes.clone();
        if driver_spec.pod_info_on_mount == Some(true) {
            let account = pod.spec.as_ref().and_then(|spec| spec.service_account_name.clone());
            let entries = [
                ("pod.name", pod.name_any()),
                ("pod.namespace", pod.namespace().unwrap_or_default()),
                ("pod.uid", pod.uid().unwrap_or_default()),
                ("serviceAccount.name", account.unwrap_or_default()),
                ("ephemeral", self.is_inline.to_string()),
            ];
            let entries = entries.map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value));
            context.extend(entries);
        }
        context
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;
    use serde_json::{Value, json};

    fn volume(more: Value) -> Volume {
        let mut all = json!({"metadata": {"name": "pv-1"}, "spec": {
            "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
            "mountOptions": ["noatime"],
            "csi": {"driver": "d", "volumeHandle": "h", "fsType": "ext4",
                "volumeAttributes": {"kind": "fast"}}}});
        json_merge(&mut all["spec"], &more);
        Volume::of_claim(&serde_json::from_value(all).unwrap(), false).unwrap()
    }

    fn json_merge(target: &mut Value, more: &Value) {
        for (key, value) in more.as_object().unwrap() {
            if value.is_object() {
                json_merge(&mut target[key], value)
            } else {
                target[key] = value.clone();
            }
        }
    }

    fn pod() -> Pod {
        serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "n", "uid": "u1"},
            "spec": {"containers": [], "serviceAccountName": "sa"}}))
        .unwrap()
    }

    #[test]
    fn access_modes_are_mapped_as_upstream() {
        let mode = |name: &str, many_writers| {
            let abilities = Capabilities { multi_writer: many_writers, ..Capabilities::default() };
            let volume = volume(json!({"accessModes": [name]}));
            volume.capability(&abilities, None).access_mode.unwrap().mode()
        };
        assert_eq!(mode("ReadWriteOnce", false), Mode::SingleNodeWriter);
        assert_eq!(mode("ReadWriteOnce", true), Mode::SingleNodeMultiWriter);
        assert_eq!(mode("ReadWriteOncePod", false), Mode::SingleNodeWriter);
        assert_eq!(mode("ReadWriteOncePod", true), Mode::SingleNodeSingleWriter);
        assert_eq!(mode("ReadOnlyMany", true), Mode::MultiNodeReaderOnly);
        assert_eq!(mode("ReadWriteMany", false), Mode::MultiNodeMultiWriter);
    }

    #[test]
    fn mount_options_apply_to_filesystem_volumes_but_not_block_volumes() {
        let used = |more: Value, group| {
            volume(more).capability(&Capabilities::default(), group).access_type.unwrap()
        };
        let mount = MountVolume {
            fs_type: "ext4".into(),
            mount_flags: vec!["noatime".into()],
            volume_mount_group: "7".into(),
        };
        assert_eq!(used(json!({}), Some(7)), AccessType::Mount(mount));
        let block = json!({"volumeMode": "Block"});
        assert_eq!(used(block, None), AccessType::Block(BlockVolume {}));
    }

    #[test]
    fn fs_group_policy_selects_who_applies_fs_group() {
        let by = |more: Value, policy: Option<&str>, mount_group| {
            let abilities = Capabilities { mount_group, ..Capabilities::default() };
            let rules = CSIDriverSpec {
                fs_group_policy: policy.map(str::to_owned),
                ..CSIDriverSpec::default()
            };
            volume(more).fs_group_handler(&abilities, &rules)
        };
        let shared = || json!({"accessModes": ["ReadWriteMany"]});
        assert_eq!(by(json!({}), None, false), FsGroupHandler::Kubelet);
        assert_eq!(by(json!({"csi": {"fsType": ""}}), None, false), FsGroupHandler::Skipped);
        assert_eq!(by(shared(), Some("ReadWriteOnceWithFSType"), false), FsGroupHandler::Skipped);
        assert_eq!(by(shared(), Some("File"), false), FsGroupHandler::Kubelet);
        assert_eq!(by(json!({}), Some("None"), false), FsGroupHandler::Skipped);
        assert_eq!(by(json!({}), Some("None"), true), FsGroupHandler::Driver);
        assert_eq!(by(json!({"volumeMode": "Block"}), Some("File"), true), FsGroupHandler::Skipped);
    }

    #[test]
    fn pod_info_on_mount_adds_pod_info_to_the_context() {
        let source = CSIVolumeSource { driver: "d".into(), ..CSIVolumeSource::default() };
        let inline = Volume::inline(&pod(), "scratch", &source);
        let mut rules = CSIDriverSpec::default();
        assert_eq!(
            volume(json!({})).context(&pod(), &rules),
            [("kind".into(), "fast".into())].into()
        );
        rules.pod_info_on_mount = Some(true);
        let expected = json!({
            "csi.storage.k8s.io/pod.name": "p", "csi.storage.k8s.io/pod.namespace": "n",
            "csi.storage.k8s.io/pod.uid": "u1", "csi.storage.k8s.io/serviceAccount.name": "sa",
            "csi.storage.k8s.io/ephemeral": "true"});
        assert_eq!(json!(inline.context(&pod(), &rules)), expected);
    }

    #[test]
    fn volume_must_match_the_drivers_lifecycle_modes() {
        let source = CSIVolumeSource { driver: "d".into(), ..CSIVolumeSource::default() };
        let inline = Volume::inline(&pod(), "scratch", &source);
        let rules = |modes: &[&str]| CSIDriverSpec {
            volume_lifecycle_modes: Some(modes.iter().map(|mode| (*mode).to_owned()).collect()),
            ..CSIDriverSpec::default()
        };
        let persistent = volume(json!({}));
        persistent.check(&CSIDriverSpec::default()).unwrap();
        inline.check(&rules(&["Persistent", "Ephemeral"])).unwrap();
        let rejected = "volume mode \"Ephemeral\" not supported by driver d \
            (only supports [\"Persistent\"])";
        assert_eq!(inline.check(&rules(&[])).error_text(), rejected);
        assert!(persistent.check(&rules(&["Ephemeral"])).is_err());
    }
}
