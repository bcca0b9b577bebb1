//! Freezes and thaws the processes of a cgroup and its descendants.

use super::{Cgroups, below};
use std::path::PathBuf;
use std::{fs, io};

#[derive(Debug, PartialEq)]
pub struct Freezer {
    /// The file that sets the state.
    pub control: PathBuf,
    is_v1: bool,
}

impl Cgroups {
    /// `None` if the cgroup does not exist in a hierarchy that can freeze it.
    pub fn freezer(&self, cgroup: &str) -> Option<Freezer> {
        let is_v1 = !self.v1.is_empty();
        let control = if is_v1 {
            self.v1_dir("freezer", cgroup)?.join("freezer.state")
        } else {
            below(self.v2.as_ref()?, cgroup).join("cgroup.freeze")
        };
        control.exists().then_some(Freezer { control, is_v1 })
    }

    /// Thaws a cgroup and its descendants, down to those of pods.
    pub fn thaw_all(&self, cgroup: &str) {
        let Some(freezer) = self.freezer(cgroup) else { return };
        if cgroup.rsplit('/').next().and_then(super::names::pod_uid).is_some() {
            return freezer.thaw();
        }
        match self.children(cgroup) {
            Ok(names) => names.iter().for_each(|child| self.thaw_all(&format!("{cgroup}/{child}"))),
            Err(error) => tracing::error!(%error, cgroup, "failed to list the cgroups to thaw"),
        }
    }
}

impl Freezer {
    /// The value of [`Self::control`] that thaws.
    pub fn thawed(&self) -> &'static str {
        if self.is_v1 { "THAWED" } else { "0" }
    }

    /// Starts to freeze the processes. Those in the kernel follow later.
    pub fn freeze(&self) -> io::Result<()> {
        fs::write(&self.control, if self.is_v1 { "FROZEN" } else { "1" })
    }

    pub fn is_frozen(&self) -> io::Result<bool> {
        let file = if self.is_v1 { "freezer.state" } else { "cgroup.events" };
        let state = fs::read_to_string(self.control.with_file_name(file))?;
        Ok(state.lines().any(|line| matches!(line, "FROZEN" | "frozen 1")))
    }

    pub fn thaw(&self) {
        if let Err(error) = fs::write(&self.control, self.thawed())
            && self.control.exists()
        {
            tracing::error!(%error, path = %self.control.display(), "failed to thaw cgroup");
        }
    }
}
