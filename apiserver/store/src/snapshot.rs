//! Snapshots: the whole state at one log index, in one file, written while the store runs.
//!
//! A file is written under a temporary name, synced and renamed. It has a head, remembered
//! requests, chunks of objects, and an end with their count, each a record with a checksum and a
//! number, so that damage is found before anything is served. The same records, unencrypted, are
//! sent to a member that needs the state: see [`stream`].

pub(crate) mod stream;

use crate::codec::{Interner, Reader, put_bytes, put_u64, write_object, write_remembered};
use crate::disk::{Disk, DiskFile, sync_dir};
use crate::encryption::cipher::{self, Cipher};
use crate::error::StoreError;
use crate::member::Identity;
use crate::object::Object;
use crate::state::State;
use crate::wal::record::{
    ENVELOPE, OpenError, RecordHeader, read_record, record_length, write_record,
};
use protobuf::Message;
use raft::eraftpb::ConfState;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

const KIND_HEAD: u8 = 16;
const KIND_OBJECTS: u8 = 17;
const KIND_END: u8 = 18;
const KIND_REMEMBERED: u8 = 19;
/// Objects and remembered requests are grouped into records of about this size.
const CHUNK_BYTES: usize = 256 << 10;
/// How many records are read ahead.
const READ_AHEAD: usize = 8;

/// A state with its members, and the member that took the snapshot.
#[derive(Clone)]
pub(crate) struct Snapshot {
    pub(crate) state: State,
    pub(crate) conf_state: ConfState,
    pub(crate) identity: Identity,
}

/// Writes the snapshot; on return it is durable. Returns its size.
pub(crate) fn save(
    disk: &dyn Disk,
    dir: &Path,
    cipher: &Cipher,
    snapshot: &Snapshot,
) -> Result<u64, StoreError> {
    let path = snapshot_path(dir, snapshot.state.applied_index);
    let temporary = path.with_extension("tmp");
    let written = write_file(disk, &temporary, cipher, snapshot);
    if written.is_err() {
        // An unfinished file would only take up space. If the removal fails the next start does it.
        let _ = disk.remove(&temporary);
    }
    let bytes = written?;
    publish(disk, dir, &temporary, &path)?;
    Ok(bytes)
}

fn write_file(
    disk: &dyn Disk,
    path: &Path,
    cipher: &Cipher,
    snapshot: &Snapshot,
) -> Result<u64, StoreError> {
    let io = |operation| move |source| StoreError::io(operation, path, source);
    let file = disk.create(path, 0).map_err(io("create"))?;
    let mut records = Records::new(snapshot);
    let mut at = 0;
    let mut payload = Vec::new();
    let mut buffer = Vec::new();
    while let Some((kind, number)) = records.next(&mut payload) {
        buffer.clear();
        let place = (snapshot.state.applied_index, number);
        write_record(&mut buffer, cipher_for(kind, cipher), kind, place, |out| {
            out.extend_from_slice(&payload);
        });
        file.write(&buffer, at).map_err(io("write"))?;
        at += buffer.len() as u64;
    }
    file.sync().map_err(io("sync"))?;
    Ok(at)
}

/// Returns the cipher for a kind of record. Head and end records stay readable without the key.
fn cipher_for(kind: u8, cipher: &Cipher) -> Option<&Cipher> {
    matches!(kind, KIND_OBJECTS | KIND_REMEMBERED).then_some(cipher)
}

/// Renames a durable file to its final name.
fn publish(disk: &dyn Disk, dir: &Path, from: &Path, to: &Path) -> Result<(), StoreError> {
    disk.rename(from, to).map_err(|source| StoreError::io("rename", from, source))?;
    sync_dir(disk, dir)
}

/// Removes the snapshots older than the one at `index`, which must be durable. There may be a newer
/// one, received from another member meanwhile.
pub(crate) fn remove_older(disk: &dyn Disk, dir: &Path, index: u64) -> Result<(), StoreError> {
    remove(disk, dir, |name| snapshot_index(name).is_some_and(|other| other < index))
}

/// Removes unfinished files. Must not run while a snapshot is written.
pub(crate) fn remove_unfinished(disk: &dyn Disk, dir: &Path) -> Result<(), StoreError> {
    remove(disk, dir, |name| name.ends_with(".tmp") || name.ends_with(".part"))
}

fn remove(disk: &dyn Disk, dir: &Path, which: impl Fn(&str) -> bool) -> Result<(), StoreError> {
    let names = disk.list(dir).map_err(|source| StoreError::io("list", dir, source))?;
    for name in names.iter().filter(|name| which(name)) {
        let path = dir.join(name);
        disk.remove(&path).map_err(|source| StoreError::io("remove", &path, source))?;
    }
    Ok(())
}

/// Loads the newest snapshot, if any. A corrupt snapshot is an error, because the log before it has been deleted.
pub(crate) fn load(
    disk: &dyn Disk,
    dir: &Path,
    key: &cipher::KeyFile,
    names: &mut Interner,
) -> Result<Option<Snapshot>, StoreError> {
    let Some(path) = newest(disk, dir)? else { return Ok(None) };
    // The last process may have died between the rename and the sync of the directory.
    sync_dir(disk, dir)?;
    let input = RecordReader::open(disk, &path)?;
    let mut decoder = Decoder::default();
    // Reading and decrypting take about as long as decoding, so they run in parallel.
    let (sender, plain) = sync_channel(READ_AHEAD);
    let input = std::thread::scope(|scope| {
        let reading = scope.spawn(move || input.read_all(key, &sender));
        let made = plain.into_iter().try_for_each(|PlainRecord { header, payload, at }| {
            let made = decoder.record(header, &payload, names);
            made.map_err(|reason| damaged(&path, at, &reason))
        });
        let read = reading.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        made.and(read)
    })?;
    if decoder.ended.is_none()
        || input.at != input.length
        || snapshot_path(dir, decoder.index) != path
    {
        return Err(input.damaged("the file does not match its name, or has trailing data"));
    }
    Ok(decoder.ended)
}

fn damaged(path: &Path, offset: u64, reason: &str) -> StoreError {
    StoreError::Corrupt { file: path.to_owned(), offset, reason: reason.to_owned() }
}

/// Returns the member identity in the newest snapshot, if any.
pub(crate) fn identity(disk: &dyn Disk, dir: &Path) -> Result<Option<Identity>, StoreError> {
    let Some(path) = newest(disk, dir)? else { return Ok(None) };
    let mut input = RecordReader::open(disk, &path)?;
    let bytes = input.next()?;
    let (record, _) = read_record(&bytes).map_err(|error| error.at(&path, input.at))?;
    let mut decoder = Decoder::default();
    let payload = record.open(None).map_err(|_| input.damaged("invalid header"))?;
    let read = decoder.record(record.header(), &payload, &mut Interner::default());
    read.map_err(|reason| input.damaged(&reason))?;
    Ok(decoder.snapshot.map(|snapshot| snapshot.identity))
}

fn newest(disk: &dyn Disk, dir: &Path) -> Result<Option<PathBuf>, StoreError> {
    let found = disk.list(dir).map_err(|source| StoreError::io("list", dir, source))?;
    let index = found.iter().filter_map(|name| snapshot_index(name)).max();
    Ok(index.map(|index| snapshot_path(dir, index)))
}

fn snapshot_path(dir: &Path, index: u64) -> PathBuf {
    dir.join(format!("{index:016x}.snap"))
}

fn snapshot_index(name: &str) -> Option<u64> {
    u64::from_str_radix(name.strip_suffix(".snap")?, 16).ok()
}

/// The next part of a snapshot to be encoded.
enum Part {
    Head,
    /// The remembered requests, starting at this position.
    Remembered(usize),
    Objects,
    End,
    Nothing,
}

/// Encodes the records of a snapshot one by one.
struct Records {
    snapshot: Snapshot,
    objects: Box<dyn Iterator<Item = Arc<Object>> + Send>,
    part: Part,
    number: u32,
    count: u64,
}

impl Records {
    fn new(snapshot: &Snapshot) -> Self {
        let objects = Box::new(snapshot.state.root.clone().into_objects());
        Self { snapshot: snapshot.clone(), objects, part: Part::Head, number: 0, count: 0 }
    }

    /// Replaces `payload` by the next record's; returns its kind and number.
    fn next(&mut self, payload: &mut Vec<u8>) -> Option<(u8, u32)> {
        payload.clear();
        let kind = loop {
            match self.part {
                Part::Head => {
                    encode_head(payload, &self.snapshot);
                    self.part = Part::Remembered(0);
                    break KIND_HEAD;
                }
                Part::Remembered(from) => match self.remembered(payload, from) {
                    0 => self.part = Part::Objects,
                    more => {
                        self.part = Part::Remembered(from + more);
                        break KIND_REMEMBERED;
                    }
                },
                Part::Objects => match self.objects(payload) {
                    0 => self.part = Part::End,
                    more => {
                        self.count += more;
                        break KIND_OBJECTS;
                    }
                },
                Part::End => {
                    put_u64(payload, self.count);
                    self.part = Part::Nothing;
                    break KIND_END;
                }
                Part::Nothing => return None,
            }
        };
        self.number += 1;
        Some((kind, self.number - 1))
    }

    fn remembered(&self, payload: &mut Vec<u8>, from: usize) -> usize {
        let mut more = 0;
        for (index, id, outcome) in self.snapshot.state.remembered.iter(from) {
            if payload.len() >= CHUNK_BYTES {
                break;
            }
            write_remembered(payload, index, id, outcome);
            more += 1;
        }
        more
    }

    fn objects(&mut self, payload: &mut Vec<u8>) -> u64 {
        let mut more = 0;
        while payload.len() < CHUNK_BYTES {
            let Some(object) = self.objects.next() else { break };
            write_object(payload, &object);
            more += 1;
        }
        more
    }
}

/// Encodes the head. It must start with the member's id, which [`stream::Receiver`] replaces.
fn encode_head(out: &mut Vec<u8>, snapshot: &Snapshot) {
    let state = &snapshot.state;
    let identity = snapshot.identity;
    for number in [
        identity.member_id,
        identity.cluster_id,
        state.applied_index,
        state.applied_term,
        state.root.revision,
        state.hash,
    ] {
        put_u64(out, number);
    }
    let mut system = Vec::new();
    state.encode_system(&mut system);
    put_bytes(out, &system);
    // Writing a message without required fields into memory can't fail.
    let _ = snapshot.conf_state.write_to_vec(out);
}

/// Decodes a snapshot from its records.
#[derive(Default)]
struct Decoder {
    /// The index of the last log entry that the snapshot contains; 0 before the head.
    index: u64,
    snapshot: Option<Snapshot>,
    number: u32,
    count: u64,
    /// The complete snapshot, once its end was read.
    ended: Option<Snapshot>,
}

impl Decoder {
    fn record(
        &mut self,
        record: RecordHeader,
        payload: &[u8],
        names: &mut Interner,
    ) -> Result<(), String> {
        if record.durable != self.number {
            return Err("the record is out of sequence".into());
        }
        self.number += 1;
        match (&mut self.snapshot, record.kind) {
            (None, KIND_HEAD) => {
                let snapshot = decode_head(payload).ok_or("invalid header")?;
                self.index = snapshot.state.applied_index;
                self.snapshot = Some(snapshot);
            }
            (None, _) => return Err("the file does not begin with a header".into()),
            (Some(snapshot), KIND_REMEMBERED) => {
                let mut reader = Reader::new(payload);
                while !reader.is_empty() {
                    let (index, id, outcome) = reader
                        .remembered()
                        .map_err(|error| format!("a remembered request {error}"))?;
                    snapshot.state.remembered.add(id, index, outcome);
                }
            }
            (Some(snapshot), KIND_OBJECTS) => {
                let mut reader = Reader::new(payload);
                while !reader.is_empty() {
                    let object =
                        reader.object(names).map_err(|error| format!("an object {error}"))?;
                    snapshot.state.root.put(Arc::new(object));
                    self.count += 1;
                }
            }
            (Some(_), KIND_END) => match Reader::new(payload).u64() {
                Ok(count) if count == self.count => self.ended = self.snapshot.take(),
                _ => return Err("the number of objects is wrong".into()),
            },
            (Some(_), _) => return Err("the kind of the record is unknown".into()),
        }
        if record.file == self.index {
            Ok(())
        } else {
            Err("the record belongs to another snapshot".into())
        }
    }
}

fn decode_head(payload: &[u8]) -> Option<Snapshot> {
    let mut reader = Reader::new(payload);
    let member_id = reader.u64().ok()?;
    let cluster_id = reader.u64().ok()?;
    let mut state = State { applied_index: reader.u64().ok()?, ..State::default() };
    state.applied_term = reader.u64().ok()?;
    state.root.revision = reader.u64().ok()?;
    state.hash = reader.u64().ok()?;
    state.decode_system(reader.bytes().ok()?)?;
    let conf_state = ConfState::parse_from_bytes(reader.rest()).ok()?;
    Some(Snapshot { state, conf_state, identity: Identity { cluster_id, member_id } })
}

/// A decrypted record, and its offset in the file.
struct PlainRecord {
    header: RecordHeader,
    payload: Vec<u8>,
    at: u64,
}

/// A file that is read record by record.
struct RecordReader<'a> {
    file: Box<dyn DiskFile>,
    path: &'a Path,
    at: u64,
    length: u64,
}

impl<'a> RecordReader<'a> {
    fn open(disk: &dyn Disk, path: &'a Path) -> Result<Self, StoreError> {
        let file = disk.open(path).map_err(|source| StoreError::io("open", path, source))?;
        let length = file.len().map_err(|source| StoreError::io("read", path, source))?;
        Ok(Self { file, path, at: 0, length })
    }

    /// The bytes of the next record; its checksum is not checked yet.
    fn next(&mut self) -> Result<Vec<u8>, StoreError> {
        let mut envelope = [0; ENVELOPE];
        self.fill(&mut envelope)?;
        let length = record_length(&envelope);
        if length > self.length - self.at {
            return Err(self.damaged("the file is truncated"));
        }
        let mut record = vec![0; length as usize];
        self.fill(&mut record)?;
        Ok(record)
    }

    fn fill(&self, buffer: &mut [u8]) -> Result<(), StoreError> {
        self.file.read_exact(buffer, self.at).map_err(|source| match source.kind() {
            std::io::ErrorKind::UnexpectedEof => self.damaged("the file is truncated"),
            _ => StoreError::io("read", self.path, source),
        })
    }

    /// Sends all records, decrypted, until the receiver is dropped.
    fn read_all(
        mut self,
        key: &cipher::KeyFile,
        to: &SyncSender<PlainRecord>,
    ) -> Result<Self, StoreError> {
        loop {
            let bytes = self.next()?;
            let (record, length) =
                read_record(&bytes).map_err(|error| error.at(self.path, self.at))?;
            let payload = match record.open(key.cipher.as_deref()) {
                Err(OpenError::NoKey) => return Err(key.error()),
                Err(OpenError::Forged) => return Err(self.damaged("the record can't be decrypted")),
                Ok(payload) => payload.into_owned(),
            };
            let header = record.header();
            let at = self.at;
            self.at += length as u64;
            if to.send(PlainRecord { header, payload, at }).is_err() || header.kind == KIND_END {
                return Ok(self);
            }
        }
    }

    fn damaged(&self, reason: &str) -> StoreError {
        damaged(self.path, self.at, reason)
    }
}
