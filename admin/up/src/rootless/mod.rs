//! Runs `rkube up` for a user other than root.
//!
//! The process becomes root in a new user namespace, with new network, mount and cgroup namespaces that look like a
//! machine of which it is root. The rest of `rkube up` then works as it does on the host, except that slirp4netns
//! provides the route out, and that ports are published through [`Outside`].

mod ids;
mod mounts;
pub mod outbound;

use crate::outside::Outside;
use crate::process::own_program;
use anyhow::{Context, Result, anyhow, ensure};
use nix::sched::{CloneFlags, unshare};
use rkube_doctor::cgroups::{self, Delegation, Membership};
use std::ffi::OsStr;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// The variable that marks a process that [`restart_if_needed`] has started.
const RESTARTED: &str = "RKUBE_UP_RESTARTED";

/// Replaces this process, if it lacks a delegated cgroup or its `PATH` is not `path`. Otherwise returns its cgroups.
pub fn restart_if_needed(path: &OsStr) -> Result<Vec<Membership>> {
    let mut command = match cgroups::delegation().map_err(|finding| anyhow!("{finding}"))? {
        Delegation::Own(own) if std::env::var_os("PATH").is_some_and(|own| own == path) => {
            return Ok(own);
        }
        Delegation::Own(_) => Command::new(own_program()),
        Delegation::Systemd => {
            let mut command = Command::new("systemd-run");
            command.args(["--user", "--scope", "--quiet", "--collect", "--property=Delegate=yes"]);
            command.arg(format!("--unit=rkube-up-{}", std::process::id()));
            command.arg("--").arg(own_program());
            command
        }
    };
    ensure!(
        std::env::var_os(RESTARTED).is_none(),
        "systemd-run did not delegate a cgroup with the cpu, memory and pids controllers"
    );
    let error =
        command.args(std::env::args_os().skip(1)).env("PATH", path).env(RESTARTED, "1").exec();
    Err(error).with_context(|| format!("failed to run {}", command.get_program().display()))
}

/// Moves the main thread into the cluster's namespaces. The process must have no other thread.
pub fn enter(cgroups: &[Membership]) -> Result<Outside> {
    ids::become_root()?;
    let outside = Outside::keep().context("failed to start a thread")?;
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWCGROUP)
        .context("failed to create the cluster's namespaces")?;
    mounts::set_up(cgroups)?;
    Ok(outside)
}

/// Removes a directory, including the files of containers, which belong to this user's subordinate IDs.
pub fn remove_dir(dir: &Path) -> Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            let output = Command::new(own_program()).arg("remove-dir").arg(dir).output()?;
            ensure!(output.status.success(), "{}", rkube_process::child::failure(&output));
            Ok(())
        }
        // A mount point of the user stays, without its content.
        Err(error) if error.kind() == ErrorKind::ResourceBusy => std::fs::read_dir(dir)?
            .try_for_each(|entry| {
                let entry = entry?;
                if entry.file_type()?.is_dir() {
                    remove_dir(&entry.path())
                } else {
                    Ok(std::fs::remove_file(entry.path())?)
                }
            }),
        other => Ok(other?),
    }
}

/// `rkube remove-dir`: the single-threaded process of [`remove_dir`].
pub fn remove_dir_in_user_namespace(dir: &Path) -> Result<()> {
    ids::become_root()?;
    Ok(std::fs::remove_dir_all(dir)?)
}
