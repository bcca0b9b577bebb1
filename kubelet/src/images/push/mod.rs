//! Pushes an image to a registry. `ctr` could do that too, but takes credentials only on its command line.

mod connection;
pub mod hosts;
mod registry;
mod retry;

pub use registry::Registry;

use crate::egress::Egress;
use crate::images::sharing::{Error, Result};
use async_compression::tokio::bufread::GzipEncoder;
use rkube_api::extensions::images::{LoginRequest, is_registry, registry_and_path, repository};
use rkube_cri::config::AuthConfig;
use rkube_cri::oci::{self, Descriptor, Manifest};
use rkube_cri::{Map, Store};
use std::path::Path;
use std::time::Duration;
use tokio_util::io::{ReaderStream, StreamReader};

/// On an uncompressed layer: `SIZE DIGEST` of its compressed form, so that a layer that the registry has is not
/// compressed again.
const COMPRESSED_LABEL: &str = "rkube.dev/gzip";
/// How long the compressed layers of an interrupted push are kept.
const LEASE_LIFETIME: Duration = Duration::from_secs(6 * 3600);
const BUFFER_BYTES: usize = 256 << 10;

/// Pushes an image of the containerd at `socket` under a fully qualified tag. Returns its digest in the registry, which
/// differs from the node's if layers had to be compressed.
pub async fn push(
    store: &Store,
    socket: &Path,
    target: &Descriptor,
    tag: &str,
    auth: AuthConfig,
    egress: Egress,
) -> Result<String> {
    let (host, path) = registry_and_path(repository(tag));
    let mut registry =
        Registry::new(hosts::for_push(&hosts::directory(socket), host)?, egress, path, auth)?;
    let image = store.platform_image(target).await?.manifest;
    let lease = store.create_temporary_lease(LEASE_LIFETIME).await?;
    let layers = push_layers(&store.leased(&lease)?, &mut registry, &image.layers).await;
    store.delete_lease(&lease, false).await?;
    let manifest =
        Manifest::new(Descriptor { media_type: oci::CONFIG.to_owned(), ..image.config }, &layers?);
    push_blob(store, &mut registry, &manifest.config).await?;
    let content = serde_json::to_vec(&manifest).map_err(|error| Error(error.to_string()))?;
    let digest = oci::digest(&content);
    registry.put_manifest(tag.rsplit(':').next().unwrap_or_default(), content.into()).await?;
    Ok(digest)
}

/// Tests credentials at the server to which the containerd at `socket` would push.
pub async fn login(socket: &Path, request: LoginRequest) -> Result<()> {
    let LoginRequest { registry, username, password } = request;
    if !is_registry(&registry) {
        return Err(Error(format!("{registry:?} is not the name of a registry")));
    }
    let host = hosts::for_push(&hosts::directory(socket), &registry)?;
    let credentials = AuthConfig { username, password, ..AuthConfig::default() };
    Registry::new(host, Egress::Node, "", credentials)?.check_credentials().await
}

async fn push_layers(
    store: &Store,
    registry: &mut Registry,
    layers: &[Descriptor],
) -> Result<Vec<Descriptor>> {
    let mut pushed = Vec::new();
    for layer in layers {
        let mut layer = layer.as_oci_layer();
        if layer.media_type == oci::LAYER {
            if let Some(known) = compressed_before(store, &layer).await?
                && registry.has_blob(&known.digest).await?
            {
                pushed.push(known);
                continue;
            }
            layer = compress(store, &layer).await?;
        }
        push_blob(store, registry, &layer).await?;
        pushed.push(layer);
    }
    Ok(pushed)
}

async fn push_blob(store: &Store, registry: &mut Registry, blob: &Descriptor) -> Result<()> {
    if registry.has_blob(&blob.digest).await? {
        Ok(())
    } else {
        registry.put_blob(blob, &|| store.read_blob(blob)).await
    }
}

async fn compressed_before(store: &Store, layer: &Descriptor) -> Result<Option<Descriptor>> {
    let label =
        store.blob(&layer.digest).await?.and_then(|mut blob| blob.labels.remove(COMPRESSED_LABEL));
    let parts = label.as_ref().and_then(|label| label.split_once(' '));
    Ok(parts.and_then(|(size, digest)| {
        Some(Descriptor::new(oci::LAYER_GZIP, digest.to_owned(), size.parse().ok()?))
    }))
}

async fn compress(store: &Store, layer: &Descriptor) -> Result<Descriptor> {
    let encoder = GzipEncoder::new(StreamReader::new(store.read_blob(layer)));
    let blob = store
        .write_blob(ReaderStream::with_capacity(encoder, BUFFER_BYTES), None, Map::new())
        .await?;
    let label = (COMPRESSED_LABEL.to_owned(), format!("{} {}", blob.size, blob.digest));
    store.label_blob(&layer.digest, Map::from([label])).await?;
    Ok(Descriptor::new(oci::LAYER_GZIP, blob.digest, blob.size))
}
