//! The responses of one run, and the requests that fetch them.

use crate::collection::{Builder, Collection, DecodedBytes};
use crate::source::{ReadError, Source};
use futures::StreamExt;
use rkube_api::kinds::Kind;
use rkube_api::meta::ACCEPT_METADATA;
use rkube_api::object::{name, namespace, text};
use rkube_api::uri::escape;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering;

const MAX_CONCURRENT_REQUESTS: usize = 16;
const PAGE_SIZE: usize = 500;
/// The items of lists are released when their JSON exceeds this size. Decoded, they take 15 times as much.
const MAX_DECODED_BYTES: usize = 256 << 10;
const JSON: &str = "application/json";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Format {
    Json,
    List,
    /// A list of which only the metadata is needed.
    Metadata,
    Text,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    pub path: String,
    pub format: Format,
    pub kind: Option<Kind>,
    /// The operation in words: `list nodes`.
    pub what: String,
}

impl Request {
    pub fn object(kind: Kind, namespace: &str, name: &str) -> Self {
        let what = operation("get", kind, namespace);
        Request { path: kind.path(namespace, name), format: Format::Json, kind: Some(kind), what }
    }

    pub fn list(kind: Kind, namespace: &str, query: &str, format: Format) -> Self {
        let separator = if query.is_empty() { "" } else { "?" };
        let path = format!("{}{separator}{query}", kind.collection(namespace));
        Request { path, format, kind: Some(kind), what: operation("list", kind, namespace) }
    }

    pub fn other(path: &str, format: Format, what: &str) -> Self {
        Request { path: path.into(), format, kind: None, what: what.into() }
    }

    async fn send(
        &self,
        source: &impl Source,
        decoded_bytes: &DecodedBytes,
    ) -> Result<Response, ReadError> {
        match self.format {
            Format::Text => {
                let body = source.get(&self.path, "*/*").await?;
                Ok(Response::Text(String::from_utf8_lossy(&body).into_owned()))
            }
            Format::Json => {
                let body = source.get(&self.path, JSON).await?;
                Ok(Response::Json(self.complete(serde_json::from_slice(&body).map_err(invalid)?)))
            }
            Format::List => self.pages(source, JSON, decoded_bytes).await,
            Format::Metadata => self.pages(source, ACCEPT_METADATA, decoded_bytes).await,
        }
    }

    /// Fetches a list page by page, and decodes one item at a time.
    async fn pages(
        &self,
        source: &impl Source,
        accept: &str,
        decoded_bytes: &DecodedBytes,
    ) -> Result<Response, ReadError> {
        let mut items = Builder::new(decoded_bytes.clone());
        let separator = if self.path.contains('?') { '&' } else { '?' };
        let first = format!("{}{separator}limit={PAGE_SIZE}", self.path);
        let mut path = first.clone();
        loop {
            let body = source.get(&path, accept).await?;
            let page: Page = serde_json::from_slice(&body).map_err(invalid)?;
            for item in page.items.into_iter().flatten() {
                items.push(&self.complete(serde_json::from_str(item.get()).map_err(invalid)?));
            }
            let next = match text(&page.metadata["continue"]) {
                "" => return Ok(Response::List(items.finish())),
                token => format!("{first}&continue={}", escape(token)),
            };
            if next == path {
                return Err(invalid("the server repeats a page"));
            }
            path = next;
        }
    }

    /// Adds the type, which lists omit, and drops the managed fields, which no rule reads.
    fn complete(&self, mut object: Value) -> Value {
        if let (Some(kind), Some(fields)) = (self.kind, object.as_object_mut()) {
            fields.insert("apiVersion".into(), kind.api_version.into());
            fields.insert("kind".into(), kind.name.into());
            if let Some(Value::Object(metadata)) = fields.get_mut("metadata") {
                metadata.remove("managedFields");
            }
        }
        object
    }
}

#[derive(Deserialize)]
struct Page<'a> {
    #[serde(default)]
    metadata: Value,
    /// May be null, but not absent.
    #[serde(borrow, deserialize_with = "Option::deserialize")]
    items: Option<Vec<&'a RawValue>>,
}

fn invalid(cause: impl std::fmt::Display) -> ReadError {
    ReadError::Failed(format!("invalid response: {cause}"))
}

fn operation(verb: &str, kind: Kind, namespace: &str) -> String {
    match (kind.namespaced, namespace) {
        (false, _) => format!("{verb} {}", kind.plural),
        (true, "") => format!("{verb} {} in all namespaces", kind.plural),
        (true, _) => format!("{verb} {} in namespace {namespace}", kind.plural),
    }
}

pub enum Response {
    Json(Value),
    List(Collection),
    Text(String),
}

#[derive(Default)]
pub struct Cache {
    responses: HashMap<Request, Result<Response, ReadError>>,
    /// The successful lists of whole objects.
    lists: HashMap<Kind, Vec<Request>>,
    /// The lists that were loaded in advance, by kind and namespace.
    preloaded: HashMap<Kind, (String, Request)>,
    decoded_bytes: DecodedBytes,
}

impl Cache {
    /// Sends the requests that have no response yet, concurrently.
    pub async fn fetch(&mut self, source: &impl Source, requests: Vec<Request>) {
        let new: HashSet<Request> =
            requests.into_iter().filter(|request| !self.responses.contains_key(request)).collect();
        let decoded_bytes = &self.decoded_bytes;
        let exchanges = futures::stream::iter(new).map(|request| async move {
            let response = request.send(source, decoded_bytes).await;
            (request, response)
        });
        let done: Vec<_> = exchanges.buffer_unordered(MAX_CONCURRENT_REQUESTS).collect().await;
        for (request, response) in done {
            if let (Some(kind), Format::List, Ok(_)) = (request.kind, request.format, &response) {
                self.lists.entry(kind).or_default().push(request.clone());
            }
            self.responses.insert(request, response);
        }
    }

    /// Lists kinds in a namespace, or in all, so that later reads of them need no request.
    pub async fn preload(&mut self, source: &impl Source, kinds: &[Kind], namespace: &str) {
        for kind in kinds {
            let scope = if kind.namespaced { namespace } else { "" };
            let request = Request::list(*kind, scope, "", Format::List);
            self.preloaded.insert(*kind, (scope.into(), request));
        }
        let requests = self.preloaded.values().map(|(_, request)| request.clone()).collect();
        self.fetch(source, requests).await;
    }

    /// Adds an object that the caller has already fetched.
    pub fn insert(&mut self, object: &Value) {
        let version = text(&object["apiVersion"]);
        let kind = Kind::find(version, text(&object["kind"]));
        if let Some(kind) = kind.filter(|kind| kind.api_version == version) {
            let request = Request::object(kind, namespace(object), name(object));
            self.responses.insert(request, Ok(Response::Json(object.clone())));
        }
    }

    /// Releases the decoded items of all lists, if they have become too many.
    pub fn trim(&mut self) {
        if self.decoded_bytes.load(Ordering::Relaxed) <= MAX_DECODED_BYTES {
            return;
        }
        self.decoded_bytes.store(0, Ordering::Relaxed);
        for response in self.responses.values_mut() {
            if let Ok(Response::List(collection)) = response {
                collection.release();
            }
        }
    }

    pub fn is_survey(&self) -> bool {
        !self.preloaded.is_empty()
    }

    pub fn response(&self, request: &Request) -> Option<&Result<Response, ReadError>> {
        self.responses.get(request)
    }

    /// A preloaded list that has all objects of a kind in a namespace.
    pub fn collection(&self, kind: Kind, namespace: &str) -> Option<&Collection> {
        let (scope, request) = self.preloaded.get(&kind)?;
        let covers_namespace = scope.is_empty() || scope == namespace;
        if covers_namespace { self.list(request) } else { None }
    }

    /// What the lists reveal about an object: `Some(None)` if it does not exist.
    pub fn object(&self, kind: Kind, namespace: &str, name: &str) -> Option<Option<&Value>> {
        if let Some(all) = self.collection(kind, namespace) {
            return Some(all.find(namespace, name));
        }
        let mut lists = self.lists.get(&kind)?.iter().filter_map(|request| self.list(request));
        lists.find_map(|list| list.find(namespace, name)).map(Some)
    }

    fn list(&self, request: &Request) -> Option<&Collection> {
        match self.responses.get(request)? {
            Ok(Response::List(collection)) => Some(collection),
            _ => None,
        }
    }
}
