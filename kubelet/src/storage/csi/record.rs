//! Checkpoints of the CSI calls made on this node, written before each call.
//!
//! Each volume has a file in `<data dir>/csi/volumes`. An agent that restarts, even during a call, reads there what
//! must be undone.

use crate::host::files::try_names;
use crate::host::rooted::if_exists;
use anyhow::{Result, anyhow};
use rkube_api::csi::unique_name;
use rkube_process::file;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

const VERSION: u32 = 1;

/// Where a volume is published to a pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// The volume's name in the pod's spec.
    pub volume: String,
    pub path: PathBuf,
}

/// The checkpoint of a volume that a driver may have staged or published on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeCheckpoint {
    version: u32,
    pub driver: String,
    pub handle: String,
    /// The volume is attached to this node by the controller, which detaches it only when it is unused.
    pub is_attached: bool,
    /// The size to which the filesystem was last expanded on this node; 0 if unknown.
    #[serde(default)]
    pub bytes: i64,
    /// The staging path; `None` if the driver does not stage volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staged: Option<PathBuf>,
    /// Publications by pod UID; `None` while the pod waits for the volume.
    pub published: BTreeMap<String, Option<Publication>>,
}

impl VolumeCheckpoint {
    pub fn new(driver: &str, handle: &str) -> Self {
        Self {
            version: VERSION,
            driver: driver.to_owned(),
            handle: handle.to_owned(),
            is_attached: false,
            bytes: 0,
            staged: None,
            published: BTreeMap::new(),
        }
    }

    fn parse(text: &[u8]) -> Result<Self> {
        let record: Self = serde_json::from_slice(text)?;
        match record.version {
            VERSION => Ok(record),
            other => Err(anyhow!(
                "unsupported format version {other}; this agent supports version {VERSION}"
            )),
        }
    }

    /// All staging and target paths that were passed to the driver.
    pub fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.published.values().flatten().map(|place| &place.path).chain(&self.staged)
    }
}

/// The node's volume checkpoints, by volume ID.
#[derive(Debug)]
pub struct Records {
    dir: PathBuf,
    all: BTreeMap<String, VolumeCheckpoint>,
}

impl Records {
    /// Loads the records from the agent's CSI state directory.
    ///
    /// # Errors
    /// A file cannot be read. Without it, a mounted volume would be detached.
    pub fn open(state_dir: &Path) -> io::Result<Self> {
        let dir = state_dir.join("volumes");
        let mut all = BTreeMap::new();
        for name in try_names(&dir)? {
            let Some(id) = name.strip_suffix(".json") else { continue };
            let file = dir.join(&name);
            let Some(text) = if_exists(fs::read(&file))? else { continue };
            match VolumeCheckpoint::parse(&text) {
                Ok(record) => _ = all.insert(id.to_owned(), record),
                Err(error) => {
                    let file = file.display();
                    tracing::error!(%file, error = format!("{error:#}"), "failed to read CSI volume record; unmount the volume manually");
                }
            }
        }
        Ok(Self { dir, all })
    }

    pub fn get(&self, id: &str) -> Option<&VolumeCheckpoint> {
        self.all.get(id)
    }

    pub fn all(&self) -> impl Iterator<Item = (&String, &VolumeCheckpoint)> {
        self.all.iter()
    }

    /// The IDs of the volumes that may be published for a pod.
    pub fn of_pod(&self, uid: &str) -> Vec<String> {
        let has = |(_, record): &(&String, &VolumeCheckpoint)| record.published.contains_key(uid);
        self.all.iter().filter(has).map(|(id, _)| id.clone()).collect()
    }

    /// The UIDs of the pods that may have published volumes.
    pub fn pods(&self) -> BTreeSet<String> {
        self.all.values().flat_map(|record| record.published.keys().cloned()).collect()
    }

    /// The unique names of the volumes that must not be detached.
    pub fn in_use(&self) -> BTreeSet<String> {
        let attached = self.all.values().filter(|record| record.is_attached);
        attached.map(|record| unique_name(&record.driver, &record.handle)).collect()
    }

    /// Writes a record atomically and durably. On error, nothing has changed.
    pub fn put(&mut self, id: &str, record: VolumeCheckpoint) -> io::Result<()> {
        if self.all.get(id) == Some(&record) {
            return Ok(());
        }
        fs::create_dir_all(&self.dir)?;
        file::write(&self.file(id), &serde_json::to_vec(&record)?, file::PUBLIC)?;
        self.all.insert(id.to_owned(), record);
        Ok(())
    }

    /// Removes the record of a volume that is fully torn down.
    pub fn remove(&mut self, id: &str) -> io::Result<()> {
        fs::remove_file(self.file(id))?;
        self.all.remove(id);
        Ok(())
    }

    fn file(&self, id: &str) -> PathBuf {
        self.dir.join(format!("{id}.json"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_survive_an_agent_restart() {
        let dir = tempfile::tempdir().unwrap();
        let mut records = Records::open(dir.path()).unwrap();
        let mut record = VolumeCheckpoint::new("d", "h");
        record.is_attached = true;
        record.staged = Some("/k/staged".into());
        let place = Publication { volume: "v".into(), path: "/k/u1".into() };
        record.published.insert("u1".into(), Some(place));
        record.published.insert("waits".into(), None);
        records.put("a", record.clone()).unwrap();
        records.put("b", VolumeCheckpoint::new("d", "gone")).unwrap();
        records.remove("b").unwrap();

        fs::write(dir.path().join("volumes/c.json"), r#"{"version": 2}"#).unwrap();
        let records = Records::open(dir.path()).unwrap();
        assert_eq!(records.all().collect::<Vec<_>>(), [(&"a".to_owned(), &record)]);
        assert_eq!(records.in_use(), ["kubernetes.io/csi/d^h".to_owned()].into());
        assert_eq!(records.pods(), ["u1".to_owned(), "waits".to_owned()].into());
        assert_eq!(records.of_pod("u1"), ["a"]);
        assert!(records.of_pod("u2").is_empty());
    }
}
