//! The source that reads the history and keeps it current.
//!
//! The history cannot be watched. The source polls for the writes after the last one that it has seen, which costs
//! little if there are none. Only after a write does it read the folded changes again.

use super::pods::{Life, Pod};
use super::range::Range;
use crate::page::Page;
use crate::source::{Feed, Loaded};
use futures::future::try_join_all;
use futures::{StreamExt, stream};
use jiff::Timestamp;
use rkube_api::kinds::POD;
use rkube_cli::at::get_from;
use rkube_cli::client::Http;
use rkube_cli::error::Result;
use rkube_wire::history::{Change, History, MAX_LIMIT, Origin, Query, Versions, versions_path};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two reads of the changes while only controllers write.
const EFFECTS_INTERVAL: Duration = Duration::from_secs(3);
/// After a refresh, the source waits this many times its duration, which limits its share of the server's time.
const IDLE_FACTOR: u32 = 9;
const MAX_CHANGES: usize = 200;
/// How many of the latest writes are searched for those of pods when the page opens.
const MAX_WRITES: usize = 2_000;
/// The server examines a bounded number of writes for each page, so a page can have few entries.
const MAX_PAGES: usize = 4;
const MAX_LIVES: usize = 2_000;
/// Each deleted pod takes a request.
const MAX_DELETED_PODS: usize = 100;
const MAX_CONCURRENT_REQUESTS: usize = 4;

/// Whose history to read.
#[derive(Clone, Debug)]
pub enum Subject {
    /// A namespace, or the cluster.
    Timeline(Option<String>),
    /// The objects at these API paths, with what they own and use.
    Objects(Vec<String>),
}

#[derive(Clone, Default)]
pub struct Past {
    pub history: Rc<History>,
    /// By the UID of the pod.
    pub lives: HashMap<String, Life>,
    /// Set if `lives` lacks writes up to this time.
    pub lives_since: Option<Timestamp>,
}

pub fn read(page: &Page, subject: &Subject, range: Range, unfold: bool) -> Loaded<Past> {
    let key = format!("history {subject:?} {range:?} {unfold}");
    let subject = subject.clone();
    page.source(&key, async move |feed| follow(feed, &subject, range, unfold).await)
}

async fn follow(feed: &Feed<Past>, subject: &Subject, range: Range, unfold: bool) -> Result<()> {
    let http = feed.http();
    let start = || range.since.resolve(Timestamp::now());
    let query = |since, unfold| Query {
        since: Some(since),
        until: range.until,
        unfold,
        ..Query::default()
    };
    let changes = async |known: &History| {
        subject.read(http, query(start(), unfold), MAX_CHANGES, known).await.map(Rc::new)
    };

    let mut history = changes(&History::default()).await?;
    feed.set(Past { history: Rc::clone(&history), ..Past::default() });
    let mut refreshed = Instant::now();
    let mut newest: Option<(u64, Timestamp)> = None;
    let mut is_outdated: bool = false;
    for round in 0_u64.. {
        let started = Instant::now();
        let is_last = range.until.is_some_and(|until| until < Timestamp::now());
        let since = newest.map_or_else(start, |(_, time)| time);
        let limit = if round == 0 { MAX_WRITES } else { MAX_LIMIT };
        let mut writes = subject.read(http, query(since, true), limit, &History::default()).await?;
        let seen = newest.map_or(0, |(revision, _)| revision);
        writes.changes.retain(|write| write.revision > seen);
        writes.next.take_if(|next| *next <= seen);
        let mut is_urgent = false;
        if let Some(first) = writes.changes.first() {
            newest = Some((first.revision, first.time));
            let listed = history.changes.first().map_or(0, |change| change.revision);
            let mut unlisted = writes.changes.iter().filter(|write| write.revision > listed);
            is_outdated |= first.revision > listed;
            is_urgent = unlisted.any(|write| write.origin != Origin::Controller);
            feed.update(|past| past.add(&writes, start()));
        }
        if is_urgent || is_outdated && refreshed.elapsed() >= EFFECTS_INTERVAL {
            history = changes(&history).await?;
            feed.update(|past| past.history = Rc::clone(&history));
            refreshed = Instant::now();
            is_outdated = false;
        }
        read_deleted_pods(feed).await?;
        if is_last {
            break;
        }
        let idle = if round == 0 { Duration::ZERO } else { started.elapsed() * IDLE_FACTOR };
        sleep(POLL_INTERVAL.max(idle)).await;
    }
    Ok(())
}

/// Reads the last versions of the deleted pods that lack theirs.
async fn read_deleted_pods(feed: &Feed<Past>) -> Result<()> {
    let unread = |(uid, life): (&String, &Life)| {
        let deleted = life.deleted.as_ref().filter(|deleted| deleted.pod.is_none())?;
        let path = POD.path(&deleted.namespace, &deleted.name);
        Some((uid.clone(), versions_path(&path, deleted.revision)))
    };
    let wanted = feed.get().map(|past| Vec::from_iter(past.lives.iter().filter_map(unread)));
    let mut responses = stream::iter(wanted.unwrap_or_default())
        .map(async |(uid, path)| (uid, get_from::<Versions>(feed.http(), &path).await))
        .buffer_unordered(MAX_CONCURRENT_REQUESTS);
    while let Some((uid, versions)) = responses.next().await {
        let pod = match versions {
            // The write has expired.
            Err(error) if error.is_not_found() => None,
            versions => versions?.before.and_then(Pod::new),
        };
        feed.update(|past| {
            match past.lives.get_mut(&uid).and_then(|life| life.deleted.as_mut()).zip(pod) {
                Some((deleted, pod)) => deleted.pod = Some(Rc::new(pod)),
                None => drop(past.lives.remove(&uid)),
            }
        });
    }
    Ok(())
}

impl Past {
    /// Adds unfolded writes, and drops the lives that exceed the limits or ended before `start`.
    fn add(&mut self, writes: &History, start: Timestamp) {
        let is_pod =
            |write: &&Change| write.object.group.is_empty() && write.object.resource == "pods";
        for write in writes.changes.iter().rev().filter(is_pod) {
            self.lives.entry(write.object.uid.clone()).or_default().add(write);
        }
        if writes.next.is_some() {
            self.lives_since = self.lives_since.max(writes.changes.last().map(|write| write.time));
        }
        self.lives.retain(|_, life| life.last_write() >= Some(start));
        self.keep_latest(MAX_DELETED_PODS, |life| life.deleted.is_some());
        self.keep_latest(MAX_LIVES, |life| life.deleted.is_none());
    }

    fn keep_latest(&mut self, count: usize, applies: impl Fn(&Life) -> bool) {
        let lives = self.lives.iter().filter(|(_, life)| applies(life));
        let mut lives = Vec::from_iter(lives.map(|(uid, life)| (life.last_write(), uid.clone())));
        lives.sort_unstable();
        for (time, uid) in lives.into_iter().rev().skip(count) {
            self.lives.remove(&uid);
            self.lives_since = self.lives_since.max(time);
        }
    }
}

impl Subject {
    /// Reads the latest `limit` entries. Once a page reaches the entries of `known`, the rest is taken from there.
    async fn read(
        &self,
        http: &Http,
        mut query: Query,
        limit: usize,
        known: &History,
    ) -> Result<History> {
        let mut all = History::default();
        for _ in 0..MAX_PAGES {
            query.limit = Some((limit - all.changes.len()).min(MAX_LIMIT));
            let paths = match self {
                Subject::Timeline(namespace) => vec![query.timeline_path(namespace.as_deref())],
                Subject::Objects(paths) => paths.iter().map(|p| query.object_path(p)).collect(),
            };
            let pages = try_join_all(paths.iter().map(|path| get_from(http, path))).await?;
            // Only the new pages limit how far the result reaches.
            all.next = None;
            all = merge(pages.into_iter().chain([all]));
            query.before = all.next;
            if all.next.is_none() || all.changes.len() >= limit || append_known(&mut all, known) {
                break;
            }
        }
        if all.changes.len() > limit {
            all.changes.truncate(limit);
            all.next = all.changes.last().map(|change| change.revision);
        }
        Ok(all)
    }
}

/// Continues a page with the earlier entries of `known`, if no write lies between the two.
fn append_known(page: &mut History, known: &History) -> bool {
    let newest = known.changes.first().map(|change| change.revision);
    let Some(next) = page.next.filter(|next| Some(*next) <= newest) else { return false };
    page.changes.extend(known.changes.iter().filter(|change| change.revision < next).cloned());
    page.next = known.next.map(|earlier| earlier.min(next));
    page.hidden = page.hidden.max(known.hidden);
    true
}

/// Joins pages, as far back as all of them reach.
fn merge(pages: impl Iterator<Item = History>) -> History {
    let join = |mut all: History, page: History| {
        all.changes.extend(page.changes);
        all.next = all.next.max(page.next);
        all.hidden += page.hidden;
        all.dependents_since = all.dependents_since.max(page.dependents_since);
        all
    };
    let mut all = pages.reduce(join).unwrap_or_default();
    all.changes.retain(|change| Some(change.revision) >= all.next);
    all.changes.sort_by_cached_key(|change| (Reverse(change.revision), change.object.uid.clone()));
    all.changes.dedup_by(|a, b| (a.revision, &a.object) == (b.revision, &b.object));
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_wire::history::{ObjectRef, Operation};

    #[test]
    fn merged_pages_have_no_duplicates_and_no_holes() {
        let page = |revisions: &[u64], next| {
            let change = |&revision| Change { revision, ..Change::default() };
            History { changes: revisions.iter().map(change).collect(), next, ..History::default() }
        };
        let pages = [page(&[8, 5, 2], None), page(&[9, 8, 4], Some(4))];
        assert_eq!(merge(pages.into_iter()), page(&[9, 8, 5, 4], Some(4)));

        let known = page(&[8, 5, 2], None);
        let mut latest = page(&[12, 10], Some(10));
        assert!(!append_known(&mut latest, &known));
        latest = page(&[12, 8], Some(8));
        assert!(append_known(&mut latest, &known));
        assert_eq!(latest, page(&[12, 8, 5, 2], None));
    }

    #[test]
    fn only_the_latest_deleted_pods_are_kept() {
        let time = |second| Timestamp::from_second(second).unwrap();
        let deletion = |second: i64| Change {
            time: time(second),
            operation: Operation::Delete,
            object: ObjectRef {
                resource: "pods".into(),
                uid: second.to_string(),
                ..Default::default()
            },
            ..Change::default()
        };
        let mut past = Past::default();
        let changes = (1..=150).rev().map(deletion).collect();
        past.add(&History { changes, ..History::default() }, time(0));
        assert_eq!((past.lives.len(), past.lives_since), (MAX_DELETED_PODS, Some(time(50))));
        past.add(&History::default(), time(141));
        assert_eq!(past.lives.len(), 10);
    }
}
