//! The node's images, for `rkube image`.

use super::{Body, Shared, json, text};
use crate::image_archives;
use futures::TryStreamExt;
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use std::collections::BTreeMap;
use std::path::Path;
use tokio_util::io::StreamReader;

/// Their sizes by their names: all of them, while the Node's status has the largest.
pub async fn list(shared: &Shared) -> Response<Body> {
    match shared.context.runtime.list_images().await {
        Ok(images) => {
            let named =
                images.iter().flat_map(|image| image.tags.iter().map(|tag| (tag, image.size)));
            json(&named.collect::<BTreeMap<_, _>>())
        }
        Err(error) => text(StatusCode::BAD_GATEWAY, error.to_string()),
    }
}

/// Imports the archive that is the body.
pub async fn load(shared: &Shared, request: Request<Incoming>) -> Response<Body> {
    let body = request.into_body().into_data_stream().map_err(std::io::Error::other);
    let mut archive = StreamReader::new(body);
    let socket = Path::new(&shared.context.config.container_runtime_endpoint);
    let imported = image_archives::import(socket, &mut archive).await;
    // A client that is still sending would hear a reset instead of the answer.
    let _ = tokio::io::copy(&mut archive, &mut tokio::io::sink()).await;
    match imported {
        Ok(()) => text(StatusCode::OK, ""),
        Err(error) => text(StatusCode::BAD_REQUEST, error.to_string()),
    }
}
