//! Loads the images that a cluster's catalog lists and its nodes lack.

use super::Image;
use super::store::ImageStore;
use crate::client;
use crate::image::sharing;
use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use http_body_util::StreamBody;
use kube::Client;
use kube::client::Body;
use rkube_api::extensions::images::{Loaded, copy_name, copy_path};
use rkube_api::uri::escape;
use rkube_cri::oci::Descriptor;
use rkube_wire::backups::RestoredImage;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const PROBE_TIMEOUT: Duration = Duration::from_secs(30);
const TAR_BLOCK_BYTES: u64 = 512;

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
    let request = http::Request::post(path).body(streamed(content.boxed()).await?)?;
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

/// A piece of an archive.
enum Piece {
    Literal(Vec<u8>),
    /// The name of a file in the store.
    Part(String),
}

/// An OCI image layout in a tar archive. The first blob is the image's manifest or index.
pub(super) fn archive(
    store: Arc<ImageStore>,
    blobs: &[Descriptor],
) -> Result<BoxStream<'static, Result<Bytes>>> {
    let document = blobs.first().context("the backup lists no blobs for it")?;
    let mut reference = json!(document);
    reference["annotations"] = json!({"io.containerd.image.name": copy_name(&document.digest)});
    let mut pieces = Vec::new();
    for (path, value) in [
        ("oci-layout", json!({"imageLayoutVersion": "1.0.0"})),
        ("index.json", json!({"schemaVersion": 2, "manifests": [reference]})),
    ] {
        let content = serde_json::to_vec(&value)?;
        pieces.extend(tar_entry(path, content.len() as u64, vec![Piece::Literal(content)])?);
    }
    for blob in blobs {
        let path = format!("blobs/{}", blob.digest.replace(':', "/"));
        let parts = store.part_names(blob).into_iter().map(Piece::Part).collect();
        pieces.extend(tar_entry(&path, blob.size, parts)?);
    }
    pieces.push(zeros(2 * TAR_BLOCK_BYTES)?);

    let read = move |piece| {
        let store = store.clone();
        async move {
            match piece {
                Piece::Literal(content) => Ok(content.into()),
                Piece::Part(name) => store.read(&name).await.map(Bytes::from),
            }
        }
    };
    Ok(stream::iter(pieces).then(read).boxed())
}

fn tar_entry(path: &str, size: u64, content: Vec<Piece>) -> Result<Vec<Piece>> {
    let mut header = tar::Header::new_gnu();
    header.set_path(path)?;
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o644);
    header.set_size(size);
    header.set_cksum();
    let mut pieces = vec![Piece::Literal(header.as_bytes().into())];
    pieces.extend(content);
    pieces.push(zeros(size.next_multiple_of(TAR_BLOCK_BYTES) - size)?);
    Ok(pieces)
}

fn zeros(count: u64) -> Result<Piece> {
    Ok(Piece::Literal(vec![0; count.try_into()?]))
}

/// An image may be larger than the memory. kube has no public constructor for a streamed body, but its client converts the
/// body of any service's response.
async fn streamed(content: BoxStream<'static, Result<Bytes>>) -> Result<Body> {
    let mut body = Some(StreamBody::new(content.map_ok(http_body::Frame::data)));
    let service = tower::service_fn(move |_| {
        std::future::ready(body.take().map(http::Response::new).context("the body was taken"))
    });
    let response = Client::new(service, "").send(http::Request::new(Body::empty())).await?;
    Ok(response.into_body())
}
