//! Keeps a container's writable layer across restarts, as Docker does, once files were synced into it.
//!
//! `containers/NAME/layer.json` in the pod's directory names the instance that has the layer. After the next instance is
//! created and before it starts, the upper directory of that overlay is moved to the new one.

use crate::context::Context;
use crate::files::{read_versioned, remove_dir_if_exists};
use anyhow::{Context as _, Result, anyhow, bail};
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

/// Gives a created instance the marked layer of its predecessor, if there is one.
///
/// # Errors
/// The layer cannot be moved. The instance then starts with the files of its image.
pub async fn carry_over(context: &Context, uid: &str, container: &str, id: &str) -> Result<()> {
    let path = record_path(context, uid, container);
    let Some(Holder { id: previous, .. }) = read_versioned(&path, VERSION)? else { return Ok(()) };
    let moved = move_layer(context, &previous, id).await;
    keep(context, uid, container, id).await?;
    moved.context("failed to keep the files of the previous container")
}

async fn move_layer(context: &Context, from: &str, to: &str) -> Result<()> {
    let runtime = &context.runtime;
    let statuses = tokio::try_join!(runtime.container_status(from), runtime.container_status(to));
    let (old, new) = statuses.map_err(|error| anyhow!(error.message))?;
    if old.image_ref != new.image_ref {
        return Ok(());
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
