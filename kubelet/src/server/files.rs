//! `/files` and `/restart`: the routes of [`rkube_api::extensions::file_sync`].

use super::archives;
use super::handler::{Body, Query, Shared, json, text};
use super::stream::{find, running};
use crate::host::rooted::Handle;
use crate::node::machine::boot_id;
use crate::pod::execution::layer;
use crate::pod::worker::PodEvent;
use crate::storage::file_sync::container::Files;
use crate::storage::file_sync::{receive, volume};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use kube::ResourceExt;
use rkube_api::extensions::file_sync::{Batch, Identity, MAX_BATCH_BYTES};
use serde::Serialize;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;

/// The error is a response too.
type Handled = Result<Response<Body>, Response<Body>>;

pub async fn serve(shared: &Shared, path: &[&str], request: Request<Incoming>) -> Handled {
    match (request.method().clone(), path) {
        (Method::GET, ["identity"]) => {
            let path = Query::of(&request).get("path").unwrap_or_default().to_owned();
            respond(move || {
                let found = fs::metadata(path)?;
                Ok(Identity { boot_id: boot_id()?, device: found.dev(), inode: found.ino() })
            })
            .await
        }
        (Method::GET, ["volumes", name]) => upload(shared, name, None).await,
        (Method::POST, ["volumes", name]) => upload(shared, name, Some(read(request).await?)).await,
        (Method::POST, ["containers", namespace, pod, container]) => {
            sync(shared, namespace, pod, container, read(request).await?).await
        }
        (Method::POST, ["containers", namespace, pod, container, "archive"]) => {
            archives::container(shared, [namespace, pod, container], request).await
        }
        (Method::GET, ["volumes", _, "time"]) => archives::time(),
        (Method::POST, ["volumes", name, "changes"]) => archives::changes(shared, name, request),
        _ => Err(text(StatusCode::NOT_FOUND, "404 page not found\n")),
    }
}

/// Applies a batch to a volume, or responds with the manifest if there is none.
async fn upload(shared: &Shared, name: &str, body: Option<Bytes>) -> Handled {
    let volumes = shared.context.volumes.clone();
    let name = name.to_owned();
    let state_dir = volumes.uploads_dir(&name);
    let state_dir = state_dir.map_err(|error| text(StatusCode::BAD_REQUEST, error.to_string()))?;
    let guard = shared.context.writing.acquire(&name).await;
    let Some(body) = body else {
        return respond(move || volume::manifest(&state_dir).inspect(|_| drop(guard))).await;
    };
    respond(move || {
        let _guard = guard;
        let (batch, bytes) = decode(&body)?;
        let root = Handle::open(
            &volumes.open(&name).map_err(|error| io::Error::other(format!("{error:#}")))?,
        )?;
        fs::create_dir_all(&state_dir)?;
        receive(&state_dir, &batch, bytes, |changes| volume::apply(&root, &state_dir, changes))
    })
    .await
}

async fn sync(
    shared: &Shared,
    namespace: &str,
    pod: &str,
    container: &str,
    body: Bytes,
) -> Handled {
    let (uid, id) = keep_layer(shared, namespace, pod, container).await?;
    let pid = shared.context.runtime.container_pid(&id).await.map_err(|error| {
        let status =
            if error.is_not_found() { StatusCode::NOT_FOUND } else { StatusCode::BAD_GATEWAY };
        text(status, error.to_string())
    })?;
    let state_dir = shared.context.config.pod_dir(&uid).join("containers").join(container);
    let guard = shared.context.writing.acquire(&id).await;
    respond(move || {
        let _guard = guard;
        let (batch, bytes) = decode(&body)?;
        let files = Files::of_process(pid, &id)?;
        receive(&state_dir, &batch, bytes, |changes| files.apply(changes))
    })
    .await
}

/// Restarts a running container in its pod, whatever the restart policy.
pub async fn restart(shared: &Shared, namespace: &str, pod: &str, container: &str) -> Handled {
    let (uid, id) = keep_layer(shared, namespace, pod, container).await?;
    match shared.workers.send((uid, PodEvent::Restart(id))).await {
        Ok(()) => Ok(text(StatusCode::ACCEPTED, "")),
        Err(_) => Err(text(StatusCode::SERVICE_UNAVAILABLE, "the agent is shutting down\n")),
    }
}

/// Marks the writable layer of a running container as one to keep. Returns the pod's UID and the container's ID.
async fn keep_layer(
    shared: &Shared,
    namespace: &str,
    pod: &str,
    container: &str,
) -> Result<(String, String), Response<Body>> {
    let found = find(shared, namespace, pod)?;
    // The process of a sandboxed runtime does not have the container's files as its root.
    if found.spec.as_ref().is_some_and(|spec| spec.runtime_class_name.is_some()) {
        let message = "pods with a runtimeClassName are not supported\n";
        return Err(text(StatusCode::BAD_REQUEST, message));
    }
    let uid = found.uid().unwrap_or_default();
    let id = running(shared, namespace, pod, container).await?.id;
    let kept = layer::keep(&shared.context, &uid, container, &id).await;
    kept.map(|()| (uid, id))
        .map_err(|why| text(StatusCode::INTERNAL_SERVER_ERROR, format!("{why:#}")))
}

async fn read(request: Request<Incoming>) -> Result<Bytes, Response<Body>> {
    match Limited::new(request.into_body(), MAX_BATCH_BYTES).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) => {
            let limit = MAX_BATCH_BYTES >> 20;
            let message = format!("failed to read a batch of at most {limit} MiB: {error}\n");
            Err(text(StatusCode::BAD_REQUEST, message))
        }
    }
}

fn decode(body: &[u8]) -> io::Result<(Batch, &[u8])> {
    Batch::decode(body).map_err(|why| io::Error::new(io::ErrorKind::InvalidInput, why))
}

/// Runs disk I/O on a blocking thread, and responds with its result.
async fn respond<T: Serialize>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Handled {
    let done = tokio::task::spawn_blocking(move || work().map(|value| json(&value))).await;
    done.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
        let status = match error.kind() {
            io::ErrorKind::NotFound => StatusCode::NOT_FOUND,
            io::ErrorKind::InvalidInput => StatusCode::BAD_REQUEST,
            io::ErrorKind::StorageFull => StatusCode::INSUFFICIENT_STORAGE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        text(status, format!("{error}\n"))
    })
}
