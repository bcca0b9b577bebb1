//! An untyped JSON client, so that a test sends exactly what it specifies and no field is lost in a typed struct.

use crate::rest::{self, TIMEOUT};
use crate::world::TestContext;
use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::stream::BoxStream;
use futures::{AsyncBufReadExt, StreamExt};
use http::{Method, Request, header};
use kube::Client;
use serde_json::{Value, json};

/// The patch type.
#[derive(Clone, Copy)]
pub enum Patch {
    Merge,
    Strategic,
}

/// Sends requests as the administrator.
#[derive(Clone)]
pub struct Rest(pub Client);

impl Rest {
    /// Sends a request and decodes the response. An error status becomes a [`kube::Error::Api`].
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        media_type: &str,
        body: &Value,
    ) -> Result<Value> {
        let what = format!("{method} {path}");
        let bytes = if body.is_null() { Vec::new() } else { serde_json::to_vec(body)? };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::CONTENT_TYPE, media_type)
            .header(header::ACCEPT, "application/json")
            .body(bytes)?;
        self.0.request(request).await.context(what)
    }

    /// Returns the response body as text, whatever its content type.
    pub async fn text(&self, path: &str) -> Result<String> {
        let request = Request::get(path).body(Vec::new())?;
        self.0.request_text(request).await.with_context(|| format!("GET {path}"))
    }

    pub async fn get(&self, path: &str) -> Result<Value> {
        self.send(Method::GET, path, "application/json", &Value::Null).await
    }

    pub async fn create(&self, path: &str, object: &Value) -> Result<Value> {
        self.send(Method::POST, path, "application/json", object).await
    }

    pub async fn replace(&self, path: &str, object: &Value) -> Result<Value> {
        self.send(Method::PUT, path, "application/json", object).await
    }

    pub async fn patch(&self, path: &str, how: Patch, patch: &Value) -> Result<Value> {
        let media_type = match how {
            Patch::Merge => "application/merge-patch+json",
            Patch::Strategic => "application/strategic-merge-patch+json",
        };
        self.send(Method::PATCH, path, media_type, patch).await
    }

    /// Deletes the object or collection at `path` with these `DeleteOptions` (null for none).
    pub async fn delete(&self, path: &str, options: &Value) -> Result<Value> {
        self.send(Method::DELETE, path, "application/json", options).await
    }

    /// The items of the list at the path.
    pub async fn items(&self, path: &str) -> Result<Vec<Value>> {
        let mut list = self.get(path).await?;
        match list["items"].take() {
            Value::Array(items) => Ok(items),
            _ => bail!("no list at {path}: {list}"),
        }
    }

    /// Watches the collection at the path, which may have query parameters.
    pub async fn watch(&self, path: &str) -> Result<Watch> {
        let mark = if path.contains('?') { '&' } else { '?' };
        let request = Request::get(format!("{path}{mark}watch=1")).body(Vec::new())?;
        let lines = self.0.request_stream(request).await?.lines();
        Ok(Watch(lines.map(|line| Ok(serde_json::from_str(&line?)?)).boxed()))
    }

    /// Reads, changes and replaces an object, retrying on conflict.
    pub async fn update(&self, path: &str, change: impl Fn(&mut Value)) -> Result<Value> {
        loop {
            let mut object = self.get(path.trim_end_matches("/status")).await?;
            change(&mut object);
            let response = self.replace(path, &object).await;
            if !matches!(&response, Err(error) if code(error) == 409) {
                return response;
            }
        }
    }

    /// Waits until the object at the path exists and satisfies `wanted`.
    pub async fn wait(&self, path: &str, wanted: impl Fn(&Value) -> bool) -> Result<Value> {
        let mut last = Value::Null;
        let found = until(async || {
            last = match self.get(path).await {
                Err(error) if code(&error) == 404 => return Ok(false),
                found => found?,
            };
            Ok(wanted(&last))
        });
        let found = found.await;
        found.with_context(|| format!("{path} is {last}"))?;
        Ok(last)
    }

    /// Waits until the object at `path` no longer exists.
    pub async fn gone(&self, path: &str) -> Result<()> {
        let gone = until(async || match self.get(path).await {
            Ok(_) => Ok(false),
            Err(error) if code(&error) == 404 => Ok(true),
            Err(error) => Err(error),
        });
        gone.await.with_context(|| format!("{path} is still there"))
    }
}

/// Waits until the condition holds.
pub async fn until(mut condition: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    rest::until("the condition", async || Ok(condition().await?.then_some(()))).await
}

/// The HTTP status code of an API error, or 0 for any other error.
pub fn code(error: &anyhow::Error) -> u16 {
    match error.downcast_ref::<kube::Error>() {
        Some(kube::Error::Api(status)) => status.code,
        _ => 0,
    }
}

/// Checks that the request was rejected with this status code, and returns the message.
pub fn rejected<T>(result: Result<T>, status: u16) -> Result<String> {
    let error =
        result.err().with_context(|| format!("the request succeeded, expected status {status}"))?;
    match error.downcast_ref::<kube::Error>() {
        Some(kube::Error::Api(rejection)) if rejection.code == status => {
            Ok(rejection.message.clone())
        }
        _ => Err(error.context(format!("expected status {status}"))),
    }
}

/// A stream of watch events.
pub struct Watch(BoxStream<'static, Result<Value>>);

impl Watch {
    /// The next event's type and object; bookmarks are skipped.
    pub async fn next(&mut self) -> Result<(String, Value)> {
        loop {
            let next = tokio::time::timeout(TIMEOUT, self.0.next()).await.context("no event")?;
            let mut event = next.context("the watch has ended")??;
            let kind = event["type"].as_str().context("an event has a type")?.to_owned();
            if kind == "ERROR" {
                bail!("the watch failed: {event}");
            }
            if kind != "BOOKMARK" {
                return Ok((kind, event["object"].take()));
            }
        }
    }

    /// The next event's object, if the event is of this type.
    pub async fn expect(&mut self, wanted: &str) -> Result<Value> {
        let (kind, object) = self.next().await?;
        ensure!(kind == wanted, "got {kind}, expected {wanted}: {object}");
        Ok(object)
    }

    /// Reads events until one satisfies `wanted`.
    pub async fn until(&mut self, mut wanted: impl FnMut(&str, &Value) -> bool) -> Result<Value> {
        loop {
            let (kind, object) = self.next().await?;
            if wanted(&kind, &object) {
                return Ok(object);
            }
        }
    }
}

/// The URL path of a collection in `version` (`v1`, `apps/v1`), namespaced or cluster-wide.
pub fn collection(version: &str, namespace: &str, plural: &str) -> String {
    let root = if version.contains('/') { "/apis" } else { "/api" };
    match namespace {
        "" => format!("{root}/{version}/{plural}"),
        _ => format!("{root}/{version}/namespaces/{namespace}/{plural}"),
    }
}

/// Returns the field at a JSON pointer, or an error if it is missing.
pub fn at<'a>(object: &'a Value, pointer: &str) -> Result<&'a Value> {
    object.pointer(pointer).ok_or_else(|| anyhow!("nothing at {pointer} in {object}"))
}

/// Returns the string at a JSON pointer.
pub fn text<'a>(object: &'a Value, pointer: &str) -> Result<&'a str> {
    at(object, pointer)?.as_str().with_context(|| format!("no text at {pointer} in {object}"))
}

pub fn name(object: &Value) -> Result<&str> {
    text(object, "/metadata/name")
}

/// A pod whose container sleeps until it is terminated.
pub fn pod(name: &str) -> Value {
    let sleep = "trap exit TERM; while :; do sleep 1000 & wait; done";
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {
            "terminationGracePeriodSeconds": 1,
            "containers": [{
                "name": "main", "image": crate::steps::IMAGE, "command": ["/bin/sh", "-c", sleep],
            }],
        },
    })
}

impl TestContext<'_> {
    pub fn rest(&self) -> Rest {
        Rest(self.client.clone())
    }

    /// The path of a collection in the test's namespace.
    pub fn path(&self, version: &str, plural: &str) -> String {
        collection(version, self.namespace(), plural)
    }
}
