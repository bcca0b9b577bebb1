//! Finds what has changed in a tree since the previous pass.
//!
//! An entry counts as unchanged if it has the same path, inode and ctime, and if that ctime was earlier than a sync of
//! the file system. The sync is required: a repeated write through `mmap` changes no timestamp until its page has been
//! written back.

use super::{Attributes, Change, Entry, Sink};
use crate::host::rooted::{Handle, MAX_DEPTH, if_exists};
use nix::errno::Errno;
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use nix::unistd::{Whence, lseek};
use sha2::{Digest, Sha256};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Covers timestamps in whole seconds, and a write that is in progress after it has set the ctime.
const CLOCK_MARGIN_SECONDS: i64 = 2;
/// A sink can cancel the pass after each extent.
const MAX_EXTENT_BYTES: u64 = 16 << 20;

#[derive(Clone, Default)]
pub struct Walker {
    /// An entry with an earlier ctime cannot change without getting a new one.
    settled_before: i64,
    /// The stamps of the settled entries of the previous pass.
    known: HashSet<u128>,
}

/// What a pass found.
#[derive(Debug, Default)]
pub struct Pass {
    pub has_changed: bool,
    /// The disk space of the whole tree.
    pub bytes: u64,
    /// A later pass has the same value only if nothing has changed. `None` if an entry was not settled.
    pub fingerprint: Option<u128>,
    /// A symbolic link whose target is not valid UTF-8.
    pub non_utf8_link: Option<PathBuf>,
}

impl Walker {
    /// Syncs the tree's file system. Without this, every pass reports everything.
    pub fn sync(&mut self, root: &Handle) -> io::Result<()> {
        // tmpfs never writes pages back.
        if statfs(&root.path())?.filesystem_type() != TMPFS_MAGIC {
            self.settled_before = jiff::Timestamp::now().as_second() - CLOCK_MARGIN_SECONDS;
        }
        root.sync_file_system()
    }

    /// Reports the changes since the previous pass. A mirror of them is exact if the tree was at rest during this one.
    pub fn pass(&mut self, root: &Handle, sink: &mut Sink<'_>) -> io::Result<Pass> {
        self.pass_as(root, Path::new(""), sink)
    }

    /// Like [`Self::pass`], for an entry of any type that has this path in the mirror.
    pub fn pass_as(
        &mut self,
        entry: &Handle,
        path: &Path,
        sink: &mut Sink<'_>,
    ) -> io::Result<Pass> {
        let previous = std::mem::take(&mut self.known);
        let found = Pass { fingerprint: Some(0), ..Pass::default() };
        let mut walk = Walk { walker: self, previous, linked: HashMap::new(), found, sink };
        walk.found.has_changed = walk.visit(entry, path)?;
        Ok(walk.found)
    }
}

struct Walk<'a, 'b> {
    walker: &'a mut Walker,
    previous: HashSet<u128>,
    /// The first path of each file that has hard links, by device and inode.
    linked: HashMap<(u64, u64), PathBuf>,
    found: Pass,
    sink: &'a mut Sink<'b>,
}

impl Walk<'_, '_> {
    /// Returns whether the entry or anything below it has changed.
    fn visit(&mut self, entry: &Handle, path: &Path) -> io::Result<bool> {
        let metadata = entry.metadata()?;
        let first = if metadata.is_file() && metadata.nlink() > 1 {
            self.linked.entry((metadata.dev(), metadata.ino())).or_insert(path.into()).clone()
        } else {
            path.into()
        };
        let mut has_changed = self.record(path, &first, &metadata);
        if first != path {
            if has_changed {
                (self.sink)(Change::Create(path.into(), Entry::HardLink(first.into())), None)?;
            }
            return Ok(has_changed);
        }
        self.found.bytes += metadata.blocks() * 512;
        if metadata.is_symlink() && entry.target()?.to_str().is_none() {
            self.found.non_utf8_link = Some(path.into());
        }
        if metadata.is_dir() {
            has_changed = self.visit_directory(entry, path, has_changed)?;
        } else if has_changed {
            self.create(entry, path, &metadata)?;
        }
        if has_changed {
            (self.sink)(
                Change::Attributes(path.into(), Attributes::read(entry, &metadata)?),
                None,
            )?;
        }
        Ok(has_changed)
    }

    /// Remembers an entry for the next pass. Returns whether the previous pass lacks it.
    fn record(&mut self, path: &Path, first: &Path, metadata: &Metadata) -> bool {
        let state = (metadata.ino(), metadata.ctime(), metadata.ctime_nsec(), metadata.len());
        let digest = Sha256::digest(format!("{path:?} {first:?} {state:?}"));
        let stamp = u128::from_le_bytes(std::array::from_fn(|index| digest[index]));
        if metadata.ctime() < self.walker.settled_before {
            self.walker.known.insert(stamp);
            self.found.fingerprint = self.found.fingerprint.map(|sum| sum.wrapping_add(stamp));
        } else {
            self.found.fingerprint = None;
        }
        !self.previous.contains(&stamp)
    }

    fn visit_directory(
        &mut self,
        dir: &Handle,
        path: &Path,
        mut has_changed: bool,
    ) -> io::Result<bool> {
        if path.components().count() > MAX_DEPTH {
            let message = format!("directories are nested more than {MAX_DEPTH} levels deep");
            return Err(io::Error::other(message));
        }
        let names = fs::read_dir(dir.path())?.map(|entry| Ok(entry?.file_name()));
        let names: BTreeSet<_> = names.collect::<io::Result<_>>()?;
        if has_changed {
            (self.sink)(Change::Directory(path.into(), names.clone()), None)?;
        }
        for name in names {
            // A name that is gone has changed the directory, which the next pass notices.
            if let Some(child) = if_exists(dir.child(&name))? {
                has_changed |= self.visit(&child, &path.join(&name))?;
            }
        }
        Ok(has_changed)
    }

    fn create(&mut self, entry: &Handle, path: &Path, metadata: &Metadata) -> io::Result<()> {
        let created = match metadata.file_type() {
            kind if kind.is_file() => Entry::File { length: metadata.len() },
            kind if kind.is_symlink() => Entry::Symlink(entry.target()?.into()),
            _ => Entry::Special { mode: metadata.mode(), device: metadata.rdev() },
        };
        (self.sink)(Change::Create(path.into(), created), None)?;
        if !metadata.is_file() {
            return Ok(());
        }
        let file = File::open(entry.path())?;
        let mut end = 0;
        // The end of a growing file is left to the next pass.
        let seek = |from: u64, whence| match lseek(&file, from.cast_signed(), whence) {
            Err(Errno::ENXIO) => Ok(metadata.len()),
            found => found.map(|offset| offset.cast_unsigned().min(metadata.len())),
        };
        while end < metadata.len() {
            let mut offset = seek(end, Whence::SeekData)?;
            end = seek(offset, Whence::SeekHole)?;
            while offset < end {
                let length = (end - offset).min(MAX_EXTENT_BYTES);
                (&file).seek(SeekFrom::Start(offset))?;
                (self.sink)(Change::Extent { offset, length }, Some((&file).take(length)))?;
                offset += length;
            }
        }
        Ok(())
    }
}
