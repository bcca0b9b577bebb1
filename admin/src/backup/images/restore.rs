//! Loads the images that a cluster's catalog lists and its nodes lack.

use super::Image;
use super::store::ImageStore;
use crate::client;
use crate::image::sharing;
use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use kube::Client;
use kube::client::Body;
use rkube_api::extensions::images::{Loaded, copy_name, copy_path};
use rkube_api::uri::escape;
use rkube_cri::layout;
use rkube_cri::oci::Descriptor;
use rkube_wire::backups::RestoredImage;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

/// A store, and the names in it.
struct Source {
    store: Arc<ImageStore>,
    files: BTreeSet<String>,
}

/// One image's failure does not affect the others.
pub async fn run(client: &Client, stores: Vec<ImageStore>) -> Result<Vec<RestoredImage>> {
    let mut sources = Vec::new();
    for store in stores {
        sources.push(Source { files: store.list().await?, store: Arc::new(store) });
    }
    let mut results = Vec::new();
    for image in super::in_use(client).await? {
        let result = restore(client, &sources, &image).await;
        let failure = result.err().map(|error| rkube_client::chain(&*error));
        results.push(RestoredImage { name: image.label, failure });
    }
    Ok(results)
}

async fn restore(client: &Client, sources: &[Source], image: &Image) -> Result<()> {
    let nodes = image.suitable_nodes(client).await?;
    for node in &nodes {
        if confirms_copy(client, node, image).await? {
            return Ok(());
        }
    }
    let mut result = Err(anyhow!("no backup with this passphrase has it; build or load it again"));
    for source in sources {
        if result.is_err() && source.files.contains(&source.store.image_name(&image.digest)) {
            result = load(client, source, image, &nodes[0]).await;
        }
    }
    result
}

async fn load(
    client: &Client,
    Source { store, files }: &Source,
    image: &Image,
    node: &str,
) -> Result<()> {
    let blobs: Vec<Descriptor> = store.read_json(&store.image_name(&image.digest)).await?;
    let mut parts = blobs.iter().flat_map(|blob| store.part_names(blob));
    ensure!(
        parts.all(|part| files.contains(&part)),
        "the backup has only a part of it; build or load it again"
    );
    let path = format!("/api/v1/nodes/{}/proxy/images?share=true", escape(node));
    // HTTP/2 reports an error in a request's body without its cause.
    let read_failure = Arc::new(OnceLock::new());
    let recorded = read_failure.clone();
    let content = archive(store.clone(), &blobs)?
        .inspect_err(move |error| _ = recorded.set(rkube_client::chain(&**error)));
    let request = http::Request::post(path).body(rkube_client::streamed_body(content).await?)?;
    let upload = async { anyhow::Ok(client::send(client, request).await?.collect_bytes().await?) };
    let response = upload.await;
    if let Some(failure) = read_failure.get() {
        bail!("{failure}");
    }
    let response = response.with_context(|| format!("failed to load it onto node {node}"))?;
    let loaded: Loaded = serde_json::from_slice(&response)?;
    ensure!(loaded.images.contains_key(&image.digest), "node {node} has loaded another image");
    // The controller then requests the second copy.
    let record = sharing::edit_all(client, |catalogs| {
        let catalogs = catalogs.namespaces.values_mut().chain([&mut catalogs.cluster]);
        for entry in catalogs.filter_map(|catalog| catalog.images.get_mut(&image.digest)) {
            entry.nodes = BTreeSet::from([node.to_owned()]);
        }
    });
    record.await.map(drop)
}

/// A node that fails may have a copy too, but loading another one does no harm.
async fn confirms_copy(client: &Client, node: &str, image: &Image) -> Result<bool> {
    let request = http::Request::get(copy_path(node, &image.digest)).body(Body::empty())?;
    let response = tokio::time::timeout(PROBE_TIMEOUT, client::send(client, request)).await;
    Ok(matches!(response, Ok(Ok(_))))
}

/// An OCI image layout in a tar archive. The first blob is the image's manifest or index.
pub(super) fn archive(
    store: Arc<ImageStore>,
    blobs: &[Descriptor],
) -> Result<BoxStream<'static, Result<Bytes>>> {
    let document = blobs.first().context("the backup lists no blobs for it")?;
    let index = vec![layout::named(document, &copy_name(&document.digest))];
    let read_blob = |blob: &Descriptor| {
        let parts = stream::iter(store.part_names(blob));
        let store = store.clone();
        let read_part = move |name: String| {
            let store = store.clone();
            async move { store.read(&name).await.map(Bytes::from) }
        };
        parts.then(read_part).boxed()
    };
    Ok(layout::archive(index, Vec::new(), blobs, read_blob)?)
}
