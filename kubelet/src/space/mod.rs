//! The disks of a node: what occupies them, a warning before one is full, and a reserve for rkube.

pub mod layers;
pub mod report;
pub mod reserve;
pub mod warning;

use crate::context::Context;
use crate::node::machine::storage;
use anyhow::{Context as _, Result};
use rkube_wire::space::{Amount, Consumer, Disk};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A disk with this much free space needs neither a warning nor a reserve, however large it is.
const AMPLE_BYTES: u64 = 16 << 30;
/// The delay after a check that may measure the disks is at least this multiple of its duration.
pub const MIN_IDLE_FACTOR: u32 = 20;

/// The directories of a node that may each be on a disk of their own.
struct Places {
    data: PathBuf,
    volumes: PathBuf,
    /// Also has the writable layers.
    images: PathBuf,
}

impl Places {
    /// A directory that does not exist yet counts as the data directory.
    fn new(context: &Context, images: Option<PathBuf>) -> Self {
        let data = context.config.data_dir.clone();
        let or_data = |dir: Option<PathBuf>| dir.filter(|dir| dir.exists()).unwrap_or(data.clone());
        Self { volumes: or_data(Some(data.join("volumes"))), images: or_data(images), data }
    }

    /// The disks by their device numbers, without consumers.
    fn disks(&self) -> Result<BTreeMap<u64, Disk>> {
        let mut disks = BTreeMap::new();
        // The last directory names a shared disk.
        for dir in [&self.images, &self.volumes, &self.data] {
            disks.insert(device(dir)?, disk(dir)?);
        }
        Ok(disks)
    }
}

fn device(dir: &Path) -> Result<u64> {
    Ok(dir.metadata().with_context(|| format!("failed to examine {}", dir.display()))?.dev())
}

fn disk(dir: &Path) -> Result<Disk> {
    let failed = || format!("failed to measure the disk of {}", dir.display());
    let (total, free) = storage(dir).with_context(failed)?;
    let stat = nix::sys::statvfs::statvfs(dir).with_context(failed)?;
    Ok(Disk {
        path: dir.display().to_string(),
        bytes: Amount { total, free },
        inodes: Amount { total: stat.files(), free: stat.files_available() },
        consumers: Vec::new(),
    })
}

/// By how much a consumer has grown since an `earlier` report, in the unit of `amount`.
fn growth(consumer: &Consumer, earlier: &[Consumer], amount: fn(&Consumer) -> u64) -> u64 {
    let is_same = |other: &&Consumer| other.kind == consumer.kind && other.name == consumer.name;
    amount(consumer).saturating_sub(earlier.iter().filter(is_same).map(amount).sum())
}
