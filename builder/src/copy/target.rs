//! Creates files in a root file system.
//!
//! Nothing else changes the root meanwhile, and no directory is ever removed. A resolved path therefore stays free of
//! symbolic links, and no write can leave the root.

use crate::layer::check_name;
use crate::task::CANCELLED;
use crate::tree::{Attributes, Directory, Tree};
use crate::users::Owner;
use anyhow::{Context as _, Result, bail, ensure};
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{Mode, SFlag, UtimensatFlags, futimens, mknod, utimensat};
use nix::sys::time::TimeSpec;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{PermissionsExt, fchown, lchown, symlink};
use std::path::{Path, PathBuf};
use tokio_util::sync::CancellationToken;
use xattr::FileExt;

/// A root file system that is being written. Paths are relative to the root and have no `..` components.
pub struct Target {
    root: Directory,
    /// The owner of directories that are created implicitly.
    owner: Owner,
    /// Whether a link is followed where a directory is needed. Otherwise a directory replaces it.
    follows_links: bool,
    cancel: CancellationToken,
    /// The parent of the previous file, and its path on the node.
    parent: Option<(PathBuf, PathBuf)>,
    /// The modification times of directories, which are set after their contents.
    times: Vec<(PathBuf, i64)>,
}

impl Target {
    pub fn new(root: &Path, owner: Owner, follows_links: bool, cancel: CancellationToken) -> Self {
        let root = Directory(root.to_owned());
        Self { root, owner, follows_links, cancel, parent: None, times: Vec::new() }
    }

    /// Resolves the links in a path, if links are followed.
    pub fn resolve(&self, path: &Path) -> Result<PathBuf> {
        Ok(if self.follows_links { self.root.resolve(path)? } else { path.to_owned() })
    }

    /// Whether a path leads to a directory.
    pub fn is_directory(&self, path: &Path) -> Result<bool> {
        let resolved = self.root.resolve(path)?;
        let is_reached = self.follows_links || resolved == path;
        Ok(is_reached && self.root.item(&resolved)?.is_some_and(|item| item.is_directory()))
    }

    /// Creates a directory and its parents where they are missing, and returns the directory's path on the node.
    pub fn create_directories(&self, path: &Path) -> Result<PathBuf> {
        let mut host = self.root.0.clone();
        for name in &self.resolve(path)? {
            host.push(name);
            match fs::symlink_metadata(&host) {
                Ok(existing) if existing.is_dir() => continue,
                Ok(existing) if existing.is_symlink() => fs::remove_file(&host)?,
                Ok(_) => bail!("{name:?} is not a directory"),
                Err(_) => check_name(name)?,
            }
            fs::create_dir(&host)?;
            let (uid, gid) = self.owner;
            set_attributes(&host, &Attributes { uid, gid, ..Attributes::new(0o755, 0) })?;
        }
        Ok(host)
    }

    /// Creates a directory, or changes the attributes of the one that exists. A link to a directory is kept.
    pub fn directory(&mut self, path: &Path, attributes: &Attributes) -> Result<()> {
        let host = self.locate(path)?;
        match fs::symlink_metadata(&host) {
            Ok(existing) if existing.is_dir() => {}
            Ok(_) if self.is_directory(path)? => return Ok(()),
            Ok(_) => fs::remove_file(&host).and_then(|()| fs::create_dir(&host))?,
            Err(_) => fs::create_dir(&host)?,
        }
        set_attributes(&host, attributes)?;
        self.times.push((host, attributes.mtime));
        Ok(())
    }

    pub fn file(&mut self, path: &Path, attributes: &Attributes, content: impl Read) -> Result<()> {
        self.empty_file(path, attributes)?.fill(content)
    }

    /// Creates a file that gets its content and its attributes later.
    pub fn empty_file(&mut self, path: &Path, attributes: &Attributes) -> Result<EmptyFile> {
        let file = match File::create_new(self.locate(path)?) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                File::create_new(self.vacate(path)?)?
            }
            created => created?,
        };
        Ok(EmptyFile { file, attributes: attributes.clone(), cancel: self.cancel.clone() })
    }

    pub fn symlink(&mut self, path: &Path, attributes: &Attributes, target: &Path) -> Result<()> {
        let host = self.vacate(path)?;
        symlink(target, &host)?;
        lchown(&host, Some(attributes.uid), Some(attributes.gid))?;
        set_time(&host, attributes.mtime)
    }

    pub fn special(
        &mut self,
        path: &Path,
        attributes: &Attributes,
        format: u32,
        device: u64,
    ) -> Result<()> {
        let host = self.vacate(path)?;
        mknod(&host, SFlag::from_bits_truncate(format), Mode::empty(), device)?;
        set_attributes(&host, attributes)?;
        set_time(&host, attributes.mtime)
    }

    /// Gives an existing file another name.
    pub fn hard_link(&mut self, path: &Path, existing: &Path) -> Result<()> {
        let existing = self.locate(existing)?;
        // GNU tar writes a link to itself for a file that it is given twice.
        if existing != self.locate(path)? {
            fs::hard_link(existing, self.vacate(path)?)?;
        }
        Ok(())
    }

    /// Sets the modification times of the directories.
    pub fn finish(self) -> Result<()> {
        self.times.iter().try_for_each(|(host, mtime)| set_time(host, *mtime))
    }

    /// Creates the parents of a file, and returns the file's path on the node.
    fn locate(&mut self, path: &Path) -> Result<PathBuf> {
        ensure!(!self.cancel.is_cancelled(), CANCELLED);
        let (parent, name) = path.parent().zip(path.file_name()).context("the path has no name")?;
        check_name(name)?;
        let known = self.parent.take().filter(|(known, _)| known.as_os_str() == parent.as_os_str());
        let known = match known {
            Some(known) => known,
            None => (parent.to_owned(), self.create_directories(parent)?),
        };
        Ok(self.parent.insert(known).1.join(name))
    }

    /// Like [`Target::locate`], and removes the file that has the name.
    fn vacate(&mut self, path: &Path) -> Result<PathBuf> {
        let host = self.locate(path)?;
        match fs::symlink_metadata(&host) {
            Ok(existing) if existing.is_dir() => bail!("a file cannot replace a directory"),
            Ok(_) => fs::remove_file(&host)?,
            Err(_) => {}
        }
        Ok(host)
    }
}

/// A new, open file. Filling it uses no path, so the [`Target`] may change meanwhile.
pub struct EmptyFile {
    file: File,
    attributes: Attributes,
    cancel: CancellationToken,
}

impl EmptyFile {
    /// Writes the content, and then the attributes in the order of [`set_attributes`].
    pub fn fill(self, mut content: impl Read) -> Result<()> {
        let Self { mut file, attributes, cancel } = self;
        ensure!(!cancel.is_cancelled(), CANCELLED);
        io::copy(&mut content, &mut file)?;
        fchown(&file, Some(attributes.uid), Some(attributes.gid))?;
        for (name, value) in &attributes.xattrs {
            file.set_xattr(name, value).with_context(|| format!("failed to set {name}"))?;
        }
        file.set_permissions(Permissions::from_mode(attributes.mode))?;
        let time = TimeSpec::new(attributes.mtime, 0);
        Ok(futimens(&file, &time, &time)?)
    }
}

/// Sets everything but the time, on a file that is not a link. The owner comes first, because changing it clears the
/// set-user-ID bit and the capabilities.
pub fn set_attributes(host: &Path, attributes: &Attributes) -> Result<()> {
    lchown(host, Some(attributes.uid), Some(attributes.gid))?;
    for (name, value) in &attributes.xattrs {
        xattr::set(host, name, value).with_context(|| format!("failed to set {name}"))?;
    }
    Ok(fs::set_permissions(host, Permissions::from_mode(attributes.mode))?)
}

fn set_time(host: &Path, mtime: i64) -> Result<()> {
    let time = TimeSpec::new(mtime, 0);
    Ok(utimensat(AT_FDCWD, host, &time, &time, UtimensatFlags::NoFollowSymlink)?)
}
