//! Gives the `emptyDir` volumes in memory the owner and the mode of a container's [`Tmpfs`] options.

use super::source_path;
use crate::pod::spec::mounted::mount_at;
use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{Container, Pod, Volume};
use rkube_api::extensions::docker::Tmpfs;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

pub fn is_in_memory(volume: &Volume) -> bool {
    volume.empty_dir.as_ref().and_then(|source| source.medium.as_deref()) == Some("Memory")
}

/// Changes the root of the volume that is mounted at `target`. No container can replace that directory.
pub fn apply(
    pod_dir: &Path,
    pod: &Pod,
    container: &Container,
    target: &str,
    options: Tmpfs,
) -> Result<()> {
    let volume = mount_at(pod, container, target).map(|(_, volume)| volume);
    let volume = volume.filter(|volume| is_in_memory(volume));
    let root = source_path(pod_dir, volume.with_context(|| format!("{target} is no tmpfs"))?);
    chown(&root, options.uid, options.gid)?;
    if let Some(mode) = options.mode {
        fs::set_permissions(&root, Permissions::from_mode(mode))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;
    use serde_json::json;

    #[test]
    fn another_type_of_volume_is_not_changed() {
        let dir = tempfile::tempdir().unwrap();
        let container = json!({"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
        let volume = json!({"name": "v", "hostPath": {"path": dir.path()}});
        let spec = json!({"containers": [container], "volumes": [volume]});
        let pod = serde_json::from_value(json!({"spec": spec})).unwrap();
        let container = serde_json::from_value(container).unwrap();
        let options = Tmpfs { mode: Some(0o777), ..Tmpfs::default() };
        assert_eq!(
            apply(dir.path(), &pod, &container, "/v", options).error_text(),
            "/v is no tmpfs"
        );
    }
}
