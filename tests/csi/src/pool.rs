//! The directory that all plugins of a driver share; it stands in for a storage backend.

use crate::{Injector, Journal, internal, required};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use tonic::Status;

/// The stored record of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub id: String,
    /// The name it was created with; the same name returns the same volume.
    pub name: String,
    pub capacity: i64,
    /// The capacity that nodes see, updated at first stage and at each node expansion.
    pub usable: i64,
    pub is_block: bool,
    pub zone: Option<String>,
    /// The snapshot or volume that it was created from.
    pub source: Option<Source>,
    /// The value that each request's `password` secret must have; empty for none.
    pub password: String,
    /// The attachments, by node ID.
    pub attached: BTreeMap<String, Attachment>,
    /// The nodes where it is staged, each with the paths where it is published.
    pub staged: BTreeMap<String, BTreeSet<String>>,
    /// An abnormal volume condition, set by a test.
    pub trouble: String,
}

/// The data source that a volume was created from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    Snapshot(String),
    Volume(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    pub mode: String,
    pub readonly: bool,
}

/// The stored record of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub id: String,
    pub name: String,
    /// The ID of the source volume.
    pub volume: String,
    pub size: i64,
    /// The creation time, as a Unix timestamp in seconds.
    pub created: i64,
}

/// What the controller plugin knows about a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeRecord {
    pub zone: Option<String>,
    pub max_volumes: i64,
}

/// The shared directory.
#[derive(Clone, Debug)]
pub struct Pool {
    root: PathBuf,
}

impl Pool {
    /// Opens a directory, which may be empty.
    ///
    /// # Errors
    /// The directory is not writable.
    pub fn open(root: impl Into<PathBuf>) -> io::Result<Self> {
        let root = root.into();
        for subdir in ["volumes", "inline", "snapshots", "nodes", "orders"] {
            fs::create_dir_all(root.join(subdir))?;
        }
        Ok(Self { root })
    }

    /// The journal of calls to the drivers that share this pool.
    pub fn journal(&self) -> Journal {
        Journal(self.root.join("journal"))
    }

    /// Fault injection for the drivers that share this pool.
    pub fn injector(&self) -> Injector {
        Injector(self.root.join("orders"))
    }

    /// All volumes.
    ///
    /// # Errors
    /// A record can't be read.
    pub fn volumes(&self) -> io::Result<Vec<Volume>> {
        all(&self.root.join("volumes"))
    }

    /// All snapshots.
    ///
    /// # Errors
    /// A record can't be read.
    pub fn snapshots(&self) -> io::Result<Vec<Snapshot>> {
        all(&self.root.join("snapshots"))
    }

    /// The directory that holds a volume's files.
    pub fn files(&self, id: &str) -> PathBuf {
        self.root.join("volumes").join(id).join("files")
    }

    /// The directory that holds an inline volume's files.
    pub(crate) fn inline(&self, id: &str) -> PathBuf {
        self.root.join("inline").join(id)
    }

    /// The backing image file of a block volume.
    pub fn image(&self, id: &str) -> PathBuf {
        self.root.join("volumes").join(id).join("image")
    }

    /// Reads a volume's record.
    pub(crate) fn volume(&self, id: &str) -> Result<Volume, Status> {
        read(&self.dir_of("volumes", "volume_id", id)?)
    }

    /// Updates a volume under the pool's lock. If `change` fails, nothing is written.
    ///
    /// # Errors
    /// The volume does not exist, or `change` fails.
    pub fn change<T>(
        &self,
        id: &str,
        change: impl FnOnce(&mut Volume) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let _lock = self.lock()?;
        let mut volume = self.volume(id)?;
        let result = change(&mut volume)?;
        write(&self.dir_of("volumes", "volume_id", id)?, &volume).map_err(internal)?;
        Ok(result)
    }

    /// Locks the pool until the returned file is dropped.
    pub(crate) fn lock(&self) -> Result<File, Status> {
        let file = File::create(self.root.join("lock")).map_err(internal)?;
        file.lock().map_err(internal)?;
        Ok(file)
    }

    /// Creates a volume's files, copied from its source if it has one, and then its record.
    pub(crate) fn add(&self, volume: &Volume) -> Result<(), Status> {
        let dir = self.dir_of("volumes", "name", &volume.id)?;
        let from = match &volume.source {
            Some(Source::Snapshot(id)) => Some(self.dir_of("snapshots", "snapshot_id", id)?),
            Some(Source::Volume(id)) => Some(self.dir_of("volumes", "volume_id", id)?),
            None => None,
        };
        create_content(&dir, from.as_deref(), volume.is_block).map_err(internal)?;
        if volume.is_block {
            self.resize_image(volume).map_err(internal)?;
        }
        write(&dir, volume).map_err(internal)
    }

    /// Resizes an image file to its volume's capacity.
    pub(crate) fn resize_image(&self, volume: &Volume) -> io::Result<()> {
        let image = fs::OpenOptions::new().write(true).open(self.image(&volume.id))?;
        image.set_len(volume.capacity.unsigned_abs())
    }

    /// Copies a volume to a snapshot.
    pub(crate) fn add_snapshot(&self, snapshot: &Snapshot) -> Result<(), Status> {
        let from = self.dir_of("volumes", "source_volume_id", &snapshot.volume)?;
        let dir = self.dir_of("snapshots", "name", &snapshot.id)?;
        create_content(&dir, Some(&from), self.volume(&snapshot.volume)?.is_block)
            .map_err(internal)?;
        write(&dir, snapshot).map_err(internal)
    }

    /// Reads a snapshot's record.
    pub(crate) fn snapshot(&self, id: &str) -> Result<Snapshot, Status> {
        read(&self.dir_of("snapshots", "snapshot_id", id)?)
    }

    /// Removes a volume or a snapshot. Succeeds if it does not exist.
    pub(crate) fn remove(&self, kind: &str, id: &str) -> Result<(), Status> {
        match fs::remove_dir_all(self.dir_of(kind, "the id", id)?) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(internal(error)),
            _ => Ok(()),
        }
    }

    /// Registers a node.
    pub(crate) fn register_node(&self, node: &str, record: &NodeRecord) -> io::Result<()> {
        let dir = self.root.join("nodes").join(node);
        fs::create_dir_all(&dir)?;
        write(&dir, record)
    }

    pub(crate) fn node(&self, node: &str) -> Result<NodeRecord, Status> {
        read(&self.dir_of("nodes", "node_id", node)?)
    }

    /// The directory of a volume, snapshot or node. Rejects an ID that would escape the pool.
    fn dir_of(&self, kind: &str, field: &str, id: &str) -> Result<PathBuf, Status> {
        if required(field, id)?.starts_with('.') || id.contains('/') {
            return Err(Status::invalid_argument(format!(
                "{field} {id:?} is not a valid directory name"
            )));
        }
        Ok(self.root.join(kind).join(id))
    }
}

/// Creates a directory with files or an image, empty or copied. Discards what an interrupted attempt left.
fn create_content(dir: &Path, from: Option<&Path>, is_block: bool) -> io::Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    fs::create_dir_all(dir)?;
    let content = if is_block { "image" } else { "files" };
    match from {
        Some(from) => copy(&from.join(content), dir),
        None if is_block => File::create(dir.join(content)).map(drop),
        None => {
            fs::create_dir(dir.join(content))?;
            // Writable by any container user, as on a new file system with fsGroup.
            fs::set_permissions(
                dir.join(content),
                std::os::unix::fs::PermissionsExt::from_mode(0o777),
            )
        }
    }
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let status = Command::new("cp").args(["-a", "--sparse=always"]).arg(from).arg(to).status()?;
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("cp: {status}"))) }
}

fn all<T: DeserializeOwned>(dir: &Path) -> io::Result<Vec<T>> {
    let mut dirs: Vec<_> = fs::read_dir(dir)?.flatten().map(|entry| entry.path()).collect();
    dirs.sort();
    let texts = dirs.iter().filter_map(|entry_dir| fs::read(entry_dir.join("record.json")).ok());
    texts.map(|text| serde_json::from_slice(&text).map_err(io::Error::other)).collect()
}

fn read<T: DeserializeOwned>(dir: &Path) -> Result<T, Status> {
    match fs::read(dir.join("record.json")) {
        Ok(text) => serde_json::from_slice(&text).map_err(|error| internal(error.into())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let id = dir.file_name().unwrap_or_default().to_string_lossy();
            Err(Status::not_found(format!("there is no {id}")))
        }
        Err(error) => Err(internal(error)),
    }
}

fn write<T: Serialize>(dir: &Path, record: &T) -> io::Result<()> {
    let new = dir.join("record.new");
    fs::write(&new, serde_json::to_vec_pretty(record)?)?;
    fs::rename(new, dir.join("record.json"))
}
