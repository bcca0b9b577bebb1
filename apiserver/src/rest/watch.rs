//! The watch handler: sends the existing objects if requested, and then every change in order until the timeout.
//!
//! A stream has three phases: the initial objects, the bookmark that ends them if the client requested one, and
//! changes. A watcher that falls behind the history is closed. Pending events are joined into one chunk.
//!
//! As in upstream, an unavailable resource version is reported with 200 and one ERROR event once the request is
//! authorized. Clients relist only on such an event.
//!
//! The stream of a custom kind ends when its definition changes or is deleted, so that no object is sent under an old
//! schema and the client resumes under the new one.

use super::options::{self, ListOptions, Match};
use super::table::{self, IncludeObject};
use crate::context::Cx;
use crate::core::Core;
use crate::crd::served::KindState;
use crate::crd::versions;
use crate::http::body::{Body, BoxError};
use crate::http::codec;
use crate::http::negotiate::{self, Accepted, Encoding, Shape};
use crate::monitoring::metrics::{InflightGuard, KindLabels};
use crate::object::{message_of, partial_of};
use crate::storage::contact;
use bytes::Bytes;
use http::{HeaderValue, Response, header};
use jiff::Timestamp;
use prometheus_client::metrics::counter::Counter;
use rkube_api::registry::Kind;
use rkube_api::{ApiError, Reason, json_text};
use rkube_store::{Event, EventKind, Interest, Object, Scope, View, Watch, WatchError, WatchType};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The size of a chunk of initial objects.
const CHUNK_BYTES: usize = 64 * 1024;
/// What a line of JSON adds to its object.
const MAX_ENVELOPE_BYTES: usize = r#"{"type":"MODIFIED","object":}"#.len() + 1;
/// A socket write costs about the same for one event as for many. So after a delivery, a watcher batches events for
/// this long per watcher of the same topic, and many watchers use a fraction of a core at any event rate. The first
/// event after an idle period is never delayed.
const BATCH_DELAY_PER_WATCHER: Duration = Duration::from_micros(50);
const MAX_BATCH_DELAY: Duration = Duration::from_millis(50);
/// With fewer watchers, events are never delayed.
const MIN_WATCHERS_TO_BATCH: usize = 40;
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// The last bookmark is sent this long before the watch times out.
const BOOKMARK_BEFORE_END: Duration = Duration::from_secs(2);
/// The annotation of the bookmark that ends the initial objects.
const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";

/// The starting point of a watch.
struct Start {
    initial: Vec<Arc<Object>>,
    /// Whether a bookmark follows the initial objects.
    mark: bool,
    watch: Watch,
    /// The revision of the initial objects.
    revision: u64,
}

/// Handles a watch. Errors after the start of the stream are sent as events.
pub async fn watch(api: &Arc<Core>, cx: &Cx, kind: &Arc<Kind>) -> Result<Response<Body>, ApiError> {
    let options = ListOptions::parse(kind, cx, true)?;
    let accepted = negotiate::accepted_stream(cx.header(header::ACCEPT))?;
    let name = cx.info.named.then_some(cx.info.name.as_str());
    let scope = options.selection.scope(kind, &cx.info.namespace, name);
    let include = table::include_object(cx)?;
    if options.stale {
        options::warn_stale(api, cx);
    } else if api.contact.is_lost() {
        // The watch would end at once, so fail now and let the client try another member.
        api.storage.fresh_view().await?;
    }
    let start = match start(api, kind, &options, &scope).await {
        Err(error) if is_reported_as_event(&error) => return error_stream(accepted, &error),
        start => start?,
    };
    let timeout = options.timeout.unwrap_or_else(|| default_timeout(api));
    let labels = KindLabels { group: kind.group.clone(), resource: kind.plural.clone() };
    let definitions = kind.custom.is_some().then(|| api.served.subscribe());
    let stream = Stream {
        writer: Writer {
            api: Arc::clone(api),
            kind: Arc::clone(kind),
            accepted,
            include,
            columns_sent: false,
            events: api.metrics.watch_events.get_or_create_owned(&labels),
        },
        initial: start.initial.into_iter(),
        mark: start.mark.then_some(start.revision),
        watch: start.watch,
        options,
        deadline: Instant::now() + timeout,
        batch_until: None,
        leader_lost: api.contact.subscribe(),
        bookmark_at: Instant::now() + first_bookmark(timeout),
        // The subscription reports later changes; check for an earlier one here.
        done: api.served.kind_state(&api.storage, kind) != KindState::Same,
        definitions,
        _flight: InflightGuard::start(api.metrics.long_running.get_or_create_owned(&labels)),
    };
    let body = futures::stream::unfold(stream, |mut stream| async move {
        let piece = stream.next().await?;
        Some((piece, stream))
    });
    Ok(respond(accepted, Body::stream(body)))
}

fn respond(accepted: Accepted, body: Body) -> Response<Body> {
    let content_type = match accepted.encoding {
        Encoding::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        _ => "application/json",
    };
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Whether the error is about an expired or future revision.
fn is_reported_as_event(error: &ApiError) -> bool {
    error.reason == Reason::Expired
        || error.causes.iter().any(|cause| cause.reason == options::TOO_LARGE_CAUSE)
}

/// A watch that sends one ERROR event and ends.
fn error_stream(accepted: Accepted, error: &ApiError) -> Result<Response<Body>, ApiError> {
    let event = frame(accepted, "ERROR", &error.to_status()).map_err(ApiError::internal)?;
    Ok(respond(accepted, event.into()))
}

/// Returns one to two times the configured timeout, so that watches do not all end at once.
fn default_timeout(api: &Core) -> Duration {
    api.config.min_request_timeout.mul_f64(1.0 + rand::random::<f64>())
}

fn first_bookmark(timeout: Duration) -> Duration {
    let before_end = timeout.saturating_sub(BOOKMARK_BEFORE_END);
    BOOKMARK_INTERVAL.mul_f64(0.9 + 0.2 * rand::random::<f64>()).min(before_end)
}

async fn start(
    api: &Core,
    kind: &Kind,
    options: &ListOptions,
    scope: &Scope,
) -> Result<Start, ApiError> {
    let interest = Interest { scope: scope.clone(), term: options.selection.index_term(kind) };
    let initial_events = options.send_initial_events;
    let view = match (options.revision, initial_events) {
        (None | Some(0), _) | (_, Some(true)) => options.latest(api, options.revision).await?,
        (Some(revision), _) => {
            // The client may have seen this revision at another member, so wait for it instead of rejecting it.
            let oldest = match options::reached(api, revision).await {
                Ok(current) => api.retention.oldest(&current, scope),
                Err(late) => return Err(unknown_revision(api, revision).await.unwrap_or(late)),
            };
            reject_expired_events(api, &interest, revision, oldest).await?;
            let watch = begin(api, interest, revision)?;
            return Ok(Start { initial: Vec::new(), mark: false, watch, revision });
        }
    };
    let watch = begin(api, interest, view.revision())?;
    let wants_initial_events = initial_events.unwrap_or(true);
    assert!(options.revision_match != Some(Match::Exact), "validation rejects this for a watch");
    let initial = if wants_initial_events {
        initial(api, &view, kind, options, scope).await?
    } else {
        Vec::new()
    };
    let mark = initial_events == Some(true) && options.bookmarks;
    Ok(Start { initial, mark, watch, revision: view.revision() })
}

async fn initial(
    api: &Core,
    view: &View,
    kind: &Kind,
    options: &ListOptions,
    scope: &Scope,
) -> Result<Vec<Arc<Object>>, ApiError> {
    let selection = &options.selection;
    let is_selected = |o: &Arc<Object>| selection.is_everything() || selection.matches(kind, o);
    if kind.custom.is_some() {
        let in_scope =
            versions::to_served(&api.webhooks, kind, view.range(scope, None).collect()).await?;
        return Ok(in_scope.into_iter().filter(is_selected).collect());
    }
    Ok(match selection.index_term(kind) {
        Some(term) => view
            .indexed(&scope.resource, &term)
            .filter(|o| scope.contains(&o.key))
            .filter(is_selected)
            .collect(),
        None => view.range(scope, None).filter(is_selected).collect(),
    })
}

/// The error for a revision that this cluster never had. A client that waited for it would see no events until then, so
/// the 410 makes it relist. `None` if only this member is behind.
async fn unknown_revision(api: &Core, revision: u64) -> Option<ApiError> {
    let current = api.storage.fresh_view().await.ok()?.revision();
    (current < revision).then(|| {
        ApiError::expired(format!(
            "resource version {revision} is not from this cluster, whose current resource version is {current}"
        ))
    })
}

/// Fails if the watch would deliver an event up to `oldest`. A watch from an older revision that has missed
/// no such event may continue, so that the watchers of a quiet resource need not list again.
async fn reject_expired_events(
    api: &Core,
    interest: &Interest,
    revision: u64,
    oldest: u64,
) -> Result<(), ApiError> {
    if revision >= oldest {
        return Ok(());
    }
    let mut probe = begin(api, interest.clone(), revision)?;
    loop {
        let batch = probe.try_batch().map_err(|_| too_old(revision, oldest))?;
        match batch.first() {
            Some(event) if event.revision <= oldest => return Err(too_old(revision, oldest)),
            // The store publishes a view just before its events.
            None if probe.progress() < oldest => tokio::task::yield_now().await,
            _ => return Ok(()),
        }
    }
}

fn too_old(revision: u64, oldest: u64) -> ApiError {
    ApiError::expired(format!("too old resource version: {revision} ({oldest})"))
}

fn begin(api: &Core, interest: Interest, revision: u64) -> Result<Watch, ApiError> {
    api.storage.watch(interest, revision).map_err(|error| match error {
        WatchError::Compacted { oldest } => too_old(revision, oldest),
        WatchError::Future { current } => options::too_large(revision, current),
    })
}

/// A watch being served.
struct Stream {
    writer: Writer,
    initial: std::vec::IntoIter<Arc<Object>>,
    /// The revision of the initial-events bookmark, if it is still to be sent.
    mark: Option<u64>,
    watch: Watch,
    options: ListOptions,
    deadline: Instant,
    bookmark_at: Instant,
    /// See [`BATCH_DELAY_PER_WATCHER`].
    batch_until: Option<Instant>,
    /// Becomes true when this member has lost contact with the leader.
    leader_lost: tokio::sync::watch::Receiver<bool>,
    /// Notified when custom kinds change; `None` for a built-in kind.
    definitions: Option<tokio::sync::watch::Receiver<()>>,
    done: bool,
    _flight: InflightGuard,
}

impl Stream {
    /// The next chunk, or `None` at the end.
    async fn next(&mut self) -> Option<Result<Bytes, BoxError>> {
        if self.done {
            return None;
        }
        if let Some(piece) = self.initial_piece() {
            return Some(piece);
        }
        let api = Arc::clone(&self.writer.api);
        loop {
            if let Some(until) = self.batch_until.take() {
                tokio::time::sleep_until(until).await;
            }
            let batch = tokio::select! {
                biased;
                () = api.stopping.cancelled() => return None,
                () = contact::lost(&mut self.leader_lost), if !self.options.stale => return None,
                batch = self.watch.next_batch() => batch,
                () = kinds_changed(&mut self.definitions) => match self.kind_state() {
                    KindState::Same => continue,
                    KindState::Changed | KindState::Gone => return None,
                },
                () = tokio::time::sleep_until(self.bookmark_at), if self.options.bookmarks => {
                    self.bookmark_at = self.following_bookmark();
                    let revision = self.watch.progress();
                    return Some(self.writer.bookmark(revision, false));
                }
                () = tokio::time::sleep_until(self.deadline) => return None,
            };
            match batch {
                // The watcher fell behind. The client resumes from its last event.
                Err(lagged) => {
                    tracing::info!(
                        resource = self.writer.kind.plural,
                        at = lagged.at,
                        "closing a watch that fell too far behind"
                    );
                    return None;
                }
                // Events written under a new schema are for the next watch. For a deleted kind, the only remaining
                // events are from its deletion.
                Ok(_) if self.kind_state() == KindState::Changed => return None,
                Ok(events) => match self.encode_batch(events).await {
                    Ok(piece) if piece.is_empty() => {}
                    Ok(piece) => return Some(Ok(piece)),
                    Err(error) => {
                        self.done = true;
                        return Some(self.writer.error(&error));
                    }
                },
            }
        }
    }

    fn kind_state(&self) -> KindState {
        let api = &self.writer.api;
        api.served.kind_state(&api.storage, &self.writer.kind)
    }

    fn following_bookmark(&self) -> Instant {
        let next = Instant::now() + BOOKMARK_INTERVAL;
        let last = self.deadline - BOOKMARK_BEFORE_END;
        // No bookmark follows the last one.
        if Instant::now() >= last { self.deadline + BOOKMARK_INTERVAL } else { next.min(last) }
    }

    fn initial_piece(&mut self) -> Option<Result<Bytes, BoxError>> {
        let mut piece = Vec::new();
        while piece.len() < CHUNK_BYTES {
            let Some(object) = self.initial.next() else { break };
            if let Err(error) = self.writer.write(&mut piece, WatchType::Added, &object) {
                self.done = true;
                return Some(self.writer.error(&error));
            }
        }
        if self.initial.len() == 0
            && let Some(revision) = self.mark.take()
        {
            match self.writer.bookmark(revision, true) {
                Ok(mark) => piece.extend_from_slice(&mark),
                Err(error) => return Some(Err(error)),
            }
        }
        (!piece.is_empty()).then(|| Ok(piece.into()))
    }

    /// Converts, filters and encodes a batch of events.
    async fn encode_batch(&mut self, events: Vec<Arc<Event>>) -> Result<Bytes, ApiError> {
        let bytes: usize = events.iter().map(|event| event.object.json_len()).sum();
        // A plan counts as idle while its watches sleep.
        let is_in_plan = self.writer.api.sandbox().is_some();
        let delay = if is_in_plan { None } else { batch_delay(self.watch.watchers(), bytes) };
        self.batch_until = delay.map(|pause| Instant::now() + pause);
        let events =
            versions::to_served_events(&self.writer.api.webhooks, &self.writer.kind, events)
                .await?;
        let is_all_sent = self.options.selection.is_everything() && self.writer.is_plain();
        let size = if is_all_sent { bytes + events.len() * MAX_ENVELOPE_BYTES } else { 0 };
        let mut piece = Vec::with_capacity(size);
        for event in &events {
            self.change(&mut piece, event)?;
        }
        Ok(piece.into())
    }

    fn change(&mut self, piece: &mut Vec<u8>, event: &Event) -> Result<(), ApiError> {
        let kind = &self.writer.kind;
        let selection = &self.options.selection;
        let is_selected =
            |object: &Object| selection.is_everything() || selection.matches(kind, object);
        let before = event.previous.as_deref().is_some_and(&is_selected);
        let after = event.kind == EventKind::Put && is_selected(&event.object);
        match (before, after) {
            (false, false) => Ok(()),
            (false, true) => self.writer.write(piece, WatchType::Added, &event.object),
            (true, true) => self.writer.write(piece, WatchType::Modified, &event.object),
            (true, false) => match (&event.previous, event.kind) {
                // The object no longer matches: send its last matching state at the revision of the change.
                (Some(previous), EventKind::Put) => {
                    let last = previous.at_revision(event.revision);
                    self.writer.write(piece, WatchType::Deleted, &last)
                }
                _ => self.writer.write(piece, WatchType::Deleted, &event.object),
            },
        }
    }
}

/// How long to batch events after a delivery of this size. A watcher that just received a large batch may be behind, so
/// it does not wait.
fn batch_delay(watchers: usize, bytes: usize) -> Option<Duration> {
    (watchers >= MIN_WATCHERS_TO_BATCH && bytes < CHUNK_BYTES / 2)
        .then(|| MAX_BATCH_DELAY.min(BATCH_DELAY_PER_WATCHER * watchers as u32))
}

/// Appends one watch event as a line of JSON.
fn json_line(piece: &mut Vec<u8>, event_type: &str, object: &[u8]) {
    json_line_with(piece, event_type, object.len(), |piece| piece.extend_from_slice(object));
}

/// Like [`json_line`], with an object of `len` bytes that `write` appends.
fn json_line_with(
    piece: &mut Vec<u8>,
    event_type: &str,
    len: usize,
    write: impl FnOnce(&mut Vec<u8>),
) {
    let head = [b"{\"type\":\"", event_type.as_bytes(), b"\",\"object\":"];
    let tail = b"}\n";
    piece.reserve(head.iter().map(|part| part.len()).sum::<usize>() + len + tail.len());
    head.iter().for_each(|part| piece.extend_from_slice(part));
    write(piece);
    piece.extend_from_slice(tail);
}

/// Waits until the custom kinds change. Never completes for a built-in kind.
async fn kinds_changed(definitions: &mut Option<tokio::sync::watch::Receiver<()>>) {
    match definitions {
        // The sender lives as long as the server.
        Some(definitions) => drop(definitions.changed().await),
        None => std::future::pending().await,
    }
}

/// Writes events in the client's representation.
struct Writer {
    api: Arc<Core>,
    kind: Arc<Kind>,
    accepted: Accepted,
    include: IncludeObject,
    columns_sent: bool,
    events: Counter,
}

impl Writer {
    /// Whether the stored bytes can be sent unchanged.
    fn is_plain(&self) -> bool {
        self.accepted.shape == Shape::Object
            && self.accepted.encoding != Encoding::Protobuf
            && self.kind.stored_as.is_none()
    }

    fn write(
        &mut self,
        piece: &mut Vec<u8>,
        watch_type: WatchType,
        object: &Object,
    ) -> Result<(), ApiError> {
        self.events.inc();
        if self.is_plain() {
            let write = |piece: &mut Vec<u8>| object.write_json(piece);
            json_line_with(piece, watch_type.as_str(), object.json_len(), write);
            return Ok(());
        }
        let kind = Arc::clone(&self.kind);
        match (self.accepted.shape, self.accepted.encoding) {
            (Shape::Object, Encoding::Protobuf) => {
                let message = message_of(&kind, object)?;
                let body = codec::envelope(&kind.api_version(), &kind.kind, &message);
                codec::watch_frame(piece, watch_type.as_str(), &body);
            }
            (Shape::Metadata | Shape::MetadataList, Encoding::Protobuf) => {
                let message =
                    codec::partial_message(self.api.schema, &super::value_of(&kind, object)?)?;
                let version = format!("meta.k8s.io/{}", self.accepted.meta_version);
                let body = codec::envelope(&version, "PartialObjectMetadata", &message);
                codec::watch_frame(piece, watch_type.as_str(), &body);
            }
            (Shape::Metadata | Shape::MetadataList, _) => {
                let bytes = partial_of(&kind, object, self.accepted.meta_version)?;
                json_line(piece, watch_type.as_str(), &bytes);
            }
            (Shape::Table, _) => {
                let value = super::value_of(&kind, object)?;
                let table = self.table(&value);
                json_line(piece, watch_type.as_str(), json_text::to_string(&table).as_bytes());
            }
            (Shape::Object, _) => {
                let value = super::value_of(&kind, object)?;
                json_line(piece, watch_type.as_str(), value.to_string().as_bytes());
            }
        }
        Ok(())
    }

    /// A table of one row. Only the first table has the column definitions.
    fn table(&mut self, value: &Value) -> Value {
        let columns = if std::mem::replace(&mut self.columns_sent, true) {
            Value::Null
        } else {
            table::columns(&self.kind)
        };
        let cells = self.kind.strategy.cells(value, Timestamp::now());
        let object = match self.include {
            IncludeObject::None => Value::Null,
            IncludeObject::Metadata => super::object::partial(value, self.accepted.meta_version),
            IncludeObject::Object => value.clone(),
        };
        let revision = value["metadata"]["resourceVersion"].clone();
        json!({
            "kind": "Table", "apiVersion": format!("meta.k8s.io/{}", self.accepted.meta_version),
            "metadata": {"resourceVersion": revision}, "columnDefinitions": columns,
            "rows": [{"cells": cells, "object": object}],
        })
    }

    /// Encodes a BOOKMARK event.
    fn bookmark(&mut self, revision: u64, end_of_initial: bool) -> Result<Bytes, BoxError> {
        let mut metadata =
            json!({"resourceVersion": revision.to_string(), "creationTimestamp": null});
        if end_of_initial {
            metadata["annotations"] = json!({INITIAL_EVENTS_END: "true"});
        }
        let kind = &self.kind;
        let plain =
            json!({"kind": kind.kind, "apiVersion": kind.api_version(), "metadata": metadata});
        let object = match self.accepted.shape {
            Shape::Object => plain,
            Shape::Metadata | Shape::MetadataList => {
                super::object::partial(&plain, self.accepted.meta_version)
            }
            Shape::Table => {
                // Put the annotation on the row's object, where clients look for it.
                let version = self.accepted.meta_version;
                let object = super::object::partial(&plain, version);
                json!({
                    "kind": "Table", "apiVersion": format!("meta.k8s.io/{version}"),
                    "metadata": metadata, "columnDefinitions": [],
                    "rows": [{"cells": vec![Value::Null; kind.columns.len()], "object": object}],
                })
            }
        };
        self.frame("BOOKMARK", &object)
    }

    fn error(&mut self, error: &ApiError) -> Result<Bytes, BoxError> {
        self.frame("ERROR", &error.to_status())
    }

    fn frame(&self, event_type: &str, object: &Value) -> Result<Bytes, BoxError> {
        frame(self.accepted, event_type, object)
    }
}

/// Encodes one event with a server-generated object.
fn frame(accepted: Accepted, event_type: &str, object: &Value) -> Result<Bytes, BoxError> {
    let mut piece = Vec::new();
    if accepted.encoding == Encoding::Protobuf {
        let body = codec::to_protobuf(object).ok_or("the object has no protobuf encoding")?;
        codec::watch_frame(&mut piece, event_type, &body);
    } else {
        json_line(&mut piece, event_type, json_text::to_string(object).as_bytes());
    }
    Ok(piece.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_batched_only_for_many_watchers_that_keep_up() {
        assert_eq!(batch_delay(39, 1000), None);
        assert_eq!(batch_delay(100, 1000), Some(Duration::from_millis(5)));
        assert_eq!(batch_delay(10_000, 1000), Some(Duration::from_millis(50)));
        assert_eq!(batch_delay(10_000, 100_000), None);
    }
}
