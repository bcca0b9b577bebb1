//! Image volumes: an image's files, mounted read-only and `noexec`.
//!
//! The runtime keeps the files under a key until it is explicitly removed. So before the runtime is called, the image
//! is recorded in the pod's directory:
//!
//! - `images/VOLUME/image.json`: the image that the pod has mounted
//! - `images/VOLUME/none`: an empty directory
//!
//! The record lets pod cleanup release the files, even after an agent crash, and marks the image as in use.

use super::mounter::run;
use super::source::{files_path, is_mounted_for_pod};
use crate::host::files::{remove_dir_if_exists, try_names};
use crate::host::mounts::{common_parent, unmount_below};
use crate::host::rooted::if_exists;
use anyhow::{Context as _, Result, anyhow};
use rkube_cri::{Runtime, View};
use rkube_process::file;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

const VERSION: u32 = 1;
/// The mount is local, so a longer wait indicates a failure.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(30);

/// An image that a pod has mounted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ImageRecord {
    version: u32,
    /// The runtime's ID of the image.
    id: String,
    /// The name and digest, as reported in a container's status.
    reference: String,
}

/// Mounts the already pulled images of a container's volumes. Returns their references by volume name.
///
/// # Errors
/// Names the image that cannot be mounted.
pub async fn mount(
    runtime: &dyn Runtime,
    pod_dir: &Path,
    uid: &str,
    volumes: &BTreeMap<&str, String>,
) -> Result<BTreeMap<String, String>> {
    let mut references = BTreeMap::new();
    for (name, image) in volumes {
        let mounted = mount_one(runtime, pod_dir, uid, name, image).await;
        let record = mounted.with_context(|| {
            format!("failed to mount image volume: ImageVolumeMountFailed: image {image:?}")
        })?;
        references.insert((*name).to_owned(), record.reference);
    }
    Ok(references)
}

async fn mount_one(
    runtime: &dyn Runtime,
    pod_dir: &Path,
    uid: &str,
    volume: &str,
    image: &str,
) -> Result<ImageRecord> {
    let home = home(pod_dir, volume);
    let target = files_path(pod_dir, volume);
    if is_mounted_for_pod(pod_dir, volume)? {
        return read(&home)?
            .with_context(|| format!("{} is missing or unreadable", home.display()));
    }
    let record = record(runtime, &home, image).await?;
    for directory in [&home.join("none"), &target] {
        fs::create_dir_all(directory).with_context(|| directory.display().to_string())?;
    }
    let view = runtime.view_image(&record.id, &key(uid, volume)).await;
    let (dir, arguments) =
        command(&view.map_err(|error| anyhow!(error.message))?, &home.join("none"));
    let arguments = arguments.into_iter().chain([target.into()]);
    run("mount", "mount", arguments, &dir, MOUNT_TIMEOUT).await?;
    Ok(record)
}

async fn record(runtime: &dyn Runtime, home: &Path, image: &str) -> Result<ImageRecord> {
    let found = runtime.image_status(image).await.map_err(|error| anyhow!(error.message))?;
    let found = found.context("the image is no longer present on the node")?;
    let reference = found.digests.first().unwrap_or(&found.id).clone();
    let record = ImageRecord { version: VERSION, id: found.id, reference };
    let text = serde_json::to_vec(&record)?;
    fs::create_dir_all(home)
        .and_then(|()| file::write(&home.join("image.json"), &text, file::PUBLIC))
        .with_context(|| home.display().to_string())?;
    Ok(record)
}

/// The writable layer of a container that has never run. It is recorded and released like an image volume.
pub struct InitialLayer {
    /// The runtime's key of the layer.
    pub key: String,
    /// The ID of the image below it.
    pub image: String,
}

/// The name of a volume has no dot.
fn initial_layer_name(container: &str) -> String {
    format!("{container}.layer")
}

pub fn initial_layer(
    pod_dir: &Path,
    uid: &str,
    container: &str,
) -> io::Result<Option<InitialLayer>> {
    let name = initial_layer_name(container);
    let record = read(&home(pod_dir, &name))?;
    Ok(record.map(|record| InitialLayer { key: key(uid, &name), image: record.id }))
}

/// Returns the mount of a container's [`InitialLayer`], which may exist.
pub async fn create_initial_layer(
    runtime: &dyn Runtime,
    pod_dir: &Path,
    uid: &str,
    container: &str,
    image: &str,
) -> Result<View> {
    let name = initial_layer_name(container);
    let record = record(runtime, &home(pod_dir, &name), image).await?;
    Ok(runtime.create_layer(&record.id, &key(uid, &name)).await?)
}

/// Releases a pod's image volumes, once nothing of the pod runs.
///
/// # Errors
/// The runtime does not respond, or unmounting fails.
pub async fn release(runtime: &dyn Runtime, pod_dir: &Path, uid: &str) -> Result<()> {
    for volume in volumes(pod_dir)? {
        release_one(runtime, pod_dir, uid, &volume).await?;
    }
    Ok(())
}

async fn release_one(runtime: &dyn Runtime, pod_dir: &Path, uid: &str, volume: &str) -> Result<()> {
    unmount_below(&files_path(pod_dir, volume))
        .with_context(|| format!("failed to unmount volume {volume}"))?;
    Ok(runtime.remove_view(&key(uid, volume)).await?)
}

/// Mounts a container's image for the duration of `read`, which gets its root and runs on a blocking thread.
///
/// # Errors
/// The image cannot be mounted, or `read` fails.
pub async fn with_files<T: Send + 'static>(
    runtime: &dyn Runtime,
    pod_dir: &Path,
    uid: &str,
    container: &str,
    image: &str,
    read: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T> {
    // The name of a volume has no dot.
    let volume = format!("{container}.image");
    let home = home(pod_dir, &volume);
    let root = files_path(pod_dir, &volume);
    if home.exists() {
        // An interrupted call may have mounted another image.
        release_one(runtime, pod_dir, uid, &volume).await?;
    }
    let mounted = mount_one(runtime, pod_dir, uid, &volume, image).await;
    mounted.with_context(|| format!("failed to mount image {image:?}"))?;
    let result = super::in_background(move || Ok(read(&root)?)).await;
    release_one(runtime, pod_dir, uid, &volume).await?;
    remove_dir_if_exists(&home).with_context(|| home.display().to_string())?;
    result
}

/// The IDs of all images that pods have mounted.
pub fn in_use(pods: &Path) -> io::Result<BTreeSet<String>> {
    let mut ids = BTreeSet::new();
    for pod_dir in try_names(pods)?.iter().map(|uid| pods.join(uid)) {
        for volume in volumes(&pod_dir)? {
            ids.extend(read(&home(&pod_dir, &volume))?.map(|record| record.id));
        }
    }
    Ok(ids)
}

fn home(pod_dir: &Path, volume: &str) -> PathBuf {
    pod_dir.join("images").join(volume)
}

fn volumes(pod_dir: &Path) -> io::Result<Vec<String>> {
    try_names(&pod_dir.join("images"))
}

/// `None` if the record is missing, or of an unknown format.
fn read(home: &Path) -> io::Result<Option<ImageRecord>> {
    let text = if_exists(fs::read(home.join("image.json")))?;
    let record = text.and_then(|text| serde_json::from_slice::<ImageRecord>(&text).ok());
    Ok(record.filter(|record| record.version == VERSION))
}

/// The runtime's snapshot key for an image volume.
fn key(uid: &str, volume: &str) -> String {
    format!("rkube-volume/{uid}/{volume}")
}

/// The working directory and the arguments of `mount`, without the target.
///
/// A container runtime may drop the read-only flag of a bind mount but never that of a filesystem, so the layers are
/// always mounted as a separate overlay. An overlay needs two layers, and the second may be an empty directory. Layers
/// are named relative to their common parent, because the kernel limits mount options to one page.
fn command(view: &View, none: &Path) -> (PathBuf, Vec<OsString>) {
    let lower = view.options.iter().find_map(|option| option.strip_prefix("lowerdir="));
    let mut layers: Vec<&Path> = match lower {
        Some(lower) => lower.split(':').map(Path::new).collect(),
        None if view.options.iter().any(|option| option.ends_with("bind")) => {
            vec![Path::new(&view.source)]
        }
        None => {
            let options = format!("{},ro,noexec", view.options.join(","));
            let arguments = ["-t", &view.kind, "-o", options.trim_matches(','), &view.source];
            return ("/".into(), arguments.map(OsString::from).into());
        }
    };
    let shared = common_parent(&layers);
    if layers.len() == 1 {
        layers.push(none);
    }
    let layers = layers.iter().map(|layer| layer.strip_prefix(&shared).unwrap_or(layer));
    let layers: Vec<_> = layers.map(|layer| layer.to_string_lossy()).collect();
    let others = view.options.iter().filter(|option| {
        lower.is_some() && !option.starts_with("lowerdir=") && !option.ends_with("bind")
    });
    let mut options: Vec<&str> = others.map(String::as_str).collect();
    let lower = format!("lowerdir={}", layers.join(":"));
    options.extend(["ro", "noexec", &lower]);
    let arguments = ["-t", "overlay", "-o", &options.join(","), "overlay"];
    (shared, arguments.map(OsString::from).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount_command(kind: &str, source: &str, options: &[&str]) -> (String, String) {
        let options = options.iter().map(|option| (*option).to_owned()).collect();
        let view = View { kind: kind.into(), source: source.into(), options };
        let (dir, arguments) = command(&view, Path::new("/pod/none"));
        let words: Vec<_> = arguments.iter().map(|word| word.to_str().unwrap()).collect();
        (dir.to_str().unwrap().into(), words.join(" "))
    }

    #[test]
    fn layers_are_mounted_as_a_read_only_noexec_filesystem() {
        let args = |kind, source, options: &[&str]| mount_command(kind, source, options);
        assert_eq!(
            args("overlay", "overlay", &["index=off", "lowerdir=/s/12/fs:/s/3/fs"]),
            ("/s".into(), "-t overlay -o index=off,ro,noexec,lowerdir=12/fs:3/fs overlay".into())
        );
        assert_eq!(
            args("bind", "/s/12/fs", &["ro", "rbind"]),
            ("/s/12".into(), "-t overlay -o ro,noexec,lowerdir=fs:/pod/none overlay".into())
        );
        assert_eq!(args("zfs", "pool/12", &[]), ("/".into(), "-t zfs -o ro,noexec pool/12".into()));
    }
    #[test]
    fn images_mounted_by_pods_are_in_use() {
        let pods = tempfile::tempdir().unwrap();
        for (pod, id) in [("u1", "sha256:1"), ("u2", "sha256:2")] {
            let home = home(&pods.path().join(pod), "tools");
            fs::create_dir_all(&home).unwrap();
            let record = ImageRecord { version: VERSION, id: id.into(), reference: String::new() };
            fs::write(home.join("image.json"), serde_json::to_vec(&record).unwrap()).unwrap();
        }
        fs::create_dir(pods.path().join("u3")).unwrap();
        assert_eq!(
            in_use(pods.path()).unwrap(),
            ["sha256:1", "sha256:2"].map(str::to_owned).into()
        );
        fs::create_dir_all(home(&pods.path().join("u3"), "tools").join("image.json")).unwrap();
        assert!(in_use(pods.path()).is_err(), "an unreadable record may name any image");
    }
}
