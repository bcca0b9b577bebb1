//! One step: finds its result in the cache, or applies it to a new snapshot.

use crate::build::Build;
use crate::cache::{Layer, StepResult};
use crate::copy::{self, Copier, Target};
use crate::digest;
use crate::image::Layers;
use crate::inputs::Input;
use crate::snapshot::Snapshot;
use crate::task::blocking;
use crate::tree::Directory;
use crate::users::{Accounts, Owner};
use anyhow::{Context as _, Result};
use rkube_cri::oci::Descriptor;
use rkube_dockerfile::{CopySource, Mkdir, Operation, Root, Step};
use std::path::Path;
use std::sync::Arc;

/// On more layers than this, a step is not divided into parts. Docker runs images of at most 125.
const MAX_LAYERS_BELOW_PARTS: usize = 64;

/// The work for one layer: a step, or a part of a large copy.
struct Task<'a> {
    operation: &'a Operation,
    inputs: &'a [Input<'a>],
    /// The step's number in the progress.
    number: u32,
    /// For a part whose layer may be reused: what determines the contents of its files.
    contents: Option<String>,
}

impl Build {
    /// Applies the first of the remaining steps of a stage, and also returns whether it was cached.
    pub async fn step(
        &self,
        mut layers: Layers,
        remaining: &[Step],
        no_cache: bool,
        number: u32,
    ) -> Result<(Layers, bool)> {
        let cache = &self.shared.cache;
        let operation = &remaining[0].operation;
        let parts = self.parts(operation, &layers).await?;
        let base = layers.digest.clone();
        let mut is_cached = true;
        // The steps after one that is executed are not cached either, so the sandbox of the next RUN starts meanwhile.
        let next_run =
            remaining.iter().enumerate().find_map(|(distance, step)| match &step.operation {
                Operation::Run(run) => Some((distance > 0).then_some(run.network)),
                _ => None,
            });
        let mut next_network = next_run.flatten();
        for (index, inputs) in parts.iter().enumerate() {
            let mut digests = Vec::new();
            for input in inputs {
                digests.push(self.digest(input).await?);
            }
            let key_on = |parent: &str| {
                digest::of_value(&("step", &self.shared.snapshotter, parent, operation, &digests))
            };
            let key = key_on(&layers.digest);
            let _lock = self.progress.until_cancelled(cache.lock_step(&key)).await?;
            let record = match (!no_cache).then(|| cache.record(&key, &self.pins)).flatten() {
                Some(record) => record,
                None => {
                    is_cached = false;
                    if let Some(network) = next_network.take() {
                        self.sandboxes.prepare(&self.node, network);
                    }
                    let contents = (parts.len() > 1 && !no_cache).then(|| key_on(&base));
                    self.perform(&Task { operation, inputs, number, contents }, &layers, &key)
                        .await?
                }
            };
            layers.push(record, index > 0);
        }
        Ok((layers, is_cached))
    }

    /// The inputs of each layer of a step. There are several only for the copy of a large directory of a context.
    async fn parts<'a>(
        &self,
        operation: &'a Operation,
        parent: &Layers,
    ) -> Result<Vec<Vec<Input<'a>>>> {
        let inputs = self.inputs_of(operation).await?;
        if let (Operation::Copy(_), [input @ Input::Files(Root::Context(_), _)]) = (operation, &*inputs)
            // With other snapshotters, each layer copies or compares the whole image.
            && self.shared.snapshotter == "overlayfs"
            && parent.blobs.len() <= MAX_LAYERS_BELOW_PARTS
            && let selections = self.selections(input).await?
            && selections.len() == 1
            && let parts = blocking(move || Ok(copy::split(&selections[0]))).await?
            && parts.len() > 1
        {
            return Ok(parts
                .into_iter()
                .map(|part| vec![Input::Selected(Arc::new([part]))])
                .collect());
        }
        Ok(vec![inputs])
    }

    /// Executes a task on a new snapshot, and stores its record under `key`.
    async fn perform(&self, task: &Task<'_>, parent: &Layers, key: &str) -> Result<StepResult> {
        self.hold_images().await?;
        for input in task.inputs {
            self.wait_for(input).await?;
        }
        let lease = self.shared.create_lease().await?;
        let record = async {
            let snapshot = Snapshot::prepare(&self.shared, &lease, parent.chain_id.clone()).await?;
            match task.operation {
                Operation::Run(run) => self.run(run, &snapshot, task.number).await?,
                Operation::Copy(copy) => self.copy(copy, task.inputs, &snapshot).await?,
                Operation::Mkdir(mkdir) => self.create_directory(mkdir.clone(), &snapshot).await?,
            }
            let layer = match self.layer(&snapshot, task.contents.as_deref()).await? {
                Some(blob) => {
                    Some(Layer { bytes: snapshot.commit(&blob).await?, blob, lease: lease.clone() })
                }
                None => None,
            };
            let digest = digest::of_value(&(key, layer.as_ref().map(|layer| &layer.blob.digest)));
            let record = StepResult::new(digest, layer);
            self.shared.cache.insert_record(key, record.clone(), &self.pins).await.map(|()| record)
        }
        .await;
        if !record.as_ref().is_ok_and(|record| record.layer.is_some()) {
            self.shared.delete_lease(&lease).await;
        }
        record
    }

    /// The layer with the changes of a snapshot, if there are any. A part that has written the same files as before
    /// keeps its layer, although an earlier part has changed.
    async fn layer(
        &self,
        snapshot: &Snapshot<'_>,
        contents: Option<&str>,
    ) -> Result<Option<Descriptor>> {
        let cache = &self.shared.cache;
        let cancel = self.progress.cancel.clone();
        let (changes, contents) = match (snapshot.changes().await?, contents) {
            (None, _) => return snapshot.compare().await.map(Some),
            (Some(changes), _) if changes.is_empty() => return Ok(None),
            (Some(changes), None) => return snapshot.store_layer(changes, cancel).await.map(Some),
            (Some(changes), Some(contents)) => (changes, contents),
        };
        let (listing, changes) = blocking(move || Ok((changes.digest(), changes))).await?;
        let key = digest::of_value(&("layer", contents, listing));
        let _lock = self.progress.until_cancelled(cache.lock_step(&key)).await?;
        if let Some(record) = cache.record(&key, &self.pins)
            && let Some(layer) = snapshot.hold_layer(&record.digest).await?
        {
            return Ok(Some(layer));
        }
        let layer = snapshot.store_layer(changes, cancel).await?;
        cache.insert_record(&key, StepResult::new(layer.digest.clone(), None), &self.pins).await?;
        Ok(Some(layer))
    }

    async fn copy(
        &self,
        copy: &rkube_dockerfile::Copy,
        inputs: &[Input<'_>],
        snapshot: &Snapshot<'_>,
    ) -> Result<()> {
        let mut sources = Vec::new();
        for (source, input) in copy.sources.iter().zip(inputs) {
            let unpack = matches!(
                source,
                CopySource::Path { unpack: true, .. } | CopySource::Url { unpack: true, .. }
            );
            sources.push((self.selections(input).await?, unpack));
        }
        let copy = copy.clone();
        let files = self.shared.cache.files();
        let cancel = self.progress.cancel.clone();
        self.modify(snapshot, move |root| {
            let owner = copy.chown.map(|spec| owner(root, &spec).context("--chown")).transpose()?;
            let target = Target::new(root, owner.unwrap_or_default(), !copy.link, cancel);
            let mut copier = Copier::new(target, files, owner, copy.chmod);
            for (selections, unpack) in sources {
                selections
                    .iter()
                    .try_for_each(|selection| copier.copy(selection, &copy.destination, unpack))?;
            }
            copier.finish()
        })
        .await
    }

    async fn create_directory(
        &self,
        Mkdir { path, user }: Mkdir,
        snapshot: &Snapshot<'_>,
    ) -> Result<()> {
        let cancel = self.progress.cancel.clone();
        self.modify(snapshot, move |root| {
            let owner = if user.is_empty() { Owner::default() } else { owner(root, &user)? };
            let created =
                Target::new(root, owner, true, cancel).create_directories(Path::new(&path));
            created.map(drop).with_context(|| format!("failed to create {path:?}"))
        })
        .await
    }

    /// Changes the files of a snapshot on a blocking thread.
    pub async fn modify(
        &self,
        snapshot: &Snapshot<'_>,
        change: impl FnOnce(&Path) -> Result<()> + Send + 'static,
    ) -> Result<()> {
        let _permit = self.progress.until_cancelled(self.shared.steps.acquire()).await??;
        let mount = snapshot.mount(true).await?;
        blocking(move || {
            let changed = change(mount.path());
            changed.and(mount.remove().context("failed to unmount a snapshot"))
        })
        .await
    }
}

fn owner(root: &Path, spec: &str) -> Result<Owner> {
    Accounts::read(&Directory(root.to_owned()))?.owner(spec)
}
