//! `fsGroup`: the files of a volume belong to a group that all of the pod's processes are in.
//!
//! Other pods may change the volume meanwhile, so nothing is reached by a path that leads through
//! folders: each entry is opened from the folder that holds it, and no link is followed.

use super::subpath::{LOOK, fd_path};
use nix::fcntl::{open, openat};
use nix::sys::stat::{Mode, SFlag, fstat};
use std::fs::{self, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, lchown};
use std::path::Path;

/// Folders may lie in each other to this depth: each holds a file descriptor while it is gone through.
const DEPTH: usize = 500;
/// What the group may do with files, and with folders, where new files get the group too.
const FILE: u32 = 0o660;
const FOLDER: u32 = 0o2770;

/// The group that a volume's files are given to.
#[derive(Debug, Clone, Copy)]
pub struct Group {
    /// Its number.
    pub id: u32,
    /// Nothing is done where the volume's own folder is right already.
    pub only_if_root_differs: bool,
}

impl Group {
    /// Gives everything in a volume to the group.
    ///
    /// # Errors
    /// The disk's, or folders lie too deep in each other.
    pub fn give(self, volume: &Path) -> io::Result<()> {
        let root = fs::metadata(volume)?;
        let is_right = root.gid() == self.id && root.mode() & FOLDER == FOLDER;
        if self.only_if_root_differs && is_right {
            return Ok(());
        }
        // The root comes last: a walk that broke off is done again.
        let opened = open(volume, LOOK, Mode::empty())?;
        if root.is_dir() {
            self.give_entries(&opened, 0)?;
        }
        self.give_one(&opened, root.is_dir(), root.mode())
    }

    fn give_entries(self, folder: &OwnedFd, depth: usize) -> io::Result<()> {
        if depth > DEPTH {
            return Err(io::Error::other(format!(
                "directories are nested more than {DEPTH} levels deep"
            )));
        }
        let path = fd_path(folder);
        for entry in fs::read_dir(&path)? {
            let name = entry?.file_name();
            let opened = match openat(folder, name.as_os_str(), LOOK, Mode::empty()) {
                // Somebody has removed it.
                Err(nix::errno::Errno::ENOENT) => continue,
                opened => opened?,
            };
            let stat = fstat(&opened)?;
            let kind = SFlag::from_bits_truncate(stat.st_mode & SFlag::S_IFMT.bits());
            match kind {
                SFlag::S_IFLNK => lchown(path.join(&name), None, Some(self.id))?,
                SFlag::S_IFDIR => {
                    self.give_entries(&opened, depth + 1)?;
                    self.give_one(&opened, true, stat.st_mode)?;
                }
                _ => self.give_one(&opened, false, stat.st_mode)?,
            }
        }
        Ok(())
    }

    fn give_one(self, opened: &OwnedFd, is_dir: bool, mode: u32) -> io::Result<()> {
        let path = fd_path(opened);
        chown(&path, None, Some(self.id))?;
        let wanted = mode & 0o7777 | if is_dir { FOLDER } else { FILE };
        // A change of the group takes bits away, so they are set in any case.
        fs::set_permissions(&path, Permissions::from_mode(wanted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn all_files_belong_to_the_group_and_links_lead_nowhere() {
        let dir = tempfile::tempdir().unwrap();
        let (volume, outside) = (dir.path().join("v"), dir.path().join("outside"));
        fs::create_dir_all(volume.join("a/b")).unwrap();
        fs::write(volume.join("a/b/file"), "").unwrap();
        fs::write(&outside, "").unwrap();
        fs::set_permissions(&outside, Permissions::from_mode(0o600)).unwrap();
        symlink(&outside, volume.join("link")).unwrap();
        Group { id: 1234, only_if_root_differs: false }.give(&volume).unwrap();
        let has = |path: &str| {
            let found = fs::symlink_metadata(volume.join(path)).unwrap();
            (found.gid(), found.mode() & 0o7777)
        };
        assert_eq!(has("a/b/file"), (1234, 0o664));
        assert_eq!(has("a/b"), (1234, 0o2775));
        assert_eq!(has("").1 & FOLDER, FOLDER);
        assert_eq!(has("link").0, 1234);
        let untouched = fs::metadata(&outside).unwrap();
        assert_eq!((untouched.gid(), untouched.mode() & 0o7777), (0, 0o600));

        fs::write(volume.join("new"), "").unwrap();
        Group { id: 1234, only_if_root_differs: true }.give(&volume).unwrap();
        assert_eq!(has("new").0, 1234, "new files inherit the directory's group");
        chown(volume.join("new"), None, Some(0)).unwrap();
        Group { id: 1234, only_if_root_differs: true }.give(&volume).unwrap();
        assert_eq!(has("new").0, 0, "the root matches, so the walk is skipped");
        Group { id: 1234, only_if_root_differs: false }.give(&volume).unwrap();
        assert_eq!(has("new").0, 1234);
    }
}
