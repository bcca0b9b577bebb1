//! The routes below `/images/`, which [`rkube_api::extensions::images`] describes.

use super::handler::{Body, Query, Shared, json, read_json, streamed, text, with_type};
use crate::egress::Egress;
use crate::images::pull::Images;
use crate::images::sharing::{Error, Result, Viewer};
use crate::images::{credentials, push, save};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use rkube_api::extensions::images::{
    Image, PushRequest, ResolveRequest, Search, check_tag, is_digest,
};
use rkube_cri::config::AuthConfig;
use serde::de::DeserializeOwned;
use std::path::Path;

const MAX_REQUEST_BYTES: usize = 1 << 20;

/// Handles a request for `/images/PATH`.
pub async fn serve(shared: &Shared, path: &[&str], request: Request<Incoming>) -> Response<Body> {
    match route(shared, path, request).await {
        Ok(Some(response)) => response,
        Ok(None) => text(StatusCode::NOT_FOUND, "404 page not found\n"),
        Err(error) => text(StatusCode::UNPROCESSABLE_ENTITY, error.0),
    }
}

async fn route(
    shared: &Shared,
    path: &[&str],
    request: Request<Incoming>,
) -> Result<Option<Response<Body>>> {
    let images = &shared.context.images;
    Ok(match (request.method().clone(), path) {
        (Method::POST, ["resolve"]) => {
            Some(json(&resolve(images, &administrator(&request), read(request).await?).await?))
        }
        (Method::POST, ["save"]) => Some(save(images, &administrator(&request), request).await?),
        (Method::POST, ["push"]) => {
            Some(json(&push(shared, read(request).await?, Egress::Node).await?))
        }
        (Method::POST, ["login"]) => {
            let socket = Path::new(&shared.context.config.container_runtime_endpoint);
            push::login(socket, read(request).await?).await?;
            Some(text(StatusCode::OK, ""))
        }
        (Method::DELETE, ["tags"]) => {
            let name =
                check_tag(Query::of(&request).get("name").unwrap_or_default()).map_err(Error)?;
            images.store.delete_image(&name).await?;
            images.mark_changed();
            Some(text(StatusCode::OK, ""))
        }
        (Method::GET, ["shared", digest]) => {
            Some(json(&images.sharing.measured_entry(&copy(images, digest).await?).await?))
        }
        (Method::PUT, ["shared", digest]) if is_digest(digest) => {
            let entry = read(request).await?;
            // Offering an existing copy again restarts the time for which it is kept without a catalog entry.
            images.sharing.offer(&images.sharing.hold(digest, &entry).await?).await?;
            images.mark_changed();
            Some(text(StatusCode::OK, ""))
        }
        (Method::GET, ["shared", digest, blob]) => {
            let content = images.sharing.blob(digest, blob).await?;
            content.map(|content| {
                with_type(StatusCode::OK, "application/octet-stream", streamed(content))
            })
        }
        _ => None,
    })
}

/// The sender of a request that is not a tenant's.
pub fn administrator(request: &Request<Incoming>) -> Viewer {
    let query = Query::of(request);
    Viewer::Administrator(Search::of_query(|name| query.all(name)))
}

pub async fn resolve(
    images: &Images,
    viewer: &Viewer,
    request: ResolveRequest,
) -> Result<Option<Image>> {
    let auth = credentials_for(&request.name, request.docker_config.as_deref())?;
    let Some(found) = images.resolve(viewer, &request.name, request.policy, auth).await? else {
        return Ok(None);
    };
    let config = serde_json::from_slice(&found.image.config)
        .map_err(|error| Error(format!("invalid configuration of {}: {error}", request.name)))?;
    Ok(Some(Image {
        reference: found.reference,
        digest: found.digest,
        id: found.image.manifest.config.digest,
        config,
        shared: found.is_shared,
    }))
}

pub async fn save(
    images: &Images,
    viewer: &Viewer,
    request: Request<Incoming>,
) -> Result<Response<Body>> {
    let names: Vec<String> = read(request).await?;
    let archive = save::archive(images, viewer, &names).await?;
    Ok(with_type(StatusCode::OK, "application/x-tar", streamed(archive)))
}

pub async fn push(shared: &Shared, request: PushRequest, egress: Egress) -> Result<String> {
    let images = &shared.context.images;
    let socket = &shared.context.config.container_runtime_endpoint;
    let tag = check_tag(&request.tag).map_err(Error)?;
    let auth = credentials_for(&tag, request.docker_config.as_deref())?.into_iter().next();
    let target = copy(images, &request.digest).await?;
    let pushed = push::push(
        &images.store,
        Path::new(socket),
        &target,
        &tag,
        auth.unwrap_or_default(),
        egress,
    )
    .await;
    pushed.map_err(|error| Error(format!("failed to push {tag}: {error}")))
}

pub async fn copy(images: &Images, digest: &str) -> Result<rkube_cri::oci::Descriptor> {
    let copy = images.sharing.copy(digest).await?;
    Ok(copy.ok_or_else(|| Error(format!("the node has no built or loaded image {digest}")))?.target)
}

fn credentials_for(image: &str, docker_config: Option<&str>) -> Result<Vec<AuthConfig>> {
    let all = docker_config.map(credentials::parse).transpose()?;
    Ok(credentials::for_image(all.unwrap_or_default(), image))
}

pub async fn read<T: DeserializeOwned + Send + 'static>(request: Request<Incoming>) -> Result<T> {
    read_json(request.into_body(), MAX_REQUEST_BYTES).await.map_err(Error)
}
