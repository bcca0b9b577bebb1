//! Sets up a pod's volumes: host directories that are mounted into its containers.
//!
//! Each volume is at `<pod dir>/volumes/<name>`. Setup is idempotent: existing contents are kept, and files projected
//! from objects are replaced atomically when the objects change.

mod claim;
mod disk;
pub mod exclusive;
pub mod file_owner;
pub(crate) mod fill;
mod host_path;
pub mod image;
mod mounter;
pub mod nfs;
mod ownership;
mod payload;
pub mod populate;
mod removal;
mod source;
mod subpath;
pub mod tmpfs;
mod trust_bundles;
mod writer;

use super::spec::env::Placement;
use super::spec::mounted;
use crate::host::mounts::{is_mount, unmount_below};
use crate::pods::objects::{Key, Objects};
use crate::storage::csi::{self, Csi, PublishRequest, Published};
use crate::storage::local::Volumes;
use crate::storage::standby::state::Replicas;
use anyhow::{Context as _, Result};
use claim::Bound;
use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod, Volume};
use kube::ResourceExt;
use nfs::Export;
use nix::mount::{MsFlags, mount};
use ownership::Group;
use rkube_api::claims::claim_name;
use rkube_api::extensions::linked_paths;
use source::{Source, is_mounted_for_pod};
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use payload::token_seconds;
pub use source::{device_path, files_path};
pub use subpath::{mount_sub_path, open_beneath};
pub use writer::{Payload, PayloadFile, write_atomically};

/// A volume's path on the node.
pub fn source_path(pod_dir: &Path, volume: &Volume) -> PathBuf {
    match &volume.host_path {
        Some(host) => PathBuf::from(&host.path),
        None => files_path(pod_dir, &volume.name),
    }
}

/// Whether a pod has CSI, NFS or claim volumes, which other pods may be waiting for.
pub fn has_external(pod: &Pod) -> bool {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.any(|volume| is_external(pod, volume))
}

fn is_external(pod: &Pod, volume: &Volume) -> bool {
    volume.csi.is_some() || volume.nfs.is_some() || claim_name(&pod.metadata, volume).is_some()
}

/// The PVCs that a pod's volumes reference.
pub fn claims_of(pod: &Pod) -> BTreeSet<Key> {
    let namespace = pod.namespace().unwrap_or_default();
    let names = mounted::volumes(pod).filter_map(|volume| claim_name(&pod.metadata, volume));
    names.map(|name| Key::Claim(namespace.clone(), name)).collect()
}

/// The objects that back the pod's volumes.
pub fn objects_of(pod: &Pod) -> BTreeSet<Key> {
    let namespace = pod.namespace().unwrap_or_default();
    mounted::volumes(pod).flat_map(|volume| payload::objects_of(volume, &namespace)).collect()
}

/// The inputs for setting up a pod's volumes.
pub struct Sources<'a> {
    pub pod: &'a Pod,
    /// The pod's directory.
    pub dir: &'a Path,
    /// The node and pod facts for the downward API.
    pub place: &'a Placement,
    pub objects: &'a Objects,
    /// The node's local volumes.
    pub local: &'a Arc<Volumes>,
    pub replicas: &'a Replicas,
    /// CSI volumes.
    pub csi: &'a Csi,
}

impl Sources<'_> {
    /// Creates or updates the volumes that the containers use. The error names the volume and the cause.
    pub async fn prepare(&self) -> Result<()> {
        for volume in mounted::volumes(self.pod) {
            self.prepare_one(volume).await.with_context(|| {
                format!("MountVolume.SetUp failed for volume \"{}\" ", volume.name)
            })?;
        }
        Ok(())
    }

    /// The location of a volume's data, unless it is in the pod's directory.
    async fn source(&self, volume: &Volume) -> Result<Option<Source>> {
        if let Some(nfs) = &volume.nfs {
            return Ok(Some(Source::Export(Export::of(nfs, &[]))));
        }
        let bound = claim::find(self.pod, volume, self.objects).await?;
        if let Some(bound) = &bound {
            exclusive::acquire(self.dir, &bound.volume)?;
        }
        match (self.csi_request(volume, bound.as_ref()), &bound) {
            (Some(wanted), _) => {
                let Published { path, takes_group } = self.csi.publish(&wanted).await?;
                Ok(Some(if wanted.volume.is_block {
                    Source::Device(path)
                } else {
                    Source::Files { path, takes_group }
                }))
            }
            (None, Some(bound)) => {
                let linked_path = linked_paths::of_pod(self.pod).remove(&volume.name);
                bound.source(self, linked_path.map(PathBuf::from)).await.map(Some)
            }
            (None, None) => Ok(None),
        }
    }

    /// The CSI publish request for a volume, if a driver backs it.
    fn csi_request<'b>(
        &'b self,
        volume: &'b Volume,
        bound: Option<&'b Bound>,
    ) -> Option<PublishRequest<'b>> {
        let claim = volume.persistent_volume_claim.as_ref();
        let read_only = claim.is_some_and(|claim| claim.read_only == Some(true));
        let inline = || Some(csi::Volume::inline(self.pod, &volume.name, volume.csi.as_ref()?));
        let bound_to = bound.and_then(|bound| csi::Volume::of_claim(&bound.volume, read_only));
        Some(PublishRequest {
            pod: self.pod,
            name: &volume.name,
            volume: bound_to.or_else(inline)?,
            claim: bound.map(|bound| &bound.claim),
            group: self.group().map(|group| group.id),
        })
    }

    /// Refreshes a CSI volume that the pod already has. If that fails, the pod keeps the volume as it is.
    async fn refresh(&self, volume: &Volume) {
        if self.csi.refresh_seconds(&self.pod.uid().unwrap_or_default()).is_none() {
            return;
        }
        let refreshed = async {
            let bound = claim::find(self.pod, volume, self.objects).await?;
            match self.csi_request(volume, bound.as_ref()) {
                Some(wanted) => self.csi.refresh(&wanted).await,
                None => Ok(()),
            }
        };
        if let Err(error) = refreshed.await {
            tracing::warn!(
                error = format!("{error:#}"),
                volume = volume.name,
                "failed to refresh volume contents"
            );
        }
    }

    /// The pod's `fsGroup`.
    fn group(&self) -> Option<Group> {
        self.group_with_default("Always")
    }

    /// The pod's `fsGroup`, with the `fsGroupChangePolicy` that applies if the pod sets none.
    fn group_with_default(&self, policy: &str) -> Option<Group> {
        let context = self.pod.spec.as_ref()?.security_context.as_ref()?;
        let id = u32::try_from(context.fs_group?).ok()?;
        let policy = context.fs_group_change_policy.as_deref().unwrap_or(policy);
        Some(Group { id, only_if_root_differs: policy == "OnRootMismatch" })
    }

    async fn prepare_one(&self, volume: &Volume) -> Result<()> {
        let path = source_path(self.dir, volume);
        if volume.image.is_some() {
            // Containers that mount it wait for it as for their own image.
            return Ok(());
        }
        if is_external(self.pod, volume) && is_mounted_for_pod(self.dir, &volume.name)? {
            self.refresh(volume).await;
            return Ok(());
        }
        if let Some(source) = self.source(volume).await? {
            return source.mount_for_pod(self, &volume.name).await;
        }
        let group = self.group().map(|group| group.id);
        if let Some(host) = &volume.host_path {
            return host_path::prepare(&path, host.type_.as_deref().unwrap_or_default());
        }
        if let Some(empty) = &volume.empty_dir {
            return Ok(empty_dir(&path, empty, group)?);
        }
        let files = payload::collect(self.pod, volume, self.place, self.objects).await?;
        let files = files.with_context(|| format!("{} volumes are not supported", kind(volume)))?;
        let in_memory = payload::is_secret(volume);
        let write = move || -> io::Result<()> {
            fs::create_dir_all(&path)?;
            if in_memory && !is_mount(&path)? {
                mount_tmpfs(&path, None)?;
            }
            write_atomically(&path, &files, group)
        };
        in_background(move || Ok(write()?)).await
    }
}

/// Runs disk I/O on a blocking thread.
pub(crate) async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    tokio::task::spawn_blocking(work).await?
}

/// The name of the volume's source field.
fn kind(volume: &Volume) -> String {
    let fields = serde_json::to_value(volume).unwrap_or_default();
    let names = fields.as_object().into_iter().flat_map(|fields| fields.keys());
    names.into_iter().find(|name| *name != "name").cloned().unwrap_or_default()
}

fn empty_dir(path: &Path, source: &EmptyDirVolumeSource, group: Option<u32>) -> io::Result<()> {
    let medium = source.medium.as_deref().unwrap_or_default();
    if !matches!(medium, "" | "Memory") {
        let text = format!("emptyDir.medium {medium:?} is not supported");
        return Err(io::Error::new(io::ErrorKind::Unsupported, text));
    }
    let is_new = !path.try_exists()?;
    fs::create_dir_all(path)?;
    if medium == "Memory" && !is_mount(path)? {
        let limit = source.size_limit.as_ref().and_then(|q| super::spec::resources::whole(&q.0));
        mount_tmpfs(path, limit.filter(|bytes| *bytes > 0))?;
    } else if !is_new {
        return Ok(());
    }
    // As upstream, a tmpfs keeps the sticky bit with which the kernel mounts it.
    let sticky = if medium == "Memory" { 0o1000 } else { 0 };
    let mode = sticky | if group.is_some() { 0o2777 } else { 0o777 };
    chown(path, None, group)?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

fn mount_tmpfs(path: &Path, size_bytes: Option<i64>) -> io::Result<()> {
    let options = size_bytes.map(|bytes| format!("size={bytes}"));
    mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::empty(), options.as_deref())?;
    Ok(())
}

/// Unmounts everything below a pod's directory and removes the directory.
///
/// # Errors
/// Something cannot be unmounted; nothing below a mount is ever removed.
pub fn remove(pod_dir: &Path) -> io::Result<()> {
    unmount_below(pod_dir)?;
    removal::remove_tree(pod_dir)
}

/// The emptyDirs that occupy the node's disk.
pub fn disk_backed_empty_dirs(pod: &Pod) -> impl Iterator<Item = &Volume> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter(|volume| {
        let source = volume.empty_dir.as_ref();
        source.is_some_and(|source| source.medium.as_deref().unwrap_or_default().is_empty())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_dir_is_world_writable() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("volumes/x");
        empty_dir(&path, &EmptyDirVolumeSource::default(), None).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o777);
        fs::write(path.join("kept"), "1").unwrap();
        empty_dir(&path, &EmptyDirVolumeSource::default(), None).unwrap();
        assert!(path.join("kept").exists());
        remove(dir.path()).unwrap();
        assert!(!dir.path().exists());
    }

    #[test]
    fn an_empty_dir_in_memory_is_sticky() {
        let in_memory =
            EmptyDirVolumeSource { medium: Some("Memory".into()), ..Default::default() };
        let modes = [None, Some(123)].map(|group| {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("volumes/x");
            let created = empty_dir(&path, &in_memory, group).and_then(|()| fs::metadata(&path));
            remove(dir.path()).unwrap();
            created.unwrap().permissions().mode() & 0o7777
        });
        assert_eq!(modes, [0o1777, 0o3777]);
    }

    #[test]
    fn unsupported_volume_type_and_medium_are_named() {
        let volume = serde_json::json!({"name": "v", "cephfs": {"monitors": []}});
        assert_eq!(kind(&serde_json::from_value(volume).unwrap()), "cephfs");
        let dir = tempfile::tempdir().unwrap();
        let huge = EmptyDirVolumeSource { medium: Some("HugePages".into()), ..Default::default() };
        let error = empty_dir(&dir.path().join("x"), &huge, None).unwrap_err().to_string();
        assert_eq!(error, "emptyDir.medium \"HugePages\" is not supported");
    }
}
