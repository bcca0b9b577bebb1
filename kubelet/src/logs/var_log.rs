//! `/var/log/pods` and `/var/log/containers`, where log collectors expect the logs of containers.
//!
//! Both are bind mounts of directories of the agent. Symbolic links would not resolve in a collector's
//! container, which mounts only `/var/log`.

use crate::config::KubeletConfig;
use crate::host::files::{directory_id, names, remove_if_exists};
use crate::host::mounts::kind_of;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The log directory of the host.
pub const ROOT: &str = "/var/log";
/// The maximum file name length, minus the `.log` suffix.
const MAX_STEM_BYTES: usize = 251;

/// The source and the target of each mount.
fn mounts(config: &KubeletConfig, root: &Path) -> io::Result<[(PathBuf, PathBuf); 2]> {
    // Paths in the mount table have symbolic links resolved.
    let root = root.canonicalize()?;
    Ok([(config.log_root(), root.join("pods")), (config.log_links_dir(), root.join("containers"))])
}

/// Whether `target` is a mount of `source`.
fn is_mount_of(source: &Path, target: &Path) -> io::Result<bool> {
    Ok(kind_of(target)?.is_some() && is_same_directory(source, target))
}

fn is_same_directory(one: &Path, other: &Path) -> bool {
    directory_id(one) == directory_id(other)
}

/// Whether `target` is a mount of a directory that has been deleted, as with an agent's data directory.
fn is_stale(target: &Path) -> io::Result<bool> {
    Ok(kind_of(target)?.is_some() && fs::metadata(target)?.nlink() == 0)
}

/// Mounts the agent's logs below `root`, unless they are mounted already.
///
/// # Errors
/// A target contains files or a mount that rkube did not create, or the mount fails.
pub fn publish(config: &KubeletConfig, root: &Path) -> io::Result<()> {
    fs::create_dir_all(root)?;
    for (source, target) in mounts(config, root)? {
        if is_stale(&target)? {
            umount2(&target, MntFlags::MNT_DETACH)?;
        }
        fs::create_dir_all(&source)?;
        if is_mount_of(&source, &target)? {
            continue;
        }
        if target.is_symlink() || kind_of(&target)?.is_some() || names(&target).next().is_some() {
            return Err(io::Error::other(format!(
                "{} contains files or a mount that rkube did not create; remove them and restart rkube",
                target.display()
            )));
        }
        fs::create_dir_all(&target)?;
        mount(Some(&source), &target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    }
    Ok(())
}

/// Whether the mounts of [`publish`] exist.
pub fn is_published(config: &KubeletConfig, root: &Path) -> bool {
    mounts(config, root)
        .is_ok_and(|all| all.iter().all(|(source, target)| is_same_directory(source, target)))
}

/// Undoes [`publish`], and returns the paths that were unmounted.
///
/// # Errors
/// A mount cannot be removed.
pub fn withdraw(config: &KubeletConfig, root: &Path) -> io::Result<Vec<PathBuf>> {
    let mut removed = Vec::new();
    if !root.exists() {
        return Ok(removed);
    }
    for (source, target) in mounts(config, root)? {
        if is_mount_of(&source, &target)? || is_stale(&target)? {
            umount2(&target, MntFlags::MNT_DETACH)?;
            fs::remove_dir(&target)?;
            removed.push(target);
        }
    }
    Ok(removed)
}

/// The name and the target of the link to a container's log, `NAMESPACE_POD_UID/CONTAINER/ATTEMPT.log`.
fn link_of(config: &KubeletConfig, id: &str, log: &Path) -> Option<(String, PathBuf)> {
    let relative = log.strip_prefix(config.log_root()).ok()?;
    let mut parts = relative.iter().filter_map(|part| part.to_str());
    let mut pod_dir = parts.next()?.split('_');
    let container = parts.next()?;
    let namespace = pod_dir.next()?;
    let pod = pod_dir.next()?;
    let stem = format!("{pod}_{namespace}_{container}-{id}");
    let name = format!("{}.log", stem.get(..MAX_STEM_BYTES).unwrap_or(&stem));
    Some((name, Path::new(ROOT).join("pods").join(relative)))
}

/// Creates the link to the log of the container `id`.
pub(crate) fn link(config: &KubeletConfig, id: &str, log: &Path) {
    let Some((name, target)) = link_of(config, id, log) else { return };
    if let Err(error) = symlink(target, config.log_links_dir().join(&name))
        && error.kind() != io::ErrorKind::AlreadyExists
    {
        tracing::warn!(%error, name, "failed to link container log");
    }
}

/// Makes the links match the logs of all containers, by container ID. `existing` must have been read
/// before the containers were listed, so that the link of a newer container is kept.
pub(crate) fn sync_links(config: &KubeletConfig, existing: &[String], logs: &[(&str, PathBuf)]) {
    let named = logs.iter().filter_map(|(id, log)| Some((link_of(config, id, log)?.0, (id, log))));
    let mut missing: BTreeMap<_, _> = named.collect();
    for name in existing.iter().filter(|name| missing.remove(*name).is_none()) {
        if let Err(error) = remove_if_exists(&config.log_links_dir().join(name)) {
            tracing::warn!(%error, name, "failed to remove the link to a container log");
        }
    }
    // An external runtime also lists the containers of other nodes, whose logs are elsewhere.
    for (id, log) in missing.into_values().filter(|(_, log)| log.exists()) {
        link(config, id, log);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_follow_the_containers_and_have_upstream_names() {
        let dir = tempfile::tempdir().unwrap();
        let config = KubeletConfig { data_dir: dir.path().into(), ..KubeletConfig::default() };
        let links = config.log_links_dir();
        let logs = config.log_dir("ns", "web", "u").join("app");
        [&links, &logs].iter().for_each(|dir| fs::create_dir_all(dir).unwrap());
        fs::write(logs.join("1.log"), "").unwrap();
        link(&config, "gone", &logs.join("0.log"));
        let existing = Vec::from_iter(names(&links));
        link(&config, "newer", &logs.join("2.log"));
        sync_links(&config, &existing, &[("c1", logs.join("1.log")), ("c9", logs.join("9.log"))]);
        let found = std::collections::BTreeSet::from_iter(names(&links));
        assert_eq!(Vec::from_iter(found), ["web_ns_app-c1.log", "web_ns_app-newer.log"]);
        let target = fs::read_link(links.join("web_ns_app-c1.log")).unwrap();
        assert_eq!(target, Path::new("/var/log/pods/ns_web_u/app/1.log"));
        let long = link_of(&config, &"a".repeat(300), &logs.join("1.log"));
        assert_eq!(long.unwrap().0.len(), 255);
    }
}
