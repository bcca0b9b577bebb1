//! Checks pod fields that need a node feature, or that rkube does not support.
//!
//! A pod never runs with less than it requests. Before its sandbox is created, and before each container start, such
//! fields are checked against the features of the node's runtime and kernel. The first field that cannot be applied is
//! reported by name.
//!
//! SELinux labels are not required on a host without SELinux: manifests set them for hosts that have it and are
//! expected to run elsewhere too. There an event reports that they have no effect.

use crate::host::files::read_optional_text;
use crate::pod::execution::lifecycle;
use crate::pod::spec::security::{APPARMOR_ANNOTATION, annotated_apparmor};
use crate::user_namespaces::{self, IDS_PER_POD};
use anyhow::{Result, anyhow, bail};
use k8s_openapi::api::core::v1::{AppArmorProfile, Container, Pod, PodSpec, VolumeMount};
use kube::ResourceExt;
use rkube_api::extensions::docker::NETWORKS;
use rkube_cri::{Features, Runtime};
use std::path::Path;

/// The node feature that a field needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// SELinux in the kernel and the runtime. On a node without SELinux the field is ignored.
    SeLinux,
    /// AppArmor must be enabled in the kernel.
    AppArmor,
    /// Recursive read-only mounts.
    RecursiveReadOnly,
    /// Recursive read-only mounts if available; otherwise the pod runs without them.
    RecursiveReadOnlyIfPossible,
    /// The runtime can omit the groups that the image defines for a user.
    StrictGroups,
    /// The runtime handler supports user namespaces.
    UserNamespaces,
    /// A feature that no node supports, with the reason.
    Never(&'static str),
}

/// A pod field and the node feature that it requires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Demand {
    /// The field path, such as `spec.hostUsers`.
    pub field: String,
    pub need: Need,
}

/// The features that a node supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct NodeFeatures {
    /// The runtime's features.
    pub runtime: Features,
    /// Whether SELinux is enabled in the kernel.
    pub selinux: bool,
    /// Whether AppArmor is enabled in the kernel, and usable: a user namespace cannot load profiles.
    pub apparmor: bool,
}

impl NodeFeatures {
    /// Detects this node's features for one runtime handler.
    async fn detect(runtime: &dyn Runtime, handler: &str) -> Result<Self> {
        let apparmor = !rkube_process::host::in_user_namespace()
            && read_optional_text("/sys/module/apparmor/parameters/enabled")?.starts_with('Y');
        Ok(Self {
            runtime: runtime.features(handler).await.map_err(|error| anyhow!(error.message))?,
            selinux: Path::new("/sys/fs/selinux/enforce").exists(),
            apparmor,
        })
    }

    /// Returns the reason if the node does not meet a requirement.
    fn lacks(&self, need: Need) -> Option<&'static str> {
        let (met, why) = match need {
            Need::SeLinux => (
                self.runtime.selinux || !self.selinux,
                "SELinux is enabled on this node but not in its container runtime (--selinux)",
            ),
            Need::AppArmor => (self.apparmor, "AppArmor is not enabled on this node"),
            Need::RecursiveReadOnly => (
                self.runtime.recursive_read_only,
                "this node's container runtime or kernel does not support recursive read-only mounts",
            ),
            Need::RecursiveReadOnlyIfPossible => (true, ""),
            Need::StrictGroups => (
                self.runtime.strict_groups,
                "this node's container runtime always adds the groups of the image",
            ),
            Need::UserNamespaces => (
                self.runtime.user_namespaces,
                "the pod's runtime handler on this node does not support user namespaces, \
                 which need containerd 2.0 and runc 1.2 or later",
            ),
            Need::Never(why) => (false, why),
        };
        (!met).then_some(why)
    }
}

/// Checks demands against the node's features. Queries the runtime only if there are demands.
///
/// # Errors
/// Names the field that cannot be applied, and why.
pub async fn verify(
    demands: &[Demand],
    runtime: &dyn Runtime,
    handler: &str,
) -> Result<NodeFeatures> {
    if demands.is_empty() {
        return Ok(NodeFeatures::default());
    }
    let features = NodeFeatures::detect(runtime, handler).await?;
    match unmet(demands, &features) {
        Some(message) => bail!(message),
        None => Ok(features),
    }
}

/// Lists the fields that have no effect on this node.
pub fn without_effect(demands: &[Demand], features: &NodeFeatures) -> Vec<String> {
    if features.selinux && features.runtime.selinux {
        return Vec::new();
    }
    let labels = demands.iter().filter(|demand| demand.need == Need::SeLinux);
    let message = |Demand { field, .. }: &Demand| {
        format!("{field} has no effect: this node and its container runtime don't use SELinux")
    };
    labels.map(message).collect()
}

fn unmet(demands: &[Demand], features: &NodeFeatures) -> Option<String> {
    demands.iter().find_map(|Demand { field, need }| {
        features.lacks(*need).map(|why| format!("{field} cannot be applied: {why}"))
    })
}

/// Collects the requirements of a pod spec.
#[derive(Default)]
struct Collector(Vec<Demand>);

impl Collector {
    fn add_if(&mut self, is_set: bool, field: String, need: Need) {
        if is_set {
            self.0.push(Demand { field, need });
        }
    }

    /// Rejects a field of a pod with a user namespace if one of its IDs does not exist there.
    fn add_if_unmapped<'a>(&mut self, ids: impl IntoIterator<Item = &'a i64>, field: String) {
        let is_unmapped = ids.into_iter().any(|id| *id >= IDS_PER_POD.into());
        let why = "a pod with hostUsers: false has only the IDs 0 to 65535";
        self.add_if(is_unmapped, field, Need::Never(why));
    }
}

/// The demands of a pod, including those of its init and regular containers.
pub fn of_pod(pod: &Pod) -> Vec<Demand> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    let mut found = Collector::default();
    of_spec(spec, &mut found);
    // The kernel forbids the rules that rewrite the ports of the pod's DNS server in such a network namespace.
    let has_networks =
        user_namespaces::is_requested(pod) && pod.annotations().contains_key(NETWORKS);
    let why = "a pod with Docker networks cannot have a user namespace";
    found.add_if(has_networks, "spec.hostUsers".into(), Need::Never(why));
    let main = spec.containers.iter().map(|container| ("containers", container));
    let init = spec.init_containers.iter().flatten().map(|container| ("initContainers", container));
    for (list, container) in init.chain(main) {
        found.0.extend(of_container(pod, list, container));
    }
    found.0
}

fn of_spec(spec: &PodSpec, found: &mut Collector) {
    let mut never = |is_set, field: &str, why| {
        found.add_if(is_set, format!("spec.{field}"), Need::Never(why));
    };
    // Admission rejects such a pod; this covers one that an earlier release accepted.
    let os = spec.os.as_ref().is_some_and(|os| os.name != "linux");
    never(os, "os.name", "this node runs Linux");
    let group = spec.scheduling_group.is_some();
    never(group, "schedulingGroup", "scheduling groups are not supported");
    let own_users = spec.host_users == Some(false);
    found.add_if(own_users, "spec.hostUsers".into(), Need::UserNamespaces);
    let Some(security) = &spec.security_context else { return };
    let field = |name: &str| format!("spec.securityContext.{name}");
    if own_users {
        found.add_if_unmapped(&security.run_as_user, field("runAsUser"));
        found.add_if_unmapped(&security.run_as_group, field("runAsGroup"));
        found.add_if_unmapped(&security.fs_group, field("fsGroup"));
        let groups = security.supplemental_groups.iter().flatten();
        found.add_if_unmapped(groups, field("supplementalGroups"));
    }
    let strict = security.supplemental_groups_policy.as_deref() == Some("Strict");
    found.add_if(strict, field("supplementalGroupsPolicy"), Need::StrictGroups);
    let selinux = security.se_linux_options.is_some();
    found.add_if(selinux, field("seLinuxOptions"), Need::SeLinux);
    let apparmor = security.app_armor_profile.as_ref().is_some_and(is_profile);
    found.add_if(apparmor, field("appArmorProfile"), Need::AppArmor);
}

/// The demands of a container; `list` is the field of the pod's spec that lists it.
pub fn of_container(pod: &Pod, list: &str, container: &Container) -> Vec<Demand> {
    let mut found = Collector::default();
    let field = |name: &str| format!("spec.{list}{{{}}}.{name}", container.name);
    let signal = lifecycle::stop_signal(container).is_some_and(|name| name.is_err());
    found.add_if(signal, field("lifecycle.stopSignal"), Need::Never("Linux has no such signal"));
    for mount in container.volume_mounts.iter().flatten() {
        if let Some(need) = read_only(mount) {
            found.add_if(true, field("volumeMounts.recursiveReadOnly"), need);
        }
    }
    let annotation = format!("metadata.annotations[{APPARMOR_ANNOTATION}{}]", container.name);
    match annotated_apparmor(pod, container) {
        Some(Ok(profile)) => found.add_if(is_profile(&profile), annotation, Need::AppArmor),
        Some(Err(why)) => found.add_if(true, annotation, Need::Never(why)),
        None => {}
    }
    // Checked for each start, because the runtime may have been replaced since the sandbox was created.
    let own_users = user_namespaces::is_requested(pod);
    found.add_if(own_users, "spec.hostUsers".into(), Need::UserNamespaces);
    let Some(security) = &container.security_context else { return found.0 };
    if own_users {
        found.add_if_unmapped(&security.run_as_user, field("securityContext.runAsUser"));
        found.add_if_unmapped(&security.run_as_group, field("securityContext.runAsGroup"));
    }
    // Privileged containers are unconfined.
    let confined = security.privileged != Some(true);
    let selinux = security.se_linux_options.is_some();
    found.add_if(selinux && confined, field("securityContext.seLinuxOptions"), Need::SeLinux);
    let apparmor = security.app_armor_profile.as_ref().is_some_and(is_profile);
    found.add_if(apparmor && confined, field("securityContext.appArmorProfile"), Need::AppArmor);
    found.0
}

fn read_only(mount: &VolumeMount) -> Option<Need> {
    match mount.recursive_read_only.as_deref()? {
        "Enabled" => Some(Need::RecursiveReadOnly),
        "IfPossible" => Some(Need::RecursiveReadOnlyIfPossible),
        _ => None,
    }
}

fn is_profile(profile: &AppArmorProfile) -> bool {
    profile.type_ != "Unconfined"
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn rejection(spec: Value, features: &NodeFeatures) -> Option<String> {
        let pod = serde_json::from_value(json!({"spec": spec})).unwrap();
        unmet(&of_pod(&pod), features)
    }

    fn with(field: &str, value: Value) -> Value {
        let mut spec = json!({"containers": [{"name": "a"}]});
        let pointer = format!("/{}", field.replace('.', "/"));
        let (parent, last) = pointer.rsplit_once('/').unwrap();
        let mut place = &mut spec;
        for part in parent.split('/').skip(1) {
            place = match part.parse::<usize>() {
                Ok(index) => &mut place[index],
                Err(_) => &mut place[part],
            };
        }
        place[last] = value;
        spec
    }

    #[test]
    fn unsupported_fields_are_rejected_by_name() {
        let weak = NodeFeatures::default();
        let runtime = Features {
            selinux: true,
            recursive_read_only: true,
            strict_groups: true,
            cdi: true,
            user_namespaces: true,
        };
        let strong = NodeFeatures { runtime, selinux: true, apparmor: true };
        let profile = json!({"type": "RuntimeDefault"});
        // The field, its value, and whether a node with all features supports it.
        let cases = [
            ("hostUsers", json!(false), true),
            ("os", json!({"name": "windows"}), false),
            ("schedulingGroup", json!({"podGroupName": "g"}), false),
            ("securityContext.supplementalGroupsPolicy", json!("Strict"), true),
            ("securityContext.appArmorProfile", profile.clone(), true),
            ("containers.0.securityContext.appArmorProfile", profile, true),
            ("containers.0.lifecycle.stopSignal", json!("SIGNONE"), false),
        ];
        for (field, value, possible) in cases {
            let spec = with(field, value);
            let message = rejection(spec.clone(), &weak).unwrap_or_default();
            let name = field.rsplit('.').next().unwrap();
            assert!(
                message.contains(name) && message.contains("cannot be applied"),
                "{field}: {message}"
            );
            assert_eq!(rejection(spec, &strong).is_none(), possible, "{field}");
        }
    }

    #[test]
    fn ids_outside_the_user_namespace_are_rejected() {
        let runtime = Features { user_namespaces: true, ..Features::default() };
        let node = NodeFeatures { runtime, ..NodeFeatures::default() };
        for field in [
            "securityContext.runAsUser",
            "securityContext.runAsGroup",
            "securityContext.fsGroup",
            "securityContext.supplementalGroups",
            "containers.0.securityContext.runAsUser",
            "containers.0.securityContext.runAsGroup",
        ] {
            let reject = |id: u32, host_users: bool| {
                let value = if field.ends_with("Groups") { json!([1, id]) } else { json!(id) };
                let mut spec = with(field, value);
                spec["hostUsers"] = host_users.into();
                rejection(spec, &node)
            };
            assert_eq!([reject(65535, false), reject(65536, true)], [None, None], "{field}");
            let name = field.replace(".0", "{a}");
            assert!(reject(65536, false).unwrap().starts_with(&format!("spec.{name} cannot")));
        }
    }

    #[test]
    fn user_namespace_excludes_docker_networks() {
        let runtime = Features { user_namespaces: true, ..Features::default() };
        let reject = |host_users: bool| {
            let metadata = json!({"annotations": {NETWORKS: "{}"}});
            let pod = json!({"metadata": metadata, "spec": with("hostUsers", host_users.into())});
            let demands = of_pod(&serde_json::from_value(pod).unwrap());
            unmet(&demands, &NodeFeatures { runtime, ..NodeFeatures::default() })
        };
        assert!(reject(false).unwrap().contains("Docker networks"));
        assert_eq!(reject(true), None);
    }

    #[test]
    fn universally_supported_values_create_no_demand() {
        let plain = [
            ("hostUsers", json!(true)),
            ("os", json!({"name": "linux"})),
            ("securityContext.supplementalGroupsPolicy", json!("Merge")),
            ("securityContext.appArmorProfile", json!({"type": "Unconfined"})),
            ("containers.0.lifecycle.stopSignal", json!("SIGUSR1")),
            (
                "containers.0.securityContext",
                json!({"privileged": true, "seLinuxOptions": {"level": "s0"}}),
            ),
        ];
        for (field, value) in plain {
            let pod = serde_json::from_value(json!({"spec": with(field, value)})).unwrap();
            assert_eq!(of_pod(&pod), [], "{field}");
        }
    }

    #[test]
    fn selinux_labels_are_required_only_on_selinux_nodes() {
        let level = json!({"level": "s0:c0,c1"});
        for field in
            ["securityContext.seLinuxOptions", "containers.0.securityContext.seLinuxOptions"]
        {
            let pod = serde_json::from_value(json!({"spec": with(field, level.clone())})).unwrap();
            let demands = of_pod(&pod);
            let mut node = NodeFeatures::default();
            assert_eq!(unmet(&demands, &node), None, "{field}");
            let warnings = without_effect(&demands, &node);
            assert!(
                warnings.len() == 1 && warnings[0].contains("seLinuxOptions has no effect"),
                "{warnings:?}"
            );
            node.selinux = true;
            assert!(unmet(&demands, &node).is_some_and(|why| why.contains("seLinuxOptions")));
            node.runtime.selinux = true;
            assert_eq!(unmet(&demands, &node), None, "{field}");
            assert_eq!(without_effect(&demands, &node), Vec::<String>::new());
        }
    }

    #[test]
    fn apparmor_annotation_requires_apparmor_like_the_field() {
        let runs = |value: &str, apparmor| {
            let metadata = json!({"annotations": {(format!("{APPARMOR_ANNOTATION}a")): value}});
            let pod = json!({"metadata": metadata, "spec": {"containers": [{"name": "a"}]}});
            let demands = of_pod(&serde_json::from_value(pod).unwrap());
            unmet(&demands, &NodeFeatures { apparmor, ..NodeFeatures::default() }).is_none()
        };
        let values = ["unconfined", "runtime/default", "localhost/mine", "mine"];
        assert_eq!(values.map(|value| runs(value, false)), [true, false, false, false]);
        assert_eq!(values.map(|value| runs(value, true)), [true, true, true, false]);
    }

    #[test]
    fn recursive_read_only_is_optional_with_if_possible() {
        let mount = |value: &str| {
            let mounts = json!([{"name": "v", "mountPath": "/v", "recursiveReadOnly": value}]);
            rejection(with("containers.0.volumeMounts", mounts), &NodeFeatures::default())
        };
        assert!(mount("Enabled").unwrap().contains("recursiveReadOnly"));
        assert_eq!([mount("IfPossible"), mount("Disabled")], [None, None]);
    }
}
