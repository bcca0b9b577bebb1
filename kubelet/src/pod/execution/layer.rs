//! Keeps a container's writable layer across restarts, as Docker does: always that of a
//! [kept](crate::pod::rules::kept) container, and that of any other once files were synced into it.
//!
//! For the latter, `containers/NAME/layer.json` in the pod's directory names the instance that has the layer. After the
//! next instance is created and before it starts, the upper directory of that overlay is moved to the new one.
//!
//! The first instance takes over the [`InitialLayer`], if files were copied into the container before.
//!
//! # Guarantees
//!
//! - The layer moves with one rename, only from an instance that has exited, and only onto the same image.
//! - An instance that has started without the layer replaces its holder. So a failed move prevents the start, unless it
//!   is a [`Loss`], which another attempt cannot avoid. A runtime that does not respond is never a loss.
//! - An instance of a kept container that never started returns the layer before it is removed.
//!
//! # Assumptions
//!
//! - The layers of both instances are directories on one file system, which the agent sees at the runtime's paths.
//! - The runtime does not mount the layer of an instance that is only created.
//!
//! # Caveats
//!
//! A container whose spec has changed starts with the files of its image. So does one whose `layer.json` is unreadable,
//! unless it is a kept container.

use super::actions::Job;
use super::runtime_queries::retry_until_response;
use crate::config::KubeletConfig;
use crate::context::Context;
use crate::host::files::{read_versioned, remove_dir_if_exists};
use crate::pod::state::is_outdated;
use crate::pod::volumes::image::{InitialLayer, initial_layer};
use crate::pod::volumes::tmpfs::is_in_memory;
use crate::pod::volumes::{in_background, source_path};
use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, Volume};
use kube::ResourceExt;
use rkube_cri as cri;
use rkube_cri::ContainerState;
use rkube_process::file;
use rkube_runtime::EventType;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::io::ErrorKind::{AlreadyExists, DirectoryNotEmpty, NotFound};
use std::path::{Path, PathBuf};

const VERSION: u32 = 1;

/// The content of `layer.json`.
#[derive(Deserialize, Serialize)]
struct Holder {
    version: u32,
    /// The container ID.
    id: String,
}

/// Why an instance starts with the files of its image.
#[derive(Debug, thiserror::Error)]
enum Loss {
    #[error("it no longer exists")]
    Gone,
    #[error("its image has changed")]
    OtherImage,
    #[error("the runtime's snapshotter is neither overlayfs nor native")]
    Unsupported,
}

fn record_path(context: &Context, uid: &str, container: &str) -> PathBuf {
    context.config.pod_dir(uid).join("containers").join(container).join("layer.json")
}

/// Marks the writable layer of the instance `id` for the container's later instances.
///
/// # Errors
/// The record cannot be written.
pub async fn keep(context: &Context, uid: &str, container: &str, id: &str) -> Result<()> {
    let path = record_path(context, uid, container);
    let id = id.to_owned();
    if read_versioned(&path, VERSION)?.is_some_and(|holder: Holder| holder.id == id) {
        return Ok(());
    }
    let write = move || {
        let json = serde_json::to_vec(&Holder { version: VERSION, id })?;
        fs::create_dir_all(path.parent().unwrap_or(&path))?;
        Ok(file::write(&path, &json, file::PUBLIC)?)
    };
    in_background(write).await.context("failed to record the container's writable layer")
}

/// Whether a volume is an `emptyDir` in memory that no main container but the given one mounts.
fn is_private_tmpfs(pod: &PodSpec, volume: &Volume, container: &str) -> bool {
    let users = pod
        .containers
        .iter()
        .filter(|spec| spec.volume_mounts.iter().flatten().any(|mount| mount.name == volume.name));
    is_in_memory(volume) && users.map(|spec| spec.name.as_str()).eq([container])
}

fn private_tmpfs_paths(config: &KubeletConfig, pod: &Pod, container: &str) -> Vec<PathBuf> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    let pod_dir = config.pod_dir(&pod.uid().unwrap_or_default());
    let volumes = spec.volumes.iter().flatten();
    let private = volumes.filter(|volume| is_private_tmpfs(spec, volume, container));
    private.map(|volume| source_path(&pod_dir, volume)).collect()
}

/// Frees the memory of the volumes that the next start of a pod's stopped containers would empty anyway.
pub fn empty_private_tmpfs(config: &KubeletConfig, pod: &Pod) -> io::Result<()> {
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let mut paths = containers.flat_map(|spec| private_tmpfs_paths(config, pod, &spec.name));
    paths.try_for_each(|path| empty_directory(&path))
}

/// Removes the content of a directory. A directory or an entry that cannot be read is skipped.
fn empty_directory(directory: &Path) -> io::Result<()> {
    let Ok(entries) = fs::read_dir(directory) else { return Ok(()) };
    for entry in entries.flatten() {
        fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()))?;
    }
    Ok(())
}

impl Job {
    fn holder(&self, container: &str) -> Option<&cri::Container> {
        self.holders.iter().find(|holder| holder.name == container)
    }

    /// The image below a kept container's files, although its name may mean another one by now.
    pub(crate) async fn kept_image(&self, spec: &Container) -> Option<String> {
        let image = match self.holder(&spec.name) {
            Some(holder) if is_outdated(holder, spec) => return None,
            Some(holder) => holder.image_ref.clone(),
            // `carry_over` reports an error.
            None => self.initial_layer(&spec.name).ok()??.image,
        };
        image_id(&self.context, &image).await
    }

    fn initial_layer(&self, container: &str) -> io::Result<Option<InitialLayer>> {
        initial_layer(&self.context.config.pod_dir(&self.uid()), &self.uid(), container)
    }

    /// Before a kept container restarts, saves its earlier logs and empties the volumes in memory that only it mounts.
    pub(crate) async fn prepare_restart(&self, spec: &Container) {
        let Some(holder) = self.holder(&spec.name) else { return };
        let config = &self.context.config;
        let tmpfs_paths = private_tmpfs_paths(config, &self.pod, &spec.name);
        let attempt = holder.attempt;
        let log = self.log_of(&spec.name, attempt);
        let max_bytes = config.container_log_max_size;
        let prepare = move || {
            for path in &tmpfs_paths {
                empty_directory(path)?;
            }
            let log_dir = log.parent().unwrap_or(&log);
            Ok(crate::logs::log_files::fold_earlier(log_dir, attempt, max_bytes)?)
        };
        if let Err(error) = in_background(prepare).await {
            let message = format!("Failed to prepare the restart of {}: {error}", spec.name);
            self.warn("FailedKeepFiles", message);
        }
    }

    /// Gives a created instance the layer of its predecessor, if that is to be kept.
    ///
    /// # Errors
    /// The predecessor still has the layer, so the instance must not start.
    pub(crate) async fn carry_over(&self, spec: &Container, id: &str) -> Result<()> {
        const FAILED: &str = "failed to keep the files of the previous container";
        let context = &self.context;
        let uid = self.uid();
        let warn = |error: anyhow::Error| {
            let message = format!("{error:#}");
            self.container_event(spec, EventType::Warning, "FailedKeepFiles", &message);
        };
        let path = record_path(context, &uid, &spec.name);
        let marked: Option<Holder> = match read_versioned(&path, VERSION) {
            Ok(marked) => marked,
            Err(error) => {
                warn(error.context(FAILED));
                None
            }
        };
        let moved = match (self.holder(&spec.name), &marked) {
            (Some(holder), _) => move_layer(context, &holder.id, id, spec).await,
            (None, Some(marked)) => move_layer(context, &marked.id, id, spec).await,
            (None, None) => match self.initial_layer(&spec.name).context(FAILED)? {
                Some(initial) => move_initial_layer(context, &initial, id).await,
                None => return Ok(()),
            },
        };
        match moved.context(FAILED) {
            Err(error) if error.is::<Loss>() => warn(error),
            moved => moved?,
        }
        if marked.is_some() {
            keep(context, &uid, &spec.name, id).await.unwrap_or_else(warn);
        }
        Ok(())
    }

    /// Before an instance of a kept container is removed that never started, returns the layer to its predecessor.
    ///
    /// # Errors
    /// The instance may still have the layer, so it must not be removed.
    pub(crate) async fn hand_back(
        &self,
        container: &str,
        id: &str,
        attempt: u32,
    ) -> io::Result<()> {
        let predecessor = match (self.holder(container), self.initial_layer(container)?) {
            // The holder is the last instance that was started, so only a later one has never started.
            (Some(holder), _) if attempt > holder.attempt => holder.id.clone(),
            (None, Some(initial)) => initial.key,
            _ => return Ok(()),
        };
        let Ok((from, to)) = layers(&self.context, id, &predecessor).await else { return Ok(()) };
        match fs::rename(&from, to) {
            // The predecessor still has its files.
            Err(error) if matches!(error.kind(), DirectoryNotEmpty | AlreadyExists | NotFound) => {
                return Ok(());
            }
            renamed => renamed?,
        }
        recreate(&from);
        Ok(())
    }
}

async fn image_id(context: &Context, reference: &str) -> Option<String> {
    let image = retry_until_response(|| context.runtime.image_status(reference)).await??;
    Some(image.id)
}

/// The writable layers of two instances.
async fn layers(context: &Context, first: &str, second: &str) -> Result<(PathBuf, PathBuf), Loss> {
    let layer = async |id| {
        let response = retry_until_response(|| context.runtime.writable_layer(id)).await;
        response.ok_or(Loss::Gone)?.ok_or(Loss::Unsupported)
    };
    tokio::try_join!(layer(first), layer(second))
}

/// Fails with a [`Loss`] if another attempt cannot succeed either.
async fn move_layer(context: &Context, from: &str, to: &str, spec: &Container) -> Result<()> {
    let status = |id| retry_until_response(move || context.runtime.container_status(id));
    let (old, new) = tokio::join!(status(from), status(to));
    let new = new.context("the new container no longer exists")?;
    let old = old.ok_or(Loss::Gone)?;
    // A container whose spec has changed is a new one, so the missing files are no loss.
    if is_outdated(&old, spec) {
        return Ok(());
    }
    if old.image_ref != new.image_ref {
        // One image may have several references.
        let old_id = image_id(context, &old.image_ref).await;
        let new_id = image_id(context, &new.image_ref).await;
        ensure!(old_id.is_some() && old_id == new_id, Loss::OtherImage);
    }
    ensure!(old.state == ContainerState::Exited, "it has not exited");
    rename_layer(context, from, to).await
}

async fn move_initial_layer(context: &Context, initial: &InitialLayer, to: &str) -> Result<()> {
    let new = retry_until_response(|| context.runtime.container_status(to)).await;
    let new = new.context("the new container no longer exists")?;
    let image = image_id(context, &new.image_ref).await;
    ensure!(image.as_ref() == Some(&initial.image), Loss::OtherImage);
    rename_layer(context, &initial.key, to).await
}

async fn rename_layer(context: &Context, from: &str, to: &str) -> Result<()> {
    let (old_layer, new_layer) = layers(context, from, to).await?;
    ensure!(old_layer.try_exists()?, Loss::Gone);
    let moved = remove_dir_if_exists(&new_layer).and_then(|()| fs::rename(&old_layer, &new_layer));
    recreate(&old_layer);
    recreate(&new_layer);
    Ok(moved?)
}

/// The runtime expects the directory of every layer.
fn recreate(layer: &Path) {
    if let Err(error) = fs::create_dir_all(layer) {
        tracing::warn!(%error, layer = %layer.display(), "failed to create an empty writable layer");
    }
}
