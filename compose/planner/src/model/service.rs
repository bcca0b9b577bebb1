//! A service and its parts.

use super::scalar::file_mode;
use super::{Build, Develop, Extension, Interval, Number};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::{AddrParseError, IpAddr};

/// A service.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Service {
    pub image: Option<String>,
    pub build: Option<Build>,
    pub pull_policy: Option<PullPolicy>,
    pub platform: Option<String>,
    pub runtime: Option<String>,
    pub develop: Option<Develop>,
    pub profiles: Vec<String>,
    /// Whether `up` shows the service's log; by default it does.
    pub attach: Option<bool>,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,

    pub entrypoint: Option<Vec<String>>,
    pub command: Option<Vec<String>>,
    /// A variable without a value is not set.
    pub environment: BTreeMap<String, Option<String>>,
    pub working_dir: Option<String>,
    pub stdin_open: bool,
    pub tty: bool,
    pub init: bool,

    pub depends_on: BTreeMap<String, Dependency>,
    pub restart: Option<String>,
    pub scale: Option<u32>,
    pub deploy: Deploy,
    pub healthcheck: Option<HealthCheck>,
    pub pre_start: Vec<Hook>,
    pub post_start: Vec<Hook>,
    pub pre_stop: Vec<Hook>,
    pub stop_signal: Option<String>,
    pub stop_grace_period: Option<Interval>,

    pub network_mode: Option<String>,
    pub networks: BTreeMap<String, Option<Attachment>>,
    pub ports: Vec<Port>,
    /// Each entry is `PORT[-PORT][/PROTOCOL]`.
    pub expose: Vec<String>,
    pub container_name: Option<String>,
    pub hostname: Option<String>,
    pub domainname: Option<String>,
    /// Each entry is `SERVICE[:ALIAS]`.
    pub links: Vec<String>,
    /// Each entry is `HOST=ADDRESS`.
    pub extra_hosts: Vec<String>,
    pub dns: Vec<String>,
    pub dns_search: Vec<String>,
    pub dns_opt: Vec<String>,

    pub volumes: Vec<Mount>,
    /// Each entry is `SERVICE[:ro|:rw]`.
    pub volumes_from: Vec<String>,
    /// Each entry is `PATH[:OPTIONS]`.
    pub tmpfs: Vec<String>,
    pub shm_size: Option<Number<i64>>,
    pub secrets: Vec<FileReference>,
    pub configs: Vec<FileReference>,

    pub user: Option<String>,
    pub group_add: Vec<String>,
    pub privileged: bool,
    pub read_only: bool,
    pub cap_add: Vec<String>,
    pub cap_drop: Vec<String>,
    pub security_opt: Vec<String>,
    pub sysctls: BTreeMap<String, String>,
    pub devices: Vec<Device>,
    pub pid: Option<String>,
    pub ipc: Option<String>,
    pub uts: Option<String>,
    pub userns_mode: Option<String>,
    pub cgroup: Option<String>,
    pub logging: Logging,

    pub cpuset: Option<String>,
    pub memswap_limit: Option<Number<i64>>,
    pub cpus: Option<Number<f64>>,
    pub cpu_quota: Option<Number<f64>>,
    pub cpu_period: Option<Number<f64>>,
    pub mem_limit: Option<Number<i64>>,
    pub pids_limit: Option<Number<i64>>,
    pub mem_reservation: Option<Number<i64>>,
    pub gpus: Vec<DeviceRequest>,
    pub ulimits: BTreeMap<String, Ulimit>,

    #[serde(rename = "x-rkube")]
    pub extension: Extension,
}

/// `logging`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Logging {
    pub driver: Option<String>,
}

/// An entry of `ulimits`.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(untagged)]
pub enum Ulimit {
    Both(Number<i64>),
    Each { soft: Number<i64>, hard: Number<i64> },
}

/// The network namespace of a service.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum NetworkMode<'a> {
    /// Its own, attached to its `networks`.
    Networks,
    /// Its own, attached to Docker's default network, which has no DNS names.
    Bridge,
    Host,
    None,
    /// That of another service.
    Service(&'a str),
    Unsupported(&'a str),
}

impl Service {
    /// Whether the last part of its image's repository is `name`.
    pub fn runs_image(&self, name: &str) -> bool {
        let repository = self.image.as_deref().map(rkube_api::extensions::images::repository);
        repository.and_then(|repository| repository.rsplit('/').next()) == Some(name)
    }

    /// The parsed `network_mode`.
    pub fn network_mode(&self) -> NetworkMode<'_> {
        match self.network_mode.as_deref() {
            None | Some("") => NetworkMode::Networks,
            Some("bridge" | "default") => NetworkMode::Bridge,
            Some("host") => NetworkMode::Host,
            Some("none") => NetworkMode::None,
            Some(other) => match other.strip_prefix("service:") {
                Some(service) => NetworkMode::Service(service),
                None => NetworkMode::Unsupported(other),
            },
        }
    }

    /// Whether the service uses a device, which a second container might not get.
    pub fn has_devices(&self) -> bool {
        !(self.devices.is_empty()
            && self.gpus.is_empty()
            && self.deploy.resources.reservations.devices.is_empty())
    }

    /// Whether the service uses the network, an address or a device of its machine.
    /// An address that `is_elsewhere` does not count.
    pub(crate) fn uses_machine(&self, is_elsewhere: impl Fn(&IpAddr) -> bool) -> bool {
        self.network_mode() == NetworkMode::Host
            || self.port_addresses().any(|address| !is_elsewhere(&address))
            || !self.devices.is_empty()
    }

    /// The addresses of the ports that are published on only one.
    pub fn port_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.ports.iter().filter_map(|port| port.address().ok()?)
    }

    /// The limit for its processes and threads. Zero and negative numbers mean that there is none.
    pub(crate) fn max_processes(&self) -> Option<i64> {
        crate::resources::positive([self.deploy.resources.limits.pids, self.pids_limit])
    }

    /// Whether the service should run on every node.
    pub fn is_global(&self) -> bool {
        self.deploy.mode.as_deref() == Some("global")
    }

    /// The number of containers that the file requests.
    pub fn replicas(&self) -> u32 {
        self.scale.or(self.deploy.replicas).unwrap_or(1)
    }
}

/// When a service's image is pulled or built.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq)]
#[serde(from = "String")]
pub enum PullPolicy {
    #[default]
    Missing,
    /// Also stands for the periodic policies, such as `daily`: the time of the last pull is not recorded.
    Always,
    Never,
    Build,
}

impl From<String> for PullPolicy {
    fn from(text: String) -> Self {
        match text.as_str() {
            "" | "missing" | "if_not_present" => PullPolicy::Missing,
            "never" => PullPolicy::Never,
            "build" => PullPolicy::Build,
            _ => PullPolicy::Always,
        }
    }
}

/// An entry of `depends_on`.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Dependency {
    pub condition: Condition,
    /// Whether the dependent service restarts when the dependency is restarted or replaced.
    pub restart: bool,
    /// Whether a missing or failed dependency is an error rather than a warning.
    pub required: bool,
}

impl Default for Dependency {
    fn default() -> Self {
        Dependency { condition: Condition::Started, restart: false, required: true }
    }
}

/// The state of a dependency that a service waits for.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub enum Condition {
    #[serde(rename = "service_started")]
    Started,
    #[serde(rename = "service_healthy")]
    Healthy,
    #[serde(rename = "service_completed_successfully")]
    Completed,
}

/// `deploy`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Deploy {
    pub mode: Option<String>,
    pub replicas: Option<u32>,
    pub labels: BTreeMap<String, String>,
    pub resources: Resources,
    pub restart_policy: Option<RestartPolicy>,
    pub placement: Placement,
    pub update_config: UpdateConfig,
    pub rollback_config: Option<UpdateConfig>,
}

/// `deploy.update_config` or `deploy.rollback_config`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct UpdateConfig {
    pub order: Option<String>,
    pub parallelism: Option<Number<u32>>,
    pub delay: Option<Interval>,
    pub monitor: Option<Interval>,
    pub failure_action: Option<String>,
}

impl UpdateConfig {
    pub fn starts_first(&self) -> bool {
        self.order.as_deref() == Some("start-first")
    }
}

/// `deploy.placement`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Placement {
    /// Each entry is `ATTRIBUTE==VALUE` or `ATTRIBUTE!=VALUE`.
    pub constraints: Vec<String>,
    /// Each entry has the key `spread`.
    pub preferences: Vec<BTreeMap<String, String>>,
    pub max_replicas_per_node: Option<Number<i64>>,
}

/// `deploy.resources`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Resources {
    pub limits: Amounts,
    pub reservations: Amounts,
}

/// Limits or reservations.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Amounts {
    pub cpus: Option<Number<f64>>,
    pub memory: Option<Number<i64>>,
    pub pids: Option<Number<i64>>,
    pub devices: Vec<DeviceRequest>,
}

/// A request for GPUs.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct DeviceRequest {
    pub driver: Option<String>,
    pub capabilities: Vec<String>,
    /// -1 stands for all.
    pub count: Option<Number<i64>>,
    pub device_ids: Vec<String>,
}

/// `deploy.restart_policy`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct RestartPolicy {
    pub condition: Option<String>,
    pub max_attempts: Option<u32>,
}

/// `healthcheck`. Absent settings come from the image.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct HealthCheck {
    pub disable: bool,
    /// The first element is `CMD`, `CMD-SHELL` or `NONE`.
    pub test: Vec<String>,
    pub interval: Option<Interval>,
    pub timeout: Option<Interval>,
    pub retries: Option<u32>,
    pub start_period: Option<Interval>,
    pub start_interval: Option<Interval>,
}

/// A command that runs at some point in a container's life.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Hook {
    pub command: Option<Vec<String>>,
    pub environment: BTreeMap<String, Option<String>>,
    pub working_dir: Option<String>,
    pub user: Option<String>,
    pub privileged: bool,
    /// Only for `pre_start`.
    pub image: Option<String>,
    /// Only for `pre_start`.
    pub per_replica: bool,
}

/// A service's settings on one network.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Attachment {
    pub aliases: Vec<String>,
}

/// An entry of `ports`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Port {
    pub target: u16,
    /// A port or a range from which one is chosen. If it is absent or 0, any free port is chosen.
    pub published: Option<String>,
    pub host_ip: Option<String>,
    pub protocol: Protocol,
    pub name: Option<String>,
    pub app_protocol: Option<String>,
    /// `ingress` or `host`.
    pub mode: Option<String>,
}

impl Port {
    /// `None` stands for all addresses.
    pub(crate) fn address(&self) -> Result<Option<IpAddr>, AddrParseError> {
        let text = self.host_ip.as_deref().filter(|text| !text.is_empty());
        let address =
            text.map(|text| text.trim_matches(['[', ']']).parse::<IpAddr>()).transpose()?;
        Ok(address.filter(|address| !address.is_unspecified()))
    }
}

/// The protocol of a port. It is displayed in lowercase, as Compose writes it.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    #[default]
    #[serde(alias = "TCP")]
    Tcp,
    #[serde(alias = "UDP")]
    Udp,
    #[serde(alias = "SCTP")]
    Sctp,
}

impl Protocol {
    /// The protocol's name in Kubernetes.
    pub fn as_str(self) -> &'static str {
        match self {
            Protocol::Tcp => "TCP",
            Protocol::Udp => "UDP",
            Protocol::Sctp => "SCTP",
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.as_str().to_ascii_lowercase())
    }
}

/// An entry of a service's `volumes`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Mount {
    #[serde(rename = "type")]
    pub kind: MountKind,
    /// A volume's key, an absolute path or an image. An anonymous volume has none.
    pub source: Option<String>,
    pub target: String,
    pub read_only: bool,
    pub bind: Option<BindOptions>,
    pub volume: VolumeOptions,
    pub tmpfs: TmpfsOptions,
    pub image: VolumeOptions,
}

/// The `type` of a [`Mount`].
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq)]
#[serde(rename_all = "lowercase")]
pub enum MountKind {
    #[default]
    Volume,
    Bind,
    Tmpfs,
    Image,
    #[serde(other)]
    Unsupported,
}

/// The options of a bind mount.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct BindOptions {
    pub propagation: Option<String>,
    pub recursive: Option<String>,
    /// True by default.
    pub create_host_path: Option<bool>,
}

/// The options of a mount of a volume or an image.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct VolumeOptions {
    pub nocopy: bool,
    pub subpath: Option<String>,
}

/// The options of a tmpfs mount.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct TmpfsOptions {
    pub size: Option<Number<i64>>,
    pub mode: Option<Number<u32>>,
}

/// A service's use of a secret or a config.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct FileReference {
    pub source: String,
    pub target: Option<String>,
    pub uid: Option<String>,
    pub gid: Option<String>,
    #[serde(deserialize_with = "file_mode")]
    pub mode: Option<u32>,
}

impl FileReference {
    /// The directories of relative targets.
    pub(crate) const SECRETS_DIRECTORY: &str = "/run/secrets/";
    pub(crate) const CONFIGS_DIRECTORY: &str = "/";

    /// The absolute path in the container.
    pub(crate) fn path(&self, directory: &str) -> String {
        let target = self.target.as_ref().unwrap_or(&self.source);
        if target.starts_with('/') { target.clone() } else { format!("{directory}{target}") }
    }
}

/// An entry of `devices`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Device {
    pub source: String,
    pub target: Option<String>,
    pub permissions: Option<String>,
}
