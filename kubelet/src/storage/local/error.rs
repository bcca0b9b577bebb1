//! The errors of local volumes, by which the kubelet's server chooses a status code.

use thiserror::Error;

/// Why a volume could not be created, expanded or removed.
#[derive(Debug, Error)]
pub enum VolumeError {
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The volume does not exist.
    #[error("{0}")]
    Missing(String),
    /// There is not enough space.
    #[error("{0}")]
    NoSpace(String),
    /// The volume is in use.
    #[error("{0}")]
    Busy(String),
    /// An operation on the host failed.
    #[error("{0}")]
    Failed(String),
}

impl VolumeError {
    pub(super) fn failed(error: anyhow::Error) -> Self {
        Self::Failed(format!("{error:#}"))
    }
}
