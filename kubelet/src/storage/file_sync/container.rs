//! Syncs files into a running container, through the root directory of its main process.
//!
//! The image needs no tools. The container's mounts apply, including their read-only flags, and its links are followed
//! inside its root. The client's files replace the container's.

use super::{Content, Slot, State, digest_of, failed, split};
use crate::host::rooted::{Handle, if_exists};
use rkube_api::extensions::file_sync::{Change, Outcome};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The files of a container.
pub struct Files {
    pub root: Handle,
    /// The user and group of the main process, who own new entries.
    pub owner: (u32, u32),
}

impl Files {
    /// Opens the root of the process `pid`, after checking that it still belongs to the container `id`.
    pub fn of_process(pid: u32, id: &str) -> io::Result<Self> {
        let process = Handle::open(Path::new(&format!("/proc/{pid}")))?;
        let root = Handle::open(&process.join("root"))?;
        let theirs = root.metadata()?;
        let own = fs::metadata("/")?;
        if !fs::read_to_string(process.join("cgroup"))?.contains(id)
            || (theirs.dev(), theirs.ino()) == (own.dev(), own.ino())
        {
            return Err(io::Error::other("the container's files are not accessible from the node"));
        }
        let status = fs::read(process.join("status"))?;
        let status = String::from_utf8_lossy(&status);
        let field = |name: &str| {
            let ids = status.lines().find_map(|line| line.strip_prefix(name))?;
            ids.split_whitespace().next()?.parse().ok()
        };
        let owner = field("Uid:").zip(field("Gid:"));
        Ok(Self { root, owner: owner.ok_or_else(|| io::Error::other("the process has no user"))? })
    }

    pub fn apply(&self, changes: &[(&Change, Content<'_>)]) -> io::Result<Vec<Outcome>> {
        let apply = |(change, content): &(&Change, Content<'_>)| {
            self.apply_one(change, *content).map_err(|error| failed(change, &error))?;
            Ok(Outcome { record: None, conflict: false })
        };
        changes.iter().map(apply).collect()
    }

    fn apply_one(&self, change: &Change, content: Content<'_>) -> io::Result<()> {
        let (parent, name) = split(change)?;
        let Some(entry) = &change.entry else {
            return match self.root.resolve(parent).and_then(|parent| regular_slot(parent, name)) {
                Ok(slot) => remove_all(&slot),
                Err(error) if is_missing(&error) => Ok(()),
                Err(error) => Err(error),
            };
        };
        let mut slot = regular_slot(self.root.create_dirs(parent, self.owner)?, name)?;
        let wanted = State::of_entry(entry, digest_of(entry, content)?.as_deref());
        match (&wanted, &slot.state) {
            // A directory keeps its mode, and may be a link to one, as `/lib` often is.
            (State::Directory, State::Directory) => return Ok(()),
            (State::Directory, State::Link(_)) if self.is_directory(&change.path) => return Ok(()),
            (_, State::Directory) => {
                remove_all(&slot)?;
                slot.existing = None;
                slot.state = State::Absent;
            }
            _ => {}
        }
        if slot.state != wanted {
            slot.write(entry, self.owner, content)?;
        }
        slot.set_mode(entry.mode)
    }

    fn is_directory(&self, path: &str) -> bool {
        let found = self.root.resolve(Path::new(path)).and_then(|found| found.metadata());
        found.is_ok_and(|metadata| metadata.is_dir())
    }
}

fn regular_slot(parent: Handle, name: &std::ffi::OsStr) -> io::Result<Slot<'_>> {
    let existing = if_exists(parent.child(name))?;
    existing.iter().chain([&parent]).try_for_each(Handle::check_is_ordinary)?;
    Slot::of(parent, name, existing)
}

fn remove_all(slot: &Slot<'_>) -> io::Result<()> {
    match slot.state {
        State::Directory => if_exists(fs::remove_dir_all(slot.parent.join(slot.name))).map(drop),
        _ => slot.remove(),
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}
