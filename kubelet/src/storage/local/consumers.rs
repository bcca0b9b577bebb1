//! The disk space that the volumes occupy.

use super::Volumes;
use super::record::{BackendKind, VolumeMetadata};
use super::replace::{is_retired, is_volume, volume_of};
use crate::host::files::try_names;
use crate::node::machine::{DiskUsage, try_disk_usage};
use anyhow::Result;
use rkube_wire::space::{Consumer, Kind};

impl Volumes {
    /// All volumes, their kept data and the copies in progress.
    pub fn consumers(&self) -> Result<Vec<Consumer>> {
        let mut consumers = Vec::new();
        for entry in try_names(&self.dir)? {
            let home = self.dir.join(&entry);
            let usage = match VolumeMetadata::read(&home) {
                Ok(Some(record)) if record.kept != BackendKind::Directory => {
                    DiskUsage { bytes: self.backend(record.kept).used(&home), inodes: 1 }
                }
                // Temporary directories have no record.
                _ => try_disk_usage(&home)?,
            };
            let volume = volume_of(&entry);
            let mut consumer = Consumer::new(Kind::KeptData, volume, usage.bytes);
            consumer.inodes = usage.inodes;
            consumer.is_reclaimable = is_retired(&entry);
            if is_volume(&entry) {
                consumer.kind = Kind::Volume;
                consumer.writers = self.users(volume)?;
            }
            consumers.push(consumer);
        }
        Ok(consumers)
    }
}
