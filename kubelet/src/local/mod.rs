//! The node's folders for claims, each limited in size.
//!
//! Below `<data dir>/volumes` each volume has a folder of its own:
//!
//! ```text
//! pvc-1/volume.json   how large it is and how it is kept to that
//! pvc-1/image         its file system, if it has one of its own
//! pvc-1/mount/data    what pods see
//! pvc-2/disk          what a block device shows, for a volume that is to be one
//! ```
//!
//! Pods' folder lies inside what is mounted, so an empty one never takes the place of lost data. A
//! volume is made and removed aside and renamed, so that what stands under its name is whole.
//! Everything is read from the disk each time: an agent that starts anew knows as much as the one
//! before.

mod device;
mod folder;
mod image;
mod quota;
mod record;
mod room;
#[cfg(test)]
mod tests;
pub(crate) mod tools;
mod users;

use crate::config::KubeletConfig;
use crate::eviction::thresholds::disk_reserve;
use crate::files::names;
use crate::node::machine::storage;
use device::Device;
use folder::Folder;
use image::Image;
use parking_lot::Mutex;
use quota::Quota;
use record::{Record, Way};
use rkube_process::file::sync_directory;
use room::Room;
use serde::Serialize;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use thiserror::Error;
use tokio::sync::watch;

pub use device::detach_below;

/// What is being made, or was until its agent died.
const NEW: &str = ".new";
/// What is being removed.
const GONE: &str = ".gone";
/// No file system fits into less.
const SMALLEST: u64 = 4 << 20;

/// A volume as the one who asked for it is told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Volume {
    /// The folder for pods, or the file that their device shows.
    pub path: PathBuf,
    /// How much it holds.
    pub bytes: u64,
    /// Whether more than that is refused.
    pub enforced: bool,
}

/// Why a volume was not made or not removed.
#[derive(Debug, Error)]
pub enum VolumeError {
    /// The question makes no sense.
    #[error("{0}")]
    Invalid(String),
    /// There is no room for it.
    #[error("{0}")]
    NoRoom(String),
    /// Somebody uses it.
    #[error("{0}")]
    Busy(String),
    /// The machine refuses.
    #[error("{0}")]
    Failed(String),
}

/// One way of keeping a volume to its size. `home` is the volume's own folder.
trait Keeper: Send + Sync {
    /// Makes the empty folder for pods.
    fn make(&self, home: &Path, bytes: u64) -> Result<(), Refusal>;
    /// Makes what is there visible; repeating it is harmless.
    fn open(&self, home: &Path) -> Result<(), String>;
    /// Lets an open volume hold more.
    fn grow(&self, home: &Path, bytes: u64) -> Result<(), String>;
    /// How much of the disk it takes.
    fn used(&self, home: &Path) -> u64;
    /// Forgets what is known of it outside its folder.
    fn forget(&self, home: &Path) -> Result<(), String>;
}

/// Why a volume was not made in one way.
enum Refusal {
    /// This machine can't do it so; there are other ways.
    NotHere(String),
    /// It should have worked.
    Failed(String),
}

/// The volumes of a node. All calls look at the disk and may wait for it: they are for threads where
/// nobody else waits.
pub struct Volumes {
    config: KubeletConfig,
    dir: PathBuf,
    quota: Quota,
    image: Image,
    folder: Folder,
    device: Device,
    /// Held by whoever changes something.
    changing: Mutex<()>,
    changed: watch::Sender<()>,
}

impl Volumes {
    /// Those of a node with these settings.
    pub fn new(config: &KubeletConfig) -> Self {
        Self {
            dir: config.data_dir.join("volumes"),
            config: config.clone(),
            quota: Quota,
            image: Image,
            folder: Folder::default(),
            device: Device,
            changing: Mutex::default(),
            changed: watch::Sender::new(()),
        }
    }

    /// Tells whenever a volume was made, grew or was removed.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Makes a volume of files, or lets one grow that is smaller.
    ///
    /// # Errors
    /// When there is no room, or the machine refuses.
    pub fn put(&self, name: &str, bytes: u64) -> Result<Volume, VolumeError> {
        self.put_as(name, bytes, &[Way::Quota, Way::Image, Way::Folder])
    }

    /// Makes a volume that is a block device, or lets one grow that is smaller.
    ///
    /// # Errors
    /// When there is no room, or the machine refuses.
    pub fn put_device(&self, name: &str, bytes: u64) -> Result<Volume, VolumeError> {
        self.put_as(name, bytes, &[Way::Device])
    }

    /// Keeps a new volume in the first of these ways that this machine can do.
    fn put_as(&self, name: &str, bytes: u64, ways: &[Way]) -> Result<Volume, VolumeError> {
        check_name(name)?;
        if bytes == 0 {
            return Err(VolumeError::Invalid("bytes: must be greater than 0".to_owned()));
        }
        let _changing = self.changing.lock();
        let home = self.dir.join(name);
        let bytes = bytes.max(SMALLEST);
        let record = match Record::read(&home).map_err(VolumeError::Failed)? {
            None => self.make(name, bytes, ways)?,
            Some(record) if !ways.contains(&record.kept) => {
                let text = format!("volume {name} already exists with a different volumeMode");
                return Err(VolumeError::Invalid(text));
            }
            Some(record) if record.bytes >= bytes => record,
            Some(record) => self.grow(name, &record, bytes)?,
        };
        let path = self.open_as(name, &record).map_err(VolumeError::Failed)?;
        Ok(Volume { path, bytes: record.bytes, enforced: record.kept != Way::Folder })
    }

    /// The folder of a volume for a pod, mounted if need be.
    ///
    /// # Errors
    /// Names what is missing: there is never an empty folder in place of lost data.
    pub fn open(&self, name: &str) -> Result<PathBuf, String> {
        check_name(name).map_err(|error| error.to_string())?;
        let _changing = self.changing.lock();
        let home = self.dir.join(name);
        let record = Record::read(&home)?.ok_or_else(|| {
            format!(
                "volume {name} is not on this node: directory {} does not exist",
                home.display()
            )
        })?;
        if let Some(wanted) = record.wanted {
            // What kept it from growing may have ended.
            let grown = self.enlarge(name, &record, wanted);
            grown.unwrap_or_else(|why| {
                tracing::debug!(name, why, "failed to expand volume; it keeps its current size")
            });
        }
        self.open_as(name, &record)
    }

    /// Removes a volume with all its data; one that is not there is no error.
    ///
    /// # Errors
    /// When it is in use, or the disk refuses.
    pub fn remove(&self, name: &str) -> Result<(), VolumeError> {
        check_name(name)?;
        let changing = self.changing.lock();
        let home = self.dir.join(name);
        let failed = |error: io::Error| {
            VolumeError::Failed(format!(
                "failed to remove volume {name} in {}: {error}",
                home.display()
            ))
        };
        if !home.try_exists().map_err(failed)? {
            return Ok(());
        }
        let busy = || VolumeError::Busy(format!("volume {name} is in use on the node"));
        if device::attached(&home).is_some() && users::is_used(&home, &self.config.pods_dir(), &[])
        {
            return Err(busy());
        }
        tools::unmount(&home.join("mount")).map_err(|error| match error.kind() {
            io::ErrorKind::ResourceBusy => busy(),
            _ => failed(error),
        })?;
        // A record that can't be read must not keep a volume for ever.
        if let Ok(Some(record)) = Record::read(&home) {
            self.keeper(record.kept).forget(&home).map_err(VolumeError::Failed)?;
        }
        let gone = self.dir.join(GONE);
        fs::create_dir_all(&gone).map_err(failed)?;
        discard(&gone.join(name)).map_err(failed)?;
        fs::rename(&home, gone.join(name)).map_err(failed)?;
        sync_directory(&self.dir).map_err(failed)?;
        self.changed.send_replace(());
        // A large file takes its time.
        drop(changing);
        discard(&gone.join(name)).map_err(failed)
    }

    /// The size of the largest claim that still fits, with the metadata of its file system.
    pub fn free_bytes(&self) -> u64 {
        image::capacity_of(self.room().free())
    }

    /// Whether a volume is mounted for a pod of this uid, which these processes belong to.
    pub fn is_used_by(&self, name: &str, uid: &str, processes: &[i32]) -> bool {
        check_name(name).is_ok()
            && users::is_used(&self.dir.join(name), &self.config.pod_dir(uid), processes)
    }

    /// Removes what an agent that died was making or removing.
    ///
    /// # Errors
    /// When the disk refuses.
    pub fn sweep(&self) -> io::Result<()> {
        let _changing = self.changing.lock();
        for dir in [self.dir.join(NEW), self.dir.join(GONE)] {
            for left in names(&dir) {
                discard(&dir.join(left))?;
            }
        }
        Ok(())
    }

    fn keeper(&self, way: Way) -> &dyn Keeper {
        match way {
            Way::Quota => &self.quota,
            Way::Image => &self.image,
            Way::Folder => &self.folder,
            Way::Device => &self.device,
        }
    }

    fn room(&self) -> Room {
        let (size, free) = storage(&self.config.data_dir).unwrap_or_default();
        let homes = names(&self.dir).filter(|name| !name.starts_with('.'));
        let volumes = homes.filter_map(|name| {
            let home = self.dir.join(name);
            let record = Record::read(&home).ok()??;
            let image = fs::metadata(image::file(&home)).map_or(0, |image| image.len());
            Some((record.bytes.max(image), self.keeper(record.kept).used(&home)))
        });
        Room::of(free, disk_reserve(&self.config, size), volumes)
    }

    fn make(&self, name: &str, bytes: u64, ways: &[Way]) -> Result<Record, VolumeError> {
        let is_image = ways.contains(&Way::Image);
        self.room().check(name, if is_image { image::size_for(bytes) } else { bytes })?;
        let aside = self.dir.join(NEW).join(name);
        let made = self.make_aside(&aside, bytes, ways).and_then(|record| {
            let whole = record.write(&aside).and_then(|()| {
                fs::rename(&aside, self.dir.join(name))?;
                sync_directory(&self.dir)
            });
            whole.map_err(|error| error.to_string())?;
            Ok(record)
        });
        if made.is_err()
            && let Err(error) = discard(&aside)
        {
            tracing::warn!(%error, path = %aside.display(), "failed to remove a partially created volume");
        }
        self.changed.send_replace(());
        made.map_err(|why| VolumeError::Failed(format!("failed to create volume {name}: {why}")))
    }

    fn make_aside(&self, aside: &Path, bytes: u64, ways: &[Way]) -> Result<Record, String> {
        let mut reasons = Vec::new();
        for &kept in ways {
            let begun = discard(aside).and_then(|()| fs::create_dir_all(aside));
            begun.map_err(|error| format!("{}: {error}", aside.display()))?;
            match self.keeper(kept).make(aside, bytes) {
                Ok(()) => {
                    if kept == Way::Folder {
                        let why = reasons.join("; ");
                        tracing::warn!(why, path = %aside.display(), "cannot enforce the size limit; creating the volume as a plain directory");
                    }
                    return Ok(Record::new(bytes, kept));
                }
                Err(Refusal::NotHere(why)) => reasons.push(why),
                Err(Refusal::Failed(why)) => return Err(why),
            }
        }
        Err(reasons.join("; "))
    }

    fn grow(&self, name: &str, record: &Record, bytes: u64) -> Result<Record, VolumeError> {
        let size = |bytes| if record.kept == Way::Image { image::size_for(bytes) } else { bytes };
        self.room().check(name, size(bytes) - size(record.bytes))?;
        let failed =
            |why: String| VolumeError::Failed(format!("failed to expand volume {name}: {why}"));
        if let Err(why) = self.enlarge(name, record, bytes) {
            let later = record.wanting(bytes);
            later.write(&self.dir.join(name)).map_err(|error| failed(error.to_string()))?;
            return Err(failed(why));
        }
        self.changed.send_replace(());
        Ok(Record::new(bytes, record.kept))
    }

    fn enlarge(&self, name: &str, record: &Record, bytes: u64) -> Result<(), String> {
        let home = self.dir.join(name);
        self.open_as(name, record)?;
        self.keeper(record.kept).grow(&home, bytes)?;
        Record::new(bytes, record.kept).write(&home).map_err(|error| error.to_string())
    }

    fn open_as(&self, name: &str, record: &Record) -> Result<PathBuf, String> {
        let home = self.dir.join(name);
        let opened = self.keeper(record.kept).open(&home);
        opened.map_err(|why| format!("failed to open volume {name}: {why}"))?;
        if record.kept == Way::Device {
            return Ok(device::file(&home));
        }
        let data = data(&home);
        match data.is_dir() {
            true => Ok(data),
            false => Err(format!(
                "the data of volume {name} is lost: {} no longer exists; restore it from a backup, or \
                 delete and recreate the claim",
                data.display()
            )),
        }
    }
}

/// What is to be said of a file that held a volume's data.
fn lost(file: &Path) -> String {
    let advice = "its data is lost; restore it from a backup, or delete the claim";
    format!("{} no longer exists: {advice}", file.display())
}

/// The folder for pods.
fn data(home: &Path) -> PathBuf {
    home.join("mount/data")
}

/// Makes the folder for pods, open to all users as an emptyDir is.
fn make_data(home: &Path) -> io::Result<()> {
    let data = data(home);
    fs::create_dir_all(&data)?;
    fs::set_permissions(&data, fs::Permissions::from_mode(0o777))
}

/// Removes a volume's folder, wherever it stands.
fn discard(home: &Path) -> io::Result<()> {
    tools::unmount(&home.join("mount"))?;
    crate::files::remove_dir_if_there(home)
}

/// A name comes from a request and becomes a folder's.
fn check_name(name: &str) -> Result<(), VolumeError> {
    let is_inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_part = |part: &str| {
        let bytes = part.as_bytes();
        let (first, last) = (bytes.first(), bytes.last());
        first.is_some_and(|byte| is_inner(*byte))
            && last.is_some_and(|byte| is_inner(*byte))
            && bytes.iter().all(|byte| is_inner(*byte) || *byte == b'-')
    };
    match name.len() <= 253 && name.split('.').all(is_part) {
        true => Ok(()),
        false => Err(VolumeError::Invalid(format!(
            "invalid volume name {name:?}: use only lowercase letters, digits, '-' and '.'"
        ))),
    }
}
