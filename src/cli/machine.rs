//! The command line of what is put onto machines: the service, and images.

use super::AdminArgs;
use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;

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

/// `rkube image`
#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// Put the images of archives on the nodes
    Load {
        #[command(flatten)]
        on: OnNodes,
        /// As `docker save` writes them, gzipped or not; - for standard input
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Put images that this machine's Docker or Podman has on the nodes
    Push {
        #[command(flatten)]
        on: OnNodes,
        /// As in app:1
        #[arg(required = true)]
        images: Vec<String>,
    },
    /// Show the images, and which nodes have them
    List {
        #[command(flatten)]
        on: OnNodes,
    },
}

/// Some nodes of a cluster.
#[derive(Clone, Debug, Args)]
pub struct OnNodes {
    #[command(flatten)]
    pub admin: AdminArgs,
    /// Only these nodes, parted by commas
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    pub nodes: Vec<String>,
}
