//! Checkpoints which resources belong to device plugins and which devices each pod has.
//!
//! The resources are in `devices.json` in the agent's directory: without it, a pod that arrived before its plugin
//! re-registered would start with no device. The allocations are in `devices.json` in each pod's directory. They are
//! valid until the next boot, after which nothing runs and device IDs may differ.

use super::grant::Grant;
use crate::host::files::{read_versioned, remove_if_exists, try_names};
use anyhow::{Result, anyhow};
use rkube_process::file;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

const CHECKPOINT_FILE: &str = "devices.json";
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct NodeCheckpoint {
    version: u32,
    resources: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
struct PodCheckpoint {
    version: u32,
    boot: String,
    grants: Vec<Grant>,
}

/// The checkpoint files and their contents.
pub struct Ledger {
    file: PathBuf,
    pods_dir: PathBuf,
    boot: String,
    resources: BTreeSet<String>,
    /// By pod UID: the pod's allocations, or why they could not be read.
    pods: BTreeMap<String, Result<Vec<Grant>>>,
}

impl Ledger {
    pub fn open(data_dir: &Path, pods_dir: &Path, boot: &str) -> io::Result<Self> {
        let file = data_dir.join(CHECKPOINT_FILE);
        let node = read_versioned::<NodeCheckpoint>(&file, VERSION).unwrap_or_else(|error| {
            tracing::error!(error = format!("{error:#}"), "failed to read the device checkpoint; resources are unknown until their device plugins \
                 register");
            None
        });
        let of_pod = |uid: String| {
            let found = read_versioned::<PodCheckpoint>(
                &pods_dir.join(&uid).join(CHECKPOINT_FILE),
                VERSION,
            )
            .transpose()?;
            let grants = found.map(|pod| if pod.boot == boot { pod.grants } else { Vec::new() });
            Some((uid, grants))
        };
        Ok(Self {
            file,
            pods_dir: pods_dir.to_owned(),
            boot: boot.to_owned(),
            resources: node.map(|node| node.resources).unwrap_or_default(),
            pods: try_names(pods_dir)?.into_iter().filter_map(of_pod).collect(),
        })
    }

    pub fn resources(&self) -> &BTreeSet<String> {
        &self.resources
    }

    /// Whether a device plugin provides the resource and the pod has no allocation of it.
    pub fn lacks(&self, uid: &str, resource: &str) -> bool {
        self.resources.contains(resource)
            && self.of_pod(uid).all(|grant| grant.resource != resource)
    }

    pub fn of_container(&self, uid: &str, container: &str) -> Vec<Grant> {
        self.of_pod(uid).filter(|grant| grant.container == container).cloned().collect()
    }

    /// The allocated devices of a resource.
    ///
    /// # Errors
    /// One pod's checkpoint is unreadable, so it may have any device.
    pub fn taken(&self, resource: &str) -> Result<BTreeSet<String>> {
        let mut taken = BTreeSet::new();
        for (uid, grants) in &self.pods {
            let unknown = |why| {
                anyhow!(
                    "cannot allocate devices while the device checkpoint of pod {uid} is unreadable: {why:#}"
                )
            };
            let grants = grants.as_ref().map_err(unknown)?.iter();
            taken.extend(grants.filter(|g| g.resource == resource).flat_map(|g| g.ids.clone()));
        }
        Ok(taken)
    }

    pub fn add_resource(&mut self, name: &str) -> io::Result<()> {
        let mut node = NodeCheckpoint { version: VERSION, resources: self.resources.clone() };
        if node.resources.insert(name.to_owned()) {
            file::write(&self.file, &serde_json::to_vec(&node)?, file::PUBLIC)?;
            self.resources = node.resources;
        }
        Ok(())
    }

    pub fn add(&mut self, uid: &str, more: Vec<Grant>) -> io::Result<()> {
        let grants = self.of_pod(uid).cloned().chain(more).collect();
        let pod = PodCheckpoint { version: VERSION, boot: self.boot.clone(), grants };
        file::write(
            &self.pods_dir.join(uid).join(CHECKPOINT_FILE),
            &serde_json::to_vec(&pod)?,
            file::PUBLIC,
        )?;
        self.pods.insert(uid.to_owned(), Ok(pod.grants));
        Ok(())
    }

    pub fn remove(&mut self, uid: &str) -> io::Result<()> {
        remove_if_exists(&self.pods_dir.join(uid).join(CHECKPOINT_FILE))?;
        self.pods.remove(uid);
        Ok(())
    }

    fn of_pod(&self, uid: &str) -> impl Iterator<Item = &Grant> {
        self.pods.get(uid).into_iter().flatten().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;
    use std::fs;

    const FIRST_VERSION: &str = r#"{"version": 1, "boot": "b1", "grants": [{
        "container": "c", "resource": "a.b/gpu", "ids": ["x"], "preStart": false,
        "edits": {"env": {"A": "x"}, "annotations": {}, "cdi": ["a.b/gpu=x"],
            "mounts": [{"host": "/lib", "inside": "/opt", "readonly": true}],
            "files": [{"host": "/dev/x", "inside": "/dev/x", "permissions": "rw"}]}}]}"#;

    fn with_pod(text: &str) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("u1")).unwrap();
        fs::write(dir.path().join("u1").join(CHECKPOINT_FILE), text).unwrap();
        fs::write(dir.path().join(CHECKPOINT_FILE), r#"{"version": 1, "resources": ["a.b/gpu"]}"#)
            .unwrap();
        dir
    }

    #[test]
    fn device_allocations_persist_until_reboot() {
        let dir = with_pod(FIRST_VERSION);
        let [same, next] =
            ["b1", "b2"].map(|boot| Ledger::open(dir.path(), dir.path(), boot).unwrap());
        assert_eq!(same.taken("a.b/gpu").unwrap(), BTreeSet::from(["x".to_owned()]));
        assert_eq!(next.taken("a.b/gpu").unwrap(), BTreeSet::new());
        assert_eq!([same.lacks("u1", "a.b/gpu"), next.lacks("u1", "a.b/gpu")], [false, true]);
        assert!(!same.lacks("u1", "a.b/licence"), "no plugin provides it");
    }

    #[test]
    fn pod_with_unreadable_checkpoint_may_hold_any_device() {
        let dir = with_pod(r#"{"version": 2}"#);
        let mut ledger = Ledger::open(dir.path(), dir.path(), "b1").unwrap();
        let why = ledger.taken("a.b/gpu").error_text();
        assert!(
            why.ends_with("unsupported format version 2; this agent supports version 1"),
            "{why}"
        );
        ledger.remove("u1").unwrap();
        assert_eq!(ledger.taken("a.b/gpu").unwrap(), BTreeSet::new());
    }
}
