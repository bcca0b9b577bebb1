//! Lists a kind, then watches it indefinitely (a reflector).
//!
//! Every list is complete and comes with its revision, so that the consumer can detect deletions and a revision that
//! went backwards. Between lists, changes arrive one by one and in order.
//!
//! An object that cannot be decoded is reported by name, and the list or watch continues.

use crate::backoff::{Backoff, RECONNECT};
use crate::decode::{self, Skipped, Undecodable};
use futures::future::BoxFuture;
use futures::io::copy_buf;
use futures::stream::BoxStream;
use futures::{AsyncBufReadExt, FutureExt, StreamExt};
use http::header::{ACCEPT_ENCODING, HeaderValue};
use kube::Error::SerdeError;
use kube::api::{Api, ListMeta, ListParams, WatchParams};
use kube::core::request::Request;
use kube::core::watch::Bookmark;
use kube::{Client, Resource, ResourceExt};
use rkube_api::GroupVersionKind;
use rkube_api::json_scan::Scanner;
use rkube_api::typed::Decoder;
use serde::de::{DeserializeOwned, Error as _, IgnoredAny};
use serde_json::from_str;
use std::any::Any;
use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// Objects per page of a list.
const PAGE_SIZE: u32 = 500;
/// Limits the memory for the text of pages that are read but not yet decoded.
const MAX_PAGES_DECODING: usize = 4;

/// An event from listing and watching a kind.
#[derive(Debug)]
pub enum Event<K> {
    /// A complete list.
    Listed {
        items: Vec<K>,
        /// The objects that exist but cannot be decoded. The caller keeps their last known state.
        skipped: Skipped,
        /// The resource version of the list; empty if the server returned none.
        revision: String,
    },
    /// An object was added or modified.
    Applied(K),
    /// An object was deleted. Holds its last version, or only its name and uid if that cannot be decoded.
    Deleted(K),
    /// An object was added or modified, but cannot be decoded. The failure is already logged.
    Undecodable(Undecodable),
    /// A request failed or was rejected; it will be retried.
    Failed(kube::Error),
}

impl<K> Event<K> {
    /// The objects that the event reports as existing.
    ///
    /// # Errors
    /// If the request failed or no object could be decoded; neither means that there are no objects.
    pub fn applied(self) -> kube::Result<Vec<K>> {
        let undecodable = |object: &Undecodable| {
            let why = format!("cannot decode {:?}", object.name);
            Err(SerdeError(serde_json::Error::custom(why)))
        };
        match self {
            Event::Listed { items, skipped, .. } => match skipped.0.first() {
                Some(object) if items.is_empty() => undecodable(object),
                _ => Ok(items),
            },
            Event::Undecodable(object) => undecodable(&object),
            Event::Applied(object) => Ok(vec![object]),
            Event::Deleted(_) => Ok(Vec::new()),
            Event::Failed(error) => Err(error),
        }
    }
}

/// The lines of a watch.
type Lines = BoxStream<'static, std::io::Result<String>>;

/// Splits one line of a watch into the event's type and its object.
fn split_event(line: &str) -> serde_json::Result<(Cow<'_, str>, &str)> {
    let mut json = Scanner::new(line);
    let mut kind = None;
    let mut object = None;
    json.fields(|json, name| match &*name {
        "type" => json.string().map(|text| kind = Some(text)),
        "object" => json.raw().map(|text| object = Some(text)),
        _ => json.raw().map(drop),
    })?;
    json.end()?;
    kind.zip(object).ok_or_else(|| serde_json::Error::custom("watch event without type or object"))
}

/// The decoded objects of one page. Their type is erased, so that the paging is compiled once and not for each kind.
type Page = Box<dyn Any + Send>;

/// Decodes the items of a page, given the kind that the list states for them.
type DecodeItems = Arc<dyn Fn(&[&str], Option<&GroupVersionKind>) -> Page + Send + Sync>;

/// Decodes one page of a list.
fn decode_page(decode: &DecodeItems, text: &str) -> serde_json::Result<Page> {
    let mut json = Scanner::new(text);
    let mut items = Vec::new();
    let [mut api_version, mut kind] = [const { Cow::Borrowed("") }; 2];
    json.fields(|json, name| match &*name {
        _ if json.skip_if("null") => Ok(()),
        "apiVersion" => json.string().map(|text| api_version = text),
        "kind" => json.string().map(|text| kind = text),
        "items" => json.items(|json| json.raw().map(|item| items.push(item))),
        _ => json.raw().map(drop),
    })?;
    json.end()?;
    let kind = kind.strip_suffix("List").map(|kind| GroupVersionKind::new(&api_version, kind));
    Ok(decode(&items, kind.as_ref()))
}

/// Waits for a page to be decoded, and returns the buffer that held its text.
async fn append_page(
    task: AbortOnDropHandle<(serde_json::Result<Page>, Vec<u8>)>,
    pages: &mut Vec<Page>,
) -> kube::Result<Vec<u8>> {
    let (page, buffer) = task.await.map_err(|error| kube::Error::Service(error.into()))?;
    pages.push(page.map_err(SerdeError)?);
    Ok(buffer)
}

/// A complete list: the decoded objects, the skipped ones and the revision.
type List<K> = (Vec<K>, Skipped, String);

/// The URL of a collection and the client that reaches it.
#[derive(Clone)]
struct Collection {
    client: Client,
    requests: Request,
    /// Whether only the metadata of objects is requested.
    metadata_only: bool,
}

impl Collection {
    /// The plural name of the resource, for logs and metrics.
    fn resource(&self) -> &str {
        self.requests.url_path.rsplit('/').next().unwrap_or_default()
    }

    /// Reads one page into `text`, whose allocation is reused.
    async fn page(&self, params: &ListParams, mut text: Vec<u8>) -> kube::Result<String> {
        let request = if self.metadata_only {
            self.requests.list_metadata(params)
        } else {
            self.requests.list(params)
        };
        let body = self.client.request_stream(request.map_err(kube::Error::BuildRequest)?).await?;
        text.clear();
        copy_buf(body, &mut text).await.map_err(kube::Error::ReadEvents)?;
        String::from_utf8(text).map_err(kube::Error::FromUtf8)
    }

    /// Lists all objects.
    async fn list<K: Send + 'static>(
        self,
        params: ListParams,
        decoder: Decoder<K>,
    ) -> kube::Result<List<K>> {
        let resource = self.resource().to_owned();
        let decode: DecodeItems = Arc::new(move |items, kind| {
            let mut objects = Vec::with_capacity(items.len());
            let mut skipped = Skipped::default();
            for item in items {
                match decode::object(decoder, &resource, item, kind) {
                    Ok(object) => objects.push(object),
                    Err(object) => skipped.0.push(object),
                }
            }
            Box::new((objects, skipped))
        });
        let (pages, revision) = self.pages(params, decode).await?;
        let mut items = Vec::new();
        let mut skipped = Skipped::default();
        for page in pages {
            let mut page = page.downcast::<(Vec<K>, Skipped)>().expect("the type of `decode`");
            items.append(&mut page.0);
            skipped.0.append(&mut page.1.0);
        }
        Ok((items, skipped, revision))
    }

    /// Reads all pages and the list's revision. Each page but the last is decoded in a separate task, while the next
    /// ones are read.
    async fn pages(
        self,
        mut params: ListParams,
        decode: DecodeItems,
    ) -> kube::Result<(Vec<Page>, String)> {
        let mut pages = Vec::new();
        let mut decoding = VecDeque::new();
        let mut buffer = Vec::new();
        let (last, revision) = loop {
            let text = self.page(&params, std::mem::take(&mut buffer)).await?;
            let metadata = Scanner::new(&text).enter("metadata").map(|mut json| json.decode());
            let metadata: Option<ListMeta> = metadata.transpose().map_err(SerdeError)?;
            let ListMeta { continue_, resource_version, .. } = metadata.unwrap_or_default();
            params.continue_token = continue_.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                break (text, resource_version.unwrap_or_default());
            }
            let decode = decode.clone();
            let task = async move { (decode_page(&decode, &text), text.into_bytes()) };
            decoding.push_back(AbortOnDropHandle::new(tokio::spawn(task)));
            let is_full = decoding.len() > MAX_PAGES_DECODING;
            if let Some(oldest) = decoding.pop_front_if(|_| is_full) {
                buffer = append_page(oldest, &mut pages).await?;
            }
        };
        for page in decoding {
            append_page(page, &mut pages).await?;
        }
        pages.push(decode_page(&decode, &last).map_err(SerdeError)?);
        Ok((pages, revision))
    }

    async fn watch(self, params: WatchParams, revision: String) -> kube::Result<Lines> {
        let request = if self.metadata_only {
            self.requests.watch_metadata(&params, &revision)
        } else {
            self.requests.watch(&params, &revision)
        };
        let mut request = request.map_err(kube::Error::BuildRequest)?;
        // Upstream compresses each event separately, and kube would decompress only the first.
        request.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        Ok(self.client.request_stream(request).await?.lines().boxed())
    }
}

/// The request in progress.
enum State<K> {
    Listing(BoxFuture<'static, kube::Result<List<K>>>),
    Connecting(BoxFuture<'static, kube::Result<Lines>>),
    Watching(Lines),
    /// Backing off until the next request.
    BackingOff(Instant),
}

/// Lists and watches the objects of a kind.
pub struct ListWatch<K> {
    collection: Collection,
    decoder: Decoder<K>,
    fields: Option<String>,
    labels: Option<String>,
    /// The last revision seen; `None` if a list is needed.
    revision: Option<String>,
    backoff: Backoff,
    state: State<K>,
}

impl<K: Resource + Send + 'static> ListWatch<K> {
    /// Covers all objects of `api`.
    pub fn new(api: Api<K>) -> Self
    where
        K: DeserializeOwned,
    {
        Self::decoding(api, |json| from_str(json))
    }

    /// Like [`Self::new`], with another decoder than the type's own.
    pub(crate) fn decoding(api: Api<K>, decoder: Decoder<K>) -> Self {
        let state = State::BackingOff(Instant::now());
        let requests = Request::new(api.resource_url());
        let client = api.into_client();
        let metadata_only = K::metadata_api();
        ListWatch {
            collection: Collection { client, requests, metadata_only },
            decoder,
            fields: None,
            labels: None,
            revision: None,
            backoff: Backoff::new(RECONNECT),
            state,
        }
    }

    /// Sets the field selector; an empty one matches everything.
    pub fn fields(mut self, selector: &str) -> Self {
        self.fields = Some(selector.to_owned()).filter(|s| !s.is_empty());
        self
    }

    /// Sets the label selector; an empty one matches everything.
    pub fn labels(mut self, selector: &str) -> Self {
        self.labels = Some(selector.to_owned()).filter(|s| !s.is_empty());
        self
    }

    /// Returns the next event. Cancellation safe: a request in flight continues with the next call.
    pub async fn next(&mut self) -> Event<K> {
        loop {
            let event = match &mut self.state {
                State::BackingOff(until) => {
                    tokio::time::sleep_until(*until).await;
                    self.start_request();
                    None
                }
                State::Listing(list) => {
                    let list = list.await;
                    Some(self.listed(list))
                }
                State::Connecting(events) => {
                    let events = events.await;
                    self.connected(events)
                }
                State::Watching(lines) => match lines.next().await {
                    Some(Ok(line)) => self.watched(&line),
                    // The connection closed. The next watch resumes from the last revision.
                    Some(Err(_)) | None => {
                        self.back_off();
                        None
                    }
                },
            };
            if let Some(event) = event {
                return event;
            }
        }
    }

    /// Resumes the watch from the last revision, or lists.
    fn start_request(&mut self) {
        let collection = self.collection.clone();
        let field_selector = self.fields.clone();
        let label_selector = self.labels.clone();
        self.state = match self.revision.clone() {
            Some(revision) => {
                let params =
                    WatchParams { field_selector, label_selector, ..WatchParams::default() };
                State::Connecting(collection.watch(params, revision).boxed())
            }
            None => {
                let params = ListParams { field_selector, label_selector, ..ListParams::default() };
                State::Listing(collection.list(params.limit(PAGE_SIZE), self.decoder).boxed())
            }
        };
    }

    fn listed(&mut self, list: kube::Result<List<K>>) -> Event<K> {
        match list {
            Ok((items, skipped, revision)) => {
                self.backoff.reset();
                self.revision = Some(revision.clone());
                self.start_request();
                Event::Listed { items, skipped, revision }
            }
            Err(error) => self.fail(error),
        }
    }

    fn connected(&mut self, events: kube::Result<Lines>) -> Option<Event<K>> {
        match events {
            Ok(events) => self.state = State::Watching(events),
            // The revision has been compacted.
            Err(kube::Error::Api(status)) if status.code == 410 => self.relist(),
            Err(error) => {
                if matches!(error, kube::Error::Api(_)) {
                    self.revision = None;
                }
                return Some(self.fail(error));
            }
        }
        None
    }

    fn watched(&mut self, line: &str) -> Option<Event<K>> {
        let (kind, object) = match split_event(line) {
            Ok(event) => event,
            // The connection ended within the line, or the line is empty.
            Err(_) if from_str::<IgnoredAny>(line).is_err_and(|error| error.is_eof()) => {
                return None;
            }
            Err(error) => {
                self.revision = None;
                return Some(self.fail(SerdeError(error)));
            }
        };
        let decode = || decode::object(self.decoder, self.collection.resource(), object, None);
        let event = match &*kind {
            "ADDED" | "MODIFIED" => Some(decode().map_or_else(Event::Undecodable, Event::Applied)),
            "DELETED" => {
                decode().map_or_else(|object| object.stub(self.decoder), Some).map(Event::Deleted)
            }
            _ => None,
        };
        let revision = match &event {
            Some(Event::Applied(object) | Event::Deleted(object)) => object.resource_version(),
            Some(Event::Undecodable(object)) => Some(object.resource_version.clone()),
            _ if kind == "BOOKMARK" => {
                let bookmark = from_str::<Bookmark>(object).ok();
                bookmark.map(|bookmark| bookmark.metadata.resource_version)
            }
            // An ERROR event, or a deletion that only a new list can report.
            _ => {
                self.relist();
                return None;
            }
        };
        self.backoff.reset();
        self.revision = revision.filter(|revision| !revision.is_empty()).or(self.revision.take());
        event
    }

    fn relist(&mut self) {
        self.revision = None;
        self.back_off();
    }

    fn fail(&mut self, error: kube::Error) -> Event<K> {
        self.back_off();
        Event::Failed(error)
    }

    /// Delays the next request, longer after each consecutive failure.
    fn back_off(&mut self) {
        let delay = self.backoff.next_delay(rand::random());
        self.state = State::BackingOff(Instant::now() + delay);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::client::Body;
    use parking_lot::Mutex;
    use serde_json::{Value, json};
    use std::assert_matches;
    use std::sync::Arc;

    type MockResponse = http::Response<Vec<u8>>;

    /// A mock API that responds with `respond`, and the queries that it received.
    fn api(
        respond: impl Fn(&str) -> MockResponse + Send + Sync + 'static,
    ) -> (ListWatch<ConfigMap>, Arc<Mutex<Vec<String>>>) {
        let handler = Arc::new(respond);
        let queries = Arc::<Mutex<Vec<String>>>::default();
        let received = queries.clone();
        let send = move |request: http::Request<Body>| {
            let query = request.uri().query().unwrap_or_default().to_owned();
            let response = handler(&query);
            received.lock().push(query);
            async move { Ok::<_, !>(response.map(Body::from)) }
        };
        let client = kube::Client::new(tower::service_fn(send), "default");
        (ListWatch::new(Api::all(client)), queries)
    }

    fn list(revision: &str, names: &[&str], token: &str) -> MockResponse {
        let items: Vec<Value> =
            names.iter().map(|name| json!({"metadata": {"name": name}})).collect();
        let metadata = json!({"resourceVersion": revision, "continue": token});
        let list = json!({"metadata": metadata, "items": items});
        http::Response::new(list.to_string().into_bytes())
    }

    fn event(kind: &str, object: &Value) -> Vec<u8> {
        format!("{}\n", json!({"type": kind, "object": object})).into_bytes()
    }

    #[tokio::test]
    async fn relists_after_410_response_or_error_event() {
        let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {},
            "status": "Failure", "message": "too old", "reason": "Expired", "code": 410});
        let builder = http::Response::builder().status(410);
        let gone = builder.body(status.to_string().into_bytes()).unwrap();
        for expired in [gone, http::Response::new(event("ERROR", &status))] {
            let lists = Mutex::new(0);
            let (mut watch, _) = api(move |query| {
                if query.contains("watch=true") {
                    expired.clone()
                } else {
                    *lists.lock() += 1;
                    list(&lists.lock().to_string(), &[], "")
                }
            });
            for wanted in ["1", "2", "3"] {
                let Event::Listed { revision, .. } = watch.next().await else { panic!("a list") };
                assert_eq!(revision, wanted);
            }
        }
    }

    #[tokio::test]
    async fn list_is_paginated_and_watch_resumes_from_last_revision() {
        let changed = json!({"apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": "c", "resourceVersion": "8"}});
        let (mut watch, queries) = api(move |query| {
            if query.contains("watch=true") {
                http::Response::new(event("MODIFIED", &changed))
            } else if query.contains("continue=more") {
                list("7", &["c"], "")
            } else {
                list("7", &["a", "b"], "more")
            }
        });
        let Event::Listed { items, revision, .. } = watch.next().await else { panic!("a list") };
        assert_eq!((items.len(), revision.as_str()), (3, "7"));
        for _ in 0..2 {
            assert_matches!(watch.next().await, Event::Applied(_));
        }
        let queries = queries.lock();
        assert_eq!(queries.len(), 4, "{queries:?}");
        assert!(queries[2].contains("resourceVersion=7"), "{queries:?}");
        assert!(queries[3].contains("resourceVersion=8"), "{queries:?}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn pages_that_are_decoded_concurrently_keep_their_order() {
        const PAGES: usize = 3 * MAX_PAGES_DECODING;
        let (mut watch, _) = api(|query| {
            let token = query.split('&').find_map(|pair| pair.strip_prefix("continue="));
            let page: usize = token.map_or(0, |token| token.parse().unwrap());
            let next = if page + 1 < PAGES { (page + 1).to_string() } else { String::new() };
            list("7", &[&page.to_string()], &next)
        });
        let Event::Listed { items, .. } = watch.next().await else { panic!("a list") };
        let names: Vec<String> = items.iter().map(ResourceExt::name_any).collect();
        assert_eq!(names, Vec::from_iter((0..PAGES).map(|page| page.to_string())));
    }

    #[tokio::test]
    async fn list_with_a_truncated_page_fails() {
        for truncated in ["", "continue=more"] {
            let (mut watch, _) = api(move |query| {
                let is_last = query.contains("continue=more");
                let mut page = list("7", &["a"], if is_last { "" } else { "more" });
                page.body_mut().pop_if(|_| is_last != truncated.is_empty());
                page
            });
            assert!(matches!(watch.next().await, Event::Failed(SerdeError(_))), "{truncated}");
        }
    }

    #[tokio::test]
    async fn undecodable_objects_are_reported_and_the_watch_continues() {
        let good =
            |revision: &str| json!({"metadata": {"name": "good", "resourceVersion": revision}});
        let bad = |revision: &str| {
            json!({"metadata": {"name": "bad", "namespace": "ns", "uid": "u", "resourceVersion": revision},
                "data": 1})
        };
        let (mut watch, queries) = api(move |query| {
            http::Response::new(if query.contains("resourceVersion=7") {
                [event("MODIFIED", &good("8")), event("MODIFIED", &bad("9"))].concat()
            } else if query.contains("watch=true") {
                event("DELETED", &bad("10"))
            } else {
                let metadata = json!({"resourceVersion": "7"});
                json!({"metadata": metadata, "items": [bad("5"), good("6")]}).to_string().into()
            })
        });
        let Event::Listed { items, skipped, .. } = watch.next().await else { panic!("a list") };
        assert_eq!((items.len(), skipped.0.len()), (1, 1));
        assert!(skipped.contains("ns", "bad") && skipped.contains_uid("u"));
        assert_matches!(watch.next().await, Event::Applied(map) if map.name_any() == "good");
        let changed = watch.next().await;
        assert_matches!(&changed, Event::Undecodable(object) if object.name == "bad");
        assert!(changed.applied().is_err(), "the object is not absent");
        let Event::Deleted(deleted) = watch.next().await else { panic!("a deletion") };
        assert_eq!((deleted.namespace(), deleted.uid()), (Some("ns".into()), Some("u".into())));
        assert!(queries.lock()[2].contains("resourceVersion=9"), "{queries:?}");

        let mut registry = Default::default();
        let mut text = String::new();
        crate::Metrics::register(&mut registry);
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        assert!(
            text.contains("rkube_undecodable_objects_total{resource=\"configmaps\"} 3"),
            "{text}"
        );
    }

    #[tokio::test]
    async fn rejected_request_is_reported_and_retried() {
        let status =
            json!({"status": "Failure", "message": "no", "reason": "Forbidden", "code": 403});
        let (mut watch, _) = api(move |_| {
            let forbidden = http::Response::builder().status(403);
            forbidden.body(status.to_string().into_bytes()).unwrap()
        });
        for _ in 0..3 {
            let Event::Failed(kube::Error::Api(status)) = watch.next().await else { panic!("no") };
            assert_eq!(status.code, 403);
        }
    }
}
