//! Runs external host tools, and unmounts filesystems.

use crate::host::mounts::is_mount;
use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};
use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use thiserror::Error;

/// How long a busy mount is retried. A child process that another thread starts holds a copy of every open file until
/// it calls exec, so a mount can be busy briefly after its last file was closed.
pub const BUSY_TIMEOUT: Duration = Duration::from_millis(500);
pub const BUSY_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Why a tool failed.
#[derive(Debug, Error)]
pub enum ToolError {
    /// The tool is not installed or cannot be started.
    #[error("cannot run {tool}: {cause}; install the package that provides it ({package})")]
    Start { tool: &'static str, package: &'static str, cause: io::Error },
    /// The tool exited with an error.
    #[error("{tool}: {message}")]
    Failed { tool: &'static str, message: String },
}

/// Runs a tool and returns its standard output.
pub fn run<S: AsRef<OsStr>>(
    tool: &'static str,
    arguments: impl IntoIterator<Item = S>,
) -> Result<String, ToolError> {
    let package = match tool {
        "mkfs.ext4" | "resize2fs" | "e2fsck" | "chattr" | "lsattr" => "e2fsprogs",
        "mkfs.btrfs" | "btrfs" => "btrfs-progs",
        "setquota" => "quota",
        "busctl" => "systemd",
        _ => "mount",
    };
    let output = Command::new(tool)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .map_err(|cause| ToolError::Start { tool, package, cause })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    let message = rkube_process::child::failure(&output).replace('\n', " ");
    Err(ToolError::Failed { tool, message })
}

/// Unmounts a directory. It is not an error if nothing is mounted.
pub fn unmount(target: &Path) -> io::Result<()> {
    // A file system that has failed cannot be examined, but can be unmounted.
    let may_be_mount = is_mount(target).unwrap_or_else(|error| {
        !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
    });
    if !may_be_mount {
        return Ok(());
    }
    let deadline = Instant::now() + BUSY_TIMEOUT;
    loop {
        match umount2(target, MntFlags::UMOUNT_NOFOLLOW) {
            Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => return Ok(()),
            Err(Errno::EBUSY) if Instant::now() < deadline => std::thread::sleep(BUSY_RETRY_DELAY),
            Err(error) => return Err(error.into()),
        }
    }
}
