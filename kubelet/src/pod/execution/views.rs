//! Builds a container's mounts and block devices from its volumes and the pod's own files.

use crate::pod::spec::env::{Env, expand, is_docker_container};
use crate::pod::spec::start::{TERMINATION_LOG, message_file};
use crate::pod::volumes::{device_path, mount_sub_path, source_path};
use anyhow::{Context as _, Result, anyhow};
use k8s_openapi::api::core::v1::{Container, Pod, Volume, VolumeDevice, VolumeMount};
use rkube_cri::config::{Device, Mount, MountPropagation};
use std::fs;
use std::path::Path;

/// The file by which programs recognize a container of Docker.
const DOCKER_MARKER: &str = "/.dockerenv";

/// All mounts of a container: its volumes, the pod's hosts file, the termination message file and Docker's marker.
///
/// # Errors
/// Names the volume or path that cannot be mounted.
pub fn mounts(
    pod: &Pod,
    container: &Container,
    attempt: u32,
    pod_dir: &Path,
    env: &Env,
) -> Result<Vec<Mount>> {
    let mut mounts = volume_mounts(pod, container, pod_dir, env)?;
    let is_taken = |mounts: &[Mount], path: &str| mounts.iter().any(|m| m.container_path == path);
    if !is_taken(&mounts, "/etc/hosts") {
        mounts.push(file_mount(&pod_dir.join("etc-hosts"), "/etc/hosts"));
    }
    if is_docker_container(pod) && !is_taken(&mounts, DOCKER_MARKER) {
        let file = pod_dir.join("dockerenv");
        fs::write(&file, "").with_context(|| format!("failed to create {}", file.display()))?;
        mounts.push(Mount { readonly: true, ..file_mount(&file, DOCKER_MARKER) });
    }
    let message = container.termination_message_path.as_deref().unwrap_or(TERMINATION_LOG);
    if !message.is_empty() && !is_taken(&mounts, message) {
        let file = message_file(pod_dir, &container.name, attempt);
        create_message_file(&file)
            .with_context(|| format!("failed to create {}", file.display()))?;
        mounts.push(file_mount(&file, message));
    }
    Ok(mounts)
}

pub fn volume_mounts(
    pod: &Pod,
    container: &Container,
    pod_dir: &Path,
    env: &Env,
) -> Result<Vec<Mount>> {
    let wanted = container.volume_mounts.iter().flatten().enumerate();
    wanted.map(|(index, mount)| volume_mount(pod, container, mount, index, pod_dir, env)).collect()
}

fn create_message_file(file: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    fs::create_dir_all(file.parent().unwrap_or(file))?;
    fs::write(file, "")?;
    // Any user in the container may write the termination message.
    fs::set_permissions(file, fs::Permissions::from_mode(0o666))
}

fn file_mount(host: &Path, inside: &str) -> Mount {
    Mount {
        container_path: inside.to_owned(),
        host_path: host.to_string_lossy().into_owned(),
        selinux_relabel: true,
        ..Mount::default()
    }
}

fn volume_mount(
    pod: &Pod,
    container: &Container,
    wanted: &VolumeMount,
    index: usize,
    pod_dir: &Path,
    env: &Env,
) -> Result<Mount> {
    let volume = find(pod, &wanted.name)
        .with_context(|| format!("cannot find volume \"{}\" to mount", wanted.name))?;
    if is_device(pod_dir, &wanted.name) {
        return Err(volume_mode_mismatch(&wanted.name, "Block", "volumeMounts"));
    }
    let source = source_path(pod_dir, volume);
    let host_path = match sub_path(wanted, env) {
        None => source,
        Some(path) => {
            let place = pod_dir.join("subpaths").join(&container.name).join(index.to_string());
            mount_sub_path(&source, &path, &place)?
        }
    };
    let made_of_files = volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.projected.is_some()
        || volume.downward_api.is_some();
    let propagation = match wanted.mount_propagation.as_deref() {
        Some("HostToContainer") => MountPropagation::PropagationHostToContainer,
        Some("Bidirectional") => MountPropagation::PropagationBidirectional,
        _ => MountPropagation::PropagationPrivate,
    };
    Ok(Mount {
        container_path: wanted.mount_path.clone(),
        host_path: host_path.to_string_lossy().into_owned(),
        readonly: wanted.read_only == Some(true)
            || made_of_files
            || volume.image.is_some()
            || is_read_only(volume),
        recursive_read_only: matches!(
            wanted.recursive_read_only.as_deref(),
            Some("Enabled" | "IfPossible")
        ),
        // Host files keep the SELinux labels that the administrator gave them; image and NFS volumes cannot be
        // relabelled.
        selinux_relabel: volume.host_path.is_none()
            && volume.image.is_none()
            && volume.nfs.is_none(),
        propagation: propagation as i32,
        ..Mount::default()
    })
}

/// The part of its volume that a mount selects, unless it is the whole.
pub fn sub_path(mount: &VolumeMount, env: &Env) -> Option<String> {
    match (&mount.sub_path, &mount.sub_path_expr) {
        (Some(path), _) if !path.is_empty() => Some(path.clone()),
        (_, Some(expression)) if !expression.is_empty() => Some(expand(expression, env)),
        _ => None,
    }
}

/// The volumes that a container mounts with a subPath, which the agent must access to resolve it.
pub fn volumes_with_sub_path<'a>(
    pod: &'a Pod,
    container: &'a Container,
) -> impl Iterator<Item = &'a Volume> {
    let is_some = |path: &Option<String>| path.as_ref().is_some_and(|path| !path.is_empty());
    let mounts = container.volume_mounts.iter().flatten();
    let parts = mounts.filter(move |m| is_some(&m.sub_path) || is_some(&m.sub_path_expr));
    parts.filter_map(|mount| find(pod, &mount.name))
}

/// The block devices of a container. Fails if a volume is missing or is not a block device.
pub fn devices(pod: &Pod, container: &Container, pod_dir: &Path) -> Result<Vec<Device>> {
    let wanted = container.volume_devices.iter().flatten();
    let device = |wanted: &VolumeDevice| {
        let name = &wanted.name;
        let volume = find(pod, name).with_context(|| {
            format!("cannot find volume {name:?} to pass into container {:?}", container.name)
        })?;
        if !is_device(pod_dir, name) {
            return Err(volume_mode_mismatch(name, "Filesystem", "volumeDevices"));
        }
        Ok(Device {
            container_path: wanted.device_path.clone(),
            host_path: device_path(pod_dir, name).to_string_lossy().into_owned(),
            permissions: if is_read_only(volume) { "r" } else { "mrw" }.to_owned(),
        })
    };
    wanted.map(device).collect()
}

fn find<'a>(pod: &'a Pod, name: &str) -> Option<&'a Volume> {
    pod.spec.as_ref()?.volumes.iter().flatten().find(|volume| volume.name == name)
}

/// Whether the pod's volume is a block device.
fn is_device(pod_dir: &Path, volume: &str) -> bool {
    device_path(pod_dir, volume).exists()
}

fn volume_mode_mismatch(volume: &str, mode: &str, field: &str) -> anyhow::Error {
    anyhow!("volume {volume} has volumeMode {mode}, but is specified in {field}")
}

/// Whether the pod's spec makes a volume read-only for all containers.
fn is_read_only(volume: &Volume) -> bool {
    let of_claim = volume.persistent_volume_claim.as_ref().and_then(|claim| claim.read_only);
    let of_driver = volume.csi.as_ref().and_then(|source| source.read_only);
    of_claim.or(of_driver) == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;
    use serde_json::json;

    fn pod() -> Pod {
        serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {
                "volumes": [{"name": "cfg", "configMap": {"name": "c"}}, {"name": "tmp", "emptyDir": {}}],
                "containers": [{"name": "a", "image": "busybox", "args": ["$(X)", "y"],
                    "volumeMounts": [{"name": "cfg", "mountPath": "/cfg"},
                                     {"name": "tmp", "mountPath": "/etc/hosts"}]}]
            }
        }))
        .unwrap()
    }

    #[test]
    fn mounts_come_from_volumes_and_the_pod() {
        let dir = tempfile::tempdir().unwrap();
        let pod = pod();
        let container = &pod.spec.as_ref().unwrap().containers[0];
        let list = mounts(&pod, container, 0, dir.path(), &Env::default()).unwrap();
        let paths: Vec<_> = list.iter().map(|m| (m.container_path.as_str(), m.readonly)).collect();
        assert_eq!(paths, [("/cfg", true), ("/etc/hosts", false), ("/dev/termination-log", false)]);
        let mut unknown = container.clone();
        unknown.volume_mounts.as_mut().unwrap()[0].name = "none".into();
        assert!(mounts(&pod, &unknown, 0, dir.path(), &Env::default()).is_err());
    }

    #[test]
    fn block_device_permissions_follow_the_claims_read_only_flag() {
        let dir = tempfile::tempdir().unwrap();
        let claim = |read_only| json!({"claimName": "c", "readOnly": read_only});
        let pod: Pod = serde_json::from_value(json!({"spec": {
            "volumes": [{"name": "disk", "persistentVolumeClaim": claim(false)},
                {"name": "archive", "persistentVolumeClaim": claim(true)},
                {"name": "files", "persistentVolumeClaim": claim(false)}],
            "containers": [{"name": "a", "volumeDevices": [
                {"name": "disk", "devicePath": "/dev/xvda"},
                {"name": "archive", "devicePath": "/dev/xvdb"}]}]}}))
        .unwrap();
        fs::create_dir(dir.path().join("devices")).unwrap();
        for name in ["disk", "archive"] {
            fs::write(device_path(dir.path(), name), "").unwrap();
        }
        let mut container = pod.spec.as_ref().unwrap().containers[0].clone();
        let device = |name: &str, inside: &str, permissions: &str| Device {
            container_path: inside.into(),
            host_path: device_path(dir.path(), name).to_str().unwrap().into(),
            permissions: permissions.into(),
        };
        let expected =
            vec![device("disk", "/dev/xvda", "mrw"), device("archive", "/dev/xvdb", "r")];
        assert_eq!(devices(&pod, &container, dir.path()).unwrap(), expected);
        container.volume_devices.as_mut().unwrap()[0].name = "files".into();
        let device_error =
            "volume files has volumeMode Filesystem, but is specified in volumeDevices";
        assert_eq!(devices(&pod, &container, dir.path()).error_text(), device_error);
        let mount = json!([{"name": "disk", "mountPath": "/d"}]);
        container.volume_mounts = serde_json::from_value(mount).unwrap();
        let mount_error = "volume disk has volumeMode Block, but is specified in volumeMounts";
        let mounted = mounts(&pod, &container, 0, dir.path(), &Env::default());
        assert_eq!(mounted.error_text(), mount_error);
    }
}
