//! Resolves, publishes and pushes images through a node's agent. [`rkube_api::extensions::images`] describes the routes.
//!
//! Every function acts in the user's [`Scope`] for the context's namespace.

pub mod archives;
mod audience;
mod catalog;
mod credentials;
pub mod inventory;
pub mod login;
mod prune;

pub use audience::Audience;
pub(crate) use audience::{Namespaces, build_query};
pub(crate) use catalog::publish_build;
pub use catalog::{lend, publish, unpublish};
pub use credentials::{credentials, pull_secret, registry_of_server};
pub use prune::{UnusedBuild, prune};
pub use rkube_api::extensions::images::{Image, PullPolicy};

use crate::build_pod::{Placement, PodNetwork};
use crate::client::JSON;
use crate::context::Context;
use crate::error::{Error, Result, Status};
use crate::scope::Scope;
use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt, Limited};
use kube::client::Body;
use rkube_api::extensions::images::{PushRequest, ResolveRequest, check_tag, is_valid};
use rkube_api::terminal::printable;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The limit for an agent's response, whose largest part is an image's configuration.
const MAX_RESPONSE_BYTES: usize = 8 << 20;

/// How long a registry may take to serve a manifest without credentials.
const PROBE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// Looks up an image that is shared or present on the node, without contacting a registry.
pub async fn find(ctx: &Context, node: &str, name: &str) -> Result<Option<Image>> {
    request_image(ctx, node, name, PullPolicy::Never, None).await
}

/// Resolves an image, and pulls it with the user's credentials as the policy requires. A name that is pulled is no
/// longer shared, so that it means the registry's image on every node.
pub async fn resolve(ctx: &Context, node: &str, name: &str, policy: PullPolicy) -> Result<Image> {
    let absent = || Error::msg(format!("the image {name} is not present and may not be pulled"));
    if policy != PullPolicy::Always {
        match find(ctx, node, name).await? {
            Some(image) => return Ok(image),
            None if policy == PullPolicy::Never => return Err(absent()),
            None => {}
        }
    }
    let docker_config = pull_secret(&credentials([name]).await?);
    let image = request_image(ctx, node, name, policy, docker_config).await?.ok_or_else(absent)?;
    if policy == PullPolicy::Always {
        catalog::withdraw(ctx, name, Some(node)).await?;
    }
    Ok(image)
}

/// Whether the node can pull an image without credentials. It already has the layers.
pub async fn is_public(ctx: &Context, node: &str, reference: &str) -> bool {
    let pull = request_image(ctx, node, reference, PullPolicy::Always, None);
    matches!(tokio::time::timeout(PROBE_TIMEOUT, pull).await, Ok(Ok(Some(_))))
}

/// Pushes a node's copy of a shared image with the user's credentials. Returns the digest in the registry.
pub async fn push(ctx: &Context, node: &str, digest: &str, tag: &str) -> Result<String> {
    let tag = check_tag(tag).map_err(Error::msg)?;
    let docker_config = pull_secret(&credentials([tag.as_str()]).await?);
    let request = PushRequest { digest: digest.to_owned(), tag, docker_config };
    let placement = Placement::acquire(ctx, node, PodNetwork::default()).await?;
    let response = call(ctx, Method::POST, &placement.path("images/push"), Some(&request)).await;
    placement.release().await;
    decode(&response?)
}

async fn request_image(
    ctx: &Context,
    node: &str,
    name: &str,
    policy: PullPolicy,
    docker_config: Option<String>,
) -> Result<Option<Image>> {
    if !is_valid(name) {
        return Err(Error::msg(format!("{name:?} is not a valid image name")));
    }
    let request = ResolveRequest { name: name.to_owned(), policy, docker_config };
    let path = route(ctx, node, "resolve").await? + &audience::search_query(ctx).await?;
    decode(&call(ctx, Method::POST, &path, Some(&request)).await?)
}

async fn route(ctx: &Context, node: &str, operation: &str) -> Result<String> {
    Ok(Scope::of(ctx).await?.node_path(node, &format!("images/{operation}")))
}

/// Posts a body that has credentials.
pub async fn post_secretly<T: DeserializeOwned>(
    ctx: &Context,
    path: &str,
    body: &impl Serialize,
) -> Result<T> {
    decode(&call(ctx, Method::POST, path, Some(body)).await?)
}

/// Sends a request to an agent. Unlike other requests, its body is never logged, because it may hold credentials.
async fn call(
    ctx: &Context,
    method: Method,
    path: &str,
    body: Option<&impl Serialize>,
) -> Result<Bytes> {
    let body = body.map(serde_json::to_vec).transpose().map_err(|e| Error::msg(e.to_string()))?;
    collect(path, send(ctx, method, path, body.unwrap_or_default().into()).await?).await
}

async fn collect(path: &str, response: Body) -> Result<Bytes> {
    let body = Limited::new(response, MAX_RESPONSE_BYTES).collect().await;
    Ok(body.map_err(|e| Error::msg(format!("failed to read {path}: {e}")))?.to_bytes())
}

/// Returns the body of a successful response.
async fn send(ctx: &Context, method: Method, path: &str, body: Body) -> Result<Body> {
    let request = Request::builder().method(method).uri(path).header("content-type", JSON);
    let request = request.body(body);
    let request = request.map_err(|e| Error::msg(format!("invalid request {path:?}: {e}")))?;
    let (head, body) = ctx.http().await?.forward(request).await?.into_parts();
    if head.status.is_success() {
        return Ok(body);
    }
    let body = collect(path, body).await?;
    let status = Status::parse(head.status.as_u16(), &body);
    if status.is_status_object {
        return Err(Error::Status(Box::new(status)));
    }
    // The text may come from a registry.
    Err(Error::Image(printable(String::from_utf8_lossy(&body).trim())))
}

fn decode<T: DeserializeOwned>(response: &[u8]) -> Result<T> {
    serde_json::from_slice(response)
        .map_err(|e| Error::msg(format!("the node's agent sent an invalid response: {e}")))
}
