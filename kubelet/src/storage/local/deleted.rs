//! The data of deleted claims, which stays for a day unless its space is needed.
//!
//! It is the volume `NAME.deleted-TIME`, whose file `deleted.json` describes the claim.
//!
//! # Guarantees
//!
//! - Deleted data reserves no capacity, and the space that it occupies counts as free. A request that needs this space erases
//!   the oldest data first, and erases nothing if all of it would not be enough.
//! - Data that a restore holds is not erased.
//! - A failed measurement of the disk erases nothing.
//!
//! # Assumptions
//!
//! - Those of [`super::replace`].

use super::record::{BackendKind, VolumeMetadata};
use super::replace::{Replacement, previous_name, time_of};
use super::{VolumeError, Volumes, check_name, data, device, discard};
use crate::eviction::thresholds::disk_reserve;
use crate::host::files::{names, read_versioned, try_names};
use crate::node::machine::{disk_usage, storage};
use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use rkube_api::extensions::deletion::DeletedClaim;
use rkube_process::file::{self, sync_directory};
use rkube_wire::volumes::deleted::DeletedData;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

pub(super) const DELETED: &str = ".deleted-";
const FILE: &str = "deleted.json";
const VERSION: u32 = 1;

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    version: u32,
    used_bytes: u64,
    claim: DeletedClaim,
}

fn deleted_name(volume: &str, time: Timestamp) -> String {
    format!("{volume}{DELETED}{}", time.as_nanosecond())
}

/// The volume and the time in the name of deleted data.
fn parse_name(name: &str) -> Option<(&str, Timestamp)> {
    Some((name.rsplit_once(DELETED)?.0, time_of(name, DELETED)?))
}

impl Volumes {
    /// Turns a volume into the data of a deleted claim. A missing volume is not an error.
    ///
    /// # Errors
    /// The volume is in use, or I/O fails.
    pub fn set_aside(&self, name: &str, claim: DeletedClaim) -> Result<()> {
        if !self.exists(name)? {
            return Ok(());
        }
        let home = self.dir.join(name);
        // The data stays at its path. A volume whose link cannot be read or completed is kept like any other.
        if self.settled_path(name).is_ok_and(|path| path.is_some()) {
            return Ok(self.remove(name)?);
        }
        let record = Record { version: VERSION, used_bytes: self.occupied_bytes(&home), claim };
        match file::write(&home.join(FILE), &serde_json::to_vec(&record)?, file::PUBLIC) {
            // On a full disk, the data would be the first to go anyway.
            Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(self.remove(name)?),
            result => result.with_context(|| format!("failed to set volume {name} aside"))?,
        }
        let _changing = self.changing.lock();
        self.close(name).map_err(|error| VolumeError::Busy(format!("{error:#}")))?;
        if record.claim.is_block {
            self.backend(BackendKind::Device).forget(&home)?;
        }
        fs::rename(&home, self.dir.join(deleted_name(name, Timestamp::now())))?;
        sync_directory(&self.dir)?;
        self.changed.send_replace(());
        Ok(())
    }

    fn occupied_bytes(&self, home: &Path) -> u64 {
        match VolumeMetadata::read(home) {
            Ok(Some(record)) if record.kept != BackendKind::Directory => {
                self.backend(record.kept).used(home)
            }
            _ => disk_usage(home).bytes,
        }
    }

    /// The data of all deleted claims, in no order.
    pub fn deleted(&self) -> Result<Vec<DeletedData>> {
        self.complete_activation()?;
        let mut deleted = Vec::new();
        for name in try_names(&self.dir)? {
            let Some((volume, time)) = parse_name(&name) else { continue };
            let Some(Record { used_bytes, claim, .. }) = self.record_of(&name)? else { continue };
            let home = self.dir.join(volume);
            let path = if claim.is_block { device::file(&home) } else { data(&home) };
            let path = path.display().to_string();
            deleted.push(DeletedData { volume: volume.into(), time, path, used_bytes, claim });
        }
        Ok(deleted)
    }

    /// `None` if the data has just been erased or restored.
    fn record_of(&self, name: &str) -> Result<Option<Record>> {
        read_versioned(&self.dir.join(name).join(FILE), VERSION)
    }

    /// Takes the data that the volume `deleted` had at its deletion as the replacement of `volume`.
    pub fn recall_deleted(
        &self,
        volume: &str,
        bytes: Option<u64>,
        deleted: &str,
        time: Timestamp,
    ) -> Result<Replacement<'_>> {
        let recalled = self.reuse(deleted_name(deleted, time), volume, bytes);
        recalled.context("failed to open the data of the deleted claim")
    }

    /// Erases the deleted data of a volume, and its previous data.
    pub fn purge(&self, volume: &str) -> Result<()> {
        check_name(volume)?;
        let mut doomed = try_names(&self.dir)?;
        doomed.retain(|name| parse_name(name).is_some_and(|(deleted, _)| deleted == volume));
        doomed.extend(self.previous(volume)?.into_iter().map(|time| previous_name(volume, time)));
        for name in doomed {
            let changing = self.changing.lock();
            ensure!(!self.is_held(&name), "the data of volume {volume} is being restored");
            let remains = self.take_out(&name)?;
            drop(changing);
            remains.as_deref().map_or(Ok(()), discard)?;
        }
        Ok(())
    }

    /// The names of the deleted data that no restore holds, with the space that each occupies, the oldest first.
    fn erasable(&self) -> Vec<(String, u64)> {
        let mut deleted = Vec::from_iter(names(&self.dir));
        deleted.retain(|name| parse_name(name).is_some() && !self.is_held(name));
        deleted.sort_by_key(|name| time_of(name, DELETED));
        let with_size = |name: String| {
            let bytes = match self.record_of(&name) {
                Ok(Some(record)) => record.used_bytes,
                Ok(None) | Err(_) => self.occupied_bytes(&self.dir.join(&name)),
            };
            (name, bytes)
        };
        deleted.into_iter().map(with_size).collect()
    }

    /// The space that erasing all deleted data would free.
    pub(super) fn erasable_bytes(&self) -> u64 {
        self.erasable().iter().map(|(_, bytes)| bytes).sum()
    }

    /// Returns whether there was any data to erase. The caller holds [`Volumes::changing`].
    fn erase_oldest(&self) -> Result<bool> {
        // A committed activation may still need it.
        self.apply_activation()?;
        let Some((name, _)) = self.erasable().into_iter().next() else { return Ok(false) };
        tracing::warn!(name, "erasing the data of a deleted claim early, because space is short");
        self.take_out(&name)?.as_deref().map_or(Ok(()), discard)?;
        Ok(true)
    }

    /// Erases deleted data until `shortage` reports no missing bytes, unless all of it would not be enough. The caller holds
    /// [`Volumes::changing`].
    pub(super) fn relieve(&self, shortage: impl Fn() -> Option<u64>) -> Result<()> {
        while let Some(bytes) = shortage() {
            let can_be_relieved = bytes > 0 && bytes <= self.erasable_bytes();
            if !can_be_relieved || !self.erase_oldest()? {
                break;
            }
        }
        Ok(())
    }

    /// The bytes that are missing to write `needed` ones without disk pressure. `None` if the disk cannot be measured.
    fn lacking_bytes(&self, needed: u64) -> Option<u64> {
        let (size, free) = storage(&self.dir)?;
        Some(needed.saturating_add(disk_reserve(&self.config, size)).saturating_sub(free))
    }

    /// Erases deleted data if that lets `needed` bytes be written without disk pressure.
    pub fn free_space_for(&self, needed: u64) -> Result<()> {
        let _changing = self.changing.lock();
        self.relieve(|| self.lacking_bytes(needed))
    }

    /// Erases deleted data while the disk of the volumes is nearly full. No eviction threshold observes a separate one.
    pub(super) fn keep_reserve(&self) -> Result<()> {
        while self.lacking_bytes(0).is_some_and(|bytes| bytes > 0)
            && self.erase_oldest_on(&self.dir)?
        {}
        Ok(())
    }

    /// Erases the oldest deleted data if it is on the same file system as `dir`. Returns whether there was any.
    pub fn erase_oldest_on(&self, dir: &Path) -> Result<bool> {
        if self.erasable().is_empty() || fs::metadata(dir)?.dev() != fs::metadata(&self.dir)?.dev()
        {
            return Ok(false);
        }
        let _changing = self.changing.lock();
        self.erase_oldest()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::KubeletConfig;
    use jiff::SignedDuration;
    use nix::mount::{MsFlags, mount};
    use std::assert_matches;

    const MIB: u64 = 1 << 20;

    /// Runs a test on a disk of 100 MiB.
    fn with_small_disk(test: impl FnOnce(&Volumes) + Send) {
        crate::host::mounts::with_own_mounts(|dir| {
            let data_dir = dir.join("disk");
            fs::create_dir(&data_dir).unwrap();
            mount(Some("tmpfs"), &data_dir, Some("tmpfs"), MsFlags::empty(), Some("size=100m"))
                .unwrap();
            let volumes = Volumes::new(&KubeletConfig {
                data_dir: data_dir.clone(),
                ..KubeletConfig::default()
            });
            test(&volumes);
            nix::mount::umount2(&data_dir, nix::mount::MntFlags::MNT_DETACH).unwrap();
        });
    }

    fn delete_with(volumes: &Volumes, name: &str, mib: u64) {
        let path = volumes.put_unlimited(name).unwrap().path;
        fs::write(path.join("file"), vec![1; (mib * MIB) as usize]).unwrap();
        volumes.set_aside(name, DeletedClaim::default()).unwrap();
    }

    fn kept(volumes: &Volumes) -> String {
        let mut deleted = volumes.deleted().unwrap();
        deleted.sort_by_key(|data| data.time);
        Vec::from_iter(deleted.iter().map(|data| data.volume.as_str())).join(" ")
    }

    #[test]
    fn deleted_data_is_restored_within_a_day_and_erased_after_it() {
        with_small_disk(|volumes| {
            let now = Timestamp::now();
            fs::write(volumes.put("pvc-1", 8 * MIB).unwrap().path.join("file"), "kept").unwrap();
            let claim = DeletedClaim { name: "data".into(), ..DeletedClaim::default() };
            for _ in 0..2 {
                volumes.set_aside("pvc-1", claim.clone()).unwrap();
            }
            assert!(!volumes.exists("pvc-1").unwrap());
            volumes.expire(now + SignedDuration::from_hours(23));
            let [data] = &volumes.deleted().unwrap()[..] else { panic!("one entry") };
            assert_eq!(data.claim, claim);

            let recall =
                || volumes.recall_deleted("pvc-2", Some(8 * MIB), "pvc-1", data.time).unwrap();
            drop(recall());
            let replacement = recall();
            assert!(
                volumes.purge("pvc-1").is_err() && !volumes.erase_oldest_on(&volumes.dir).unwrap()
            );
            volumes.activate(&[replacement]).unwrap();
            assert_eq!(
                fs::read_to_string(volumes.open("pvc-2").unwrap().join("file")).unwrap(),
                "kept"
            );
            assert_eq!(kept(volumes), "");

            volumes.set_aside("pvc-2", claim).unwrap();
            volumes.expire(now + SignedDuration::from_hours(25));
            assert_eq!(kept(volumes), "");
        });
    }

    #[test]
    fn new_volume_erases_only_as_much_deleted_data_as_it_needs() {
        with_small_disk(|volumes| {
            let free_when_empty = volumes.free_bytes();
            for name in ["old", "newer", "newest"] {
                delete_with(volumes, name, 25);
            }
            assert!(volumes.free_bytes().abs_diff(free_when_empty) < MIB);
            assert_matches!(volumes.put("huge", 200 * MIB), Err(VolumeError::NoSpace(_)));
            assert_eq!(kept(volumes), "old newer newest");
            volumes.put("new", 25 * MIB).unwrap();
            assert_eq!(kept(volumes), "newer newest");
        });
    }

    #[test]
    fn deleted_data_gives_way_on_its_own_disk() {
        with_small_disk(|volumes| {
            for name in ["old", "newer", "newest"] {
                delete_with(volumes, name, 25);
            }
            assert!(!volumes.erase_oldest_on(Path::new("/")).unwrap());
            fs::write(volumes.config.data_dir.join("log"), vec![1; 22 * MIB as usize]).unwrap();
            volumes.expire(Timestamp::now());
            assert_eq!(kept(volumes), "newer newest");
            volumes.free_space_for(30 * MIB).unwrap();
            assert_eq!(kept(volumes), "newest");
        });
    }

    #[test]
    fn purge_erases_the_deleted_and_the_previous_data_of_one_volume() {
        with_small_disk(|volumes| {
            volumes.put_unlimited("pvc-1").unwrap();
            volumes.retire("pvc-1").unwrap();
            delete_with(volumes, "pvc-1", 1);
            delete_with(volumes, "pvc-10", 1);
            volumes.purge("pvc-1").unwrap();
            assert_eq!(kept(volumes), "pvc-10");
            assert!(volumes.previous("pvc-1").unwrap().is_empty());
        });
    }
}
