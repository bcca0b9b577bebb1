//! Keeps a container's writable layer across restarts, as Docker does: always that of a [kept](super::kept) container,
//! and that of any other once files were synced into it.
//!
//! For the latter, `containers/NAME/layer.json` in the pod's directory names the instance that has the layer. After the
//! next instance is created and before it starts, the upper directory of that overlay is moved to the new one.

use super::actions::Job;
use super::state::is_outdated;
use super::volumes::source_path;
use crate::context::Context;
use crate::files::{read_versioned, remove_dir_if_exists};
use anyhow::{Context as _, Result, anyhow, bail};
use k8s_openapi::api::core::v1::{Container, Volume};
use rkube_cri as cri;
use rkube_cri::ContainerState;
use rkube_process::file;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::PathBuf;

const VERSION: u32 = 1;

#[derive(Deserialize, Serialize)]
struct Holder {
    version: u32,
    /// The container ID.
    id: String,
}

fn record_path(context: &Context, uid: &str, container: &str) -> PathBuf {
    context.config.pod_dir(uid).join("containers").join(container).join("layer.json")
}

/// Marks the writable layer of the instance `id` for the container's later instances.
///
/// # Errors
/// The record cannot be written.
pub async fn keep(context: &Context, uid: &str, container: &str, id: &str) -> Result<()> {
    let (path, id) = (record_path(context, uid, container), id.to_owned());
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
    pub(super) async fn kept_image(&self, spec: &Container) -> Option<String> {
        let holder = self.holder(&spec.name).filter(|holder| !is_outdated(holder, spec))?;
        Some(self.context.images.inspect(&holder.image_ref).await.ok()??.id)
    }

    /// Before a kept container restarts, saves its earlier logs and empties the volumes in memory that are its own.
    pub(super) async fn prepare_restart(&self, spec: &Container) {
        let (Some(holder), Some(pod)) = (self.holder(&spec.name), &self.pod.spec) else { return };
        let (config, attempt) = (&self.context.config, holder.attempt);
        let is_own = |volume: &&Volume| {
            let mounts =
                |c: &&Container| c.volume_mounts.iter().flatten().any(|m| m.name == volume.name);
            volume
                .empty_dir
                .as_ref()
                .is_some_and(|source| source.medium.as_deref() == Some("Memory"))
                && pod.containers.iter().filter(mounts).map(|c| &c.name).eq([&spec.name])
        };
        let (pod_dir, own) =
            (config.pod_dir(&self.uid()), pod.volumes.iter().flatten().filter(is_own));
        let own = Vec::from_iter(own.map(|volume| source_path(&pod_dir, volume)));
        let (log, max_bytes) = (self.log_of(&spec.name, attempt), config.container_log_max_size);
        let prepare = move || {
            for entry in own.iter().flat_map(fs::read_dir).flatten().flatten() {
                fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()))?;
            }
            crate::log_files::fold_earlier(log.parent().unwrap_or(&log), attempt, max_bytes)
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
    /// The layer cannot be moved. The instance then starts with the files of its image.
    pub(super) async fn carry_over(&self, spec: &Container, id: &str) -> Result<()> {
        let (context, uid) = (&self.context, self.uid());
        let marked: Option<Holder> =
            read_versioned(&record_path(context, &uid, &spec.name), VERSION)?;
        let previous = self.holder(&spec.name).map(|holder| &holder.id);
        let Some(previous) = previous.or(marked.as_ref().map(|marked| &marked.id)) else {
            return Ok(());
        };
        let moved = move_layer(context, previous, id, spec).await;
        if marked.is_some() {
            keep(context, &uid, &spec.name, id).await?;
        }
        moved.context("failed to keep the files of the previous container")
    }

    /// Before an instance of a kept container is removed that never started, returns the layer to its predecessor.
    pub(super) async fn hand_back(&self, container: &str, id: &str, attempt: u32) {
        let Some(holder) = self.holder(container).filter(|holder| holder.attempt < attempt) else {
            return;
        };
        let runtime = &self.context.runtime;
        // The rename fails if the predecessor still has its files.
        if let Ok((from, to)) =
            tokio::try_join!(runtime.writable_layer(id), runtime.writable_layer(&holder.id))
            && fs::rename(&from, to).is_ok()
        {
            let _ = fs::create_dir(from);
        }
    }
}

async fn move_layer(context: &Context, from: &str, to: &str, spec: &Container) -> Result<()> {
    let runtime = &context.runtime;
    let statuses = tokio::try_join!(runtime.container_status(from), runtime.container_status(to));
    let (old, new) = statuses.map_err(|error| anyhow!(error.message))?;
    if is_outdated(&old, spec) {
        return Ok(());
    }
    if old.image_ref != new.image_ref {
        // One image may have several references.
        let id = async |image| Some(context.images.inspect(image).await.ok()??.id);
        let (old, new) = (id(&old.image_ref).await, id(&new.image_ref).await);
        if old.is_none() || old != new {
            bail!("its image has changed");
        }
    }
    if old.state != ContainerState::Exited {
        bail!("it has not exited");
    }
    let layers = tokio::try_join!(runtime.writable_layer(from), runtime.writable_layer(to));
    let (old, new) = layers.map_err(|error| anyhow!(error.message))?;
    let moved = remove_dir_if_exists(&new).and_then(|()| fs::rename(&old, &new));
    // The runtime expects both directories.
    let restored = fs::create_dir_all(&old).and(fs::create_dir_all(&new));
    Ok(moved.and(restored)?)
}
