//! What is written down of a volume.

use rkube_process::file;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::Path;

const FILE: &str = "volume.json";
/// Volumes of files are written as they always were, so that an agent of before can use them.
const VERSION: u32 = 1;
const VERSION_OF_DEVICES: u32 = 2;

/// How a volume is kept to its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Way {
    /// A quota of the disk's own file system.
    Quota,
    /// A file system of its own.
    Image,
    /// Not at all.
    Folder,
    /// It is a block device.
    Device,
}

/// A volume's size and how it is kept to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    version: u32,
    pub bytes: u64,
    pub kept: Way,
    /// What it is to hold as soon as nobody uses it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wanted: Option<u64>,
}

impl Record {
    pub fn new(bytes: u64, kept: Way) -> Self {
        let version = if kept == Way::Device { VERSION_OF_DEVICES } else { VERSION };
        Self { version, bytes, kept, wanted: None }
    }

    /// The same volume, which is to be larger as soon as it can.
    pub fn wanting(&self, bytes: u64) -> Self {
        Self { wanted: Some(bytes), ..self.clone() }
    }

    /// That of the volume in a folder; none if there is no such folder.
    ///
    /// # Errors
    /// When there is one, and its record is missing or not to be understood.
    pub fn read(home: &Path) -> Result<Option<Self>, String> {
        let file = home.join(FILE);
        let damaged = |why: String| {
            format!(
                "failed to read {}: {why}; restore it from a backup, or delete the claim",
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
            VERSION | VERSION_OF_DEVICES => Ok(Some(record)),
            other => {
                let known = VERSION_OF_DEVICES;
                Err(damaged(format!(
                    "unsupported format version {other}; this agent supports versions up to {known}"
                )))
            }
        }
    }

    /// Writes it whole or not at all, and for good.
    pub fn write(&self, home: &Path) -> io::Result<()> {
        file::write(&home.join(FILE), &serde_json::to_vec(self)?, file::PUBLIC)
    }
}
