//! Annotations that give a pod the behavior of a Docker container where the pod spec has no field for it.
//!
//! `rkubectl compose` writes them, admission checks them like the fields that they stand for, and the agent implements
//! them. Each value is JSON. A pod's annotations are as immutable as its spec.

use crate::error::FieldError;
use crate::object::is_default;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// On a pod: [`PodNetworks`]. The pod also gets Docker's resolver address, [`RESOLVER`].
pub const NETWORKS: &str = "rkube.dev/networks";

/// On a headless Service: [`NetworkAliases`].
pub const NETWORK_ALIASES: &str = "rkube.dev/network-aliases";

/// On a Service with [`NETWORK_ALIASES`]: a list of [`ReplicaNames`].
pub const REPLICA_NAMES: &str = "rkube.dev/replica-names";

/// On a pod: a list of host names that `/etc/hosts` maps to the machine on which the pod runs.
pub const HOST_GATEWAY: &str = "rkube.dev/host-gateway";

/// On a pod: [`ContainerOptions`] by container name.
pub const CONTAINER_OPTIONS: &str = "rkube.dev/container-options";

/// A label of claims. The scheduler prefers one node for the volumes of a namespace's claims with the same value.
pub const VOLUME_GROUP: &str = "rkube.dev/volume-group";

/// The address of Docker's embedded DNS server, which some images hard-code.
pub const RESOLVER: std::net::Ipv4Addr = std::net::Ipv4Addr::new(127, 0, 0, 11);

/// The StorageClass whose volumes are plain directories without a size limit, like Docker's: [`directory_class`].
pub const DIRECTORY_CLASS: &str = "local-directory";

/// The namespace and name of the ConfigMap in which `rkube up` lists the ports that it forwards from `localhost`. It
/// exists only in such a cluster. Each key is a [`localhost_key`], and each value the port on `localhost`.
pub const LOCALHOST_PORTS: (&str, &str) = ("kube-public", "localhost-ports");

/// The maximum length of an alias, a host name or a network's name.
pub const MAX_NAME_BYTES: usize = 253;

/// The largest user or group ID, as for `runAsUser`.
pub const MAX_ID: u32 = i32::MAX as u32;

/// All permissions, with the set-ID bits and the sticky bit.
pub const MAX_MODE: u32 = 0o7777;

/// The networks whose aliases a pod resolves, by name.
pub type PodNetworks = BTreeMap<String, NetworkScope>;

/// The DNS names of a Service's endpoints, by network name.
pub type NetworkAliases = BTreeMap<String, Vec<String>>;

/// The DNS names of one of a Service's pods, on all networks of the Service.
///
/// A pod belongs to the entries with the longest prefix of its name. Entries with the same prefix are assigned to their
/// pods in the order of the pods' names.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ReplicaNames {
    pub pod_prefix: String,
    pub names: Vec<String>,
}

/// The Services whose aliases a pod accepts on a network.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum NetworkScope {
    /// Only those of the pod's namespace.
    Namespace,
    /// Those of any namespace. The pod's namespace takes precedence.
    Cluster,
}

/// The settings of one container.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ContainerOptions {
    /// `USER[:GROUP]`, each a number or a name from the image. It replaces the image's user, and excludes
    /// `runAsUser` and `runAsGroup`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Supplementary groups, each a number or a name from the image.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Devices of the node. Each needs a `hostPath` volume with its path, which no container has to mount: policies that
    /// read only fields must see that the pod has access to the node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<Device>,
    /// Mount paths whose volume, if empty, receives the image's files at that path, with their owner and mode.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub populate: Vec<String>,
    /// Resource limits of the processes, by their name in [`ULIMITS`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ulimits: BTreeMap<String, Ulimit>,
    /// The limit for the container's processes and threads. That of its pod applies too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_processes: Option<i64>,
    /// By the mount path of an `emptyDir` in memory.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tmpfs: BTreeMap<String, Tmpfs>,
    /// By the path of any mount.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub mount_restrictions: BTreeMap<String, BTreeSet<MountRestriction>>,
    /// By the mount path of one file of a Secret or a ConfigMap.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub file_owners: BTreeMap<String, FileOwner>,
    /// The processors on which the container runs, such as `0-2,5`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpuset: Option<String>,
    /// The limit for the sum of its memory and its swap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_memory_and_swap_bytes: Option<i64>,
    /// Whether the node keeps no log of its output.
    #[serde(skip_serializing_if = "is_default")]
    pub discards_log: bool,
    /// Whether it has a cgroup namespace, also with cgroup v1 or if it is privileged.
    #[serde(skip_serializing_if = "is_default")]
    pub private_cgroups: bool,
    /// As `allowPrivilegeEscalation: false`, which a privileged container cannot have.
    #[serde(skip_serializing_if = "is_default")]
    pub no_new_privileges: bool,
}

impl ContainerOptions {
    /// Whether it has an option that the agents before 0.4 reject.
    pub fn needs_release_0_4(&self) -> bool {
        let Self { user, groups, devices, populate, ulimits, .. } = self.clone();
        *self != Self { user, groups, devices, populate, ulimits, ..Self::default() }
    }
}

/// A mount option that denies something.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum MountRestriction {
    NoExec,
    NoSuid,
    NoDev,
    /// The mount and all mounts below it are read-only.
    #[serde(rename = "rro")]
    RecursiveReadOnly,
}

impl MountRestriction {
    /// Those that the kernel knows by their [`option`](Self::option).
    pub const OF_KERNEL: [Self; 3] = [Self::NoExec, Self::NoSuid, Self::NoDev];

    /// The name in the OCI runtime specification.
    pub fn option(self) -> &'static str {
        match self {
            Self::NoExec => "noexec",
            Self::NoSuid => "nosuid",
            Self::NoDev => "nodev",
            Self::RecursiveReadOnly => "rro",
        }
    }
}

/// The default is root.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct FileOwner {
    pub uid: u32,
    pub gid: u32,
}

/// The options of a mount in memory. Each flag permits what the mount option of its name does.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Tmpfs {
    #[serde(skip_serializing_if = "is_default")]
    pub exec: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub suid: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub dev: bool,
    /// The mode and the owner of the volume's root.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gid: Option<u32>,
}

impl Tmpfs {
    /// The mount options that deny what the flags do not permit.
    pub fn restrictions(self) -> impl Iterator<Item = MountRestriction> {
        let options = [self.exec, self.suid, self.dev].into_iter().zip(MountRestriction::OF_KERNEL);
        options.filter(|(is_permitted, _)| !is_permitted).map(|(_, option)| option)
    }
}

/// The names of the resource limits, in the order of `/proc/PID/limits`.
pub const ULIMITS: [&str; 16] = [
    "cpu",
    "fsize",
    "data",
    "stack",
    "core",
    "rss",
    "nproc",
    "nofile",
    "memlock",
    "as",
    "locks",
    "sigpending",
    "msgqueue",
    "nice",
    "rtprio",
    "rttime",
];

/// A resource limit. -1 means that there is none.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Ulimit {
    pub soft: i64,
    pub hard: i64,
}

impl Ulimit {
    /// The soft and the hard limit as the kernel takes them.
    pub fn values(self) -> (u64, u64) {
        (self.soft.cast_unsigned(), self.hard.cast_unsigned())
    }
}

/// A device of the node that a container may use.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Device {
    pub host_path: String,
    pub container_path: String,
    /// Any of `r`, `w` and `m`.
    pub permissions: String,
}

/// A user or a group.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Account<'a> {
    /// A number, which the image need not know.
    Id(u32),
    /// A name from the image's `/etc/passwd` or `/etc/group`.
    Name(&'a str),
}

impl<'a> Account<'a> {
    /// Parses a number or a name.
    ///
    /// # Errors
    /// The number is out of range, or the text cannot be a name.
    pub fn parse(text: &'a str) -> Result<Self, &'static str> {
        let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
        if text.is_empty() || text.contains(|c: char| c == ':' || c.is_control()) {
            Err("must be a number, or a name without ':' and control characters")
        } else if digits.bytes().all(|byte| byte.is_ascii_digit()) {
            let id = text.parse().ok().filter(|id| *id <= MAX_ID);
            id.map(Account::Id).ok_or("must be between 0 and 2147483647, inclusive")
        } else {
            Ok(Account::Name(text))
        }
    }

    /// Parses `USER[:GROUP]`.
    ///
    /// # Errors
    /// One of the parts is invalid.
    pub fn parse_user(text: &'a str) -> Result<(Self, Option<Self>), &'static str> {
        match text.split_once(':') {
            Some((user, group)) => Ok((Self::parse(user)?, Some(Self::parse(group)?))),
            None => Ok((Self::parse(text)?, None)),
        }
    }
}

/// Whether `name` is valid as an alias or in [`HOST_GATEWAY`]. Unlike a DNS subdomain, it may contain capitals and
/// underscores.
pub fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// The key in [`LOCALHOST_PORTS`] for a load balancer port, node port or host port, such as `8080.TCP`.
pub fn localhost_key(port: u16, protocol: &str) -> String {
    format!("{port}.{protocol}")
}

/// An annotation whose value does not have the expected form.
#[derive(Debug, thiserror::Error)]
#[error("failed to parse the annotation {key}: {cause}")]
pub struct MalformedAnnotation {
    key: &'static str,
    cause: serde_json::Error,
}

fn read<T: DeserializeOwned>(
    metadata: &ObjectMeta,
    key: &'static str,
) -> Result<Option<T>, MalformedAnnotation> {
    let text = metadata.annotations.as_ref().and_then(|annotations| annotations.get(key));
    let parsed = text.map(|text| serde_json::from_str(text)).transpose();
    parsed.map_err(|cause| MalformedAnnotation { key, cause })
}

/// A pod's networks; `None` without the annotation.
///
/// # Errors
/// The annotation is malformed.
pub fn networks(pod: &ObjectMeta) -> Result<Option<PodNetworks>, MalformedAnnotation> {
    read(pod, NETWORKS)
}

/// A Service's aliases.
///
/// # Errors
/// The annotation is malformed.
pub fn network_aliases(service: &ObjectMeta) -> Result<NetworkAliases, MalformedAnnotation> {
    read(service, NETWORK_ALIASES).map(Option::unwrap_or_default)
}

/// The names of a Service's single pods.
///
/// # Errors
/// The annotation is malformed.
pub fn replica_names(service: &ObjectMeta) -> Result<Vec<ReplicaNames>, MalformedAnnotation> {
    read(service, REPLICA_NAMES).map(Option::unwrap_or_default)
}

/// The names that a pod uses for its machine.
///
/// # Errors
/// The annotation is malformed.
pub fn host_gateway_names(pod: &ObjectMeta) -> Result<Vec<String>, MalformedAnnotation> {
    read(pod, HOST_GATEWAY).map(Option::unwrap_or_default)
}

/// The options of one of a pod's containers; empty if it has none.
///
/// # Errors
/// The annotation is malformed.
pub fn container_options(
    pod: &ObjectMeta,
    container: &str,
) -> Result<ContainerOptions, MalformedAnnotation> {
    let by_container: Option<BTreeMap<String, ContainerOptions>> = read(pod, CONTAINER_OPTIONS)?;
    Ok(by_container.and_then(|mut by_container| by_container.remove(container)).unwrap_or_default())
}

/// The options of a pod or a pod template, by container.
///
/// # Errors
/// The annotation is malformed.
pub fn options_of_containers(
    pod: &Value,
) -> Result<BTreeMap<String, ContainerOptions>, MalformedAnnotation> {
    let text = pod["metadata"]["annotations"][CONTAINER_OPTIONS].as_str().unwrap_or("{}");
    serde_json::from_str(text)
        .map_err(|cause| MalformedAnnotation { key: CONTAINER_OPTIONS, cause })
}

/// An error for each annotation that an update of a pod adds, changes or removes.
pub fn validate_pod_update(new: &Value, old: &Value) -> Vec<FieldError> {
    let differs =
        |key: &&str| new["metadata"]["annotations"][key] != old["metadata"]["annotations"][key];
    let forbidden = |key| FieldError::Forbidden {
        path: format!("metadata.annotations[{key}]"),
        detail: "may not be added, changed or removed after the pod is created".into(),
    };
    [NETWORKS, HOST_GATEWAY, CONTAINER_OPTIONS].into_iter().filter(differs).map(forbidden).collect()
}

/// The manifest of [`DIRECTORY_CLASS`]. A cluster has no such class until a user first runs Compose on it.
pub fn directory_class() -> Value {
    use crate::claims::{LOCAL_PROVISIONER, LOCAL_UNLIMITED};
    serde_json::json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": {"name": DIRECTORY_CLASS},
        "provisioner": LOCAL_PROVISIONER, "parameters": {LOCAL_UNLIMITED: "true"},
        "volumeBindingMode": "WaitForFirstConsumer", "reclaimPolicy": "Delete"})
}
