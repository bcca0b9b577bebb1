//! Sends local files to a volume or a container on a node: the client of [`rkube_api::extensions::file_sync`].
//!
//! Memory holds the list of files and one batch, whatever the size of the files.

pub mod scan;

use crate::project::Running;
use bytes::Bytes;
use http::{Method, Request};
use rkube_api::extensions::file_sync::{Batch, Change, Kind, Outcome, Part};
use rkube_api::object::{name, namespace, text};
use rkube_cli::client::{Http, escape};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result, Status};
use rkube_cli::scope::Scope;
use serde::de::DeserializeOwned;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::PathBuf;
use tokio::fs::File;
use tokio::io::AsyncReadExt;

/// Together, these limits keep a batch below [`rkube_api::extensions::file_sync::MAX_BATCH_BYTES`].
const MAX_CONTENT_BYTES: u64 = 4 << 20;
const MAX_CHANGES: usize = 1000;

/// A route of a node's agent.
#[derive(Clone, Debug)]
pub struct Route {
    scope: Scope,
    node: String,
    /// The agent's own path and query.
    route: String,
}

impl Route {
    /// A route through `nodes/proxy`.
    pub fn new(node: &str, segments: &[&str]) -> Self {
        let segments = Vec::from_iter(segments.iter().map(|segment| escape(segment)));
        Self { scope: Scope::Cluster, node: node.to_owned(), route: segments.join("/") }
    }

    /// The same route for the user's scope, where it acts on a pod or a volume of `namespace`.
    pub async fn scoped(self, ctx: &Context, namespace: &str) -> Result<Self> {
        Ok(Self { scope: Scope::in_namespace(ctx, namespace).await?, ..self })
    }

    /// A route for the processes of a container.
    pub fn processes(target: &Running, action: &[&str]) -> Self {
        let pod = &target.pod;
        let container = target.service.container.as_str();
        let segments = [&["processes", namespace(pod), name(pod), container], action].concat();
        Self::new(text(&pod["spec"]["nodeName"]), &segments)
    }

    pub fn path(&self) -> String {
        self.scope.node_path(&self.node, &self.route)
    }

    pub fn join(self, segment: &str) -> Self {
        Self { route: format!("{}/{}", self.route, escape(segment)), ..self }
    }

    pub fn with_query(self, name: &str, value: &str) -> Self {
        Self { route: self.route + &rkube_cli::client::query(&[(name, value.to_owned())]), ..self }
    }

    /// Sends a request. An error keeps the agent's own text.
    pub async fn send(&self, http: &Http, method: Method, body: Vec<u8>) -> Result<Bytes> {
        let request = Request::builder().method(method).uri(self.path()).body(body.into());
        let request = request.map_err(|e| Error::msg(format!("invalid request: {e}")))?;
        let (head, body) = http.forward(request).await?.into_parts();
        let node = &self.node;
        let body = body.collect_bytes().await;
        let body =
            body.map_err(|e| Error::msg(format!("lost the response of node {node}: {e}")))?;
        if head.status.is_success() {
            return Ok(body);
        }
        let mut status = Status::parse(head.status.as_u16(), &body);
        if !status.is_status_object {
            status.message = format!("node {node}: {}", String::from_utf8_lossy(&body).trim());
        }
        Err(Error::Status(Box::new(status)))
    }

    /// Sends a request and parses its response.
    pub async fn call<T: DeserializeOwned>(
        &self,
        http: &Http,
        method: Method,
        body: Vec<u8>,
    ) -> Result<T> {
        serde_json::from_slice(&self.send(http, method, body).await?).map_err(|e| {
            Error::msg(format!("failed to parse the response of node {}: {e}", self.node))
        })
    }
}

/// A change, with the local path of its entry.
#[derive(Clone, Debug, PartialEq)]
pub struct Transfer {
    pub change: Change,
    pub source: PathBuf,
}

/// Sends changes in order, and passes each outcome to `done`. A file that cannot be read is skipped with a warning.
pub async fn send(
    ctx: &Context,
    route: &Route,
    transfers: &[Transfer],
    mut done: impl FnMut(&Transfer, Outcome),
) -> Result<()> {
    let mut pending = Pending::new(ctx.http().await?, route);
    for transfer in transfers {
        let is_full = pending.contents.len() as u64 + transfer.change.size() > MAX_CONTENT_BYTES;
        if is_full || pending.transfers.len() == MAX_CHANGES || pending.batch.part.is_some() {
            pending.flush(&mut done).await?;
        }
        match pending.add(transfer).await? {
            Ok(()) => {}
            // The next scan finds that it is gone.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => ctx.io.warn(&format!("skipping {:?}: {error}", transfer.source)),
        }
    }
    pending.flush(&mut done).await
}

/// A batch under construction.
struct Pending<'a> {
    http: &'a Http,
    route: &'a Route,
    batch: Batch,
    contents: Vec<u8>,
    transfers: Vec<&'a Transfer>,
}

impl<'a> Pending<'a> {
    fn new(http: &'a Http, route: &'a Route) -> Self {
        Self { http, route, batch: Batch::default(), contents: Vec::new(), transfers: Vec::new() }
    }

    /// Adds a change. The inner error is about the local file.
    ///
    /// A large file must be the first of its batch. All its parts except the last are sent at once.
    async fn add(&mut self, transfer: &'a Transfer) -> Result<io::Result<()>> {
        let mut change = transfer.change.clone();
        if let Some(Kind::File { size, .. }) = change.entry.as_mut().map(|entry| &mut entry.kind) {
            let mut file = match File::open(&transfer.source).await {
                Ok(file) => file.take(*size),
                Err(error) => return Ok(Err(error)),
            };
            let mut part = Part { id: RandomState::new().hash_one(&change.path), offset: 0 };
            let mut bytes = Vec::new();
            loop {
                if let Err(error) =
                    (&mut file).take(MAX_CONTENT_BYTES).read_to_end(&mut bytes).await
                {
                    return Ok(Err(error));
                }
                if file.limit() == 0 || (bytes.len() as u64) < MAX_CONTENT_BYTES {
                    break;
                }
                let body = Batch { changes: Vec::new(), part: Some(part) }.encode(&bytes);
                self.route.send(self.http, Method::POST, body).await?;
                part.offset += MAX_CONTENT_BYTES;
                bytes.clear();
            }
            // A file that changed since the scan has a new time, and so is sent again next time.
            *size = part.offset + bytes.len() as u64;
            self.batch.part = if part.offset > 0 { Some(part) } else { None };
            self.contents.extend(bytes);
        }
        self.batch.changes.push(change);
        self.transfers.push(transfer);
        Ok(Ok(()))
    }

    async fn flush(&mut self, done: &mut impl FnMut(&Transfer, Outcome)) -> Result<()> {
        let full = std::mem::replace(self, Self::new(self.http, self.route));
        if !full.transfers.is_empty() {
            let body = full.batch.encode(&full.contents);
            let outcomes: Vec<Outcome> = self.route.call(self.http, Method::POST, body).await?;
            for (sent, outcome) in full.transfers.into_iter().zip(outcomes) {
                done(sent, outcome);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::client::Body;
    use rkube_api::extensions::file_sync::Entry;
    use rkube_cli::flags::GlobalFlags;
    use rkube_cli::io::Io;
    use std::sync::{Arc, Mutex};

    #[tokio::test]
    async fn large_file_is_sent_in_bounded_parts_and_an_unreadable_one_is_skipped() {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let seen = requests.clone();
        let agent = tower::service_fn(move |request: Request<Body>| {
            let seen = seen.clone();
            async move {
                let body = request.into_body().collect_bytes().await.unwrap();
                let (batch, bytes) = Batch::decode(&body).unwrap();
                let sizes = Vec::from_iter(batch.changes.iter().map(Change::size));
                let outcomes = vec![Outcome { record: None, conflict: false }; sizes.len()];
                let offset = batch.part.map(|part| part.offset);
                seen.lock().unwrap().push((offset, bytes.len() as u64, sizes));
                let body = Body::from(serde_json::to_vec(&outcomes).unwrap());
                Ok::<_, !>(http::Response::new(body))
            }
        });
        let (io, _, warnings) = Io::memory("");
        let http = Http::new(kube::Client::new(agent, "default"), io.clone(), "test");
        let ctx = Context::with_http(GlobalFlags::default(), io, http);

        const PART: u64 = MAX_CONTENT_BYTES;
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, size, actual| {
            let source = dir.path().join(name);
            std::fs::File::create(&source).unwrap().set_len(actual).unwrap();
            let entry = Entry { kind: Kind::File { size, modified: 0 }, mode: 0, owner: (0, 0) };
            Transfer {
                change: Change { path: name.into(), entry: Some(entry), previous: None },
                source,
            }
        };
        let transfers = [
            file("small", 1, 1),
            file("large", 2 * PART + 5, 2 * PART + 5),
            file("shrunk", 9, 2),
            Transfer { source: dir.path().into(), ..file("unreadable", 1, 1) },
            file("grown", 3, 9),
        ];
        let mut sent = Vec::new();
        let done = |transfer: &Transfer, _| sent.push(transfer.change.path.clone());
        send(&ctx, &Route::new("n", &["files"]), &transfers, done).await.unwrap();
        assert_eq!(sent, ["small", "large", "shrunk", "grown"]);
        let expected = [
            (None, 1, vec![1]),
            (Some(0), PART, vec![]),
            (Some(PART), PART, vec![]),
            (Some(2 * PART), 5, vec![2 * PART + 5]),
            (None, 5, vec![2, 3]),
        ];
        assert_eq!(*requests.lock().unwrap(), expected);
        assert!(warnings.text().starts_with("Warning: skipping"), "{}", warnings.text());
    }
}
