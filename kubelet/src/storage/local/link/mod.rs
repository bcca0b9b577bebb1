//! Volumes whose data is at a path of the node, such as a Compose project's `./data`.
//!
//! The volume's file `link.json` names that path. Its own data directory is empty, and pods mount it only to count as the
//! volume's users. A restore fills and activates an ordinary replacement, whose data is then copied to the path.
//!
//! # Guarantees
//!
//! - Only an activation replaces files at the path, and it first copies them into the previous data.
//! - A volume that has data of its own is linked only to a path that has none.
//! - An interrupted copy to the path is completed before a pod or a backup uses the volume.
//! - A pod does not start on a path that has disappeared since it was linked.
//! - Deleting the volume leaves the path as it is.
//!
//! # Assumptions
//!
//! - Whatever writes to the path is a pod that lists the claim. Other writers are neither paused nor stopped.
//! - The path is as trustworthy as any `hostPath`, so links in it are followed. Links below it are not.

use super::{Volumes, check_name, create_data_dir_as, data};
use crate::host::files::{read_versioned, remove_dir_if_exists, remove_if_exists};
use crate::host::mounts::mounts_below;
use crate::host::rooted::{Handle, if_exists};
use crate::node::machine::disk_usage;
use crate::storage::tree::{Mirror, Walker};
use anyhow::{Context as _, Result, bail, ensure};
use rkube_process::file::{self, sync_directory};
use rkube_wire::volumes::size_text;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};

const FILE: &str = "link.json";
const VERSION: u32 = 1;
/// The name that a linked file has in its volume's data, and so in backups and archives.
const LINKED_FILE: &str = "rkube-linked-file";

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Link {
    version: u32,
    pub path: PathBuf,
    /// Whether the volume's own data has yet to replace the files at the path.
    is_pending: bool,
}

impl Link {
    pub fn read(home: &Path) -> Result<Option<Self>> {
        read_versioned(&home.join(FILE), VERSION)
    }

    fn write(home: &Path, path: &Path, is_pending: bool) -> Result<()> {
        let link = Link { version: VERSION, path: path.into(), is_pending };
        Ok(file::write(&home.join(FILE), &serde_json::to_vec(&link)?, file::PUBLIC)?)
    }

    /// Gives the link of a volume, if it has one, to its replacement. It can be repeated after an interruption.
    pub fn transfer(home: &Path, replacement: &Path) -> Result<()> {
        let Some(link) = Link::read(home)? else { return Ok(()) };
        Link::write(replacement, &link.path, true)?;
        remove_if_exists(&home.join(FILE))?;
        Ok(sync_directory(home)?)
    }
}

/// A volume's data, wherever it is.
pub struct Files {
    pub source: PathBuf,
    /// The path of `source` in a copy of the data, which is empty for a directory.
    pub path_in_copy: &'static Path,
}

impl Files {
    pub fn directory(source: PathBuf) -> Self {
        Files { source, path_in_copy: Path::new("") }
    }

    pub fn is_directory(&self) -> bool {
        self.path_in_copy.as_os_str().is_empty()
    }
}

impl Volumes {
    /// Links a volume to a path, and returns the empty directory that a pod mounts while it uses that path.
    ///
    /// # Errors
    /// Data would be hidden or missing at the path, or I/O fails.
    pub fn link(&self, name: &str, path: &Path) -> Result<PathBuf> {
        let own_data = self.open_own(name)?;
        let home = self.dir.join(name);
        let lock = self.lock_link(name);
        let _linking = lock.lock();
        match Link::read(&home)? {
            Some(link) => {
                self.complete_link(&home, &link)?;
                ensure!(path.try_exists()?, lost(path));
                if link.path != path {
                    Link::write(&home, path, false)?;
                }
            }
            None if is_vacant(&own_data)? => {
                if !path.try_exists()? {
                    fs::create_dir_all(path)?;
                }
                Link::write(&home, path, false)?;
            }
            None => {
                ensure!(
                    is_vacant(path)?,
                    "the claim has restored data for {0}, which has other files; move {0} away to use the restored \
                     data, or remove the pods and delete the claim to keep the files",
                    path.display()
                );
                Link::write(&home, path, true)?;
                self.place(&home, path)?;
            }
        }
        Ok(own_data)
    }

    /// The data of a volume that may be linked, for reading.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn files(&self, name: &str) -> Result<Files> {
        let own_data = self.open_own(name)?;
        match self.settled_path(name)? {
            Some(path) => self.files_at(&path)?.with_context(|| lost(&path)),
            None => Ok(Files::directory(own_data)),
        }
    }

    /// Whether the node has a volume, and the path to which that is linked.
    pub fn has_data(&self, name: &str) -> Result<bool> {
        if !self.exists(name)? {
            return Ok(false);
        }
        match Link::read(&self.dir.join(name))? {
            Some(link) => Ok(link.is_pending || link.path.try_exists()?),
            None => Ok(true),
        }
    }

    /// The path to which a volume is linked, once that has the volume's data.
    pub(super) fn settled_path(&self, name: &str) -> Result<Option<PathBuf>> {
        check_name(name)?;
        let home = self.dir.join(name);
        let lock = self.lock_link(name);
        let _linking = lock.lock();
        let Some(link) = Link::read(&home)? else { return Ok(None) };
        self.complete_link(&home, &link)?;
        Ok(Some(link.path))
    }

    /// Copies the files at a volume's path into its own data, which an activation then keeps as previous data. Returns
    /// whether the volume has any data.
    pub(super) fn save_linked(&self, name: &str) -> Result<bool> {
        let home = self.dir.join(name);
        let lock = self.lock_link(name);
        let _linking = lock.lock();
        let link = match Link::read(&home)? {
            Some(link) if !link.is_pending => link,
            _ => return Ok(home.try_exists()?),
        };
        clear_own_data(&home)?;
        let Some(files) = self.files_at(&link.path)? else { return Ok(false) };
        check_no_mounts(&files.source)?;
        let needed = disk_usage(&files.source).bytes;
        self.free_space_for(needed)?;
        ensure!(
            needed <= self.spare_bytes(),
            "keeping the present files of {} needs {} on the disk of the volumes; free some space, or move them away",
            link.path.display(),
            size_text(needed)
        );
        copy(&files.source, &data(&home), files.path_in_copy)?;
        Ok(true)
    }

    /// `None` if the path does not exist.
    fn files_at(&self, path: &Path) -> Result<Option<Files>> {
        let Some(source) = if_exists(path.canonicalize())? else { return Ok(None) };
        let data_dir = self.config.data_dir.canonicalize()?;
        ensure!(
            !data_dir.starts_with(&source) && !source.starts_with(&data_dir),
            "{} overlaps with the node's data directory",
            path.display()
        );
        let kind = source.metadata()?.file_type();
        if kind.is_dir() {
            return Ok(Some(Files::directory(source)));
        }
        ensure!(kind.is_file(), "{} is neither a directory nor a regular file", path.display());
        Ok(Some(Files { source, path_in_copy: Path::new(LINKED_FILE) }))
    }

    fn complete_link(&self, home: &Path, link: &Link) -> Result<()> {
        if link.is_pending { self.place(home, &link.path) } else { Ok(()) }
    }

    /// Replaces the files at a path with a volume's own data. A directory keeps its inode, because it may be a mount
    /// point or the working directory of a shell.
    fn place(&self, home: &Path, path: &Path) -> Result<()> {
        let own_data = data(home);
        let file = own_data.join(LINKED_FILE);
        let is_file = if_exists(file.symlink_metadata())?.is_some_and(|file| file.is_file());
        let source = if is_file { file } else { own_data };
        let target = self.files_at(path)?.map_or_else(|| path.into(), |files| files.source);
        let Some((parent, name)) = target.parent().zip(target.file_name()) else {
            bail!("{} has no parent directory", target.display());
        };
        check_no_mounts(&target)?;
        fs::create_dir_all(parent)?;
        copy(&source, parent, Path::new(name))
            .with_context(|| format!("failed to copy the restored data to {}", path.display()))?;
        Link::write(home, path, false)?;
        clear_own_data(home)
    }
}

fn lost(path: &Path) -> String {
    format!(
        "{} no longer exists; `rkubectl volume restore --lost` restores its last backup. To continue without its \
         files, create it again, or delete the claim if no service needs it",
        path.display()
    )
}

/// Whether a path is missing or an empty directory.
fn is_vacant(path: &Path) -> Result<bool> {
    match if_exists(path.metadata())? {
        Some(metadata) => Ok(metadata.is_dir() && fs::read_dir(path)?.next().is_none()),
        None => Ok(true),
    }
}

/// Replacing a directory would delete the files of the file systems that are mounted in it.
fn check_no_mounts(dir: &Path) -> Result<()> {
    match mounts_below(dir)?.into_iter().find(|target| target != dir) {
        Some(target) => bail!("{} is a mount point; unmount it first", target.display()),
        None => Ok(()),
    }
}

/// The directory itself stays, because pods may have it mounted.
fn clear_own_data(home: &Path) -> Result<()> {
    create_data_dir_as(home, 0o755)?;
    for entry in fs::read_dir(data(home))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_dir_if_exists(&entry.path())?;
        } else {
            remove_if_exists(&entry.path())?;
        }
    }
    Ok(())
}

/// Makes `path` below the directory `root` a durable copy of `source`.
fn copy(source: &Path, root: &Path, path: &Path) -> Result<()> {
    let mut mirror = Mirror::new(Handle::open(root)?);
    Walker::default().pass_as(&Handle::open(source)?, path, &mut |change, content| {
        mirror.apply(change, content)
    })?;
    ensure!(!mirror.lacks_attributes, "the file system cannot store the extended attributes");
    Ok(Handle::open(&root.join(path))?.sync_file_system()?)
}

#[cfg(test)]
mod tests;
