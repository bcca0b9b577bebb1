//! Tests whether the file system of the data directory still accepts writes.
//!
//! After an error, ext4 rejects them although its mount is not read-only, so only a write shows the fault.

use super::Host;
use anyhow::{Result, anyhow, ensure};
use nix::sys::statvfs::{FsFlags, statvfs};
use parking_lot::Mutex;
use rkube_process::descriptors;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::time::{Duration, Instant};

/// Each write wears the disk.
const WRITE_INTERVAL: Duration = Duration::from_secs(30);
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
const REMEDY: &str = "look for errors of the disk with `dmesg`, and mount it for writing";

/// When a test last found no fault. It is locked during a test, so that a disk that hangs blocks only one thread.
static LAST_SUCCESS: Mutex<Option<Instant>> = Mutex::new(None);

pub fn is_mounted_read_only(dir: &Path) -> bool {
    statvfs(dir).is_ok_and(|stat| stat.flags().contains(FsFlags::ST_RDONLY))
}

pub async fn check(host: &Host) -> Result<()> {
    let dir = host.config.data_dir.clone();
    let subject = format!("the file system of {}", dir.display());
    ensure!(!is_mounted_read_only(&dir), "{subject} is read-only; {REMEDY}");
    let test = tokio::task::spawn_blocking(move || test_if_due(&dir));
    let has_hung = || anyhow!("{subject} does not respond; {REMEDY}");
    let outcome = tokio::time::timeout(WRITE_TIMEOUT, test).await.map_err(|_| has_hung())??;
    outcome.map_err(|error| anyhow!("{subject} has failed: {error}; {REMEDY}"))
}

fn test_if_due(dir: &Path) -> io::Result<()> {
    let mut last_success = LAST_SUCCESS.try_lock_for(WRITE_TIMEOUT).ok_or(ErrorKind::TimedOut)?;
    if last_success.is_some_and(|time| time.elapsed() < WRITE_INTERVAL) {
        return Ok(());
    }
    match write_and_remove(&dir.join("write-test")) {
        Err(error) if is_fault_of_disk(&error) => return Err(error),
        _ => *last_success = Some(Instant::now()),
    }
    Ok(())
}

fn write_and_remove(path: &Path) -> io::Result<()> {
    let mut file = File::create(path)?;
    let written = file.write_all(b"\n").and_then(|()| file.sync_data());
    written.and(fs::remove_file(path))
}

/// A full disk and a missing directory have reports of their own.
fn is_fault_of_disk(error: &io::Error) -> bool {
    use ErrorKind::{NotFound, PermissionDenied, QuotaExceeded, StorageFull};
    !matches!(error.kind(), StorageFull | QuotaExceeded | NotFound | PermissionDenied)
        && !descriptors::are_exhausted(error)
}
