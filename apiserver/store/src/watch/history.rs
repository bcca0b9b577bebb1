//! The shared history of events. Watchers are cursors into it and have no separate queues.
//!
//! Each resource has a ring of batches, one for each revision, so a revision is delivered completely or not at all.
//! Limits on bytes and age apply to all resources together. A cursor that is older than the last event dropped from its
//! resource has missed events, so its watch must end. Invariants: an event is in its ring before `revision` reaches its
//! revision, and watchers are woken after that.
//!
//! A watched topic also lists its own batches. The cost of an event thus depends only on the watchers that it concerns,
//! which matters because each node of a cluster watches its own pods and its own Node.

use crate::error::WatchError;
use crate::event::Event;
use crate::watch::Watch;
use crate::watch::interest::{Interest, Topic};
use parking_lot::{Mutex, RwLock};
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch as signal;

/// The size of an event in bytes, excluding its objects' JSON: the structs, keys and headers.
const EVENT_OVERHEAD: usize = 512;

/// The history of one store.
pub(crate) struct History {
    max_bytes: usize,
    max_age: Duration,
    revision: AtomicU64,
    rings: RwLock<HashMap<Arc<str>, Arc<Ring>>>,
    kept: Mutex<Kept>,
    /// A resource without a ring has had no event since this revision.
    base: AtomicU64,
}

/// The retained batches of all resources, oldest first.
struct Kept {
    batches: VecDeque<KeptBatch>,
    bytes: usize,
    /// The newest revision of which an event was dropped.
    dropped: u64,
}

struct KeptBatch {
    revision: u64,
    bytes: usize,
    at: Instant,
    rings: Vec<Arc<Ring>>,
}

/// The events of one resource.
pub(crate) struct Ring {
    events: RwLock<RingEvents>,
    topics: RwLock<HashMap<Topic, Arc<TopicState>>>,
}

/// The state shared by the watchers of one topic.
pub(crate) struct TopicState {
    /// The newest revision of an event of this topic that was dropped.
    dropped: AtomicU64,
    signal: signal::Sender<u64>,
    /// The ring's batches after `listed_after` that concern the topic. Changed only under the
    /// ring's write lock.
    batches: RwLock<VecDeque<Batch>>,
    listed_after: u64,
}

impl TopicState {
    pub(crate) fn subscribe(&self) -> signal::Receiver<u64> {
        self.signal.subscribe()
    }

    pub(crate) fn watchers(&self) -> usize {
        self.signal.receiver_count()
    }
}

#[derive(Default)]
struct RingEvents {
    batches: VecDeque<Batch>,
    /// The newest revision that was dropped from this ring.
    dropped: u64,
}

#[derive(Clone)]
struct Batch {
    revision: u64,
    events: Arc<[Arc<Event>]>,
}

impl History {
    /// An empty history that begins after `base`.
    pub(crate) fn new(max_bytes: usize, max_age: Duration, base: u64) -> Self {
        Self {
            max_bytes,
            max_age,
            revision: AtomicU64::new(base),
            rings: RwLock::default(),
            kept: Mutex::new(Kept { batches: VecDeque::new(), bytes: 0, dropped: base }),
            base: AtomicU64::new(base),
        }
    }

    /// The last revision that watchers can have seen.
    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    /// All events of all resources after this revision are still retained.
    pub(crate) fn complete_since(&self) -> u64 {
        self.kept.lock().dropped
    }

    /// Adds the events of `revisions` in ascending order, wakes their watchers, and drops events
    /// beyond the limits.
    pub(crate) fn publish(&self, revisions: Vec<Vec<Arc<Event>>>, now: Instant) {
        let Some(last) = revisions.last().and_then(|events| events.first()) else { return };
        let last = last.revision;
        let mut woken = HashMap::<Arc<str>, Vec<Arc<Event>>>::new();
        for events in revisions {
            self.append(events, now, &mut woken);
        }
        self.revision.store(last, Ordering::Release);
        for (resource, events) in woken {
            self.ring(&resource).wake(&events, last);
        }
        self.trim(now);
    }

    fn append(
        &self,
        events: Vec<Arc<Event>>,
        now: Instant,
        woken: &mut HashMap<Arc<str>, Vec<Arc<Event>>>,
    ) {
        let Some(revision) = events.first().map(|event| event.revision) else { return };
        let bytes = events.iter().map(|event| event_bytes(event)).sum();
        let mut rings = Vec::with_capacity(1);
        for (resource, events) in by_resource(events) {
            let ring = self.ring(&resource);
            woken.entry(resource).or_default().extend(events.iter().cloned());
            ring.push(Batch { revision, events: events.into() });
            rings.push(ring);
        }
        let mut kept = self.kept.lock();
        kept.bytes += bytes;
        kept.batches.push_back(KeptBatch { revision, bytes, at: now, rings });
    }

    /// Restarts the history at `revision`, because the events before it are unavailable. Watchers that are behind it
    /// are woken and find that they have lagged.
    pub(crate) fn restart(&self, revision: u64) {
        let mut kept = self.kept.lock();
        *kept = Kept { batches: VecDeque::new(), bytes: 0, dropped: revision };
        self.base.store(revision, Ordering::Relaxed);
        let rings: Vec<_> = self.rings.read().values().cloned().collect();
        rings.iter().for_each(|ring| ring.restart(revision));
        self.revision.store(revision, Ordering::Release);
        rings.iter().for_each(|ring| ring.wake_all(revision));
    }

    /// Drops events beyond the limits.
    pub(crate) fn trim(&self, now: Instant) {
        let mut kept = self.kept.lock();
        let max_bytes = self.max_bytes;
        let max_age = self.max_age;
        loop {
            let full = kept.bytes > max_bytes;
            let oldest = kept
                .batches
                .pop_front_if(|batch| full || now.saturating_duration_since(batch.at) > max_age);
            let Some(batch) = oldest else { return };
            kept.bytes -= batch.bytes;
            kept.dropped = batch.revision;
            for ring in &batch.rings {
                ring.drop_through(batch.revision);
            }
        }
    }

    /// The ring of the resource, created if it is new.
    fn ring(&self, resource: &Arc<str>) -> Arc<Ring> {
        if let Some(ring) = self.rings.read().get(resource) {
            return ring.clone();
        }
        let dropped = self.base.load(Ordering::Relaxed);
        let mut rings = self.rings.write();
        rings.entry(resource.clone()).or_insert_with(|| Arc::new(Ring::new(dropped))).clone()
    }

    /// Creates a cursor right after `from`.
    pub(crate) fn watch(
        self: &Arc<Self>,
        interest: impl Into<Interest>,
        from: u64,
        current: u64,
    ) -> Result<Watch, WatchError> {
        let interest = interest.into();
        if from > current {
            return Err(WatchError::Future { current });
        }
        let ring = self.ring(&interest.scope.resource);
        let topic = ring.topic(Topic::of(&interest));
        let watch = Watch::new(self.clone(), ring, topic.clone(), interest, from);
        let oldest = topic.dropped.load(Ordering::Acquire);
        if from < oldest { Err(WatchError::Compacted { oldest }) } else { Ok(watch) }
    }

    /// Returns the events of one resource in `(revision, until]`, for undoing from the state at `until`. Returns `None`
    /// if some have been dropped.
    pub(crate) fn between(
        &self,
        resource: &Arc<str>,
        revision: u64,
        until: u64,
    ) -> Option<Vec<Arc<Event>>> {
        let ring = self.ring(resource);
        let ring = ring.events.read();
        let from = ring.batches.partition_point(|batch| batch.revision <= revision);
        let batches = ring.batches.range(from..).take_while(|batch| batch.revision <= until);
        let events = batches.flat_map(|batch| batch.events.iter().cloned()).collect();
        (revision >= ring.dropped).then_some(events)
    }
}

fn event_bytes(event: &Event) -> usize {
    // The previous object's bytes are kept alive by the event as well.
    let previous = event.previous.as_ref().map_or(0, |object| object.json_len());
    event.object.json_len() + previous + EVENT_OVERHEAD
}

fn by_resource(events: Vec<Arc<Event>>) -> Vec<(Arc<str>, Vec<Arc<Event>>)> {
    let mut groups: Vec<(Arc<str>, Vec<Arc<Event>>)> = Vec::with_capacity(1);
    for event in events {
        let resource = &event.object.key.resource;
        match groups.iter_mut().find(|(name, _)| name == resource) {
            Some((_, group)) => group.push(event),
            None => groups.push((resource.clone(), vec![event])),
        }
    }
    groups
}

/// The result of a cursor's read from the history.
pub(crate) enum HistoryRead {
    /// Events of whole revisions; there are no others up to `to`.
    Events { events: Vec<Arc<Event>>, to: u64 },
    /// The ring dropped events that the cursor had not seen.
    Dropped { oldest: u64 },
}

impl Ring {
    fn new(dropped: u64) -> Self {
        let events = RwLock::new(RingEvents { batches: VecDeque::new(), dropped });
        Self { events, topics: RwLock::default() }
    }

    fn push(&self, batch: Batch) {
        let mut ring = self.events.write();
        for_topics(&self.topics.read(), &batch.events, |topic| {
            let mut own = topic.batches.write();
            if own.back().is_none_or(|last| last.revision < batch.revision) {
                own.push_back(batch.clone());
            }
        });
        ring.batches.push_back(batch);
    }

    fn drop_through(&self, revision: u64) {
        let mut ring = self.events.write();
        let topics = self.topics.read();
        while let Some(batch) = ring.batches.pop_front_if(|batch| batch.revision <= revision) {
            for_topics(&topics, &batch.events, |topic| {
                topic.dropped.fetch_max(batch.revision, Ordering::AcqRel);
                topic.batches.write().pop_front_if(|own| own.revision <= batch.revision);
            });
        }
        ring.dropped = ring.dropped.max(revision);
    }

    fn restart(&self, revision: u64) {
        let mut ring = self.events.write();
        ring.batches.clear();
        ring.dropped = revision;
        for topic in self.topics.read().values() {
            topic.dropped.fetch_max(revision, Ordering::AcqRel);
            topic.batches.write().clear();
        }
    }

    fn wake_all(&self, revision: u64) {
        for topic in self.topics.read().values() {
            topic.signal.send_replace(revision);
        }
    }

    /// The events of the scope after `after` and not after `until`, at least one revision and
    /// at most about `limit` events.
    pub(crate) fn read_after(
        &self,
        interest: &Interest,
        topic: &TopicState,
        after: u64,
        until: u64,
        limit: usize,
    ) -> HistoryRead {
        let ring = self.events.read();
        let oldest = topic.dropped.load(Ordering::Acquire);
        if after < oldest {
            return HistoryRead::Dropped { oldest };
        }
        let own = topic.batches.read();
        let batches = if after >= topic.listed_after { &*own } else { &ring.batches };
        let from = batches.partition_point(|batch| batch.revision <= after);
        let mut events = Vec::new();
        for batch in batches.range(from..).take_while(|batch| batch.revision <= until) {
            events.extend(batch.events.iter().filter(|e| interest.covers(e)).cloned());
            if events.len() >= limit {
                return HistoryRead::Events { events, to: batch.revision };
            }
        }
        HistoryRead::Events { events, to: until }
    }

    /// The shared state of all watches on this topic. For a new topic all events that the ring has
    /// dropped count as its own.
    fn topic(&self, topic: Topic) -> Arc<TopicState> {
        let ring = self.events.read();
        let new = || {
            let (signal, _) = signal::channel(0);
            Arc::new(TopicState {
                dropped: AtomicU64::new(ring.dropped),
                signal,
                batches: RwLock::default(),
                listed_after: ring.batches.back().map_or(ring.dropped, |last| last.revision),
            })
        };
        self.topics.write().entry(topic).or_insert_with(new).clone()
    }

    /// Removes the scope's topic if it has no other watchers.
    pub(crate) fn unsubscribe(&self, interest: &Interest) {
        let mut topics = self.topics.write();
        let topic = Topic::of(interest);
        if topics.get(&topic).is_some_and(|state| Arc::strong_count(state) == 1) {
            topics.remove(&topic);
        }
    }

    fn wake(&self, events: &[Arc<Event>], revision: u64) {
        // Several events of one publication wake a topic once.
        for_topics(&self.topics.read(), events, |topic| {
            topic.signal.send_if_modified(|seen| std::mem::replace(seen, revision) < revision);
        });
    }
}

fn for_topics(
    topics: &HashMap<Topic, Arc<TopicState>>,
    events: &[Arc<Event>],
    mut act: impl FnMut(&TopicState),
) {
    if topics.is_empty() {
        return;
    }
    let all = events.iter().flat_map(|event| Topic::all(event));
    all.filter_map(|topic| topics.get(&topic)).for_each(|state| act(state));
}
