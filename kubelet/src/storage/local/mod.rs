//! Local persistent volumes, which are limited in size unless their class is unlimited.
//!
//! Each volume has a directory in `<data dir>/volumes`, which contains:
//!
//! - `volume.json`: the size and how it is enforced
//! - `image`: the volume's filesystem, if it has a dedicated one
//! - `mount/data`: the directory that pods mount
//! - `disk`: the backing file of a raw block volume
//! - `uploads`: the state of uploads to the volume, if there were any
//! - `link.json`: the path of the node that has the data, if the volume is [linked](link)
//! - `deleted.json`: the claim that the volume had, if that was ever deleted
//!
//! The data directory is inside the mount, so an empty directory never replaces lost data. Volumes are created and
//! removed in a temporary location and renamed, so a volume under its final name is complete. All state is read from
//! disk each time, so nothing is lost when the agent restarts.

mod activation;
mod btrfs;
mod capacity;
mod consumers;
mod deleted;
mod device;
mod directory;
mod error;
mod image;
mod link;
mod loop_devices;
mod quota;
mod record;
mod replace;
#[cfg(test)]
mod tests;
pub(crate) mod tools;
mod users;
mod write_test;

use crate::config::KubeletConfig;
use crate::eviction::thresholds::disk_reserve;
use crate::host::files::names;
use crate::node::machine::storage;
use anyhow::{Context as _, Result, anyhow, bail};
use capacity::Capacity;
use device::Device;
use directory::PlainDirectory;
use image::Image;
use link::Link;
use parking_lot::Mutex;
use quota::Quota;
use record::{BackendKind, VolumeMetadata};
use rkube_process::file::sync_directory;
use serde::Serialize;
use std::collections::{HashMap, HashSet};
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;

pub use btrfs::{Reading, Subvolumes, check_btrfs};
pub use device::detach_below;
pub use error::VolumeError;
pub use link::Files;
pub use replace::{Replacement, Scratch};

/// Holds volumes that are being created, or whose creation was interrupted.
const CREATING_DIR: &str = ".new";
/// Holds volumes that are being removed.
const REMOVING_DIR: &str = ".gone";
/// The smallest size that holds a filesystem.
const MIN_VOLUME_BYTES: u64 = 4 << 20;

/// A volume as returned to the client that requested it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Volume {
    /// The data directory, or the backing file of a block volume.
    pub path: PathBuf,
    /// The capacity.
    pub bytes: u64,
    /// Whether the capacity is enforced.
    pub enforced: bool,
}

/// A way to store a volume and enforce its size. `home` is the volume's directory.
trait Backend: Send + Sync {
    /// Creates the empty volume.
    fn create(&self, home: &Path, bytes: u64) -> Result<(), CreateError>;
    /// Makes an existing volume accessible. Idempotent.
    fn open(&self, home: &Path) -> Result<()>;
    /// Expands an open volume.
    fn grow(&self, home: &Path, bytes: u64) -> Result<()>;
    /// The disk space that a full volume of this capacity needs.
    fn size_for(&self, bytes: u64) -> u64 {
        bytes
    }
    /// The disk space that the volume occupies.
    fn used(&self, home: &Path) -> u64;
    /// Removes the volume's state outside its directory.
    fn forget(&self, home: &Path) -> Result<()>;
}

/// Why a backend could not create a volume.
enum CreateError {
    /// This host does not support the backend; another one may work.
    Unsupported(String),
    /// The backend is supported but failed.
    Failed(String),
}

/// The local volumes of a node. All methods do disk I/O, so call them on a blocking thread.
pub struct Volumes {
    config: KubeletConfig,
    dir: PathBuf,
    quota: Quota,
    image: Image,
    directory: PlainDirectory,
    device: Device,
    /// Held during every change.
    changing: Mutex<()>,
    changed: watch::Sender<()>,
    /// Replacements and scratch directories that are in use.
    temporary: Mutex<HashSet<PathBuf>>,
    /// By volume: held while its link changes, which may include a long copy.
    linking: Mutex<HashMap<String, Arc<Mutex<()>>>>,
}

impl Volumes {
    pub fn new(config: &KubeletConfig) -> Self {
        Self {
            dir: config.data_dir.join("volumes"),
            config: config.clone(),
            quota: Quota,
            image: Image,
            directory: PlainDirectory::default(),
            device: Device,
            changing: Mutex::default(),
            changed: watch::Sender::new(()),
            temporary: Mutex::default(),
            linking: Mutex::default(),
        }
    }

    fn lock_link(&self, name: &str) -> Arc<Mutex<()>> {
        let mut locks = self.linking.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        locks.entry(name.into()).or_default().clone()
    }

    /// Signals whenever a volume is created, expanded or removed.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Creates a filesystem volume, or expands an existing smaller one.
    ///
    /// # Errors
    /// There is not enough space, or an operation on the host fails.
    pub fn put(&self, name: &str, bytes: u64) -> Result<Volume, VolumeError> {
        self.put_as(name, bytes, &[BackendKind::Quota, BackendKind::Image, BackendKind::Directory])
    }

    /// Creates the primary of a volume with a standby copy.
    ///
    /// # Errors
    /// There is not enough space, or an operation on the host fails.
    pub fn put_replicated(&self, name: &str, bytes: u64) -> Result<Volume, VolumeError> {
        self.put_as(name, bytes, &[BackendKind::Btrfs])
    }

    /// Creates a block volume, or expands an existing smaller one.
    ///
    /// # Errors
    /// There is not enough space, or an operation on the host fails.
    pub fn put_device(&self, name: &str, bytes: u64) -> Result<Volume, VolumeError> {
        self.put_as(name, bytes, &[BackendKind::Device])
    }

    /// Creates a plain directory that has no size limit and reserves no capacity. Like Docker's volumes, it is writable
    /// only for root.
    ///
    /// # Errors
    /// An operation on the host fails.
    pub fn put_unlimited(&self, name: &str) -> Result<Volume, VolumeError> {
        check_name(name)?;
        let _changing = self.changing.lock();
        let record = match VolumeMetadata::read(&self.dir.join(name))
            .map_err(VolumeError::failed)?
        {
            Some(record) => record,
            None => self.create_with(name, |temp_dir| {
                let created = discard(temp_dir).and_then(|()| create_data_dir_as(temp_dir, 0o755));
                created.with_context(|| temp_dir.display().to_string())?;
                Ok(VolumeMetadata::unlimited())
            })?,
        };
        self.describe(name, &record)
    }

    /// A new volume uses the first of `kinds` that this host supports.
    fn put_as(&self, name: &str, bytes: u64, kinds: &[BackendKind]) -> Result<Volume, VolumeError> {
        check_name(name)?;
        if bytes == 0 {
            return Err(VolumeError::Invalid("bytes: must be greater than 0".to_owned()));
        }
        let _changing = self.changing.lock();
        let home = self.dir.join(name);
        let bytes = bytes.max(MIN_VOLUME_BYTES);
        let record = match VolumeMetadata::read(&home).map_err(VolumeError::failed)? {
            None => self.create(name, bytes, kinds)?,
            Some(record) if record.is_block() != kinds.contains(&BackendKind::Device) => {
                let text = format!("volume {name} already exists with a different volumeMode");
                return Err(VolumeError::Invalid(text));
            }
            Some(record) => self.grow(name, &record, bytes)?,
        };
        self.describe(name, &record)
    }

    /// Expands a volume of any kind, unless it already has this size.
    ///
    /// # Errors
    /// The volume does not exist, there is not enough space, or an operation on the host fails.
    pub fn expand(&self, name: &str, bytes: u64) -> Result<Volume, VolumeError> {
        check_name(name)?;
        let _changing = self.changing.lock();
        let home = self.dir.join(name);
        let record = VolumeMetadata::read(&home).map_err(VolumeError::failed)?;
        let record = record.ok_or_else(|| missing(name, &home))?;
        let record = self.grow(name, &record, bytes)?;
        self.describe(name, &record)
    }

    fn describe(&self, name: &str, record: &VolumeMetadata) -> Result<Volume, VolumeError> {
        let path = self.open_as(name, record).map_err(VolumeError::failed)?;
        Ok(Volume { path, bytes: record.bytes, enforced: record.kept != BackendKind::Directory })
    }

    /// A volume's data directory for a pod, mounted if necessary.
    ///
    /// # Errors
    /// Names what is missing. An empty directory is never substituted for lost data.
    pub fn open(&self, name: &str) -> Result<PathBuf> {
        let own_data = self.open_own(name)?;
        match Link::read(&self.dir.join(name))? {
            Some(link) => bail!(
                "volume {name} stands for the path {} of its node, and can be neither mounted nor moved",
                link.path.display()
            ),
            None => Ok(own_data),
        }
    }

    /// Like [`Self::open`], but ignores a link.
    fn open_own(&self, name: &str) -> Result<PathBuf> {
        check_name(name)?;
        self.complete_activation()?;
        let _changing = self.changing.lock();
        let home = self.dir.join(name);
        let record = VolumeMetadata::read(&home)?.ok_or_else(|| missing(name, &home))?;
        if let Some(wanted) = record.wanted {
            // Whatever blocked the expansion may be over.
            let grown = self.enlarge(name, &record, wanted);
            grown.unwrap_or_else(|why| {
                tracing::debug!(
                    name,
                    error = format!("{why:#}"),
                    "failed to expand volume; it keeps its current size"
                )
            });
        }
        self.open_as(name, &record)
    }

    /// The directory for the state of uploads to a volume. No pod can access it.
    ///
    /// # Errors
    /// The name is invalid.
    pub fn uploads_dir(&self, name: &str) -> Result<PathBuf, VolumeError> {
        check_name(name).map(|()| self.dir.join(name).join("uploads"))
    }

    /// Removes a volume with all its data. A missing volume is not an error.
    ///
    /// # Errors
    /// The volume is in use, or I/O fails.
    pub fn remove(&self, name: &str) -> Result<(), VolumeError> {
        check_name(name)?;
        let changing = self.changing.lock();
        let Some(remains) = self.take_out(name)? else { return Ok(()) };
        // Deleting a large file is slow.
        drop(changing);
        discard(&remains).map_err(|error| {
            VolumeError::Failed(format!(
                "failed to remove volume {name} in {}: {error}",
                remains.display()
            ))
        })
    }

    /// Moves a volume into [`REMOVING_DIR`], and returns its directory there. The caller holds [`Self::changing`].
    fn take_out(&self, name: &str) -> Result<Option<PathBuf>, VolumeError> {
        let home = self.dir.join(name);
        let failed = |error: io::Error| {
            VolumeError::Failed(format!(
                "failed to remove volume {name} in {}: {error}",
                home.display()
            ))
        };
        if !home.try_exists().map_err(failed)? {
            return Ok(None);
        }
        let busy = || VolumeError::Busy(format!("volume {name} is in use on the node"));
        let is_attached = device::attached(&home).map_err(failed)?.is_some();
        if is_attached && self.is_used(name).map_err(failed)? {
            return Err(busy());
        }
        tools::unmount(&home.join("mount")).map_err(|error| match error.kind() {
            io::ErrorKind::ResourceBusy => busy(),
            _ => failed(error),
        })?;
        // An unreadable record must not prevent the removal.
        if let Ok(Some(record)) = VolumeMetadata::read(&home) {
            self.backend(record.kept).forget(&home).map_err(VolumeError::failed)?;
        }
        let gone = self.dir.join(REMOVING_DIR);
        fs::create_dir_all(&gone).map_err(failed)?;
        discard(&gone.join(name)).map_err(failed)?;
        fs::rename(&home, gone.join(name)).map_err(failed)?;
        sync_directory(&self.dir).map_err(failed)?;
        self.changed.send_replace(());
        Ok(Some(gone.join(name)))
    }

    /// The size of the largest claim that still fits, with the metadata of its file system. Deleted data gives way to it.
    pub fn free_bytes(&self) -> u64 {
        let free = self
            .capacity()
            .map_or(0, |capacity| capacity.after_erasing(self.erasable_bytes()).free());
        image::capacity_of(free)
    }

    /// Removes volumes whose creation or removal was interrupted by a crash.
    pub fn sweep(&self) -> io::Result<()> {
        let _changing = self.changing.lock();
        for dir in [self.dir.join(CREATING_DIR), self.dir.join(REMOVING_DIR)] {
            for left in names(&dir) {
                discard(&dir.join(left))?;
            }
        }
        Ok(())
    }

    fn backend(&self, kind: BackendKind) -> &dyn Backend {
        match kind {
            BackendKind::Quota => &self.quota,
            BackendKind::Image => &self.image,
            BackendKind::Directory => &self.directory,
            BackendKind::Device => &self.device,
            BackendKind::Btrfs => &btrfs::Btrfs,
        }
    }

    /// `None` if the disk cannot be measured.
    fn capacity(&self) -> Option<Capacity> {
        // The directory is created with the first volume, unless it is a disk of its own.
        let (size, free) =
            storage(if self.dir.exists() { &self.dir } else { &self.config.data_dir })?;
        let homes =
            names(&self.dir).filter(|name| !name.starts_with('.') && !replace::is_retired(name));
        let volumes = homes.filter_map(|name| {
            let home = self.dir.join(name);
            let record =
                VolumeMetadata::read(&home).ok()?.filter(|record| !record.is_unlimited())?;
            let image = fs::metadata(image::file(&home)).map_or(0, |image| image.len());
            Some((record.bytes.max(image), self.backend(record.kept).used(&home)))
        });
        Some(Capacity::of(free, disk_reserve(&self.config, size), volumes))
    }

    /// Checks that `more` bytes can be allocated to a volume, and erases deleted data if they need its space.
    fn secure_capacity(&self, name: &str, more: u64) -> Result<(), VolumeError> {
        self.relieve(|| Some(self.capacity()?.shortage(more))).map_err(VolumeError::failed)?;
        let unmeasured =
            || VolumeError::Failed(format!("failed to measure the free space for volume {name}"));
        self.capacity().ok_or_else(unmeasured)?.check(name, more)
    }

    fn create(
        &self,
        name: &str,
        bytes: u64,
        kinds: &[BackendKind],
    ) -> Result<VolumeMetadata, VolumeError> {
        let sizes = kinds.iter().map(|kind| self.backend(*kind).size_for(bytes));
        self.secure_capacity(name, sizes.max().unwrap_or(bytes))?;
        self.create_with(name, |temp_dir| self.create_in(temp_dir, bytes, kinds))
    }

    /// Lets `create` build a volume in a temporary directory, and gives the complete volume its name.
    fn create_with(
        &self,
        name: &str,
        create: impl FnOnce(&Path) -> Result<VolumeMetadata>,
    ) -> Result<VolumeMetadata, VolumeError> {
        let temp_dir = self.dir.join(CREATING_DIR).join(name);
        let made = create(&temp_dir).and_then(|record| {
            let whole = record.write(&temp_dir).and_then(|()| {
                fs::rename(&temp_dir, self.dir.join(name))?;
                sync_directory(&self.dir)
            });
            whole?;
            Ok(record)
        });
        if made.is_err()
            && let Err(error) = discard(&temp_dir)
        {
            tracing::warn!(%error, path = %temp_dir.display(), "failed to remove a partially created volume");
        }
        self.changed.send_replace(());
        made.map_err(|why| VolumeError::Failed(format!("failed to create volume {name}: {why:#}")))
    }

    fn create_in(
        &self,
        temp_dir: &Path,
        bytes: u64,
        kinds: &[BackendKind],
    ) -> Result<VolumeMetadata> {
        let mut reasons = Vec::new();
        for &kept in kinds {
            let begun = discard(temp_dir).and_then(|()| fs::create_dir_all(temp_dir));
            begun.with_context(|| temp_dir.display().to_string())?;
            match self.backend(kept).create(temp_dir, bytes) {
                Ok(()) => {
                    if kept == BackendKind::Directory {
                        let why = reasons.join("; ");
                        tracing::warn!(why, path = %temp_dir.display(), "cannot enforce the size limit; creating the volume as a plain directory");
                    }
                    return Ok(VolumeMetadata::new(bytes, kept));
                }
                Err(CreateError::Unsupported(why)) => reasons.push(why),
                Err(CreateError::Failed(why)) => bail!(why),
            }
        }
        bail!(reasons.join("; "))
    }

    /// A volume never shrinks.
    fn grow(
        &self,
        name: &str,
        record: &VolumeMetadata,
        bytes: u64,
    ) -> Result<VolumeMetadata, VolumeError> {
        if record.bytes >= bytes || record.is_unlimited() {
            return Ok(record.clone());
        }
        let size = |bytes| self.backend(record.kept).size_for(bytes);
        self.secure_capacity(name, size(bytes) - size(record.bytes))?;
        let failed = |why: anyhow::Error| {
            VolumeError::Failed(format!("failed to expand volume {name}: {why:#}"))
        };
        if let Err(why) = self.enlarge(name, record, bytes) {
            let later = record.with_pending_size(bytes);
            later.write(&self.dir.join(name)).map_err(|error| failed(error.into()))?;
            return Err(failed(why));
        }
        self.changed.send_replace(());
        Ok(VolumeMetadata::new(bytes, record.kept))
    }

    fn enlarge(&self, name: &str, record: &VolumeMetadata, bytes: u64) -> Result<()> {
        let home = self.dir.join(name);
        self.backend(record.kept).open(&home)?;
        self.backend(record.kept).grow(&home, bytes)?;
        Ok(VolumeMetadata::new(bytes, record.kept).write(&home)?)
    }

    fn open_as(&self, name: &str, record: &VolumeMetadata) -> Result<PathBuf> {
        let home = self.dir.join(name);
        let opened = self.backend(record.kept).open(&home);
        opened.with_context(|| format!("failed to open volume {name}"))?;
        if record.is_block() {
            return Ok(device::file(&home));
        }
        let data = data(&home);
        if data.is_dir() {
            Ok(data)
        } else {
            Err(anyhow!(
                "the data of volume {name} is lost: {} no longer exists; restore it from a backup, or \
                 delete and recreate the claim",
                data.display()
            ))
        }
    }
}

fn missing(name: &str, home: &Path) -> VolumeError {
    VolumeError::Missing(format!(
        "volume {name} is not on this node: directory {} does not exist; `rkubectl volume restore --lost` \
         restores its last backup",
        home.display()
    ))
}

/// The error message for a volume's missing backing file.
fn lost(file: &Path) -> anyhow::Error {
    let advice = "its data is lost; restore it from a backup, or delete the claim";
    anyhow!("{} no longer exists: {advice}", file.display())
}

/// The data directory that pods mount.
pub(crate) fn data(home: &Path) -> PathBuf {
    home.join("mount/data")
}

/// Creates the data directory, world-writable like an emptyDir.
fn create_data_dir(home: &Path) -> io::Result<()> {
    create_data_dir_as(home, 0o777)
}

fn create_data_dir_as(home: &Path, mode: u32) -> io::Result<()> {
    let data = data(home);
    fs::create_dir_all(&data)?;
    fs::set_permissions(&data, fs::Permissions::from_mode(mode))
}

/// Unmounts and removes a volume's directory.
fn discard(home: &Path) -> io::Result<()> {
    tools::unmount(&home.join("mount"))?;
    crate::host::files::remove_dir_if_exists(home)
}

/// Validates a name, which comes from a request and becomes a directory name.
fn check_name(name: &str) -> Result<(), VolumeError> {
    let is_inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_part = |part: &str| {
        let bytes = part.as_bytes();
        let first = bytes.first();
        let last = bytes.last();
        first.is_some_and(|byte| is_inner(*byte))
            && last.is_some_and(|byte| is_inner(*byte))
            && bytes.iter().all(|byte| is_inner(*byte) || *byte == b'-')
    };
    if name.len() <= 253 && name.split('.').all(is_part) {
        Ok(())
    } else {
        Err(VolumeError::Invalid(format!(
            "invalid volume name {name:?}: use only lowercase letters, digits, '-' and '.'"
        )))
    }
}
