//! Keeps one namespace from displacing the changes of the others when the journal is full.
//!
//! The oldest changes of the largest namespace are removed from their records, and the summary gets a later start for
//! that namespace. Sizes are estimated from a sample, so that writes need no accounting.

use super::database::{BODIES, Database, HEADS, INDEX, Summary, TIMES, damaged, key, number};
use super::index;
use super::record::Head;
use super::types::{GapReason, Result, Start};
use crate::stamp::Micros;
use std::collections::BTreeMap;
use std::ops::Range;

const SAMPLED_RECORDS: u64 = 64;
/// A namespace with a smaller part of the journal expires together with the others.
const MIN_SHARE: f64 = 0.25;

/// An entry of the table of times.
pub(super) struct Stored {
    pub(super) place: sled::IVec,
    pub(super) time: Micros,
    pub(super) id: u64,
    pub(super) bytes: u64,
}

/// All records, oldest first.
pub(super) fn records(database: &Database) -> impl Iterator<Item = Result<Stored>> + use<> {
    database.sled.scan_prefix([TIMES]).map(|found| {
        let (place, bytes) = found?;
        let bytes = (*bytes).try_into().map_err(|_| damaged("a size is malformed"))?;
        let time = number(&place, 0)? as Micros;
        let id = number(&place, 1)?;
        Ok(Stored { place, time, id, bytes: u64::from_be_bytes(bytes) })
    })
}

/// The part of the bodies from each change to the next.
fn extents<'h>(
    heads: &'h [Head<'h>],
    len: usize,
) -> impl Iterator<Item = (&'h Head<'h>, Range<usize>)> {
    let ends = heads.iter().skip(1).map(|head| head.offset).chain([len]);
    heads.iter().zip(ends).map(|(head, end)| (head, head.offset..end))
}

/// The largest namespace, if it has at least [`MIN_SHARE`].
pub(super) fn largest(database: &Database, summary: &Summary) -> Result<Option<String>> {
    let mut shares = BTreeMap::<String, f64>::new();
    let mut passed = 0;
    let step = summary.bytes.div_ceil(SAMPLED_RECORDS).max(1);
    for record in records(database) {
        let Stored { id, bytes, .. } = record?;
        let samples = (passed + bytes) / step - passed / step;
        passed += bytes;
        if samples > 0 {
            let heads = database.record_part(HEADS, id)?;
            let len = database.record_part(BODIES, id)?.len();
            for (head, extent) in extents(&Head::all(&heads)?, len) {
                let share = samples as f64 * extent.len() as f64 / len as f64;
                *shares.entry(head.namespace.into()).or_default() += share;
            }
        }
    }
    let total: f64 = shares.values().sum();
    let largest = shares.into_iter().max_by(|a, b| a.1.total_cmp(&b.1));
    Ok(largest.filter(|(_, share)| *share >= total * MIN_SHARE).map(|(name, _)| name))
}

/// Removes the oldest changes of a namespace until the journal has at most `target` bytes.
pub(super) fn expire(
    database: &Database,
    summary: &mut Summary,
    namespace: &str,
    target: u64,
) -> Result<()> {
    let after = summary.namespaces.get(namespace).map_or(0, |expired| expired.start.revision);
    let mut last = after;
    for record in records(database) {
        let record = record?;
        if summary.bytes <= target {
            break;
        }
        if record.id > after {
            remove_changes(database, summary, namespace, &record)?;
            last = record.id;
        }
    }
    let mut segment = after;
    while segment < last
        && let Some(next) = database.first_in(INDEX, segment + 1..=summary.indexed)?
    {
        segment = next;
        index::prune(database, summary, segment)?;
    }
    Ok(())
}

/// The other changes keep their offsets, which running queries hold. Zeros replace the rest, and compress well.
fn remove_changes(
    database: &Database,
    summary: &mut Summary,
    namespace: &str,
    record: &Stored,
) -> Result<()> {
    let heads = database.record_part(HEADS, record.id)?;
    let heads = Head::all(&heads)?;
    let removed = Vec::from_iter(heads.iter().filter(|head| head.namespace == namespace));
    if removed.is_empty() {
        return Ok(());
    }
    let expired = summary.namespaces.entry(namespace.into()).or_default();
    let reason = Some(GapReason::MaxShare);
    expired.start = Start { revision: record.id, time: record.time, reason };
    expired.resources.extend(removed.iter().map(|head| head.resource.to_owned()));

    let mut batch = sled::Batch::default();
    for table in [HEADS, BODIES] {
        database.delete(&mut batch, &key(table, [record.id]))?;
    }
    batch.remove(&record.place);
    summary.bytes = summary.bytes.saturating_sub(record.bytes);
    if removed.len() < heads.len() {
        let bodies = database.record_part(BODIES, record.id)?;
        let mut kept_heads = Vec::new();
        let mut kept_bodies = Vec::new();
        for (head, extent) in extents(&heads, bodies.len()) {
            if head.namespace != namespace {
                kept_heads.extend_from_slice(head.encoded);
                kept_bodies.resize(extent.end, 0);
                for range in head.shared_bases(&bodies)?.into_iter().chain([extent]) {
                    kept_bodies[range.clone()].copy_from_slice(&bodies[range]);
                }
            }
        }
        let bytes = database.put(&mut batch, &key(HEADS, [record.id]), &kept_heads)
            + database.put(&mut batch, &key(BODIES, [record.id]), &kept_bodies);
        batch.insert(&record.place, &bytes.to_be_bytes());
        summary.bytes += bytes;
    }
    database.commit(batch, summary)
}
