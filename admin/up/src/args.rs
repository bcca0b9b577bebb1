//! The arguments of `rkube up` and `rkube node`.

use clap::{Args, Subcommand};
use ipnet::IpNet;
use rkube_admin::args::{BackupSchedule, ClusterNetwork, DataDir, HistoryLimits, SchedulerFile};
use rkube_api::family::Dual;
use rkube_kubelet::host::oci_runtime::OciRuntime;
use std::ffi::OsString;
use std::path::PathBuf;

/// `rkube up`
#[derive(Clone, Debug, Args)]
pub struct UpArgs {
    #[command(flatten)]
    pub data: DataDir,
    #[command(flatten)]
    pub network: ClusterNetwork,
    /// Number of nodes, from 1 to 100
    #[arg(long, env = "RKUBE_NODES", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=100))]
    #[arg(value_name = "N")]
    pub nodes: u8,
    /// Delete the previous run's cluster state, node data and logs from the data directory before
    /// starting; never deletes the data of a server or an agent
    #[arg(long)]
    pub fresh: bool,
    /// Simulate the nodes: pods are reported as running, but no container starts. Needs no
    /// privileges and no container runtime
    #[arg(long, env = "RKUBE_SIMULATE", conflicts_with_all = ["registry_images", "backup_volumes"])]
    pub simulate: bool,
    /// Publish ports on all IPv4 addresses of this machine instead of only on localhost
    #[arg(long, env = "RKUBE_EXPOSE")]
    pub expose: bool,
    /// HTTPS port of the API server; 0 selects a free port
    #[arg(long, env = "RKUBE_SECURE_PORT", default_value_t = 6443)]
    #[arg(value_name = "PORT")]
    pub secure_port: u16,
    /// Subnets for node IPs, one per IP family, comma-separated. This machine takes the first
    /// address; the IPv6 subnet is used only if the cluster has IPv6
    #[arg(long, env = "RKUBE_NODE_SUBNET", default_value = "10.99.0.0/24,fd00:10:99::/64")]
    #[arg(value_name = "CIDRS", help_heading = "Cluster network")]
    pub node_subnet: Dual<IpNet>,
    /// Directory of OCI image layouts, each named NAME_TAG, to serve from a local registry at
    /// registry.rkube.local
    #[arg(long, value_name = "DIR")]
    #[arg(help_heading = "Images")]
    pub registry_images: Option<PathBuf>,
    /// Registry mirror: images of HOST are pulled from URL, which may use plain HTTP; may be
    /// repeated
    #[arg(long = "registry-mirror", env = "RKUBE_REGISTRY_MIRROR", value_delimiter = ',')]
    #[arg(value_name = "HOST=URL", help_heading = "Images")]
    pub registry_mirrors: Vec<String>,
    /// Default OCI runtime of the nodes; `auto` selects crun if it is installed and works, and
    /// otherwise runc
    #[arg(long, env = "RKUBE_OCI_RUNTIME", default_value_t, value_name = "RUNTIME")]
    pub oci_runtime: OciRuntime,
    /// Time in seconds without a lease renewal after which a node is marked not ready; by default
    /// 50, or 11 if the other nodes cannot reach it
    #[arg(long, env = "RKUBE_NODE_MONITOR_GRACE_PERIOD")]
    #[arg(value_name = "SECONDS", help_heading = "Node failures")]
    pub node_monitor_grace_period: Option<u64>,
    #[command(flatten)]
    pub scheduler: SchedulerFile,
    #[command(flatten)]
    pub history: HistoryLimits,
    #[command(flatten)]
    pub backup: BackupSchedule,
    /// Time in seconds before pods are evicted from a failed node; by default 3 if it is
    /// unreachable, and 10 if it is not ready. The Kubernetes default is 300
    #[arg(long, env = "RKUBE_DEFAULT_TOLERATION_SECONDS")]
    #[arg(value_name = "SECONDS", help_heading = "Node failures")]
    pub default_toleration_seconds: Option<i64>,
    /// Command to run with KUBECONFIG set once the simulated cluster is ready; the cluster stops
    /// when the command exits, and its exit code is returned
    #[arg(last = true, requires = "simulate")]
    pub command: Vec<OsString>,
}

impl UpArgs {
    /// The default is the time after which an installed cluster replaces replicas without data.
    pub(crate) fn unreachable_toleration_seconds(&self) -> i64 {
        self.default_toleration_seconds.unwrap_or(3)
    }

    /// The default lets a node recover from a short fault.
    pub(crate) fn not_ready_toleration_seconds(&self) -> i64 {
        self.default_toleration_seconds.unwrap_or(10)
    }
}

/// The subcommands of `rkube node` that act on a node of `rkube up`.
#[derive(Debug, Subcommand)]
pub enum UpNodeCommand {
    /// Stop a node of `rkube up` gracefully
    Stop(NodeTarget),
    /// Start a stopped or killed node of `rkube up`, or restart its failed processes
    Start(NodeTarget),
    /// Kill a node of `rkube up` to simulate a power failure
    Kill(NodeTarget),
}

/// A node of `rkube up`.
#[derive(Clone, Debug, Args)]
pub struct NodeTarget {
    #[command(flatten)]
    pub data: DataDir,
    /// Name of the node (`node-1`, `node-2`, …) or `control-plane`
    pub name: String,
}

/// `rkube node-init`
#[derive(Clone, Debug, Args)]
pub struct NodeInitArgs {
    /// Host name of the node
    #[arg(long)]
    pub hostname: String,
    /// Directory to mount at /var/lib/kubelet in the node, for CSI drivers; without it, their files
    /// do not survive a restart of the node
    #[arg(long, value_name = "DIR")]
    pub kubelet_dir: Option<PathBuf>,
    /// File to mount at /etc/resolv.conf in the node
    #[arg(long, value_name = "FILE")]
    pub resolv_conf: Option<PathBuf>,
}
