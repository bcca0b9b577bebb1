//! The persisted metadata of a local volume.

use anyhow::{Result, anyhow};
use rkube_process::file;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::Path;

const FILE: &str = "volume.json";
/// Filesystem volumes keep version 1, so that an older agent can use them.
const VERSION: u32 = 1;
const BLOCK_VOLUME_VERSION: u32 = 2;
const BTRFS_VERSION: u32 = 3;

/// The backend that stores a volume and enforces its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum BackendKind {
    /// A project quota on the node's filesystem.
    Quota,
    /// A dedicated filesystem in a file.
    Image,
    /// A plain directory; the size is not enforced.
    #[serde(rename = "folder")]
    Directory,
    /// A raw block device.
    Device,
    /// A dedicated filesystem with snapshots.
    Btrfs,
}

/// A volume's size and backend.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMetadata {
    version: u32,
    /// 0 for a plain directory that was requested without a size limit.
    pub bytes: u64,
    pub kept: BackendKind,
    /// The size to expand to once the volume is not in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wanted: Option<u64>,
}

impl VolumeMetadata {
    pub fn new(bytes: u64, kept: BackendKind) -> Self {
        let version = match kept {
            BackendKind::Device => BLOCK_VOLUME_VERSION,
            BackendKind::Btrfs => BTRFS_VERSION,
            _ => VERSION,
        };
        Self { version, bytes, kept, wanted: None }
    }

    /// The record of a plain directory that reserves no capacity.
    pub fn unlimited() -> Self {
        Self::new(0, BackendKind::Directory)
    }

    pub fn is_block(&self) -> bool {
        self.kept == BackendKind::Device
    }

    pub fn is_unlimited(&self) -> bool {
        self.bytes == 0
    }

    /// A copy of the record with a pending expansion.
    pub fn with_pending_size(&self, bytes: u64) -> Self {
        Self { wanted: Some(bytes), ..self.clone() }
    }

    /// Reads the record of the volume in a directory; `None` if the directory does not exist.
    ///
    /// # Errors
    /// The directory exists, but its record is missing or invalid.
    pub fn read(home: &Path) -> Result<Option<Self>> {
        let file = home.join(FILE);
        let damaged = |why: String| {
            anyhow!(
                "failed to read {}: {why}; restore it from a backup, or delete the claim, which deletes its data",
                file.display()
            )
        };
        let text = match fs::read(&file) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound && !home.exists() => {
                return Ok(None);
            }
            Err(error) => return Err(damaged(error.to_string())),
        };
        let record: Self =
            serde_json::from_slice(&text).map_err(|error| damaged(error.to_string()))?;
        match record.version {
            VERSION..=BTRFS_VERSION => Ok(Some(record)),
            other => {
                let known = BTRFS_VERSION;
                Err(damaged(format!(
                    "unsupported format version {other}; this agent supports versions up to {known}"
                )))
            }
        }
    }

    /// Writes the record atomically and durably.
    pub fn write(&self, home: &Path) -> io::Result<()> {
        file::write(&home.join(FILE), &serde_json::to_vec(self)?, file::PUBLIC)
    }
}
