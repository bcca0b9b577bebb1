//! Prepares the root of the cgroup tree for pods.
//!
//! In a container or a delegated subtree, the root of the v2 hierarchy is an ordinary cgroup. The kernel enables
//! controllers for its children only while it contains no process itself.

use super::{Cgroups, below, names};
use crate::pod::spec::resources::PodLimits;
use anyhow::{Result, anyhow};
use std::fs;
use std::io;
use std::path::Path;

/// The child to which the processes of the root cgroup are moved.
const PROCESSES: &str = "init";
/// A process that forks during the move may leave a child behind.
const MOVE_ATTEMPTS: usize = 20;

impl Cgroups {
    /// Moves all processes out of the root cgroup, if that is necessary to enable controllers, and enables them.
    pub fn vacate_root(&self) -> Result<()> {
        // The kernel's own root cgroup has no type, and may contain processes.
        let is_nested = |root: &&Path| self.v1.is_empty() && root.join("cgroup.type").exists();
        let Some(root) = self.v2.as_deref().filter(is_nested) else { return Ok(()) };
        vacate(root).map_err(|error| {
            anyhow!(
                "failed to enable the cgroup controllers in {}: {error}; {REMEDY}",
                root.display()
            )
        })
    }

    /// Checks that a cgroup with limits can be created below `parent`. The error states the cause and the remedy.
    pub fn check_creation(&self, parent: &str) -> Result<()> {
        if names::slice(parent).is_some() {
            return Ok(());
        }
        self.vacate_root()?;
        let probe = format!("{parent}/probe");
        let created = self.create(&probe, &PodLimits { shares: 2, quota: None, memory: None });
        for root in self.roots() {
            let _ = fs::remove_dir(below(root, &probe));
        }
        created.map_err(|error| anyhow!("failed to create the cgroup {probe}: {error}; {REMEDY}"))
    }
}

const REMEDY: &str = "run rkube as root on the host or in a privileged container";

fn vacate(root: &Path) -> io::Result<()> {
    let child = root.join(PROCESSES);
    let mut outcome = Ok(());
    for _ in 0..MOVE_ATTEMPTS {
        for pid in fs::read_to_string(root.join("cgroup.procs"))?.lines() {
            fs::create_dir_all(&child)?;
            // The process may have exited. Any other failure also fails the next write.
            let _ = fs::write(child.join("cgroup.procs"), pid);
        }
        outcome = fs::write(root.join("cgroup.subtree_control"), "+memory +cpu");
        if !outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy) {
            break;
        }
    }
    outcome
}
