//! Opening a log: reads its records, rejects damage, then removes a torn write at the end.
//!
//! [`scan`] only reads; [`ScannedLog::open`] changes files.

use super::record::{
    ENVELOPE, OpenError, RecordError, VERSION, VerifiedRecord, is_zero, latest_durable, read_record,
};
use super::{
    FullSegment, KIND_CLOSED, KIND_CONF_STATE, KIND_ENTRY, KIND_HARD_STATE, KIND_RESET,
    KIND_SEGMENT, Position, Wal, create_segment, segment_path,
};
use crate::codec::{CodecError, Reader};
use crate::disk::{Disk, DiskFile, sync_dir};
use crate::encryption::cipher::{self, Cipher, SEAL_BYTES};
use crate::error::StoreError;
use crate::member::Identity;
use bytes::Bytes;
use protobuf::{Message, ProtobufEnum};
use raft::eraftpb::{ConfState, Entry, EntryType, HardState};
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

/// The contents recovered from the log.
#[derive(Clone, Default)]
pub(crate) struct Recovered {
    /// `None` if the log is new.
    pub(crate) identity: Option<Identity>,
    pub(crate) hard_state: HardState,
    pub(crate) conf_state: ConfState,
    /// The position before the first entry; the term is 0 if it is unknown. `None` if the log is new.
    pub(crate) base: Option<Position>,
    /// Contiguous entries.
    pub(crate) entries: VecDeque<Entry>,
}

/// A log that has been read but not yet modified.
pub(crate) struct ScannedLog {
    segments: Vec<Segment>,
    /// Files at the end in which nothing became durable, oldest first.
    unused: Vec<u64>,
    full: VecDeque<FullSegment>,
    /// Where the records of the last file end.
    offset: u64,
    pub(crate) recovered: Recovered,
}

/// The settings for opening or creating a log.
pub(crate) struct LogConfig<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) identity: Identity,
    pub(crate) cipher: Arc<Cipher>,
    pub(crate) segment_bytes: u64,
}

/// A log file as found on disk.
struct Segment {
    id: u64,
    file: Box<dyn DiskFile>,
    bytes: Vec<u8>,
}

/// The member that the log belongs to, from the newest head; None if there is no log.
pub(crate) fn identity(disk: &dyn Disk, dir: &Path) -> Result<Option<Identity>, StoreError> {
    for id in segment_ids(disk, dir)?.into_iter().rev() {
        let path = segment_path(dir, id);
        let io = |source| StoreError::io("read", &path, source);
        let file = disk.open(&path).map_err(io)?;
        let mut bytes = vec![0; (file.len().map_err(io)? as usize).min(MAX_HEAD_BYTES)];
        file.read_exact(&mut bytes, 0).map_err(io)?;
        match read_record(&bytes) {
            Ok((record, _)) if record.file == id => {
                if let Ok(Some(head)) = Recovered::default().record(&record, None) {
                    return Ok(Some(head.identity));
                }
            }
            Err(RecordError::Unknown(found)) => {
                return Err(StoreError::UnknownFormat { file: path, found, known: VERSION });
            }
            _ => {}
        }
    }
    Ok(None)
}

const MAX_HEAD_BYTES: usize = ENVELOPE + SEAL_BYTES + 128;

/// Reads the log. An encrypted one needs its key.
pub(crate) fn scan(
    disk: &dyn Disk,
    dir: &Path,
    key: &cipher::KeyFile,
) -> Result<ScannedLog, StoreError> {
    let mut segments = open_segments(disk, dir)?;
    let unused = split_unused(&mut segments);
    let mut log = Scanner { dir, key, recovered: Recovered::default(), full: VecDeque::new() };
    let mut previous_end = None;
    for (place, segment) in segments.iter().enumerate() {
        let end = log.segment(segment, previous_end)?;
        previous_end = Some((segment.id, end));
        if place + 1 < segments.len() {
            log.full.push_back(FullSegment { id: segment.id, last_index: log.last().index });
        }
    }
    let offset = previous_end.map_or(0, |(_, end)| end);
    if let Some(last) = segments.last() {
        check_tail(last, dir, offset)?;
    }
    let Scanner { recovered, full, .. } = log;
    Ok(ScannedLog { segments, unused, full, offset, recovered })
}

impl ScannedLog {
    /// Removes unused files and a torn tail, and continues from `recovered`, which the caller may
    /// have changed. On return the log has a durable head.
    pub(crate) fn open(
        mut self,
        disk: Arc<dyn Disk>,
        config: LogConfig<'_>,
    ) -> Result<Wal, StoreError> {
        let dir = config.dir;
        for id in self.unused.into_iter().rev() {
            let path = segment_path(dir, id);
            disk.remove(&path).map_err(|source| StoreError::io("remove", &path, source))?;
            sync_dir(&*disk, dir)?;
        }
        let (id, file, current_bytes) = match self.segments.pop() {
            Some(segment) => {
                cut_torn_tail(&segment, dir, self.offset)?;
                (segment.id, segment.file, segment.bytes.len() as u64)
            }
            None => {
                (1, create_segment(&*disk, dir, 1, config.segment_bytes)?, config.segment_bytes)
            }
        };
        let last = self.recovered.last();
        let mut wal = Wal {
            disk,
            dir: dir.to_owned(),
            segment_bytes: config.segment_bytes,
            current_bytes,
            identity: config.identity,
            cipher: config.cipher,
            full: self.full,
            id,
            file,
            offset: self.offset,
            previous_end: 0,
            last,
            reset: false,
            spare: None,
            hard_state: self.recovered.hard_state,
            conf_state: self.recovered.conf_state,
            buffer: Vec::new(),
        };
        if wal.offset == 0 {
            wal.write_head()?;
        }
        Ok(wal)
    }
}

fn segment_ids(disk: &dyn Disk, dir: &Path) -> Result<Vec<u64>, StoreError> {
    let names = disk.list(dir).map_err(|source| StoreError::io("list", dir, source))?;
    let id = |name: &String| u64::from_str_radix(name.strip_suffix(".log")?, 16).ok();
    let mut ids: Vec<_> = names.iter().filter_map(id).collect();
    ids.sort_unstable();
    Ok(ids)
}

fn open_segments(disk: &dyn Disk, dir: &Path) -> Result<Vec<Segment>, StoreError> {
    let ids = segment_ids(disk, dir)?;
    if let Some(gap) = ids.windows(2).find(|pair| pair[0] + 1 != pair[1]) {
        return Err(StoreError::Corrupt {
            file: segment_path(dir, gap[0] + 1),
            offset: 0,
            reason: "this file is missing from the middle of the log".into(),
        });
    }
    ids.into_iter().map(|id| open_segment(disk, dir, id)).collect()
}

fn open_segment(disk: &dyn Disk, dir: &Path, id: u64) -> Result<Segment, StoreError> {
    let path = segment_path(dir, id);
    let file = disk.open(&path).map_err(|source| StoreError::io("open", &path, source))?;
    let bytes = file.read(0).map_err(|source| StoreError::io("read", &path, source))?;
    Ok(Segment { id, file, bytes })
}

/// Splits off the trailing files in which nothing became durable: preallocated files, and a file whose first write was
/// torn.
fn split_unused(segments: &mut Vec<Segment>) -> Vec<u64> {
    let unused = |segment: &Segment| {
        is_zero(&segment.bytes)
            || (matches!(read_record(&segment.bytes), Err(RecordError::Invalid(_)))
                && latest_durable(&segment.bytes, segment.id) == 0)
    };
    let used = segments.iter().rposition(|segment| !unused(segment)).map_or(0, |last| last + 1);
    segments.drain(used..).map(|segment| segment.id).collect()
}

/// Rejects the last file if something durable is damaged.
fn check_tail(segment: &Segment, dir: &Path, offset: u64) -> Result<(), StoreError> {
    if u64::from(latest_durable(&segment.bytes[offset as usize..], segment.id)) <= offset {
        return Ok(());
    }
    let file = segment_path(dir, segment.id);
    let reason = "a synced record is damaged".to_owned();
    Err(StoreError::Corrupt { file, offset, reason })
}

/// Overwrites a torn write at the end of the last file with zeros.
fn cut_torn_tail(segment: &Segment, dir: &Path, offset: u64) -> Result<(), StoreError> {
    let path = segment_path(dir, segment.id);
    let tail = &segment.bytes[offset as usize..];
    if !is_zero(tail) {
        let zeros = vec![0; tail.len()];
        segment.file.write(&zeros, offset).map_err(|e| StoreError::io("write", &path, e))?;
    }
    // A process that died before its sync leaves records that can be read but may still be lost.
    // They must be durable before they are used.
    segment.file.sync().map_err(|e| StoreError::io("sync", &path, e))
}

/// Detects records that a faulty disk has written to the wrong place.
#[derive(Default)]
struct PlacementCheck {
    /// Offset of the write that the last record belongs to.
    write: u32,
    /// The last entry of that write.
    entry: Option<u64>,
}

impl PlacementCheck {
    /// True if the record may be at offset `at`: it states the offset of its write, and only the
    /// first one of a file is a head.
    fn fits(&mut self, record: &VerifiedRecord<'_>, at: usize) -> bool {
        let begins = record.durable as usize == at;
        if begins {
            *self = Self { write: record.durable, entry: None };
        }
        let is_head = matches!(record.kind, KIND_SEGMENT | KIND_RESET);
        (begins || record.durable == self.write) && is_head == (at == 0)
    }

    /// True if the entry is the next one of its write: only another write may replace entries.
    fn follows(&mut self, index: u64) -> bool {
        self.entry.replace(index).is_none_or(|before| before + 1 == index)
    }
}

struct Scanner<'a> {
    dir: &'a Path,
    key: &'a cipher::KeyFile,
    recovered: Recovered,
    full: VecDeque<FullSegment>,
}

impl Scanner<'_> {
    fn last(&self) -> Position {
        self.recovered.last()
    }

    /// Reads one file and returns where its records end. `previous` is the preceding file and the end of its records.
    fn segment(
        &mut self,
        segment: &Segment,
        previous: Option<(u64, u64)>,
    ) -> Result<u64, StoreError> {
        let mut at = 0;
        let mut place = PlacementCheck::default();
        loop {
            let (record, length) = match read_record(&segment.bytes[at..]) {
                Ok(found) => found,
                Err(RecordError::Unknown(found)) => {
                    let file = segment_path(self.dir, segment.id);
                    return Err(StoreError::UnknownFormat { file, found, known: VERSION });
                }
                Err(RecordError::Invalid(_)) => return Ok(at as u64),
            };
            let corrupt = |log: &Self, reason| log.corrupt(segment.id, at as u64, reason);
            if record.file != segment.id || !place.fits(&record, at) {
                return Err(corrupt(self, "the record belongs to another file or offset".into()));
            }
            match self.recovered.record(&record, self.key.cipher.as_deref()) {
                Ok(None) => {}
                Ok(Some(head)) => self.head(&record, &head, previous)?,
                Err(Rejection::Reason(reason)) => return Err(corrupt(self, reason)),
                Err(Rejection::NoKey) => return Err(self.key.error()),
            }
            if record.kind == KIND_ENTRY && !place.follows(self.last().index) {
                return Err(corrupt(self, "the write is a duplicate of an earlier one".into()));
            }
            at += length;
        }
    }

    fn head(
        &mut self,
        record: &VerifiedRecord<'_>,
        head: &Head,
        previous: Option<(u64, u64)>,
    ) -> Result<(), StoreError> {
        let knows = |cipher: &Arc<Cipher>| cipher.is_same_key(&head.check);
        if !self.key.cipher.as_ref().is_some_and(knows) {
            return Err(self.key.error());
        }
        self.check_identity(head.identity)?;
        if let Some((id, end)) = previous.filter(|(_, end)| *end != head.previous_end) {
            let reason = format!("the records end here, not at {}", head.previous_end);
            return Err(self.corrupt(id, end, reason));
        }
        self.recovered.identity = Some(head.identity);
        let begin = head.begin;
        if record.kind == KIND_RESET {
            for full in &mut self.full {
                full.last_index = full.last_index.min(begin.index);
            }
            self.recovered.entries.clear();
            self.recovered.base = Some(begin);
        } else if previous.is_none() || self.recovered.is_empty() {
            self.recovered.base = Some(begin);
        } else if self.last() != begin {
            let ends = self.last();
            let begins = begin;
            let reason = format!(
                "the file continues after {begins:?}, but the preceding log ends at {ends:?}"
            );
            return Err(self.corrupt(record.file, 0, reason));
        }
        Ok(())
    }

    fn check_identity(&self, found: Identity) -> Result<(), StoreError> {
        match self.recovered.identity {
            Some(expected) if expected != found => {
                Err(StoreError::OtherMember { dir: self.dir.to_owned(), found, expected })
            }
            _ => Ok(()),
        }
    }

    fn corrupt(&self, id: u64, offset: u64, reason: String) -> StoreError {
        StoreError::Corrupt { file: segment_path(self.dir, id), offset, reason }
    }
}

/// The first record of a file.
struct Head {
    previous_end: u64,
    identity: Identity,
    begin: Position,
    check: Vec<u8>,
}

/// Why a record is not accepted.
enum Rejection {
    Reason(String),
    NoKey,
}

impl From<CodecError> for Rejection {
    fn from(error: CodecError) -> Self {
        Self::Reason(error.to_string())
    }
}

impl Recovered {
    /// The last entry, or the position before the first.
    pub(crate) fn last(&self) -> Position {
        let entry = self.entries.back();
        let last = entry.map(|entry| Position { index: entry.index, term: entry.term });
        last.or(self.base).unwrap_or_default()
    }

    /// The term at an index, if the log covers it; 0 if it is unknown.
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        if let Some(base) = self.base.filter(|base| base.index == index) {
            return Some(base.term);
        }
        let first = self.entries.front()?.index;
        let entry = self.entries.get(index.checked_sub(first)? as usize)?;
        Some(entry.term)
    }

    fn is_empty(&self) -> bool {
        self.base.is_none() && self.entries.is_empty()
    }

    fn record(
        &mut self,
        record: &VerifiedRecord<'_>,
        cipher: Option<&Cipher>,
    ) -> Result<Option<Head>, Rejection> {
        let payload = record.open(cipher).map_err(|error| match error {
            OpenError::NoKey => Rejection::NoKey,
            OpenError::Forged => Rejection::Reason("the record can't be decrypted".into()),
        })?;
        let mut reader = Reader::new(&payload);
        match record.kind {
            KIND_SEGMENT | KIND_RESET => return Ok(Some(read_head(&mut reader)?)),
            KIND_HARD_STATE => self.hard_state = read_hard_state(&mut reader)?,
            KIND_ENTRY => self.entry(read_entry(&mut reader)?)?,
            KIND_CONF_STATE => {
                let read = ConfState::parse_from_bytes(&payload);
                self.conf_state = read.map_err(|error| Rejection::Reason(error.to_string()))?;
            }
            KIND_CLOSED => {}
            kind => {
                let reason = format!("unknown record kind {kind}");
                return Err(Rejection::Reason(reason));
            }
        }
        Ok(None)
    }

    /// Adds an entry. A new leader's entries replace those from their index on, even ones of
    /// earlier files.
    fn entry(&mut self, entry: Entry) -> Result<(), Rejection> {
        while self.entries.pop_back_if(|last| last.index >= entry.index).is_some() {}
        let before = Position { index: entry.index.saturating_sub(1), term: 0 };
        if self.entries.is_empty() && self.base.is_none_or(|base| base.index > before.index) {
            self.base = Some(before);
        }
        match self.last().index {
            last if last != before.index => {
                Err(Rejection::Reason(format!("entry {} follows entry {last}", entry.index)))
            }
            _ => {
                self.entries.push_back(entry);
                Ok(())
            }
        }
    }
}

fn read_head(reader: &mut Reader<'_>) -> Result<Head, CodecError> {
    let previous_end = reader.u64()?;
    let identity = Identity { member_id: reader.u64()?, cluster_id: reader.u64()? };
    let begin = Position { index: reader.u64()?, term: reader.u64()? };
    Ok(Head { previous_end, identity, begin, check: reader.rest().to_vec() })
}

fn read_hard_state(reader: &mut Reader<'_>) -> Result<HardState, CodecError> {
    Ok(HardState {
        term: reader.u64()?,
        vote: reader.u64()?,
        commit: reader.u64()?,
        ..HardState::default()
    })
}

fn read_entry(reader: &mut Reader<'_>) -> Result<Entry, CodecError> {
    let index = reader.u64()?;
    let term = reader.u64()?;
    let mut entry = Entry { index, term, ..Entry::default() };
    let kind = reader.u8()?;
    entry.set_entry_type(EntryType::from_i32(i32::from(kind)).ok_or(CodecError::Tag(kind))?);
    entry.context = Bytes::copy_from_slice(reader.bytes()?);
    entry.data = Bytes::copy_from_slice(reader.rest());
    Ok(entry)
}
