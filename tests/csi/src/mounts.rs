//! Bind mounts and loop devices.

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Whether anything is mounted at exactly this path.
pub(crate) fn is_mounted(path: &Path) -> io::Result<bool> {
    let mounts = fs::read_to_string("/proc/thread-self/mountinfo")?;
    // The kernel escapes spaces in octal; test paths contain no other escaped characters.
    let mut targets = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    Ok(targets.any(|target| Path::new(&target.replace("\\040", " ")) == path))
}

/// Bind-mounts a directory or file, creating the target. Idempotent.
pub(crate) fn bind(from: &Path, to: &Path, flags: MsFlags) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir_all(to)?;
    } else if !to.exists() {
        File::create(to)?;
    }
    if !is_mounted(to)? {
        mount(Some(from), to, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    }
    if !flags.is_empty() {
        let flags = flags | MsFlags::MS_BIND | MsFlags::MS_REMOUNT;
        mount(None::<&str>, to, None::<&str>, flags, None::<&str>)?;
    }
    Ok(())
}

/// Removes all mounts at a path. Idempotent.
pub(crate) fn unmount(path: &Path) -> io::Result<()> {
    while is_mounted(path)? {
        umount2(path, MntFlags::UMOUNT_NOFOLLOW)?;
    }
    Ok(())
}

/// Converts mount options to `mount(2)` flags.
pub(crate) fn flags(options: &[String]) -> Result<MsFlags, String> {
    options.iter().try_fold(MsFlags::empty(), |flags, option| {
        Ok(flags
            | match option.as_str() {
                "ro" => MsFlags::MS_RDONLY,
                "noatime" => MsFlags::MS_NOATIME,
                "nodev" => MsFlags::MS_NODEV,
                "noexec" => MsFlags::MS_NOEXEC,
                "nosuid" => MsFlags::MS_NOSUID,
                _ => return Err(format!("mount option {option:?} is not known")),
            })
    })
}

/// The loop device of an image, if it has one.
pub(crate) fn device(image: &Path) -> io::Result<Option<PathBuf>> {
    let found = losetup(&["--noheadings", "--output=NAME", "--associated"], image)?;
    Ok(found.lines().next().map(|line| PathBuf::from(line.trim())))
}

/// The loop device of an image, attaching one if needed.
pub(crate) fn attach(image: &Path) -> io::Result<PathBuf> {
    match device(image)? {
        Some(device) => Ok(device),
        None => losetup(&["--find", "--show"], image).map(|name| PathBuf::from(name.trim())),
    }
}

/// Detaches an image's loop device.
pub(crate) fn detach(image: &Path) -> io::Result<()> {
    match device(image)? {
        Some(device) => losetup(&["--detach"], &device).map(drop),
        None => Ok(()),
    }
}

/// Updates the capacity of an image's loop device after the image has grown.
pub(crate) fn grow(image: &Path) -> io::Result<()> {
    match device(image)? {
        Some(device) => losetup(&["--set-capacity"], &device).map(drop),
        None => Ok(()),
    }
}

fn losetup(options: &[&str], path: &Path) -> io::Result<String> {
    let output = Command::new("losetup").args(options).arg(path).output()?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("losetup {options:?}: {}", stderr.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
