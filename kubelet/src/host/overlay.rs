//! Determines whether overlayfs works in a directory, by mounting one.

use anyhow::{Result, anyhow};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

/// Returns whether overlayfs accepts an upper layer in `dir`. It rejects overlayfs itself, NFS and a few other file
/// systems.
///
/// # Errors
/// The kernel lacks overlayfs, or this process may not mount it. The error states the cause and the remedy.
pub fn is_supported_in(dir: &Path) -> Result<bool> {
    let probe = dir.join("overlay-probe");
    // A process that was killed during the probe has left its mount.
    remove(&probe);
    let mounted = mount_in(&probe);
    remove(&probe);
    let Err(error) = mounted else { return Ok(true) };
    let remedy = match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EINVAL) => return Ok(false),
        Some(Errno::ENODEV) => "; install the modules of the running kernel, or reboot",
        Some(Errno::EPERM) => "; run rkube as root on the host or in a privileged container",
        _ => "",
    };
    Err(anyhow!("failed to mount an overlay in {}: {error}{remedy}", dir.display()))
}

fn remove(probe: &Path) {
    while umount2(&probe.join("merged"), MntFlags::MNT_DETACH).is_ok() {}
    let _ = fs::remove_dir_all(probe);
}

fn mount_in(probe: &Path) -> io::Result<()> {
    for name in ["lower", "upper", "work", "merged"] {
        fs::create_dir_all(probe.join(name))?;
    }
    // The directory's own path may contain the separators of mount options.
    let open = File::open(probe)?;
    let base = format!("/proc/self/fd/{}", open.as_raw_fd());
    let options = format!("lowerdir={base}/lower,upperdir={base}/upper,workdir={base}/work");
    let kind = Some("overlay");
    let target = probe.join("merged");
    Ok(mount(kind, &target, kind, MsFlags::empty(), Some(options.as_str()))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::mounts::with_own_mounts;

    #[test]
    fn probe_removes_the_mount_of_an_interrupted_one() {
        with_own_mounts(|dir| {
            mount(Some("tmpfs"), dir, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
            mount_in(&dir.join("overlay-probe")).unwrap();
            assert!(is_supported_in(dir).unwrap());
            assert_eq!(fs::read_dir(dir).unwrap().count(), 0);
        });
    }
}
