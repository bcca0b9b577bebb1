//! Converts the archive of earlier releases (`history/3`) into the beginning of the journal.
//!
//! The archive has neither times nor authors, and only the object before each change. The object after it is found by
//! undoing the changes from a known state, newest first. In the archive, the key `c` + revision + resource holds the
//! changes of that resource up to that revision, and `m` the range of revisions that is complete.

use super::database::{Database, damaged, key, number, open_sled};
use super::queue::Run;
use super::record::Entry;
use super::resources::is_omitted;
use super::types::{GapReason, Result, Start};
use super::writer::Writer;
use crate::codec::{Interner, Reader};
use crate::event::Event;
use crate::memory::root::Root;
use crate::memory::view::View;
use crate::object::{Key, Object};
use crate::stamp::Micros;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// The archive's directory in `history/`.
pub(super) const ARCHIVE_DIR: &str = "3";
const CHANGES: u8 = b'c';
/// Changes are converted once this many bytes of objects were read.
const BATCH_BYTES: usize = if cfg!(test) { 1 << 10 } else { 2 << 20 };

/// For each revision, the changed keys with their previous objects.
type Undo = BTreeMap<u64, Vec<(Key, Option<Arc<Object>>)>>;

/// Fills an empty journal with the archive's changes before a run, dated `time`. The view must be in the run.
pub(super) fn migrate(
    dir: &Path,
    writer: &mut Writer,
    (run, view): (&Run, &View),
    time: Micros,
) -> Result<()> {
    let archive = Database { sled: open_sled(dir)?, cipher: writer.database.cipher.clone() };
    let range = archive.sled.get(b"m")?.unwrap_or_default();
    let mut range = Reader::new(&range);
    let since = range.u64().unwrap_or(0);
    let last = range.u64().unwrap_or(0);
    if since >= run.after {
        // The log still has all of the archive's changes.
        return Ok(());
    }
    if last < run.after || !(run.after..=run.through).contains(&view.revision()) {
        return Err(damaged("the archive does not reach the current state"));
    }
    let mut root = Root::clone(&view.0);
    let events = run.entries.iter().rev().map(|entry| &entry.event);
    for event in events.filter(|event| event.revision <= view.revision()) {
        root.set(&event.object.key, event.previous.clone());
    }
    let mut undo = Undo::new();
    let mut names = Interner::default();
    let mut bytes = 0;
    for record in archive.sled.range(key(CHANGES, [since + 1])..key(CHANGES + 1, [])).rev() {
        let (place, sealed) = record?;
        let last = number(&place, 0)?;
        let resource = String::from_utf8_lossy(&place[1 + size_of::<u64>()..]);
        if is_omitted(&resource) {
            continue;
        }
        if bytes >= BATCH_BYTES {
            // No remaining record has a change after this one's last.
            convert(undo.split_off(&(last + 1)), &mut root, writer, time)?;
            bytes = 0;
        }
        let changes = archive.open(&place, &sealed);
        let changes = changes.ok_or_else(|| damaged("failed to decrypt the archive"))?;
        bytes += changes.len();
        let mut reader = Reader::new(&changes);
        while !reader.is_empty() {
            let revision = reader.u64()?;
            let key = Key::new(&resource, reader.text()?, reader.text()?);
            let before = reader.bytes()?;
            if (since + 1..=run.after).contains(&revision) {
                let before = (!before.is_empty()).then(|| Reader::new(before).object(&mut names));
                undo.entry(revision).or_default().push((key, before.transpose()?.map(Arc::new)));
            }
        }
    }
    convert(undo, &mut root, writer, time)?;
    let reason = (since > 0).then_some(GapReason::NotRecorded);
    writer.summary.start = Start { revision: since, time, reason };
    writer.summary.last = run.after;
    writer.summary.last_time = time;
    writer.database.commit(sled::Batch::default(), &writer.summary)
}

/// Undoes changes in `root`, and writes their records. The summary is written only after all of them.
fn convert(undo: Undo, root: &mut Root, writer: &mut Writer, time: Micros) -> Result<()> {
    let mut entries = Vec::new();
    for (revision, changes) in undo.into_iter().rev() {
        for (key, before) in changes {
            let event = match (root.get(&key), before.clone()) {
                (Some(after), before) if after.revision == revision => {
                    Event::put(after.clone(), before)
                }
                (None, Some(before)) => Event::delete(before.at_revision(revision).into(), before),
                _ => return Err(damaged("the archive does not match the current state")),
            };
            root.set(&key, before);
            entries.push(Entry { event: Arc::new(event), time });
        }
    }
    entries.reverse();
    let batch = writer.encode(&entries);
    Ok(writer.database.sled.apply_batch(batch)?)
}
