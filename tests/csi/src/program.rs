//! The driver's command line, so that tests can run it in containers and kill it.

use crate::{Driver, Options, Pool, Registration, serve_node, sidecars};
use clap::{Parser, Subcommand};
use std::error::Error;
use std::ffi::OsString;
use std::future::pending;
use std::path::PathBuf;

#[derive(Parser)]
#[command(version, about = "A storage driver for tests.")]
struct Cli {
    #[command(flatten)]
    options: Options,
    /// The directory that all plugins share.
    #[arg(long)]
    pool: PathBuf,
    /// The driver's own socket.
    #[arg(long)]
    endpoint: PathBuf,
    #[command(subcommand)]
    half: Plugin,
}

#[derive(Subcommand)]
enum Plugin {
    /// Stages and publishes volumes on a node.
    Node {
        /// The path of the driver's socket as the kubelet sees it, if different.
        #[arg(long)]
        kubelet_registration_path: Option<PathBuf>,
        /// A socket in the kubelet's `plugins_registry` directory.
        #[arg(long)]
        registration: PathBuf,
    },
    /// Creates, attaches, snapshots and expands volumes as requested through the API.
    Controller,
}

/// Runs the node or controller plugin until it is killed.
///
/// # Errors
/// The plugin cannot start, or the kubelet rejects its registration.
pub fn run(
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let cli = Cli::parse_from(arguments);
    let driver = Driver { options: cli.options, pool: Pool::open(cli.pool)? };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        match cli.half {
            Plugin::Node { kubelet_registration_path, registration } => {
                let endpoint = kubelet_registration_path.unwrap_or_else(|| cli.endpoint.clone());
                let registration = Registration { socket: registration, endpoint };
                let mut serving = serve_node(&driver, &cli.endpoint, Some(&registration))?;
                serving.registered().await?;
                pending().await
            }
            Plugin::Controller => {
                let client = kube::Client::try_default().await?;
                sidecars::run(client, &driver, &cli.endpoint).await
            }
        }
    })
}
