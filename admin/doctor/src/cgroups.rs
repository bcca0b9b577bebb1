//! Checks the cgroup controllers, and finds the cgroups that a user other than root may manage.

use crate::finding::Finding;
use crate::setup::Setup;
use nix::unistd::{AccessFlags, access, geteuid};
use std::fs::read_to_string;
use std::path::{Path, PathBuf};

const SUBJECT: &str = "cgroups";
pub const ROOT: &str = "/sys/fs/cgroup";
/// The controllers that a rootless cluster needs.
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];

/// How a user other than root gets cgroups for pods.
#[derive(Debug, PartialEq, Eq)]
pub enum Delegation {
    /// The cgroups of this process are delegated to the user.
    Own(Vec<Membership>),
    /// The user's systemd instance can create a scope with the controllers.
    Systemd,
}

/// The cgroup of this process in one hierarchy.
#[derive(Debug, PartialEq, Eq)]
pub struct Membership {
    /// The mount point of the hierarchy.
    pub hierarchy: PathBuf,
    pub dir: PathBuf,
}

fn is_unified() -> bool {
    Path::new(ROOT).join("cgroup.controllers").exists()
}

fn is_writable(path: &Path) -> bool {
    access(path, AccessFlags::W_OK).is_ok()
}

pub(crate) fn check(setup: &Setup) -> Finding {
    let cgroups = rkube_kubelet::Cgroups::detect().map_err(anyhow::Error::from);
    if let Err(error) = cgroups.and_then(|cgroups| cgroups.check_controllers()) {
        return Finding::from_node_error(SUBJECT, &error);
    }
    let version = if is_unified() { "v2" } else { "v1" };
    if setup.is_rootless() {
        return match delegation() {
            Ok(Delegation::Own(_)) => Finding::ok(SUBJECT, format!("{version}, delegated")),
            Ok(Delegation::Systemd) => Finding::ok(SUBJECT, "v2, delegated by systemd"),
            Err(finding) => finding,
        };
    }
    let root = Path::new(ROOT).join(if is_unified() { "" } else { "memory" });
    if root.exists() && !is_writable(&root) {
        let remedy =
            "mount it read-write, or start the container in which rkube runs with --privileged";
        return Finding::error(SUBJECT, format!("{} is not writable", root.display()), remedy);
    }
    Finding::ok(SUBJECT, format!("{version}, with the cpu and memory controllers"))
}

/// Finds out how this user gets cgroups for pods.
pub fn delegation() -> Result<Delegation, Finding> {
    let own = memberships(&read_to_string("/proc/self/cgroup").unwrap_or_default(), is_unified());
    let own = Vec::from_iter(own.into_iter().filter(|cgroup| cgroup.hierarchy.exists()));
    if !own.is_empty() && own.iter().all(|cgroup| is_delegated(&cgroup.dir)) {
        return Ok(Delegation::Own(own));
    }
    if !is_unified() {
        return Err(Finding::error(
            SUBJECT,
            "this machine uses cgroup v1, which systemd does not delegate to users",
            "add systemd.unified_cgroup_hierarchy=1 to the kernel command line and reboot",
        ));
    }
    let uid = geteuid();
    let manager = Path::new(ROOT).join(format!("user.slice/user-{uid}.slice/user@{uid}.service"));
    let runtime_dir = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    if !manager.exists() || !runtime_dir.is_some_and(|dir| dir.join("systemd").exists()) {
        return Err(Finding::error(
            SUBJECT,
            "this session has no systemd user instance, which would delegate a cgroup",
            "install the packages libpam-systemd and dbus-user-session, and log in as this user \
             directly or with ssh, not with su or sudo",
        ));
    }
    match missing_controllers(&manager).join(" and ") {
        missing if missing.is_empty() => Ok(Delegation::Systemd),
        missing => Err(Finding::error(
            SUBJECT,
            format!("systemd does not delegate {missing} to users"),
            "as root, run `systemctl edit user@.service`, add these lines, and reboot:\n  \
             [Service]\n  Delegate=cpu cpuset io memory pids",
        )),
    }
}

/// A v2 cgroup with other processes belongs to a terminal or a session, even if the user may write to it.
fn is_delegated(dir: &Path) -> bool {
    let processes = dir.join("cgroup.procs");
    let is_alone = || {
        read_to_string(&processes).is_ok_and(|pids| pids.trim() == std::process::id().to_string())
    };
    is_writable(dir)
        && is_writable(&processes)
        && (!is_unified() || is_alone() && missing_controllers(dir).is_empty())
}

fn missing_controllers(dir: &Path) -> Vec<&'static str> {
    let present = read_to_string(dir.join("cgroup.controllers")).unwrap_or_default();
    CONTROLLERS.into_iter().filter(|name| !present.split_whitespace().any(|p| p == *name)).collect()
}

/// Parses `/proc/PID/cgroup`, for hierarchies that are mounted where systemd mounts them.
fn memberships(text: &str, is_unified: bool) -> Vec<Membership> {
    let membership = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let hierarchy = match (controllers, is_unified) {
            ("", true) => PathBuf::from(ROOT),
            (_, true) => return None,
            ("", false) => Path::new(ROOT).join("unified"),
            _ => Path::new(ROOT).join(controllers.trim_start_matches("name=")),
        };
        Some(Membership { dir: hierarchy.join(path.trim_start_matches('/')), hierarchy })
    };
    text.lines().filter_map(membership).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_hierarchy_is_found_at_its_mount_point() {
        let text = "3:name=systemd:/a\n2:cpu,cpuacct:/b:c\n0::/d\n";
        let dirs = |is_unified| -> Vec<PathBuf> {
            memberships(text, is_unified).into_iter().map(|cgroup| cgroup.dir).collect()
        };
        let hybrid = ["systemd/a", "cpu,cpuacct/b:c", "unified/d"];
        assert_eq!(dirs(false), hybrid.map(|dir| Path::new(ROOT).join(dir)));
        assert_eq!(dirs(true), [Path::new(ROOT).join("d")]);
    }
}
