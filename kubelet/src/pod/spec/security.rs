//! Merges the pod's and the container's security contexts into their CRI form.

use anyhow::{Result, anyhow};
use k8s_openapi::api::core::v1::{
    AppArmorProfile, Container, Pod, PodSecurityContext, PodSpec, SELinuxOptions, SeccompProfile,
    SecurityContext,
};
use rkube_cri::Image;
use rkube_cri::config::{
    Capability, Int64Value, LinuxContainerSecurityContext, LinuxSandboxSecurityContext,
    NamespaceMode, NamespaceOption, SeLinuxOption, SecurityProfile, SupplementalGroupsPolicy,
    security_profile::ProfileType,
};
use std::path::Path;

const MASKED_PATHS: [&str; 12] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];
const READONLY_PATHS: [&str; 5] =
    ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];
/// The prefix of the legacy AppArmor annotation, which is followed by a container's name.
pub const APPARMOR_ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";

/// The node's seccomp settings.
#[derive(Debug, Clone, Copy)]
pub struct Seccomp<'a> {
    /// The directory of `Localhost` profiles.
    pub root: &'a Path,
    /// Containers without a profile get the runtime's default one.
    pub by_default: bool,
}

/// The namespaces of a pod's sandbox and containers.
pub fn namespaces(spec: &PodSpec) -> NamespaceOption {
    let node_or = |host: Option<bool>, otherwise| match host {
        Some(true) => NamespaceMode::Node,
        _ => otherwise,
    };
    let pid = match spec.share_process_namespace {
        Some(true) => NamespaceMode::Pod,
        _ => NamespaceMode::Container,
    };
    NamespaceOption {
        network: node_or(spec.host_network, NamespaceMode::Pod) as i32,
        pid: node_or(spec.host_pid, pid) as i32,
        ipc: node_or(spec.host_ipc, NamespaceMode::Pod) as i32,
        ..NamespaceOption::default()
    }
}

/// The sandbox's security context; its pause process needs no special permissions.
pub fn of_sandbox(spec: &PodSpec) -> LinuxSandboxSecurityContext {
    let is_privileged =
        |c: &Container| c.security_context.as_ref().and_then(|s| s.privileged) == Some(true);
    let all = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let context = spec.security_context.clone().unwrap_or_default();
    LinuxSandboxSecurityContext {
        namespace_options: Some(namespaces(spec)),
        privileged: all.into_iter().any(is_privileged),
        seccomp: Some(profile(ProfileType::RuntimeDefault, "")),
        supplemental_groups: groups(&context),
        supplemental_groups_policy: groups_policy(&context),
        selinux_options: context.se_linux_options.as_ref().map(labels),
        ..LinuxSandboxSecurityContext::default()
    }
}

fn groups(context: &PodSecurityContext) -> Vec<i64> {
    let mut groups = context.supplemental_groups.clone().unwrap_or_default();
    groups.extend(context.fs_group);
    groups
}

fn groups_policy(context: &PodSecurityContext) -> i32 {
    match context.supplemental_groups_policy.as_deref() {
        Some("Strict") => SupplementalGroupsPolicy::Strict as i32,
        _ => SupplementalGroupsPolicy::Merge as i32,
    }
}

fn labels(options: &SELinuxOptions) -> SeLinuxOption {
    let text = |part: &Option<String>| part.clone().unwrap_or_default();
    SeLinuxOption {
        user: text(&options.user),
        role: text(&options.role),
        r#type: text(&options.type_),
        level: text(&options.level),
    }
}

fn apparmor(wanted: &AppArmorProfile) -> SecurityProfile {
    match wanted.type_.as_str() {
        "Localhost" => {
            profile(ProfileType::Localhost, wanted.localhost_profile.as_deref().unwrap_or_default())
        }
        "Unconfined" => profile(ProfileType::Unconfined, ""),
        _ => profile(ProfileType::RuntimeDefault, ""),
    }
}

/// The AppArmor profile that an annotation specifies for a container.
///
/// # Errors
/// The value is not a valid profile.
pub fn annotated_apparmor(
    pod: &Pod,
    container: &Container,
) -> Option<Result<AppArmorProfile, &'static str>> {
    let key = format!("{APPARMOR_ANNOTATION}{}", container.name);
    let value = pod.metadata.annotations.as_ref()?.get(&key)?;
    let localhost_profile = value.strip_prefix("localhost/").map(str::to_owned);
    let kind = match value.as_str() {
        "" => return None,
        "runtime/default" => "RuntimeDefault",
        "unconfined" => "Unconfined",
        _ if localhost_profile.as_ref().is_some_and(|name| !name.is_empty()) => "Localhost",
        _ => return Some(Err("the profile must be runtime/default, localhost/NAME or unconfined")),
    };
    Some(Ok(AppArmorProfile { type_: kind.to_owned(), localhost_profile }))
}

fn profile(kind: ProfileType, local: &str) -> SecurityProfile {
    SecurityProfile { profile_type: kind as i32, localhost_ref: local.to_owned() }
}

fn seccomp(profiles: [Option<&SeccompProfile>; 2], node: Seccomp) -> SecurityProfile {
    let Some(wanted) = profiles.into_iter().flatten().next() else {
        let kind =
            if node.by_default { ProfileType::RuntimeDefault } else { ProfileType::Unconfined };
        return profile(kind, "");
    };
    match wanted.type_.as_str() {
        "RuntimeDefault" => profile(ProfileType::RuntimeDefault, ""),
        "Localhost" => {
            let path = node.root.join(wanted.localhost_profile.as_deref().unwrap_or_default());
            profile(ProfileType::Localhost, &path.to_string_lossy())
        }
        _ => profile(ProfileType::Unconfined, ""),
    }
}

/// A container's security context.
pub fn of_container(
    pod: &Pod,
    container: &Container,
    node: Seccomp,
) -> LinuxContainerSecurityContext {
    let spec = pod.spec.clone().unwrap_or_default();
    let of_pod = spec.security_context.clone().unwrap_or_default();
    let own = container.security_context.clone().unwrap_or_default();
    let privileged = own.privileged == Some(true);
    let unmasked = privileged || own.proc_mount.as_deref() == Some("Unmasked");
    let paths = |list: &[&str]| {
        if unmasked { Vec::new() } else { list.iter().map(|path| (*path).to_owned()).collect() }
    };
    let capabilities = own.capabilities.clone().unwrap_or_default();
    LinuxContainerSecurityContext {
        capabilities: Some(Capability {
            add_capabilities: capabilities.add.unwrap_or_default(),
            drop_capabilities: capabilities.drop.unwrap_or_default(),
            add_ambient_capabilities: Vec::new(),
        }),
        privileged,
        namespace_options: Some(namespaces(&spec)),
        run_as_user: run_as_user(&of_pod, &own).map(|value| Int64Value { value }),
        run_as_group: own.run_as_group.or(of_pod.run_as_group).map(|value| Int64Value { value }),
        readonly_rootfs: own.read_only_root_filesystem == Some(true),
        supplemental_groups: groups(&of_pod),
        supplemental_groups_policy: groups_policy(&of_pod),
        selinux_options: own
            .se_linux_options
            .as_ref()
            .or(of_pod.se_linux_options.as_ref())
            .map(labels),
        apparmor: own
            .app_armor_profile
            .as_ref()
            .or(annotated_apparmor(pod, container).and_then(Result::ok).as_ref())
            .or(of_pod.app_armor_profile.as_ref())
            .map(apparmor),
        no_new_privs: own.allow_privilege_escalation == Some(false) && !privileged,
        masked_paths: paths(&MASKED_PATHS),
        readonly_paths: paths(&READONLY_PATHS),
        seccomp: Some(if privileged {
            profile(ProfileType::Unconfined, "")
        } else {
            seccomp([own.seccomp_profile.as_ref(), of_pod.seccomp_profile.as_ref()], node)
        }),
        ..LinuxContainerSecurityContext::default()
    }
}

/// Makes a container join the PID namespace of another one.
pub fn join_pid_namespace(security: &mut LinuxContainerSecurityContext, target: String) {
    let namespaces = security.namespace_options.get_or_insert_default();
    namespaces.pid = NamespaceMode::Target as i32;
    namespaces.target_id = target;
}

fn run_as_user(of_pod: &PodSecurityContext, own: &SecurityContext) -> Option<i64> {
    own.run_as_user.or(of_pod.run_as_user)
}

/// Fills in the user from the image, because the runtime does not accept a group without a user.
pub fn with_image_user(context: &mut LinuxContainerSecurityContext, image: &Image) {
    if context.run_as_user.is_none() && context.run_as_group.is_some() {
        context.run_as_user = Some(Int64Value { value: image.uid.unwrap_or(0) });
    }
}

/// Whether `runAsNonRoot` applies to a container.
pub fn must_be_non_root(pod: &Pod, container: &Container) -> bool {
    let of_pod = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let own = container.security_context.as_ref().and_then(|own| own.run_as_non_root);
    own.or(of_pod.and_then(|of_pod| of_pod.run_as_non_root)) == Some(true)
}

/// Rejects a container that must not run as root but would.
pub fn verify_non_root(pod: &Pod, container: &Container, image: &Image) -> Result<()> {
    let of_pod = pod.spec.as_ref().and_then(|s| s.security_context.clone()).unwrap_or_default();
    let own = container.security_context.clone().unwrap_or_default();
    if !must_be_non_root(pod, container) {
        return Ok(());
    }
    let name = &container.name;
    match (run_as_user(&of_pod, &own), image.uid, image.username.as_str()) {
        (Some(0), _, _) => {
            Err(anyhow!("container's runAsUser breaks non-root policy (container: {name})"))
        }
        (Some(_), _, _) => Ok(()),
        (None, _, user) if !user.is_empty() => Err(anyhow!(
            "container has runAsNonRoot and image has non-numeric user ({user}), cannot verify user is non-root (container: {name})"
        )),
        (None, Some(uid), _) if uid != 0 => Ok(()),
        (None, _, _) => Err(anyhow!(
            "container has runAsNonRoot and image will run as root (container: {name})"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn node() -> Seccomp<'static> {
        Seccomp { root: Path::new("/s"), by_default: false }
    }

    fn pod(of_pod: serde_json::Value, own: serde_json::Value) -> (Pod, Container) {
        let pod: Pod = serde_json::from_value(json!({"spec": {"securityContext": of_pod,
            "containers": [{"name": "a", "securityContext": own}]}}))
        .unwrap();
        let container = pod.spec.as_ref().unwrap().containers[0].clone();
        (pod, container)
    }

    #[test]
    fn container_security_context_overrides_pod_security_context() {
        let (pod, container) = pod(
            json!({"runAsUser": 1, "runAsGroup": 2, "fsGroup": 3, "supplementalGroups": [4],
                   "seccompProfile": {"type": "RuntimeDefault"},
                   "supplementalGroupsPolicy": "Strict",
                   "seLinuxOptions": {"level": "s0:c1"},
                   "appArmorProfile": {"type": "RuntimeDefault"}}),
            json!({"runAsUser": 5,
                   "appArmorProfile": {"type": "Localhost", "localhostProfile": "mine"}, "allowPrivilegeEscalation": false,
                   "capabilities": {"add": ["NET_ADMIN"], "drop": ["ALL"]}}),
        );
        let context = of_container(&pod, &container, node());
        assert_eq!(context.run_as_user, Some(Int64Value { value: 5 }));
        assert_eq!(context.run_as_group, Some(Int64Value { value: 2 }));
        assert_eq!(context.supplemental_groups, [4, 3]);
        assert!(context.no_new_privs && !context.masked_paths.is_empty());
        assert_eq!(context.seccomp, Some(profile(ProfileType::RuntimeDefault, "")));
        assert_eq!(context.supplemental_groups_policy(), SupplementalGroupsPolicy::Strict);
        assert_eq!(context.selinux_options.unwrap().level, "s0:c1");
        assert_eq!(context.apparmor, Some(profile(ProfileType::Localhost, "mine")));
        assert_eq!(context.capabilities.unwrap().drop_capabilities, ["ALL"]);
    }

    #[test]
    fn a_containers_annotation_overrides_the_pod() {
        let (mut pod, container) =
            pod(json!({"appArmorProfile": {"type": "Unconfined"}}), json!({}));
        let annotation = (format!("{APPARMOR_ANNOTATION}a"), "localhost/mine".to_owned());
        pod.metadata.annotations = Some([annotation].into());
        let context = of_container(&pod, &container, node());
        assert_eq!(context.apparmor, Some(profile(ProfileType::Localhost, "mine")));
    }

    #[test]
    fn run_as_non_root_is_enforced() {
        let root = Image { uid: Some(0), ..Image::default() };
        let user = Image { uid: Some(1000), ..Image::default() };
        let named = Image { username: "app".into(), ..Image::default() };
        let (strict, container) = pod(json!({"runAsNonRoot": true}), json!({}));
        let ok = |image| verify_non_root(&strict, &container, image).is_ok();
        assert_eq!([ok(&root), ok(&user), ok(&named)], [false, true, false]);
        let (given, container) = pod(json!({"runAsNonRoot": true}), json!({"runAsUser": 7}));
        assert!(verify_non_root(&given, &container, &root).is_ok());
    }
}
