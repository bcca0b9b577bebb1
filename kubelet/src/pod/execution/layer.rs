//! Keeps a container's writable layer across restarts, as Docker does: always that of a [kept](crate::pod::rules::kept) container,
//! and that of any other once files were synced into it.
//!
//! For the latter, `containers/NAME/layer.json` in the pod's directory names the instance that has the layer. After the
//! next instance is created and before it starts, the upper directory of that overlay is moved to the new one.
//!
//! An instance that has started without the layer replaces its holder. So only a response of the runtime shows that the
//! layer cannot be kept, and any other failure prevents the start.

use super::actions::Job;
use super::runtime_queries::retry_until_response;
use crate::context::Context;
use crate::host::files::{read_versioned, remove_dir_if_exists};
use crate::pod::state::is_outdated;
use crate::pod::volumes::source_path;
use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::{Container, Volume};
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
    let write = move || -> io::Result<()> {
        fs::create_dir_all(path.parent().unwrap_or(&path))?;
        file::write(&path, &serde_json::to_vec(&Holder { version: VERSION, id })?, file::PUBLIC)
    };
    let written =
        tokio::task::spawn_blocking(write).await.unwrap_or_else(|error| Err(error.into()));
    written.context("failed to record the container's writable layer")
}

impl Job {
    fn holder(&self, container: &str) -> Option<&cri::Container> {
        self.holders.iter().find(|holder| holder.name == container)
    }

    /// The image below a kept container's files, although its name may mean another one by now.
    pub(crate) async fn kept_image(&self, spec: &Container) -> Option<String> {
        let holder = self.holder(&spec.name).filter(|holder| !is_outdated(holder, spec))?;
        image_id(&self.context, &holder.image_ref).await
    }

    /// Before a kept container restarts, saves its earlier logs and empties the volumes in memory that are its own.
    pub(crate) async fn prepare_restart(&self, spec: &Container) {
        let (Some(holder), Some(pod)) = (self.holder(&spec.name), &self.pod.spec) else { return };
        let config = &self.context.config;
        let attempt = holder.attempt;
        let is_own = |volume: &&Volume| {
            let mounts =
                |c: &&Container| c.volume_mounts.iter().flatten().any(|m| m.name == volume.name);
            volume
                .empty_dir
                .as_ref()
                .is_some_and(|source| source.medium.as_deref() == Some("Memory"))
                && pod.containers.iter().filter(mounts).map(|c| &c.name).eq([&spec.name])
        };
        let pod_dir = config.pod_dir(&self.uid());
        let own = pod.volumes.iter().flatten().filter(is_own);
        let own = Vec::from_iter(own.map(|volume| source_path(&pod_dir, volume)));
        let log = self.log_of(&spec.name, attempt);
        let max_bytes = config.container_log_max_size;
        let prepare = move || {
            for entry in own.iter().flat_map(fs::read_dir).flatten().flatten() {
                fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()))?;
            }
            crate::logs::log_files::fold_earlier(log.parent().unwrap_or(&log), attempt, max_bytes)
        };
        if let Err(error) =
            tokio::task::spawn_blocking(prepare).await.unwrap_or_else(|e| Err(e.into()))
        {
            self.warn(
                "FailedKeepFiles",
                format!("Failed to prepare the restart of {}: {error}", spec.name),
            );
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
            self.container_event(
                spec,
                EventType::Warning,
                "FailedKeepFiles",
                &format!("{error:#}"),
            );
        };
        let marked: Option<Holder> =
            read_versioned(&record_path(context, &uid, &spec.name), VERSION).unwrap_or_else(
                |error| {
                    warn(error.context(FAILED));
                    None
                },
            );
        let previous = self.holder(&spec.name).map(|holder| &holder.id);
        let Some(previous) = previous.or(marked.as_ref().map(|marked| &marked.id)) else {
            return Ok(());
        };
        match move_layer(context, previous, id, spec).await.context(FAILED) {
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
        let Some(holder) = self.holder(container).filter(|holder| holder.attempt < attempt) else {
            return Ok(());
        };
        let Ok((from, to)) = layers(&self.context, id, &holder.id).await else { return Ok(()) };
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
    let (old, new) = layers(context, from, to).await?;
    ensure!(old.try_exists()?, Loss::Gone);
    let moved = remove_dir_if_exists(&new).and_then(|()| fs::rename(&old, &new));
    recreate(&old);
    recreate(&new);
    Ok(moved?)
}

/// The runtime expects the directory of every layer.
fn recreate(layer: &Path) {
    if let Err(error) = fs::create_dir_all(layer) {
        tracing::warn!(%error, layer = %layer.display(), "failed to create an empty writable layer");
    }
}
