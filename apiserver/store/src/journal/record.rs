//! The encoding of a record: the changes of consecutive revisions, in two parts.
//!
//! The *heads* have each change's time, author and key, so that a query selects changes without reading objects. The
//! *bodies* have the object before and after each change, so a change stays readable when its neighbors are missing.
//! An object is copied as it is in memory, as its difference from a base ([`crate::memory::text`]), and each base is stored
//! once per record. Most writes therefore cost the journal a few hundred bytes and no decompression.

use super::resources::SECRETS;
use super::secrets::Secret;
use super::types::{Change, Operation, Versions};
use crate::codec::{
    CodecError, Reader, put_author, put_bytes, put_count, put_header, put_key, put_u64,
};
use crate::event::{Event, EventKind};
use crate::object::{Key, Object};
use crate::stamp::Micros;
use bytes::Bytes;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

/// A record ends with the revision that reaches one of these limits. Larger records compress better, but a query
/// decompresses a whole record for one change.
const MAX_BODY_BYTES: usize = 256 << 10;
const MAX_CHANGES: usize = 256;
const OWNER_TERM: &str = "owner=";

type Read<T> = Result<T, CodecError>;

/// An event with the time that the journal records for it.
pub(super) struct Entry {
    pub(super) event: Arc<Event>,
    pub(super) time: Micros,
}

/// One record: the encoded changes of consecutive revisions.
#[derive(Default)]
pub(super) struct EncodedChanges {
    /// The revision of the last change, which identifies the record.
    pub(super) id: u64,
    /// The time of the last change.
    pub(super) time: Micros,
    pub(super) changes: usize,
    pub(super) heads: Vec<u8>,
    pub(super) bodies: Vec<u8>,
    /// The offset in `bodies` of each base, by its address. The entries keep the bases alive during encoding.
    bases: HashMap<usize, usize>,
}

impl EncodedChanges {
    /// Encodes the first entries, which ascend by revision, and removes them from the slice.
    pub(super) fn take(entries: &mut &[Entry]) -> Option<Self> {
        let mut record = Self::default();
        while let Some((entry, rest)) = entries.split_first() {
            let is_full = record.bodies.len() >= MAX_BODY_BYTES || record.changes >= MAX_CHANGES;
            if is_full && entry.event.revision > record.id {
                break;
            }
            record.put_head(entry);
            record.put_body(&entry.event);
            record.id = entry.event.revision;
            record.time = entry.time;
            record.changes += 1;
            *entries = rest;
        }
        (record.changes > 0).then_some(record)
    }

    fn put_head(&mut self, Entry { event, time }: &Entry) {
        let out = &mut self.heads;
        put_u64(out, event.revision);
        put_u64(out, event.previous.as_ref().map_or(0, |previous| previous.revision));
        put_u64(out, *time as u64);
        put_count(out, self.bodies.len());
        out.push(u8::from(event.kind == EventKind::Delete));
        put_key(out, &event.object.key);
        put_bytes(out, event.object.header.uid.as_bytes());
        let terms = &event.object.header.index;
        let former = event.previous.iter().flat_map(|previous| &previous.header.index);
        let old_and_new_terms = terms.iter().chain(former.filter(|term| !terms.contains(term)));
        let owners = old_and_new_terms.filter_map(|term| term.strip_prefix(OWNER_TERM));
        put_count(out, owners.clone().count());
        owners.for_each(|owner| put_bytes(out, owner.as_bytes()));
        out.push(u8::from(event.stamp.is_some()));
        if let Some(stamp) = &event.stamp {
            put_author(out, &stamp.author);
        }
    }

    fn put_body(&mut self, event: &Event) {
        let after = (event.kind == EventKind::Put).then_some(&*event.object);
        let objects = [event.previous.as_deref(), after];
        let mut changed = <[Vec<String>; 2]>::default();
        if &*event.object.key.resource == SECRETS {
            let secrets = objects.map(|object| object.map(Secret::parse));
            if let [Some(before), Some(after)] = &secrets {
                changed = before.changed(after);
            }
            for secret in secrets.into_iter().flatten().map(Secret::redacted) {
                // The text is stored whole, because its base may be a Secret with values.
                self.put_metadata(&secret);
                self.put_base(&secret.json());
                put_bytes(&mut self.bodies, &[]);
            }
        } else {
            objects.into_iter().flatten().for_each(|object| self.put_object(object));
        }
        for names in changed {
            put_count(&mut self.bodies, names.len());
            names.iter().for_each(|name| put_bytes(&mut self.bodies, name.as_bytes()));
        }
    }

    fn put_object(&mut self, object: &Object) {
        self.put_metadata(object);
        let (base, difference) = object.text().parts();
        let address = Arc::as_ptr(base).addr();
        match self.bases.get(&address) {
            Some(offset) => put_count(&mut self.bodies, *offset),
            None => {
                let offset = self.put_base(base);
                self.bases.insert(address, offset);
            }
        }
        put_bytes(&mut self.bodies, difference.unwrap_or_default());
    }

    fn put_metadata(&mut self, object: &Object) {
        put_u64(&mut self.bodies, object.created_revision);
        put_count(&mut self.bodies, object.splice_at as usize);
        put_count(&mut self.bodies, object.json_len());
        put_header(&mut self.bodies, &object.header);
    }

    /// Writes 0 instead of an offset, then the base. Returns the base's offset.
    fn put_base(&mut self, base: &[u8]) -> usize {
        put_count(&mut self.bodies, 0);
        let offset = self.bodies.len();
        put_bytes(&mut self.bodies, base);
        offset
    }
}

/// A change that borrows from its record's heads.
pub(super) struct Head<'a> {
    pub(super) revision: u64,
    pub(super) previous_revision: u64,
    pub(super) time: Micros,
    /// The encoded head.
    pub(super) encoded: &'a [u8],
    /// Where its objects start in the bodies.
    pub(super) offset: usize,
    is_deletion: bool,
    pub(super) resource: &'a str,
    pub(super) namespace: &'a str,
    pub(super) name: &'a str,
    uid: &'a str,
    pub(super) owners: Vec<&'a str>,
    /// The encoded author.
    author: Option<Reader<'a>>,
}

impl<'a> Head<'a> {
    /// Decodes a record's heads, oldest first.
    pub(super) fn all(heads: &'a [u8]) -> Read<Vec<Self>> {
        let mut reader = Reader::new(heads);
        let mut heads = Vec::new();
        while !reader.is_empty() {
            heads.push(Self::read(&mut reader)?);
        }
        Ok(heads)
    }

    fn read(reader: &mut Reader<'a>) -> Read<Self> {
        let rest = reader.remaining();
        let head = Self {
            encoded: &[],
            revision: reader.u64()?,
            previous_revision: reader.u64()?,
            time: reader.u64()? as Micros,
            offset: reader.count()?,
            is_deletion: reader.u8()? != 0,
            resource: reader.text()?,
            namespace: reader.text()?,
            name: reader.text()?,
            uid: reader.text()?,
            owners: reader.list(Reader::text)?,
            author: if reader.u8()? != 0 { Some(reader.skip_author()?) } else { None },
        };
        Ok(Self { encoded: &rest[..rest.len() - reader.remaining().len()], ..head })
    }

    /// The parts of the bodies that hold the bases which this change shares with earlier ones.
    pub(super) fn shared_bases(&self, bodies: &[u8]) -> Read<Vec<Range<usize>>> {
        let mut reader = reader_at(bodies, self.offset)?;
        let mut ranges = Vec::new();
        for _ in 0..usize::from(self.previous_revision != 0) + usize::from(!self.is_deletion) {
            let _metadata = (reader.u64()?, reader.count()?, reader.count()?, reader.header()?);
            match reader.count()? {
                0 => _ = reader.bytes()?,
                offset => {
                    let mut base = reader_at(bodies, offset)?;
                    base.bytes()?;
                    ranges.push(offset..bodies.len() - base.remaining().len());
                }
            }
            reader.bytes()?;
        }
        Ok(ranges)
    }

    pub(super) fn into_change(self, record: u64) -> Read<Change> {
        Ok(Change {
            revision: self.revision,
            time: self.time,
            author: self.author.map(|mut author| author.author()).transpose()?,
            key: Key::new(self.resource, self.namespace, self.name),
            operation: match (self.is_deletion, self.previous_revision) {
                (true, _) => Operation::Delete,
                (false, 0) => Operation::Create,
                (false, _) => Operation::Update,
            },
            previous_revision: self.previous_revision,
            uid: self.uid.into(),
            owners: self.owners.into_iter().map(Into::into).collect(),
            location: (record, self.offset),
        })
    }
}

fn reader_at(bodies: &[u8], offset: usize) -> Read<Reader<'_>> {
    bodies.get(offset..).map(Reader::new).ok_or(CodecError::Short)
}

/// Decodes the objects of a change from its record's bodies.
pub(super) fn read_versions(bodies: &[u8], change: &Change) -> Read<Versions> {
    let mut reader = reader_at(bodies, change.location.1)?;
    let mut object = |revision| {
        let created = reader.u64()?;
        let splice_at = reader.count()? as u32;
        let len = reader.count()?;
        let header = reader.header()?;
        let base = match reader.count()? {
            0 => reader.bytes()?,
            offset => reader_at(bodies, offset)?.bytes()?,
        };
        let json = match reader.bytes()? {
            [] => Bytes::copy_from_slice(base),
            difference => lz4_flex::block::decompress_with_dict(difference, len, base)
                .map_err(|_| CodecError::Range)?
                .into(),
        };
        let key = change.key.clone();
        let object = Object::from_parts(key, revision, created, json, splice_at, header);
        object.map(Arc::new).ok_or(CodecError::Range)
    };
    let before = (change.operation != Operation::Create).then(|| object(change.previous_revision));
    let after = (change.operation != Operation::Delete).then(|| object(change.revision));
    let before = before.transpose()?;
    let after = after.transpose()?;
    let mut names = || reader.list(|reader| reader.text().map(str::to_owned));
    Ok(Versions { before, after, changed_keys: names()?, changed_annotations: names()? })
}
