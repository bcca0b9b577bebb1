//! Rotates the log of a running container, and keeps readers from seeing it meanwhile.
//!
//! The runtime opens the new file before it has written the rest of the old one. A reader that went on to the new file at
//! that moment would skip lines. So a rotation locks the log's directory until the runtime has closed the old file.

use super::log_files;
use crate::context::Context;
use crate::host::inotify::DirWatcher;
use anyhow::{Context as _, Result};
use jiff::Timestamp;
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

/// How long the runtime may take to complete the old file.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

fn directory_of(log: &Path) -> &Path {
    log.parent().unwrap_or(log)
}

pub async fn rotate(context: &Context, container_id: &str, log: &Path) -> Result<()> {
    let reopen = async { Ok(context.runtime.reopen_log(container_id).await?) };
    rotate_with(log, context.config.container_log_max_files, reopen).await
}

async fn rotate_with(
    log: &Path,
    keep: usize,
    reopen: impl Future<Output = Result<()>>,
) -> Result<()> {
    let directory = File::open(directory_of(log))?;
    let _lock = tokio::task::spawn_blocking(move || directory.lock().map(|()| directory)).await??;
    // A node that has run out of watches must still limit its logs.
    let closes = DirWatcher::of_closes(directory_of(log));
    log_files::rotate(log, Timestamp::now(), keep)?;
    reopen.await?;
    let closes = closes.context("cannot watch the old file")?;
    tokio::time::timeout(CLOSE_TIMEOUT, closes.wait()).await.context("the old file stays open")
}

/// Blocks while a log is being rotated. No rotation starts until the result is dropped.
pub fn hold_off(log: &Path) -> io::Result<File> {
    let directory = File::open(directory_of(log))?;
    directory.lock_shared()?;
    Ok(directory)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[tokio::test]
    async fn reader_waits_until_the_old_file_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("0.log");
        let mut old = File::create(&log).unwrap();
        let (reopened, has_reopened) = tokio::sync::oneshot::channel();
        let reopen = async {
            reopened.send(File::create(&log)?).unwrap();
            Ok(())
        };
        let runtime = async {
            let _new = has_reopened.await.unwrap();
            assert!(File::open(dir.path()).unwrap().try_lock_shared().is_err());
            old.write_all(b"t stdout F late\n").unwrap();
            drop(old);
        };
        tokio::join!(rotate_with(&log, 5, reopen), runtime).0.unwrap();
        let _lock = hold_off(&log).unwrap();
        assert_eq!(log_files::last_lines(&log, 1).unwrap(), b"late\n");
    }
}
