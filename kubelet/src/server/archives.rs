//! The routes of [`rkube_api::extensions::file_sync`] that stream an archive.

use super::handler::{Body, Query, Shared, json, text};
use super::sessions::accept;
use super::stream::find;
use crate::host::rooted::Handle;
use crate::pod::spec::containers::find_any;
use crate::pod::volumes::populate::privileges;
use crate::pod::worker::PodEvent;
use crate::storage::archive;
use crate::storage::file_sync::volume;
use crate::streams::blocking;
use anyhow::Result;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use jiff::Timestamp;
use kube::ResourceExt;
use nix::time::{ClockId, clock_gettime};
use rkube_api::extensions::file_sync::{ContainerCopy, has_plain_files};
use rkube_streaming::session::{Client, Output};
use std::io::Write;
use std::path::Path;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// The error is a response too.
type Handled = Result<Response<Body>, Response<Body>>;

fn rejected(message: impl Into<String>) -> Response<Body> {
    text(StatusCode::BAD_REQUEST, message.into() + "\n")
}

pub async fn container(
    shared: &Shared,
    [namespace, pod, container]: [&str; 3],
    request: Request<Incoming>,
) -> Handled {
    let copy = serde_json::from_str(Query::of(&request).get("copy").unwrap_or_default());
    let copy: ContainerCopy = copy.map_err(|error| rejected(format!("invalid copy: {error}")))?;
    let pod = find(shared, namespace, pod)?;
    if !pod.spec.as_ref().is_some_and(has_plain_files) {
        return Err(rejected("pods with a runtimeClassName or a user namespace are not supported"));
    }
    let (spec, _) = find_any(&pod, container).ok_or_else(|| rejected("no such container"))?;
    let spec = spec.into_owned();
    let (reply, job) = oneshot::channel();
    // If this fails, the reply does too.
    let _ = shared.workers.send((pod.uid().unwrap_or_default(), PodEvent::Visit(reply))).await;
    let job = job.await.map_err(|_| rejected("the pod is gone, or its node is shutting down"))?;

    accept(request, async move |Client { inputs, outputs }| {
        let from = blocking::stdin(inputs, job.terminating.clone());
        let mut to = blocking::stdout(outputs.clone(), job.terminating.clone());
        let privileges = privileges(&spec);
        let work = move |root: &Handle| match &copy {
            ContainerCopy::Read { path, name, follow } => {
                archive::pack(root, Path::new(path), Path::new(name), *follow, &mut to)?;
                to.flush()
            }
            ContainerCopy::Write { path } => archive::place(root, path, privileges, from),
            ContainerCopy::Extract { path } => archive::extract(root, path, privileges, from),
        };
        finish(outputs, job.visit(&spec, work).await).await;
    })
}

/// Reads the clock from which files get their times. It lags behind the precise one.
pub fn time() -> Handled {
    let now = clock_gettime(ClockId::CLOCK_REALTIME_COARSE).expect("Linux has this clock");
    Ok(json(&(Timestamp::UNIX_EPOCH + std::time::Duration::from(now))))
}

pub fn changes(shared: &Shared, name: &str, request: Request<Incoming>) -> Handled {
    let query = Query::of(&request);
    let path = query.get("path").unwrap_or_default().to_owned();
    let since = query.get("since").and_then(|since| since.parse::<Timestamp>().ok());
    let since = since.ok_or_else(|| rejected("invalid time"))?;
    let volumes = shared.context.volumes.clone();
    let name = name.to_owned();
    accept(request, async move |client: Client| {
        let to = blocking::stdout(client.outputs.clone(), CancellationToken::new());
        let packed = crate::pod::volumes::in_background(move || {
            let uploaded = volume::manifest(&volumes.uploads_dir(&name)?)?;
            let root = Handle::open(&volumes.open(&name)?)?;
            Ok(volume::pack_changes(&root, &uploaded, &path, since, to)?)
        });
        finish(client.outputs, packed.await).await;
    })
}

async fn finish(outputs: mpsc::Sender<Output>, result: Result<()>) {
    // The client may have disconnected.
    let _ = outputs.send(Output::Exit(result.map(|()| 0))).await;
}
