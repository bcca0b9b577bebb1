//! Kubelet configuration: flags, `RKUBE_…` environment variables and keys of the configuration file.

use crate::host::cgroup::names;
use rkube_api::family::Dual;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The kubelet root directory that nearly every driver's manifest expects.
pub const KUBELET_ROOT: &str = "/var/lib/kubelet";
/// The default hard eviction thresholds.
const DEFAULT_EVICTION_HARD: &str = "memory.available<100Mi,nodefs.available<5%,nodefs.inodesFree<5%,\
    imagefs.available<5%,imagefs.inodesFree<5%,pid.available<1000";
const DEFAULT_BUILD_CACHE_MIB: u64 = 10 << 10;
const DELETED_POD_LOG_MAX_AGE_SECONDS: u64 = 24 * 3600;
const DELETED_POD_LOG_MAX_BYTES: u64 = 256 << 20;
/// The highest PID limit that the kernel accepts.
const PID_MAX_LIMIT: i64 = 1 << 22;
/// Critical pods terminate last; both stages fit into systemd's stop timeout for a service.
const SHUTDOWN_GRACE: &str = "0=600,2000000000=15";
/// Half the timeout of a CRI call that creates a sandbox or a container.
const START_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Settings of one node's kubelet. The keys of the `--config` file are the flag names.
#[derive(Debug, Clone, clap::Args, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KubeletConfig {
    /// Name of this node; defaults to the host name
    #[arg(long, env = "RKUBE_NODE_NAME", default_value = "")]
    #[arg(value_name = "NAME", help_heading = "Node")]
    pub node_name: String,
    /// Directory for volumes, logs and the state of the kubelet.
    #[arg(skip = "/var/lib/rkube/agent")]
    pub data_dir: PathBuf,
    /// Kubelet directory that the manifests of CSI and other drivers refer to; contains their
    /// sockets and volumes
    #[arg(long, env = "RKUBE_KUBELET_ROOT_DIR", default_value = KUBELET_ROOT)]
    #[arg(value_name = "DIR", help_heading = "Node")]
    pub kubelet_root_dir: PathBuf,
    /// Socket of the container runtime.
    #[arg(skip = "unix:///run/containerd/containerd.sock")]
    pub container_runtime_endpoint: String,
    /// Directory of the CNI plugins, if the node runs its own containerd.
    #[arg(skip)]
    pub managed_runtime_cni_dir: Option<PathBuf>,
    /// IP address at which pods and the API server reach this node; in a dual-stack cluster, one
    /// per IP family, comma-separated
    #[arg(long, env = "RKUBE_NODE_IP")]
    #[arg(value_name = "IPS", help_heading = "Node network")]
    pub node_ip: Option<Dual<IpAddr>>,
    /// IP address for the host names in a pod's annotation rkube.dev/host-gateway; one per IP
    /// family, comma-separated. Defaults to the node IP
    #[arg(long, env = "RKUBE_HOST_GATEWAY_IP")]
    #[arg(value_name = "IPS", help_heading = "Node network")]
    pub host_gateway_ip: Option<Dual<IpAddr>>,
    /// Labels to add when the node registers, comma-separated
    #[arg(long = "node-label", env = "RKUBE_NODE_LABELS", value_delimiter = ',', value_parser = pair)]
    #[serde(with = "pairs")]
    #[arg(value_name = "KEY=VALUE", help_heading = "Node")]
    pub node_labels: Vec<(String, String)>,
    /// Maximum number of pods on this node
    #[arg(long, env = "RKUBE_MAX_PODS", default_value_t = 110)]
    #[arg(value_name = "N", help_heading = "Node")]
    pub max_pods: u32,
    /// Maximum number of processes and threads per pod, or -1 for no limit; defaults to half of the
    /// machine's limit
    #[arg(long, env = "RKUBE_POD_MAX_PIDS", allow_negative_numbers = true)]
    #[arg(value_parser = clap::value_parser!(i64).range(-1..=PID_MAX_LIMIT))]
    #[arg(value_name = "N", help_heading = "Node")]
    pub pod_max_pids: Option<i64>,
    /// Apply the runtime's default seccomp profile to containers that specify none
    #[arg(long, env = "RKUBE_SECCOMP_DEFAULT")]
    #[arg(help_heading = "Container runtime")]
    pub seccomp_default: bool,
    /// Unsafe sysctls that new pods may set, as comma-separated names or prefixes such as
    /// `net.core.*`
    #[arg(long, env = "RKUBE_ALLOWED_UNSAFE_SYSCTLS", value_delimiter = ',')]
    #[arg(value_name = "SYSCTLS", help_heading = "Container runtime")]
    pub allowed_unsafe_sysctls: Vec<rkube_api::sysctl::Pattern>,
    /// Parent cgroup of all pods, each of which gets `CGROUP/pod<UID>`; if empty, the container
    /// runtime chooses the cgroups
    #[arg(long, env = "RKUBE_CGROUP_ROOT", default_value = "/rkube")]
    #[arg(value_name = "CGROUP", help_heading = "Container runtime")]
    pub cgroup_root: String,
    /// HTTPS port of the kubelet API
    #[arg(long, env = "RKUBE_KUBELET_PORT", default_value_t = 10250)]
    #[arg(value_name = "PORT", help_heading = "Node network")]
    pub kubelet_port: u16,
    /// IP address on which the kubelet API listens
    #[arg(long, env = "RKUBE_KUBELET_ADDRESS", default_value = "0.0.0.0")]
    #[arg(value_name = "IP", help_heading = "Node network")]
    pub kubelet_address: IpAddr,
    /// Certificate (PEM) of the kubelet's server; without it there is no server.
    #[arg(skip)]
    pub tls_cert_file: Option<PathBuf>,
    /// Key (PEM) of the certificate.
    #[arg(skip)]
    pub tls_private_key_file: Option<PathBuf>,
    /// CA (PEM) whose client certificates the server accepts.
    #[arg(skip)]
    pub client_ca_file: Option<PathBuf>,
    /// The IPs of cluster DNS.
    #[arg(skip = [IpAddr::from([10, 43, 0, 10])])]
    pub cluster_dns: Vec<IpAddr>,
    /// The cluster's DNS domain.
    #[arg(skip = "cluster.local")]
    pub cluster_domain: String,
    /// The cluster ID. Pods that another cluster left behind are never compared with this cluster's pod list.
    #[arg(skip)]
    pub cluster_id: String,
    /// Time without a completed start after which the node reports `PodStartStalled`.
    #[arg(skip = START_STALL_TIMEOUT)]
    pub start_stall_timeout: Duration,
    /// CPU capacity of this node, such as 4 or 3500m; defaults to all CPUs of the machine
    #[arg(long, env = "RKUBE_NODE_CPU")]
    #[arg(value_name = "QUANTITY", help_heading = "Node")]
    pub node_cpu: Option<String>,
    /// Memory capacity of this node, such as 8Gi; defaults to all memory of the machine
    #[arg(long, env = "RKUBE_NODE_MEMORY")]
    #[arg(value_name = "QUANTITY", help_heading = "Node")]
    pub node_memory: Option<String>,
    /// Memory in MiB that pods cannot request, because rkube and the system need it; by default 256,
    /// at most half of the machine, and 0 with --node-memory or on a node of an earlier release
    #[arg(long, env = "RKUBE_RESERVED_MEMORY_MIB")]
    #[arg(value_name = "MIB", help_heading = "Node")]
    pub reserved_memory_mib: Option<u32>,
    /// Disk usage in percent above which unused images are removed, oldest first
    #[arg(long, default_value_t = 85)]
    #[arg(value_name = "PERCENT", help_heading = "Images")]
    pub image_gc_high_percent: u8,
    /// Disk usage in percent at which image garbage collection stops
    #[arg(long, default_value_t = 80)]
    #[arg(value_name = "PERCENT", help_heading = "Images")]
    pub image_gc_low_percent: u8,
    /// Size of the build cache in MiB above which the least recently used entries are removed
    #[arg(long, env = "RKUBE_BUILD_CACHE_MIB", default_value_t = DEFAULT_BUILD_CACHE_MIB)]
    #[arg(value_name = "MIB", help_heading = "Images")]
    pub build_cache_mib: u64,
    /// Hard eviction thresholds, comma-separated, such as `memory.available<100Mi`; pods are
    /// evicted as soon as one is crossed
    #[arg(long, value_delimiter = ',', value_parser = threshold, default_value = DEFAULT_EVICTION_HARD)]
    #[serde(with = "pairs")]
    #[arg(value_name = "THRESHOLDS", help_heading = "Eviction")]
    pub eviction_hard: Vec<(String, String)>,
    /// Soft eviction thresholds, in the format of --eviction-hard; pods are evicted when one stays
    /// crossed for longer than its grace period
    #[arg(long, value_delimiter = ',', value_parser = threshold)]
    #[serde(with = "pairs")]
    #[arg(value_name = "THRESHOLDS", help_heading = "Eviction")]
    pub eviction_soft: Vec<(String, String)>,
    /// Grace periods of the soft thresholds, comma-separated, such as `memory.available=1m30s`
    #[arg(long, value_delimiter = ',', value_parser = pair)]
    #[serde(with = "pairs")]
    #[arg(value_name = "SIGNAL=DURATION", help_heading = "Eviction")]
    pub eviction_soft_grace_period: Vec<(String, String)>,
    /// Amounts to reclaim beyond a threshold once it is crossed, comma-separated, such as
    /// `nodefs.available=1Gi`
    #[arg(long, value_delimiter = ',', value_parser = pair)]
    #[serde(with = "pairs")]
    #[arg(value_name = "SIGNAL=AMOUNT", help_heading = "Eviction")]
    pub eviction_minimum_reclaim: Vec<(String, String)>,
    /// Maximum termination grace period in seconds for pods that a soft threshold evicts; 0 is
    /// treated as 1
    #[arg(long, default_value_t = 0)]
    #[arg(value_name = "SECONDS", help_heading = "Eviction")]
    pub eviction_max_pod_grace_period: i64,
    /// Time in seconds for which the node keeps reporting a pressure condition after the pressure
    /// has ended; by default 5, and twice as long each time that the pressure returns, up to 300
    #[arg(long)]
    #[arg(value_name = "SECONDS", help_heading = "Eviction")]
    pub eviction_transition_seconds: Option<u64>,
    /// Free disk space in MiB that satisfies any percentage threshold, however large the disk is
    #[arg(long, default_value_t = 4096)]
    #[arg(value_name = "MIB", help_heading = "Eviction")]
    pub eviction_disk_enough_mib: u64,
    /// Hard threshold for nodefs.available in percent; overrides the value in --eviction-hard
    #[arg(long)]
    #[arg(value_name = "PERCENT", help_heading = "Eviction")]
    pub eviction_disk_percent: Option<u8>,
    /// Hard threshold for memory.available in MiB; overrides the value in --eviction-hard
    #[arg(long)]
    #[arg(value_name = "MIB", help_heading = "Eviction")]
    pub eviction_memory_mib: Option<u64>,
    /// Stages of a graceful node shutdown, comma-separated. Pods with at least PRIORITY get at most
    /// SECONDS to terminate; the lowest priority stops first
    #[arg(long, value_delimiter = ',', value_parser = stage, default_value = SHUTDOWN_GRACE)]
    #[serde(with = "pairs")]
    #[arg(value_name = "PRIORITY=SECONDS", help_heading = "Node shutdown")]
    pub shutdown_grace: Vec<(i32, u32)>,
    /// Shell command that succeeds if the agent is being stopped because the machine is shutting
    /// down; by default, a systemd service queries systemd
    #[arg(long, env = "RKUBE_SHUTDOWN_CHECK", value_name = "COMMAND")]
    #[arg(help_heading = "Node shutdown")]
    pub shutdown_check: Option<String>,
    /// Size in bytes above which a container's log is rotated
    #[arg(long, default_value_t = 10 << 20)]
    #[arg(value_name = "BYTES", help_heading = "Container logs")]
    pub container_log_max_size: u64,
    /// Number of log files to keep per container
    #[arg(long, default_value_t = 5)]
    #[arg(value_name = "N", help_heading = "Container logs")]
    pub container_log_max_files: usize,
    /// Time in seconds for which the logs of a deleted pod are kept; 0 keeps none
    #[arg(long, default_value_t = DELETED_POD_LOG_MAX_AGE_SECONDS)]
    #[arg(value_name = "SECONDS", help_heading = "Container logs")]
    pub deleted_pod_log_max_age: u64,
    /// Size in bytes of all the logs of deleted pods that the node keeps; 0 keeps none
    #[arg(long, default_value_t = DELETED_POD_LOG_MAX_BYTES)]
    #[arg(value_name = "BYTES", help_heading = "Container logs")]
    pub deleted_pod_log_max_size: u64,
    /// Interval in seconds between renewals of the node's lease
    #[arg(long, default_value_t = 10)]
    #[arg(value_name = "SECONDS", help_heading = "Node")]
    pub lease_renew_seconds: u64,
}

impl Default for KubeletConfig {
    fn default() -> Self {
        Self {
            node_name: String::new(),
            data_dir: "/var/lib/rkube/agent".into(),
            kubelet_root_dir: KUBELET_ROOT.into(),
            container_runtime_endpoint: "unix:///run/containerd/containerd.sock".into(),
            managed_runtime_cni_dir: None,
            node_ip: None,
            host_gateway_ip: None,
            node_labels: Vec::new(),
            max_pods: 110,
            pod_max_pids: None,
            seccomp_default: false,
            allowed_unsafe_sysctls: Vec::new(),
            cgroup_root: "/rkube".into(),
            kubelet_port: 10250,
            kubelet_address: IpAddr::from([0, 0, 0, 0]),
            tls_cert_file: None,
            tls_private_key_file: None,
            client_ca_file: None,
            cluster_dns: vec![IpAddr::from([10, 43, 0, 10])],
            cluster_domain: "cluster.local".into(),
            cluster_id: String::new(),
            start_stall_timeout: START_STALL_TIMEOUT,
            node_cpu: None,
            node_memory: None,
            reserved_memory_mib: None,
            image_gc_high_percent: 85,
            image_gc_low_percent: 80,
            build_cache_mib: DEFAULT_BUILD_CACHE_MIB,
            eviction_hard: DEFAULT_EVICTION_HARD
                .split(',')
                .filter_map(|text| threshold(text).ok())
                .collect(),
            eviction_soft: Vec::new(),
            eviction_soft_grace_period: Vec::new(),
            eviction_minimum_reclaim: Vec::new(),
            eviction_max_pod_grace_period: 0,
            eviction_transition_seconds: None,
            eviction_disk_enough_mib: 4096,
            eviction_disk_percent: None,
            eviction_memory_mib: None,
            shutdown_grace: SHUTDOWN_GRACE.split(',').filter_map(|text| stage(text).ok()).collect(),
            shutdown_check: None,
            container_log_max_size: 10 << 20,
            container_log_max_files: 5,
            deleted_pod_log_max_age: DELETED_POD_LOG_MAX_AGE_SECONDS,
            deleted_pod_log_max_size: DELETED_POD_LOG_MAX_BYTES,
            lease_renew_seconds: 10,
        }
    }
}

impl KubeletConfig {
    /// The directory that contains all pod directories.
    pub fn pods_dir(&self) -> PathBuf {
        self.data_dir.join("pods")
    }

    /// The directory with the FIFOs of the processes that clients have started in containers.
    pub fn execs_dir(&self) -> PathBuf {
        self.data_dir.join("execs")
    }

    /// The directory with the FIFOs of the containers whose output the agent relays.
    pub fn attached_runs_dir(&self) -> PathBuf {
        self.data_dir.join("attached")
    }

    /// The directory of one pod.
    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.pods_dir().join(uid)
    }

    /// The directory of all pod logs.
    pub fn log_root(&self) -> PathBuf {
        self.data_dir.join("logs")
    }

    /// Directory with a symbolic link to the log of each container; see [`crate::logs::var_log`].
    pub fn log_links_dir(&self) -> PathBuf {
        self.data_dir.join("log-links")
    }

    /// The directory of one pod's logs.
    pub fn log_dir(&self, namespace: &str, name: &str, uid: &str) -> PathBuf {
        self.log_root().join(format!("{namespace}_{name}_{uid}"))
    }

    /// The cgroup of one pod, relative to each hierarchy's mount point; empty if the kubelet creates no pod cgroups.
    pub fn cgroup_of(&self, uid: &str) -> String {
        if self.cgroup_root.is_empty() {
            return String::new();
        }
        names::of_pod(&self.cgroup_root, uid)
    }

    /// The renewal interval of the node lease.
    pub fn lease_period(&self) -> Duration {
        Duration::from_secs(self.lease_renew_seconds.max(1))
    }

    /// The node IPs as strings, the primary one first.
    pub fn node_ips(&self) -> impl Iterator<Item = String> {
        self.node_ip.into_iter().flat_map(Dual::iter).map(|ip| ip.to_string())
    }

    /// Defaults the node name and the node IP from the host.
    pub fn with_defaults_of_host(mut self) -> Self {
        if self.node_name.is_empty() {
            let name = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
            self.node_name = name.unwrap_or_else(|| "localhost".to_owned()).to_lowercase();
        }
        self.node_ip = self.node_ip.or_else(|| first_address().map(Dual::from));
        self
    }
}

/// The host's first non-loopback IPv4 address.
fn first_address() -> Option<IpAddr> {
    nix::ifaddrs::getifaddrs().ok()?.find_map(|interface| {
        let address = interface.address?.as_sockaddr_in()?.ip();
        (!address.is_loopback() && !address.is_link_local()).then_some(IpAddr::V4(address))
    })
}

fn threshold(text: &str) -> Result<(String, String), String> {
    let (signal, value) =
        text.split_once('<').ok_or("expected a threshold of the form SIGNAL<VALUE")?;
    Ok((signal.to_owned(), value.to_owned()))
}

fn pair(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected the form KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

fn stage(text: &str) -> Result<(i32, u32), &'static str> {
    let parts = text.split_once('=');
    let numbers = parts.and_then(|(from, grace)| from.parse().ok().zip(grace.parse().ok()));
    numbers.ok_or("expected the form PRIORITY=SECONDS")
}

/// Serializes a list of pairs as a map in the configuration file.
mod pairs {
    use super::BTreeMap;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<S: Serializer, K: Serialize + Ord + Clone, V: Serialize + Clone>(
        pairs: &[(K, V)],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        pairs.iter().cloned().collect::<BTreeMap<_, _>>().serialize(serializer)
    }

    pub fn deserialize<
        'de,
        D: Deserializer<'de>,
        K: Deserialize<'de> + Ord,
        V: Deserialize<'de>,
    >(
        deserializer: D,
    ) -> Result<Vec<(K, V)>, D::Error> {
        Ok(BTreeMap::<K, V>::deserialize(deserializer)?.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        kubelet: KubeletConfig,
    }

    #[test]
    fn flags_and_file_have_the_same_defaults() {
        let flags = Cli::parse_from(["test"]).kubelet;
        let file: KubeletConfig = serde_yaml::from_str("{}").unwrap();
        assert_eq!(serde_json::to_value(flags).unwrap(), serde_json::to_value(file).unwrap());
    }

    #[test]
    fn node_labels_are_parsed_as_key_value_pairs() {
        let flags = Cli::parse_from(["test", "--node-label", "a=b,c=d"]).kubelet;
        assert_eq!(flags.node_labels, [("a".into(), "b".into()), ("c".into(), "d".into())]);
        assert!(Cli::try_parse_from(["test", "--node-label", "a"]).is_err());
    }
}
