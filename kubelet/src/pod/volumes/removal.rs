//! Removes directories in which volumes may be mounted, without ever removing mounted contents.
//!
//! Everything was unmounted before, but an action in flight may mount something again at any moment. So a directory is
//! entered only if it is not a mount point, and is emptied through the descriptor opened then.

use nix::dir::{Dir, Type};
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, open, openat2};
use nix::sys::stat::Mode;
use nix::unistd::{UnlinkatFlags, unlinkat};
use std::ffi::{CStr, CString};
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

const DIR_FLAGS: OFlag = OFlag::O_RDONLY.union(OFlag::O_DIRECTORY).union(OFlag::O_CLOEXEC);

/// Removes a directory with its contents. A missing directory is not an error.
///
/// # Errors
/// `EXDEV` or `EBUSY` where something is mounted, or another I/O error.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let name = CString::new(name.as_encoded_bytes())?;
    match open(parent, DIR_FLAGS, Mode::empty()).and_then(|parent| remove(&parent, &name)) {
        Ok(()) | Err(Errno::ENOENT) => Ok(()),
        // Linux before 5.6 has no `openat2`.
        Err(Errno::ENOSYS) => fs::remove_dir_all(path),
        Err(error) => Err(error.into()),
    }
}

fn remove(parent: &OwnedFd, name: &CStr) -> nix::Result<()> {
    let how = OpenHow::new()
        .flags(DIR_FLAGS | OFlag::O_NOFOLLOW)
        .resolve(ResolveFlag::RESOLVE_NO_XDEV | ResolveFlag::RESOLVE_BENEATH);
    let dir = openat2(parent, name, how)?;
    let mut entries = Vec::new();
    for entry in Dir::from_fd(dir.try_clone().map_err(|_| Errno::EMFILE)?)?.iter() {
        let entry = entry?;
        if !matches!(entry.file_name().to_bytes(), b"." | b"..") {
            entries.push((entry.file_name().to_owned(), entry.file_type()));
        }
    }
    for (name, kind) in entries {
        let removed = match kind {
            Some(Type::Directory) => remove(&dir, &name),
            // Not every filesystem reports entry types; unlinking a directory fails with `EISDIR`.
            _ => match unlinkat(&dir, &*name, UnlinkatFlags::NoRemoveDir) {
                Err(Errno::EISDIR) => remove(&dir, &name),
                removed => removed,
            },
        };
        match removed {
            Ok(()) | Err(Errno::ENOENT) => {}
            Err(error) => return Err(error),
        }
    }
    unlinkat(parent, name, UnlinkatFlags::RemoveDir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::mounts::with_own_mounts;
    use nix::mount::{MsFlags, mount, umount};
    use std::os::unix::fs::symlink;

    #[test]
    fn mounted_and_linked_contents_are_not_removed() {
        with_own_mounts(|dir| {
            let pod = dir.join("pod");
            let data = dir.join("data");
            fs::create_dir_all(pod.join("volumes/a/deep")).unwrap();
            fs::write(pod.join("volumes/a/deep/file"), "").unwrap();
            fs::create_dir_all(pod.join("volumes/claim")).unwrap();
            fs::create_dir(&data).unwrap();
            fs::write(data.join("kept"), "").unwrap();
            symlink(&data, pod.join("link")).unwrap();
            let place = pod.join("volumes/claim");
            mount(Some(&data), &place, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
            remove_tree(&pod).unwrap_err();
            assert!(
                data.join("kept").exists(),
                "a bind mount of the same filesystem is not entered"
            );
            umount(&place).unwrap();
            remove_tree(&pod).unwrap();
            remove_tree(&pod).unwrap();
            assert!(!pod.exists() && data.join("kept").exists());
        });
    }
}
