//! Temporary files, directories and mount points. All of them are direct children of one directory, so that the next
//! process can remove them after a crash.

use crate::digest::unique_name;
use anyhow::{Context as _, Result};
use nix::mount::{MntFlags, umount2};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

#[derive(Clone)]
pub struct Workspace(PathBuf);

/// A path in the workspace. Dropping it unmounts and removes what is there, in the background.
pub struct Temporary(PathBuf);

impl Workspace {
    /// Creates the directory, or empties it.
    pub fn open(directory: PathBuf) -> Result<Self> {
        let clear = || {
            fs::create_dir_all(&directory)?;
            fs::read_dir(&directory)?.try_for_each(|entry| remove(&entry?.path()))
        };
        clear().with_context(|| format!("failed to clear {}", directory.display()))?;
        Ok(Self(directory))
    }

    /// A path that does not exist.
    pub fn path(&self) -> PathBuf {
        self.0.join(unique_name())
    }

    /// Like [`Workspace::path`], with automatic removal.
    pub fn temporary(&self) -> Temporary {
        Temporary(self.path())
    }

    /// An empty directory.
    pub fn directory(&self) -> Result<Temporary> {
        let directory = self.temporary();
        fs::create_dir(directory.path())
            .with_context(|| format!("failed to write to {}", self.0.display()))?;
        Ok(directory)
    }
}

impl Temporary {
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Unmounts and removes what is at the path before returning.
    pub fn remove(mut self) -> io::Result<()> {
        remove(&std::mem::take(&mut self.0))
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        if path.as_os_str().is_empty() {
            return;
        }
        let remove = move || {
            if let Err(error) = remove(&path) {
                tracing::warn!(%error, path = %path.display(), "failed to remove a temporary file of a build");
            }
        };
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(remove)),
            Err(_) => remove(),
        }
    }
}

/// Unmounts and removes a file or a directory, if it exists.
pub fn remove(path: &Path) -> io::Result<()> {
    let kind = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        metadata => metadata?.file_type(),
    };
    if kind.is_dir() {
        // This fails if nothing is mounted.
        let _ = umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
        return fs::remove_dir_all(path);
    }
    if kind.is_fifo() {
        // containerd may be waiting for a reader of a container's log.
        fs::OpenOptions::new().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path)?;
    }
    fs::remove_file(path)
}
