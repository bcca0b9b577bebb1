//! Reads one page of changes from the journal, with a bounded amount of work.
//!
//! The history of an object merges several of the journal's indexes: the object's own, one for each ConfigMap and Secret
//! that it uses, and one for each owner among its dependents. More of them are added as older changes name them.

use super::access::{Access, namespace_of, time_of};
use super::writes;
use rkube_api::object::references::named_in;
use rkube_store::{self as store, JournalError, JournalReader, Key, Scope, Selector};
use rkube_wire::history::{Change, History, Origin, Query, Write, fold};
use serde_json::Value;
use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

/// The maximum changes that are read for one page.
const MAX_CHANGES: usize = 10_000;
/// A page ends early once this much JSON has been read for it.
const MAX_BYTES: usize = 16 << 20;
/// The maximum changes of dependents among them.
const MAX_DEPENDENT_CHANGES: usize = 2_000;
/// The maximum indexes that are merged.
const MAX_SOURCES: usize = 200;
/// So many more changes by users are read than a page has, because they may have caused writes on the page.
const EXTRA_CAUSES: usize = 20;
/// Controllers' writes to these resources only mirror other changes, so a folded timeline leaves them out.
const DERIVED: [&str; 5] = [
    "endpoints",
    "endpointslices.discovery.k8s.io",
    "ipaddresses.networking.k8s.io",
    "poddisruptionbudgets.policy",
    "resourcequotas",
];

type Result<T> = std::result::Result<T, JournalError>;

/// Whose changes to read.
pub enum Subject {
    Cluster,
    Namespace(String),
    Object(Key),
}

/// The changes of one index, newest first.
struct Source<'a> {
    next: store::Change,
    rest: Box<dyn Iterator<Item = Result<store::Change>> + 'a>,
    /// For dependents: the UID of the subject that owns them, directly or not.
    root: Option<String>,
}

/// A change that was read.
struct Found {
    stored: store::Change,
    write: Write,
    has_fields: bool,
}

struct Scan<'a> {
    journal: &'a JournalReader,
    access: &'a Access,
    query: &'a Query,
    /// The subject, if it is an object.
    object: Option<&'a Key>,
    revisions: Range<u64>,
    sources: Vec<Source<'a>>,
    followed_objects: HashSet<Key>,
    followed_owners: HashSet<String>,
    dependent_changes: usize,
    /// The first readable revision of each object; `None` if the user may not read it.
    readable_from: HashMap<Key, Option<u64>>,
    kinds: HashMap<Arc<str>, String>,
    found: Vec<Found>,
    history: History,
}

/// Reads the latest `limit` entries of an authorized subject among the revisions.
pub fn page(
    (journal, access): (&JournalReader, &Access),
    subject: &Subject,
    query: &Query,
    revisions: Range<u64>,
    limit: usize,
) -> Result<History> {
    let (selector, namespace, object) = match subject {
        Subject::Cluster => (Selector::All, "", None),
        Subject::Namespace(name) => (Selector::Namespace(name.as_str().into()), &**name, None),
        Subject::Object(key) => (Selector::Scope(Scope::object(key)), namespace_of(key), Some(key)),
    };
    let mut scan = Scan {
        journal,
        access,
        query,
        object,
        revisions: revisions.start.max(access.first_revision(namespace))..revisions.end,
        sources: Vec::new(),
        followed_objects: object.into_iter().cloned().collect(),
        followed_owners: HashSet::new(),
        dependent_changes: 0,
        readable_from: HashMap::new(),
        kinds: HashMap::new(),
        found: Vec::new(),
        history: History::default(),
    };
    scan.add_source(&selector, None)?;
    if !query.alone
        && let Some(key) = object
        && let Some(present) = journal.current().get(key)
    {
        scan.follow_references(&writes::decode(Some(&present))?)?;
        scan.follow_owner(&present.header.uid, &present.header.uid)?;
    }
    scan.read(limit + if query.unfold { 0 } else { EXTRA_CAUSES })?;
    scan.finish(limit)
}

impl Scan<'_> {
    fn add_source(&mut self, selector: &Selector, root: Option<&str>) -> Result<()> {
        let mut rest = Box::new(self.journal.changes(selector, self.revisions.clone()));
        if let Some(next) = rest.next().transpose()? {
            self.sources.push(Source { next, rest, root: root.map(Into::into) });
        }
        Ok(())
    }

    /// Whether another index may be merged. If not, the response reports that related objects are missing.
    fn has_capacity(&mut self) -> bool {
        let has_capacity = self.followed_objects.len() + self.followed_owners.len() < MAX_SOURCES;
        if !has_capacity {
            let reached = self.found.last().map(|found| found.write.change.time);
            self.history
                .dependents_since
                .get_or_insert(reached.unwrap_or_else(jiff::Timestamp::now));
        }
        has_capacity
    }

    fn follow_references(&mut self, version: &Value) -> Result<()> {
        let namespace = self.object.map_or("", |key| &key.namespace);
        for (target, name) in named_in(&version["spec"]) {
            let key = Key::new(target.resource(), namespace, name);
            if !self.followed_objects.contains(&key) && self.has_capacity() {
                self.add_source(&Selector::Scope(Scope::object(&key)), None)?;
                self.followed_objects.insert(key);
            }
        }
        Ok(())
    }

    /// Adds the dependents of an owner. Those of pods are left out, because pods are many and rarely own anything.
    fn follow_owner(&mut self, uid: &str, root: &str) -> Result<()> {
        let is_stopped = self.dependent_changes >= MAX_DEPENDENT_CHANGES;
        if is_stopped || self.followed_owners.contains(uid) || !self.has_capacity() {
            return Ok(());
        }
        self.followed_owners.insert(uid.into());
        self.add_source(&Selector::Owner(uid.into()), Some(root))?;
        // A dependent that has no changes of its own may still own objects that have some.
        let present = self.journal.current();
        let term = format!("owner={uid}");
        for (resource, _) in present.resources().iter().filter(|(name, _)| &**name != "pods") {
            for dependent in present.indexed(resource, &term).take(MAX_SOURCES) {
                self.follow_owner(&dependent.header.uid, root)?;
            }
        }
        Ok(())
    }

    /// Reads until `wanted` entries are certain, or the work is used up. Stops only between revisions.
    fn read(&mut self, wanted: usize) -> Result<()> {
        let mut read = 0;
        let mut entries = 0;
        let mut lowest = u64::MAX;
        while let Some(newest) =
            (0..self.sources.len()).max_by_key(|i| self.sources[*i].next.revision)
        {
            let Source { next: change, mut rest, root } = self.sources.swap_remove(newest);
            if self.query.since.is_some_and(|since| change.time < since.as_microsecond()) {
                break;
            }
            let is_spent =
                read >= MAX_CHANGES || read > 0 && self.journal.bytes_read() >= MAX_BYTES;
            if change.revision < lowest && (entries >= wanted || is_spent) {
                self.history.next = Some(lowest);
                break;
            }
            if root.is_some() && self.dependent_changes >= MAX_DEPENDENT_CHANGES {
                self.history.dependents_since.get_or_insert(time_of(change.time));
                continue;
            }
            read += 1;
            lowest = lowest.min(change.revision);
            self.dependent_changes += usize::from(root.is_some());
            if let Some(next) = rest.next().transpose()? {
                self.sources.push(Source { next, rest, root: root.clone() });
            }
            if self.is_shown(&change, root.is_some()) {
                let origin = self.add(change, root)?;
                entries += usize::from(
                    origin.is_some_and(|o| self.query.unfold || o != Origin::Controller),
                );
            }
        }
        Ok(())
    }

    /// Checks the user's access to a change, and counts it if it is hidden.
    fn is_shown(&mut self, change: &store::Change, is_dependent: bool) -> bool {
        let key = &change.key;
        let access = self.access;
        let is_unrelated = match self.object {
            None => &*key.resource == "events",
            // An owner reference across namespaces is invalid.
            Some(owner) => is_dependent && !["", &*key.namespace].contains(&&*owner.namespace),
        };
        if is_unrelated {
            return false;
        }
        let decide = || access.allows(key).then(|| access.first_revision(namespace_of(key)));
        let readable_from = *self.readable_from.entry(key.clone()).or_insert_with(decide);
        let is_shown = readable_from.is_some_and(|first| change.revision >= first);
        self.history.hidden += usize::from(!is_shown);
        is_shown
    }

    /// Adds a change and returns its origin, unless it is left out.
    fn add(&mut self, stored: store::Change, root: Option<String>) -> Result<Option<Origin>> {
        let resource = &stored.key.resource;
        let is_first_of_kind = !self.kinds.contains_key(resource);
        let mut change = writes::outline(&stored, self.kinds.get(resource).map_or("", |kind| kind));
        let follows = self.object == Some(&stored.key) && !self.query.alone;
        // Decoding is the expensive part, and most writes of controllers are only counted.
        let has_fields = is_first_of_kind || change.origin != Origin::Controller;
        if has_fields {
            let versions = writes::add_fields(self.journal, &stored, &mut change)?;
            let kind = versions.iter().find_map(|version| version["kind"].as_str());
            change.object.kind = kind.unwrap_or(resource).to_owned();
            self.kinds.insert(resource.clone(), change.object.kind.clone());
            if follows {
                for version in &versions {
                    self.follow_references(version)?;
                }
            }
        }
        match &root {
            None if follows => self.follow_owner(&stored.uid, &stored.uid)?,
            Some(root) if &**resource != "pods" => self.follow_owner(&stored.uid, root)?,
            _ => {}
        }
        let origin = change.origin;
        let is_folded_timeline = self.object.is_none() && !self.query.unfold;
        if is_folded_timeline && origin == Origin::Controller && DERIVED.contains(&&**resource) {
            return Ok(None);
        }
        let owner = root.or_else(|| stored.owners.first().cloned());
        self.found.push(Found { stored, write: Write { change, owner }, has_fields });
        Ok(Some(origin))
    }

    /// Folds the changes, and reads the fields of those that remain.
    fn finish(self, limit: usize) -> Result<History> {
        let Scan { mut found, mut history, journal, query, .. } = self;
        // An index that was added late yields its newer changes late, and an object can have several owners.
        found.sort_by(|a, b| {
            (b.stored.revision, &b.stored.key).cmp(&(a.stored.revision, &a.stored.key))
        });
        found.dedup_by(|a, b| {
            (a.stored.revision, &a.stored.key) == (b.stored.revision, &b.stored.key)
        });
        let (writes, stored): (Vec<Write>, Vec<_>) =
            found.into_iter().map(|found| (found.write, (found.stored, found.has_fields))).unzip();
        let entries = if query.unfold {
            (0..writes.len()).map(|index| (index, Vec::new())).collect()
        } else {
            fold(&writes)
        };
        for (index, effects) in entries {
            let mut change = Change { effects, ..writes[index].change.clone() };
            let last = history.changes.last().map(|last| last.revision);
            let is_spent =
                last.is_some() && !stored[index].1 && journal.bytes_read() >= 2 * MAX_BYTES;
            if (history.changes.len() >= limit || is_spent) && last != Some(change.revision) {
                history.next = last;
                break;
            }
            if let (stored, false) = &stored[index] {
                writes::add_fields(journal, stored, &mut change)?;
            }
            history.changes.push(change);
        }
        Ok(history)
    }
}
