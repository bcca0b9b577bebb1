//! The errors that prevent an API server from starting or make it stop.

use crate::config::file::SettingsError;
use crate::ids::HexId;
use crate::pki::key_files::PkiError;
use rkube_api::ApiError;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Why an API server did not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("failed to load the cluster's keys and certificates")]
    Pki(#[from] PkiError),
    /// An invalid configuration file.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error("failed to open the store")]
    Store(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// A bootstrap object could not be created.
    #[error("failed to create the bootstrap objects: {0}")]
    Bootstrap(ApiError),
    /// The member was removed from its cluster.
    #[error(
        "this member ({id}) was removed from its cluster and cannot rejoin with its old state; \
         `rkubectl cluster add` adds this machine again, with its volumes. By hand: stop rkube, move {dir}/server \
         aside, and then start it with --join URL --token TOKEN"
    )]
    Removed {
        /// The member's ID.
        id: HexId,
        dir: PathBuf,
    },
    /// The listen address could not be bound.
    #[error("failed to listen on {address}")]
    Listen { address: SocketAddr, source: std::io::Error },
}
