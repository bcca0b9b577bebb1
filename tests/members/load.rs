//! Writers, readers and watchers that run while faults are injected. Each knows all members and fails over when one
//! does not respond. Their histories are checked afterwards ([`crate::checks`]); violations that are detectable
//! immediately are recorded as broken.

use crate::checks::{Acked, Event, Kind, Records};
use crate::cluster::Cluster;
use http::{Method, Request};
use http_body_util::BodyExt;
use kube::client::Body;
use rand::RngExt;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub const MAPS: &str = "/api/v1/namespaces/load/configmaps";
/// A small collection that the readers list to get the cluster's revision.
const SMALL_COLLECTION: &str = "/api/v1/namespaces/default/configmaps";
pub const COUNTERS: usize = 2;
const WRITERS: usize = 6;
/// One starts on each member; the last one keeps switching members.
const WATCHERS: usize = 4;
/// The last watcher switches members after this many events.
const SWITCH_AFTER_EVENTS: usize = 25;
/// How long a client waits for a response before it tries another member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between a client's requests, which leaves CPU for the members on a two-core machine.
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);
/// A writer deletes the object that it created this many writes ago; a multiple of the number of write kinds.
const DELETE_AFTER_WRITES: u64 = 99;
/// The name of the object that is written last.
const LAST_OBJECT: &str = "last";

/// The observations of all clients.
#[derive(Default)]
struct Observations {
    records: Mutex<Records>,
    acknowledged_at: Mutex<Vec<Instant>>,
    /// The newest revision acknowledged to any client.
    newest: AtomicU64,
    /// The object of the most recently acknowledged create.
    last_created: Mutex<Option<String>>,
    /// The worst timer delay on this machine, in microseconds.
    late: AtomicU64,
}

impl Observations {
    fn acknowledge(&self, kind: Kind, name: &str, revision: u64, value: u64) {
        self.acknowledged_at.lock().unwrap().push(Instant::now());
        self.newest.fetch_max(revision, Ordering::SeqCst);
        let acked = Acked { kind, name: name.into(), revision, value };
        self.records.lock().unwrap().acknowledged.push(acked);
    }

    fn unknown(&self, name: &str) {
        self.records.lock().unwrap().unknown.push(name.into());
    }

    fn rejected(&self, name: &str) {
        self.records.lock().unwrap().rejected.push(name.into());
    }

    fn broken(&self, what: String) {
        eprintln!("BROKEN: {what}");
        self.records.lock().unwrap().broken.push(what);
    }
}

/// The outcome of a request.
enum Sent {
    Response(u16, Value),
    /// The request may or may not have been applied.
    Unknown,
}

/// A client for each member, and the index of the current one.
#[derive(Clone)]
struct MemberClients {
    clients: Vec<kube::Client>,
    at: usize,
}

impl MemberClients {
    async fn send(&mut self, method: Method, path: &str, body: Option<&Value>) -> Sent {
        let text = body.map(|b| b.to_string().into_bytes()).unwrap_or_default();
        let request = Request::builder().method(method).uri(path);
        let request = request.header("content-type", "application/json").body(Body::from(text));
        let client = self.clients[self.at].clone();
        let work = async move {
            let response = client.send(request.expect("a request")).await.ok()?;
            let (head, body) = response.into_parts();
            let bytes = body.collect().await.ok()?.to_bytes();
            let value = serde_json::from_slice(&bytes).unwrap_or_default();
            Some((head.status.as_u16(), value))
        };
        match tokio::time::timeout(REQUEST_TIMEOUT, work).await {
            Ok(Some((code, value))) => {
                if code >= 500 {
                    self.next();
                }
                Sent::Response(code, value)
            }
            _ => {
                self.next();
                Sent::Unknown
            }
        }
    }

    fn next(&mut self) {
        self.at = (self.at + 1) % self.clients.len();
    }

    fn anywhere(&mut self) {
        self.at = rand::rng().random_range(0..self.clients.len());
    }
}

/// The running clients.
pub struct Load {
    seen: Arc<Observations>,
    ways: MemberClients,
    stop: CancellationToken,
    writers: Vec<JoinHandle<()>>,
    readers: Vec<JoinHandle<()>>,
    watchers: Vec<JoinHandle<Vec<Event>>>,
}

impl Load {
    /// Creates the namespace and counters, and starts the clients.
    pub fn start(cluster: &Cluster) -> Self {
        cluster.rkubectl(0, &["create", "namespace", "load"]).ok();
        let clients = || (0..cluster.count()).map(|m| cluster.client(0, &[m])).collect();
        let ways = |at: usize| MemberClients { clients: clients(), at: at % cluster.count() };
        let mut setting_up = ways(0);
        let revision = cluster.block_on(async {
            let ways = &mut setting_up;
            for counter in 0..COUNTERS {
                let made =
                    ways.send(Method::POST, MAPS, Some(&map(&counter_name(counter), 0))).await;
                assert!(matches!(made, Sent::Response(201, _)), "a counter");
            }
            match ways.send(Method::GET, MAPS, None).await {
                Sent::Response(200, list) => revision_of(&list),
                _ => panic!("no list"),
            }
        });
        let seen = Arc::new(Observations::default());
        let stop = CancellationToken::new();
        let runtime = cluster.runtime();
        let writer = |n| runtime.spawn(write(n, ways(n), seen.clone(), stop.clone()));
        let watcher = |n| runtime.spawn(watch(n, ways(n), revision, seen.clone()));
        let readers = vec![
            runtime.spawn(read_fresh(ways(1), seen.clone(), stop.clone())),
            runtime.spawn(read_any(ways(2), seen.clone(), stop.clone())),
            runtime.spawn(note_lateness(seen.clone(), stop.clone())),
        ];
        Load {
            writers: (0..WRITERS).map(writer).collect(),
            watchers: (0..WATCHERS).map(watcher).collect(),
            readers,
            ways: setting_up,
            seen,
            stop,
        }
    }

    /// When writes were acknowledged, in order.
    pub fn acknowledged_at(&self) -> Vec<Instant> {
        self.seen.acknowledged_at.lock().unwrap().clone()
    }

    /// The worst timer delay on this machine, which bounds the precision of all measurements.
    pub fn late(&self) -> Duration {
        Duration::from_micros(self.seen.late.load(Ordering::Relaxed))
    }

    /// Stops the clients and returns their histories. The watchers read up to the last write.
    pub fn finish(mut self, cluster: &Cluster) -> Records {
        self.stop.cancel();
        cluster.block_on(async {
            for task in self.writers.drain(..).chain(self.readers.drain(..)) {
                task.await.expect("a client");
            }
            let last = self.ways.send(Method::POST, MAPS, Some(&map(LAST_OBJECT, 0))).await;
            assert!(matches!(last, Sent::Response(201, _)), "the last write");
            for (n, watcher) in self.watchers.drain(..).enumerate() {
                let end = tokio::time::timeout(Duration::from_secs(20), watcher).await;
                let events = end.unwrap_or_else(|_| panic!("watcher {n} does not come to the end"));
                self.seen.records.lock().unwrap().watched.push(events.expect("a watcher"));
            }
        });
        std::mem::take(&mut *self.seen.records.lock().unwrap())
    }
}

fn counter_name(counter: usize) -> String {
    format!("counter-{counter}")
}

fn map(name: &str, value: u64) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name},
        "data": {"value": value.to_string()}})
}

/// The revision of an object or a list, or 0 if it has none.
pub fn revision_of(value: &Value) -> u64 {
    let text = value["metadata"]["resourceVersion"].as_str();
    text.and_then(|t| t.parse().ok()).unwrap_or(0)
}

pub fn value_of(object: &Value) -> u64 {
    object["data"]["value"].as_str().and_then(|v| v.parse().ok()).unwrap_or(u64::MAX)
}

/// Creates uniquely named objects, increments a shared counter, and deletes old objects.
async fn write(
    own: usize,
    mut ways: MemberClients,
    seen: Arc<Observations>,
    stop: CancellationToken,
) {
    let mut pace = tokio::time::interval(REQUEST_INTERVAL);
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for n in 0u64.. {
        pace.tick().await;
        if stop.is_cancelled() {
            return;
        }
        match n % 3 {
            0 => count_up(&mut ways, own % COUNTERS, &seen).await,
            1 if n > DELETE_AFTER_WRITES => {
                remove(&mut ways, &format!("w{own}-{}", n + 1 - DELETE_AFTER_WRITES), &seen).await
            }
            1 => {}
            _ => create(&mut ways, &format!("w{own}-{n}"), n, &seen).await,
        }
    }
}

async fn create(ways: &mut MemberClients, name: &str, value: u64, seen: &Observations) {
    match ways.send(Method::POST, MAPS, Some(&map(name, value))).await {
        Sent::Response(201, object) => {
            seen.acknowledge(Kind::Added, name, revision_of(&object), value);
            *seen.last_created.lock().unwrap() = Some(name.into());
        }
        // The server guarantees that the write was not applied.
        Sent::Response(503, _) => seen.rejected(name),
        Sent::Response(500.., _) | Sent::Unknown => seen.unknown(name),
        Sent::Response(code, why) => seen.broken(format!("creating {name}: {code} {why}")),
    }
}

async fn count_up(ways: &mut MemberClients, counter: usize, seen: &Observations) {
    let name = counter_name(counter);
    let path = format!("{MAPS}/{name}");
    let Sent::Response(200, mut object) = ways.send(Method::GET, &path, None).await else { return };
    let value = value_of(&object) + 1;
    object["data"]["value"] = value.to_string().into();
    match ways.send(Method::PUT, &path, Some(&object)).await {
        Sent::Response(200, object) => {
            seen.acknowledge(Kind::Modified, &name, revision_of(&object), value);
        }
        // A conflict or an unknown outcome; the next read resolves it.
        Sent::Response(409 | 500.., _) | Sent::Unknown => {}
        Sent::Response(code, why) => seen.broken(format!("counting {name} up: {code} {why}")),
    }
}

async fn remove(ways: &mut MemberClients, name: &str, seen: &Observations) {
    match ways.send(Method::DELETE, &format!("{MAPS}/{name}"), None).await {
        Sent::Response(200, _) => seen.acknowledge(Kind::Deleted, name, 0, 0),
        // The object may never have been created.
        Sent::Response(404 | 500.., _) | Sent::Unknown => {}
        Sent::Response(code, why) => seen.broken(format!("removing {name}: {code} {why}")),
    }
}

/// Reads from random members and checks that every acknowledged write is visible.
async fn read_fresh(mut ways: MemberClients, seen: Arc<Observations>, stop: CancellationToken) {
    while !stop.is_cancelled() {
        ways.anywhere();
        let newest = seen.newest.load(Ordering::SeqCst);
        let name = seen.last_created.lock().unwrap().clone();
        if let Sent::Response(200, list) = ways.send(Method::GET, SMALL_COLLECTION, None).await
            && revision_of(&list) < newest
        {
            let at = ways.at;
            let revision = revision_of(&list);
            seen.broken(format!("member {at} is at {revision}, {newest} was acknowledged"));
        }
        if let Some(name) = name
            && let Sent::Response(404, _) =
                ways.send(Method::GET, &format!("{MAPS}/{name}"), None).await
        {
            seen.broken(format!("{name} was acknowledged and a member does not know it"));
        }
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }
}

/// Reads with `resourceVersion=0` from random members and checks that the revision never decreases.
async fn read_any(mut ways: MemberClients, seen: Arc<Observations>, stop: CancellationToken) {
    let path = format!("{SMALL_COLLECTION}?resourceVersion=0");
    let mut before = 0;
    while !stop.is_cancelled() {
        ways.anywhere();
        if let Sent::Response(200, list) = ways.send(Method::GET, &path, None).await {
            let now = revision_of(&list);
            if now < before {
                seen.broken(format!("resourceVersion=0 went back from {before} to {now}"));
            }
            before = now;
        }
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }
}

async fn note_lateness(seen: Arc<Observations>, stop: CancellationToken) {
    while !stop.is_cancelled() {
        let began = Instant::now();
        tokio::time::sleep(REQUEST_INTERVAL).await;
        let late = began.elapsed().saturating_sub(REQUEST_INTERVAL).as_micros() as u64;
        seen.late.fetch_max(late, Ordering::Relaxed);
    }
}

/// Watches until the last write, reconnecting as needed.
async fn watch(
    number: usize,
    mut ways: MemberClients,
    mut revision: u64,
    seen: Arc<Observations>,
) -> Vec<Event> {
    let mut events: Vec<Event> = Vec::new();
    let mut streams = 0;
    let restless = number + 1 == WATCHERS;
    loop {
        let path = format!("{MAPS}?watch=1&allowWatchBookmarks=true&resourceVersion={revision}");
        let request = Request::get(path).body(Body::empty()).expect("a request");
        let opened = ways.clients[ways.at].send(request);
        if let Ok(Ok(response)) = tokio::time::timeout(REQUEST_TIMEOUT, opened).await
            && response.status() == 200
        {
            streams += 1;
            let mut lines = Lines::of(response.into_body());
            let leaves = if restless { events.len() + SWITCH_AFTER_EVENTS } else { usize::MAX };
            while events.len() < leaves
                && let Some(line) = lines.next().await
            {
                let value: Value = serde_json::from_slice(&line).unwrap_or_default();
                if value["type"] == "ERROR" {
                    seen.broken(format!("watcher {number} at {revision}: {}", value["object"]));
                    return events;
                }
                revision = revision_of(&value["object"]);
                let Some(event) = event_of(&value, revision) else { continue };
                let last = event.name == LAST_OBJECT;
                events.push(event);
                if last {
                    eprintln!("watcher {number}: {} events over {streams} streams", events.len());
                    return events;
                }
            }
        }
        ways.next();
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }
}

fn event_of(value: &Value, revision: u64) -> Option<Event> {
    let kind = match value["type"].as_str()? {
        "ADDED" => Kind::Added,
        "MODIFIED" => Kind::Modified,
        "DELETED" => Kind::Deleted,
        _ => return None,
    };
    let name = value["object"]["metadata"]["name"].as_str().unwrap_or_default().into();
    Some(Event { kind, name, revision, value: value_of(&value["object"]) })
}

/// Splits a response body into lines.
struct Lines {
    body: Body,
    buffer: Vec<u8>,
}

impl Lines {
    fn of(body: Body) -> Self {
        Lines { body, buffer: Vec::new() }
    }

    /// Returns the next complete line, or `None` when the stream ends for any reason.
    async fn next(&mut self) -> Option<Vec<u8>> {
        loop {
            if let Some(end) = self.buffer.iter().position(|b| *b == b'\n') {
                let rest = self.buffer.split_off(end + 1);
                return Some(std::mem::replace(&mut self.buffer, rest));
            }
            let frame = self.body.frame().await?.ok()?;
            if let Some(data) = frame.data_ref() {
                self.buffer.extend_from_slice(data);
            }
        }
    }
}
