//! Why an API server does not start, or ends.

use crate::config::file::SettingsError;
use crate::ids::HexId;
use crate::pki::key_files::PkiError;
use rkube_api::ApiError;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Why an API server did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Keys or certificates.
    #[error("failed to load the cluster's keys and certificates")]
    Pki(#[from] PkiError),
    /// A file of settings.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The store.
    #[error("failed to open the store")]
    Store(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// An object that every cluster has could not be made.
    #[error("failed to create the bootstrap objects: {0}")]
    Bootstrap(ApiError),
    /// The member was removed from its cluster.
    #[error(
        "this member ({id}) was removed from its cluster and cannot rejoin with its old data; to add this \
         machine as a new member, stop its pods and remove its data: rkube cleanup --data-dir {dir} \
         --delete-data; then join: rkube server --join URL --token TOKEN"
    )]
    Removed {
        /// Its id.
        id: HexId,
        /// The data directory.
        dir: PathBuf,
    },
    /// The address to listen on.
    #[error("failed to listen on {address}")]
    Listen {
        /// Where.
        address: SocketAddr,
        /// Why not.
        source: std::io::Error,
    },
}
