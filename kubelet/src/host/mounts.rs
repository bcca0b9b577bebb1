//! Queries the kernel's mount table, and unmounts filesystems.

use super::mount_table::MountTable;
use nix::mount::{MntFlags, umount2};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// How long an unmounted file system may stay visible.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Whether a separate filesystem is mounted on a directory.
///
/// # Errors
/// The directory does not exist.
pub fn is_mount(path: &Path) -> io::Result<bool> {
    let parent = path.parent().unwrap_or(path);
    Ok(fs::metadata(path)?.dev() != fs::metadata(parent)?.dev())
}

/// Unmounts everything below a directory and returns the number of mounts.
pub fn unmount_below(dir: &Path) -> io::Result<usize> {
    unmount_except(dir, |_| false)
}

/// Like [`unmount_below`], except for the mount points that `keeps` selects.
pub fn unmount_except(dir: &Path, keeps: impl Fn(&Path) -> bool) -> io::Result<usize> {
    let table = MountTable::read()?;
    let mounts = Vec::from_iter(table.below(dir).filter(|mount| !keeps(&mount.target)));
    for mount in &mounts {
        let target = &mount.target;
        if is_network(&mount.kind) {
            detach_from_server(target)?
        } else {
            umount2(target, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?
        }
    }
    Ok(mounts.len())
}

/// Unmounts a network filesystem whose server may be unreachable. Unflushed writes block the call, so a separate
/// process makes it; the mount itself disappears at once.
fn detach_from_server(target: &Path) -> io::Result<()> {
    let count = || mounts_below(target).map(|mounts| mounts.len());
    let began = Instant::now();
    let before = count()?;
    let mut umount = Command::new("umount");
    umount.args(["--lazy", "--internal-only", "--no-canonicalize"]).arg(target);
    let mut child = umount.stdin(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let ended = loop {
        let left = count()?;
        let status = child.try_wait()?;
        if left < before {
            break Ok(());
        }
        if status.is_some_and(|status| !status.success()) || began.elapsed() > UNMOUNT_TIMEOUT {
            break Err(io::Error::other(format!("failed to unmount {}", target.display())));
        }
        thread::sleep(POLL_INTERVAL);
    };
    thread::spawn(move || child.wait());
    ended
}

/// The deepest common parent directory of these paths.
pub fn common_parent(paths: &[&Path]) -> PathBuf {
    let mut above = paths.first().and_then(|path| path.parent()).unwrap_or(Path::new("/"));
    while !paths.iter().all(|path| path.starts_with(above)) {
        above = above.parent().unwrap_or(Path::new("/"));
    }
    above.to_owned()
}

/// Whether this is a network filesystem type.
pub fn is_network(kind: &str) -> bool {
    kind.starts_with("nfs")
}

/// The type of the filesystem that is mounted on a path, if any.
///
/// # Errors
/// `mountinfo` cannot be read.
pub fn kind_of(path: &Path) -> io::Result<Option<String>> {
    Ok(MountTable::read()?.at(path).map(|mount| mount.kind.clone()))
}

/// The mount points at or below a path, latest first, because mounts may be stacked.
pub fn mounts_below(path: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(MountTable::read()?.below(path).map(|mount| mount.target.clone()).collect())
}

/// Whether a path is in a mount with shared propagation.
pub fn is_shared(path: &Path) -> io::Result<bool> {
    Ok(MountTable::read()?.containing(path).is_some_and(|mount| mount.is_shared))
}

/// Runs a test with a temporary directory, in a thread with a private mount namespace. Its mounts and loop devices are
/// released even if it fails.
#[cfg(test)]
pub(crate) fn with_own_mounts(test: impl FnOnce(&Path) + Send) {
    use nix::mount::{MsFlags, mount};
    let dir = tempfile::tempdir().unwrap();
    thread::scope(|scope| {
        let run = scope.spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).expect("this needs root");
            let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
            mount(None::<&str>, "/", None::<&str>, private, None::<&str>).unwrap();
            test(dir.path());
        });
        run.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
}

/// Hides `/proc` for a part of a test that runs in [`with_own_mounts`].
#[cfg(test)]
pub(crate) fn while_proc_is_unreadable(test: impl FnOnce()) {
    use nix::mount::{MsFlags, mount, umount};
    mount(Some("tmpfs"), "/proc", Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
    test();
    umount("/proc").unwrap();
}
