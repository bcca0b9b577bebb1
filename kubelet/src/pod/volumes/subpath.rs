//! subPath: mounts one entry of a volume instead of the whole.
//!
//! A container may have put symbolic links into the volume, so the path is resolved, checked to be inside, and then
//! opened component by component without following links. The opened entry is bind-mounted to a path that the kubelet
//! owns, so the runtime mounts what was checked, whatever is renamed afterwards.
//!
//! The entry may differ at each start: ConfigMap and Secret files are replaced as a whole, and the kernel cannot mount
//! a deleted file. So a bind mount is reused only while it still refers to the path's target.

use crate::host::mounts::mounts_below;
use anyhow::{Context as _, Result};
use nix::errno::Errno;
use nix::fcntl::{OFlag, open, openat};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{FileStat, Mode, SFlag, fstat, mkdirat};
use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

/// A volume's files may be replaced between resolving a path and opening it, so it is retried.
const MAX_OPEN_ATTEMPTS: usize = 5;

/// Bind-mounts `sub_path` of `volume` to `target`, creating missing directories. Returns the path to mount.
///
/// # Errors
/// The path leads out of the volume, or I/O fails.
pub fn mount_sub_path(volume: &Path, sub_path: &str, target: &Path) -> Result<PathBuf> {
    bind(volume, sub_path, target)
        .with_context(|| format!("failed to prepare subPath {sub_path:?} of volume"))
}

fn bind(volume: &Path, sub_path: &str, target: &Path) -> io::Result<PathBuf> {
    let opened = find(volume, sub_path)?;
    let wanted = fstat(&opened)?;
    let bound = mounts_below(target)?;
    if !bound.is_empty() && is_same(&wanted, target) {
        return Ok(target.to_owned());
    }
    for old in bound {
        umount2(&old, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?;
    }
    create_mount_point(target, kind(&wanted) == SFlag::S_IFDIR)?;
    mount(Some(&fd_path(&opened)), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    Ok(target.to_owned())
}

fn is_same(wanted: &FileStat, target: &Path) -> bool {
    fs::metadata(target)
        .is_ok_and(|there| (there.dev(), there.ino()) == (wanted.st_dev, wanted.st_ino))
}

/// Creates an empty directory or file to mount on. The entry may have had the other type before.
fn create_mount_point(target: &Path, is_dir: bool) -> io::Result<()> {
    if let Some(parent) = target.parent() {
        fs::create_dir_all(parent)?;
    }
    match fs::symlink_metadata(target) {
        Ok(there) if there.is_dir() == is_dir => return Ok(()),
        Ok(there) if there.is_dir() => fs::remove_dir(target)?,
        Ok(_) => fs::remove_file(target)?,
        Err(_) => {}
    }
    if is_dir { fs::create_dir(target) } else { fs::write(target, "") }
}

fn outside(path: &Path) -> io::Error {
    let text = format!("{} is not inside the volume", path.display());
    io::Error::new(io::ErrorKind::InvalidInput, text)
}

fn kind(stat: &FileStat) -> SFlag {
    SFlag::from_bits_truncate(stat.st_mode & SFlag::S_IFMT.bits())
}

/// Opens the entry, creating the missing part of its path.
pub(super) fn find(volume: &Path, sub_path: &str) -> io::Result<OwnedFd> {
    for _ in 1..MAX_OPEN_ATTEMPTS {
        match try_find(volume, sub_path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            found => return found,
        }
    }
    try_find(volume, sub_path)
}

fn try_find(volume: &Path, sub_path: &str) -> io::Result<OwnedFd> {
    let found = resolve(volume, sub_path)?;
    create_inside(open_inside(volume, &found.existing)?, &found.missing, volume)
}

/// Opens an existing file or directory for reading. Links must stay inside `root`.
///
/// # Errors
/// The path does not exist, leads outside `root`, or is a special file, which could block the reader.
pub fn open_beneath(root: &Path, path: &str) -> io::Result<fs::File> {
    let found = resolve(root, path)?;
    if !found.missing.as_os_str().is_empty() {
        return Err(Errno::ENOENT.into());
    }
    let opened = open_inside(root, &found.existing)?;
    if ![SFlag::S_IFREG, SFlag::S_IFDIR].contains(&kind(&fstat(&opened)?)) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
    }
    fs::File::open(fd_path(&opened))
}

/// A resolved path without links, relative to the volume.
#[derive(Debug, PartialEq, Eq)]
struct Resolved {
    existing: PathBuf,
    /// The remaining components, which do not exist.
    missing: PathBuf,
}

fn resolve(volume: &Path, sub_path: &str) -> io::Result<Resolved> {
    let wanted = Path::new(sub_path);
    if !wanted.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir)) {
        return Err(outside(wanted));
    }
    let root = volume.canonicalize()?;
    let mut there = root.join(wanted);
    let mut missing = Vec::new();
    let resolved = loop {
        match there.canonicalize() {
            Ok(path) => break path,
            Err(error) if error.kind() == io::ErrorKind::NotFound && there != root => {
                // A dangling link must not be created as a directory.
                if fs::symlink_metadata(&there).is_ok() {
                    return Err(outside(&there));
                }
                missing.extend(there.file_name().map(ToOwned::to_owned));
                there.pop();
            }
            Err(error) => return Err(error),
        }
    };
    let inside = resolved.strip_prefix(&root).map_err(|_| outside(&resolved))?;
    Ok(Resolved { existing: inside.to_owned(), missing: missing.into_iter().rev().collect() })
}

/// Opens an entry for inspection only, without following a link.
pub(super) const PATH_ONLY: OFlag = OFlag::O_PATH.union(OFlag::O_CLOEXEC).union(OFlag::O_NOFOLLOW);

/// Opens each component relative to the previous one, never following a link.
fn open_inside(volume: &Path, relative: &Path) -> io::Result<OwnedFd> {
    let mut at = open(&volume.canonicalize()?, PATH_ONLY, Mode::empty())?;
    for part in relative.components() {
        let Component::Normal(name) = part else { return Err(outside(relative)) };
        at = openat(&at, name, PATH_ONLY, Mode::empty())?;
        if kind(&fstat(&at)?) == SFlag::S_IFLNK {
            return Err(outside(relative));
        }
    }
    Ok(at)
}

/// Creates directories with the same mode as the volume's root.
fn create_inside(mut at: OwnedFd, missing: &Path, volume: &Path) -> io::Result<OwnedFd> {
    let mode = fs::metadata(volume)?.mode() & 0o7777;
    for name in missing {
        let is_new = match mkdirat(&at, name, Mode::from_bits_truncate(mode)) {
            Ok(()) => true,
            Err(Errno::EEXIST) => false,
            Err(error) => return Err(error.into()),
        };
        at = openat(&at, name, PATH_ONLY, Mode::empty())?;
        match kind(&fstat(&at)?) {
            SFlag::S_IFLNK => return Err(outside(missing)),
            // Restores the bits that the umask cleared. Uses the descriptor, because the name may be a link by now.
            SFlag::S_IFDIR if is_new => {
                fs::set_permissions(fd_path(&at), fs::Permissions::from_mode(mode))?;
            }
            _ => {}
        }
    }
    Ok(at)
}

/// The path of an open descriptor, which stays valid whatever happens to the file's name.
pub(super) fn fd_path(opened: &OwnedFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", opened.as_raw_fd()))
}

#[cfg(test)]
mod tests {
    use super::super::{PayloadFile, write_atomically};
    use super::*;
    use crate::host::mounts::with_own_mounts;
    use std::os::unix::fs::symlink;

    #[test]
    fn links_are_followed_only_inside_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("v");
        fs::create_dir_all(volume.join("..1")).unwrap();
        fs::write(volume.join("..1/key"), "x").unwrap();
        symlink("..1", volume.join("..data")).unwrap();
        symlink("..data/key", volume.join("key")).unwrap();
        symlink("/etc", volume.join("out")).unwrap();
        symlink("nowhere", volume.join("dangling")).unwrap();
        let found = |there: &str, missing: &str| Resolved {
            existing: there.into(),
            missing: missing.into(),
        };
        assert_eq!(resolve(&volume, "key").unwrap(), found("..1/key", ""));
        assert_eq!(resolve(&volume, "new/deep").unwrap(), found("", "new/deep"));
        for bad in ["out", "out/passwd", "../x", "/etc", "dangling", "dangling/x"] {
            assert!(find(&volume, bad).is_err(), "{bad}");
        }
        assert!(open_inside(&volume, Path::new("out")).is_err());
    }

    #[test]
    fn created_directories_get_the_volumes_mode() {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o3777)).unwrap();
        find(dir.path(), "new/deep").unwrap();
        for made in ["new", "new/deep"] {
            assert_eq!(fs::metadata(dir.path().join(made)).unwrap().mode() & 0o7777, 0o3777);
        }
    }

    #[test]
    fn each_start_mounts_the_current_target_of_the_sub_path() {
        with_own_mounts(|dir| {
            let volume = dir.join("a volume");
            let target = dir.join("sub paths/c/0");
            fs::create_dir(&volume).unwrap();
            let write = |files: &[(&str, &str)]| {
                let file = |data: &str| PayloadFile { data: data.into(), mode: 0o644, owner: None };
                let files = files.iter().map(|(path, data)| ((*path).to_owned(), file(data)));
                write_atomically(&volume, &files.collect(), None).unwrap();
            };
            let start = || bind(&volume, "key", &target).unwrap();
            let mounts = || mounts_below(dir).unwrap().len();
            write(&[("key", "one")]);
            start();
            write(&[("key", "two")]);
            assert_eq!(
                fs::read_to_string(&target).unwrap(),
                "one",
                "a running container keeps its file"
            );
            for _ in 0..2 {
                start();
                assert_eq!(fs::read_to_string(&target).unwrap(), "two");
                assert_eq!(mounts(), 1);
            }
            write(&[("other", "")]);
            start();
            assert!(target.is_dir(), "a missing entry becomes an empty directory");
            write(&[("key", "three")]);
            start();
            assert_eq!(fs::read_to_string(&target).unwrap(), "three");
            assert_eq!(mounts(), 1);
        });
    }
}
