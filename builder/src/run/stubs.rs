//! The empty files and directories that the runtime creates as mount points, which must not end up in a layer.

use crate::tree::{Directory, Tree};
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The mounts that the runtime adds to every container.
const RUNTIME_MOUNTS: [&str; 6] =
    ["/dev", "/proc", "/sys", "/etc/hostname", "/etc/hosts", "/etc/resolv.conf"];

/// Resolved paths that did not exist before the container started.
pub struct Stubs(BTreeSet<PathBuf>);

impl Stubs {
    /// Finds the missing mount points and their missing parents. The runtime also creates the working directory, which
    /// stays.
    pub fn find(root: &Directory, targets: &[String], workdir: &str) -> io::Result<Self> {
        let mut stubs = BTreeSet::new();
        let workdir = root.resolve(Path::new(workdir))?;
        for target in targets.iter().map(String::as_str).chain(RUNTIME_MOUNTS) {
            for path in root.resolve(Path::new(target))?.ancestors() {
                if workdir.starts_with(path) || root.item(path)?.is_some() {
                    break;
                }
                stubs.insert(path.to_owned());
            }
        }
        Ok(Self(stubs))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes the stubs that are still empty, from the root file system or from its upper directory.
    pub fn remove(&self, root: &Path) -> io::Result<()> {
        for stub in self.0.iter().rev() {
            // The command may have replaced a parent with a link.
            if Directory(root.to_owned()).resolve(stub).ok().as_ref() != Some(stub) {
                continue;
            }
            let path = root.join(stub);
            match fs::symlink_metadata(&path) {
                Ok(found) if found.is_file() && found.len() == 0 => fs::remove_file(path)?,
                Ok(found) if found.is_dir() => match fs::remove_dir(path) {
                    Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {}
                    removed => removed?,
                },
                _ => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{list, root};

    #[test]
    fn only_new_and_empty_mount_points_are_removed() {
        let before = root(&["proc/", "etc/resolv.conf -> ../run/dns/resolv.conf"]);
        let targets = ["/home/.cache/pip", "/app/modules", "/moved/file"].map(String::from);
        let stubs = Stubs::find(&Directory(before.path().into()), &targets, "/app").unwrap();
        let outside = root(&["file/"]);
        let link = format!("moved -> {}", outside.path().display());
        let after = root(&[
            "app/modules/",
            "dev/",
            "home/.cache/pip/",
            "home/kept",
            &link,
            "proc/",
            "run/dns/",
        ]);
        fs::write(after.path().join("run/dns/resolv.conf"), "").unwrap();
        stubs.remove(after.path()).unwrap();
        assert_eq!(list(after.path()), ["app/", "home/", "home/kept", &link, "proc/"]);
        assert_eq!(list(outside.path()), ["file/"]);
    }
}
