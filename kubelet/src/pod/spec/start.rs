//! Builds a container's CRI config, and reads its termination message.

use super::env::{Env, expand};
use super::resources::linux_resources;
use super::sandbox::pod_labels;
use super::security::{Seccomp, of_container};
use crate::logs::log_files;
use crate::pod::spec::labels::{CONTAINER_NAME, GRACE, HASH, MOUNTS, RESOURCES, STOP_SIGNAL};
use k8s_openapi::api::core::v1::{Container, Pod, VolumeMountStatus};
use rkube_cri::Map;
use rkube_cri::config::{
    ContainerConfig, ContainerMetadata, Device, ImageSpec, KeyValue, LinuxContainerConfig, Mount,
};
use sha2::{Digest, Sha256};
use std::fs;
use std::path::{Path, PathBuf};

/// The default `terminationMessagePath`.
pub const TERMINATION_LOG: &str = "/dev/termination-log";
/// Longer termination messages are truncated.
const MAX_MESSAGE_BYTES: usize = 4096;
/// At most this much of the log becomes the message under `FallbackToLogsOnError`.
const MAX_LOG_MESSAGE_BYTES: usize = 2048;
const MAX_LOG_MESSAGE_LINES: usize = 80;

/// The inputs of a container's CRI config.
#[derive(Debug, Clone)]
pub struct ConfigInputs<'a> {
    pub pod: &'a Pod,
    pub container: &'a Container,
    /// The container's attempt number.
    pub attempt: u32,
    /// The runtime's image reference.
    pub image: &'a str,
    pub env: Env,
    pub mounts: Vec<Mount>,
    /// Block devices.
    pub devices: Vec<Device>,
    /// The `volumeMounts` of its status.
    pub mounted: Vec<VolumeMountStatus>,
    /// The node's memory in bytes.
    pub node_memory: i64,
    /// The node's seccomp settings.
    pub seccomp: Seccomp<'a>,
}

/// Builds the CRI configuration of a container.
pub fn container_config(parts: ConfigInputs<'_>) -> ContainerConfig {
    let ConfigInputs { pod, container, attempt, image, env, .. } = parts;
    let words = |list: &Option<Vec<String>>| {
        list.iter().flatten().map(|word| expand(word, &env)).collect::<Vec<_>>()
    };
    let name = container.name.clone();
    ContainerConfig {
        command: words(&container.command),
        args: words(&container.args),
        working_dir: container.working_dir.clone().unwrap_or_default(),
        mounts: parts.mounts,
        labels: labels(pod, container),
        annotations: annotations(pod, container, &parts.mounted),
        log_path: log_path(&name, attempt),
        stdin: container.stdin == Some(true),
        stdin_once: container.stdin_once == Some(true),
        tty: container.tty == Some(true),
        linux: Some(LinuxContainerConfig {
            resources: Some(linux_resources(pod, container, parts.node_memory)),
            security_context: Some(of_container(pod, container, parts.seccomp)),
        }),
        image: Some(ImageSpec {
            image: image.to_owned(),
            user_specified_image: container.image.clone().unwrap_or_default(),
            ..ImageSpec::default()
        }),
        envs: env.into_pairs().into_iter().map(|(key, value)| KeyValue { key, value }).collect(),
        metadata: Some(ContainerMetadata { name, attempt }),
        devices: parts.devices,
        cdi_devices: Vec::new(),
    }
}

fn labels(pod: &Pod, container: &Container) -> Map {
    let mut labels = pod_labels(pod);
    labels.insert(CONTAINER_NAME.to_owned(), container.name.clone());
    labels
}

fn annotations(pod: &Pod, container: &Container, mounted: &[VolumeMountStatus]) -> Map {
    let grace = pod.spec.as_ref().and_then(|s| s.termination_grace_period_seconds).unwrap_or(30);
    let path = |p: &Option<String>| p.clone().unwrap_or_else(|| TERMINATION_LOG.to_owned());
    let entries = [
        (HASH, hash(container)),
        (GRACE, grace.to_string()),
        (RESOURCES, resources(container)),
        (MOUNTS, serde_json::to_string(mounted).unwrap_or_default()),
        (
            "io.kubernetes.container.terminationMessagePath",
            path(&container.termination_message_path),
        ),
    ];
    let stop_signal =
        container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.stop_signal.clone());
    let entries = entries.into_iter().chain(stop_signal.map(|name| (STOP_SIGNAL, name)));
    entries.map(|(key, value)| (key.to_owned(), value)).collect()
}

/// The container's resources as JSON, for an annotation that later reads rely on.
fn resources(container: &Container) -> String {
    let resources = container.resources.clone().unwrap_or_default();
    serde_json::to_string(&resources).unwrap_or_default()
}

/// A hash that changes when a running container must be recreated, which is when its image changes.
pub fn hash(container: &Container) -> String {
    let image = container.image.as_deref().unwrap_or_default();
    let digest = Sha256::digest(format!("{}\n{image}", container.name));
    rkube_api::hex(&digest[..8])
}

/// A container's log path, relative to the pod's log directory.
pub fn log_path(container: &str, attempt: u32) -> String {
    format!("{container}/{attempt}.log")
}

/// The host file that backs a container's termination message.
pub fn message_file(pod_dir: &Path, container: &str, attempt: u32) -> PathBuf {
    pod_dir.join("containers").join(container).join(format!("{attempt}.message"))
}

/// A container's termination message: its file, or the end of its log under `FallbackToLogsOnError`.
pub fn termination_message(
    container: &Container,
    pod_dir: &Path,
    attempt: u32,
    exit_code: i32,
    log: &Path,
) -> String {
    let file = message_file(pod_dir, &container.name, attempt);
    let text = fs::read(file).unwrap_or_default();
    let text = String::from_utf8_lossy(&text[..text.len().min(MAX_MESSAGE_BYTES)]).into_owned();
    let policy = container.termination_message_policy.as_deref();
    if !text.is_empty() || exit_code == 0 || policy != Some("FallbackToLogsOnError") {
        return text;
    }
    let end = log_files::last_lines(log, MAX_LOG_MESSAGE_LINES).unwrap_or_default();
    let end = String::from_utf8_lossy(end.strip_suffix(b"\n").unwrap_or(&end));
    let from = end.len().saturating_sub(MAX_LOG_MESSAGE_BYTES);
    let from = (from..=end.len()).find(|at| end.is_char_boundary(*at)).unwrap_or(0);
    end[from..].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod() -> Pod {
        serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {"containers": [{"name": "a", "image": "busybox", "args": ["$(X)", "y"]}]}
        }))
        .unwrap()
    }

    #[test]
    fn hash_depends_on_the_image_but_not_on_args() {
        let pod = pod();
        let container = pod.spec.unwrap().containers[0].clone();
        let mut other = container.clone();
        other.args = None;
        assert_eq!(hash(&container), hash(&other));
        other.image = Some("busybox:2".into());
        assert_ne!(hash(&container), hash(&other));
    }

    #[test]
    fn termination_message_falls_back_to_the_log_on_error() {
        let dir = tempfile::tempdir().unwrap();
        let mut container = pod().spec.unwrap().containers[0].clone();
        container.termination_message_policy = Some("FallbackToLogsOnError".into());
        let log = dir.path().join("0.log");
        fs::write(&log, "t stderr F it broke\nt stdout F badly\n").unwrap();
        assert_eq!(termination_message(&container, dir.path(), 0, 1, &log), "it broke\nbadly");
        log_files::rotate(&log, jiff::Timestamp::UNIX_EPOCH, 5).unwrap();
        fs::write(&log, "t stdout P in pie\nt stdout F ces\n").unwrap();
        assert_eq!(
            termination_message(&container, dir.path(), 0, 1, &log),
            "it broke\nbadly\nin pieces"
        );
        assert_eq!(termination_message(&container, dir.path(), 0, 0, &log), "");
    }
}
