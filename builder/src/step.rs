//! One step: finds its result in the cache, or applies it to a new snapshot.

use crate::build::Build;
use crate::cache::{Layer, Record};
use crate::copy::{Copier, Target};
use crate::digest;
use crate::image::Layers;
use crate::inputs::Input;
use crate::snapshot::Snapshot;
use crate::task::blocking;
use crate::tree::Directory;
use crate::users::{Accounts, Owner};
use anyhow::{Context as _, Result};
use rkube_dockerfile::{CopySource, Mkdir, Operation, Root, Step};
use std::path::Path;

impl Build {
    /// Returns the result of the first of the remaining steps of a stage, and whether it was cached.
    pub async fn step(
        &self,
        parent: &Layers,
        remaining: &[Step],
        no_cache: bool,
        number: u32,
    ) -> Result<(Record, bool)> {
        let (cache, operation) = (&self.shared.cache, &remaining[0].operation);
        let (inputs, mut digests) = (self.inputs_of(operation).await?, Vec::new());
        for input in &inputs {
            digests.push(self.digest(input).await?);
        }
        let key = digest::of_value(&(
            "step",
            &self.shared.snapshotter,
            &parent.digest,
            operation,
            digests,
        ));
        let _lock = self.progress.until_cancelled(cache.lock_step(&key)).await?;
        if !no_cache && let Some(record) = cache.record(&key, &self.pins) {
            return Ok((record, true));
        }
        let execute = async {
            self.hold_images().await?;
            if inputs.iter().any(|input| matches!(input, Input::Files(Root::Context(_), _))) {
                self.wait_for_files().await?;
            }
            let lease = self.shared.create_lease().await?;
            let record = async {
                let snapshot =
                    Snapshot::prepare(&self.shared, &lease, parent.chain_id.clone()).await?;
                match operation {
                    Operation::Run(run) => self.run(run, &snapshot, number).await?,
                    Operation::Copy(copy) => self.copy(copy, &inputs, &snapshot).await?,
                    Operation::Mkdir(mkdir) => {
                        self.create_directory(mkdir.clone(), &snapshot).await?
                    }
                }
                let layer = snapshot.commit(&self.progress.cancel).await?;
                let record = Record {
                    digest: digest::of_value(&(&key, layer.as_ref().map(|(blob, _)| &blob.digest))),
                    created: jiff::Timestamp::now().to_string(),
                    layer: layer.map(|(blob, bytes)| Layer { blob, lease: lease.clone(), bytes }),
                };
                cache.insert_record(&key, record.clone(), &self.pins).await.map(|()| record)
            }
            .await;
            if !record.as_ref().is_ok_and(|record| record.layer.is_some()) {
                self.shared.delete_lease(&lease).await;
            }
            record
        };
        // The steps after this one are not cached either, so the sandbox of the next RUN starts meanwhile.
        let next_run =
            remaining.iter().enumerate().find_map(|(distance, step)| match &step.operation {
                Operation::Run(run) => Some((distance > 0).then_some(run.network)),
                _ => None,
            });
        if let Some(network) = next_run.flatten() {
            self.sandboxes.prepare(&self.node, network);
        }
        Ok((execute.await?, false))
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
        let (copy, files, cancel) =
            (copy.clone(), self.shared.cache.files(), self.progress.cancel.clone());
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
