//! What `rkube` understands on its command line. Every setting is also an environment variable
//! (`RKUBE_…`) and a key of the file that `--config` names (see [`rkube_admin::config_file`]).

mod access;
pub mod service_config;

use access::AccessArgs;
use clap::{Args, Parser, Subcommand, ValueEnum};
use rkube_admin::args::{
    AdminArgs, BackupCommand, BackupSchedule, ClusterNetwork, DataDir, ImageCommand,
    KubeconfigArgs, MemberCommand, RotateCommand, SchedulerFile, SnapshotCommand, TokenCommand,
};
use rkube_api::duration::parse_flag;
use rkube_apiserver::settings::ELECTION_TIMEOUTS;
use rkube_install::args::{CleanupArgs, InstallArgs};
use rkube_node::NodeArgs;
use rkube_up::args::{NodeInitArgs, UpArgs, UpNodeCommand};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The client libraries report each failed attempt as an error; our own lines say what it means.
const DEFAULT_LOG: &str = "info,kube_client=off";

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
