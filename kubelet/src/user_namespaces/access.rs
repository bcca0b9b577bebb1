//! Lets the OCI runtime reach a container's root file system through the agent's private directory.
//!
//! The runtime sets up a container as the root of the pod's user namespace, which is an ordinary user on the host. The
//! managed containerd mounts root file systems below `containerd/run` in the agent's directory, which only the host's
//! root may enter. So for the duration of a start, an ACL gives that one user search permission on the directory.
//! Before that, everything beside the path is closed to other users, so that a process that escapes from its container
//! cannot use the permission to read the volumes of other pods.

use anyhow::{Context as _, Result, bail};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const ACL_ATTRIBUTE: &str = "system.posix_acl_access";
/// The permission bits of other users.
const OTHERS: u32 = 0o007;
const OTHERS_SEARCH: u32 = 0o001;

/// The users who may search the agent's directory.
pub struct Access {
    dir: PathBuf,
    /// One entry for each start in progress.
    users: Mutex<Vec<u32>>,
}

/// Revokes a user's permission when it is dropped.
pub struct Grant<'a> {
    access: &'a Access,
    user: u32,
}

impl Access {
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, users: Mutex::default() }
    }

    pub fn grant(&self, user: u32) -> Result<Grant<'_>> {
        let containerd = self.dir.join("containerd");
        for dir in containerd.ancestors().filter(|dir| *dir != self.dir) {
            let path = dir.display();
            let metadata = fs::metadata(dir).with_context(|| path.to_string())?;
            if metadata.permissions().mode() & OTHERS_SEARCH == 0 {
                bail!(
                    "the pod's root user may not search {path}, below which its containers are mounted; \
                     run `chmod o+x {path}` on the node"
                );
            }
        }
        let grant = Grant { access: self, user };
        let granted = close_entries(&self.dir, "containerd")
            .and_then(|()| close_entries(&containerd, "run"))
            .and_then(|()| self.update(|users| users.push(user)));
        granted.map(|()| grant).with_context(|| {
            format!("failed to add the pod's root to the ACL of {}", self.dir.display())
        })
    }

    /// Replaces the whole ACL, including any entries that a crashed agent left.
    fn update(&self, change: impl FnOnce(&mut Vec<u32>)) -> io::Result<()> {
        let mut users = self.users.lock();
        change(&mut users);
        xattr::set(&self.dir, ACL_ATTRIBUTE, &acl(&users.iter().copied().collect()))
    }
}

impl Drop for Grant<'_> {
    fn drop(&mut self) {
        let revoked = self.access.update(|users| {
            if let Some(index) = users.iter().position(|user| *user == self.user) {
                users.swap_remove(index);
            }
        });
        if let Err(error) = revoked {
            tracing::warn!(%error, "failed to remove a pod's root from the ACL of the agent's directory");
        }
    }
}

/// Removes the permissions of other users from all entries of a directory but one.
fn close_entries(dir: &Path, except: &str) -> io::Result<()> {
    let close = |entry: fs::DirEntry| {
        let metadata = entry.metadata()?;
        let mode = metadata.permissions().mode();
        if entry.file_name() == except || metadata.is_symlink() || mode & OTHERS == 0 {
            return Ok(());
        }
        fs::set_permissions(entry.path(), Permissions::from_mode(mode & !OTHERS))
    };
    fs::read_dir(dir)?.try_for_each(|entry| crate::host::rooted::if_exists(close(entry?)).map(drop))
}

/// The kernel's encoding of the mode 0700 with search permission for `users`; see `posix_acl_xattr.h`.
fn acl(users: &BTreeSet<u32>) -> Vec<u8> {
    const VERSION: u32 = 2;
    const USER_OBJ: u16 = 0x01;
    const USER: u16 = 0x02;
    const GROUP_OBJ: u16 = 0x04;
    const MASK: u16 = 0x10;
    const OTHER: u16 = 0x20;
    const NO_ID: u32 = u32::MAX;
    let mut entries = vec![(USER_OBJ, 0o7_u16, NO_ID)];
    entries.extend(users.iter().map(|user| (USER, 0o1, *user)));
    entries.push((GROUP_OBJ, 0, NO_ID));
    entries.extend((!users.is_empty()).then_some((MASK, 0o1, NO_ID)));
    entries.push((OTHER, 0, NO_ID));
    let mut bytes = VERSION.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        bytes.extend(tag.to_le_bytes());
        bytes.extend(permissions.to_le_bytes());
        bytes.extend(id.to_le_bytes());
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    fn agent_dir(parent: &Path) -> Access {
        let dir = parent.join("agent");
        for inner in ["containerd/run/rootfs", "containerd/certs.d/host", "pods/other"] {
            fs::create_dir_all(dir.join(inner)).unwrap();
        }
        set_mode(parent, 0o755);
        set_mode(&dir, 0o700);
        Access::new(dir)
    }

    #[test]
    fn user_reaches_only_the_runtimes_state_and_only_during_a_start() {
        let parent = tempfile::tempdir().unwrap();
        let access = agent_dir(parent.path());
        let reaches = |user, path| {
            let mut test = Command::new("test");
            test.arg("-e").arg(access.dir.join(path)).uid(user).gid(user).current_dir("/");
            test.status().expect("this needs root").success()
        };
        let user = 1 << 16;
        let other = 2 << 16;
        let rootfs = "containerd/run/rootfs";
        let first = access.grant(user).unwrap();
        let second = access.grant(user).unwrap();
        assert!(reaches(user, rootfs) && !reaches(other, rootfs));
        assert!(!reaches(user, "pods/other") && !reaches(user, "containerd/certs.d/host"));
        let third = access.grant(other).unwrap();
        drop(first);
        assert!(reaches(user, rootfs) && reaches(other, rootfs));
        drop(second);
        assert!(!reaches(user, rootfs) && reaches(other, rootfs));
        drop(third);
        assert_eq!(fs::metadata(&access.dir).unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn private_parent_directory_is_reported() {
        let parent = tempfile::tempdir().unwrap();
        let access = agent_dir(parent.path());
        set_mode(parent.path(), 0o750);
        let error = access.grant(1 << 16).error_text();
        assert!(error.contains(&format!("`chmod o+x {}`", parent.path().display())), "{error}");
    }
}
