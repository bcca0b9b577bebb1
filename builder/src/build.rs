//! One build: plans it, executes its stages concurrently, stores the image and cleans up.

use crate::cache::Pins;
use crate::image::Layers;
use crate::inputs::{self, Inputs};
use crate::node::Node;
use crate::progress::Progress;
use crate::run::{Sandboxes, Secrets};
use crate::shared::Shared;
use crate::task::CANCELLED;
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use futures::future::join_all;
use rkube_cri::Map;
use rkube_cri::oci::{self, Descriptor, Manifest};
use rkube_cri::store::Resource;
use rkube_dockerfile::protocol::{BuildRequest, Built, Event, VERSION};
use rkube_dockerfile::{
    Dockerfile, Image, ImageName, ImageUse, MAX_CONFIG_BYTES, Plan, Platform, Root, Stage,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use tokio::sync::{OnceCell, watch};

/// The state of a build that its stages share.
pub struct Build {
    pub shared: Arc<Shared>,
    pub node: Arc<dyn Node>,
    pub progress: Progress,
    pub pins: Arc<Pins>,
    pub secrets: Secrets,
    pub inputs: Inputs,
    pub sandboxes: Sandboxes,
    /// The name of the Dockerfile in messages.
    file: String,
    /// The manifest and the layers of each image.
    images: OnceLock<BTreeMap<ImageName, (Descriptor, Layers)>>,
    /// The results of the finished stages, by index.
    stages: watch::Sender<BTreeMap<usize, Layers>>,
    lease: OnceCell<String>,
    images_held: OnceCell<()>,
}

/// Runs a build. The client receives the result before the cleanup.
pub async fn run(
    shared: Arc<Shared>,
    node: Arc<dyn Node>,
    request: BuildRequest,
    progress: Progress,
) {
    let mut build = Build {
        shared: shared.clone(),
        node,
        progress,
        pins: Arc::new(Pins::new()),
        secrets: Secrets::default(),
        inputs: Inputs::default(),
        sandboxes: Sandboxes::default(),
        file: request.dockerfile_name.clone(),
        images: OnceLock::new(),
        stages: watch::Sender::default(),
        lease: OnceCell::new(),
        images_held: OnceCell::new(),
    };
    let turn = build.progress.until_cancelled(shared.builds.acquire());
    let permit = build.progress.supervise(&*build.node, turn).await;
    let result = match build.accept(request).await {
        Ok(request) => build.progress.supervise(&*build.node, build.execute(&request)).await,
        Err(error) => Err(error),
    };
    let last = result.map_or_else(|error| build.progress.fail(None, &error), Event::Built);
    let Build { node, progress, pins, inputs, sandboxes, lease, .. } = build;
    // A client that prunes the cache next must find the entries unused.
    drop(pins);
    progress.send(last).await;
    drop(progress);
    tokio::join!(inputs.close(), sandboxes.remove(&*node));
    if let Some(lease) = lease.get() {
        shared.delete_lease(lease).await;
    }
    drop(permit);
}

impl Build {
    /// Takes the contexts and the secrets out of a request, and returns the rest.
    async fn accept(&mut self, mut request: BuildRequest) -> Result<BuildRequest> {
        ensure!(
            request.version == VERSION,
            "the node uses version {VERSION} of the build protocol and the client version {}; use the same release for both",
            request.version
        );
        self.secrets = Secrets::decode(std::mem::take(&mut request.secrets))?;
        let named = std::mem::take(&mut request.named_contexts);
        self.inputs = Inputs::new(std::mem::take(&mut request.context), named).await?;
        Ok(request)
    }

    async fn execute(&self, request: &BuildRequest) -> Result<Built> {
        let plan = self.plan(request).await?;
        if plan.needs_whole_contexts && !request.whole_contexts {
            self.progress.send(Event::Incomplete).await;
            bail!("an ONBUILD instruction reads files that the client has not listed");
        }
        for message in plan.warnings.iter().cloned() {
            self.progress.send(Event::Warning { message }).await;
        }
        self.request_files(&plan).await?;
        let stages = plan.stages.iter().enumerate().map(async |(index, stage)| {
            let is_named = |name: &String| name.eq_ignore_ascii_case(&stage.name);
            let no_cache = request.no_cache || request.no_cache_stages.iter().any(is_named);
            match self.execute_stage(stage, no_cache).await {
                Ok(layers) => self.stages.send_modify(|stages| drop(stages.insert(index, layers))),
                Err(error) => drop(self.progress.fail(None, &error)),
            }
        });
        join_all(Vec::from_iter(stages)).await;
        // The client expects a response to its upload, even if every step was cached.
        self.wait_for_upload().await?;
        let target = plan.stages.last().context("the Dockerfile has no stage")?;
        let layers = self.layers(&Root::Stage(plan.stages.len() - 1)).await?;
        self.store_image(&layers, target.image.clone()).await.context("failed to store the image")
    }

    async fn plan(&self, request: &BuildRequest) -> Result<Plan> {
        let dockerfile = Dockerfile::parse(&self.file, request.dockerfile.clone().into_bytes())?;
        let selected =
            dockerfile.select(&request.options, &Platform::linux(std::env::consts::ARCH))?;
        let mut names = BTreeSet::new();
        let uses =
            Vec::from_iter(selected.images().iter().filter(|image| names.insert(&image.name)));
        let resolved = uses.into_iter().map(async |ImageUse { name, line }| {
            let resolved = self.report(format!("FROM {}", name.reference), *line, async |_| {
                Ok((self.resolve(name).await?, false))
            });
            anyhow::Ok((name.clone(), resolved.await?))
        });
        let mut configs = BTreeMap::new();
        let mut images = BTreeMap::new();
        for resolved in join_all(Vec::from_iter(resolved)).await {
            let (name, (config, manifest, layers)) = resolved?;
            configs.insert(name.clone(), config);
            images.insert(name, (manifest, layers));
        }
        self.images.get_or_init(|| images);
        Ok(selected.plan(&configs)?)
    }

    async fn resolve(&self, name: &ImageName) -> Result<(Image, Descriptor, Layers)> {
        let image = self.progress.until_cancelled(self.node.resolve(&name.reference)).await??;
        let config: Image = serde_json::from_slice(&image.config)
            .context("the image has an invalid configuration")?;
        let found = config.platform();
        ensure!(
            config.architecture.is_empty() || name.platform.executes(&found),
            "the node has {} for {found}, and cannot pull it for {}",
            name.reference,
            name.platform
        );
        Ok((config, image.descriptor.clone(), Layers::of_image(&image)?))
    }

    async fn execute_stage(&self, stage: &Stage, no_cache: bool) -> Result<Layers> {
        let mut layers = self.layers(&stage.base).await?;
        for (index, step) in stage.steps.iter().enumerate() {
            // A step begins when the stages that it reads have finished.
            for (root, _) in inputs::queries(&step.operation) {
                self.layers(root).await?;
            }
            let name =
                format!("[{} {}/{}] {}", stage.name, index + 1, stage.steps.len(), step.text);
            let remaining = &stage.steps[index..];
            let applied = self
                .report(name, step.line, |number| self.step(layers, remaining, no_cache, number));
            layers = applied.await?;
        }
        Ok(layers)
    }

    /// Reports the start and the end of a step. `work` receives the step's number, and also returns whether the result
    /// was cached.
    async fn report<T, F: Future<Output = Result<(T, bool)>>>(
        &self,
        name: String,
        line: usize,
        work: impl FnOnce(u32) -> F,
    ) -> Result<T> {
        ensure!(!self.progress.cancel.is_cancelled(), CANCELLED);
        let step = self.progress.start(name).await;
        let result = work(step).await.map_err(|error| self.at(line, &error));
        let (result, cached) =
            result.inspect_err(|error| drop(self.progress.fail(Some(step), error)))?;
        self.progress.send(Event::Finished { step, cached }).await;
        Ok(result)
    }

    /// Adds the position of an instruction to an error.
    pub fn at(&self, line: usize, error: &anyhow::Error) -> anyhow::Error {
        anyhow!("{}:{line}: {error:#}", self.file)
    }

    /// The layers of an image or a stage, for which it waits. Other roots have none.
    pub async fn layers(&self, root: &Root) -> Result<Layers> {
        match root {
            Root::Scratch | Root::Context(_) => Ok(Layers::default()),
            Root::Image(name) => {
                let image = self.images.get().and_then(|images| images.get(name));
                Ok(image.with_context(|| format!("{} was not resolved", name.reference))?.1.clone())
            }
            Root::Stage(index) => {
                let mut stages = self.stages.subscribe();
                let finished = stages.wait_for(|stages| stages.contains_key(index));
                Ok(self.progress.until_cancelled(finished).await??[index].clone())
            }
        }
    }

    /// A lease that lasts as long as the build.
    pub async fn lease(&self) -> Result<&str> {
        Ok(self.lease.get_or_try_init(|| self.shared.create_lease()).await?)
    }

    /// Protects the images from removal for the rest of the build. A fully cached build is too short to need that.
    pub async fn hold_images(&self) -> Result<()> {
        let hold = async || {
            let Shared { store, snapshotter, .. } = &*self.shared;
            let lease = self.lease().await?;
            for (manifest, layers) in self.images.get().into_iter().flat_map(BTreeMap::values) {
                store.add_to_lease(lease, &Resource::blob(&manifest.digest)).await?;
                if let Some(chain) = &layers.chain_id {
                    store.add_to_lease(lease, &Resource::snapshot(snapshotter, chain)).await?;
                }
            }
            anyhow::Ok(())
        };
        self.images_held.get_or_try_init(hold).await.map(drop)
    }

    /// Downloads the layers of the base image that the node lacks. containerd skips the download of a layer if it has
    /// a snapshot with the same files, but other nodes and registries need the blob that the manifest names.
    async fn complete_layers(&self, layers: &Layers) -> Result<()> {
        for (name, (_, base)) in self.images.get().into_iter().flatten() {
            for blob in base.blobs.iter().filter(|blob| layers.blobs.contains(blob)) {
                if self.shared.store.blob(&blob.digest).await?.is_none() {
                    let store = self.shared.store.leased(self.lease().await?)?;
                    let fetch = self.node.fetch_layer(&name.reference, blob, &store);
                    self.progress.until_cancelled(fetch).await?.map_err(|why| {
                        anyhow!(
                            "failed to download layer {} of {}: {why}",
                            blob.digest,
                            name.reference
                        )
                    })?;
                }
            }
        }
        Ok(())
    }

    async fn store_image(&self, layers: &Layers, image: Image) -> Result<Built> {
        let config = layers.config(image)?;
        let content = serde_json::to_vec(&config)?;
        ensure!(
            content.len() <= MAX_CONFIG_BYTES,
            "its configuration exceeds the {MAX_CONFIG_BYTES} bytes that nodes read"
        );
        self.complete_layers(layers).await?;
        let manifest = Manifest::new(Descriptor::of(oci::CONFIG, &content), &layers.blobs);
        let mut descriptor = Descriptor::of(oci::MANIFEST, &serde_json::to_vec(&manifest)?);
        // Each write syncs containerd's database, which would dominate the time of an unchanged build.
        if !self.node.is_registered(&descriptor).await {
            let store = self.shared.store.leased(self.lease().await?)?;
            // With this label, containerd counts the image as unpacked and keeps its snapshots.
            let label = format!("containerd.io/gc.ref.snapshot.{}", self.shared.snapshotter);
            let labels = Map::from_iter(layers.chain_id.clone().map(|chain| (label, chain)));
            store.write_document(oci::CONFIG, content.into(), labels).await?;
            descriptor = store.write_manifest(&manifest).await?;
        }
        self.node.register(&descriptor).await?;
        let size = layers.blobs.iter().map(|blob| blob.size).sum();
        Ok(Built { digest: descriptor.digest, id: manifest.config.digest, size, config })
    }
}
