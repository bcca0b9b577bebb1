//! Uploads into a volume, where containers write too.
//!
//! An entry is replaced or removed only if it still is what the previous upload put there. No link is followed.

use super::journal::Journal;
use super::{Content, MODE_MASK, Slot, State, digest_of, failed, split};
use crate::host::rooted::Handle;
use crate::storage::archive::pack_selected;
use nix::errno::Errno;
use rkube_api::extensions::file_sync::{CHANGES, Change, Manifest, Outcome, UploadedEntry};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub use super::journal::read as manifest;

/// Applies changes to the volume at `root`, and records them in `state_dir`.
pub fn apply(
    root: &Handle,
    state_dir: &Path,
    changes: &[(&Change, Content<'_>)],
) -> io::Result<Vec<Outcome>> {
    if changes.is_empty() {
        return Ok(Vec::new());
    }
    let mut journal = Journal::open(state_dir)?;
    let mut outcomes = Vec::new();
    let result = changes.iter().try_for_each(|(change, content)| {
        let outcome = apply_one(root, &mut journal, change, *content).or_else(|error| {
            is_obstacle(&error).then(|| skipped(change)).ok_or_else(|| failed(change, &error))
        });
        outcome.map(|outcome| outcomes.push(outcome))
    });
    // A file that has a record is not sent again, so it must be on the disk first.
    root.sync_file_system()?;
    for ((change, _), outcome) in changes.iter().zip(&outcomes) {
        journal.append(&change.path, outcome.record.as_ref())?;
    }
    journal.sync()?;
    result.map(|()| outcomes)
}

/// Whether an error comes from something that a container put in the way.
fn is_obstacle(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw);
    matches!(
        errno,
        Some(Errno::ELOOP | Errno::ENOTDIR | Errno::ENOTEMPTY | Errno::EEXIST | Errno::EISDIR)
    )
}

/// After a skipped removal, the entry belongs to the containers. Their files in a directory are no conflict.
fn skipped(change: &Change) -> Outcome {
    match change.entry {
        Some(_) => Outcome { record: change.previous.clone(), conflict: true },
        None => Outcome { record: None, conflict: false },
    }
}

/// Whether the entry is absent, or is what the previous upload put there.
fn is_replaceable(current: &State, previous: Option<&UploadedEntry>) -> bool {
    match (current, previous) {
        (State::Absent, _) => true,
        (State::File(_), Some(record)) if record.is_partial() => true,
        (_, Some(record)) => *current == State::of_entry(&record.entry, record.digest.as_deref()),
        (_, None) => false,
    }
}

fn apply_one(
    root: &Handle,
    journal: &mut Journal,
    change: &Change,
    content: Content<'_>,
) -> io::Result<Outcome> {
    let (parent, name) = split(change)?;
    let parent = match root.descend(parent, change.entry.as_ref().map(|entry| entry.owner)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(skipped(change)),
        parent => parent?,
    };
    let slot = Slot::inspect(parent, name)?;
    let previous = change.previous.as_ref();
    let is_replaceable = is_replaceable(&slot.state, previous);
    let Some(entry) = &change.entry else {
        if is_replaceable {
            slot.remove()?;
        }
        return Ok(Outcome { record: None, conflict: !is_replaceable });
    };
    let record = UploadedEntry { entry: entry.clone(), digest: digest_of(entry, content)? };
    let wanted = State::of_entry(entry, record.digest.as_deref());
    let was = previous.map(|previous| State::of_entry(&previous.entry, previous.digest.as_deref()));
    if slot.state == wanted {
        // A pod that started before the first upload created the directory for its subPath.
        if let (None, State::Directory, Some(existing)) = (previous, &slot.state, &slot.existing)
            && std::fs::read_dir(existing.path())?.next().is_none()
        {
            existing.set_access(entry.owner, entry.mode & MODE_MASK)?;
        }
    } else if is_replaceable {
        if record.digest.is_some() {
            journal.append(
                &change.path,
                Some(&UploadedEntry { entry: entry.clone(), digest: None }),
            )?;
        }
        slot.write(entry, entry.owner, content)?;
    } else if was.as_ref() == Some(&wanted) {
        // Only the file's time differs on the client, so the container's version is the newer one.
        return Ok(Outcome { record: Some(record), conflict: false });
    } else {
        return Ok(skipped(change));
    }
    if previous.is_some_and(|previous| previous.entry.mode != entry.mode || previous.is_partial()) {
        slot.set_mode(entry.mode)?;
    }
    Ok(Outcome { record: Some(record), conflict: false })
}

/// Packs what containers have written at and below `path` since a time, and what differs from the upload.
pub fn pack_changes(
    root: &Handle,
    uploaded: &Manifest,
    path: &str,
    since: jiff::Timestamp,
    to: impl io::Write,
) -> io::Result<()> {
    let is_changed = |name: &Path, entry: &Handle, metadata: &Metadata| {
        // Some file systems store whole seconds.
        let nanoseconds = if metadata.ctime_nsec() == 0 { i64::MAX } else { metadata.ctime_nsec() };
        if (metadata.ctime(), nanoseconds) < (since.as_second(), since.subsec_nanosecond().into()) {
            return Ok(false);
        }
        let in_volume = PathBuf::from_iter([path.as_ref()].into_iter().chain(name.iter().skip(1)));
        let Some(record) = in_volume.to_str().and_then(|path| uploaded.get(path)) else {
            return Ok(true);
        };
        let has_new_mode = metadata.is_file() && (metadata.mode() ^ record.entry.mode) & 0o777 != 0;
        let as_uploaded = State::of_entry(&record.entry, record.digest.as_deref());
        Ok(has_new_mode || State::of(entry)? != as_uploaded)
    };
    pack_selected(&root.descend(Path::new(path), None)?, Path::new(CHANGES), &is_changed, to)
}
