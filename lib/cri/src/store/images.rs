//! The names of images, and the manifest and configuration behind a name.

use super::{Store, call, optional, time};
use crate::containerd::MAX_MESSAGE_BYTES;
use crate::oci::{self, Descriptor, Index, Manifest, Platform};
use crate::{Code, CriError, Map, Result};
use bytes::Bytes;
use rkube_proto::containerd::images::{self as wire, images_client::ImagesClient};
use serde::de::DeserializeOwned;
use std::time::SystemTime;

/// How many indexes may lie between a name and its manifest.
const MAX_INDEX_DEPTH: usize = 4;

/// One name of an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageRecord {
    pub name: String,
    /// A manifest or an index.
    pub target: Descriptor,
    pub labels: Map,
    pub updated: SystemTime,
}

/// An image as it runs on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlatformImage {
    /// The descriptor of `manifest`.
    pub descriptor: Descriptor,
    pub manifest: Manifest,
    /// The configuration as stored, with the fields that the CRI omits.
    pub config: Bytes,
}

impl From<wire::Image> for ImageRecord {
    fn from(image: wire::Image) -> Self {
        let target = image.target.unwrap_or_default();
        Self {
            name: image.name,
            target: Descriptor::new(&target.media_type, target.digest, target.size as u64),
            labels: image.labels,
            updated: time(image.updated_at),
        }
    }
}

impl Store {
    /// Looks up a fully qualified name.
    pub async fn image(&self, name: &str) -> Result<Option<ImageRecord>> {
        let request = self.unary(wire::GetImageRequest { name: name.to_owned() });
        let response = call("GetImage", name, ImagesClient::new(self.channel()).get(request)).await;
        Ok(optional(response)?.and_then(|found| found.into_inner().image).map(ImageRecord::from))
    }

    /// Lists the names that match any of containerd's filters, such as `target.digest==DIGEST`, or all names.
    pub async fn images(&self, filters: &[String]) -> Result<Vec<ImageRecord>> {
        let request = self.unary(wire::ListImagesRequest { filters: filters.to_vec() });
        let mut client =
            ImagesClient::new(self.channel()).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let response = call("ListImages", "", client.list(request)).await?;
        Ok(response.into_inner().images.into_iter().map(ImageRecord::from).collect())
    }

    /// Creates a name, or replaces its target and labels. The CRI learns of it from an event, a moment later.
    pub async fn put_image(&self, name: &str, target: &Descriptor, labels: Map) -> Result<()> {
        let target = wire::Descriptor {
            media_type: target.media_type.clone(),
            digest: target.digest.clone(),
            size: target.size as i64,
        };
        let image =
            wire::Image { name: name.to_owned(), labels, target: Some(target), updated_at: None };
        let request = || self.unary(wire::ImageRequest { image: Some(image.clone()) });
        let mut client = ImagesClient::new(self.channel());
        match call("CreateImage", name, client.create(request())).await {
            Err(error) if error.code == Code::AlreadyExists => {
                call("UpdateImage", name, client.update(request())).await.map(drop)
            }
            created => created.map(drop),
        }
    }

    /// Deletes a name if it exists. The CRI also names each image by its ID, which only `Runtime::remove_image`
    /// deletes.
    pub async fn delete_image(&self, name: &str) -> Result<()> {
        let request = self.unary(wire::DeleteImageRequest { name: name.to_owned() });
        let mut client = ImagesClient::new(self.channel());
        optional(call("DeleteImage", name, client.delete(request)).await).map(drop)
    }

    /// Reads the manifest and the configuration for this machine, starting at a manifest or an index.
    pub async fn platform_image(&self, target: &Descriptor) -> Result<PlatformImage> {
        let mut descriptor = target.clone();
        for _ in 0..MAX_INDEX_DEPTH {
            if descriptor.is_index() {
                descriptor = self.entry_for_host(&descriptor).await?;
            }
        }
        let manifest: Manifest = self.parse(&descriptor).await?;
        let config = self.read_document(&manifest.config).await?;
        Ok(PlatformImage { descriptor, manifest, config })
    }

    /// Stores a manifest whose blobs exist, so that it protects them from garbage collection.
    pub async fn write_manifest(&self, manifest: &Manifest) -> Result<Descriptor> {
        let content = serde_json::to_vec(manifest)
            .map_err(|error| CriError::new("WriteBlob", "", Code::Other, error.to_string()))?;
        let labels = oci::gc_labels(manifest.blobs());
        self.write_document(&manifest.media_type, content.into(), labels).await
    }

    /// Reads and parses a JSON document.
    pub async fn parse<T: DeserializeOwned>(&self, document: &Descriptor) -> Result<T> {
        serde_json::from_slice(&self.read_document(document).await?).map_err(|error| {
            let message = format!("invalid {}: {error}", document.media_type);
            CriError::new("ReadBlob", &document.digest, Code::Other, message)
        })
    }

    /// The entry of an index that was pulled for this machine.
    async fn entry_for_host(&self, target: &Descriptor) -> Result<Descriptor> {
        let index: Index = self.parse(target).await?;
        let host = Platform::host();
        for entry in Vec::from_iter(index.candidates(&host)) {
            if self.blob(&entry.digest).await?.is_some() {
                return Ok(Descriptor { platform: None, ..entry.clone() });
            }
        }
        let message = format!("the image has no manifest for {}/{}", host.os, host.architecture);
        Err(CriError::new("ReadBlob", &target.digest, Code::NotFound, message))
    }
}
