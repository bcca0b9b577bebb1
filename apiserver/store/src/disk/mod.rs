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
    /// Lists the file names in a directory, in unspecified order.
    fn list(&self, dir: &Path) -> Result<Vec<String>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> Result<Box<dyn DiskFile>>;
    /// Creates or truncates a file and allocates `bytes` zeros for it.
    fn create(&self, path: &Path, bytes: u64) -> Result<Box<dyn DiskFile>>;
    fn rename(&self, from: &Path, to: &Path) -> Result<()>;
    fn remove(&self, path: &Path) -> Result<()>;
    /// Makes the directory's entries durable.
    fn sync_dir(&self, dir: &Path) -> Result<()>;
}

/// An open file. Writes are durable only after [`DiskFile::sync`].
pub(crate) trait DiskFile: Send {
    fn len(&self) -> Result<u64>;
    /// Reads all bytes from `offset` to the end.
    fn read(&self, offset: u64) -> Result<Vec<u8>>;
    /// Reads exactly `buffer.len()` bytes at `offset`.
    fn read_exact(&self, buffer: &mut [u8], offset: u64) -> Result<()>;
    fn write(&self, bytes: &[u8], offset: u64) -> Result<()>;
    /// Makes content and length durable. After an error the file's state is undefined, and the call must not be
    /// retried.
    fn sync(&self) -> Result<()>;
}

/// Makes the directory's entries durable.
pub(crate) fn sync_dir(disk: &dyn Disk, dir: &Path) -> std::result::Result<(), StoreError> {
    disk.sync_dir(dir).map_err(|source| StoreError::io("sync directory", dir, source))
}

/// Replaces a file atomically: a crash leaves the old file or the new one. The new one is durable after [`sync_dir`].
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
