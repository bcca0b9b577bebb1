//! The command line of `rkube`.
//!
//! Most settings also have an environment variable (`RKUBE_…`). Every flag of `up`, `server` and
//! `agent` is also a key of the `--config` file (see [`rkube_admin::config_file`]). The doc
//! comments of these types are the help text and the source of docs/reference. Each flag of
//! `server` and `agent` also has an entry in [`setting_rules`].

mod access;
mod examples;
pub mod service_config;
pub mod setting_rules;
pub mod usage;
pub mod user_defaults;

use access::AccessArgs;
use clap::{Args, Parser, Subcommand, ValueEnum};
use rkube_admin::args::{
    AdminArgs, BackupCommand, BackupSchedule, ClusterNetwork, DataDir, HistoryLimits, ImageCommand,
    KubeconfigArgs, MemberCommand, RotateCommand, SchedulerFile, SnapshotCommand, TokenCommand,
};
use rkube_api::duration::parse_flag;
use rkube_apiserver::settings::ELECTION_TIMEOUTS;
use rkube_install::args::{CleanupArgs, InstallArgs, StopArgs};
use rkube_node::NodeArgs;
use rkube_up::args::{NodeInitArgs, UpArgs, UpNodeCommand};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The client library logs every failed attempt as an error; rkube logs these failures with
/// context.
const DEFAULT_LOG: &str = "info,kube_client=off";

/// Run and administer rkube, a Kubernetes-compatible orchestrator. Its client rkubectl deploys applications.
#[derive(Debug, Parser)]
#[command(name = "rkube", version, propagate_version = true, args_override_self = true)]
#[command(after_help = examples::ROOT)]
pub struct Cli {
    /// YAML configuration file for up, server and agent, with flag names as keys; flags and
    /// environment variables take precedence
    #[arg(long, global = true, value_name = "FILE")]
    #[arg(help_heading = "Global options")]
    pub config: Option<PathBuf>,
    /// Log level (error, warn, info, debug, trace) or a filter such as `rkube_store=debug`
    #[arg(long, global = true, env = "RKUBE_LOG", default_value = DEFAULT_LOG)]
    #[arg(value_name = "FILTER", help_heading = "Global options")]
    pub log: String,
    /// Format of log lines
    #[arg(long, global = true, env = "RKUBE_LOG_FORMAT", value_enum, default_value = "text")]
    #[arg(value_name = "FORMAT", help_heading = "Global options")]
    pub log_format: LogFormat,
    #[command(subcommand)]
    pub command: Command,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a local cluster with a control plane and one or more nodes until Ctrl-C
    #[command(after_help = examples::UP)]
    Up(Box<UpArgs>),
    /// Run a control plane member, and a node unless --no-agent is set
    #[command(after_help = examples::SERVER)]
    Server(Box<ServerArgs>),
    /// Run a node that joins an existing cluster
    #[command(after_help = examples::AGENT)]
    Agent(Box<AgentArgs>),
    /// Check whether this machine can run rkube, and print a remedy for each problem
    #[command(after_help = examples::DOCTOR)]
    Doctor(DoctorArgs),
    /// Install a server or an agent as a system service and start it
    #[command(after_help = examples::INSTALL)]
    Install(InstallArgs),
    /// Restart the service with this version of the binary; containers keep running
    Upgrade,
    /// Stop the service until the next boot; containers keep running
    #[command(mut_arg("force", |force| force.requires("all")))]
    Stop {
        /// Also stop the containers and remove their mounts, network devices, firewall rules and
        /// cgroups
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        stop: StopArgs,
    },
    /// Stop the service and its containers, and remove the service
    Uninstall {
        /// Also delete the configuration and all data, including volumes and cluster state
        #[arg(long)]
        delete_data: bool,
        #[command(flatten)]
        stop: StopArgs,
    },
    /// Manage the join tokens for nodes and control plane members
    #[command(subcommand)]
    #[command(after_help = examples::TOKEN)]
    Token(TokenCommand),
    /// List, remove and revoke control plane members, or recover from a lost quorum
    #[command(subcommand)]
    #[command(after_help = examples::MEMBER)]
    Member(MemberCommand),
    /// Save, inspect and restore unencrypted snapshots of the cluster state
    #[command(subcommand)]
    #[command(after_help = examples::SNAPSHOT)]
    Snapshot(SnapshotCommand),
    /// Create, list and restore encrypted backups of the cluster state and keys, in a directory or
    /// an S3 bucket
    #[command(subcommand)]
    #[command(after_help = examples::BACKUP)]
    Backup(BackupCommand),
    /// Rotate the CA, the service account signing key or a member's storage encryption key
    #[command(subcommand)]
    #[command(after_help = examples::ROTATE)]
    Rotate(RotateCommand),
    /// Load, list and remove images on nodes without a registry
    #[command(subcommand)]
    #[command(after_help = examples::IMAGE)]
    Image(ImageCommand),
    /// Export the administrator's kubeconfig for use on another machine
    #[command(after_help = examples::KUBECONFIG)]
    Kubeconfig(KubeconfigArgs),
    /// Revoke a node, or stop, start or kill a node of `rkube up` to test failures
    #[command(subcommand)]
    #[command(after_help = examples::NODE)]
    Node(NodeCommand),
    /// Stop the rkube processes and containers that use a data directory, and remove their leftovers; the
    /// directory is kept
    Cleanup(CleanupArgs),
    /// Run simulated (hollow) nodes that start pods instantly, for scale tests
    #[command(after_help = examples::HOLLOW)]
    Hollow(HollowArgs),
    /// Print a shell completion script
    #[command(after_help = examples::COMPLETION)]
    Completion {
        /// Shell to print the script for
        shell: clap_complete::Shell,
    },
    /// Print this machine's installation and the settings that machines share, as JSON for
    /// `rkubectl cluster` (internal)
    #[command(hide = true, name = rkube_wire::machine::FACTS_COMMAND)]
    MachineFacts,
    /// Write the man pages of rkube and rkubectl to a directory
    #[command(hide = true)]
    ManPages { dir: PathBuf },
    /// Run the init process of a node of `rkube up` (internal)
    #[command(hide = true)]
    NodeInit(NodeInitArgs),
    /// Run the Ingress proxy of a node (internal)
    #[command(hide = true, name = rkube_node::PROXY_COMMAND)]
    IngressProxy {
        /// The agent's directory, by which the agent finds the process
        dir: PathBuf,
        /// The identity of the program, by which a later agent notices an upgrade
        build: String,
        /// The settings in JSON
        settings: String,
    },
    /// Remove a directory that holds files of this user's subordinate IDs (internal)
    #[command(hide = true)]
    RemoveDir { dir: PathBuf },
}

/// `rkube doctor`
#[derive(Clone, Debug, Args)]
pub struct DoctorArgs {
    /// What is going to run; defaults to the installed service if root runs this command, and
    /// otherwise to up
    pub purpose: Option<Purpose>,
    #[command(flatten)]
    pub data: DataDir,
}

/// What `rkube doctor` checks the machine for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Purpose {
    /// `rkube up`, as the user who runs this command.
    Up,
    /// `rkube up --simulate`.
    Simulate,
    /// `rkube server` with a node.
    Server,
    /// `rkube agent`.
    Agent,
}

/// Timeouts for detecting a failed node and evicting its pods.
#[derive(Clone, Debug, Args)]
pub struct NodeFailureArgs {
    /// Time in seconds without a lease renewal after which a node is marked not ready; by default
    /// 50, or 11 if the other nodes cannot reach its machine
    #[arg(long, env = "RKUBE_NODE_MONITOR_GRACE_PERIOD")]
    #[arg(value_name = "SECONDS", help_heading = "Node failures")]
    pub node_monitor_grace_period: Option<u64>,
    /// Time in seconds before pods are evicted from a node that is not ready, unless they set their
    /// own toleration
    #[arg(long, env = "RKUBE_DEFAULT_NOT_READY_TOLERATION_SECONDS", default_value_t = rkube_api::toleration::DEFAULT_SECONDS)]
    #[arg(value_name = "SECONDS", help_heading = "Node failures")]
    pub default_not_ready_toleration_seconds: i64,
    /// Time in seconds before pods are evicted from an unreachable node, unless they set their own
    /// toleration; by default 300, or 3 for replicas without data if the other nodes cannot reach
    /// the machine
    #[arg(long, env = "RKUBE_DEFAULT_UNREACHABLE_TOLERATION_SECONDS")]
    #[arg(value_name = "SECONDS", help_heading = "Node failures")]
    pub default_unreachable_toleration_seconds: Option<i64>,
}

impl NodeFailureArgs {
    /// The grace period without evidence from other nodes.
    pub fn grace_period(&self) -> Duration {
        Duration::from_secs(self.node_monitor_grace_period.unwrap_or(50))
    }
}

/// `rkube server`
#[derive(Clone, Debug, Args)]
pub struct ServerArgs {
    #[command(flatten)]
    pub data: DataDir,
    #[command(flatten)]
    pub network: ClusterNetwork,
    #[command(flatten)]
    pub node_failure: NodeFailureArgs,
    /// IP address to listen on; 0.0.0.0 means all addresses of the cluster's IP families
    #[arg(long, env = "RKUBE_BIND_ADDRESS", default_value = "0.0.0.0")]
    #[arg(value_name = "IP", help_heading = "API server")]
    pub bind_address: IpAddr,
    /// HTTPS port of the API server
    #[arg(long, env = "RKUBE_SECURE_PORT", default_value_t = 6443)]
    #[arg(value_name = "PORT", help_heading = "API server")]
    pub secure_port: u16,
    /// IP address at which nodes and pods reach this server; defaults to this machine's address
    #[arg(long, env = "RKUBE_ADVERTISE_ADDRESS")]
    #[arg(value_name = "IP", help_heading = "API server")]
    pub advertise_address: Option<IpAddr>,
    #[command(flatten)]
    pub peers: PeerArgs,
    /// Virtual IP for the API, which one member at a time serves so that clients survive the loss
    /// of a member. Must be an unused address in the members' network and the same on all members
    #[arg(long, env = "RKUBE_API_ADDRESS", value_name = "IP")]
    #[arg(help_heading = "High availability")]
    pub api_address: Option<IpAddr>,
    /// Additional DNS name or IP address for the API server's certificate; may be repeated
    #[arg(long, env = "RKUBE_TLS_SAN", value_delimiter = ',')]
    #[arg(value_name = "NAME", help_heading = "API server")]
    pub tls_san: Vec<String>,
    /// Time in seconds for which past revisions remain available to lists, continue tokens and
    /// watches
    #[arg(long, env = "RKUBE_WATCH_HISTORY", default_value_t = 300, hide = true)]
    #[arg(value_name = "SECONDS", help_heading = "API server")]
    pub watch_history: u64,
    /// Reject the requests of `rkubectl plan`, which run the controllers and the scheduler on an
    /// in-memory copy of the state
    #[arg(long, env = "RKUBE_DISABLE_PLANS", help_heading = "API server")]
    pub disable_plans: bool,
    #[command(flatten)]
    pub scheduler: SchedulerFile,
    #[command(flatten)]
    pub history: HistoryLimits,
    #[command(flatten)]
    pub access: AccessArgs,
    /// Implementation of Services of type LoadBalancer; must be the same on all members
    #[arg(long, env = "RKUBE_LOAD_BALANCER", value_enum, default_value = "nodes")]
    #[arg(value_name = "MODE", help_heading = "Cluster network")]
    pub load_balancer: LoadBalancer,
    #[command(flatten)]
    pub backup: BackupSchedule,
    /// Run only the control plane, without a node
    #[arg(long, env = "RKUBE_NO_AGENT")]
    pub no_agent: bool,
    #[command(flatten)]
    pub node: NodeArgs,
}

/// The implementation of Services of type LoadBalancer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LoadBalancer {
    /// Nodes serve these Services on their own IP addresses.
    Nodes,
    /// Disabled, for use with MetalLB or a cloud load balancer.
    None,
}

/// The flags for membership in a highly available control plane.
#[derive(Clone, Debug, Args)]
pub struct PeerArgs {
    /// URL of an existing member to join, such as https://HOST:6443. Requires --token; ignored once
    /// the data directory contains a member
    #[arg(long, env = "RKUBE_JOIN", value_name = "URL")]
    #[arg(help_heading = "High availability")]
    pub join: Option<String>,
    /// Join token from `rkube token create --role any`; required only for the first start with --join
    #[arg(long, env = "RKUBE_TOKEN", hide_env_values = true)]
    #[arg(help_heading = "High availability")]
    pub token: Option<String>,
    /// Port for traffic between members
    #[arg(long, env = "RKUBE_PEER_PORT", default_value_t = 2380, value_parser = clap::value_parser!(u16).range(1..))]
    #[arg(value_name = "PORT", help_heading = "High availability")]
    pub peer_port: u16,
    /// Time without a message from the leader before a new one is elected, from 500ms to 4s; `rkube
    /// member measure` recommends a value. When set on one member, all members adopt and keep it
    #[arg(long, env = "RKUBE_ELECTION_TIMEOUT", value_name = "DURATION", value_parser = election_timeout)]
    #[arg(help_heading = "High availability")]
    pub election_timeout: Option<Duration>,
    /// Key file that encrypts the store's log and snapshots; defaults to a key in the data
    /// directory
    #[arg(long, env = "RKUBE_ENCRYPTION_KEY_FILE", value_name = "FILE")]
    pub encryption_key_file: Option<PathBuf>,
}

fn election_timeout(text: &str) -> Result<Duration, String> {
    let (min, max) = ELECTION_TIMEOUTS.into_inner();
    let timeout = Some(parse_flag(text)?).filter(|timeout| ELECTION_TIMEOUTS.contains(timeout));
    timeout.ok_or(format!("must be between {min:?} and {max:?}"))
}

/// `rkube agent`
#[derive(Clone, Debug, Args)]
pub struct AgentArgs {
    #[command(flatten)]
    pub data: DataDir,
    /// URL of an API server, such as https://HOST:6443; may be repeated. One member is enough,
    /// because the agent discovers the others
    #[arg(long, required = true, value_delimiter = ',', env = "RKUBE_SERVER", value_name = "URL")]
    pub server: Vec<String>,
    /// Join token from `rkube token create`; required only for the first start
    #[arg(long, env = "RKUBE_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    #[command(flatten)]
    pub node: NodeArgs,
}

/// `rkube node`
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// Revoke a node's credentials immediately and delete the node; copies of its key stop working
    /// too
    Revoke {
        #[command(flatten)]
        admin: AdminArgs,
        /// Name of the node
        name: String,
    },
    #[command(flatten)]
    Up(UpNodeCommand),
}

/// `rkube hollow`
#[derive(Clone, Debug, Args)]
pub struct HollowArgs {
    /// Number of simulated nodes
    #[arg(long, default_value_t = 100)]
    #[arg(value_name = "N")]
    pub nodes: usize,
    /// Prefix of the node names
    #[arg(long, default_value = "hollow-")]
    pub prefix: String,
    /// Kubeconfig file for the API server; defaults to the user's kubeconfig, then to the pod's
    /// service account
    #[arg(long, env = "KUBECONFIG", value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
}
