//! Decides which of a container's volumes are filled from its image (`ContainerOptions::populate`), and fills them.
//!
//! The agent writes as root, so it does only what the pod could do under the Pod Security level that admits it: see
//! [`why_not`] and [`Privileges`].

use super::fill::{self, Privileges};
use super::ownership::Group;
use super::source::files_path;
use super::{claim, image, in_background, subpath};
use crate::context::Context;
use crate::host::rooted::Handle;
use crate::pod::execution::views::sub_path;
use crate::pod::spec::env::Env;
use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::{Container, PersistentVolumeSpec, Pod, Volume, VolumeMount};
use kube::ResourceExt;
use rkube_runtime::EventType;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Fills the empty volumes that a container's options list.
///
/// # Errors
/// Names the mount path and the cause.
pub async fn run(
    context: &Context,
    pod: &Pod,
    container: &Container,
    image: &str,
    env: &Env,
) -> Result<()> {
    let paths =
        rkube_api::extensions::docker::container_options(&pod.metadata, &container.name)?.populate;
    let mounts = container.volume_mounts.iter().flatten();
    for mount in mounts.filter(|mount| paths.contains(&mount.mount_path)) {
        let path = &mount.mount_path;
        let warning = populate(context, pod, container, image, mount, sub_path(mount, env)).await;
        let warning = warning
            .with_context(|| format!("failed to fill the volume at {path} from the image"))?;
        if let Some(warning) = warning {
            let name = container.name.as_str();
            let message = format!("Volume at {path}: {warning}");
            context.recorder.pod(pod, Some(name), EventType::Warning, "NotPopulated", message);
        }
    }
    Ok(())
}

/// Fills one volume. Returns a description of what was left out.
async fn populate(
    context: &Context,
    pod: &Pod,
    container: &Container,
    image: &str,
    mount: &VolumeMount,
    sub_path: Option<String>,
) -> Result<Option<String>> {
    let spec = pod.spec.as_ref().context("the pod has no spec")?;
    let volume = spec.volumes.iter().flatten().find(|volume| volume.name == mount.name);
    let volume = volume.context("the pod has no such volume")?;
    let bound = claim::find(pod, volume, &context.objects).await?;
    if let Some(why) = why_not(volume, bound.as_ref().and_then(|b| b.volume.spec.as_ref())) {
        return Ok(Some(format!("not filled from the image, because {why}")));
    }
    let uid = pod.uid().unwrap_or_default();
    let pod_dir = context.config.pod_dir(&uid);
    let root = files_path(&pod_dir, &volume.name);
    let key = root.metadata().with_context(|| root.display().to_string())?;
    // The guard moves to each blocking task, which outlives a cancelled start.
    let guard = context.writing.acquire(&format!("{}:{}", key.dev(), key.ino())).await;
    let inspect = move || -> io::Result<_> {
        let target = Handle::from(subpath::find(&root, sub_path.as_deref().unwrap_or_default())?);
        Ok(fill::recover(&target)?.then_some((target, guard)))
    };
    let empty = in_background(move || Ok(inspect()?)).await?;
    let Some((target, guard)) = empty else { return Ok(None) };

    let source = PathBuf::from(&mount.mount_path);
    let privileges = privileges(container);
    let group =
        spec.security_context.as_ref().and_then(|context| context.fs_group?.try_into().ok());
    let copy = move |image: &Path| {
        let _guard = guard;
        let left_out = fill::fill(&target, &Handle::open(image)?, &source, privileges)?;
        if let Some(id) = group {
            Group { id, only_if_root_differs: false }.apply(&target.join("."))?;
        }
        Ok(left_out)
    };
    let runtime = context.runtime.as_ref();
    let left_out = image::with_files(runtime, &pod_dir, &uid, &container.name, image, copy).await?;
    Ok((left_out > 0).then(|| {
        format!("left out {left_out} device nodes, sockets or file privileges of the image")
    }))
}

/// Why a volume is never filled. `bound` is the PersistentVolume of a claim.
///
/// The remaining volumes are those whose files the pod can already take over with `fsGroup`.
fn why_not(volume: &Volume, bound: Option<&PersistentVolumeSpec>) -> Option<&'static str> {
    let claim = volume.persistent_volume_claim.as_ref();
    let is_read_only = |spec: &PersistentVolumeSpec| {
        claim.is_some_and(|claim| claim.read_only == Some(true))
            || spec.csi.as_ref().is_some_and(|csi| csi.read_only == Some(true))
    };
    let is_shared = |spec: &PersistentVolumeSpec| {
        spec.access_modes.iter().flatten().any(|mode| mode.ends_with("Many"))
    };
    match (&volume.empty_dir, bound) {
        // The memory would be charged to the agent instead of the pod.
        (Some(empty), _) => {
            (empty.medium.as_deref() == Some("Memory")).then_some("it is in memory")
        }
        (None, None) => Some("it is neither a claim nor an emptyDir"),
        (None, Some(spec)) if spec.host_path.is_some() => Some("it is a hostPath"),
        (None, Some(spec)) if spec.nfs.is_some() || is_shared(spec) => {
            Some("other nodes may use it at the same time")
        }
        (None, Some(spec)) => is_read_only(spec).then_some("it is read-only"),
    }
}

/// The level `restricted` requires `allowPrivilegeEscalation: false`. Any other pod may run as root with the default
/// capabilities, and so create privileged files itself.
pub fn privileges(container: &Container) -> Privileges {
    match container.security_context.as_ref().and_then(|c| c.allow_privilege_escalation) {
        Some(false) => Privileges::Drop,
        _ => Privileges::Keep,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn only_writable_single_node_claims_and_empty_dirs_on_disk_are_filled() {
        let is_filled = |mut volume: Value, bound: Value| {
            volume["name"] = "v".into();
            let bound: Option<PersistentVolumeSpec> = serde_json::from_value(bound).unwrap();
            why_not(&serde_json::from_value(volume).unwrap(), bound.as_ref()).is_none()
        };
        let claim =
            |read_only| json!({"persistentVolumeClaim": {"claimName": "c", "readOnly": read_only}});
        let local = |mode| json!({"local": {"path": "/v"}, "accessModes": [mode]});
        assert!(is_filled(json!({"emptyDir": {}}), Value::Null));
        assert!(is_filled(claim(false), local("ReadWriteOnce")));
        assert!(!is_filled(json!({"emptyDir": {"medium": "Memory"}}), Value::Null));
        assert!(!is_filled(json!({"hostPath": {"path": "/v"}}), Value::Null));
        assert!(!is_filled(claim(false), json!({"hostPath": {"path": "/v"}})));
        assert!(!is_filled(claim(false), local("ReadWriteMany")));
        assert!(!is_filled(claim(true), local("ReadWriteOnce")));
    }
}
