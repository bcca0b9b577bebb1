//! What `rkube` understands on its command line. Every setting is also an environment variable
//! (`RKUBE_…`) and a key of the file that `--config` names (see [`crate::config_file`]).

mod backup;
mod machine;
mod rotate;

pub use backup::{BackupCommand, BackupSchedule};
pub use machine::{ImageCommand, InstallArgs, Role};
pub use rotate::{KeysArgs, RotateCommand};

use crate::access::AccessArgs;
use crate::cluster_network::ClusterNetwork;
use clap::{Args, Parser, Subcommand, ValueEnum};
use ipnet::IpNet;
use rkube_api::family::Dual;
use rkube_apiserver::settings::ELECTION_TIMEOUTS;
use rkube_kubectl::duration::parse_flag;
use rkube_node::NodeArgs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The client libraries report each failed attempt as an error; our own lines say what it means.
const DEFAULT_LOG: &str = "info,kube_client=off";

/// Where all data is kept if nothing else is said.
pub const DATA_DIR: &str = "/var/lib/rkube";

/// A Kubernetes-compatible orchestrator in one binary.
#[derive(Debug, Parser)]
#[command(name = "rkube", version, propagate_version = true, args_override_self = true)]
pub struct Cli {
    /// A YAML file whose keys are the flags' names; flags and environment come before it
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// What is logged: error, warn, info, debug, trace, or a filter such as `rkube_store=debug`
    #[arg(long, global = true, env = "RKUBE_LOG", default_value = DEFAULT_LOG)]
    pub log: String,
    /// How it is logged
    #[arg(long, global = true, env = "RKUBE_LOG_FORMAT", value_enum, default_value = "text")]
    pub log_format: LogFormat,
    /// What to do
    #[command(subcommand)]
    pub command: Command,
}

/// The form of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// For people.
    Text,
    /// One JSON object a line.
    Json,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// A cluster on this machine: a control plane and some nodes, until Ctrl-C
    Up(UpArgs),
    /// One member of the control plane, and a node unless --no-agent
    Server(Box<ServerArgs>),
    /// One node
    Agent(Box<AgentArgs>),
    /// Make a server or an agent a service of this machine, and start it
    Install(InstallArgs),
    /// Have the service run this version of the program; containers go on
    Upgrade,
    /// Stop the service until the next boot; containers go on
    Stop {
        /// End its containers too, and remove their mounts, devices, rules and cgroups
        #[arg(long)]
        all: bool,
    },
    /// End all that the service runs, and remove it
    Uninstall {
        /// Remove its configuration and its data too, volumes and cluster state among it
        #[arg(long)]
        delete_data: bool,
    },
    /// Tokens with which nodes and members join
    #[command(subcommand)]
    Token(TokenCommand),
    /// The members of the control plane: list, remove, recover from a lost quorum
    #[command(subcommand)]
    Member(MemberCommand),
    /// The whole state in a file: save it, look at it, restore it
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// State and keys in an encrypted file, in a folder or an S3 bucket
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Replace the certificate authority, the key of tokens or that of a member's files
    #[command(subcommand)]
    Rotate(RotateCommand),
    /// Images on the nodes, without a registry
    #[command(subcommand)]
    Image(ImageCommand),
    /// The administrator's kubeconfig for another machine
    Kubeconfig(KubeconfigArgs),
    /// Shut a node out; stop, start or kill one of `rkube up` and see what the cluster does
    #[command(subcommand)]
    Node(NodeCommand),
    /// End all that rkube runs on this machine, containers too, and remove what is left of it; the
    /// data stays
    Cleanup(CleanupArgs),
    /// Simulated nodes that run pods instantly, for scale tests
    Hollow(HollowArgs),
    /// Print what a shell needs to complete rkube's commands
    Completion { shell: clap_complete::Shell },
    /// Write the man pages of rkube and rkubectl into a folder
    #[command(hide = true)]
    ManPages { dir: PathBuf },
    /// The first process of a node of `rkube up` (internal)
    #[command(hide = true)]
    NodeInit(NodeInitArgs),
}

/// Where the data is.
#[derive(Clone, Debug, Args)]
pub struct DataDir {
    /// Where all data is kept
    #[arg(long, env = "RKUBE_DATA_DIR", default_value = DATA_DIR, value_name = "DIR")]
    pub data_dir: PathBuf,
}

/// How long things may take before the cluster acts.
#[derive(Clone, Debug, Args)]
pub struct Patience {
    /// Seconds without a lease after which a node is not ready
    #[arg(long, env = "RKUBE_NODE_MONITOR_GRACE_PERIOD", default_value_t = 50)]
    pub node_monitor_grace_period: u64,
    /// Seconds that pods stay on a node that is not ready, unless they say otherwise
    #[arg(long, env = "RKUBE_DEFAULT_NOT_READY_TOLERATION_SECONDS", default_value_t = 300)]
    pub default_not_ready_toleration_seconds: i64,
    /// Seconds that pods stay on a node that can't be reached, unless they say otherwise
    #[arg(long, env = "RKUBE_DEFAULT_UNREACHABLE_TOLERATION_SECONDS", default_value_t = 300)]
    pub default_unreachable_toleration_seconds: i64,
}

/// Where the scheduler's settings are.
#[derive(Clone, Debug, Args)]
pub struct SchedulerFile {
    /// The scheduler's profiles, plugins and weights: a KubeSchedulerConfiguration as kube-scheduler
    /// reads it; the same for all members
    #[arg(long, env = "RKUBE_SCHEDULER_CONFIG", value_name = "FILE")]
    pub scheduler_config: Option<PathBuf>,
}

/// `rkube server`
#[derive(Clone, Debug, Args)]
pub struct ServerArgs {
    #[command(flatten)]
    pub data: DataDir,
    #[command(flatten)]
    pub network: ClusterNetwork,
    #[command(flatten)]
    pub patience: Patience,
    /// The address to listen on; 0.0.0.0 is all of them in the cluster's families
    #[arg(long, env = "RKUBE_BIND_ADDRESS", default_value = "0.0.0.0")]
    pub bind_address: IpAddr,
    /// The port of the API
    #[arg(long, env = "RKUBE_SECURE_PORT", default_value_t = 6443)]
    pub secure_port: u16,
    /// The address at which nodes and pods reach this server; this machine's own by default
    #[arg(long, env = "RKUBE_ADVERTISE_ADDRESS")]
    pub advertise_address: Option<IpAddr>,
    #[command(flatten)]
    pub peers: PeerArgs,
    /// A free address of the members' network, at which one member at a time serves the API: clients that use it
    /// survive their member; the same for all members
    #[arg(long, env = "RKUBE_API_ADDRESS", value_name = "IP")]
    pub api_address: Option<IpAddr>,
    /// A further name or address for the server's certificate; may be repeated
    #[arg(long, env = "RKUBE_TLS_SAN", value_delimiter = ',')]
    pub tls_san: Vec<String>,
    /// Seconds that lists, continue tokens and watches may read back
    #[arg(long, env = "RKUBE_WATCH_HISTORY", default_value_t = 300, hide = true)]
    pub watch_history: u64,
    #[command(flatten)]
    pub scheduler: SchedulerFile,
    #[command(flatten)]
    pub access: AccessArgs,
    /// Who serves Services of type LoadBalancer: the nodes at their own addresses, or none of rkube's,
    /// where MetalLB or a cloud does it; the same for all members
    #[arg(long, env = "RKUBE_LOAD_BALANCER", value_enum, default_value = "nodes")]
    pub load_balancer: LoadBalancer,
    #[command(flatten)]
    pub backup: BackupSchedule,
    /// Run no node in this process
    #[arg(long, env = "RKUBE_NO_AGENT")]
    pub no_agent: bool,
    #[command(flatten)]
    pub node: NodeArgs,
}

/// Who serves Services of type LoadBalancer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LoadBalancer {
    /// The nodes, at their own addresses.
    Nodes,
    /// Somebody else.
    None,
}

/// What makes a server a member of a control plane of several.
#[derive(Clone, Debug, Args)]
pub struct PeerArgs {
    /// Join the control plane of this API server, as in https://HOST:6443, with --token; skipped
    /// once the data directory holds a member
    #[arg(long, env = "RKUBE_JOIN", value_name = "URL")]
    pub join: Option<String>,
    /// The token with which to join (`rkube token create`); needed once
    #[arg(long, env = "RKUBE_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// The port for the other members
    #[arg(long, env = "RKUBE_PEER_PORT", default_value_t = 2380, value_parser = clap::value_parser!(u16).range(1..))]
    pub peer_port: u16,
    /// How long a leader may be silent before another is chosen, 500ms to 4s; `rkube member measure` tells what
    /// is needed. Given to one member, it is kept by all
    #[arg(long, env = "RKUBE_ELECTION_TIMEOUT", value_name = "DURATION", value_parser = election_timeout)]
    pub election_timeout: Option<Duration>,
    /// The key with which the store's files are encrypted; one in the data directory by default
    #[arg(long, env = "RKUBE_ENCRYPTION_KEY_FILE", value_name = "FILE")]
    pub encryption_key_file: Option<PathBuf>,
}

fn election_timeout(text: &str) -> Result<Duration, String> {
    let (least, most) = ELECTION_TIMEOUTS.into_inner();
    let timeout = Some(parse_flag(text)?).filter(|timeout| ELECTION_TIMEOUTS.contains(timeout));
    timeout.ok_or(format!("it lies between {least:?} and {most:?}"))
}

/// `rkube agent`
#[derive(Clone, Debug, Args)]
pub struct AgentArgs {
    #[command(flatten)]
    pub data: DataDir,
    /// The API server, as in https://HOST:6443; may be repeated. One member is enough: it names the
    /// others
    #[arg(long, required = true, value_delimiter = ',', env = "RKUBE_SERVER", value_name = "URL")]
    pub server: Vec<String>,
    /// The token with which to join (`rkube token create --role node`); needed once
    #[arg(long, env = "RKUBE_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    #[command(flatten)]
    pub node: NodeArgs,
}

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

/// `rkube token`
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Make a token and print it
    Create(TokenCreateArgs),
    /// Show the tokens, without their secrets
    List(AdminArgs),
    /// Make tokens useless; who has joined with them stays
    Delete(TokenDeleteArgs),
}

/// `rkube token create`
#[derive(Clone, Debug, Args)]
pub struct TokenCreateArgs {
    #[command(flatten)]
    pub admin: AdminArgs,
    /// Who may join with it; who may join as a member gets the cluster's keys [default: any]
    #[arg(long, value_enum)]
    pub role: Option<TokenRole>,
    /// The one node that it is for, which may take the place of one that is alive, and a member's
    /// address; implies --role node
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// How long it is good, as in 90m or 1h30m; 0 for ever
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_flag)]
    pub ttl: Duration,
    /// What it is for, to be read in the list
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub description: String,
}

/// `rkube token delete`
#[derive(Clone, Debug, Args)]
pub struct TokenDeleteArgs {
    #[command(flatten)]
    pub admin: AdminArgs,
    /// The tokens, or their ids: what stands before the point
    #[arg(required = true, value_name = "ID")]
    pub tokens: Vec<String>,
}

/// What a token is good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TokenRole {
    /// Nodes (`rkube agent`) and members of the control plane (`rkube server --join`).
    Any,
    /// Nodes.
    Node,
}

impl TokenRole {
    /// As the API has it.
    pub fn name(self) -> &'static str {
        match self {
            TokenRole::Any => "any",
            TokenRole::Node => "node",
        }
    }
}

/// Where an administrator finds the API.
#[derive(Clone, Debug, Args)]
pub struct AdminArgs {
    #[command(flatten)]
    pub data: DataDir,
    /// Whom to speak as; DATA_DIR/admin.kubeconfig by default
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// The member to ask, as in https://HOST:6443, instead of the kubeconfig's
    #[arg(long, value_name = "URL")]
    pub server: Option<String>,
}

/// `rkube member`
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// Show the members and how they are, be there a quorum or not
    List(AdminArgs),
    /// Measure this member's disk and the ways to the others, and say which --election-timeout they need
    Measure(AdminArgs),
    /// Remove a member for good; it stops, and its data directory can't be used again
    Remove(MemberRemoveArgs),
    /// Shut a lost or stolen member out: remove it, revoke its node, and replace all keys that it has
    Revoke(MemberRevokeArgs),
    /// Make a stopped member a cluster of its own, when most members are lost for good
    Recover(MemberRecoverArgs),
}

/// `rkube member remove`
#[derive(Clone, Debug, Args)]
pub struct MemberRemoveArgs {
    #[command(flatten)]
    pub admin: AdminArgs,
    #[command(flatten)]
    pub removal: Removal,
}

/// `rkube member revoke`
#[derive(Debug, Args)]
pub struct MemberRevokeArgs {
    #[command(flatten)]
    pub keys: KeysArgs,
    #[command(flatten)]
    pub removal: Removal,
}

/// Which member goes.
#[derive(Clone, Debug, Args)]
pub struct Removal {
    /// The member
    #[arg(value_name = "NAME|ID")]
    pub member: String,
    /// Remove it though those left are no majority that answers
    #[arg(long)]
    pub force: bool,
}

/// `rkube member recover`
#[derive(Clone, Debug, Args)]
pub struct MemberRecoverArgs {
    #[command(flatten)]
    pub data: DataDir,
    /// The key with which the store's files are encrypted; one in the data directory by default
    #[arg(long, env = "RKUBE_ENCRYPTION_KEY_FILE", value_name = "FILE")]
    pub encryption_key_file: Option<PathBuf>,
    /// Go on though another member has log entries that this one lacks
    #[arg(long)]
    pub accept_loss: bool,
    /// Ask nothing
    #[arg(long)]
    pub yes: bool,
}

/// `rkube snapshot`
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the state of a running cluster; the file is not encrypted and holds Secrets, but no keys
    Save(SnapshotSaveArgs),
    /// Make a new cluster of one member from a file
    Restore(SnapshotRestoreArgs),
    /// Check a file and say what is in it
    Status(SnapshotStatusArgs),
}

/// `rkube snapshot save`
#[derive(Clone, Debug, Args)]
pub struct SnapshotSaveArgs {
    #[command(flatten)]
    pub admin: AdminArgs,
    /// The file to write
    pub file: PathBuf,
}

/// `rkube snapshot restore`
#[derive(Clone, Debug, Args)]
pub struct SnapshotRestoreArgs {
    #[command(flatten)]
    pub data: DataDir,
    /// The key with which the store's files are encrypted; one in the data directory by default
    #[arg(long, env = "RKUBE_ENCRYPTION_KEY_FILE", value_name = "FILE")]
    pub encryption_key_file: Option<PathBuf>,
    /// What `rkube snapshot save` wrote
    pub file: PathBuf,
}

/// `rkube snapshot status`
#[derive(Clone, Debug, Args)]
pub struct SnapshotStatusArgs {
    /// What `rkube snapshot save` wrote
    pub file: PathBuf,
}

/// `rkube kubeconfig`
#[derive(Clone, Debug, Args)]
pub struct KubeconfigArgs {
    #[command(flatten)]
    pub data: DataDir,
    /// Where the API is found from there, as in https://HOST:6443; this machine's address by default
    #[arg(long, value_name = "URL")]
    pub server: Option<String>,
    /// The file to write, for its owner alone; without one it is printed
    pub file: Option<PathBuf>,
}

/// `rkube node`
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// Shut a node out at once, whoever has its key, and delete it
    Revoke {
        #[command(flatten)]
        admin: AdminArgs,
        /// The node
        name: String,
    },
    #[command(flatten)]
    OfUp(UpNodeCommand),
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

/// `rkube cleanup`
#[derive(Clone, Debug, Args)]
pub struct CleanupArgs {
    #[command(flatten)]
    pub data: DataDir,
    /// The cgroup below which the node's pods run, if it was told another
    #[arg(long, env = "RKUBE_CGROUP_ROOT", default_value = "/rkube")]
    pub cgroup_root: String,
    /// Remove the data directory too, volumes and cluster state with it
    #[arg(long)]
    pub delete_data: bool,
}

/// `rkube hollow`
#[derive(Clone, Debug, Args)]
pub struct HollowArgs {
    /// How many nodes
    #[arg(long, default_value_t = 100)]
    pub nodes: usize,
    /// Their names begin with this
    #[arg(long, default_value = "hollow-")]
    pub prefix: String,
    /// How to reach the API server
    #[arg(long, env = "KUBECONFIG", value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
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
