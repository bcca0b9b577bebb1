//! Records Kubernetes Events asynchronously. Repeated events are counted, and similar ones are combined and rate
//! limited.
//!
//! [`Correlator`] decides without I/O; a [`Recorder`] sends occurrences to one writer task.

use crate::clock::whole_seconds;
use crate::{Cached, Caches, Client, Metrics, ObjectKey};
use futures::FutureExt;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::core::v1::{Event, EventSource, ObjectReference},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use kube::{Resource, api::Patch};
use serde_json::json;
use std::collections::{HashMap, HashSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Capacity of the write queue: enough for a burst from a thousand pods. Further events are dropped and counted, since
/// events are best effort and must not slow their source.
const QUEUE_CAPACITY: usize = 1024;
/// Similar events within this time are combined.
const AGGREGATION_WINDOW: SignedDuration = SignedDuration::from_mins(10);
/// How many distinct messages of one kind are recorded within the window before they are combined.
const MAX_SIMILAR: usize = 10;
/// The capacity of the token bucket that similar events share. With one bucket for the whole object, a probe that fails
/// every second would suppress all other events of its pod.
const RATE_LIMIT_BURST: f64 = 25.0;
/// The interval at which a bucket gains one token.
const REFILL_INTERVAL_SECONDS: f64 = 300.0;
/// The maximum number of event sources that are tracked.
const MAX_SOURCES: usize = 4096;

/// The severity of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EventType {
    Normal,
    Warning,
}

impl EventType {
    /// The value of an Event's `type` field.
    pub fn as_str(self) -> &'static str {
        match self {
            EventType::Normal => "Normal",
            EventType::Warning => "Warning",
        }
    }
}

/// One occurrence of an event, before correlation.
#[derive(Clone, Debug, PartialEq)]
pub struct Occurrence {
    /// The object the event is about.
    pub involved: ObjectReference,
    pub kind: EventType,
    /// A CamelCase reason, such as `ScalingReplicaSet`.
    pub reason: String,
    /// The human-readable message.
    pub message: String,
    pub at: Timestamp,
    /// The reporting component, if it is not the recorder's.
    pub component: Option<Arc<str>>,
}

/// Records events. Clones share the writer.
#[derive(Clone)]
pub struct Recorder {
    sender: mpsc::Sender<Occurrence>,
    metrics: Metrics,
    component: Option<Arc<str>>,
}

impl Recorder {
    /// Records as `component` (on `host`, empty for control plane components) through `client`. The writer task ends
    /// when the last clone is dropped.
    pub fn new(client: Client, component: &str, host: &str, metrics: Metrics) -> Self {
        let (recorder, receiver) = Self::channel(metrics.clone());
        let correlator = Correlator::new(component, host);
        tokio::spawn(write_all(client, correlator, receiver, metrics));
        recorder
    }

    /// Like `new`, for a component that writes nothing else.
    pub fn alone(client: kube::Client, component: &str, host: &str) -> Self {
        let client = Client::new(client.clone(), Caches::new(client), component);
        Self::new(client, component, host, Metrics::default())
    }

    /// A recorder that sends its occurrences to the returned channel.
    pub fn channel(metrics: Metrics) -> (Self, mpsc::Receiver<Occurrence>) {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        (Recorder { sender, metrics, component: None }, receiver)
    }

    /// A clone that reports as another component.
    pub fn named(&self, component: &Arc<str>) -> Self {
        Recorder { component: Some(component.clone()), ..self.clone() }
    }

    /// Records an event about `object`.
    pub fn event<K: Cached>(&self, object: &K, kind: EventType, reason: &str, message: &str) {
        self.event_about(reference(object), kind, reason, message);
    }

    /// Records an event about the object that `involved` refers to.
    pub fn event_about(
        &self,
        involved: ObjectReference,
        kind: EventType,
        reason: &str,
        message: &str,
    ) {
        let occurrence = Occurrence {
            involved,
            kind,
            reason: reason.into(),
            message: message.into(),
            at: Timestamp::now(),
            component: self.component.clone(),
        };
        if self.sender.try_send(occurrence).is_err() {
            self.metrics.event_dropped();
        }
    }
}

/// A reference to an object, for an event's `involvedObject`.
pub fn reference<K: Resource<DynamicType = ()>>(object: &K) -> ObjectReference {
    let meta = object.meta();
    ObjectReference {
        api_version: Some(K::api_version(&()).into_owned()),
        kind: Some(K::kind(&()).into_owned()),
        name: meta.name.clone(),
        namespace: meta.namespace.clone(),
        uid: meta.uid.clone(),
        resource_version: meta.resource_version.clone(),
        field_path: None,
    }
}

/// A reference to a node. Its uid is the node name, which `kubectl describe node` selects events by.
pub fn node_reference(name: &str) -> ObjectReference {
    ObjectReference {
        kind: Some("Node".into()),
        name: Some(name.to_owned()),
        uid: Some(name.to_owned()),
        ..ObjectReference::default()
    }
}

async fn write_all(
    client: Client,
    mut correlator: Correlator,
    mut receiver: mpsc::Receiver<Occurrence>,
    metrics: Metrics,
) {
    while let Some(occurrence) = receiver.recv().await {
        let write = async {
            match correlator.record(occurrence) {
                Decision::Drop => {
                    metrics.event_dropped();
                    Ok(())
                }
                Decision::Create(event) => client.create(event.as_ref()).await.map(drop),
                Decision::Count { event, key } => count(&client, &key, &event).await,
            }
        };
        // A panic loses only this event.
        match AssertUnwindSafe(write).catch_unwind().await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::debug!(%error, "failed to record event"),
            Err(_panic) => metrics.event_dropped(),
        }
    }
}

/// Updates the count of a recorded event, or recreates the event if it has expired.
async fn count(client: &Client, key: &ObjectKey, event: &Event) -> Result<(), crate::ClientError> {
    let patch = json!({
        "count": event.count,
        "lastTimestamp": event.last_timestamp,
        "message": event.message,
    });
    match client.patch::<Event>(key, Patch::Merge(patch)).await {
        Err(error) if error.is_not_found() => client.create(event).await.map(drop),
        other => other.map(drop),
    }
}

/// The correlator's decision for an occurrence.
#[derive(Debug, PartialEq)]
pub enum Decision {
    /// Similar events have exceeded their rate limit.
    Drop,
    /// Create this event.
    Create(Box<Event>),
    /// The event `key` has occurred again.
    Count {
        /// The key of the existing event.
        key: ObjectKey,
        /// The updated event.
        event: Box<Event>,
    },
}

/// Distinguishes new events from repeated and similar ones, and limits their rate.
pub struct Correlator {
    component: String,
    host: String,
    similar: HashMap<AggregateKey, SimilarEvents>,
    known: HashMap<(AggregateKey, String), RecordedEvent>,
}

/// The fields by which similar events are grouped.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct AggregateKey {
    object: String,
    field: String,
    kind: EventType,
    reason: String,
}

struct SimilarEvents {
    messages: HashSet<String>,
    tokens: f64,
    /// The time of the last occurrence, even if that was dropped.
    last: Timestamp,
}

struct RecordedEvent {
    name: String,
    count: i32,
    first: Timestamp,
    last: Timestamp,
}

impl SimilarEvents {
    fn new(at: Timestamp) -> Self {
        SimilarEvents { messages: HashSet::new(), tokens: RATE_LIMIT_BURST, last: at }
    }

    /// Counts an occurrence against the rate limit. Returns false if it exceeds the limit.
    fn admit(&mut self, at: Timestamp) -> bool {
        let pause = at.duration_since(std::mem::replace(&mut self.last, at));
        if pause > AGGREGATION_WINDOW {
            self.messages.clear();
        }
        let gained = pause.as_secs_f64().max(0.0) / REFILL_INTERVAL_SECONDS;
        self.tokens = (self.tokens + gained).min(RATE_LIMIT_BURST);
        let enough = self.tokens >= 1.0;
        self.tokens -= f64::from(enough);
        enough
    }

    /// Returns the message to write and the key that distinguishes its event from similar ones.
    fn combine(&mut self, message: &str) -> (String, String) {
        if self.messages.contains(message) || self.messages.len() < MAX_SIMILAR {
            self.messages.insert(message.into());
            return (message.into(), message.into());
        }
        (format!("(combined from similar events): {message}"), String::new())
    }
}

impl Correlator {
    /// A correlator for the events of `component` on `host`.
    pub fn new(component: &str, host: &str) -> Self {
        Correlator {
            component: component.into(),
            host: host.into(),
            similar: HashMap::new(),
            known: HashMap::new(),
        }
    }

    /// Decides whether an occurrence creates an event, updates one or is dropped.
    pub fn record(&mut self, occurrence: Occurrence) -> Decision {
        self.forget_old(occurrence.at);
        let kind = kind_of(&occurrence);
        let at = occurrence.at;
        let similar = self.similar.entry(kind.clone()).or_insert_with(|| SimilarEvents::new(at));
        if !similar.admit(at) {
            return Decision::Drop;
        }
        let (message, discriminator) = similar.combine(&occurrence.message);
        let known = self.known.entry((kind, discriminator));
        let again = matches!(known, std::collections::hash_map::Entry::Occupied(_));
        let known = known.or_insert_with(|| RecordedEvent {
            name: name_of(&occurrence),
            count: 0,
            first: at,
            last: at,
        });
        known.count = known.count.saturating_add(1);
        known.last = at;
        let event = Box::new(event(&self.component, &self.host, &occurrence, known, message));
        if again {
            Decision::Count { key: ObjectKey::of(&event.metadata), event }
        } else {
            Decision::Create(event)
        }
    }

    fn remembered(&self) -> usize {
        self.known.len().max(self.similar.len())
    }

    /// Bounds memory: drops entries older than the window, then everything if that is not enough.
    fn forget_old(&mut self, now: Timestamp) {
        // Only done at twice the limit, because it scans all entries.
        if self.remembered() < 2 * MAX_SOURCES {
            return;
        }
        let fresh = |last: Timestamp| now.duration_since(last) <= AGGREGATION_WINDOW;
        self.known.retain(|_, k| fresh(k.last));
        self.similar.retain(|_, s| fresh(s.last));
        if self.remembered() > MAX_SOURCES {
            self.known.clear();
            self.similar.clear();
        }
    }
}

fn kind_of(occurrence: &Occurrence) -> AggregateKey {
    let o = &occurrence.involved;
    let part = |field: &Option<String>| field.clone().unwrap_or_default();
    AggregateKey {
        object: [part(&o.kind), part(&o.namespace), part(&o.name), part(&o.uid)].join("/"),
        field: part(&o.field_path),
        kind: occurrence.kind,
        reason: occurrence.reason.clone(),
    }
}

/// The event's name: `<object>.<time in hexadecimal nanoseconds>`.
fn name_of(occurrence: &Occurrence) -> String {
    let name = occurrence.involved.name.as_deref().unwrap_or_default();
    format!("{name}.{:x}", occurrence.at.as_nanosecond())
}

fn event(
    component: &str,
    host: &str,
    o: &Occurrence,
    known: &RecordedEvent,
    message: String,
) -> Event {
    let component = o.component.as_deref().unwrap_or(component);
    let involved = o.involved.clone();
    let namespace = involved.namespace.clone().filter(|n| !n.is_empty());
    Event {
        metadata: ObjectMeta {
            name: Some(known.name.clone()),
            namespace: Some(namespace.unwrap_or_else(|| "default".into())),
            ..Default::default()
        },
        involved_object: involved,
        type_: Some(o.kind.as_str().into()),
        reason: Some(o.reason.clone()),
        message: Some(message),
        count: Some(known.count),
        first_timestamp: Some(Time(whole_seconds(known.first))),
        last_timestamp: Some(Time(whole_seconds(known.last))),
        source: Some(EventSource {
            component: Some(component.into()),
            host: (!host.is_empty()).then(|| host.into()),
        }),
        reporting_component: Some(component.into()),
        reporting_instance: Some(host.into()),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    fn occurrence(message: &str, second: i64) -> Occurrence {
        Occurrence {
            involved: ObjectReference {
                kind: Some("Pod".into()),
                name: Some("web".into()),
                namespace: Some("shop".into()),
                ..Default::default()
            },
            kind: EventType::Warning,
            reason: "BackOff".into(),
            message: message.into(),
            at: Timestamp::from_second(second).unwrap(),
            component: None,
        }
    }

    #[test]
    fn repeated_event_increments_count() {
        let mut correlator = Correlator::new("kubelet", "n1");
        let Decision::Create(first) = correlator.record(occurrence("x", 1)) else { panic!() };
        let Decision::Count { key, event } = correlator.record(occurrence("x", 9)) else {
            panic!()
        };
        assert_eq!(key, ObjectKey::of(&first.metadata));
        assert_eq!(key.namespace, "shop");
        assert_eq!((first.count, event.count), (Some(1), Some(2)));
        assert_eq!(event.first_timestamp, first.first_timestamp);
        assert_eq!(event.last_timestamp, Some(Time(Timestamp::from_second(9).unwrap())));
    }

    #[test]
    fn many_similar_events_are_combined() {
        let mut correlator = Correlator::new("kubelet", "n1");
        for n in 0..10 {
            let decision = correlator.record(occurrence(&format!("m{n}"), n));
            assert!(matches!(decision, Decision::Create(_)), "{n}");
        }
        let Decision::Create(event) = correlator.record(occurrence("m10", 10)) else { panic!() };
        assert_eq!(event.message.as_deref(), Some("(combined from similar events): m10"));
        let Decision::Count { event, .. } = correlator.record(occurrence("m11", 11)) else {
            panic!()
        };
        assert_eq!(event.message.as_deref(), Some("(combined from similar events): m11"));
        assert_eq!(event.count, Some(2));
    }

    #[test]
    fn events_are_rate_limited_per_object_and_reason() {
        let mut correlator = Correlator::new("kubelet", "n1");
        let mut dropped = |second| correlator.record(occurrence("x", second)) == Decision::Drop;
        assert!((0..25).all(|_| !dropped(0)));
        assert!(dropped(1));
        assert!(!dropped(301));
        assert!(dropped(302));
        assert_eq!(correlator.record(occurrence("y", 303)), Decision::Drop);
        let other = Occurrence { reason: "Killing".into(), ..occurrence("y", 303) };
        assert_matches!(correlator.record(other), Decision::Create(_));
    }
}
