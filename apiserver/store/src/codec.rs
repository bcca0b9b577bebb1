//! The encoding of commands and objects in log entries and snapshots: compact, without JSON to
//! parse, versioned by the records that contain them.
//!
//! A proposal is an item: its kind, its request id, the index that its sender had applied when it
//! first sent it (`since`), and a body. An entry is a version and items with their lengths, so a
//! leader can batch forwarded items without encoding them again.
//!
//! Numbers are little-endian or LEB128, texts and byte strings carry their length. Reading never
//! panics and never allocates more than the input has.

use crate::command::{Command, Precondition, Write};
use crate::member::{MemberChange, MemberInfo};
use crate::object::{Header, Key, NewObject, Object};
use crate::stamp::{Author, Micros, Stamp};
use crate::state::StoredOutcome;
use bytes::Bytes;
use std::collections::HashSet;
use std::sync::Arc;

/// The newest version of log entries that this binary reads, and writes once all members read it. It is the first byte
/// of every entry with items.
pub const ENTRY_VERSION: u8 = 3;
/// The first version whose commands may have a stamp.
const STAMP_VERSION: u8 = 3;
/// The version assumed of members that have not published theirs.
pub(crate) const OLDEST_ENTRY_VERSION: u8 = 2;

const ITEM_COMMAND: u8 = 1;
const ITEM_CHANGE: u8 = 2;
/// The body is a stamp, followed by the body of a command.
const ITEM_STAMPED_COMMAND: u8 = 3;
/// Offset of `since` in an item.
const SINCE_OFFSET: usize = 17;
/// The size of an item's kind, request id and `since`.
pub(crate) const ITEM_HEADER_BYTES: usize = 25;

/// A decoding error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CodecError {
    #[error("is truncated")]
    Short,
    #[error("text is not UTF-8")]
    Text,
    #[error("unknown tag {0}")]
    Tag(u8),
    #[error("unknown version {0}")]
    Version(u8),
    #[error("a number is out of range")]
    Range,
}

type Read<T> = Result<T, CodecError>;

/// Interns frequently repeated strings: resources and namespaces.
#[derive(Default)]
pub(crate) struct Interner(HashSet<Arc<str>>);

/// The number of interned strings at which unused ones are dropped.
const SWEEP_THRESHOLD: usize = 4096;

impl Interner {
    pub(crate) fn intern(&mut self, name: &str) -> Arc<str> {
        if let Some(known) = self.0.get(name) {
            return known.clone();
        }
        if self.0.len() >= SWEEP_THRESHOLD {
            self.0.retain(|name| Arc::strong_count(name) > 1);
        }
        let name: Arc<str> = name.into();
        self.0.insert(name.clone());
        name
    }
}

pub(crate) fn put_u64(out: &mut Vec<u8>, n: u64) {
    out.extend_from_slice(&n.to_le_bytes());
}

/// Appends a number in LEB128.
pub(crate) fn put_count(out: &mut Vec<u8>, mut n: usize) {
    while n >= 0x80 {
        out.push(n as u8 | 0x80);
        n >>= 7;
    }
    out.push(n as u8);
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.extend_from_slice(bytes);
}

pub(crate) fn put_key(out: &mut Vec<u8>, key: &Key) {
    put_bytes(out, key.resource.as_bytes());
    put_bytes(out, key.namespace.as_bytes());
    put_bytes(out, key.name.as_bytes());
}

pub(crate) fn put_header(out: &mut Vec<u8>, header: &Header) {
    put_bytes(out, header.uid.as_bytes());
    put_count(out, header.labels.len());
    for (name, value) in &header.labels {
        put_bytes(out, name.as_bytes());
        put_bytes(out, value.as_bytes());
    }
    for texts in [&header.fields, &header.index] {
        put_count(out, texts.len());
        texts.iter().for_each(|text| put_bytes(out, text.as_bytes()));
    }
    let flags = u8::from(header.terminating) | (u8::from(header.expires_at.is_some()) << 1);
    out.push(flags);
    if let Some(at) = header.expires_at {
        put_u64(out, at as u64);
    }
}

/// Writes an author, as [`Reader::author`] reads it.
pub(crate) fn put_author(out: &mut Vec<u8>, author: &Author) {
    let Author { user, impersonator, client, verb, subresource } = author;
    let texts: [_; AUTHOR_TEXTS] = [user, impersonator, client, verb, subresource];
    texts.into_iter().for_each(|text| put_bytes(out, text.as_bytes()));
}

const AUTHOR_TEXTS: usize = 5;

/// A request in a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Item {
    Command { since: u64, command: Command },
    Change { request_id: u128, change: MemberChange },
}

fn write_item_head(out: &mut Vec<u8>, kind: u8, request_id: u128) {
    out.push(kind);
    out.extend_from_slice(&request_id.to_le_bytes());
    put_u64(out, 0);
}

/// Writes an item with a command; `since` is stamped later.
pub(crate) fn write_command(out: &mut Vec<u8>, command: &Command) {
    let kind = if command.stamp.is_some() { ITEM_STAMPED_COMMAND } else { ITEM_COMMAND };
    write_item_head(out, kind, command.request_id);
    if let Some(stamp) = &command.stamp {
        put_u64(out, stamp.time as u64);
        put_author(out, &stamp.author);
    }
    write_command_body(out, command);
}

/// Converts an item for members that read only entries up to `version`. Returns `None` if they can read it as it is.
pub(crate) fn downgrade(item: &[u8], version: u8) -> Option<Vec<u8>> {
    if version >= STAMP_VERSION || item.first() != Some(&ITEM_STAMPED_COMMAND) {
        return None;
    }
    let (head, body) = item.split_at_checked(ITEM_HEADER_BYTES)?;
    let mut body = Reader::new(body);
    body.stamp().ok()?;
    Some([&[ITEM_COMMAND], &head[1..], body.rest()].concat())
}

/// Encodes an item with a membership change.
pub(crate) fn change_item(request_id: u128, change: &MemberChange) -> Vec<u8> {
    let mut out = Vec::with_capacity(ITEM_HEADER_BYTES + 128);
    write_item_head(&mut out, ITEM_CHANGE, request_id);
    write_change(&mut out, change);
    out
}

/// Sets `since` in an encoded item.
pub(crate) fn stamp_since(item: &mut [u8], since: u64) {
    item[SINCE_OFFSET..ITEM_HEADER_BYTES].copy_from_slice(&since.to_le_bytes());
}

/// The request id of an item; None if it is too short to be one.
pub(crate) fn request_id(item: &[u8]) -> Option<u128> {
    if item.len() < ITEM_HEADER_BYTES {
        return None;
    }
    let id = item.get(1..SINCE_OFFSET)?.try_into().ok()?;
    Some(u128::from_le_bytes(id))
}

/// Returns the item's membership change, if it has one.
pub(crate) fn change_of(item: &[u8]) -> Option<MemberChange> {
    if item.first() != Some(&ITEM_CHANGE) {
        return None;
    }
    match Reader::new(item).item(&mut Interner::default()) {
        Ok(Item::Change { change, .. }) => Some(change),
        _ => None,
    }
}

/// Adds an item to an entry's data.
pub(crate) fn put_item(data: &mut Vec<u8>, version: u8, item: &[u8]) {
    if data.is_empty() {
        data.push(version);
    }
    put_bytes(data, downgrade(item, version).as_deref().unwrap_or(item));
}

/// Writes a membership change in the format of [`Reader::change`].
fn write_change(out: &mut Vec<u8>, change: &MemberChange) {
    let (tag, id) = match change {
        MemberChange::Add { id, .. } => (1, *id),
        MemberChange::Update { id, .. } => (2, *id),
        MemberChange::Promote(id) => (3, *id),
        MemberChange::Remove(id) => (4, *id),
    };
    out.push(tag);
    put_u64(out, id);
    if let MemberChange::Add { info, .. } | MemberChange::Update { info, .. } = change {
        write_info(out, info);
    }
}

/// Writes a member's info, as [`Reader::info`] reads it.
pub(crate) fn write_info(out: &mut Vec<u8>, info: &MemberInfo) {
    for text in [&info.name, &info.peer_address, &info.api_url, &info.version] {
        put_bytes(out, text.as_bytes());
    }
    out.push(info.level);
}

fn write_command_body(out: &mut Vec<u8>, command: &Command) {
    // Raft's terms begin at 1.
    put_u64(out, command.term.unwrap_or(0));
    put_count(out, command.preconditions.len());
    for precondition in &command.preconditions {
        write_precondition(out, precondition);
    }
    put_count(out, command.writes.len());
    for write in &command.writes {
        match write {
            Write::Put(key, new) => {
                out.push(1);
                put_key(out, key);
                put_u64(out, u64::from(new.splice_at));
                put_header(out, &new.header);
                put_bytes(out, &new.json);
            }
            Write::Delete(key) => {
                out.push(2);
                put_key(out, key);
            }
        }
    }
}

fn write_precondition(out: &mut Vec<u8>, precondition: &Precondition) {
    match precondition {
        Precondition::Absent(key) => {
            out.push(1);
            put_key(out, key);
        }
        Precondition::RevisionIs(key, revision) => {
            out.push(2);
            put_key(out, key);
            put_u64(out, *revision);
        }
        Precondition::Live(key) => {
            out.push(3);
            put_key(out, key);
        }
        Precondition::NoneIndexed { resource, term } => {
            out.push(4);
            put_bytes(out, resource.as_bytes());
            put_bytes(out, term.as_bytes());
        }
    }
}

/// Writes one object, as [`Reader::object`] reads it.
pub(crate) fn write_object(out: &mut Vec<u8>, object: &Object) {
    put_key(out, &object.key);
    put_u64(out, object.revision);
    put_u64(out, object.created_revision);
    put_u64(out, u64::from(object.splice_at));
    put_header(out, &object.header);
    put_count(out, object.json_len());
    object.write_json(out);
}

/// Writes a remembered request, as [`Reader::remembered`] reads it.
pub(crate) fn write_remembered(out: &mut Vec<u8>, index: u64, id: u128, outcome: StoredOutcome) {
    put_u64(out, index);
    out.extend_from_slice(&id.to_le_bytes());
    let (tag, number) = match outcome {
        StoredOutcome::Applied { revision } => (1, revision),
        StoredOutcome::Rejected { precondition } => (2, u64::from(precondition)),
        StoredOutcome::Fenced => (3, 0),
    };
    out.push(tag);
    put_u64(out, number);
}

/// Decodes the values that the functions above encode.
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) fn remaining(&self) -> &'a [u8] {
        self.rest
    }

    pub(crate) fn take(&mut self, n: usize) -> Read<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(n).ok_or(CodecError::Short)?;
        self.rest = rest;
        Ok(taken)
    }

    pub(crate) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    fn array<const N: usize>(&mut self) -> Read<[u8; N]> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    pub(crate) fn u8(&mut self) -> Read<u8> {
        Ok(self.take(1)?[0])
    }

    pub(crate) fn u32(&mut self) -> Read<u32> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    pub(crate) fn u64(&mut self) -> Read<u64> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    pub(crate) fn u128(&mut self) -> Read<u128> {
        Ok(u128::from_le_bytes(self.array()?))
    }

    pub(crate) fn count(&mut self) -> Read<usize> {
        let mut n = 0usize;
        for shift in (0..35).step_by(7) {
            let byte = self.u8()?;
            n |= usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(n);
            }
        }
        Err(CodecError::Range)
    }

    pub(crate) fn bytes(&mut self) -> Read<&'a [u8]> {
        let n = self.count()?;
        self.take(n)
    }

    pub(crate) fn text(&mut self) -> Read<&'a str> {
        std::str::from_utf8(self.bytes()?).map_err(|_| CodecError::Text)
    }

    /// Reads a count and that many items. The input bounds their number, since each takes at least a byte.
    pub(crate) fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Read<T>) -> Read<Vec<T>> {
        let n = self.count()?;
        let mut items = Vec::with_capacity(n.min(self.rest.len()));
        for _ in 0..n {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn key(&mut self, names: &mut Interner) -> Read<Key> {
        let resource = names.intern(self.text()?);
        let namespace = names.intern(self.text()?);
        Ok(Key { resource, namespace, name: self.text()?.into() })
    }

    pub(crate) fn header(&mut self) -> Read<Header> {
        let uid = self.text()?.into();
        let labels = self.list(|r| Ok((r.text()?.into(), r.text()?.into())))?.into();
        let fields = self.list(|r| Ok(r.text()?.into()))?.into();
        let index = self.list(|r| Ok(r.text()?.into()))?.into();
        let flags = self.u8()?;
        let expires_at = if flags & 2 != 0 { Some(self.u64()? as i64) } else { None };
        Ok(Header { uid, labels, fields, index, expires_at, terminating: flags & 1 != 0 })
    }

    fn splice_at(&mut self) -> Read<u32> {
        u32::try_from(self.u64()?).map_err(|_| CodecError::Range)
    }

    /// Reads one complete item.
    pub(crate) fn item(&mut self, names: &mut Interner) -> Read<Item> {
        let kind = self.u8()?;
        let request_id = self.u128()?;
        let since = self.u64()?;
        let item = match kind {
            ITEM_COMMAND => Item::Command { since, command: self.command(request_id, names)? },
            ITEM_STAMPED_COMMAND => {
                let stamp = Some(Arc::new(self.stamp()?));
                Item::Command {
                    since,
                    command: Command { stamp, ..self.command(request_id, names)? },
                }
            }
            ITEM_CHANGE => Item::Change { request_id, change: self.change()? },
            tag => return Err(CodecError::Tag(tag)),
        };
        if !self.is_empty() {
            return Err(CodecError::Range);
        }
        Ok(item)
    }

    fn stamp(&mut self) -> Read<Stamp> {
        Ok(Stamp { time: self.u64()? as Micros, author: self.author()? })
    }

    pub(crate) fn author(&mut self) -> Read<Author> {
        let mut text = || self.text().map(str::to_owned);
        let user = text()?;
        let impersonator = text()?;
        let client = text()?;
        Ok(Author { user, impersonator, client, verb: text()?, subresource: text()? })
    }

    /// Skips an author without allocating, and returns a reader that is positioned at it.
    pub(crate) fn skip_author(&mut self) -> Read<Self> {
        let author = Self::new(self.rest);
        (0..AUTHOR_TEXTS).try_for_each(|_| self.bytes().map(drop))?;
        Ok(author)
    }

    fn change(&mut self) -> Read<MemberChange> {
        let tag = self.u8()?;
        let id = self.u64()?;
        Ok(match tag {
            1 => MemberChange::Add { id, info: self.info()? },
            2 => MemberChange::Update { id, info: self.info()? },
            3 => MemberChange::Promote(id),
            4 => MemberChange::Remove(id),
            tag => return Err(CodecError::Tag(tag)),
        })
    }

    pub(crate) fn info(&mut self) -> Read<MemberInfo> {
        let mut text = || self.text().map(str::to_owned);
        let name = text()?;
        let peer_address = text()?;
        let api_url = text()?;
        let version = text()?;
        Ok(MemberInfo { name, peer_address, api_url, version, level: self.u8()? })
    }

    fn command(&mut self, request_id: u128, names: &mut Interner) -> Read<Command> {
        let term = Some(self.u64()?).filter(|term| *term != 0);
        let preconditions = self.list(|r| r.precondition(names))?;
        let writes = self.list(|r| r.write(names))?;
        Ok(Command { request_id, term, preconditions, writes, stamp: None })
    }

    fn precondition(&mut self, names: &mut Interner) -> Read<Precondition> {
        Ok(match self.u8()? {
            1 => Precondition::Absent(self.key(names)?),
            2 => Precondition::RevisionIs(self.key(names)?, self.u64()?),
            3 => Precondition::Live(self.key(names)?),
            4 => Precondition::NoneIndexed {
                resource: names.intern(self.text()?),
                term: self.text()?.into(),
            },
            tag => return Err(CodecError::Tag(tag)),
        })
    }

    fn write(&mut self, names: &mut Interner) -> Read<Write> {
        match self.u8()? {
            1 => {
                let key = self.key(names)?;
                let splice_at = self.splice_at()?;
                let header = self.header()?;
                let json = Bytes::copy_from_slice(self.bytes()?);
                if splice_at as usize > json.len() {
                    return Err(CodecError::Range);
                }
                Ok(Write::Put(key, NewObject { json, splice_at, header }))
            }
            2 => Ok(Write::Delete(self.key(names)?)),
            tag => Err(CodecError::Tag(tag)),
        }
    }

    pub(crate) fn object(&mut self, names: &mut Interner) -> Read<Object> {
        let key = self.key(names)?;
        let revision = self.u64()?;
        let created = self.u64()?;
        let splice_at = self.splice_at()?;
        let header = self.header()?;
        let json = Bytes::copy_from_slice(self.bytes()?);
        Object::from_parts(key, revision, created, json, splice_at, header).ok_or(CodecError::Range)
    }

    /// Reads a remembered request: index, id and outcome.
    pub(crate) fn remembered(&mut self) -> Read<(u64, u128, StoredOutcome)> {
        let index = self.u64()?;
        let id = self.u128()?;
        let tag = self.u8()?;
        let number = self.u64()?;
        let outcome = match tag {
            1 => StoredOutcome::Applied { revision: number },
            2 => StoredOutcome::Rejected { precondition: number as u32 },
            3 => StoredOutcome::Fenced,
            tag => return Err(CodecError::Tag(tag)),
        };
        Ok((index, id, outcome))
    }
}

/// Decodes the items of a log entry whose version is at most `newest`. The empty entry of a new leader has none.
/// Unknown content is an error: a member that skipped it would diverge from the others.
pub(crate) fn read_entry(data: &[u8], names: &mut Interner, newest: u8) -> Read<Vec<Item>> {
    let mut reader = Reader::new(data);
    let mut items = Vec::new();
    if reader.is_empty() {
        return Ok(items);
    }
    let version = reader.u8()?;
    while !reader.is_empty() {
        items.push(match version {
            OLDEST_ENTRY_VERSION.. if version <= newest => match reader.bytes()? {
                [ITEM_STAMPED_COMMAND, ..] if version < STAMP_VERSION => {
                    return Err(CodecError::Tag(ITEM_STAMPED_COMMAND));
                }
                item => Reader::new(item).item(names)?,
            },
            version => return Err(CodecError::Version(version)),
        });
    }
    Ok(items)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use proptest::prelude::*;

    /// An entry's data with these commands, whose sender had applied the index `since`.
    pub(crate) fn entry_data(commands: &[Command], since: u64) -> Vec<u8> {
        let mut data = Vec::new();
        for command in commands {
            let mut item = Vec::new();
            write_command(&mut item, command);
            stamp_since(&mut item, since);
            put_item(&mut data, ENTRY_VERSION, &item);
        }
        data
    }

    fn command() -> impl Strategy<Value = Command> {
        let key = ("[a-z]{1,3}", "[a-z]{0,3}", "[a-zé]{1,5}")
            .prop_map(|(resource, namespace, name)| Key::new(&resource, &namespace, &name));
        let text = "[a-z=]{0,4}".prop_map(|s| s.into_boxed_str());
        let texts = prop::collection::vec(text.clone(), 0..3).prop_map(Vec::into_boxed_slice);
        let labels = prop::collection::vec((text.clone(), text.clone()), 0..3);
        let header =
            (text.clone(), labels, texts.clone(), texts, any::<Option<i64>>(), any::<bool>())
                .prop_map(|(uid, labels, fields, index, expires_at, terminating)| Header {
                    uid,
                    labels: labels.into(),
                    fields,
                    index,
                    expires_at,
                    terminating,
                });
        let put = (key.clone(), prop::collection::vec(any::<u8>(), 0..300), header).prop_map(
            |(key, json, header)| {
                let splice_at = json.len() as u32 / 2;
                Write::Put(key, NewObject { json: json.into(), splice_at, header })
            },
        );
        let write = prop_oneof![put, key.clone().prop_map(Write::Delete)];
        let precondition = prop_oneof![
            key.clone().prop_map(Precondition::Absent),
            (key.clone(), any::<u64>()).prop_map(|(k, r)| Precondition::RevisionIs(k, r)),
            key.prop_map(Precondition::Live),
            text.prop_map(|term| Precondition::NoneIndexed { resource: "r".into(), term }),
        ];
        let stamp = any::<(Micros, [String; AUTHOR_TEXTS])>().prop_map(|(time, texts)| {
            let [user, impersonator, client, verb, subresource] = texts;
            Arc::new(Stamp {
                time,
                author: Author { user, impersonator, client, verb, subresource },
            })
        });
        (
            any::<u128>(),
            any::<Option<std::num::NonZeroU64>>(),
            prop::collection::vec(precondition, 0..3),
            prop::collection::vec(write, 0..3),
            prop::option::of(stamp),
        )
            .prop_map(|(request_id, term, preconditions, writes, stamp)| Command {
                request_id,
                term: term.map(Into::into),
                preconditions,
                writes,
                stamp,
            })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn commands_round_trip(commands in prop::collection::vec(command(), 0..4)) {
            for command in &commands {
                let mut item = Vec::new();
                write_command(&mut item, command);
                prop_assert_eq!(request_id(&item), Some(command.request_id));
            }
            let data = entry_data(&commands, 7);
            let read = read_entry(&data, &mut Interner::default(), ENTRY_VERSION);
            let items = commands.into_iter().map(|command| Item::Command { since: 7, command });
            prop_assert_eq!(read, Ok(items.collect()));
        }

        #[test]
        fn version_2_entries_have_no_stamps(command in command()) {
            let unstamped = Command { stamp: None, ..command.clone() };
            let [data, expected] = [&command, &unstamped].map(|command| {
                let mut item = Vec::new();
                let mut data = Vec::new();
                write_command(&mut item, command);
                put_item(&mut data, OLDEST_ENTRY_VERSION, &item);
                data
            });
            prop_assert_eq!(data, expected);
            let mut mislabeled = entry_data(std::slice::from_ref(&command), 0);
            mislabeled[0] = OLDEST_ENTRY_VERSION;
            let read = read_entry(&mislabeled, &mut Interner::default(), ENTRY_VERSION);
            prop_assert_eq!(read.is_err(), command.stamp.is_some());
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(mut data in prop::collection::vec(any::<u8>(), 0..200)) {
            for first in [None, Some(OLDEST_ENTRY_VERSION), Some(ENTRY_VERSION)] {
                if let (Some(version), Some(first)) = (data.first_mut(), first) {
                    *version = first;
                }
                let _ = read_entry(&data, &mut Interner::default(), ENTRY_VERSION);
            }
            let _ = Reader::new(&data).object(&mut Interner::default());
        }
    }

    #[test]
    fn member_changes_round_trip_and_unknown_items_are_rejected() {
        let info = MemberInfo { name: "a".into(), ..MemberInfo::default() };
        for change in [
            MemberChange::Add { id: 3, info: info.clone() },
            MemberChange::Update { id: 4, info },
            MemberChange::Promote(5),
            MemberChange::Remove(6),
        ] {
            let mut data = Vec::new();
            put_item(&mut data, ENTRY_VERSION, &change_item(9, &change));
            let item = Item::Change { request_id: 9, change };
            assert_eq!(read_entry(&data, &mut Interner::default(), ENTRY_VERSION), Ok(vec![item]));
        }
        let mut item = change_item(9, &MemberChange::Promote(5));
        item[0] = 99;
        let mut data = Vec::new();
        put_item(&mut data, ENTRY_VERSION, &item);
        let names = &mut Interner::default();
        assert_eq!(read_entry(&data, names, ENTRY_VERSION), Err(CodecError::Tag(99)));
        assert_eq!(
            read_entry(&[ENTRY_VERSION + 1, 0], names, ENTRY_VERSION),
            Err(CodecError::Version(4))
        );
        item.push(0);
        item[0] = ITEM_CHANGE;
        data.clear();
        put_item(&mut data, ENTRY_VERSION, &item);
        assert_eq!(read_entry(&data, names, ENTRY_VERSION), Err(CodecError::Range));
    }
}
