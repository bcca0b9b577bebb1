//! `/volumes/NAME`: creates, expands and removes local volumes for the provisioner.
//! `/transfers`: executes the tasks of [`rkube_wire::volumes::tasks`].
//! `/standby`: receives heartbeats and snapshots from another node.

use super::handler::{Body, Shared, json, text};
use crate::storage::local::{Volume, VolumeError, Volumes};
use anyhow::{Result, anyhow};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use kube::ResourceExt;
use rkube_api::extensions::deletion::DeletedClaim;
use rkube_wire::volumes::PROTOCOL;
use serde::Deserialize;

/// The largest body has the labels of a claim, and so is no larger than an object.
const MAX_BODY_BYTES: usize = 3 << 20;

/// The body of a `PUT` request. That of a `PATCH` has only the size.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct VolumeRequest {
    bytes: u64,
    /// Whether to provision a block volume.
    #[serde(default)]
    block: bool,
    /// Whether to provision a plain directory without a size limit.
    #[serde(default)]
    unlimited: bool,
    /// Whether to provision the primary of a volume with a standby copy.
    #[serde(default)]
    replicated: bool,
}

/// `PUT` creates a volume, `PATCH` expands it, and `DELETE` removes it. `PUT` also expands an existing volume, because
/// earlier members send nothing else. If the body of a `DELETE` has a [`DeletedClaim`], the data stays for a day.
pub async fn serve(shared: &Shared, name: &str, request: Request<Incoming>) -> Response<Body> {
    let shared = shared.clone();
    let name = name.to_owned();
    let method = request.method().clone();
    let done = match method {
        Method::PUT | Method::PATCH => {
            let wanted = match read(request).await {
                Ok(wanted) => wanted,
                Err(why) => return text(StatusCode::BAD_REQUEST, format!("{why:#}")),
            };
            let change = move || {
                let volumes = &shared.context.volumes;
                let volume = if method == Method::PATCH {
                    volumes.expand(&name, wanted.bytes)
                } else {
                    provision(volumes, &name, &wanted)
                };
                volume.map_or_else(|error| error_response(&error), |volume| json(&volume))
            };
            tokio::task::spawn_blocking(change).await
        }
        Method::DELETE => {
            let kept_for = match read_deleted_claim(request).await {
                Ok(claim) => claim,
                Err(why) => return text(StatusCode::BAD_REQUEST, format!("{why:#}")),
            };
            tokio::task::spawn_blocking(move || remove(&shared, &name, kept_for)).await
        }
        _ => {
            let why = "method not allowed; use PUT, PATCH or DELETE\n";
            return text(StatusCode::METHOD_NOT_ALLOWED, why);
        }
    };
    done.unwrap_or_else(|error| text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

fn provision(volumes: &Volumes, name: &str, wanted: &VolumeRequest) -> Result<Volume, VolumeError> {
    if wanted.block {
        volumes.put_device(name, wanted.bytes)
    } else if wanted.unlimited {
        volumes.put_unlimited(name)
    } else if wanted.replicated {
        volumes.put_replicated(name, wanted.bytes)
    } else {
        volumes.put(name, wanted.bytes)
    }
}

pub fn transfer(shared: Shared, request: Request<Incoming>) -> Response<Body> {
    upgrade(request, move |connection| async move {
        let link = rkube_streaming::link::open(connection);
        crate::storage::transfers::start(shared.context, link);
    })
}

pub fn standby(shared: Shared, primary: String, request: Request<Incoming>) -> Response<Body> {
    upgrade(request, move |connection| async move {
        // The primary reports a broken connection.
        let _ = crate::storage::standby::receive::serve(shared.context, primary, connection).await;
    })
}

fn upgrade<F: Future<Output = ()> + Send>(
    request: Request<Incoming>,
    serve: impl FnOnce(TokioIo<Upgraded>) -> F + Send + 'static,
) -> Response<Body> {
    if request.headers().get(http::header::UPGRADE).is_none_or(|to| to != PROTOCOL) {
        return text(StatusCode::BAD_REQUEST, format!("an upgrade to {PROTOCOL} is required\n"));
    }
    tokio::spawn(async move {
        if let Ok(connection) = hyper::upgrade::on(request).await {
            serve(TokioIo::new(connection)).await;
        }
    });
    super::stream::switching_to(PROTOCOL)
}

async fn read(request: Request<Incoming>) -> Result<VolumeRequest> {
    let expected = r#"the body must be {"bytes": N}, with "block": true for a block device"#;
    let body = Limited::new(request.into_body(), MAX_BODY_BYTES).collect().await;
    let body = body.map_err(|error| anyhow!("{expected}: {error}\n"))?.to_bytes();
    serde_json::from_slice(&body).map_err(|error| anyhow!("{expected}: {error}\n"))
}

/// `None` unless the body names a claim. Clients also send the `DeleteOptions` of the Kubernetes API.
async fn read_deleted_claim(request: Request<Incoming>) -> Result<Option<DeletedClaim>> {
    let body = Limited::new(request.into_body(), MAX_BODY_BYTES).collect().await;
    let body = body.map_err(|error| anyhow!("failed to read the body: {error}"))?.to_bytes();
    if body.is_empty() {
        return Ok(None);
    }
    let body: serde_json::Value = serde_json::from_slice(&body)?;
    if body.get("owner").is_none() {
        return Ok(None);
    }
    Ok(Some(serde_json::from_value(body)?))
}

fn remove(shared: &Shared, name: &str, kept_for: Option<DeletedClaim>) -> Response<Body> {
    let context = &shared.context;
    for pod in context.known.all() {
        let uid = pod.uid().unwrap_or_default();
        let pod = format!("{}/{}", pod.namespace().unwrap_or_default(), pod.name_any());
        match context
            .processes_of(&uid)
            .and_then(|pids| context.volumes.is_used_by(name, &uid, &pids))
        {
            Ok(false) => {}
            Ok(true) => {
                let why = format!("volume {name} is in use by pod {pod}; delete the pod first\n");
                return text(StatusCode::CONFLICT, why);
            }
            Err(error) => {
                let why =
                    format!("failed to check whether pod {pod} uses volume {name}: {error}\n");
                return text(StatusCode::INTERNAL_SERVER_ERROR, why);
            }
        }
    }
    let change = || match kept_for {
        Some(claim) => context.volumes.set_aside(name, claim),
        None => Ok(context.volumes.remove(name)?),
    };
    match context.replicas.while_replacing(&[name.to_owned()], change) {
        Ok(()) => text(StatusCode::OK, ""),
        Err(error) => error_response(
            &error.downcast().unwrap_or_else(|error| VolumeError::Failed(format!("{error:#}"))),
        ),
    }
}

fn error_response(error: &VolumeError) -> Response<Body> {
    let status = match error {
        VolumeError::Invalid(_) => StatusCode::BAD_REQUEST,
        VolumeError::Missing(_) => StatusCode::NOT_FOUND,
        VolumeError::NoSpace(_) => StatusCode::INSUFFICIENT_STORAGE,
        VolumeError::Busy(_) => StatusCode::CONFLICT,
        VolumeError::Failed(_) => StatusCode::INTERNAL_SERVER_ERROR,
    };
    text(status, format!("{error}\n"))
}
