//! The runtime's responses, converted to this crate's own types.

use crate::config as wire;
use std::collections::BTreeMap;

/// Labels and annotations.
pub type Map = BTreeMap<String, String>;

/// Name and version of a runtime.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Version {
    /// The runtime name, such as `containerd`.
    pub name: String,
    /// The version, without a leading `v`.
    pub version: String,
}

/// The readiness of the runtime and its network.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RuntimeStatus {
    /// Whether the runtime is ready, with its reason if not.
    pub runtime: Readiness,
    /// Whether the network is ready, with the reason if not, such as a missing CNI configuration.
    pub network: Readiness,
    /// The runtime handlers by name, of which the default one has the empty name. containerd 1 reports none.
    pub handlers: BTreeMap<String, HandlerFeatures>,
}

/// Optional features of one runtime handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HandlerFeatures {
    /// Recursive read-only mounts.
    pub recursive_read_only: bool,
    /// User namespaces with ID-mapped mounts.
    pub user_namespaces: bool,
}

/// Optional features of a runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Features {
    /// SELinux labels for processes and files.
    pub selinux: bool,
    /// Recursive read-only mounts.
    pub recursive_read_only: bool,
    /// `supplementalGroupsPolicy: Strict`, which omits the groups that the image defines.
    pub strict_groups: bool,
    /// Device injection by Container Device Interface names.
    pub cdi: bool,
    /// User namespaces with ID-mapped mounts. A runtime without this feature may silently ignore a request for one.
    pub user_namespaces: bool,
}

/// The mount of an image's files, as the runtime describes it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct View {
    /// The mount type, such as `overlay`.
    pub kind: String,
    /// The mount source.
    pub source: String,
    /// Mount options, as for `mount -o`.
    pub options: Vec<String>,
}

/// The state of a runtime condition: ready, or the reason why not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// Not ready, for this reason.
    NotReady(String),
}

impl Default for Readiness {
    fn default() -> Self {
        Self::NotReady("not reported".to_owned())
    }
}

/// A pod's sandbox.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Sandbox {
    /// The ID assigned by the runtime.
    pub id: String,
    /// The pod's UID.
    pub uid: String,
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The sandbox's attempt number within its pod.
    pub attempt: u32,
    /// Whether the sandbox is running.
    pub ready: bool,
    /// Unix time in nanoseconds.
    pub created_at: i64,
    /// The pod IPs; empty for host-network pods and in list results.
    pub ips: Vec<String>,
    /// Its runtime handler; empty for the default one.
    pub handler: String,
    pub labels: Map,
    pub annotations: Map,
}

/// The lifecycle state of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ContainerState {
    /// Created, not started.
    #[default]
    Created,
    Running,
    /// Its process has exited.
    Exited,
    /// The runtime cannot determine the state.
    Unknown,
}

/// A container as the runtime reports it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Container {
    /// The ID assigned by the runtime.
    pub id: String,
    /// The container name in the pod spec.
    pub name: String,
    /// The container's attempt number within its pod.
    pub attempt: u32,
    /// The ID of its sandbox; empty in a single container's status.
    pub sandbox: String,
    pub state: ContainerState,
    /// Unix time in nanoseconds.
    pub created_at: i64,
    /// Unix time in nanoseconds; 0 if the container has not started.
    pub started_at: i64,
    /// Nanoseconds since 1970; 0 before the exit.
    pub finished_at: i64,
    /// Valid once the container has exited.
    pub exit_code: i32,
    /// The runtime's reason, such as `OOMKilled`.
    pub reason: String,
    /// The runtime's explanation of `reason`.
    pub message: String,
    /// The image name from the pod spec.
    pub image: String,
    /// The image reference by digest.
    pub image_ref: String,
    pub labels: Map,
    pub annotations: Map,
    /// The path of the log file on the node; empty in list results.
    pub log_path: String,
}

/// Changes of a container's OCI runtime specification.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Amendments<'a> {
    /// The paths of mounts, each with an option to add, such as `noexec`.
    pub mount_options: Vec<(&'a str, &'a str)>,
    /// The limit for the processes and threads in the container's cgroup.
    pub max_processes: Option<i64>,
    pub has_cgroup_namespace: bool,
    /// Resource limits: the name without `RLIMIT_`, the soft and the hard limit.
    pub rlimits: Vec<(String, u64, u64)>,
}

/// An image on the node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Image {
    /// The ID assigned by the runtime.
    pub id: String,
    /// References by tag.
    pub tags: Vec<String>,
    /// References by digest.
    pub digests: Vec<String>,
    /// The size on disk in bytes.
    pub size: u64,
    /// The numeric user that the image specifies.
    pub uid: Option<i64>,
    /// The user name that the image specifies.
    pub username: String,
    /// Whether the image is exempt from garbage collection.
    pub pinned: bool,
}

/// The usage of an image filesystem.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FsUsage {
    /// A path on that filesystem.
    pub mountpoint: String,
    /// Bytes used by images.
    pub used_bytes: u64,
    /// Inodes used by images.
    pub inodes_used: u64,
}

/// The resource usage of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Stats {
    /// The container ID.
    pub container: String,
    /// The container's labels, which identify its pod.
    pub labels: Map,
    /// The time of the sample, as Unix time in nanoseconds.
    pub timestamp: i64,
    /// Cumulative CPU time in core-nanoseconds.
    pub cpu_nanoseconds: u64,
    /// Memory usage minus the inactive page cache, in bytes.
    pub working_set_bytes: u64,
    /// All memory in use, in bytes.
    pub usage_bytes: u64,
    /// Anonymous memory, in bytes.
    pub rss_bytes: u64,
    /// The size of the writable layer in bytes.
    pub writable_bytes: u64,
}

/// The result of a finished command.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExecOutput {
    pub exit_code: i32,
    /// Its standard output.
    pub stdout: Vec<u8>,
    /// Its standard error.
    pub stderr: Vec<u8>,
}

/// The parameters for attaching to a container's main process.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AttachOptions {
    /// The container ID.
    pub container: String,
    /// Whether the container has a TTY.
    pub tty: bool,
    pub stdin: bool,
    pub stdout: bool,
    /// Must be false if `tty` is set.
    pub stderr: bool,
}

/// An event about a container or sandbox process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The init process of a container or sandbox exited.
    Exited {
        /// The container or sandbox ID.
        id: String,
    },
    /// A process of the container was OOM-killed.
    OutOfMemory {
        /// The container ID.
        id: String,
    },
}

impl From<wire::PodSandbox> for Sandbox {
    fn from(from: wire::PodSandbox) -> Self {
        let ready = from.state() == wire::PodSandboxState::SandboxReady;
        let meta = from.metadata.unwrap_or_default();
        Self {
            id: from.id,
            uid: meta.uid,
            namespace: meta.namespace,
            name: meta.name,
            attempt: meta.attempt,
            ready,
            created_at: from.created_at,
            ips: Vec::new(),
            handler: from.runtime_handler,
            labels: from.labels,
            annotations: from.annotations,
        }
    }
}

impl From<wire::PodSandboxStatus> for Sandbox {
    fn from(from: wire::PodSandboxStatus) -> Self {
        let ready = from.state() == wire::PodSandboxState::SandboxReady;
        let meta = from.metadata.unwrap_or_default();
        Self {
            id: from.id,
            uid: meta.uid,
            namespace: meta.namespace,
            name: meta.name,
            attempt: meta.attempt,
            ready,
            created_at: from.created_at,
            ips: from.network.map(addresses).unwrap_or_default(),
            handler: from.runtime_handler,
            labels: from.labels,
            annotations: from.annotations,
        }
    }
}

fn addresses(network: wire::PodSandboxNetworkStatus) -> Vec<String> {
    let more = network.additional_ips.into_iter().map(|ip| ip.ip);
    std::iter::once(network.ip).chain(more).filter(|ip| !ip.is_empty()).collect()
}

impl From<wire::ContainerState> for ContainerState {
    fn from(from: wire::ContainerState) -> Self {
        match from {
            wire::ContainerState::ContainerCreated => Self::Created,
            wire::ContainerState::ContainerRunning => Self::Running,
            wire::ContainerState::ContainerExited => Self::Exited,
            wire::ContainerState::ContainerUnknown => Self::Unknown,
        }
    }
}

impl From<wire::Container> for Container {
    fn from(from: wire::Container) -> Self {
        let state = from.state().into();
        let meta = from.metadata.unwrap_or_default();
        Self {
            id: from.id,
            name: meta.name,
            attempt: meta.attempt,
            sandbox: from.pod_sandbox_id,
            state,
            created_at: from.created_at,
            image: from.image.map(|image| image.image).unwrap_or_default(),
            image_ref: from.image_ref,
            labels: from.labels,
            annotations: from.annotations,
            ..Self::default()
        }
    }
}

impl From<wire::ContainerStatus> for Container {
    fn from(from: wire::ContainerStatus) -> Self {
        let state = from.state().into();
        let meta = from.metadata.unwrap_or_default();
        Self {
            id: from.id,
            name: meta.name,
            attempt: meta.attempt,
            sandbox: String::new(),
            state,
            created_at: from.created_at,
            started_at: from.started_at,
            finished_at: from.finished_at,
            exit_code: from.exit_code,
            reason: from.reason,
            message: from.message,
            image: from.image.map(|image| image.image).unwrap_or_default(),
            image_ref: from.image_ref,
            labels: from.labels,
            annotations: from.annotations,
            log_path: from.log_path,
        }
    }
}

impl From<wire::Image> for Image {
    fn from(from: wire::Image) -> Self {
        Self {
            id: from.id,
            tags: from.repo_tags,
            digests: from.repo_digests,
            size: from.size,
            uid: from.uid.map(|uid| uid.value),
            username: from.username,
            pinned: from.pinned,
        }
    }
}

impl From<wire::ContainerStats> for Stats {
    fn from(from: wire::ContainerStats) -> Self {
        let attributes = from.attributes.unwrap_or_default();
        let cpu = from.cpu.unwrap_or_default();
        let memory = from.memory.unwrap_or_default();
        let value = |v: Option<wire::UInt64Value>| v.map(|v| v.value).unwrap_or_default();
        Self {
            container: attributes.id,
            labels: attributes.labels,
            timestamp: cpu.timestamp,
            cpu_nanoseconds: value(cpu.usage_core_nano_seconds),
            working_set_bytes: value(memory.working_set_bytes),
            usage_bytes: value(memory.usage_bytes),
            rss_bytes: value(memory.rss_bytes),
            writable_bytes: value(from.writable_layer.unwrap_or_default().used_bytes),
        }
    }
}
