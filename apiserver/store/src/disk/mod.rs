//! The store's file system access as traits, with a real implementation and a simulated one that
//! loses unsynced data, tears writes and fails.

mod real;
#[cfg(any(test, feature = "sim"))]
pub(crate) mod sim;

pub(crate) use real::{RealDisk, is_short_of_descriptors};

use crate::error::StoreError;
use std::io::Result;
use std::path::Path;

/// Operations on directories and file names. They survive a power loss only after [`Disk::sync_dir`].
pub(crate) trait Disk: Send + Sync {
    /// Creates the directory and its parents.
    fn create_dir(&self, dir: &Path) -> Result<()>;
    /// The names of the files in a directory, in no order.
    fn list(&self, dir: &Path) -> Result<Vec<String>>;
    /// Opens a file that exists to read and write.
    fn open(&self, path: &Path) -> Result<Box<dyn DiskFile>>;
    /// Creates or truncates a file and allocates `bytes` zeros for it.
    fn create(&self, path: &Path, bytes: u64) -> Result<Box<dyn DiskFile>>;
    fn rename(&self, from: &Path, to: &Path) -> Result<()>;
    fn remove(&self, path: &Path) -> Result<()>;
    /// Makes the names in the directory durable.
    fn sync_dir(&self, dir: &Path) -> Result<()>;
}

/// An open file. What is written lasts only after [`DiskFile::sync`].
pub(crate) trait DiskFile: Send {
    fn len(&self) -> Result<u64>;
    /// All bytes from `offset` on.
    fn read(&self, offset: u64) -> Result<Vec<u8>>;
    /// Exactly `buffer.len()` bytes at `offset`.
    fn read_exact(&self, buffer: &mut [u8], offset: u64) -> Result<()>;
    fn write(&self, bytes: &[u8], offset: u64) -> Result<()>;
    /// Makes content and length durable. After an error nothing may be assumed of the file and
    /// the call must not be repeated.
    fn sync(&self) -> Result<()>;
}

/// Makes the names in the directory durable.
pub(crate) fn sync_dir(disk: &dyn Disk, dir: &Path) -> std::result::Result<(), StoreError> {
    disk.sync_dir(dir).map_err(|source| StoreError::io("sync directory", dir, source))
}

/// Writes a file so that a crash leaves the old one or the new one; the new one after [`sync_dir`].
pub(crate) fn replace(
    disk: &dyn Disk,
    path: &Path,
    bytes: &[u8],
) -> std::result::Result<(), StoreError> {
    let temporary = path.with_extension("tmp");
    let attempt = || {
        let file = disk.create(&temporary, 0)?;
        file.write(bytes, 0)?;
        file.sync()?;
        disk.rename(&temporary, path)
    };
    attempt().map_err(|source| {
        // On a full disk the temporary file would keep occupying space.
        let _ = disk.remove(&temporary);
        StoreError::io("write", &temporary, source)
    })
}
