//! Applies `fsGroup`: a volume's files get a group that all of the pod's processes are in.
//!
//! Other pods may change the volume meanwhile, so no multi-component path is used: each entry is opened relative to its
//! parent directory, and no link is followed.

use super::subpath::{PATH_ONLY, fd_path};
use nix::fcntl::{open, openat};
use nix::sys::stat::{Mode, SFlag, fstat};
use std::fs::{self, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, lchown};
use std::path::Path;

/// The maximum directory depth; each level holds a file descriptor during the walk.
const MAX_DEPTH: usize = 500;
/// The mode bits added to files and to directories. Setgid makes new files inherit the group.
const FILE_MODE: u32 = 0o660;
const DIR_MODE: u32 = 0o2770;

/// The `fsGroup` to apply to a volume.
#[derive(Debug, Clone, Copy)]
pub struct Group {
    /// The GID.
    pub id: u32,
    /// `OnRootMismatch`: skip the walk if the volume's root already has the group and mode.
    pub only_if_root_differs: bool,
}

impl Group {
    /// Applies the group to everything in a volume.
    ///
    /// # Errors
    /// I/O fails, or directories are nested too deeply.
    pub fn apply(self, volume: &Path) -> io::Result<()> {
        let root = fs::metadata(volume)?;
        let is_right = root.gid() == self.id && root.mode() & DIR_MODE == DIR_MODE;
        if self.only_if_root_differs && is_right {
            return Ok(());
        }
        // The root is changed last, so that an interrupted walk is repeated.
        let opened = open(volume, PATH_ONLY, Mode::empty())?;
        if root.is_dir() {
            self.apply_to_entries(&opened, 0)?;
        }
        self.apply_to_one(&opened, root.is_dir(), root.mode())
    }

    fn apply_to_entries(self, dir: &OwnedFd, depth: usize) -> io::Result<()> {
        if depth > MAX_DEPTH {
            return Err(io::Error::other(format!(
                "directories are nested more than {MAX_DEPTH} levels deep"
            )));
        }
        let path = fd_path(dir);
        for entry in fs::read_dir(&path)? {
            let name = entry?.file_name();
            let opened = match openat(dir, name.as_os_str(), PATH_ONLY, Mode::empty()) {
                // The entry was removed concurrently.
                Err(nix::errno::Errno::ENOENT) => continue,
                opened => opened?,
            };
            let stat = fstat(&opened)?;
            let kind = SFlag::from_bits_truncate(stat.st_mode & SFlag::S_IFMT.bits());
            match kind {
                SFlag::S_IFLNK => lchown(path.join(&name), None, Some(self.id))?,
                SFlag::S_IFDIR => {
                    self.apply_to_entries(&opened, depth + 1)?;
                    self.apply_to_one(&opened, true, stat.st_mode)?;
                }
                _ => self.apply_to_one(&opened, false, stat.st_mode)?,
            }
        }
        Ok(())
    }

    fn apply_to_one(self, opened: &OwnedFd, is_dir: bool, mode: u32) -> io::Result<()> {
        let path = fd_path(opened);
        chown(&path, None, Some(self.id))?;
        let wanted = mode & 0o7777 | if is_dir { DIR_MODE } else { FILE_MODE };
        // `chown` clears the setuid and setgid bits, so the mode is always set.
        fs::set_permissions(&path, Permissions::from_mode(wanted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn group_is_applied_recursively_without_following_links() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("v");
        let outside = dir.path().join("outside");
        fs::create_dir_all(volume.join("a/b")).unwrap();
        fs::write(volume.join("a/b/file"), "").unwrap();
        fs::write(&outside, "").unwrap();
        fs::set_permissions(&outside, Permissions::from_mode(0o600)).unwrap();
        symlink(&outside, volume.join("link")).unwrap();
        Group { id: 1234, only_if_root_differs: false }.apply(&volume).unwrap();
        let has = |path: &str| {
            let found = fs::symlink_metadata(volume.join(path)).unwrap();
            (found.gid(), found.mode() & 0o7777)
        };
        assert_eq!(has("a/b/file"), (1234, 0o664));
        assert_eq!(has("a/b"), (1234, 0o2775));
        assert_eq!(has("").1 & DIR_MODE, DIR_MODE);
        assert_eq!(has("link").0, 1234);
        let untouched = fs::metadata(&outside).unwrap();
        assert_eq!((untouched.gid(), untouched.mode() & 0o7777), (0, 0o600));

        fs::write(volume.join("new"), "").unwrap();
        Group { id: 1234, only_if_root_differs: true }.apply(&volume).unwrap();
        assert_eq!(has("new").0, 1234, "new files inherit the directory's group");
        chown(volume.join("new"), None, Some(0)).unwrap();
        Group { id: 1234, only_if_root_differs: true }.apply(&volume).unwrap();
        assert_eq!(has("new").0, 0, "the root matches, so the walk is skipped");
        Group { id: 1234, only_if_root_differs: false }.apply(&volume).unwrap();
        assert_eq!(has("new").0, 1234);
    }
}
