//! Copies a tree of files that containers may change meanwhile, and later only its differences.
//!
//! A [`Walker`] describes the tree as [`Change`]s, and a [`Mirror`] applies them, directly or after [`wire`] has carried
//! them to another node.
//!
//! # Guarantees
//!
//! - Both use [`crate::host::rooted`], so neither follows a link. Changes from another node cannot reach outside the
//!   mirror's root.
//! - If the tree was at rest during a pass, the mirror then has the same names, content, hard links, owners, modes and
//!   modification times. After any other pass, it may have a mixture of several moments.
//! - An entry is skipped only if it cannot have changed since the previous pass; [`walker`] has the argument.
//! - A truncated stream is an error.
//!
//! # Assumptions
//!
//! - The mirror has applied every change of the walker's earlier passes, and nothing else writes to it. A walker remembers
//!   an entry before its sink has accepted it, so it must not be used again after a failed pass.
//! - The wall clock, from which the kernel takes each ctime, is not set back.
//! - The caller checks [`Mirror::lacks_attributes`], and syncs the mirror if that must be durable.

mod mirror;
#[cfg(test)]
mod tests;
mod walker;
pub mod wire;

pub use mirror::Mirror;
pub use walker::{Pass, Walker};

use crate::host::rooted::Handle;
use nix::errno::Errno;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io::{self, Take};
use std::os::unix::fs::MetadataExt;

/// Receives each change, with the content of an extent.
pub type Sink<'a> = dyn FnMut(Change, Option<Take<&File>>) -> io::Result<()> + 'a;

/// A path is relative to the root, whose own path is empty.
#[derive(Debug, Deserialize, Serialize)]
pub enum Change {
    /// Ensures that the path is a directory with no other entries than these.
    Directory(OsString, BTreeSet<OsString>),
    /// Replaces whatever is at the path.
    Create(OsString, Entry),
    /// Data of the file that was created last.
    Extent {
        offset: u64,
        length: u64,
    },
    Attributes(OsString, Attributes),
}

#[derive(Debug, Deserialize, Serialize)]
pub enum Entry {
    /// A file that is one hole.
    File {
        length: u64,
    },
    /// A further name of the file at this path.
    HardLink(OsString),
    Symlink(OsString),
    /// A FIFO, a socket or a device.
    Special {
        mode: u32,
        device: u64,
    },
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Attributes {
    owner: (u32, u32),
    /// With the file's type.
    pub mode: u32,
    /// The last access and the last modification.
    times: [(i64, i64); 2],
    pub extended: Vec<(OsString, Vec<u8>)>,
}

impl Attributes {
    pub fn read(entry: &Handle, metadata: &Metadata) -> io::Result<Self> {
        let mut extended = Vec::new();
        for name in extended_names(entry)? {
            extended.extend(xattr::get_deref(entry.path(), &name)?.map(|value| (name, value)));
        }
        Ok(Attributes {
            owner: (metadata.uid(), metadata.gid()),
            mode: metadata.mode(),
            times: [
                (metadata.atime(), metadata.atime_nsec()),
                (metadata.mtime(), metadata.mtime_nsec()),
            ],
            extended,
        })
    }

    /// Returns false if the file system does not support one of the extended attributes.
    pub fn apply(&self, entry: &Handle) -> io::Result<bool> {
        // These are outdated, or inherited from the directory's default ACL.
        for name in extended_names(entry)? {
            xattr::remove_deref(entry.path(), name)?;
        }
        entry.set_access(self.owner, self.mode)?;
        let mut is_complete = true;
        for (name, value) in &self.extended {
            is_complete &= if_supported(xattr::set_deref(entry.path(), name, value))?.is_some();
        }
        let [accessed, modified] = self.times.map(|(seconds, nanos)| TimeSpec::new(seconds, nanos));
        utimensat(AT_FDCWD, &entry.path(), &accessed, &modified, UtimensatFlags::FollowSymlink)?;
        Ok(is_complete)
    }
}

/// The extended attributes, except those of the node's security modules.
fn extended_names(entry: &Handle) -> io::Result<impl Iterator<Item = OsString> + use<>> {
    let names = if_supported(xattr::list_deref(entry.path()))?.into_iter().flatten();
    let prefixes = ["user.", "trusted.", "system.posix_acl_", "security.capability"];
    Ok(names.filter(move |name| {
        prefixes.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
    }))
}

/// Turns the error of a file system without extended attributes into `None`.
fn if_supported<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.raw_os_error() == Some(Errno::EOPNOTSUPP as i32) => Ok(None),
        result => result.map(Some),
    }
}
