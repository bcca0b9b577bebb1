//! Keeps a copy of a project's workloads, pods and Services, and of the nodes, up to date with watches, so that commands
//! wait without polling.

use super::session::Session;
use super::state::Snapshot;
use futures::future::join_all;
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{name, text};
use rkube_cli::client::{Http, JSON};
use rkube_cli::error::{Error, Result};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

const TRACKED_KINDS: [Kind; 6] =
    [kinds::DEPLOYMENT, kinds::DAEMON_SET, kinds::JOB, kinds::CRON_JOB, kinds::POD, kinds::SERVICE];
/// The kinds that a user need not be able to read. Only global services are DaemonSets, only scheduled ones are
/// CronJobs, and a pod's conditions show most failures of its node.
const OPTIONAL_KINDS: [Kind; 3] = [kinds::DAEMON_SET, kinds::CRON_JOB, kinds::NODE];

/// The delay before a watch that has failed is started again.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How many lists in a row may fail: enough to outlast a leader election.
const MAX_FAILURES: u32 = 30;

/// The objects of one collection by name, or the reason why they are no longer current.
type Collection = Result<BTreeMap<String, Value>, String>;
type Collections = BTreeMap<Kind, Collection>;

/// A current view of some collections. Dropping it stops the watches.
pub struct Tracker {
    collections: watch::Sender<Collections>,
    watches: JoinSet<()>,
}

impl Tracker {
    /// Lists the project's objects and starts to watch them.
    pub async fn start(session: &Session<'_>) -> Result<Self> {
        let mut paths = Vec::from(TRACKED_KINDS.map(|kind| (kind, session.list_path(kind))));
        paths.push((kinds::NODE, format!("{}?labelSelector=", kinds::NODE.collection(""))));
        let mut tracker = Tracker::of(session.http, &paths).await?;
        // Warnings only improve diagnoses, so nothing waits for them or requires the permission to read them.
        let events = kinds::EVENT.collection(&session.namespace);
        tracker.watch(
            session.http,
            kinds::EVENT,
            format!("{events}?fieldSelector=type%3DWarning"),
            None,
        );
        Ok(tracker)
    }

    /// Tracks the given collections. Each path has a query.
    pub async fn of(http: &Http, paths: &[(Kind, String)]) -> Result<Self> {
        let mut tracker =
            Tracker { collections: watch::Sender::default(), watches: JoinSet::new() };
        let lists = join_all(paths.iter().map(|(_, path)| http.get(path))).await;
        for ((kind, path), list) in paths.iter().zip(lists) {
            let list = match list {
                Err(error) if OPTIONAL_KINDS.contains(kind) && error.is_forbidden() => continue,
                list => list?,
            };
            let revision = store(&tracker.collections, *kind, list);
            tracker.watch(http, *kind, path.clone(), Some(revision));
        }
        Ok(tracker)
    }

    fn watch(&mut self, http: &Http, kind: Kind, path: String, revision: Option<String>) {
        let http = http.clone();
        let collections = self.collections.clone();
        self.watches.spawn(async move {
            let error = keep_current(&http, kind, &path, revision, &collections).await;
            let is_denied = OPTIONAL_KINDS.contains(&kind) && error.is_forbidden();
            if is_denied {
                collections.send_modify(|by_kind| drop(by_kind.remove(&kind)));
            } else if kind != kinds::EVENT {
                let message =
                    format!("failed to watch the {} objects: {}", kind.name, error.unprefixed());
                collections.send_modify(|by_kind| drop(by_kind.insert(kind, Err(message))));
            }
        });
    }

    /// Evaluates `read` on the current objects.
    pub fn read<T>(&self, read: impl FnOnce(&Snapshot<'_>) -> T) -> Result<T> {
        let collections = self.collections.borrow();
        let mut objects = Vec::new();
        for collection in collections.values() {
            objects.extend(collection.as_ref().map_err(Error::msg)?.values());
        }
        Ok(read(&Snapshot::new(objects).map_err(Error::msg)?))
    }

    /// Evaluates `read` now and after each change, until it returns a value.
    pub async fn until<T>(&self, mut read: impl FnMut(&Snapshot<'_>) -> Option<T>) -> Result<T> {
        let mut changes = self.collections.subscribe();
        loop {
            if let Some(value) = self.read(&mut read)? {
                return Ok(value);
            }
            changes.changed().await.expect("the tracker holds a sender");
        }
    }

    /// Waits until a condition holds.
    pub async fn wait_for(&self, holds: impl Fn(&Snapshot<'_>) -> bool) -> Result<()> {
        self.until(|snapshot| holds(snapshot).then_some(())).await
    }
}

/// Replaces a collection with a list, and returns the list's revision.
fn store(collections: &watch::Sender<Collections>, kind: Kind, list: Value) -> String {
    let revision = text(&list["metadata"]["resourceVersion"]).to_owned();
    let objects = kind.items(list).into_iter().map(|object| (name(&object).to_owned(), object));
    collections.send_modify(|by_kind| drop(by_kind.insert(kind, Ok(objects.collect()))));
    revision
}

/// Watches a collection, and lists it again whenever the watch cannot resume. Returns the error that makes it give up.
async fn keep_current(
    http: &Http,
    kind: Kind,
    path: &str,
    mut revision: Option<String>,
    collections: &watch::Sender<Collections>,
) -> Error {
    let mut failures = 0;
    loop {
        let attempt = async {
            let revision = match revision.take() {
                Some(revision) => revision,
                None => store(collections, kind, http.get(path).await?),
            };
            failures = 0;
            let on_event = |event| {
                collections.send_modify(|by_kind| apply_event(by_kind, kind, event));
                Ok(())
            };
            http.changes(path, JSON, revision, on_event).await
        };
        if let Err(error) = attempt.await {
            failures += 1;
            let is_denied = error.status().is_some_and(|status| matches!(status.code, 401 | 403));
            if is_denied || failures > MAX_FAILURES {
                return error;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

fn apply_event(collections: &mut Collections, kind: Kind, mut event: Value) {
    let Some(Ok(objects)) = collections.get_mut(&kind) else { return };
    let object = kind.typed(event["object"].take());
    match text(&event["type"]) {
        "ADDED" | "MODIFIED" => drop(objects.insert(name(&object).to_owned(), object)),
        "DELETED" => drop(objects.remove(name(&object))),
        _ => {}
    }
}
