//! The arguments of `rkube image`.

use super::AdminArgs;
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// `rkube image`
#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// Load images from archives onto nodes
    Load {
        #[command(flatten)]
        on: OnNodes,
        /// Archives in the format of `docker save`, optionally gzipped, or - for standard input
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Copy images from this machine's Docker or Podman to nodes
    Push {
        #[command(flatten)]
        on: OnNodes,
        /// Image names, such as app:1
        #[arg(required = true)]
        images: Vec<String>,
    },
    /// Remove images that no container uses from nodes; garbage collection never removes loaded
    /// images
    Remove {
        #[command(flatten)]
        on: OnNodes,
        /// Image names, such as app:1
        #[arg(required = true)]
        images: Vec<String>,
    },
    /// List images and the nodes that have them
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        on: OnNodes,
    },
}

/// The nodes that an image command acts on.
#[derive(Clone, Debug, Args)]
pub struct OnNodes {
    #[command(flatten)]
    pub admin: AdminArgs,
    /// Comma-separated names of the target nodes; defaults to all nodes
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    pub nodes: Vec<String>,
}
