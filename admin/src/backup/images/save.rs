//! Copies the images of one backup from the nodes to the store.

use super::Image;
use super::holder::Holder;
use super::store::{Damaged, INDEX_PREFIX, ImageStore, PART_BYTES};
use anyhow::{Result, anyhow, ensure};
use kube::Client;
use rkube_cri::oci::{Descriptor, Platform};
use std::collections::BTreeSet;

/// How many images, and how many nodes for each, an error describes.
const MAX_REPORTED: usize = 3;

/// The work for one backup. It can be repeated after an interruption, and then skips the blobs that are complete.
pub struct Saving<'a> {
    client: &'a Client,
    store: &'a ImageStore,
    images: Vec<Image>,
    /// The names in the store.
    files: BTreeSet<String>,
}

impl<'a> Saving<'a> {
    /// The first call for a backup records that it needs the images `in_use`. Those that the cluster drops later, before
    /// they are saved, are omitted.
    pub async fn begin(
        client: &'a Client,
        store: &'a ImageStore,
        backup: &str,
        mut in_use: Vec<Image>,
    ) -> Result<Self> {
        let files = store.list().await?;
        let index = format!("{INDEX_PREFIX}{backup}");
        if files.contains(&index) {
            let digests: Vec<String> = store.read_json(&index).await?;
            in_use.retain(|image| digests.contains(&image.digest));
        } else {
            let digests = Vec::from_iter(in_use.iter().map(|image| &image.digest));
            store.write_json(&index, &digests).await?;
        }
        Ok(Saving { client, store, images: in_use, files })
    }

    /// Lists the store again, and returns whether another member has added files.
    pub async fn refresh(&mut self) -> Result<bool> {
        let files = self.store.list().await?;
        let has_grown = !files.is_subset(&self.files);
        self.files = files;
        Ok(has_grown)
    }

    pub async fn is_complete(&self) -> Result<bool> {
        for image in &self.images {
            if !self.has_image(image).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// One image's failure does not affect the others.
    pub async fn complete(mut self) -> Result<()> {
        let mut failures = Vec::new();
        for image in self.images.clone() {
            if let Err(error) = self.save(&image).await {
                failures.push(format!("{} ({})", image.label, rkube_client::chain(&*error)));
            }
        }
        let omitted = failures.len().saturating_sub(MAX_REPORTED);
        failures.truncate(MAX_REPORTED);
        if omitted > 0 {
            failures.push(format!("{omitted} more"));
        }
        ensure!(
            failures.is_empty(),
            "it has the objects, but lacks these images: {}. If no node has one any more, build or load it again",
            failures.join(", ")
        );
        // Another member may have pruned a layer that was unused when it looked.
        self.refresh().await?;
        ensure!(self.is_complete().await?, "parts of its images were deleted during the upload");
        Ok(())
    }

    fn has_blob(&self, blob: &Descriptor) -> bool {
        self.store.part_names(blob).iter().all(|name| self.files.contains(name))
    }

    async fn has_image(&self, image: &Image) -> Result<bool> {
        let name = self.store.image_name(&image.digest);
        if !self.files.contains(&name) {
            return Ok(false);
        }
        match self.store.read_json::<Vec<Descriptor>>(&name).await {
            Ok(blobs) => Ok(blobs.iter().all(|blob| self.has_blob(blob))),
            Err(error) if error.is::<Damaged>() => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn save(&mut self, image: &Image) -> Result<()> {
        if self.has_image(image).await? {
            return Ok(());
        }
        let mut failures = Vec::new();
        for node in image.suitable_nodes(self.client).await? {
            let holder = Holder { client: self.client, node: &node, image: &image.digest };
            match self.copy_image(&holder, image).await {
                Ok(()) => return Ok(()),
                Err(error) => {
                    failures.push(format!("from {node}: {}", rkube_client::chain(&*error)))
                }
            }
        }
        failures.truncate(MAX_REPORTED);
        Err(anyhow!(failures.join("; ")))
    }

    async fn copy_image(&mut self, holder: &Holder<'_>, image: &Image) -> Result<()> {
        let Image { digest, entry, .. } = image;
        let document = Descriptor::new(&entry.media_type, digest.clone(), entry.size);
        let platform = Platform { architecture: entry.architecture.clone(), os: "linux".into() };
        let blobs = holder.blobs(&document, &platform).await?;
        self.store.write_json(&self.store.image_name(digest), &blobs).await?;
        for blob in &blobs {
            if !self.has_blob(blob) {
                self.copy_blob(holder, blob).await?;
            }
        }
        Ok(())
    }

    /// A blob's digest can be checked only at its end. So the last part is absent until the others are known to be right.
    async fn copy_blob(&mut self, holder: &Holder<'_>, blob: &Descriptor) -> Result<()> {
        let names = self.store.part_names(blob);
        let mut download = holder.download(blob).await?;
        if let Some(last) = names.last()
            && self.files.contains(last)
        {
            self.store.delete(last).await?;
            self.files.remove(last);
        }
        for name in &names {
            self.store.write(name, download.next(PART_BYTES).await?.into()).await?;
        }
        self.files.extend(names);
        Ok(())
    }
}
