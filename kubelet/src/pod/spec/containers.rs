//! Looks up the containers in a pod spec and their roles.

use k8s_openapi::api::core::v1::{Container, EphemeralContainer, Pod};
use rkube_api::object::typed::is_sidecar;
use std::borrow::Cow;

/// The role of a container in the pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Runs to completion before the others.
    Init,
    /// An init container that keeps running.
    Sidecar,
    /// A regular application container.
    Main,
    /// Added to a running pod for debugging; it does not affect the pod's lifecycle.
    Ephemeral,
}

/// All containers of a pod in start order, except ephemeral ones.
pub fn specs(pod: &Pod) -> impl Iterator<Item = (&Container, Role)> {
    let spec = pod.spec.as_ref();
    let init = spec.and_then(|s| s.init_containers.as_ref()).into_iter().flatten();
    let main = spec.map(|s| s.containers.as_slice()).unwrap_or_default();
    init.map(|c| (c, init_role(c))).chain(main.iter().map(|c| (c, Role::Main)))
}

/// Finds a non-ephemeral container by name.
pub fn find<'a>(pod: &'a Pod, name: &str) -> Option<(&'a Container, Role)> {
    specs(pod).find(|(container, _)| container.name == name)
}

/// Finds a container by name, including ephemeral containers.
pub fn find_any<'a>(pod: &'a Pod, name: &str) -> Option<(Cow<'a, Container>, Role)> {
    let regular = find(pod, name).map(|(spec, role)| (Cow::Borrowed(spec), role));
    let added = || ephemeral(pod).find(|(spec, _)| spec.name == name);
    regular.or_else(|| added().map(|(spec, _)| (Cow::Owned(spec), Role::Ephemeral)))
}

/// The role of an init container.
pub fn init_role(container: &Container) -> Role {
    if is_sidecar(container) { Role::Sidecar } else { Role::Init }
}

/// The ephemeral containers of a pod as specs, each with its `targetContainerName`.
pub fn ephemeral(pod: &Pod) -> impl Iterator<Item = (Container, Option<&str>)> {
    let list = pod.spec.as_ref().and_then(|s| s.ephemeral_containers.as_ref());
    list.into_iter().flatten().map(|e| {
        let target = e.target_container_name.as_deref().filter(|name| !name.is_empty());
        (as_container(e), target)
    })
}

/// Converts an ephemeral container to a `Container`; it has no ports, probes or resources.
fn as_container(spec: &EphemeralContainer) -> Container {
    Container {
        args: spec.args.clone(),
        command: spec.command.clone(),
        env: spec.env.clone(),
        env_from: spec.env_from.clone(),
        image: spec.image.clone(),
        image_pull_policy: spec.image_pull_policy.clone(),
        name: spec.name.clone(),
        security_context: spec.security_context.clone(),
        stdin: spec.stdin,
        stdin_once: spec.stdin_once,
        termination_message_path: spec.termination_message_path.clone(),
        termination_message_policy: spec.termination_message_policy.clone(),
        tty: spec.tty,
        volume_devices: spec.volume_devices.clone(),
        volume_mounts: spec.volume_mounts.clone(),
        working_dir: spec.working_dir.clone(),
        ..Container::default()
    }
}
