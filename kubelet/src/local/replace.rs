//! Replaces the data of a volume in one step, and keeps the previous data for a day.
//!
//! A replacement is filled as the volume `NAME.incoming-TIME`. Replaced data is the volume `NAME.previous-TIME`. Nothing
//! else is ever deleted without a request: a cluster that is restored from an older backup does not know all volumes.

use super::record::{BackendKind, Record};
use super::{Volumes, check_name, data, tools, users};
use crate::eviction::thresholds::disk_reserve;
use crate::files::{names, remove_dir_if_exists};
use crate::node::machine::{disk_usage, storage};
use crate::rooted::Handle;
use anyhow::{Context as _, Result, ensure};
use jiff::{SignedDuration, Timestamp};
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use rkube_process::file::sync_directory;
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
}

/// A directory on the disk of the volumes that is removed on drop.
pub struct Scratch<'a> {
    volumes: &'a Volumes,
    pub path: PathBuf,
}

pub fn is_previous(name: &str) -> bool {
    time_of(name, PREVIOUS).is_some()
}

fn stamped(name: &str, infix: &str) -> String {
    format!("{name}{infix}{}", Timestamp::now().as_nanosecond())
}

fn time_of(name: &str, infix: &str) -> Option<Timestamp> {
    Timestamp::from_nanosecond(name.rsplit_once(infix)?.1.parse().ok()?).ok()
}

impl Volumes {
    pub fn exists(&self, name: &str) -> Result<bool> {
        check_name(name)?;
        Ok(self.dir.join(name).try_exists()?)
    }

    /// Whether any pod has the volume mounted.
    pub fn is_used(&self, name: &str) -> bool {
        users::is_used(&self.dir.join(name), &self.config.pods_dir(), &[])
    }

    /// The space that a volume's files occupy.
    pub fn used_bytes(&self, name: &str) -> Option<u64> {
        let data = self.open(name).ok()?;
        match Record::read(&self.dir.join(name)).ok()??.kept {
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
    pub fn prepare(&self, name: &str, bytes: Option<u64>) -> Result<Replacement<'_>> {
        self.replacement(stamped(name, INCOMING), bytes)
    }

    pub fn prepare_replicated(&self, name: &str, bytes: u64) -> Result<Replacement<'_>> {
        let new = self.hold(stamped(name, INCOMING));
        self.put_replicated(&new.name, bytes)?;
        Ok(new)
    }

    /// Takes a volume's newest previous data as its replacement.
    pub fn recall(&self, name: &str, bytes: Option<u64>) -> Result<Replacement<'_>> {
        let prefix = format!("{name}{PREVIOUS}");
        let newest = names(&self.dir).filter(|other| other.starts_with(&prefix)).max();
        let none =
            "there is no previous data: it stays for a day after a restore, an import or a move";
        self.replacement(newest.context(none)?, bytes)
    }

    fn hold(&self, name: String) -> Replacement<'_> {
        self.temporary.lock().insert(self.dir.join(&name));
        Replacement { volumes: self, name }
    }

    fn replacement(&self, name: String, bytes: Option<u64>) -> Result<Replacement<'_>> {
        let new = self.hold(name);
        bytes.map_or_else(|| self.put_unlimited(&new.name), |bytes| self.put(&new.name, bytes))?;
        Ok(new)
    }

    /// Turns a volume into previous data. A missing volume is not an error.
    pub fn retire(&self, name: &str) -> Result<()> {
        let _changing = self.changing.lock();
        if self.exists(name)? {
            fs::rename(self.close(name)?, self.dir.join(stamped(name, PREVIOUS)))?;
            sync_directory(&self.dir)?;
            self.changed.send_replace(());
        }
        Ok(())
    }

    /// Unmounts a volume that no pod uses, and returns its directory.
    fn close(&self, name: &str) -> Result<PathBuf> {
        ensure!(!self.is_used(name), "a pod still uses volume {name}");
        let home = self.dir.join(name);
        tools::unmount(&home.join("mount"))
            .with_context(|| format!("failed to unmount volume {name}"))?;
        Ok(home)
    }

    /// Removes expired previous data, and what interrupted operations have left.
    pub fn expire(&self, now: Timestamp) {
        for name in names(&self.dir) {
            let is_expired = time_of(&name, PREVIOUS)
                .is_some_and(|time| now.duration_since(time) > PREVIOUS_TTL);
            let path = self.dir.join(&name);
            let is_in_use = self.temporary.lock().contains(&path);
            let removed = match time_of(&name, INCOMING).is_some() || is_expired {
                _ if is_in_use => Ok(()),
                true => self.remove(&name).map_err(std::io::Error::other),
                false if name.starts_with(SCRATCH) => remove_dir_if_exists(&path),
                false => Ok(()),
            };
            if let Err(error) = removed {
                tracing::warn!(%error, name, "failed to remove obsolete volume data, will retry");
            }
        }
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

    /// Takes the place of a volume, durably. Returns the data directory, and whether the volume existed.
    pub fn activate(self, name: &str) -> Result<(PathBuf, bool)> {
        let volumes = self.volumes;
        Handle::open(&self.open()?)?.sync_file_system()?;
        Handle::open(&volumes.dir)?.sync_file_system()?;
        let _changing = volumes.changing.lock();
        let exists = volumes.exists(name)?;
        let (new, home) = (volumes.close(&self.name)?, volumes.close(name)?);
        if exists {
            // In this order, the old data never has a name that is removed after a crash.
            let previous = volumes.dir.join(stamped(name, PREVIOUS));
            fs::rename(&new, &previous)?;
            renameat2(AT_FDCWD, &previous, AT_FDCWD, &home, RenameFlags::RENAME_EXCHANGE)
                .inspect_err(|_| drop(fs::rename(&previous, &new)))
                .context("failed to exchange the directories")?;
        } else {
            fs::rename(new, &home)?;
        }
        sync_directory(&volumes.dir)?;
        volumes.changed.send_replace(());
        Ok((data(&home), exists))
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
