//! Stops everything that rkube runs on this machine for a data directory, reverts its changes to the machine, and
//! optionally deletes its data.
//!
//! rkube's resources are identified by that directory and by names that only rkube uses. In Docker or another
//! containerd, only the node's own pods are touched.

use crate::args::StopArgs;
use crate::processes::{Users, absolute};
use crate::systemd::systemctl;
use anyhow::{Context, Result, ensure};
use rkube_admin::data_dir::{Contents, Owner, lock_out_up, lock_store};
use rkube_api::terminal;
use rkube_node::{Halt, clear_node};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::timeout;

/// How long `rkube up` may take to stop before the user is notified.
const NOTICE_DELAY: Duration = Duration::from_secs(5);

pub struct Cleanup {
    pub dir: PathBuf,
    pub owner: Owner,
    cgroup_root: String,
    force: bool,
    /// Whether the installed service uses the directory.
    is_service: bool,
}

impl Cleanup {
    pub fn new(dir: &Path, cgroup_root: &str, args: StopArgs) -> Result<Self> {
        let dir = absolute(dir)?;
        let user = nix::unistd::geteuid();
        ensure!(
            user.is_root() || dir.metadata().is_ok_and(|dir| dir.uid() == user.as_raw()),
            "rkube cleanup must be run as root, because {} is not a directory of this user",
            dir.display()
        );
        let owner = Contents::of(&dir)?.owner;
        Ok(Cleanup {
            dir,
            owner,
            cgroup_root: cgroup_root.into(),
            force: args.force,
            is_service: false,
        })
    }

    /// Also stops the installed service.
    pub fn of_service(self) -> Self {
        Cleanup { is_service: true, ..self }
    }

    /// Runs the cleanup and prints what it did.
    pub async fn run(&self, delete_data: bool) -> Result<()> {
        let users = Users::of(&self.dir)?;
        if self.force {
            self.stop_service_later()?;
            users.kill()?;
        } else if self.owner == Owner::Up && !self.is_service {
            stop_up(&users).await?;
        } else {
            let halted = self.halt_node(&users).await;
            halted.context("failed to stop the containers gracefully; --force kills them")?;
        }
        if self.is_service {
            systemctl(&["stop", "rkube"])?;
            // A service that was killed counts as failed. This fails for a unit that is not loaded.
            let _ = systemctl(&["reset-failed", "rkube"]);
        }
        let mut done = users.describe_stopped();
        // The cluster of any other user leaves nothing outside of its directory and its cgroup.
        if nix::unistd::geteuid().is_root() {
            done.extend(rkube_up::remove_leftovers(&self.dir).await?);
            // Beside `rkube up`, the host's pod network and cgroup belong to another cluster.
            if self.owner != Owner::Up {
                done.extend(clear_node(&self.node_dir(), &self.cgroup_root, delete_data).await?);
            }
        }
        if delete_data {
            done.extend(self.delete_data()?);
        }
        if done.is_empty() {
            done.push("nothing to clean up: rkube is not running and left nothing behind".into());
        }
        done.iter().for_each(|line| println!("{line}"));
        if self.owner != Owner::Nobody && !delete_data {
            println!("the data is kept in {} (--delete-data removes it)", self.dir.display());
        }
        Ok(())
    }

    fn node_dir(&self) -> PathBuf {
        self.dir.join("agent")
    }

    /// Keeps systemd from restarting the service when its process exits.
    fn stop_service_later(&self) -> Result<()> {
        if self.is_service {
            systemctl(&["stop", "--no-block", "rkube"])?;
        }
        Ok(())
    }

    /// Stops a server or an agent, and gives its containers their grace periods.
    async fn halt_node(&self, users: &Users) -> Result<()> {
        let halt = Halt::request(&self.node_dir())?;
        let agent_timeout = halt.agent_timeout().await?;
        self.stop_service_later()?;
        users.terminate();
        let stop_containers = async {
            if let Ok(exited) = timeout(agent_timeout, users.until_exited()).await {
                exited?;
            }
            users.kill()?;
            halt.stop_remaining().await
        };
        halt.with_notice(stop_containers, |waiting| println!("{waiting}; --force kills them")).await
    }

    /// Deletes rkube's entries, and the directory if it has no others.
    fn delete_data(&self) -> Result<Option<String>> {
        let dir = self.dir.display();
        if self.owner == Owner::Nobody {
            let has_files = !Contents::of(&self.dir)?.foreign.is_empty();
            return Ok(
                has_files.then(|| format!("{dir} has no data of rkube; nothing was deleted"))
            );
        }
        // A process in another PID namespace, such as that of a container, has not been stopped.
        let _up = lock_out_up(&self.dir)?;
        let _store = lock_store(&self.dir)?;
        let contents = Contents::of(&self.dir)?;
        ensure!(
            contents.owner == Owner::Up || self.owner == Owner::Machine,
            "a server or an agent has started to use {dir}; nothing was deleted"
        );
        contents.own().iter().try_for_each(|path| rkube_up::remove_entry(path))?;
        if !contents.foreign.is_empty() {
            let kept = terminal::escape(&Vec::from_iter(contents.foreign).join(", "));
            return Ok(Some(format!("removed rkube's data from {dir}, and kept {kept}")));
        }
        // The directory or one of its entries may be a mount point.
        Ok(Some(match std::fs::remove_dir(&self.dir) {
            Ok(()) => format!("removed {dir}"),
            Err(_) => format!("removed rkube's data from {dir}"),
        }))
    }
}

/// Stops `rkube up`, which gives its containers their grace periods and limits its own wait.
async fn stop_up(users: &Users) -> Result<()> {
    users.terminate();
    if let Ok(exited) = timeout(NOTICE_DELAY, users.until_exited()).await {
        return exited;
    }
    println!("waiting for `rkube up` to stop its containers; --force kills them");
    users.until_exited().await
}
