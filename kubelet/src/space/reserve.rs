//! Holds back space and inodes of the data directory's disk, so that rkube keeps working after a pod has filled it.
//!
//! Without quotas, only a file can hold space. The reserve is the directory `reserve`, which has [`PORTIONS`] directories.
//! The eviction manager releases one whenever the disk is exhausted, after it has stopped the pods that took the one before.

use super::{AMPLE_BYTES, growth};
use crate::config::KubeletConfig;
use crate::eviction::thresholds::disk_reserve;
use crate::host::files::{names, remove_dir_if_exists, remove_if_exists};
use crate::node::machine::disk_usage;
use anyhow::Result;
use nix::fcntl::{FallocateFlags, fallocate};
use rkube_wire::space::Consumer;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

const PORTIONS: u64 = 4;
/// Two files of the write-ahead log. A portion has at most a hundredth of the disk.
const MAX_PORTION_BYTES: u64 = 32 << 20;
/// Enough to start a few containers.
const PORTION_INODES: u64 = 512;
/// The disk is exhausted if this part of a portion does not fit, and a pod that has taken this part is stopped.
const SIGNIFICANT_DIVISOR: u64 = 8;

#[derive(Clone)]
pub struct Reserve {
    config: KubeletConfig,
    dir: PathBuf,
}

impl Reserve {
    pub fn new(config: &KubeletConfig) -> Self {
        Self { config: config.clone(), dir: config.data_dir.join("reserve") }
    }

    pub fn bytes(&self) -> u64 {
        disk_usage(&self.dir).bytes
    }

    pub fn is_empty(&self) -> bool {
        names(&self.dir).next().is_none()
    }

    fn portion_bytes(&self) -> Result<u64> {
        Ok(MAX_PORTION_BYTES.min(super::disk(&self.config.data_dir)?.bytes.total / 100))
    }

    /// Creates the missing portions, as far as that causes no disk pressure.
    pub fn fill(&self) -> Result<()> {
        for number in 0..PORTIONS {
            let portion = self.dir.join(number.to_string());
            if portion.try_exists()? {
                continue;
            }
            let disk = super::disk(&self.config.data_dir)?;
            let bytes = self.portion_bytes()?;
            let has_few_inodes = disk.inodes.used_percent() >= 50;
            let is_needed = disk.bytes.free < AMPLE_BYTES || has_few_inodes;
            let fits = disk.bytes.free > disk_reserve(&self.config, disk.bytes.total) + 2 * bytes
                && (disk.inodes.total == 0 || disk.inodes.free > disk.inodes.total / 10);
            if !is_needed || !fits {
                break;
            }
            self.create(&portion, bytes)?;
        }
        Ok(())
    }

    fn create(&self, portion: &Path, bytes: u64) -> io::Result<()> {
        let incomplete = self.dir.join("new");
        fs::create_dir_all(&incomplete)?;
        match allocate(&incomplete.join("space"), bytes) {
            // Such a file system, ZFS for example, cannot promise space.
            Err(error) if error.kind() == ErrorKind::Unsupported => {}
            allocated => allocated?,
        }
        for number in 0..PORTION_INODES {
            File::create(incomplete.join(number.to_string()))?;
        }
        fs::rename(incomplete, portion)
    }

    /// Whether rkube can hardly write any more. Only an attempt shows that, because root may use more than is available.
    pub fn is_disk_exhausted(&self) -> Result<bool> {
        let disk = super::disk(&self.config.data_dir)?;
        if disk.inodes.total > 0 && disk.inodes.free < PORTION_INODES / SIGNIFICANT_DIVISOR {
            return Ok(true);
        }
        let needed = self.portion_bytes()? / SIGNIFICANT_DIVISOR;
        if disk.bytes.free >= needed {
            return Ok(false);
        }
        let probe = self.config.data_dir.join("space-test");
        let allocated = allocate(&probe, needed);
        remove_if_exists(&probe)?;
        match allocated {
            Ok(()) => Ok(false),
            Err(error) if is_full(&error) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    /// Releases one portion, if there is any.
    pub fn release(&self) -> io::Result<()> {
        names(&self.dir).next().map_or(Ok(()), |name| remove_dir_if_exists(&self.dir.join(name)))
    }

    /// The UIDs of the pods that have taken a significant part of a portion since the `earlier` report, each with what it
    /// has filled.
    pub fn takers<'a>(
        &self,
        earlier: &[Consumer],
        consumers: &'a [Consumer],
    ) -> Result<BTreeMap<&'a str, &'a Consumer>> {
        let significant_bytes = self.portion_bytes()? / SIGNIFICANT_DIVISOR;
        let significant_inodes = PORTION_INODES / SIGNIFICANT_DIVISOR;
        let grown = consumers.iter().filter(|consumer| {
            growth(consumer, earlier, |consumer| consumer.bytes) >= significant_bytes
                || growth(consumer, earlier, |consumer| consumer.inodes) >= significant_inodes
        });
        let writers = |consumer: &'a Consumer| {
            consumer.writers.iter().map(move |uid| (uid.as_str(), consumer))
        };
        Ok(grown.flat_map(writers).collect())
    }
}

fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let length = i64::try_from(bytes).map_err(|_| ErrorKind::FileTooLarge)?;
    Ok(fallocate(File::create(path)?, FallocateFlags::empty(), 0, length)?)
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}
