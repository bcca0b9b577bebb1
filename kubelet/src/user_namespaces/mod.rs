//! User namespaces for pods with `hostUsers: false`.
//!
//! A pod's range of host IDs is checkpointed in `user-namespace.json` in the pod's directory before its sandbox is
//! created, and is released once nothing of the pod runs. These files are the only record of the ranges in use.

mod access;
mod pool;

pub use access::Grant;

use crate::config::KubeletConfig;
use crate::host::files::{read_versioned, remove_if_exists};
use access::Access;
use anyhow::{Context as _, Result, anyhow};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use pool::HostIds;
use rkube_cri::config::{
    ContainerConfig, IdMapping, Mount, NamespaceMode, NamespaceOption, PodSandboxConfig,
    UserNamespace,
};
use rkube_process::file;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{fs, io};

/// The number of user IDs, and of group IDs, in a pod's user namespace.
pub const IDS_PER_POD: u32 = 1 << 16;
const CHECKPOINT_FILE: &str = "user-namespace.json";
const VERSION: u32 = 1;

/// Whether a pod requests a user namespace.
pub fn is_requested(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| spec.host_users == Some(false))
}

/// The host IDs of one pod, which are the same for users and groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IdRange {
    /// The host ID of the pod's root. It is a multiple of [`IDS_PER_POD`].
    first: u32,
}

impl IdRange {
    /// Gives a sandbox the user namespace.
    pub fn apply_to_sandbox(self, config: &mut PodSandboxConfig) {
        let security =
            config.linux.get_or_insert_default().security_context.get_or_insert_default();
        self.join(&mut security.namespace_options);
    }

    /// Makes a container join the user namespace.
    pub fn apply_to_container(self, config: &mut ContainerConfig) {
        let security =
            config.linux.get_or_insert_default().security_context.get_or_insert_default();
        self.join(&mut security.namespace_options);
    }

    /// Makes a mount ID-mapped, so that its files have the same owners in the pod as on the disk.
    pub fn apply_to_mount(self, mount: &mut Mount) {
        mount.uid_mappings = self.mappings();
        mount.gid_mappings = self.mappings();
    }

    fn join(self, namespaces: &mut Option<NamespaceOption>) {
        namespaces.get_or_insert_default().userns_options = Some(UserNamespace {
            mode: NamespaceMode::Pod.into(),
            uids: self.mappings(),
            gids: self.mappings(),
        });
    }

    fn mappings(self) -> Vec<IdMapping> {
        vec![IdMapping { host_id: self.first, container_id: 0, length: IDS_PER_POD }]
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RangeCheckpoint {
    version: u32,
    first_id: u32,
}

/// The ID ranges of a node's pods.
pub struct UserNamespaces {
    pods_dir: PathBuf,
    /// Held from reading the ranges in use until the new one is checkpointed.
    allocating: Mutex<()>,
    /// `None` with an external runtime, whose files are not in the agent's directory.
    access: Option<Access>,
}

impl UserNamespaces {
    pub fn new(config: &KubeletConfig) -> Self {
        let is_managed = config.managed_runtime_cni_dir.is_some();
        Self {
            pods_dir: config.pods_dir(),
            allocating: Mutex::new(()),
            access: is_managed.then(|| Access::new(config.data_dir.clone())),
        }
    }

    /// Allocates a range to a pod that has none. Blocks.
    ///
    /// # Errors
    /// The node has no free range, or a checkpoint cannot be read or written.
    pub fn allocate(&self, uid: &str) -> Result<()> {
        let _allocating = self.allocating.lock();
        if self.read(uid)?.is_some() {
            return Ok(());
        }
        let range = pool::choose(&HostIds::read()?.ranges()?, &self.in_use()?, uid)?;
        let dir = self.pods_dir.join(uid);
        let write = || -> io::Result<()> {
            let record =
                serde_json::to_vec(&RangeCheckpoint { version: VERSION, first_id: range.first })?;
            fs::create_dir_all(&dir)?;
            file::write(&dir.join(CHECKPOINT_FILE), &record, file::PUBLIC)
        };
        write().context("failed to checkpoint the pod's ID range")
    }

    /// The range of a pod; `None` if the pod requests no user namespace.
    ///
    /// # Errors
    /// The pod's checkpoint is missing or unreadable.
    pub fn range_of(&self, pod: &Pod) -> Result<Option<IdRange>> {
        if !is_requested(pod) {
            return Ok(None);
        }
        let range = self.read(pod.metadata.uid.as_deref().unwrap_or_default())?;
        Ok(Some(
            range.context("the checkpoint of the pod's ID range is missing; recreate the pod")?,
        ))
    }

    /// Lets the root of a range reach its containers' root file systems, until the result is dropped.
    ///
    /// # Errors
    /// Names the directory that remains inaccessible.
    pub fn grant_access(&self, range: IdRange) -> Result<Option<Grant<'_>>> {
        self.access.as_ref().map(|access| access.grant(range.first)).transpose()
    }

    /// Releases the range of a pod that has no processes.
    pub fn release(&self, uid: &str) -> Result<()> {
        remove_if_exists(&self.pods_dir.join(uid).join(CHECKPOINT_FILE))
            .context("failed to release the pod's ID range")
    }

    fn read(&self, uid: &str) -> Result<Option<IdRange>> {
        let path = self.pods_dir.join(uid).join(CHECKPOINT_FILE);
        match read_versioned(&path, VERSION)? {
            Some(RangeCheckpoint { first_id, .. })
                if first_id == 0 || first_id % IDS_PER_POD != 0 =>
            {
                Err(anyhow!("{}: {first_id} is not the first ID of a range", path.display()))
            }
            record => Ok(record.map(|record| IdRange { first: record.first_id })),
        }
    }

    /// Fails if any checkpoint is unreadable, because its pod may have any range.
    fn in_use(&self) -> Result<BTreeSet<IdRange>> {
        let failed = || format!("failed to list {}", self.pods_dir.display());
        let mut ranges = BTreeSet::new();
        for entry in fs::read_dir(&self.pods_dir).with_context(failed)? {
            let range = self.read(&entry.with_context(failed)?.file_name().to_string_lossy());
            ranges.extend(range.context("failed to read another pod's ID range")?);
        }
        Ok(ranges)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;

    #[test]
    fn invalid_checkpoint_blocks_allocation_until_it_is_released() {
        let dir = tempfile::tempdir().unwrap();
        let config = KubeletConfig { data_dir: dir.path().into(), ..KubeletConfig::default() };
        let namespaces = UserNamespaces::new(&config);
        fs::create_dir_all(config.pod_dir("old")).unwrap();
        for (record, words) in [
            (r#"{"version": 2, "firstId": 65536}"#, "unsupported format version 2"),
            (r#"{"version": 1, "firstId": 0}"#, "not the first ID"),
            (r#"{"version": 1, "firstId": 65537}"#, "not the first ID"),
        ] {
            fs::write(config.pod_dir("old").join(CHECKPOINT_FILE), record).unwrap();
            for uid in ["old", "new"] {
                let error = namespaces.allocate(uid).error_text();
                assert!(error.contains(words), "{error}");
            }
        }
        namespaces.release("old").unwrap();
        namespaces.allocate("new").unwrap();
    }
}
