//! Sources that list and watch the API server's objects.

use crate::page::Page;
use crate::source::{Feed, Loaded};
use http::Method;
use rkube_api::object::{list, text};
use rkube_api::uri::escape;
use rkube_cli::client::{JSON, TABLE};
use rkube_cli::discovery::ApiResource;
use rkube_cli::error::{Error, Result, Status, found};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

/// The size of one response, which bounds the memory that a list needs.
const PAGE_ITEMS: usize = 500;
/// How many objects are decoded before other tasks may run.
const BATCH_ITEMS: usize = 25;
/// The interval for a resource that the user may read but not watch.
pub const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// What a view keeps of a collection.
#[derive(Clone, Debug)]
pub struct Objects<T> {
    /// By namespace and name.
    pub items: BTreeMap<(String, String), T>,
    /// The columns of a table.
    pub columns: Vec<Column>,
    /// Whether these are only the first rows of a table, while the rest is being read.
    pub is_partial: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Column {
    pub name: String,
    #[serde(rename = "type")]
    pub data_type: String,
    pub format: String,
    pub description: String,
    /// Above 0 for a column that only `-o wide` shows.
    pub priority: i32,
}

impl<T> Default for Objects<T> {
    fn default() -> Self {
        Objects { items: BTreeMap::new(), columns: Vec::new(), is_partial: false }
    }
}

impl<T> Objects<T> {
    pub fn iter(&self) -> impl Iterator<Item = &T> + Clone {
        self.items.values()
    }

    async fn decode<S: DeserializeOwned>(
        &mut self,
        items: &[&RawValue],
        project: &impl Fn(S) -> Option<T>,
    ) -> Result<()> {
        for batch in items.chunks(BATCH_ITEMS) {
            for item in batch {
                let identity: Identity = serde_json::from_str(item.get()).map_err(invalid)?;
                let kept = project(serde_json::from_str(item.get()).map_err(invalid)?);
                self.items.extend(kept.map(|kept| (identity.key(), kept)));
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}

impl Page {
    /// Watches a collection, and keeps what `project` returns for each object. `path` may have a query. The objects
    /// may lack `apiVersion` and `kind`. `project` must capture nothing, since it is not part of the source's key.
    pub fn watch<S: DeserializeOwned + 'static, T: Clone + PartialEq + 'static>(
        &self,
        path: &str,
        project: impl Fn(S) -> Option<T> + 'static,
    ) -> Loaded<Objects<T>> {
        self.collection(path, JSON, project)
    }

    /// Like [`Page::watch`], for a collection that cannot change, such as one in the past. It is read once.
    pub fn list<S: DeserializeOwned + 'static, T: Clone + 'static>(
        &self,
        path: &str,
        project: impl Fn(S) -> Option<T> + 'static,
    ) -> Loaded<Objects<T>> {
        let request = Request::new(path, JSON);
        self.source(path, async move |feed| request.list(feed, &project).await.map(drop))
    }

    /// Like [`Page::watch`], for the rows of a table: `{"cells": [...], "object": {"metadata": ...}}`.
    pub fn table<S: DeserializeOwned + 'static, T: Clone + PartialEq + 'static>(
        &self,
        path: &str,
        project: impl Fn(S) -> Option<T> + 'static,
    ) -> Loaded<Objects<T>> {
        self.collection(path, TABLE, project)
    }

    fn collection<S: DeserializeOwned + 'static, T: Clone + PartialEq + 'static, P>(
        &self,
        path: &str,
        accept: &'static str,
        project: P,
    ) -> Loaded<Objects<T>>
    where
        P: Fn(S) -> Option<T> + 'static,
    {
        const { assert!(size_of::<P>() == 0, "a projection must capture nothing") };
        let request = Request::new(path, accept);
        self.source(&format!("{accept} {path}"), async move |feed| {
            loop {
                let revision = request.list(feed, &project).await?;
                request.watch(feed, revision, |event| apply(feed, event, &project)).await?;
            }
        })
    }

    /// Watches one object. The value is `None` while the object does not exist. `namespace` is ignored for a
    /// cluster-scoped resource.
    pub fn object(
        &self,
        resource: &ApiResource,
        namespace: &str,
        name: &str,
    ) -> Loaded<Option<Value>> {
        let path = resource.path(Some(namespace), name);
        let request = Request::new(&named(resource, namespace, name), JSON);
        let api_version = resource.api_version();
        let kind = resource.kind.clone();
        let name = name.to_owned();
        self.source(&path.clone(), async move |feed| {
            // An aggregated server may ignore the selector.
            let is_wanted = |object: &Value| object["metadata"]["name"] == name;
            loop {
                // A list has a revision from which a watch misses nothing. That of the object may have expired.
                let found = match feed.http().get(&request.page("")).await {
                    Err(error) if error.status().is_some() => {
                        // The user may be allowed to get the object, but not to list it.
                        feed.set(found(feed.http().get(&path).await)?);
                        sleep(POLL_INTERVAL).await;
                        continue;
                    }
                    result => result?,
                };
                let mut object = list(&found["items"]).iter().find(|item| is_wanted(item)).cloned();
                if let Some(Value::Object(fields)) = &mut object {
                    fields.insert("apiVersion".into(), api_version.as_str().into());
                    fields.insert("kind".into(), kind.as_str().into());
                }
                feed.set(object);
                let on_event = |event: &Value| {
                    if is_wanted(&event["object"]) {
                        feed.set((event["type"] != "DELETED").then(|| event["object"].clone()));
                    }
                    Ok(())
                };
                request
                    .watch(feed, text(&found["metadata"]["resourceVersion"]).into(), on_event)
                    .await?;
            }
        })
    }
}

/// The path of the collection that has only one object.
pub fn named(resource: &ApiResource, namespace: &str, name: &str) -> String {
    let escaped = name.replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=");
    let selector = escape(&format!("metadata.name={escaped}"));
    format!("{}?fieldSelector={selector}", resource.collection(Some(namespace)))
}

struct Request {
    /// May have a query.
    path: String,
    accept: &'static str,
}

/// One page of a list or a table.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Chunk<'a> {
    #[serde(default)]
    metadata: ListMetadata,
    #[serde(borrow, alias = "rows")]
    items: Option<Vec<&'a RawValue>>,
    column_definitions: Option<Vec<Column>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ListMetadata {
    resource_version: String,
    r#continue: String,
}

/// The name of an object, or of a row's object.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Identity {
    metadata: Name,
    object: Option<Box<Identity>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Name {
    namespace: String,
    name: String,
}

impl Identity {
    fn key(self) -> (String, String) {
        match self.object {
            Some(object) if self.metadata.name.is_empty() => object.key(),
            _ => (self.metadata.namespace, self.metadata.name),
        }
    }
}

impl Request {
    fn new(path: &str, accept: &'static str) -> Self {
        Request { path: path.into(), accept }
    }

    /// The path of one page. `token` is empty for the first.
    fn page(&self, token: &str) -> String {
        let separator = if self.path.contains('?') { '&' } else { '?' };
        let from = if token.is_empty() { "" } else { "&continue=" };
        format!("{}{separator}limit={PAGE_ITEMS}{from}{}", self.path, escape(token))
    }

    /// Publishes the whole collection, and returns its revision. A table's first page is published ahead of the rest.
    async fn list<S: DeserializeOwned, T: Clone>(
        &self,
        feed: &Feed<Objects<T>>,
        project: &impl Fn(S) -> Option<T>,
    ) -> Result<String> {
        let fetch = async |token: &str| {
            feed.http().bytes(Method::GET, &self.page(token), self.accept, JSON, Vec::new()).await
        };
        let mut objects = Objects::default();
        let mut body = fetch("").await?;
        loop {
            let chunk: Chunk = serde_json::from_slice(&body).map_err(invalid)?;
            let ListMetadata { resource_version, r#continue: token } = chunk.metadata;
            if let Some(columns) = chunk.column_definitions.filter(|columns| !columns.is_empty()) {
                objects.columns = columns;
            }
            let items = chunk.items.unwrap_or_default();
            if token.is_empty() {
                objects.decode(&items, project).await?;
                feed.set(objects);
                return Ok(resource_version);
            }
            let decoding = async {
                objects.decode(&items, project).await?;
                if self.accept == TABLE && feed.get().is_err() {
                    feed.set(Objects { is_partial: true, ..objects.clone() });
                }
                Ok(())
            };
            // The server prepares the next page meanwhile.
            body = futures::future::try_join(fetch(&token), decoding).await?.0;
        }
    }

    /// Passes on the changes after `revision`. Returns when the caller must read the state again.
    async fn watch<T>(
        &self,
        feed: &Feed<T>,
        revision: String,
        on_event: impl Fn(&Value) -> Result<()>,
    ) -> Result<()> {
        match feed.http().changes(&self.path, self.accept, revision, |event| on_event(&event)).await
        {
            Err(error) if error.status().is_some_and(|status| matches!(status.code, 403..=405)) => {
                sleep(POLL_INTERVAL).await;
                Ok(())
            }
            result => result,
        }
    }
}

/// Applies a watch event, and publishes the collection if what the view keeps has changed.
fn apply<S: DeserializeOwned, T: Clone + PartialEq>(
    feed: &Feed<Objects<T>>,
    event: &Value,
    project: &impl Fn(S) -> Option<T>,
) -> Result<()> {
    let object = &event["object"];
    let is_table = object["kind"] == "Table" && object["apiVersion"] == "meta.k8s.io/v1";
    if is_table && !list(&object["columnDefinitions"]).is_empty() {
        let columns = Vec::<Column>::deserialize(&object["columnDefinitions"]).map_err(invalid)?;
        if feed.get().is_ok_and(|objects| objects.columns != columns) {
            // A CustomResourceDefinition has changed. As after an expired revision, all rows must be read again.
            return Err(Error::Status(Box::new(Status::parse(410, b""))));
        }
    }
    for item in if is_table { list(&object["rows"]) } else { std::slice::from_ref(object) } {
        let key = Identity::deserialize(item).map_err(invalid)?.key();
        let kept = if event["type"] == "DELETED" {
            None
        } else {
            project(S::deserialize(item).map_err(invalid)?)
        };
        if feed.get().is_ok_and(|objects| objects.items.get(&key) == kept.as_ref()) {
            continue;
        }
        feed.update(|objects| match kept {
            Some(kept) => drop(objects.items.insert(key, kept)),
            None => drop(objects.items.remove(&key)),
        });
    }
    Ok(())
}

fn invalid(error: serde_json::Error) -> Error {
    Error::msg(format!("failed to decode the server's response: {error}"))
}

#[cfg(test)]
mod tests;
