//! Mounts a volume whose data is outside the pod's directory into that directory.
//!
//! Files are mounted at `<pod dir>/volumes/<name>`, a block device at `<pod dir>/devices/<name>`. An existing mount
//! there means that setup is complete, and removing the pod's directory releases the volume.

use super::disk::Disk;
use super::nfs::Export;
use super::{Group, Sources, in_background};
use crate::host::mounts::{mounts_below, unmount_below};
use anyhow::{Context as _, Result};
use nix::mount::{MsFlags, mount};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The location of a volume's data on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// A directory or a file.
    Files {
        path: PathBuf,
        /// Whether the pod's `fsGroup` is applied to the files.
        takes_group: bool,
    },
    /// The directory of a volume of the built-in provisioner.
    Provisioned(PathBuf),
    /// An NFS export.
    Export(Export),
    /// The file system of a block device.
    Disk(Disk),
    /// A block device.
    Device(PathBuf),
    /// A local block volume, by name. Its device is attached only while pods use it.
    LocalDevice(String),
}

/// The path of a pod's filesystem volume.
pub fn files_path(pod_dir: &Path, volume: &str) -> PathBuf {
    pod_dir.join("volumes").join(volume)
}

/// The path of a pod's block volume.
pub fn device_path(pod_dir: &Path, volume: &str) -> PathBuf {
    pod_dir.join("devices").join(volume)
}

/// Whether a volume is already mounted for a pod.
///
/// # Errors
/// `mountinfo` cannot be read.
pub fn is_mounted_for_pod(pod_dir: &Path, volume: &str) -> io::Result<bool> {
    Ok(!mounts_below(&files_path(pod_dir, volume))?.is_empty()
        || !mounts_below(&device_path(pod_dir, volume))?.is_empty())
}

impl Source {
    /// Mounts the volume for a pod and applies its `fsGroup`.
    pub async fn mount_for_pod(self, sources: &Sources<'_>, volume: &str) -> Result<()> {
        let files = files_path(sources.dir, volume);
        let device = device_path(sources.dir, volume);
        match self {
            Self::Files { path, takes_group } => {
                let group = if takes_group { sources.group() } else { None };
                bind_files(path, group, files).await
            }
            // The volumes of kind and k3s keep their modes, and PostgreSQL rejects a group-writable directory.
            Self::Provisioned(path) => {
                bind_files(path, sources.group_with_default("OnRootMismatch"), files).await
            }
            Self::Export(export) => export.mount(&files).await,
            Self::Disk(disk) => {
                disk.mount(&files).await?;
                let group = sources.group();
                in_background(move || {
                    let given = group.map_or(Ok(()), |group| group.apply(&files));
                    // A mounted volume counts as set up, so unmount it on failure.
                    Ok(given.or_else(|error| unmount_below(&files).and(Err(error)))?)
                })
                .await
            }
            Self::Device(path) => in_background(move || bind(&path, &device)).await,
            Self::LocalDevice(name) => {
                let local = Arc::clone(sources.local);
                in_background(move || local.attach_device(&name, |path| bind(path, &device))).await
            }
        }
    }
}

async fn bind_files(path: PathBuf, group: Option<Group>, target: PathBuf) -> Result<()> {
    in_background(move || {
        let path = path.canonicalize()?;
        group.map_or(Ok(()), |group| group.apply(&path))?;
        bind(&path, &target)
    })
    .await
}

fn bind(source: &Path, target: &Path) -> Result<()> {
    let source = source.canonicalize()?;
    create_mount_point(&source, target)?;
    mount(Some(&source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)
        .with_context(|| format!("failed to bind-mount {}", source.display()))
}

/// Creates a mount point of the same type as the source.
fn create_mount_point(source: &Path, target: &Path) -> io::Result<()> {
    if fs::metadata(source)?.is_dir() {
        return fs::create_dir_all(target);
    }
    if let Some(parent) = target.parent() {
        fs::create_dir_all(parent)?;
    }
    fs::OpenOptions::new().create(true).append(true).open(target).map(drop)
}
