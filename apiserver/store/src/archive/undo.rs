//! The archive's undo records, each of which reverts a series of changes to one resource.
//!
//! A record is an LZ4 block of changes, oldest first, each with its revision, namespace, name and previous object.
//! Grouping many changes in one record keeps the archive cheap: objects of one resource are similar, and sled and the
//! cipher are called once per record.

use crate::archive::view_cache::set_object;
use crate::codec::{Interner, Reader, put_bytes, put_u64, write_object};
use crate::event::Event;
use crate::object::Key;
use crate::root::Root;
use lz4_flex::block;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// The target size of a record, which ends with the revision that fills it. sled reads and writes sixteen records at a
/// time.
const RECORD_BYTES: usize = 32 << 10;

/// A compressed block of changes to one resource.
pub(crate) struct Record {
    pub(crate) resource: Arc<str>,
    /// The revision of the last change. No other record of the resource contains a change at this revision.
    pub(crate) last: u64,
    pub(crate) block: Vec<u8>,
}

/// Builds the records for events that are sorted by ascending revision.
pub(crate) fn records(events: &[Arc<Event>]) -> Vec<Record> {
    let mut by_resource = BTreeMap::<&Arc<str>, Vec<&Event>>::new();
    for event in events {
        by_resource.entry(&event.object.key.resource).or_default().push(event);
    }
    let (mut records, mut changes, mut object) = (Vec::new(), Vec::new(), Vec::new());
    for (resource, events) in by_resource {
        let mut events = events.into_iter().peekable();
        while let Some(event) = events.next() {
            put_u64(&mut changes, event.revision);
            put_bytes(&mut changes, event.object.key.namespace.as_bytes());
            put_bytes(&mut changes, event.object.key.name.as_bytes());
            object.clear();
            if let Some(previous) = &event.previous {
                write_object(&mut object, previous);
            }
            put_bytes(&mut changes, &object);
            let is_full = changes.len() >= RECORD_BYTES;
            if events.peek().is_none_or(|next| is_full && next.revision > event.revision) {
                let block = block::compress_prepend_size(&changes);
                records.push(Record { resource: resource.clone(), last: event.revision, block });
                changes.clear();
            }
        }
    }
    records
}

/// Rolls one resource of a state back to a revision.
pub(crate) struct Undo<'a> {
    root: Root,
    resource: &'a str,
    undone: HashSet<Key>,
    names: Interner,
}

impl<'a> Undo<'a> {
    pub(crate) fn new(later: &Root, resource: &'a str, revision: u64) -> Self {
        let mut root = later.clone();
        root.revision = revision;
        Self { root, resource, undone: HashSet::new(), names: Interner::default() }
    }

    /// Adds the resource's next record, oldest first. Returns `None` if the record cannot be decoded.
    pub(crate) fn add(&mut self, block: &[u8]) -> Option<()> {
        let changes = block::decompress_size_prepended(block).ok()?;
        let mut reader = Reader::new(&changes);
        while !reader.is_empty() {
            let revision = reader.u64().ok()?;
            let key = Key::new(self.resource, reader.text().ok()?, reader.text().ok()?);
            let before = reader.bytes().ok()?;
            // A key's first change after the revision holds the object as it was at the revision.
            if revision > self.root.revision && self.undone.insert(key.clone()) {
                let object = match before {
                    [] => None,
                    _ => Some(Arc::new(Reader::new(before).object(&mut self.names).ok()?)),
                };
                set_object(&mut self.root, &key, object);
            }
        }
        Some(())
    }

    pub(crate) fn finish(self) -> Root {
        self.root
    }
}
