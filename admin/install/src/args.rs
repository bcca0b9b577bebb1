//! The arguments of `rkube install`, and of the commands that stop containers.

use clap::{Args, ValueEnum};
use rkube_admin::args::DataDir;

/// `rkube install`
#[derive(Clone, Debug, Args)]
pub struct InstallArgs {
    /// Check the machine and the flags, and change nothing; must precede the role
    #[arg(long)]
    pub dry_run: bool,
    /// With --dry-run, skip the checks of the programs that rkube's package installs
    #[arg(long, requires = "dry_run")]
    pub skip_programs: bool,
    /// Role of this machine
    pub role: Role,
    /// Flags of `rkube server` or `rkube agent` to add to /etc/rkube/config.yaml; --token=- reads the token
    /// from stdin
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub flags: Vec<String>,
}

/// The subcommand that the service runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Role {
    /// A control plane member, and a node unless --no-agent is set.
    Server,
    /// A node.
    Agent,
}

impl Role {
    /// The name of the subcommand.
    pub fn name(self) -> &'static str {
        match self {
            Role::Server => "server",
            Role::Agent => "agent",
        }
    }
}

/// `rkube cleanup`
#[derive(Clone, Debug, Args)]
pub struct CleanupArgs {
    #[command(flatten)]
    pub data: DataDir,
    /// Parent cgroup of the node's pods; must match the node's --cgroup-root
    #[arg(long, env = "RKUBE_CGROUP_ROOT", default_value = "/rkube")]
    #[arg(value_name = "CGROUP")]
    pub cgroup_root: String,
    /// Also delete rkube's files in the data directory, including volumes and cluster state
    #[arg(long)]
    pub delete_data: bool,
    /// Confirm --delete-data for the data of `rkube server` or `rkube agent`
    #[arg(long, requires = "delete_data")]
    pub yes: bool,
    #[command(flatten)]
    pub stop: StopArgs,
}

/// How a command stops containers.
#[derive(Clone, Copy, Debug, Args)]
pub struct StopArgs {
    /// Kill the containers instead of giving them their grace periods
    #[arg(long)]
    pub force: bool,
}
