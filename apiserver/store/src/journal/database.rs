//! The journal's layout in sled.
//!
//! | Key | Value |
//! | --- | --- |
//! | `h`, record | the [record](super::record)'s heads |
//! | `b`, record | its bodies |
//! | `t`, time of its last change, record | the bytes of both, for retention |
//! | `i`, segment, bucket | a part of the [index](super::index) |
//! | `m` | the [`Summary`] |
//!
//! Records and segments are named after their last revision, so sled inserts at the end of each range and removes from
//! its beginning. Keys hold only numbers. Values, except the sizes, are compressed, encrypted with their key as
//! associated data, and split into chunks.

use super::types::{Gap, JournalError, Result, Start};
use crate::encryption::cipher::Cipher;
use crate::stamp::Micros;
use lz4_flex::block;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

pub(super) const HEADS: u8 = b'h';
pub(super) const BODIES: u8 = b'b';
pub(super) const TIMES: u8 = b't';
pub(super) const INDEX: u8 = b'i';
const SUMMARY: &[u8] = b"m";

/// sled reads and writes up to 17 values at a time, and moves them to a separate file above 128 KiB.
const CHUNK_BYTES: usize = 7 << 10;
const CACHE_BYTES: u64 = 1 << 20;
/// sled releases its lock some time after a database is closed.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// What the journal holds. It is written atomically with the records that it describes.
///
/// Invariant: every change with a revision in `start.revision + 1..=last` is in a record, in a gap, of an omitted
/// resource, or before the start of its namespace.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) cluster_id: u64,
    pub(super) start: Start,
    pub(super) last: u64,
    /// The time of the newest change.
    pub(super) last_time: Micros,
    pub(super) gaps: Vec<Gap>,
    /// Records up to this one are in the index.
    pub(super) indexed: u64,
    pub(super) unindexed_records: usize,
    pub(super) unindexed_changes: usize,
    /// The size of all records and segments.
    pub(super) bytes: u64,
    /// The namespaces whose changes have expired ahead of the others. `""` stands for cluster-scoped objects.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) namespaces: BTreeMap<String, Expired>,
}

/// What one namespace lacks.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Expired {
    pub(super) start: Start,
    /// The resources that had changes before the start.
    pub(super) resources: BTreeSet<String>,
}

impl Summary {
    /// The oldest state of a resource that is complete in a namespace, or in all of them.
    pub(super) fn start_of(&self, resource: &str, namespace: Option<&str>) -> Start {
        let lacking = self.namespaces.iter().filter(|(name, expired)| {
            namespace.is_none_or(|wanted| wanted == *name) && expired.resources.contains(resource)
        });
        let starts = lacking.map(|(_, expired)| expired.start);
        starts.max_by_key(|start| start.revision).unwrap_or(self.start)
    }
}

/// Triggers sled's one-time allocation of 22 MB of unused histograms. They use no resident memory if they come from
/// untouched pages, so call this before the log is read.
pub(crate) fn allocate_early() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| drop(sled_config().temporary(true).open()));
}

fn sled_config() -> sled::Config {
    sled::Config::new().cache_capacity(CACHE_BYTES).flush_every_ms(None)
}

pub(super) fn open_sled(dir: &Path) -> sled::Result<sled::Db> {
    let begun = Instant::now();
    loop {
        match sled_config().path(dir).open() {
            Err(sled::Error::Io(error))
                if error.kind() == std::io::ErrorKind::Other && begun.elapsed() < LOCK_TIMEOUT =>
            {
                std::thread::sleep(LOCK_TIMEOUT / 100);
            }
            opened => return opened,
        }
    }
}

/// Removes a file or a directory if it exists.
pub(super) fn remove(path: &Path) {
    let removed = match std::fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => std::fs::remove_dir_all(path),
        Ok(_) => std::fs::remove_file(path),
        Err(_) => return,
    };
    if let Err(error) = removed {
        tracing::warn!(path = %path.display(), %error, "failed to remove an outdated history");
    }
}

/// A key of a table and numbers, which sorts by those numbers.
pub(super) fn key<const N: usize>(table: u8, numbers: [u64; N]) -> Vec<u8> {
    std::iter::once(table).chain(numbers.into_iter().flat_map(u64::to_be_bytes)).collect()
}

/// The number at a position of a [`key`].
pub(super) fn number(key: &[u8], position: usize) -> Result<u64> {
    let bytes = key.get(1 + 8 * position..).and_then(|rest| rest.first_chunk());
    bytes.map(|bytes| u64::from_be_bytes(*bytes)).ok_or_else(|| damaged("a key is too short"))
}

pub(super) fn damaged(what: &str) -> JournalError {
    JournalError::Damaged(what.into())
}

/// An open journal.
#[derive(Clone)]
pub(super) struct Database {
    pub(super) sled: sled::Db,
    pub(super) cipher: Arc<Cipher>,
}

impl Database {
    /// Adds a value to a batch, and returns its stored size.
    pub(super) fn put(&self, batch: &mut sled::Batch, key: &[u8], value: &[u8]) -> u64 {
        let mut bytes = 0;
        for (number, chunk) in (0_u32..).zip(self.seal(key, value).chunks(CHUNK_BYTES)) {
            let place = [key, &number.to_be_bytes()].concat();
            bytes += Self::stored_bytes(&place, chunk);
            batch.insert(place, chunk);
        }
        bytes
    }

    /// The size that a chunk counts for.
    pub(super) fn stored_bytes(key: &[u8], chunk: &[u8]) -> u64 {
        (key.len() + chunk.len()) as u64
    }

    /// Adds the removal of a value to a batch, and returns its stored size.
    pub(super) fn delete(&self, batch: &mut sled::Batch, key: &[u8]) -> Result<u64> {
        self.sled.scan_prefix(key).try_fold(0, |bytes, found| {
            let (place, chunk) = found?;
            batch.remove(&place);
            Ok(bytes + Self::stored_bytes(&place, &chunk))
        })
    }

    /// The heads or the bodies of a record that must exist.
    pub(super) fn record_part(&self, table: u8, record: u64) -> Result<Vec<u8>> {
        self.get(&key(table, [record]))?.ok_or_else(|| damaged("a record is incomplete"))
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let mut sealed = Vec::new();
        for number in 0_u32.. {
            let chunk = self.sled.get([key, &number.to_be_bytes()].concat())?.unwrap_or_default();
            sealed.extend_from_slice(&chunk);
            if chunk.len() < CHUNK_BYTES {
                break;
            }
        }
        if sealed.is_empty() {
            return Ok(None);
        }
        self.open(key, &sealed).map(Some).ok_or_else(|| damaged("failed to decrypt a record"))
    }

    fn seal(&self, key: &[u8], value: &[u8]) -> Vec<u8> {
        let block = block::compress_prepend_size(value);
        let mut sealed = Vec::new();
        self.cipher.seal(&mut sealed, |out| out.extend(block), |_, _| key.to_vec());
        sealed
    }

    /// Decrypts and decompresses a value.
    pub(super) fn open(&self, key: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        block::decompress_size_prepended(&self.cipher.open(sealed, key)?).ok()
    }

    /// The highest record or segment of a table in a range.
    pub(super) fn last_in(&self, table: u8, ids: RangeInclusive<u64>) -> Result<Option<u64>> {
        self.keys(table, ids).next_back().transpose()
    }

    /// The lowest record or segment of a table in a range.
    pub(super) fn first_in(&self, table: u8, ids: RangeInclusive<u64>) -> Result<Option<u64>> {
        self.keys(table, ids).next().transpose()
    }

    fn keys(
        &self,
        table: u8,
        ids: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = Result<u64>> {
        let range = key(table, [*ids.start()])..key(table, [ids.end().saturating_add(1)]);
        let keys = (!ids.is_empty()).then(|| self.sled.range(range).keys());
        keys.into_iter().flatten().map(|key| number(&key?, 0))
    }

    /// Returns `None` if there is no summary, or it was encrypted with another key.
    pub(super) fn summary(&self) -> Result<Option<Summary>> {
        let json = self.sled.get(SUMMARY)?.and_then(|sealed| self.open(SUMMARY, &sealed));
        let summary = json.map(|json| serde_json::from_slice(&json)).transpose();
        summary.map_err(|error| JournalError::Damaged(error.to_string()))
    }

    pub(super) fn has_summary(&self) -> Result<bool> {
        Ok(self.sled.contains_key(SUMMARY)?)
    }

    /// Replaces the database in `dir` with a copy, which may have another key.
    pub(super) fn rewrite(self, dir: &Path, cipher: Arc<Cipher>) -> Result<Self> {
        let temporary = dir.with_extension("copy");
        remove(&temporary);
        let copy = Self { sled: open_sled(&temporary)?, cipher: cipher.clone() };
        let copied = self.copy_to(&copy);
        drop((self, copy));
        copied.inspect_err(|_| remove(&temporary))?;
        remove(dir);
        std::fs::rename(temporary, dir).map_err(sled::Error::Io)?;
        Ok(Self { sled: open_sled(dir)?, cipher })
    }

    fn copy_to(&self, copy: &Self) -> Result<()> {
        let has_same_key = Arc::ptr_eq(&self.cipher, &copy.cipher);
        for entry in self.sled.iter() {
            let (place, value) = entry?;
            if has_same_key || place.starts_with(&[TIMES]) {
                copy.sled.insert(place, value)?;
            } else if let Some(key) = place.strip_suffix(&0_u32.to_be_bytes()) {
                let mut batch = sled::Batch::default();
                copy.put(&mut batch, key, &self.get(key)?.unwrap_or_default());
                copy.sled.apply_batch(batch)?;
            }
        }
        copy.commit(sled::Batch::default(), &self.summary()?.unwrap_or_default())?;
        Ok(copy.sled.flush().map(drop)?)
    }

    /// Applies a batch together with the summary that results from it.
    pub(super) fn commit(&self, mut batch: sled::Batch, summary: &Summary) -> Result<()> {
        let json = serde_json::to_vec(summary).expect("a summary has only numbers and names");
        batch.insert(SUMMARY, self.seal(SUMMARY, &json));
        Ok(self.sled.apply_batch(batch)?)
    }
}
