//! Lists, imports and removes the node's images, for `rkube image`.

use super::handler::{Body, Query, Shared, json, text};
use crate::images::{gc, image_archives, sharing};
use crate::pod::volumes;
use futures::TryStreamExt;
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use rkube_api::extensions::images::Loaded;
use rkube_cri::CriError;
use std::collections::BTreeMap;
use std::path::Path;
use tokio_util::io::StreamReader;

/// The sizes of all images by tag; the Node's status lists only the largest. With `untagged`, an image without a tag has
/// its digests as names.
pub async fn list(shared: &Shared, query: &Query) -> Response<Body> {
    match shared.context.runtime.list_images().await {
        Ok(images) => {
            let named = images.iter().flat_map(|image| {
                let by_digest = image.tags.is_empty() && query.flag("untagged");
                let names = if by_digest { &image.digests } else { &image.tags };
                names.iter().map(|name| (name, image.size))
            });
            json(&named.collect::<BTreeMap<_, _>>())
        }
        Err(error) => text(StatusCode::BAD_GATEWAY, error.to_string()),
    }
}

/// Imports the archive in the request body, and responds with the image names, one per line. With `share`, offers
/// the images to other nodes and responds with [`Loaded`].
pub async fn load(shared: &Shared, request: Request<Incoming>) -> Response<Body> {
    let share = Query::of(&request).flag("share");
    let _import = shared.context.images.sharing.imports.read().await;
    let body = request.into_body().into_data_stream().map_err(std::io::Error::other);
    let mut archive = StreamReader::new(body);
    let socket = Path::new(&shared.context.config.container_runtime_endpoint);
    let imported = image_archives::import(socket, &mut archive).await;
    // Drain the body: a client that is still sending would get a reset instead of the response.
    let _ = tokio::io::copy(&mut archive, &mut tokio::io::sink()).await;
    shared.context.images.mark_changed();
    match imported {
        Ok(names) if share => match offer(shared, names).await {
            Ok(loaded) => json(&loaded),
            Err(error) => text(StatusCode::BAD_GATEWAY, error.to_string()),
        },
        Ok(names) => text(StatusCode::OK, names.join("\n")),
        Err(error) => text(StatusCode::BAD_REQUEST, error.to_string()),
    }
}

async fn offer(shared: &Shared, names: Vec<String>) -> sharing::Result<Loaded> {
    let images = &shared.context.images;
    let mut loaded = Loaded::default();
    for name in names {
        let removed = || sharing::Error(format!("{name} was removed during the import"));
        let target = images.store.image(&name).await?.ok_or_else(removed)?.target;
        images.sharing.offer(&target).await?;
        loaded.images.insert(target.digest.clone(), images.sharing.entry(&target));
        loaded.names.push((name, target.digest));
    }
    Ok(loaded)
}

/// Removes an image with all its names, unless a container uses it. Responds with those names, one per line.
pub async fn remove(shared: &Shared, name: &str) -> Result<Response<Body>, CriError> {
    let context = &shared.context;
    let runtime = &shared.context.runtime;
    let id = runtime.image_status(name).await?.map(|image| image.id);
    // The runtime marks the sandbox image as pinned only in list results.
    let images = runtime.list_images().await?;
    let Some(image) = images.iter().find(|image| Some(&image.id) == id.as_ref()) else {
        return Ok(text(StatusCode::OK, ""));
    };
    let mounted = match volumes::image::in_use(&context.config.pods_dir()) {
        Ok(ids) => ids,
        Err(error) => {
            let why = format!("failed to find the images that pods have mounted: {error}");
            return Ok(text(StatusCode::INTERNAL_SERVER_ERROR, why));
        }
    };
    if image.pinned
        || runtime.list_containers().await?.iter().any(|container| gc::uses_image(container, image))
        || mounted.contains(&image.id)
    {
        return Ok(text(StatusCode::CONFLICT, format!("the image {name} is in use")));
    }
    runtime.remove_image(&image.id).await?;
    context.images.mark_changed();
    let names = [image.tags.as_slice(), &image.digests].concat();
    let names = if names.is_empty() { image.id.clone() } else { names.join("\n") };
    Ok(text(StatusCode::OK, names))
}
