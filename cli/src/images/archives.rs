//! Streams image archives to and from the node that builds.

use super::audience::search_query;
use super::inventory::{lookup, no_such_image};
use super::{Audience, collect, decode, publish, route, send};
use crate::build::choose_node;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::scope::Scope;
use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use http::Method;
use http_body_util::BodyExt;
use kube::ResourceExt;
use rkube_api::extensions::images::{Loaded, digest_of};
use rkube_api::release::{self, Release};
use serde_json::json;
use std::io;
use std::sync::{Arc, OnceLock};

/// Imports an archive, and shares its images. Returns their names.
pub async fn load(
    ctx: &Context,
    archive: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> Result<Vec<String>> {
    if Scope::of(ctx).await? != Scope::Cluster {
        return Err(Error::msg(
            "only an administrator can load images; build the image, or pull it from a registry",
        ));
    }
    let node = choose_node(ctx).await?;
    let path = Scope::Cluster.node_path(&node, "images?share=true");
    // HTTP/2 reports an error in a request's body without its cause.
    let read_failure = Arc::new(OnceLock::new());
    let recorded = read_failure.clone();
    let archive = archive.inspect_err(move |error| _ = recorded.set(error.to_string()));
    let body = rkube_client::streamed_body(archive).await;
    let body = body.map_err(|error| Error::msg(error.to_string()))?;
    let response = send(ctx, Method::POST, &path, body).await;
    if let Some(failure) = read_failure.get() {
        return Err(Error::msg(format!("failed to read the archive: {failure}")));
    }
    let loaded: Loaded = decode(&collect(&path, response?).await?)?;
    for digest in loaded.images.keys() {
        let names =
            loaded.names.iter().filter(|(name, of)| of == digest && digest_of(name).is_none());
        publish(
            ctx,
            &node,
            digest,
            &Vec::from_iter(names.map(|(name, _)| name.clone())),
            Audience::Cluster,
        )
        .await?;
    }
    Ok(loaded.names.into_iter().map(|(name, _)| name).collect())
}

/// An archive of the images with these names or IDs.
pub async fn save(
    ctx: &Context,
    typed: &[String],
) -> Result<impl Stream<Item = Result<Bytes>> + use<>> {
    let node = choose_node(ctx).await?;
    let nodes = Scope::of(ctx).await?.nodes(ctx.http().await?).await?;
    let chosen = nodes.iter().filter(|known| known.name_any() == node);
    release::require(Release::V0_4, "saving an image", chosen)?;
    let mut names = Vec::new();
    for typed in typed {
        names.push(lookup(ctx, &node, typed).await?.ok_or_else(|| no_such_image(typed))?.0);
    }
    let path = route(ctx, &node, "save").await? + &search_query(ctx).await?;
    let archive = send(ctx, Method::POST, &path, json!(names).to_string().into_bytes().into());
    let lost =
        move |error| Error::msg(format!("failed to read the archive from node {node}: {error}"));
    Ok(archive.await?.into_data_stream().map_err(lost))
}
