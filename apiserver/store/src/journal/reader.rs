//! Queries of the journal. They block, and hold one record in memory at a time.
//!
//! The state at revision R consists of the current objects that have not changed since R, and the previous objects of
//! the later changes whose previous revision is at most R. A gap after R may hide such a change, so the state before a
//! gap is an error, except for a single object whose versions prove it.

use super::database::{BODIES, Database, HEADS, INDEX, Summary, TIMES, damaged, key, number};
use super::index;
use super::record::{Head, read_versions};
use super::resources::{SECRETS, is_omitted};
use super::secrets::Secret;
use super::types::{Change, Coverage, Gap, JournalError, Result, Selector, Start, Versions};
use crate::memory::root::Root;
use crate::memory::view::View;
use crate::object::{Key, Object, Scope};
use crate::stamp::{self, MAX_CLOCK_SKEW, Micros};
use std::cell::{Cell, RefCell};
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Reads the journal up to one revision. See [`crate::Store::read_journal`].
pub struct JournalReader {
    database: Database,
    summary: Summary,
    view: View,
    /// The record that was read last, its bodies, and the summary after that read.
    bodies: RefCell<(u64, Vec<u8>, Summary)>,
    bytes_read: Cell<usize>,
    abandoned: CancellationToken,
}

impl JournalReader {
    /// The summary must include the view's revision.
    pub(super) fn new(
        database: Database,
        summary: Summary,
        view: View,
        abandoned: CancellationToken,
    ) -> Self {
        let (bodies, bytes_read) = Default::default();
        Self { database, summary, view, bodies, bytes_read, abandoned }
    }

    /// The size of the JSON of all [versions](Self::versions) that were read.
    pub fn bytes_read(&self) -> usize {
        self.bytes_read.get()
    }

    /// The namespaces whose changes start after the [coverage](Self::coverage).
    pub fn later_starts(&self) -> impl Iterator<Item = (&str, Start)> {
        self.summary.namespaces.iter().map(|(name, expired)| (name.as_str(), expired.start))
    }

    /// The state after the newest change that this reader sees. Its Secrets have their values.
    pub fn current(&self) -> &View {
        &self.view
    }

    /// The retained range and its gaps.
    pub fn coverage(&self) -> Coverage {
        let Summary { start, gaps, .. } = &self.summary;
        Coverage { start: *start, revision: self.view.revision(), gaps: gaps.clone() }
    }

    /// Iterates over the retained changes in a range of revisions, newest first. Records are read as the iterator
    /// advances, and it ends after an error. Gaps are skipped; [`JournalReader::coverage`] lists them.
    pub fn changes<R: RangeBounds<u64>>(
        &self,
        selector: &Selector,
        revisions: R,
    ) -> impl Iterator<Item = Result<Change>> + use<'_, R> {
        let first = match revisions.start_bound() {
            Bound::Included(first) => *first,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let last = match revisions.end_bound() {
            Bound::Included(last) => *last,
            Bound::Excluded(end) => end.saturating_sub(1),
            Bound::Unbounded => u64::MAX,
        };
        self.scan(selector.clone(), first..=last, u64::MAX)
    }

    fn scan(
        &self,
        selector: Selector,
        revisions: RangeInclusive<u64>,
        max_previous_revision: u64,
    ) -> Scan<'_> {
        let first = (*revisions.start()).max(self.summary.start.revision + 1);
        let revisions = first..=(*revisions.end()).min(self.view.revision());
        let (records, changes) = Default::default();
        let position = Position::Start;
        Scan {
            reader: self,
            selector,
            revisions,
            max_previous_revision,
            position,
            records,
            changes,
        }
    }

    /// Reads the object before and after a change.
    ///
    /// # Errors
    /// [`JournalError::BeforeStart`] if the change has expired meanwhile.
    pub fn versions(&self, change: &Change) -> Result<Versions> {
        self.check_wanted()?;
        let mut bodies = self.bodies.borrow_mut();
        let record = change.location.0;
        if bodies.0 != record {
            *bodies = (record, self.read(BODIES, record)?, self.latest_summary()?);
        }
        let start = bodies.2.start_of(&change.key.resource, Some(&change.key.namespace));
        if change.revision <= start.revision {
            return Err(JournalError::BeforeStart(start));
        }
        let versions = read_versions(&bodies.1, change)?;
        let objects = versions.before.iter().chain(&versions.after);
        self.bytes_read.update(|bytes| bytes + objects.map(|o| o.json_len()).sum::<usize>());
        Ok(versions)
    }

    fn check_wanted(&self) -> Result<()> {
        if self.abandoned.is_cancelled() { Err(JournalError::Abandoned) } else { Ok(()) }
    }

    fn read(&self, table: u8, record: u64) -> Result<Vec<u8>> {
        self.check_wanted()?;
        let place = key(table, [record]);
        // A value that is being replaced can have chunks of both versions.
        let read = self.database.get(&place).or_else(|_| self.database.get(&place));
        if !matches!(read, Ok(Some(_))) {
            let Summary { start, namespaces, .. } = self.latest_summary()?;
            let mut starts = [start].into_iter().chain(namespaces.values().map(|n| n.start));
            if let Some(start) = starts.find(|start| record <= start.revision) {
                return Err(JournalError::BeforeStart(start));
            }
        }
        read?.ok_or_else(|| damaged("a record is missing"))
    }

    /// The summary with the changes that have expired since this reader was created.
    fn latest_summary(&self) -> Result<Summary> {
        Ok(self.database.summary()?.unwrap_or_else(|| self.summary.clone()))
    }

    /// The revision that was current at a time.
    ///
    /// # Errors
    /// If the time is before the journal's start or in a gap.
    pub fn revision_at(&self, time: Micros) -> Result<u64> {
        let Summary { start, gaps, last_time, .. } = &self.summary;
        let latest_plausible = stamp::now() + MAX_CLOCK_SKEW;
        if time < start.time && *last_time <= latest_plausible {
            return Err(JournalError::BeforeStart(*start));
        }
        if let Some(gap) = gaps.iter().find(|gap| (gap.from..gap.until).contains(&time)) {
            return Err(JournalError::Gap(*gap));
        }
        let later = key(TIMES, [time.max(0) as u64 + 1])..key(TIMES + 1, []);
        let mut revision = self.view.revision();
        if let Some(found) = self.database.sled.range(later).keys().next() {
            let record = number(&found?, 1)?;
            let heads = self.read(HEADS, record)?;
            let next = Head::all(&heads)?.into_iter().find(|head| head.time > time);
            // Changes with a wrong date may have happened before the time.
            if next.as_ref().is_some_and(|next| next.time > latest_plausible) {
                return Err(JournalError::Clock);
            }
            // Without a later change, the record's last ones have expired with their namespace.
            revision = revision.min(next.map_or(record, |next| next.revision) - 1);
        }
        let Summary { start, namespaces, .. } = self.latest_summary()?;
        if time < start.time {
            return Err(JournalError::BeforeStart(start));
        }
        // The revision must not count as retained in a namespace that lacks changes after the time.
        let lacking = namespaces.values().filter(|expired| time < expired.start.time);
        Ok(lacking.map(|expired| expired.start.revision - 1).fold(revision, u64::min))
    }

    /// One object at a revision, or `None` if it did not exist. A Secret has no values.
    ///
    /// # Errors
    /// If the revision is not retained, or the object may have changed in a gap.
    pub fn object_at(&self, key: &Key, revision: u64) -> Result<Option<Arc<Object>>> {
        let scope = Scope::object(key);
        self.check_readable(&scope, revision)?;
        if let Some(unchanged) = self.view.get(key).filter(|object| object.revision <= revision) {
            return Ok(Some(redacted(unchanged)));
        }
        let selector = Selector::Scope(scope.clone());
        let earlier = self.changes(&selector, ..=revision).next().transpose()?;
        let last_gap = self.summary.gaps.iter().rfind(|gap| gap.after < revision);
        if let Some(change) = earlier.filter(|c| last_gap.is_none_or(|g| g.through < c.revision)) {
            return Ok(self.versions(&change)?.after);
        }
        for change in self.scan(selector, revision + 1..=u64::MAX, revision) {
            if let Some(object) = self.versions(&change?)?.before {
                return Ok(Some(object));
            }
        }
        check_retained(&self.latest_summary()?, &scope, revision)?;
        self.gap_after(revision).map_or(Ok(None), |gap| Err(JournalError::Gap(gap)))
    }

    /// A view of only the objects of a scope at a revision. Secrets have no values.
    ///
    /// # Errors
    /// If the revision is not retained, or a gap follows it.
    pub fn view_at(&self, scope: &Scope, revision: u64) -> Result<View> {
        let mut root = self.replaced_since(scope, revision)?;
        for object in self.view.range(scope, None).filter(|object| object.revision <= revision) {
            root.put(redacted(object));
        }
        Ok(View(Arc::new(root)))
    }

    /// The whole state with one resource exactly as it was at a revision. `None` if that needs the values of a Secret.
    pub(crate) fn exact_root(&self, resource: &str, revision: u64) -> Result<Option<Root>> {
        let scope = Scope::all(resource);
        let replaced = self.replaced_since(&scope, revision)?;
        if resource == SECRETS && !replaced.resources.is_empty() {
            return Ok(None);
        }
        let mut root = Root { revision, ..Root::clone(&self.view.0) };
        for newer in self.view.range(&scope, None).filter(|object| object.revision > revision) {
            root.remove(&newer.key);
        }
        replaced.into_objects().for_each(|object| drop(root.put(object)));
        Ok(Some(root))
    }

    /// The objects that existed at a revision and were changed or deleted since.
    fn replaced_since(&self, scope: &Scope, revision: u64) -> Result<Root> {
        self.check_readable(scope, revision)?;
        if let Some(gap) = self.gap_after(revision) {
            return Err(JournalError::Gap(gap));
        }
        let mut root = Root { revision, ..Root::default() };
        for change in self.scan(Selector::Scope(scope.clone()), revision + 1..=u64::MAX, revision) {
            if let Some(object) = self.versions(&change?)?.before {
                root.put(object);
            }
        }
        check_retained(&self.latest_summary()?, scope, revision)?;
        Ok(root)
    }

    fn check_readable(&self, scope: &Scope, requested: u64) -> Result<()> {
        let current = self.view.revision();
        let resource = &scope.resource;
        if is_omitted(resource) {
            Err(JournalError::Omitted(resource.clone()))
        } else if requested > current {
            Err(JournalError::Future { requested, current })
        } else {
            check_retained(&self.summary, scope, requested)
        }
    }

    /// The newest gap between a revision and the current state.
    fn gap_after(&self, revision: u64) -> Option<Gap> {
        let is_between = |gap: &&Gap| revision < gap.through && gap.after < self.view.revision();
        self.summary.gaps.iter().rfind(is_between).copied()
    }
}

/// Checks that no change of a scope after a revision has expired.
fn check_retained(summary: &Summary, scope: &Scope, revision: u64) -> Result<()> {
    let start = summary.start_of(&scope.resource, scope.namespace.as_deref());
    if revision < start.revision { Err(JournalError::BeforeStart(start)) } else { Ok(()) }
}

fn redacted(object: Arc<Object>) -> Arc<Object> {
    match &*object.key.resource {
        SECRETS => Arc::new(Secret::parse(&object).redacted()),
        _ => object,
    }
}

/// An iteration over changes, newest first.
struct Scan<'a> {
    reader: &'a JournalReader,
    selector: Selector,
    revisions: RangeInclusive<u64>,
    /// Unless it is the maximum, only changes of objects that existed at this revision and had not changed since.
    max_previous_revision: u64,
    position: Position,
    /// Records to read, and changes to return; the newest are last.
    records: Vec<u64>,
    changes: Vec<Change>,
}

#[derive(Clone, Copy)]
enum Position {
    Start,
    /// Records up to this one remain, besides those in [`Scan::records`].
    Through(u64),
    End,
}

impl Scan<'_> {
    fn advance(&mut self) -> Result<Option<Change>> {
        loop {
            if let Some(change) = self.changes.pop() {
                return Ok(Some(change));
            }
            if let Some(record) = self.records.pop() {
                self.read(record)?;
                continue;
            }
            self.position = match self.position {
                Position::Start if self.revisions.is_empty() => Position::End,
                Position::Start => {
                    let rest = *self.revisions.end()..=self.reader.summary.last;
                    let newest = self.reader.database.first_in(HEADS, rest)?;
                    Position::Through(newest.unwrap_or(*self.revisions.end()))
                }
                Position::Through(newest) => self.find_records(newest)?,
                Position::End => return Ok(None),
            };
        }
    }

    /// Finds the next records up to `newest`: a single one, or those that one segment of the index lists.
    fn find_records(&mut self, newest: u64) -> Result<Position> {
        let JournalReader { database, summary, .. } = self.reader;
        let oldest = *self.revisions.start();
        let is_indexed = newest <= summary.indexed;
        let term = if is_indexed { self.selector.term() } else { None };
        let Some(term) = term else {
            let record = database.last_in(HEADS, oldest..=newest)?;
            self.records.extend(record);
            return Ok(record.map_or(Position::End, |record| Position::Through(record - 1)));
        };
        let Some(segment) = database.first_in(INDEX, newest..=summary.indexed)? else {
            return Ok(Position::End);
        };
        self.records = index::records(database, segment, term)?;
        self.records.retain(|record| (oldest..=newest).contains(record));
        Ok(database.last_in(INDEX, oldest..=segment - 1)?.map_or(Position::End, Position::Through))
    }

    fn read(&mut self, record: u64) -> Result<()> {
        let heads = match self.reader.read(HEADS, record) {
            // The record has expired during the scan.
            Err(JournalError::BeforeStart(_)) => return Ok(()),
            heads => heads?,
        };
        let max = self.max_previous_revision;
        for head in Head::all(&heads)? {
            if self.revisions.contains(&head.revision)
                && (max == u64::MAX || (1..=max).contains(&head.previous_revision))
                && self.selector.matches(&head)
            {
                self.changes.push(head.into_change(record)?);
            }
        }
        Ok(())
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<Change>;

    fn next(&mut self) -> Option<Result<Change>> {
        let next = self.advance();
        if next.is_err() {
            self.position = Position::End;
            self.records = Vec::new();
            self.changes = Vec::new();
        }
        next.transpose()
    }
}
