//! The responses of one run, and the requests that fetch them.

use crate::kinds::Kind;
use crate::object::{name, namespace, text};
use crate::source::{ReadError, Source};
use futures::StreamExt;
use rkube_api::selector::{LabelSelector, Operator};
use serde_json::Value;
use std::collections::{HashMap, HashSet};
use std::sync::OnceLock;

const MAX_CONCURRENT_REQUESTS: usize = 16;
const JSON: &str = "application/json";
const METADATA_LIST: &str =
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

/// The index terms of an event. Neither is a valid label key.
pub const EVENT_SUBJECT: &str = ".involvedObject.name";
pub const EVENT_REASON: &str = ".reason";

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

    async fn send(&self, source: &impl Source) -> Result<Response, ReadError> {
        let accept = match self.format {
            Format::Json | Format::List => JSON,
            Format::Metadata => METADATA_LIST,
            Format::Text => "*/*",
        };
        let body = source.get(&self.path, accept).await?;
        if self.format == Format::Text {
            return Ok(Response::Text(String::from_utf8_lossy(&body).into_owned()));
        }
        let invalid = |cause: String| ReadError::Failed(format!("invalid response: {cause}"));
        let mut value: Value = serde_json::from_slice(&body).map_err(|e| invalid(e.to_string()))?;
        if self.format == Format::Json {
            return Ok(Response::Json(self.complete(value)));
        }
        let items = match value.get_mut("items").map(Value::take) {
            Some(Value::Array(items)) => items,
            Some(Value::Null) => Vec::new(),
            _ => return Err(invalid("not a list".into())),
        };
        Ok(Response::List(Collection::new(items.into_iter().map(|i| self.complete(i)).collect())))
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

/// The items of a list, sorted by namespace and name.
pub struct Collection {
    items: Vec<Value>,
    /// The positions of the items by `key=value` of each label or event term.
    index: OnceLock<HashMap<String, Vec<usize>>>,
}

impl Collection {
    fn new(mut items: Vec<Value>) -> Self {
        items.sort_by(|a, b| (namespace(a), name(a)).cmp(&(namespace(b), name(b))));
        Collection { items, index: OnceLock::new() }
    }

    /// The items of a namespace, or all items if it is empty or the kind is cluster-scoped.
    pub fn within(&self, wanted: &str) -> &[Value] {
        if wanted.is_empty() || self.items.first().is_some_and(|item| namespace(item).is_empty()) {
            return &self.items;
        }
        let start = self.items.partition_point(|item| namespace(item) < wanted);
        &self.items[start..self.items.partition_point(|item| namespace(item) <= wanted)]
    }

    fn find(&self, within: &str, wanted: &str) -> Option<&Value> {
        let items = self.within(within);
        items.get(items.binary_search_by(|item| name(item).cmp(wanted)).ok()?)
    }

    pub fn with_term(
        &self,
        key: &str,
        value: &str,
    ) -> impl ExactSizeIterator<Item = &Value> + use<'_> {
        let index = self.index.get_or_init(|| {
            let mut index = HashMap::<String, Vec<usize>>::new();
            for (position, item) in self.items.iter().enumerate() {
                let labels = item["metadata"]["labels"].as_object().into_iter().flatten();
                let event = [
                    (EVENT_SUBJECT, &item["involvedObject"]["name"]),
                    (EVENT_REASON, &item["reason"]),
                ];
                let terms = labels.map(|(key, value)| (key.as_str(), value)).chain(event);
                for (key, value) in terms.filter(|(_, value)| value.is_string()) {
                    index.entry(format!("{key}={}", text(value))).or_default().push(position);
                }
            }
            index
        });
        let positions = index.get(&format!("{key}={value}")).map_or(&[][..], Vec::as_slice);
        positions.iter().map(|position| &self.items[*position])
    }

    pub fn select(&self, within: &str, selector: &LabelSelector) -> Vec<&Value> {
        let exact = selector.requirements().iter().filter(|r| r.operator == Operator::Equals);
        let terms = exact.filter_map(|r| Some(self.with_term(&r.key, r.values.first()?)));
        let mut found: Vec<&Value> = match terms.min_by_key(ExactSizeIterator::len) {
            Some(candidates) => candidates.collect(),
            None => self.within(within).iter().collect(),
        };
        found.retain(|item| {
            (within.is_empty() || [within, ""].contains(&namespace(item)))
                && selector.matches(&item["metadata"]["labels"])
        });
        found
    }
}

#[derive(Default)]
pub struct Cache {
    responses: HashMap<Request, Result<Response, ReadError>>,
    /// The successful lists of whole objects.
    lists: HashMap<Kind, Vec<Request>>,
    /// The lists that were loaded in advance, by kind and namespace.
    preloaded: HashMap<Kind, (String, Request)>,
}

impl Cache {
    /// Sends the requests that have no response yet, concurrently.
    pub async fn fetch(&mut self, source: &impl Source, requests: Vec<Request>) {
        let new: HashSet<Request> =
            requests.into_iter().filter(|request| !self.responses.contains_key(request)).collect();
        let exchanges = futures::stream::iter(new).map(|request| async move {
            let response = request.send(source).await;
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

    pub fn is_survey(&self) -> bool {
        !self.preloaded.is_empty()
    }

    pub fn response(&self, request: &Request) -> Option<&Result<Response, ReadError>> {
        self.responses.get(request)
    }

    /// A preloaded list that has all objects of a kind in a namespace.
    pub fn collection(&self, kind: Kind, namespace: &str) -> Option<&Collection> {
        let (scope, request) = self.preloaded.get(&kind)?;
        self.list(request).filter(|_| scope.is_empty() || scope == namespace)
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
