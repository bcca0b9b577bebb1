//! Queries the kernel's mount table, and unmounts filesystems.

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
    let mut mounts = below(dir)?;
    mounts.retain(|(target, _)| !keeps(target));
    for (target, kind) in &mounts {
        if is_network(kind) {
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
    let count = || below(target).map(|mounts| mounts.len());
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

/// Whether this is a network filesystem type.
pub fn is_network(kind: &str) -> bool {
    kind.starts_with("nfs")
}

/// The type of the filesystem that is mounted on a path, if any.
///
/// # Errors
/// `mountinfo` cannot be read.
pub fn kind_of(path: &Path) -> io::Result<Option<String>> {
    Ok(below(path)?.into_iter().find(|(target, _)| target == path).map(|(_, kind)| kind))
}

/// The mount points at or below a path, latest first, because mounts may be stacked.
pub fn mounts_below(path: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(below(path)?.into_iter().map(|(target, _)| target).collect())
}

/// Like [`mounts_below`], with each mount's filesystem type.
fn below(path: &Path) -> io::Result<Vec<(PathBuf, String)>> {
    let mounts = fs::read_to_string("/proc/thread-self/mountinfo")?;
    let mounts = mounts.lines().rev().filter_map(|line| {
        let (place, what) = line.split_once(" - ")?;
        Some((unescape(place.split(' ').nth(4)?), what.split(' ').next()?.to_owned()))
    });
    Ok(mounts.filter(|(target, _)| target.starts_with(path)).collect())
}

/// The `major:minor` of the filesystem that is mounted on a path, according to the text of `mountinfo`.
pub fn device_of<'a>(mounts: &'a str, path: &Path) -> Option<&'a str> {
    mounts.lines().rev().find_map(|line| {
        let mut fields = line.split(' ');
        let device = fields.nth(2)?;
        (unescape(fields.nth(1)?) == path).then_some(device)
    })
}

/// Whether a path is in a mount with shared propagation.
pub fn is_shared(path: &Path) -> io::Result<bool> {
    Ok(shares(&fs::read_to_string("/proc/thread-self/mountinfo")?, path))
}

/// Checks the mount that contains the path: the one with the longest mount point, and the last one if several are
/// stacked.
fn shares(mounts: &str, path: &Path) -> bool {
    let fields = mounts.lines().map(|line| line.split(' ').skip(4));
    let around = fields.filter_map(|mut fields| {
        let place = fields.next().map(unescape).filter(|place| path.starts_with(place))?;
        let mut marks = fields.skip(1).take_while(|mark| *mark != "-");
        Some((place.components().count(), marks.any(|mark| mark.starts_with("shared:"))))
    });
    around.max_by_key(|(depth, _)| *depth).is_some_and(|(_, is_shared)| is_shared)
}

/// Decodes the octal escapes that the kernel uses for spaces and other special characters.
fn unescape(text: &str) -> PathBuf {
    let text = text.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n");
    PathBuf::from(text.replace("\\134", "\\"))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn propagation_is_that_of_the_last_enclosing_mount() {
        let mounts = "20 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n\
            30 20 8:1 /lib /var/lib rw,noatime master:1 - ext4 /dev/sda1 rw\n\
            31 30 8:1 /k /var/lib/kubelet rw - ext4 /dev/sda1 rw\n\
            32 31 8:1 /k /var/lib/kubelet rw master:1 shared:7 - ext4 /dev/sda1 rw\n";
        let shared = |path: &str| shares(mounts, Path::new(path));
        assert!(shared("/var/lib/kubelet/plugins") && shared("/var"));
        assert!(!shared("/var/lib/other"));
    }
}
