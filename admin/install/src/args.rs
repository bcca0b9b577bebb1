//! The command line of `rkube install` and `rkube cleanup`.

use clap::{Args, ValueEnum};
use rkube_admin::args::DataDir;

/// `rkube install`
#[derive(Clone, Debug, Args)]
pub struct InstallArgs {
    /// What this machine is to be
    pub role: Role,
    /// Flags of `rkube server` or `rkube agent`, which are added to /etc/rkube/config.yaml
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub flags: Vec<String>,
}

/// What a service runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Role {
    /// A member of the control plane, and a node unless --no-agent.
    Server,
    /// A node.
    Agent,
}

impl Role {
    /// Its subcommand.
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
    /// The cgroup below which the node's pods run, if it was told another
    #[arg(long, env = "RKUBE_CGROUP_ROOT", default_value = "/rkube")]
    pub cgroup_root: String,
    /// Remove the data directory too, volumes and cluster state with it
    #[arg(long)]
    pub delete_data: bool,
}
