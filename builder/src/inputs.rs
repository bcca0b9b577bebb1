//! The files that steps read: from a context, an image, another stage, a URL or the Dockerfile.

use crate::build::Build;
use crate::cache::StepResult;
use crate::copy::{self, Query, Selection};
use crate::digest;
use crate::download;
use crate::snapshot::Snapshot;
use crate::task::{CANCELLED, blocking};
use crate::tree::{Attributes, Content, Context, Directory, Item, Kind, Tree};
use crate::workspace::Temporary;
use anyhow::{Context as _, Result};
use futures::StreamExt;
use parking_lot::Mutex;
use rkube_dockerfile::protocol::{Entry, Event};
use rkube_dockerfile::{CopySource, Mount, Operation, Plan, Root};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use tokio_util::io::{StreamReader, SyncIoBridge};

/// What one source selects.
pub type Selections = Arc<[Selection]>;

/// One source of a step.
pub enum Input<'a> {
    Files(&'a Root, Query),
    /// A download, a here-document, or a part of a large directory.
    Selected(Selections),
}

/// The contexts of a build, and what it has selected and mounted.
#[derive(Default)]
pub struct Inputs {
    /// The main context has no name.
    contexts: BTreeMap<Option<String>, Arc<Context>>,
    selections: Mutex<BTreeMap<(Root, Query), Selections>>,
    /// The digests of the files that the client was requested to upload.
    missing: OnceLock<Vec<String>>,
    /// Read-only mounts by chain ID.
    mounts: tokio::sync::Mutex<BTreeMap<String, Temporary>>,
}

impl Inputs {
    pub async fn new(main: Vec<Entry>, named: BTreeMap<String, Vec<Entry>>) -> Result<Self> {
        let all =
            named.into_iter().map(|(name, entries)| (Some(name), entries)).chain([(None, main)]);
        let contexts = all.map(|(name, entries)| Ok((name, Arc::new(Context::new(entries)?))));
        Ok(Self { contexts: blocking(move || contexts.collect()).await?, ..Self::default() })
    }

    /// Unmounts the snapshots, so that containerd can remove them.
    pub async fn close(self) {
        let mounts = self.mounts.into_inner();
        if let Err(error) =
            blocking(move || Ok(mounts.into_values().try_for_each(Temporary::remove)?)).await
        {
            tracing::warn!(%error, "failed to unmount a snapshot of a build");
        }
    }
}

/// The files that a mount reads.
pub fn of_mount(mount: &Mount) -> Option<(&Root, Query)> {
    match mount {
        Mount::Cache { from: Root::Scratch, .. } => None,
        Mount::Bind { from, source, .. } | Mount::Cache { from, source, .. } => {
            Some((from, Query::plain(source)))
        }
        _ => None,
    }
}

fn of_source<'a>(
    copy: &'a rkube_dockerfile::Copy,
    source: &CopySource,
) -> Option<(&'a Root, Query)> {
    let CopySource::Path { path, wildcard, pivot, .. } = source else { return None };
    let pivot = copy.parents.then_some(*pivot);
    let exclude = copy.exclude.clone();
    Some((&copy.from, Query { path: path.clone(), wildcard: *wildcard, pivot, exclude }))
}

/// The files that an operation reads from contexts, images and stages.
pub fn queries(operation: &Operation) -> Vec<(&Root, Query)> {
    match operation {
        Operation::Run(run) => run.mounts.iter().filter_map(of_mount).collect(),
        Operation::Copy(copy) => {
            copy.sources.iter().filter_map(|source| of_source(copy, source)).collect()
        }
        Operation::Mkdir(_) => Vec::new(),
    }
}

impl Build {
    /// Requests the files of the contexts that the plan reads and the cache lacks.
    ///
    /// # Errors
    /// A context lacks a source.
    pub async fn request_files(&self, plan: &Plan) -> Result<()> {
        let mut selected = Vec::new();
        for step in Vec::from_iter(plan.stages.iter().flat_map(|stage| &stage.steps)) {
            for (root, query) in queries(&step.operation) {
                if matches!(root, Root::Context(_)) {
                    selected.push(
                        self.select(root, query)
                            .await
                            .map_err(|error| self.at(step.line, &error))?,
                    );
                }
            }
        }
        let cache = self.shared.cache.clone();
        let pins = self.pins.clone();
        let digests = blocking(move || {
            let files =
                selected.iter().flat_map(|all| all.iter()).flat_map(Selection::cached_files);
            Ok(cache.request_files(BTreeSet::from_iter(files).into_iter().cloned(), &pins))
        })
        .await?;
        if !digests.is_empty() {
            self.inputs.missing.get_or_init(|| digests.clone());
            self.progress.send(Event::Upload { digests }).await;
        }
        Ok(())
    }

    /// Waits for the files of one input, while the upload of others may continue.
    pub async fn wait_for(&self, input: &Input<'_>) -> Result<()> {
        if matches!(input, Input::Files(Root::Image(_) | Root::Stage(_), _)) {
            return Ok(());
        }
        let selections = self.selections(input).await?;
        let digests = Vec::from_iter(selections.iter().flat_map(Selection::cached_files).cloned());
        self.progress.until_cancelled(self.shared.cache.wait_for_files(&digests)).await
    }

    pub async fn wait_for_upload(&self) -> Result<()> {
        let missing = self.inputs.missing.get().map_or(&[][..], Vec::as_slice);
        self.progress.until_cancelled(self.shared.cache.wait_for_files(missing)).await
    }

    /// The inputs of an operation. A copy has one for each source.
    pub async fn inputs_of<'a>(&self, operation: &'a Operation) -> Result<Vec<Input<'a>>> {
        let files = |(root, query)| Input::Files(root, query);
        let Operation::Copy(copy) = operation else {
            return Ok(queries(operation).into_iter().map(files).collect());
        };
        let file = |name: &str, content, mode, mtime| {
            let item = Item { kind: Kind::File(content), attributes: Attributes::new(mode, mtime) };
            Some(Input::Selected(Arc::new([Selection::file(name, item)])))
        };
        let mut inputs = Vec::new();
        for source in &copy.sources {
            inputs.extend(match source {
                CopySource::Path { .. } => of_source(copy, source).map(files),
                CopySource::Inline { name, contents } => file(
                    name,
                    Content::Inline(contents.clone()),
                    0o644,
                    jiff::Timestamp::now().as_second(),
                ),
                CopySource::Url { url, name, checksum, .. } => {
                    let downloaded = self.download(url, checksum.as_deref()).await;
                    let failed = || format!("failed to download {}", download::redacted(url));
                    let (digest, mtime) = downloaded.with_context(failed)?;
                    let size = self.shared.cache.files().join(&digest).metadata()?.len();
                    file(name, Content::Cached { digest, size }, 0o600, mtime)
                }
            });
        }
        Ok(inputs)
    }

    /// Stores a download in the cache, and returns its digest and modification time. A checksum identifies the file, so
    /// the server is contacted only if the cache lacks it.
    async fn download(&self, url: &str, checksum: Option<&str>) -> Result<(String, i64)> {
        let expected = checksum.map(|checksum| checksum.trim_start_matches("sha256:").to_owned());
        let cache = self.shared.cache.clone();
        let pins = self.pins.clone();
        if let Some(digest) = expected.clone() {
            let cache = cache.clone();
            let pins = pins.clone();
            let wanted = [digest.clone()];
            if blocking(move || Ok(cache.request_files(wanted, &pins))).await?.is_empty() {
                return Ok((digest, 0));
            }
        }
        let (mtime, content) =
            self.progress.until_cancelled(download::get(&*self.node, url)).await??;
        let cancel = self.progress.cancel.clone();
        let cancelled = futures::stream::iter([cancel.clone()]).filter_map(async |cancel| {
            cancel.is_cancelled().then(|| Err(std::io::Error::other(CANCELLED)))
        });
        let content = content.take_until(cancel.cancelled_owned()).chain(cancelled).boxed();
        let content = SyncIoBridge::new(StreamReader::new(content));
        Ok((
            blocking(move || cache.insert_file(content, expected.as_deref(), Some(&pins))).await?,
            mtime,
        ))
    }

    /// The digest of an input's files. For a snapshot it is cached, so that an unchanged build mounts nothing.
    pub async fn digest(&self, input: &Input<'_>) -> Result<String> {
        let compute = async {
            let selections = self.selections(input).await?;
            blocking(move || copy::digest_of(&selections)).await
        };
        let Input::Files(root @ (Root::Image(_) | Root::Stage(_)), query) = input else {
            return compute.await;
        };
        let cache = &self.shared.cache;
        let key = digest::of_value(&("files", self.layers(root).await?.chain_id, query));
        let _lock = self.progress.until_cancelled(cache.lock_step(&key)).await?;
        if let Some(record) = cache.record(&key, &self.pins) {
            return Ok(record.digest);
        }
        let digest = compute.await?;
        cache.insert_record(&key, StepResult::new(digest.clone(), None), &self.pins).await?;
        Ok(digest)
    }

    pub async fn selections(&self, input: &Input<'_>) -> Result<Selections> {
        match input {
            Input::Files(root, query) => self.select(root, query.clone()).await,
            Input::Selected(selections) => Ok(selections.clone()),
        }
    }

    pub async fn select(&self, root: &Root, query: Query) -> Result<Selections> {
        let key = (root.clone(), query.clone());
        if let Some(known) = self.inputs.selections.lock().get(&key) {
            return Ok(known.clone());
        }
        let tree: Arc<dyn Tree> = match (root, self.mounted(root).await?) {
            (_, Some(directory)) => Arc::new(Directory(directory)),
            (Root::Context(name), None) => {
                self.inputs.contexts.get(name).context("the request lacks a named context")?.clone()
            }
            (_, None) => Arc::new(Context::default()),
        };
        let selections: Selections = blocking(move || query.select(&*tree)).await?.into();
        self.inputs.selections.lock().insert(key, selections.clone());
        Ok(selections)
    }

    /// The directory on which an image or a stage is mounted until the build ends; `None` for a root without layers.
    pub async fn mounted(&self, root: &Root) -> Result<Option<PathBuf>> {
        let Some(chain) = self.layers(root).await?.chain_id else { return Ok(None) };
        let mut mounts = self.inputs.mounts.lock().await;
        if !mounts.contains_key(&chain) {
            let snapshot =
                Snapshot::prepare(&self.shared, self.lease().await?, Some(chain.clone())).await?;
            mounts.insert(chain.clone(), snapshot.mount(false).await?);
        }
        Ok(Some(mounts[&chain].path().to_owned()))
    }
}
