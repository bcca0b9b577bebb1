//! Replacements for the data of volumes, and the previous data, which stays for a day.
//!
//! A replacement is filled as the volume `NAME.incoming-TIME`. Replaced data is the volume `NAME.previous-TIME`.
//! [`super::activation`] performs the renames.
//!
//! # Guarantees
//!
//! - Filling a new replacement does not touch the volume. Dropping it before its activation deletes it, but recalled
//!   previous data stays until it expires.
//! - Replacing or retiring a volume renames its directory, and fails while a pod has the volume mounted.
//! - [`Volumes::expire`] deletes only abandoned replacements, scratch directories, expired previous data and
//!   [deleted data](super::deleted), and skips those that an operation holds.
//!   It never deletes a volume for being unknown, because a cluster that is restored from
//!   an older backup does not know all volumes.
//! - An interrupted activation is completed before a replacement or previous data is deleted.
//!
//! # Assumptions
//!
//! - One agent uses the directory. Holds are in its memory, so a restart abandons all uncommitted replacements.
//! - No ordinary volume has a name of these forms.
//! - The age of previous data is measured with the wall clock, so a clock that jumps ahead shortens the day.

use super::deleted::DELETED;
use super::record::{BackendKind, VolumeMetadata};
use super::{Volumes, check_name, tools};
use crate::eviction::thresholds::disk_reserve;
use crate::host::files::{names, remove_dir_if_exists, try_names};
use crate::host::rooted::Handle;
use crate::node::machine::{disk_usage, storage};
use anyhow::{Context as _, Result, ensure};
use jiff::{SignedDuration, Timestamp};
use rkube_process::file::sync_directory;
use rkube_wire::volumes::tasks::{Inspection, SMALL_BLOCKS_BELOW_BYTES};
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

const INCOMING: &str = ".incoming-";
const PREVIOUS: &str = ".previous-";
const SCRATCH: &str = ".scratch-";
const PREVIOUS_TTL: SignedDuration = SignedDuration::from_hours(24);

/// A volume that can take the place of another. If it is new, dropping it removes it.
pub struct Replacement<'a> {
    volumes: &'a Volumes,
    pub name: String,
    /// The volume whose place it can take.
    pub volume: String,
}

/// A directory on the disk of the volumes that is removed on drop.
pub struct Scratch<'a> {
    volumes: &'a Volumes,
    pub path: PathBuf,
}

/// When a volume became previous or deleted data.
fn retirement_time(name: &str) -> Option<Timestamp> {
    time_of(name, PREVIOUS).or(time_of(name, DELETED))
}

pub fn is_retired(name: &str) -> bool {
    retirement_time(name).is_some()
}

/// The volume that an entry of the directory of volumes belongs to.
pub(super) fn volume_of(entry: &str) -> &str {
    let split = [INCOMING, PREVIOUS, DELETED].into_iter().find_map(|infix| entry.split_once(infix));
    split.map_or(entry, |(volume, _)| volume)
}

/// Whether an entry of the directory of volumes has the current data of a volume.
pub(super) fn is_volume(entry: &str) -> bool {
    !entry.starts_with('.') && volume_of(entry) == entry
}

pub(super) fn previous_name(volume: &str, time: Timestamp) -> String {
    format!("{volume}{PREVIOUS}{}", time.as_nanosecond())
}

fn stamped(name: &str, infix: &str) -> String {
    format!("{name}{infix}{}", Timestamp::now().as_nanosecond())
}

pub(super) fn time_of(name: &str, infix: &str) -> Option<Timestamp> {
    Timestamp::from_nanosecond(name.rsplit_once(infix)?.1.parse().ok()?).ok()
}

impl Volumes {
    pub fn exists(&self, name: &str) -> Result<bool> {
        check_name(name)?;
        self.complete_activation()?;
        Ok(self.dir.join(name).try_exists()?)
    }

    /// Fails if the volume's data is missing or cannot be opened.
    pub fn inspect(&self, name: &str) -> Result<Inspection> {
        let block_bytes = nix::sys::statvfs::statvfs(&self.files(name)?.source)?.fragment_size();
        Ok(Inspection { has_small_blocks: block_bytes == super::image::SMALL_BLOCK_BYTES })
    }

    /// Whether any pod has the volume mounted.
    pub fn is_used(&self, name: &str) -> std::io::Result<bool> {
        Ok(!self.users(name)?.is_empty())
    }

    /// The space that a volume's files occupy.
    pub fn used_bytes(&self, name: &str) -> Option<u64> {
        let data = self.files(name).ok()?.source;
        match VolumeMetadata::read(&self.dir.join(name)).ok()??.kept {
            BackendKind::Directory => Some(disk_usage(&data).bytes),
            BackendKind::Image | BackendKind::Quota | BackendKind::Btrfs => {
                storage(&data).map(|(size, free)| size - free)
            }
            BackendKind::Device => None,
        }
    }

    /// What can be written to the disk without causing disk pressure.
    pub fn spare_bytes(&self) -> u64 {
        let (size, free) = storage(&self.dir).unwrap_or_default();
        free.saturating_sub(disk_reserve(&self.config, size))
    }

    pub fn scratch(&self) -> Result<Scratch<'_>> {
        let scratch = Scratch { volumes: self, path: self.dir.join(stamped("", SCRATCH)) };
        self.temporary.lock().insert(scratch.path.clone());
        fs::create_dir_all(&self.dir)?;
        fs::DirBuilder::new().mode(0o700).create(&scratch.path)?;
        Ok(scratch)
    }

    /// Creates an empty replacement, which is unlimited without `bytes`.
    pub fn prepare(
        &self,
        volume: &str,
        bytes: Option<u64>,
        small_blocks: bool,
    ) -> Result<Replacement<'_>> {
        let replacement = self.hold(stamped(volume, INCOMING), volume);
        let Some(bytes) = bytes else {
            self.put_unlimited(&replacement.name)?;
            return Ok(replacement);
        };
        if small_blocks {
            // The replacement then has the same history as the volume: it is created small, and expanded.
            self.put(&replacement.name, bytes.min(SMALL_BLOCKS_BELOW_BYTES - 1))?;
        }
        self.put(&replacement.name, bytes)?;
        Ok(replacement)
    }

    pub fn prepare_replicated(&self, volume: &str, bytes: u64) -> Result<Replacement<'_>> {
        let replacement = self.hold(stamped(volume, INCOMING), volume);
        self.put_replicated(&replacement.name, bytes)?;
        Ok(replacement)
    }

    /// When data of a volume was replaced or retired, the newest last.
    pub fn previous(&self, volume: &str) -> Result<Vec<Timestamp>> {
        self.complete_activation()?;
        let time_of_previous = |name: &String| {
            time_of(name, PREVIOUS).filter(|time| *name == previous_name(volume, *time))
        };
        let mut times = Vec::from_iter(try_names(&self.dir)?.iter().filter_map(time_of_previous));
        times.sort();
        Ok(times)
    }

    /// Takes a volume's previous data of that time, or else the newest, as its replacement.
    pub fn recall(
        &self,
        volume: &str,
        bytes: Option<u64>,
        time: Option<Timestamp>,
    ) -> Result<Replacement<'_>> {
        let times = self.previous(volume)?;
        let selected = match time {
            Some(time) => times.contains(&time).then_some(time),
            None => times.last().copied(),
        };
        let time = selected.context(
            "there is no previous data: it stays for a day after a restore, an import or a move",
        )?;
        self.reuse(previous_name(volume, time), volume, bytes)
    }

    /// Takes the retired data with this name as a volume's replacement.
    pub(super) fn reuse(
        &self,
        name: String,
        volume: &str,
        bytes: Option<u64>,
    ) -> Result<Replacement<'_>> {
        let replacement = self.hold(name, volume);
        // Both calls fail if the data has just expired.
        replacement.open()?;
        if let Some(bytes) = bytes {
            self.expand(&replacement.name, bytes)?;
        }
        Ok(replacement)
    }

    /// Keeps [`Self::expire`] from removing a directory.
    fn hold(&self, name: String, volume: &str) -> Replacement<'_> {
        self.temporary.lock().insert(self.dir.join(&name));
        Replacement { volumes: self, name, volume: volume.into() }
    }

    pub(super) fn is_held(&self, name: &str) -> bool {
        self.temporary.lock().contains(&self.dir.join(name))
    }

    /// Turns a volume into previous data. A missing volume is not an error.
    pub fn retire(&self, name: &str) -> Result<()> {
        if self.exists(name)? {
            let _changing = self.changing.lock();
            fs::rename(self.close(name)?, self.dir.join(previous_name(name, Timestamp::now())))?;
            sync_directory(&self.dir)?;
            self.changed.send_replace(());
        }
        Ok(())
    }

    /// Unmounts a volume that no pod uses, and returns its directory.
    pub(super) fn close(&self, name: &str) -> Result<PathBuf> {
        check_name(name)?;
        ensure!(!self.is_used(name)?, "a pod still uses volume {name}");
        let home = self.dir.join(name);
        tools::unmount(&home.join("mount"))
            .with_context(|| format!("failed to unmount volume {name}"))?;
        Ok(home)
    }

    /// Removes expired previous and deleted data, and what interrupted operations have left.
    pub fn expire(&self, now: Timestamp) {
        for name in names(&self.dir) {
            if let Err(error) = self.remove_if_obsolete(&name, now) {
                tracing::warn!(
                    error = format!("{error:#}"),
                    name,
                    "failed to remove obsolete volume data, will retry"
                );
            }
        }
        if let Err(error) = self.keep_reserve() {
            tracing::warn!(
                error = format!("{error:#}"),
                "failed to erase deleted volume data, will retry"
            );
        }
    }

    fn remove_if_obsolete(&self, name: &str, now: Timestamp) -> Result<()> {
        if self.is_held(name) {
            return Ok(());
        }
        let is_abandoned = time_of(name, INCOMING).is_some();
        let is_expired =
            retirement_time(name).is_some_and(|time| now.duration_since(time) > PREVIOUS_TTL);
        if is_abandoned || is_expired {
            // A committed activation may still need it.
            self.complete_activation()?;
            self.remove(name)?;
        } else if name.starts_with(SCRATCH) {
            remove_dir_if_exists(&self.dir.join(name))?;
        }
        Ok(())
    }

    fn release(&self, path: &PathBuf) {
        self.temporary.lock().remove(path);
        self.expire(Timestamp::now());
    }
}

impl Replacement<'_> {
    pub fn open(&self) -> Result<PathBuf> {
        self.volumes.open(&self.name)
    }

    /// Makes its data durable, which can take seconds.
    pub fn sync(&self) -> Result<()> {
        let data = self.open()?;
        // The file of a block volume is on the file system of the volumes.
        if data.is_dir() {
            Handle::open(&data)?.sync_file_system()?;
        }
        Ok(Handle::open(&self.volumes.dir)?.sync_file_system()?)
    }
}

impl Drop for Replacement<'_> {
    fn drop(&mut self) {
        self.volumes.release(&self.volumes.dir.join(&self.name));
    }
}

impl Drop for Scratch<'_> {
    fn drop(&mut self) {
        self.volumes.release(&self.path);
    }
}
