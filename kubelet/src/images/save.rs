//! Streams images from containerd's store as an archive that both Docker and containerd can load.

use super::pull::Images;
use super::sharing::Viewer;
use super::sharing::{Error, Result};
use bytes::Bytes;
use futures::stream::BoxStream;
use rkube_api::extensions::images::{PullPolicy, digest_of, is_valid, qualified};
use rkube_cri::layout::{self, blob_path};
use rkube_cri::oci::Descriptor;
use serde_json::json;
use std::io;

/// The archive has each image for this node's platform.
pub async fn archive(
    images: &Images,
    viewer: &Viewer,
    names: &[String],
) -> Result<BoxStream<'static, io::Result<Bytes>>> {
    let mut index = Vec::new();
    let mut for_docker = Vec::new();
    let mut blobs = Vec::<Descriptor>::new();
    for name in names {
        let missing = || Error(format!("No such image: {name}"));
        if !is_valid(name) {
            return Err(missing());
        }
        let found = images.resolve(viewer, name, PullPolicy::Never, Vec::new()).await?;
        let image = found.ok_or_else(missing)?.image;
        for blob in [&image.descriptor].into_iter().chain(image.manifest.blobs()) {
            if images.store.blob(&blob.digest).await?.is_none() {
                return Err(Error(format!("the node has only the unpacked layers of {name}")));
            }
            if !blobs.iter().any(|added| added.digest == blob.digest) {
                blobs.push(blob.clone());
            }
        }
        let name = qualified(name);
        index.push(layout::named(&image.descriptor, &name));
        for_docker.push(json!({
            "Config": blob_path(&image.manifest.config),
            "RepoTags": Vec::from_iter(digest_of(&name).is_none().then_some(&name)),
            "Layers": Vec::from_iter(image.manifest.layers.iter().map(blob_path)),
        }));
    }
    let documents = vec![("manifest.json", for_docker.into())];
    layout::archive(index, documents, &blobs, |blob| images.store.read_blob(blob))
        .map_err(|error| Error(error.to_string()))
}
