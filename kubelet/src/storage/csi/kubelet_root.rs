//! The kubelet root directory that drivers' manifests expect, and the CSI paths in it.
//!
//! A driver runs in a pod that mounts this directory from the node, and the driver's mounts in it must be visible on
//! the node. The directory is therefore a shared mount: either the host's, or a bind mount that the kubelet creates.
//! Other kubelets may use it too, so only paths created for this kubelet's volumes are ever removed.

use super::volume::Volume;
use crate::host::mounts::{is_shared, mounts_below, unmount_below};
use crate::node::machine::boot_id;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rkube_api::csi::hash;
use rkube_process::file;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The file that records that this kubelet created the mount.
const MARKER_FILE: &str = "shared.json";
const VERSION: u32 = 1;
const BIND: MsFlags = MsFlags::MS_BIND.union(MsFlags::MS_REC);

/// Records a directory that was bind-mounted on itself to make it shared. Valid until the next boot.
#[derive(Debug, Serialize, Deserialize)]
struct Shared {
    version: u32,
    path: PathBuf,
    boot: String,
}

/// The kubelet root directory.
#[derive(Debug, Clone)]
pub struct KubeletRoot(PathBuf);

impl KubeletRoot {
    pub fn new(root: &Path) -> Self {
        Self(root.to_owned())
    }

    /// The directory in which plugins create their registration sockets.
    pub fn registry(&self) -> PathBuf {
        self.0.join("plugins_registry")
    }

    fn plugin(&self) -> PathBuf {
        self.0.join("plugins/kubernetes.io/csi")
    }

    /// The path at which a volume is staged for all pods of the node.
    pub fn staging(&self, volume: &Volume) -> PathBuf {
        if volume.is_block {
            self.plugin().join("volumeDevices/staging").join(&volume.name)
        } else {
            let dir = self.plugin().join(&volume.driver).join(hash(&[&volume.handle]));
            dir.join("globalmount")
        }
    }

    /// The path at which a volume is published to one pod.
    pub fn target(&self, volume: &Volume, uid: &str) -> PathBuf {
        if volume.is_block {
            self.plugin().join("volumeDevices/publish").join(&volume.name).join(uid)
        } else {
            let volumes = self.0.join("pods").join(uid).join("volumes/kubernetes.io~csi");
            volumes.join(&volume.name).join("mount")
        }
    }

    /// Removes a staging or target path and the parent directories that become empty.
    ///
    /// # Errors
    /// The path is still mounted or not empty.
    pub fn remove(&self, path: &Path) -> io::Result<()> {
        if let Some(left) = mounts_below(path)?.first() {
            let text = format!("{} is still mounted", left.display());
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, text));
        }
        let removed = match fs::symlink_metadata(path) {
            Ok(found) if found.is_dir() => fs::remove_dir(path),
            Ok(_) => fs::remove_file(path),
            Err(error) => Err(error),
        };
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        // Keep the top-level directories `pods` and `plugins`.
        let kept = self.0.components().count() + 1;
        let is_removable = |dir: &&Path| dir.components().count() > kept;
        for dir in path.ancestors().skip(1).take_while(is_removable) {
            match fs::remove_dir(dir) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => break,
                _ => {}
            }
        }
        Ok(())
    }

    /// Creates the directories that drivers expect and makes the root a shared mount. `state_dir` is private to this
    /// kubelet.
    pub fn prepare(&self, state_dir: &Path) -> io::Result<()> {
        for dir in ["plugins_registry", "plugins", "pods"] {
            fs::create_dir_all(self.0.join(dir))?;
        }
        if is_shared(&self.0)? {
            return Ok(());
        }
        if !mounts_below(&self.0)?.contains(&self.0) {
            fs::create_dir_all(state_dir)?;
            let marker = Shared { version: VERSION, path: self.0.clone(), boot: boot_id()? };
            file::write(&state_dir.join(MARKER_FILE), &serde_json::to_vec(&marker)?, file::PUBLIC)?;
            mount(Some(&self.0), &self.0, None::<&str>, BIND, None::<&str>)?;
        }
        Ok(mount(None::<&str>, &self.0, None::<&str>, MsFlags::MS_SHARED, None::<&str>)?)
    }
}

/// Removes the bind mount that made the root directory shared, unless it is in use.
pub fn unshare(state_dir: &Path) -> io::Result<usize> {
    let marker = match fs::read(state_dir.join(MARKER_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        bytes => serde_json::from_slice::<Shared>(&bytes?)?,
    };
    if marker.boot != boot_id()? {
        return fs::remove_file(state_dir.join(MARKER_FILE)).map(|()| 0);
    }
    let unmounted = match umount2(&marker.path, MntFlags::UMOUNT_NOFOLLOW) {
        Ok(()) => 1,
        // The agent died before it created the mount.
        Err(nix::Error::EINVAL | nix::Error::ENOENT) => 0,
        // The directory contains another kubelet's volumes.
        Err(nix::Error::EBUSY) => return Ok(0),
        Err(error) => return Err(error.into()),
    };
    fs::remove_file(state_dir.join(MARKER_FILE))?;
    Ok(unmounted)
}

/// Unmounts everything that drivers have mounted at these paths, as a reboot would.
pub fn unmount_all<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> io::Result<usize> {
    paths.into_iter().map(|path| unmount_below(path)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::mounts::with_own_mounts;

    #[test]
    fn sharing_the_root_preserves_other_kubelets_files_and_mounts() {
        with_own_mounts(|dir| {
            let root = dir.join("kubelet");
            let notes = dir.join("notes");
            fs::create_dir_all(root.join("pods/of-another")).unwrap();
            let dirs = KubeletRoot::new(&root);
            for _ in 0..2 {
                dirs.prepare(&notes).unwrap();
                assert!(is_shared(&root).unwrap() && root.join("pods/of-another").exists());
                assert_eq!(mounts_below(&root).unwrap(), std::slice::from_ref(&root));
            }
            let other = root.join("plugins_registry");
            mount(Some("tmpfs"), &other, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
            assert_eq!(unshare(&notes).unwrap(), 0, "another mount is below the root");
            umount2(&other, MntFlags::empty()).unwrap();
            assert_eq!((unshare(&notes).unwrap(), unshare(&notes).unwrap()), (1, 0));
            assert!(mounts_below(&root).unwrap().is_empty());
        });
    }

    #[test]
    fn a_mounted_path_is_never_removed() {
        with_own_mounts(|dir| {
            let root = dir.to_owned();
            let dirs = KubeletRoot::new(&root);
            let volume = Volume { name: "v".into(), ..Volume::default() };
            let target = dirs.target(&volume, "u1");
            assert_eq!(target, root.join("pods/u1/volumes/kubernetes.io~csi/v/mount"));
            fs::create_dir_all(&target).unwrap();
            mount(Some(&root), &target, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
            let why = dirs.remove(&target).unwrap_err().to_string();
            assert_eq!(why, format!("{} is still mounted", target.display()));
            umount2(&target, MntFlags::empty()).unwrap();
            fs::create_dir_all(root.join("pods/u2")).unwrap();
            dirs.remove(&target).unwrap();
            dirs.remove(&target).unwrap();
            assert!(!root.join("pods/u1").exists() && root.join("pods/u2").exists());
        });
    }
}
