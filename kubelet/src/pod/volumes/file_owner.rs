//! Gives a file of a Secret or a ConfigMap the [`FileOwner`] that a container's options name.

use super::source_path;
use crate::pod::spec::mounted::mount_at;
use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{Container, Pod};
use rkube_api::extensions::docker::FileOwner;
use std::os::unix::fs::chown;
use std::path::Path;

/// Changes the file that is mounted at `target`. Only the agent writes to such a volume, so its links stay inside it.
pub fn apply(
    pod_dir: &Path,
    pod: &Pod,
    container: &Container,
    target: &str,
    owner: FileOwner,
) -> Result<()> {
    let mount = mount_at(pod, container, target);
    let mount = mount.filter(|(_, volume)| volume.secret.is_some() || volume.config_map.is_some());
    let file = mount.and_then(|(mount, volume)| {
        Some(source_path(pod_dir, volume).join(mount.sub_path.as_ref()?))
    });
    let file = file.with_context(|| format!("{target} is no file of a Secret or a ConfigMap"))?;
    let FileOwner { uid, gid } = owner;
    chown(file, Some(uid), Some(gid))
        .with_context(|| format!("failed to give {target} to {uid}:{gid}"))
}
