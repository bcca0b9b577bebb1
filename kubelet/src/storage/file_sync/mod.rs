//! Applies the changes that `rkubectl compose` sends ([`rkube_api::extensions::file_sync`]) to a local volume or a container.
//!
//! A file is overwritten in place, because a bind mount of it would not show a replacement. A request is complete before
//! anything is written, so an interrupted client leaves no partial file. All functions do disk I/O.

pub mod container;
mod journal;
mod spool;
#[cfg(test)]
mod tests;
pub mod volume;

use crate::host::rooted::{Handle, if_exists};
use nix::errno::Errno;
use rkube_api::extensions::file_sync::{Change, Entry, Kind};
use sha2::{Digest, Sha256};
use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;

pub use spool::{Content, receive};

/// The mode bits that are copied: all except the set-ID bits.
const MODE_MASK: u32 = 0o1777;

/// What a path holds, as far as it matters for a comparison.
#[derive(Debug, Eq, PartialEq)]
enum State {
    Absent,
    Directory,
    /// A file with this digest.
    File(String),
    /// A link with this target.
    Link(String),
    Other,
}

impl State {
    fn of(existing: &Handle) -> io::Result<Self> {
        Ok(match existing.metadata()?.file_type() {
            kind if kind.is_dir() => State::Directory,
            kind if kind.is_symlink() => State::Link(existing.target()?.display().to_string()),
            kind if kind.is_file() => State::File(digest(File::open(existing.path())?)?),
            _ => State::Other,
        })
    }

    fn of_entry(entry: &Entry, digest: Option<&str>) -> Self {
        match &entry.kind {
            Kind::Directory => Self::Directory,
            Kind::File { .. } => Self::File(digest.unwrap_or_default().to_owned()),
            Kind::Link { target } => Self::Link(target.clone()),
        }
    }
}

/// A name in a directory, with the entry that it had when it was inspected.
struct Slot<'a> {
    parent: Handle,
    name: &'a OsStr,
    existing: Option<Handle>,
    state: State,
}

impl<'a> Slot<'a> {
    fn inspect(parent: Handle, name: &'a OsStr) -> io::Result<Self> {
        let existing = if_exists(parent.child(name))?;
        Self::of(parent, name, existing)
    }

    fn of(parent: Handle, name: &'a OsStr, existing: Option<Handle>) -> io::Result<Self> {
        let state = existing.as_ref().map_or(Ok(State::Absent), State::of)?;
        Ok(Self { parent, name, existing, state })
    }

    /// Removes the entry. A directory must be empty.
    fn remove(&self) -> io::Result<()> {
        let path = self.parent.join(self.name);
        match self.state {
            State::Absent => Ok(()),
            State::Directory => if_exists(fs::remove_dir(path)).map(drop),
            _ => if_exists(fs::remove_file(path)).map(drop),
        }
    }

    fn set_mode(&self, mode: u32) -> io::Result<()> {
        match (&self.existing, &self.state) {
            (Some(handle), State::Directory | State::File(_)) => {
                fs::set_permissions(handle.path(), Permissions::from_mode(mode & MODE_MASK))
            }
            _ => Ok(()),
        }
    }

    /// Puts an entry in place of what the slot has. An existing file keeps its owner and mode.
    fn write(&self, entry: &Entry, owner: (u32, u32), content: Content<'_>) -> io::Result<()> {
        let mode = entry.mode & MODE_MASK;
        if let (Kind::File { .. }, State::File(_), Some(existing)) =
            (&entry.kind, &self.state, &self.existing)
        {
            match OpenOptions::new().write(true).truncate(true).open(existing.path()) {
                // A running program can only be replaced.
                Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {}
                opened => {
                    io::copy(&mut content.open()?, &mut opened?)?;
                    // The kernel does not clear the set-ID bits when root writes.
                    return self.set_mode(existing.metadata()?.mode());
                }
            }
        }
        self.remove()?;
        match &entry.kind {
            Kind::Directory => self.parent.create_dir(self.name, owner, mode).map(drop),
            Kind::File { .. } => {
                let (mut file, created) = self.parent.create_file(self.name)?;
                created.set_access(owner, mode)?;
                io::copy(&mut content.open()?, &mut file).map(drop)
            }
            Kind::Link { target } => {
                let path = self.parent.join(self.name);
                symlink(target, &path)?;
                std::os::unix::fs::lchown(path, Some(owner.0), Some(owner.1))
            }
        }
    }
}

/// The parent and the name of a change's path.
fn split(change: &Change) -> io::Result<(&Path, &OsStr)> {
    let path = Path::new(&change.path);
    path.parent().zip(path.file_name()).ok_or_else(|| Errno::EINVAL.into())
}

/// The digest of a change's content, if it is for a file.
fn digest_of(entry: &Entry, content: Content<'_>) -> io::Result<Option<String>> {
    matches!(entry.kind, Kind::File { .. }).then(|| digest(content.open()?)).transpose()
}

fn digest(mut reader: impl Read) -> io::Result<String> {
    let mut hasher = Sha256::new();
    let mut buffer = [0; 32 << 10];
    while let count @ 1.. = reader.read(&mut buffer)? {
        hasher.update(&buffer[..count]);
    }
    Ok(rkube_api::hex(&hasher.finalize()))
}

/// Adds the path of a change to its error.
fn failed(change: &Change, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("failed to update {:?}: {error}", change.path))
}
