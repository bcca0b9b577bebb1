//! The command line of `rkube image`.

use super::AdminArgs;
use clap::{Args, Subcommand};
use std::path::PathBuf;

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
    /// Remove images that no container uses; garbage collection never removes loaded images
    Remove {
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
