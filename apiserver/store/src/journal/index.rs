//! The index that finds the records of an object, a resource, a namespace or an owner.
//!
//! One sled key per change would cost more than the rest of the journal, and would scatter writes over the database.
//! So the index is built in immutable segments of some thousand changes. A segment lists the hash of each term with the
//! records that have it, in buckets by hash. A query reads one bucket per segment, and the heads of the few records
//! that are newer than the last segment. A collision of hashes only costs a read, because the heads are checked.

use super::database::{Database, HEADS, INDEX, Summary, key};
use super::record::Head;
use super::types::{Result, Selector};
use crate::codec::{Reader, put_u64};
use crate::object::Scope;

/// A segment is written once this many changes or records are not indexed.
const SEGMENT_CHANGES: usize = if cfg!(test) { 40 } else { 8192 };
const SEGMENT_RECORDS: usize = 256;
const BUCKETS: u32 = 32;

fn hash(kind: u8, parts: &[&str]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(kind.into());
    for part in parts {
        hasher.update(part.as_bytes());
        hasher.update(&[0]);
    }
    hasher.finalize()
}

const SCOPE: u8 = 1;
const NAMESPACE: u8 = 2;
const OWNER: u8 = 3;

impl Selector {
    /// The term of all selected changes. `None` if every record has to be read.
    pub(super) fn term(&self) -> Option<u32> {
        Some(match self {
            Self::All => return None,
            Self::Namespace(namespace) => hash(NAMESPACE, &[namespace]),
            Self::Owner(uid) => hash(OWNER, &[uid]),
            Self::Scope(Scope { resource, namespace, name }) => match (namespace, name) {
                (None, _) => hash(SCOPE, &[resource]),
                (Some(namespace), None) => hash(SCOPE, &[resource, namespace]),
                (Some(namespace), Some(name)) => hash(SCOPE, &[resource, namespace, name]),
            },
        })
    }

    pub(super) fn matches(&self, head: &Head<'_>) -> bool {
        match self {
            Self::All => true,
            Self::Namespace(namespace) => **namespace == *head.namespace,
            Self::Owner(uid) => head.owners.contains(&&**uid),
            Self::Scope(Scope { resource, namespace, name }) => {
                **resource == *head.resource
                    && namespace.as_deref().is_none_or(|namespace| namespace == head.namespace)
                    && name.as_deref().is_none_or(|name| name == head.name)
            }
        }
    }
}

/// The distinct terms of a record.
fn terms(heads: &[Head<'_>]) -> Vec<u32> {
    let mut terms = Vec::new();
    let mut previous = None;
    for Head { resource, namespace, name, owners, .. } in heads {
        if previous.replace((resource, namespace)) != Some((resource, namespace)) {
            let scopes = [hash(SCOPE, &[resource]), hash(SCOPE, &[resource, namespace])];
            terms.extend(scopes.into_iter().chain([hash(NAMESPACE, &[namespace])]));
        }
        terms.push(hash(SCOPE, &[resource, namespace, name]));
        terms.extend(owners.iter().map(|uid| hash(OWNER, &[uid])));
    }
    terms.sort_unstable();
    terms.dedup();
    terms
}

/// Adds the newest records to the index, if there are enough for a segment.
pub(super) fn extend(database: &Database, summary: &mut Summary) -> Result<()> {
    while summary.unindexed_changes >= SEGMENT_CHANGES
        || summary.unindexed_records >= SEGMENT_RECORDS
    {
        let mut buckets = vec![Vec::new(); BUCKETS as usize];
        let mut changes = 0;
        // The limit only matters after a migration, which writes many records at once.
        while changes < 2 * SEGMENT_CHANGES {
            let Some(id) = database.first_in(HEADS, summary.indexed + 1..=summary.last)? else {
                summary.unindexed_changes = 0;
                summary.unindexed_records = 0;
                break;
            };
            let heads = database.record_part(HEADS, id)?;
            let heads = Head::all(&heads)?;
            for term in terms(&heads) {
                put_entry(&mut buckets[(term % BUCKETS) as usize], term, id);
            }
            changes += heads.len();
            summary.indexed = id;
        }
        let mut batch = sled::Batch::default();
        for (number, bucket) in (0..).zip(buckets).filter(|(_, bucket)| !bucket.is_empty()) {
            summary.bytes +=
                database.put(&mut batch, &key(INDEX, [summary.indexed, number]), &bucket);
        }
        database.commit(batch, summary)?;
    }
    Ok(())
}

fn put_entry(bucket: &mut Vec<u8>, term: u32, record: u64) {
    bucket.extend_from_slice(&term.to_le_bytes());
    put_u64(bucket, record);
}

/// The terms of a bucket, each with its record. Callers stop at the first error.
fn entries(bucket: &[u8]) -> impl Iterator<Item = Result<(u32, u64)>> {
    let mut reader = Reader::new(bucket);
    std::iter::from_fn(move || (!reader.is_empty()).then(|| Ok((reader.u32()?, reader.u64()?))))
}

/// Removes the entries of records that no longer exist from a segment.
pub(super) fn prune(database: &Database, summary: &mut Summary, segment: u64) -> Result<()> {
    let mut batch = sled::Batch::default();
    for number in 0..BUCKETS {
        let place = key(INDEX, [segment, number.into()]);
        let Some(bucket) = database.get(&place)? else { continue };
        let mut kept = Vec::new();
        let mut last = (0, false);
        for entry in entries(&bucket) {
            let (term, record) = entry?;
            if record != last.0 {
                last = (record, database.first_in(HEADS, record..=record)?.is_some());
            }
            if last.1 {
                put_entry(&mut kept, term, record);
            }
        }
        summary.bytes = summary.bytes.saturating_sub(database.delete(&mut batch, &place)?);
        if !kept.is_empty() {
            summary.bytes += database.put(&mut batch, &place, &kept);
        }
    }
    database.commit(batch, summary)
}

/// The records of a segment that may have a term, oldest first.
pub(super) fn records(database: &Database, segment: u64, term: u32) -> Result<Vec<u64>> {
    let bucket = database.get(&key(INDEX, [segment, (term % BUCKETS).into()]))?.unwrap_or_default();
    let mut records = Vec::new();
    for entry in entries(&bucket) {
        let (found, record) = entry?;
        if found == term {
            records.push(record);
        }
    }
    Ok(records)
}
