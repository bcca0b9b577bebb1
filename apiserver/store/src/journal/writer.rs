//! Appends changes to the journal, records its gaps, and removes what exceeds the retention.

use super::database::{BODIES, Database, HEADS, INDEX, Summary, TIMES, key};
use super::index;
use super::queue::Run;
use super::record::{EncodedChanges, Entry};
use super::shares::{self, Stored};
use super::types::{Gap, GapReason, Result, Start};
use crate::stamp::Micros;
use std::path::Path;
use std::time::Duration;

/// Beyond this number, the two oldest gaps are merged.
const MAX_GAPS: usize = 64;
/// The shares of the size limit, in percent, for the records and for sled's files. The files are two to three times as
/// large as the records, and the rest is for the copy that replaces them when they exceed their share.
const RECORDS_PERCENT: u64 = 22;
const FILES_PERCENT: u64 = 65;
/// The part of a full journal that is removed at a time, because each removal first samples the records.
const TRIMMED_PERCENT: u64 = 5;
/// Bounds the size of a batch of removals.
const MAX_REMOVED_RECORDS: usize = 256;

/// The limits of the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The age at which changes are removed. Zero disables the journal and deletes it.
    pub max_age: Duration,
    /// The disk space for the journal in bytes, including sled's overhead.
    pub max_bytes: u64,
}

impl Retention {
    pub const DISABLED: Self = Self { max_age: Duration::ZERO, max_bytes: 0 };
}

impl Default for Retention {
    fn default() -> Self {
        Self { max_age: Duration::from_secs(7 * 24 * 3600), max_bytes: 512 << 20 }
    }
}

/// An open journal with its summary. After an error the summary may be ahead of the database, so the writer must be
/// dropped.
pub(super) struct Writer {
    pub(super) database: Database,
    pub(super) summary: Summary,
    /// The size of the files after the last compaction.
    compacted_bytes: u64,
}

impl Writer {
    pub(super) fn new(database: Database, summary: Summary) -> Self {
        Self { database, summary, compacted_bytes: 0 }
    }

    /// Replaces the database in `dir` with a copy if its files have grown too large. sled's own cleanup falls behind
    /// under a steady load, and hardly ever shrinks a file.
    pub(super) fn compact(self, dir: &Path, retention: Retention) -> Result<Self> {
        let max_bytes = retention.max_bytes / 100 * FILES_PERCENT;
        if self.database.sled.size_on_disk()? <= max_bytes.max(self.compacted_bytes * 5 / 4) {
            return Ok(self);
        }
        let cipher = self.database.cipher.clone();
        let database = self.database.rewrite(dir, cipher)?;
        Ok(Self { compacted_bytes: database.sled.size_on_disk()?, database, summary: self.summary })
    }

    /// Appends the changes that the journal does not have yet. Returns whether they follow a gap.
    pub(super) fn append(&mut self, run: Run, now: Micros) -> Result<bool> {
        let summary = &mut self.summary;
        let is_new = summary.start.time == 0;
        if run.through <= summary.last && !is_new {
            return Ok(false);
        }
        let mut entries = Vec::from(run.entries);
        entries.retain(|entry| entry.event.revision > summary.last);
        let resumed = entries.first().map(|entry| entry.time).or(run.installed);
        let resumed = resumed.unwrap_or(now).max(summary.last_time);
        let follows_gap = run.after > summary.last;
        let has_records = summary.bytes > 0;
        if follows_gap {
            summary.add_gap(run.after, resumed, run.reason.unwrap_or(GapReason::WriteFailed));
        } else if is_new {
            summary.start.time = resumed;
        }
        for entry in &mut entries {
            entry.time = entry.time.max(summary.last_time);
            summary.last_time = entry.time;
        }
        summary.last = run.through;
        let batch = self.encode(&entries);
        self.database.commit(batch, &self.summary)?;
        index::extend(&self.database, &mut self.summary)?;
        Ok(follows_gap && has_records)
    }

    /// Returns the records of entries that ascend by revision and time, and counts them in the summary.
    pub(super) fn encode(&mut self, mut entries: &[Entry]) -> sled::Batch {
        let mut batch = sled::Batch::default();
        while let Some(record) = EncodedChanges::take(&mut entries) {
            let bytes = self.database.put(&mut batch, &key(HEADS, [record.id]), &record.heads)
                + self.database.put(&mut batch, &key(BODIES, [record.id]), &record.bodies);
            batch.insert(key(TIMES, [record.time as u64, record.id]), &bytes.to_be_bytes());
            self.summary.bytes += bytes;
            self.summary.unindexed_records += 1;
            self.summary.unindexed_changes += record.changes;
        }
        batch
    }

    /// Removes changes until the journal is within its limits.
    pub(super) fn trim(&mut self, retention: Retention, now: Micros) -> Result<()> {
        let max_bytes = retention.max_bytes / 100 * RECORDS_PERCENT;
        let step = max_bytes / 100 * TRIMMED_PERCENT;
        self.remove_oldest(retention.max_age, u64::MAX, now)?;
        while self.summary.bytes > max_bytes {
            let before = self.summary.bytes;
            let target = before.saturating_sub(step.max(1));
            if let Some(namespace) = shares::largest(&self.database, &self.summary)? {
                shares::expire(&self.database, &mut self.summary, &namespace, target)?;
            }
            self.remove_oldest(retention.max_age, target, now)?;
            if self.summary.bytes >= before {
                break;
            }
        }
        Ok(())
    }

    fn remove_oldest(&mut self, max_age: Duration, max_bytes: u64, now: Micros) -> Result<()> {
        let max_age = Micros::try_from(max_age.as_micros()).unwrap_or(Micros::MAX);
        loop {
            let mut batch = sled::Batch::default();
            let before = self.summary.start;
            for record in shares::records(&self.database).take(MAX_REMOVED_RECORDS) {
                let Stored { place, time, id: revision, bytes } = record?;
                let is_old = now - time > max_age;
                if !is_old && self.summary.bytes <= max_bytes {
                    break;
                }
                let reason = if is_old { GapReason::MaxAge } else { GapReason::MaxSize };
                self.summary.bytes = self.summary.bytes.saturating_sub(bytes);
                self.summary.start = Start { revision, time, reason: Some(reason) };
                batch.remove(place);
            }
            let start = self.summary.start.revision;
            if start == before.revision {
                return Ok(());
            }
            self.summary.gaps.retain(|gap| gap.through > start);
            self.summary.namespaces.retain(|_, expired| expired.start.revision > start);
            for table in [HEADS, BODIES, INDEX] {
                for found in self.database.sled.range(key(table, [])..key(table, [start + 1])) {
                    let (place, chunk) = found?;
                    if table == INDEX {
                        let bytes = Database::stored_bytes(&place, &chunk);
                        self.summary.bytes = self.summary.bytes.saturating_sub(bytes);
                    }
                    batch.remove(place);
                }
            }
            self.database.commit(batch, &self.summary)?;
        }
    }
}

impl Summary {
    /// Records that the revisions after the last one, up to `through`, are missing.
    fn add_gap(&mut self, through: u64, until: Micros, reason: GapReason) {
        if self.bytes == 0 {
            self.gaps.clear();
            self.namespaces.clear();
            self.start = Start { revision: through, time: until, reason: Some(reason) };
            return;
        }
        self.gaps.push(Gap { after: self.last, through, from: self.last_time, until, reason });
        if self.gaps.len() > MAX_GAPS {
            let oldest = self.gaps.remove(0);
            self.gaps[0].after = oldest.after;
            self.gaps[0].from = oldest.from;
        }
    }
}
