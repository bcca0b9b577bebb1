//! The command line of `rkube up` and `rkube node`.

use clap::{Args, Subcommand};
use ipnet::IpNet;
use rkube_admin::args::{ClusterNetwork, DataDir, SchedulerFile};
use rkube_api::family::Dual;
use std::path::PathBuf;

/// `rkube up`
#[derive(Clone, Debug, Args)]
pub struct UpArgs {
    #[command(flatten)]
    pub data: DataDir,
    #[command(flatten)]
    pub network: ClusterNetwork,
    /// How many nodes
    #[arg(long, env = "RKUBE_NODES", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=100))]
    pub nodes: u8,
    /// Forget what an earlier run left in the data directory
    #[arg(long)]
    pub fresh: bool,
    /// The port of the API
    #[arg(long, env = "RKUBE_SECURE_PORT", default_value_t = 6443)]
    pub secure_port: u16,
    /// The network of the nodes, that of IPv6 only if the cluster has it; the first address is this machine's
    #[arg(long, env = "RKUBE_NODE_SUBNET", default_value = "10.99.0.0/24,fd00:10:99::/64")]
    pub node_subnet: Dual<IpNet>,
    /// Also run a registry, filled with the OCI images in this folder (NAME_TAG each)
    #[arg(long, value_name = "DIR")]
    pub registry_images: Option<PathBuf>,
    /// Pull images of HOST from URL, which may be plain http (HOST=URL); may be repeated
    #[arg(long = "registry-mirror", env = "RKUBE_REGISTRY_MIRROR", value_delimiter = ',')]
    pub registry_mirrors: Vec<String>,
    /// Seconds without a lease after which a node is not ready
    #[arg(long, env = "RKUBE_NODE_MONITOR_GRACE_PERIOD", default_value_t = 50)]
    pub node_monitor_grace_period: u64,
    #[command(flatten)]
    pub scheduler: SchedulerFile,
    /// Seconds that pods stay on a node that is gone (Kubernetes: 300)
    #[arg(long, env = "RKUBE_DEFAULT_TOLERATION_SECONDS", default_value_t = 10)]
    pub default_toleration_seconds: i64,
}

/// `rkube node`, for those of `rkube up`
#[derive(Debug, Subcommand)]
pub enum UpNodeCommand {
    /// Stop a node in good order
    Stop(NodeTarget),
    /// Start a node that was stopped or killed, or what has died of one
    Start(NodeTarget),
    /// Kill a node, as if its power failed
    Kill(NodeTarget),
}

/// A node of a `rkube up`.
#[derive(Clone, Debug, Args)]
pub struct NodeTarget {
    #[command(flatten)]
    pub data: DataDir,
    /// `node-1`, `node-2`, …, or `control-plane`
    pub name: String,
}

/// `rkube node-init`
#[derive(Clone, Debug, Args)]
pub struct NodeInitArgs {
    /// The node's host name
    #[arg(long)]
    pub hostname: String,
    /// The node's own folder for storage drivers, which know it by another name; without it the node keeps
    /// nothing of theirs over a boot
    #[arg(long, value_name = "DIR")]
    pub kubelet_dir: Option<PathBuf>,
}
