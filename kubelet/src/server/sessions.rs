//! The requests whose streams the agent [serves itself](crate::streams): exec, and attach for attached runs.

use super::handler::{Body, Query, Shared, full, text};
use super::stream::{self, find, running, runtime_error, streams};
use crate::pod::spec::containers::find_any;
use crate::pod::spec::labels::{CONTAINER_NAME, POD_UID};
use crate::poll_delays::PollDelays;
use crate::streams::exec::Command;
use http::header::CONNECTION;
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use kube::ResourceExt;
use rkube_api::accounts::User;
use rkube_api::extensions::attached_run::RUN_PARAMETER;
use rkube_cri::ContainerState;
use rkube_streaming::session::{Client, Handshake};
use std::time::{Duration, Instant};

/// How long the agent may take to receive a pod that the API server has bound to it.
const POD_TIMEOUT: Duration = Duration::from_secs(20);

/// The error is a response too.
type Handled = Result<Response<Body>, Response<Body>>;

/// The subresource `exec`.
pub async fn exec(
    shared: &Shared,
    [namespace, pod, container]: [&str; 3],
    request: Request<Incoming>,
) -> Handled {
    let container = running(shared, namespace, pod, container).await?;
    exec_as(shared, container.id, None, request)
}

/// Accepts a request for a process in a running container. Without `user`, it has the container's.
pub fn exec_as(
    shared: &Shared,
    container_id: String,
    user: Option<User>,
    request: Request<Incoming>,
) -> Handled {
    let query = Query::of(&request);
    let words = query.all("command");
    if words.is_empty() {
        return Err(text(StatusCode::BAD_REQUEST, "you must specify at least 1 of command\n"));
    }
    let context = shared.context.clone();
    let command = Command { context, container_id, words, user, options: streams(&query) };
    accept(request, |client| command.run(client))
}

/// The subresource `attach`.
pub async fn attach(
    shared: &Shared,
    [namespace, pod, container]: [&str; 3],
    request: Request<Incoming>,
) -> Handled {
    let query = Query::of(&request);
    let context = shared.context.clone();
    if let Some(attempt) = query.get(RUN_PARAMETER) {
        let attempt =
            attempt.parse().map_err(|_| text(StatusCode::BAD_REQUEST, "invalid run\n"))?;
        let uid = check_run_is_ahead(shared, [namespace, pod, container], attempt).await?;
        let key = (uid, container.to_owned());
        return accept(request, async move |client| {
            context.attached_runs.register(key, attempt, client)
        });
    }
    let id = running(shared, namespace, pod, container).await?.id;
    if !context.attached_runs.is_relayed(&id) {
        return stream::attach(shared, id, request).await;
    }
    let has_input = streams(&query).stdin;
    accept(request, async move |client| context.attached_runs.observe(&id, client, has_input))
}

/// Returns the pod's UID, unless a run of the container has already started.
async fn check_run_is_ahead(
    shared: &Shared,
    [namespace, name, container]: [&str; 3],
    attempt: u32,
) -> Result<String, Response<Body>> {
    let start = Instant::now();
    let mut delays = PollDelays::default();
    // The agent may still have a deleted pod of that name.
    let is_known =
        || find(shared, namespace, name).is_ok_and(|pod| pod.metadata.deletion_timestamp.is_none());
    while !is_known() && start.elapsed() < POD_TIMEOUT {
        delays.next().await;
    }
    let pod = find(shared, namespace, name)?;
    if find_any(&pod, container).is_none() {
        return Err(text(
            StatusCode::NOT_FOUND,
            format!("container not found (\"{container}\")\n"),
        ));
    }
    let uid = pod.uid().unwrap_or_default();
    let instances = shared.context.runtime.list_containers().await.map_err(runtime_error)?;
    let has_started = instances.iter().any(|instance| {
        instance.labels.get(POD_UID) == Some(&uid)
            && instance.labels.get(CONTAINER_NAME).is_some_and(|name| name == container)
            && instance.attempt >= attempt
            && instance.state != ContainerState::Created
    });
    if has_started {
        return Err(text(StatusCode::CONFLICT, "the container has already started\n"));
    }
    Ok(uid)
}

/// Switches protocols, and passes the client to `serve` once it has opened its streams.
pub fn accept<F>(
    mut request: Request<Incoming>,
    serve: impl FnOnce(Client) -> F + Send + 'static,
) -> Handled
where
    F: Future<Output = ()> + Send,
{
    let options = streams(&Query::of(&request));
    if !(options.stdin || options.stdout || options.stderr) {
        let message = "you must specify at least 1 of stdin, stdout, stderr\n";
        return Err(text(StatusCode::BAD_REQUEST, message));
    }
    let Some(handshake) = Handshake::of(request.headers()) else {
        let message = "Upgrade request required: WebSocket, or SPDY with v4.channel.k8s.io\n";
        return Err(text(StatusCode::BAD_REQUEST, message));
    };
    let mut response = Response::new(full(""));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *response.headers_mut() = handshake.headers.clone();
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));

    let upgrade = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let Ok(connection) = upgrade.await else { return };
        match handshake.accept(TokioIo::new(connection), options).await {
            Ok((client, relay)) => _ = tokio::join!(relay, serve(client)),
            Err(error) => tracing::debug!(%error, "failed to accept the streams of a client"),
        }
    });
    Ok(response)
}
