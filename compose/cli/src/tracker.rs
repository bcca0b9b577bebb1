//! Keeps a copy of a project's workloads, pods and Services, and of the nodes, up to date with watches, so that commands
//! wait without polling.
//!
//! A command waits for all its workloads at once. Each wait has a [`View`] of one workload, so that the cost of an event
//! does not grow with the project.

use super::session::{Session, kind_named, label};
use super::state::Snapshot;
use futures::future::join_all;
use rkube_api::extensions::compose::workload_of;
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{find_annotation, name, text};
use rkube_cli::client::{Http, JSON, escape};
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::labels;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub const TRACKED_KINDS: [Kind; 6] =
    [kinds::DEPLOYMENT, kinds::DAEMON_SET, kinds::JOB, kinds::CRON_JOB, kinds::POD, kinds::SERVICE];
/// The kinds that a user need not be able to read. Only global services are DaemonSets, only scheduled ones are
/// CronJobs, and a pod's conditions show most failures of its node.
pub const OPTIONAL_KINDS: [Kind; 3] = [kinds::DAEMON_SET, kinds::CRON_JOB, kinds::NODE];

/// The delay before a watch that has failed is started again.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How many lists in a row may fail: enough to outlast a leader election.
const MAX_FAILURES: u32 = 30;

/// The part of the objects that belong to no workload, such as the nodes. Every view has it.
const COMMON: &str = "";

/// The name of the workload or one-off pod that an object is, or belongs to.
fn part_of(object: &Value) -> &str {
    if find_annotation(object, labels::RECORD).is_some() {
        return name(object);
    }
    workload_of(object).or(label(object, labels::RUN)).unwrap_or(COMMON)
}

/// The kind and the name of an object.
type Key = (Kind, String);

#[derive(Default)]
struct Objects {
    by_part: BTreeMap<String, BTreeMap<Key, Value>>,
    parts: BTreeMap<Key, String>,
    /// Why the objects of a kind are no longer current.
    failure: Option<String>,
}

impl Objects {
    /// Returns the object's part. An event is in that of its subject.
    fn insert(&mut self, kind: Kind, object: Value) -> String {
        let subject = &object["involvedObject"];
        let part_of_subject = || {
            let kind = kind_named(subject["kind"].as_str()?).ok()?;
            self.parts.get(&(kind, text(&subject["name"]).to_owned())).cloned()
        };
        let part = part_of_subject().unwrap_or_else(|| part_of(&object).to_owned());
        let key = (kind, name(&object).to_owned());
        self.parts.insert(key.clone(), part.clone());
        self.by_part.entry(part.clone()).or_default().insert(key, object);
        part
    }

    /// Returns the part that had the object.
    fn remove(&mut self, key: &Key) -> Option<String> {
        let part = self.parts.remove(key)?;
        self.by_part.get_mut(&part)?.remove(key);
        Some(part)
    }
}

/// What the watches write, and the views read.
#[derive(Default)]
struct Store {
    objects: RwLock<Objects>,
    /// By the part whose changes they signal; `None` for all parts.
    signals: Mutex<BTreeMap<Option<String>, watch::Sender<()>>>,
}

impl Store {
    /// Replaces the objects of a kind with a list, and returns the list's revision.
    fn replace(&self, kind: Kind, list: Value) -> String {
        let revision = text(&list["metadata"]["resourceVersion"]).to_owned();
        let mut objects = self.objects.write().expect("no panic");
        let outdated = Vec::from_iter(objects.parts.keys().filter(|key| key.0 == kind).cloned());
        for key in &outdated {
            objects.remove(key);
        }
        for object in kind.items(list) {
            objects.insert(kind, object);
        }
        drop(objects);
        self.signal(COMMON);
        revision
    }

    fn apply(&self, kind: Kind, mut event: Value) {
        let object = kind.typed(event["object"].take());
        let key = (kind, name(&object).to_owned());
        let mut objects = self.objects.write().expect("no panic");
        let changed = match text(&event["type"]) {
            "ADDED" | "MODIFIED" => [objects.remove(&key), Some(objects.insert(kind, object))],
            "DELETED" => [objects.remove(&key), None],
            _ => return,
        };
        drop(objects);
        changed.iter().flatten().for_each(|part| self.signal(part));
    }

    fn fail(&self, message: String) {
        self.objects.write().expect("no panic").failure = Some(message);
        self.signal(COMMON);
    }

    /// Wakes the views that have a part.
    fn signal(&self, part: &str) {
        let signals = self.signals.lock().expect("no panic");
        let wake = |signal: &watch::Sender<()>| signal.send_replace(());
        if part == COMMON {
            signals.values().for_each(wake);
        } else {
            [None, Some(part.to_owned())].iter().filter_map(|key| signals.get(key)).for_each(wake);
        }
    }
}

/// A current copy of some collections. Dropping it stops the watches.
pub struct Tracker {
    store: Arc<Store>,
    watches: JoinSet<()>,
}

impl Tracker {
    /// Lists the project's objects and starts to watch them.
    pub async fn start(session: &Session<'_>) -> Result<Self> {
        Tracker::start_with(session, "").await
    }

    /// Like [`Tracker::start`], for only the objects with one of these values of [`labels::SERVICE`].
    pub async fn start_for(session: &Session<'_>, services: &[String]) -> Result<Self> {
        let requirement = format!(",{} in ({})", labels::SERVICE, services.join(","));
        Tracker::start_with(session, &escape(&requirement)).await
    }

    async fn start_with(session: &Session<'_>, selector_suffix: &str) -> Result<Self> {
        let path_of = |kind| (kind, session.list_path(kind) + selector_suffix);
        let mut paths = Vec::from(TRACKED_KINDS.map(path_of));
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
        let mut tracker = Tracker { store: Arc::default(), watches: JoinSet::new() };
        let lists = join_all(paths.iter().map(|(_, path)| http.get(path))).await;
        for ((kind, path), list) in paths.iter().zip(lists) {
            let list = match list {
                Err(error) if OPTIONAL_KINDS.contains(kind) && error.is_forbidden() => continue,
                list => list?,
            };
            let revision = tracker.store.replace(*kind, list);
            tracker.watch(http, *kind, path.clone(), Some(revision));
        }
        Ok(tracker)
    }

    fn watch(&mut self, http: &Http, kind: Kind, path: String, revision: Option<String>) {
        let http = http.clone();
        let store = self.store.clone();
        self.watches.spawn(async move {
            let error = keep_current(&http, kind, &path, revision, &store).await;
            let is_denied = OPTIONAL_KINDS.contains(&kind) && error.is_forbidden();
            if is_denied {
                store.replace(kind, Value::Null);
            } else if kind != kinds::EVENT {
                let cause = error.unprefixed();
                store.fail(format!("failed to watch the {} objects: {cause}", kind.name));
            }
        });
    }

    /// The view of a workload or a one-off pod, with its pods, Services and events.
    pub fn workload<'a>(&'a self, name: &'a str) -> View<'a> {
        View { store: &self.store, part: Some(name) }
    }

    /// The view that has an object.
    pub fn around<'a>(&'a self, object: &'a Value) -> View<'a> {
        self.workload(part_of(object))
    }

    fn whole(&self) -> View<'_> {
        View { store: &self.store, part: None }
    }

    /// [`View::read`] for all objects.
    pub fn read<T>(&self, read: impl FnOnce(&Snapshot<'_>) -> T) -> Result<T> {
        self.whole().read(read)
    }

    /// [`View::until`] for all objects.
    pub async fn until<T>(&self, read: impl FnMut(&Snapshot<'_>) -> Option<T>) -> Result<T> {
        self.whole().until(read).await
    }

    /// [`View::wait_for`] for all objects.
    pub async fn wait_for(&self, holds: impl Fn(&Snapshot<'_>) -> bool) -> Result<()> {
        self.whole().wait_for(holds).await
    }
}

/// Some of a tracker's objects.
#[derive(Clone, Copy)]
pub struct View<'a> {
    store: &'a Store,
    /// `None` for all parts.
    part: Option<&'a str>,
}

impl View<'_> {
    /// Evaluates `read` on the current objects.
    pub fn read<T>(self, read: impl FnOnce(&Snapshot<'_>) -> T) -> Result<T> {
        let objects = self.store.objects.read().expect("no panic");
        if let Some(failure) = &objects.failure {
            return Err(Error::msg(failure));
        }
        let parts = match self.part {
            None => Vec::from_iter(objects.by_part.values()),
            Some(COMMON) => Vec::from_iter(objects.by_part.get(COMMON)),
            Some(part) => {
                [COMMON, part].iter().filter_map(|part| objects.by_part.get(*part)).collect()
            }
        };
        let snapshot = Snapshot::new(parts.into_iter().flat_map(BTreeMap::values));
        Ok(read(&snapshot.map_err(Error::msg)?))
    }

    /// Evaluates `read` now and after each change, until it returns a value.
    pub async fn until<T>(self, mut read: impl FnMut(&Snapshot<'_>) -> Option<T>) -> Result<T> {
        let key = self.part.map(String::from);
        let mut changes =
            self.store.signals.lock().expect("no panic").entry(key).or_default().subscribe();
        loop {
            if let Some(value) = self.read(&mut read)? {
                return Ok(value);
            }
            changes.changed().await.expect("the store holds the sender");
        }
    }

    /// Waits until a condition holds.
    pub async fn wait_for(self, holds: impl Fn(&Snapshot<'_>) -> bool) -> Result<()> {
        self.until(|snapshot| holds(snapshot).then_some(())).await
    }
}

/// Watches a collection, and lists it again whenever the watch cannot resume. Returns the error that makes it give up.
async fn keep_current(
    http: &Http,
    kind: Kind,
    path: &str,
    mut revision: Option<String>,
    store: &Store,
) -> Error {
    let mut failures = 0;
    loop {
        let attempt = async {
            let revision = match revision.take() {
                Some(revision) => revision,
                None => store.replace(kind, http.get(path).await?),
            };
            failures = 0;
            let on_event = |event| {
                store.apply(kind, event);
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

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use serde_json::json;
    use std::cell::Cell;

    fn pod_event(change: &str, workload: &str) -> Value {
        let metadata =
            json!({"name": format!("{workload}-0"), "labels": {labels::SERVICE: workload}});
        json!({"type": change, "object": {"metadata": metadata}})
    }

    #[test]
    fn view_has_and_follows_only_its_workload_and_the_nodes() {
        let tracker = Tracker { store: Arc::default(), watches: JoinSet::new() };
        let store = &tracker.store;
        let reads = Cell::new(0);
        let mut wait = Box::pin(tracker.workload("web").until(|snapshot| {
            reads.set(reads.get() + 1);
            let counts = [snapshot.pods.len(), snapshot.nodes.len(), snapshot.others.len()];
            (!snapshot.others.is_empty()).then_some(counts)
        }));
        let mut poll = || wait.as_mut().now_or_never().map(Result::unwrap);
        let warning = |pod: &str| {
            let subject = json!({"kind": "Pod", "name": pod});
            json!({"type": "ADDED", "object": {"metadata": {"name": pod}, "involvedObject": subject}})
        };
        assert_eq!(poll(), None);

        store.apply(kinds::POD, pod_event("ADDED", "db"));
        store.apply(kinds::EVENT, warning("db-0"));
        assert_eq!((poll(), reads.get()), (None, 1));
        store.replace(kinds::NODE, json!({"items": [{"metadata": {"name": "node-1"}}]}));
        assert_eq!((poll(), reads.get()), (None, 2));
        store.apply(kinds::POD, pod_event("ADDED", "web"));
        store.apply(kinds::EVENT, warning("web-0"));
        assert_eq!(poll(), Some([1, 1, 1]));

        store.apply(kinds::POD, pod_event("DELETED", "web"));
        assert_eq!(tracker.read(|snapshot| snapshot.pods.len()).unwrap(), 1);
        store.replace(kinds::POD, Value::Null);
        assert_eq!(tracker.read(|snapshot| snapshot.pods.len()).unwrap(), 0);
    }
}
