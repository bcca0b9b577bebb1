//! Accesses a tree of files that containers control, without ever leaving it.
//!
//! A container may replace any name with a symbolic link at any moment. So a path is opened one component at a time,
//! relative to the descriptor of its parent, and the kernel never follows a link or `..`.

use nix::errno::Errno;
use nix::fcntl::{OFlag, open, openat, readlinkat};
use nix::sys::stat::Mode;
use nix::sys::statfs::{self, FsType};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Component, Path, PathBuf};

/// The maximum directory depth; each level holds a file descriptor.
pub const MAX_DEPTH: usize = 256;
/// The kernel's limit on the links in one path.
pub const MAX_LINKS: usize = 40;
/// Access to these file systems would act on the kernel with the agent's privileges.
const KERNEL_FILE_SYSTEMS: [FsType; 8] = [
    statfs::PROC_SUPER_MAGIC,
    statfs::SYSFS_MAGIC,
    statfs::CGROUP_SUPER_MAGIC,
    statfs::CGROUP2_SUPER_MAGIC,
    statfs::BPF_FS_MAGIC,
    statfs::DEBUGFS_MAGIC,
    statfs::SECURITYFS_MAGIC,
    statfs::TRACEFS_MAGIC,
];

/// An entry of any type, which stays the same whatever happens to its name.
#[derive(Debug)]
pub struct Handle(File);

impl From<OwnedFd> for Handle {
    fn from(descriptor: OwnedFd) -> Self {
        Self(descriptor.into())
    }
}

impl Handle {
    /// Opens a path that no container controls.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(open(path, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())?.into())
    }

    pub fn try_clone(&self) -> io::Result<Self> {
        self.0.try_clone().map(Self)
    }

    pub fn metadata(&self) -> io::Result<Metadata> {
        self.0.metadata()
    }

    /// A path to this very entry, even if it is a link. It is valid while the handle exists.
    pub fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd()))
    }

    /// The path of a name in this directory, only for calls that do not follow a link at that name.
    pub fn join(&self, name: impl AsRef<OsStr>) -> PathBuf {
        self.path().join(name.as_ref())
    }

    /// Opens a name in this directory without following a link.
    pub fn child(&self, name: impl AsRef<OsStr>) -> io::Result<Self> {
        let flags = OFlag::O_PATH | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW;
        Ok(openat(&self.0, name.as_ref(), flags, Mode::empty())?.into())
    }

    /// The target of this symbolic link.
    pub fn target(&self) -> io::Result<PathBuf> {
        Ok(readlinkat(&self.0, "")?.into())
    }

    pub fn is_of_kernel(&self) -> io::Result<bool> {
        Ok(KERNEL_FILE_SYSTEMS.contains(&statfs::fstatfs(&self.0)?.filesystem_type()))
    }

    /// Fails for an entry on a file system of the kernel.
    pub fn check_is_ordinary(&self) -> io::Result<()> {
        if self.is_of_kernel()? {
            let message = "the path is on a file system of the kernel";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
        }
        Ok(())
    }

    /// Sets the owner, and the mode unless this is a link.
    pub fn set_access(&self, (user, group): (u32, u32), mode: u32) -> io::Result<()> {
        chown(self.path(), Some(user), Some(group))?;
        if self.metadata()?.is_symlink() {
            Ok(())
        } else {
            fs::set_permissions(self.path(), Permissions::from_mode(mode & 0o7777))
        }
    }

    /// Writes the changes of this directory's file system to the disk.
    pub fn sync_file_system(&self) -> io::Result<()> {
        Ok(nix::unistd::syncfs(File::open(self.path())?)?)
    }

    /// Opens a path as a process whose root is this directory would.
    pub fn resolve(&self, path: &Path) -> io::Result<Self> {
        self.walk(path, MAX_LINKS, None)
    }

    /// Like [`Self::resolve`], but creates missing directories for this user and group.
    pub fn create_dirs(&self, path: &Path, owner: (u32, u32)) -> io::Result<Self> {
        self.walk(path, MAX_LINKS, Some(owner))
    }

    /// Opens a path that has no links, and fails with `ELOOP` otherwise. With an owner, it creates missing directories.
    pub fn descend(&self, path: &Path, owner: Option<(u32, u32)>) -> io::Result<Self> {
        self.walk(path, 0, owner)
    }

    fn walk(&self, path: &Path, mut links: usize, owner: Option<(u32, u32)>) -> io::Result<Self> {
        let mut remaining = reversed(path);
        let mut opened = Vec::<Self>::new();
        while let Some(name) = remaining.pop() {
            if name == ".." {
                opened.pop();
                continue;
            }
            let parent = opened.last().unwrap_or(self);
            let child = match (if_exists(parent.child(&name))?, owner) {
                (Some(child), _) => child,
                (None, Some(owner)) => parent.create_dir(&name, owner, 0o755)?,
                (None, None) => return Err(Errno::ENOENT.into()),
            };
            if child.metadata()?.is_symlink() {
                links = links.checked_sub(1).ok_or(Errno::ELOOP)?;
                let target = child.target()?;
                if target.is_absolute() {
                    opened.clear();
                }
                remaining.extend(reversed(&target));
            } else if opened.len() < MAX_DEPTH {
                opened.push(child);
            } else {
                return Err(Errno::ENAMETOOLONG.into());
            }
        }
        opened.pop().map_or_else(|| self.try_clone(), Ok)
    }

    /// Creates and opens a directory in this one.
    pub fn create_dir(
        &self,
        name: impl AsRef<OsStr>,
        owner: (u32, u32),
        mode: u32,
    ) -> io::Result<Self> {
        self.check_is_ordinary()?;
        nix::sys::stat::mkdirat(&self.0, name.as_ref(), Mode::S_IRWXU)?;
        let flags = OFlag::O_PATH | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW | OFlag::O_DIRECTORY;
        let created = Self::from(openat(&self.0, name.as_ref(), flags, Mode::empty())?);
        created.set_access(owner, mode).map(|()| created)
    }

    /// Creates a file in this directory that only root can access, and opens it for writing.
    pub fn create_file(&self, name: impl AsRef<OsStr>) -> io::Result<(File, Self)> {
        let flags = OFlag::O_WRONLY | OFlag::O_CLOEXEC | OFlag::O_CREAT | OFlag::O_EXCL;
        let created = openat(&self.0, name.as_ref(), flags, Mode::S_IRUSR | Mode::S_IWUSR)?;
        Ok((created.try_clone()?.into(), created.into()))
    }
}

/// The names and `..` components of a path, the last one first.
fn reversed(path: &Path) -> Vec<OsString> {
    let is_step = |part: &Component| matches!(part, Component::Normal(_) | Component::ParentDir);
    path.components().rev().filter(is_step).map(|part| part.as_os_str().to_owned()).collect()
}

/// Turns the error for a missing entry into `None`.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn links_and_parent_components_stay_inside_the_root() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        fs::create_dir_all(root.join("etc")).unwrap();
        fs::write(root.join("etc/name"), "inside").unwrap();
        fs::create_dir(dir.path().join("etc")).unwrap();
        fs::write(dir.path().join("etc/name"), "outside").unwrap();
        for (name, target) in [("absolute", "/etc"), ("up", "../etc"), ("loop", "loop")] {
            symlink(target, root.join(name)).unwrap();
        }
        let handle = Handle::open(&root).unwrap();
        for path in ["/etc/name", "absolute/name", "up/name", "../etc/name", "etc/../up/name"] {
            let found = handle.resolve(Path::new(path)).unwrap();
            assert_eq!(fs::read_to_string(found.path()).unwrap(), "inside", "{path}");
        }
        let too_many_links = Some(Errno::ELOOP as i32);
        assert_eq!(handle.resolve(Path::new("loop")).unwrap_err().raw_os_error(), too_many_links);
        let error = handle.descend(Path::new("up/name"), None).unwrap_err();
        assert_eq!(error.raw_os_error(), too_many_links);
        handle.create_dirs(Path::new("up/new/deep"), (0, 0)).unwrap();
        assert!(root.join("etc/new/deep").is_dir() && !dir.path().join("etc/new").exists());
    }
}
