//! The node's roles and checkpoints. They are in one file, so that the volumes of a pod change at one moment, and so
//! that a role survives the replacement of its volume's data.
//!
//! Heartbeats and fencing read only memory, and never wait for a disk.

use crate::config::KubeletConfig;
use crate::host::rooted::if_exists;
use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use nix::time::{ClockId, clock_gettime};
use parking_lot::{Mutex, MutexGuard};
use rkube_process::file;
use rkube_standby::replica::Replica;
use rkube_wire::diagnostics::VOLUME_OPENING;
use rkube_wire::volumes::standby::{Assignment, Report};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

const FILE: &str = "standby-1.json";
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Unlike `Instant`, this clock continues while the machine is suspended.
pub fn now() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).expect("Linux has CLOCK_BOOTTIME").into()
}

pub struct Entry {
    pub replica: Replica,
    /// Whether the subvolumes match the role.
    pub is_settled: bool,
    /// Whether the primary failed to open its data.
    pub is_lost: bool,
    /// How the file system of the primary has failed, if it rejects writes.
    pub failure: Option<String>,
    /// Whether the standby failed to apply an incremental stream. Before version 6.10.1, `btrfs receive` does not find
    /// the source of a clone in a snapshot that this node took as the primary. The copy stays until the next is complete.
    pub needs_full_copy: bool,
    /// When [`super::upkeep`] next works on the volume.
    pub due: Duration,
    /// Interrupts the holder of the [`VolumeLock`].
    lock: Option<CancellationToken>,
    /// Why the last attempt to copy or to change the role failed.
    pub error: Option<String>,
    /// When data was set aside.
    pub diverged: Vec<Timestamp>,
    /// The UIDs of the pods that were seen with the volume mounted; `None` until the mounts have been read.
    pub seen_users: Option<BTreeSet<String>>,
}

impl Entry {
    fn new(replica: Replica) -> Self {
        Entry {
            replica,
            is_settled: false,
            is_lost: false,
            failure: None,
            needs_full_copy: false,
            due: Duration::ZERO,
            lock: None,
            error: None,
            diverged: Vec::new(),
            seen_users: None,
        }
    }

    /// Whether the pods must stop, because the leader may promote the standby for a failed file system.
    pub fn has_given_up(&self) -> bool {
        self.failure.is_some() && self.replica.roles().armed
    }

    /// Ends the present work, and has the subvolumes examined again.
    fn unsettle(&mut self) {
        if let Some(lock) = &self.lock {
            lock.cancel();
        }
        self.is_settled = false;
        self.is_lost = false;
        self.failure = None;
        self.due = Duration::ZERO;
        self.error = None;
    }
}

pub struct Replicas {
    pub node: String,
    pub started: Timestamp,
    /// Signals new assignments.
    pub assigned: Notify,
    file: PathBuf,
    volumes_dir: PathBuf,
    entries: Mutex<BTreeMap<String, Entry>>,
    /// The file's content.
    saved: Mutex<String>,
}

/// Exclusive use of the subvolumes of some volumes.
pub struct VolumeLock {
    replicas: Arc<Replicas>,
    pub volumes: Vec<String>,
    /// Cancelled when a role has changed, or a volume is about to be replaced or removed.
    pub interrupted: CancellationToken,
}

impl Replicas {
    /// With a damaged file no pod can start with these volumes, until the leader assigns the roles again.
    ///
    /// # Errors
    /// The file cannot be read. Without its roles, the agent would not fence the pods that are running.
    pub fn load(config: &KubeletConfig) -> io::Result<Self> {
        let file = config.data_dir.join(FILE);
        let content = if_exists(std::fs::read(&file))?;
        let parsed =
            content.map_or(Ok(BTreeMap::new()), |content| serde_json::from_slice(&content));
        let stored: BTreeMap<String, Replica> = parsed.unwrap_or_else(|error| {
            tracing::error!(%error, file = %file.display(), "failed to read the roles of volumes");
            BTreeMap::new()
        });
        let saved = serde_json::json!(stored).to_string();
        let mut entries = BTreeMap::new();
        for (name, mut replica) in stored {
            replica.restart(now());
            entries.insert(name, Entry::new(replica));
        }
        Ok(Replicas {
            node: config.node_name.clone(),
            started: Timestamp::now(),
            assigned: Notify::new(),
            file,
            volumes_dir: config.data_dir.join("volumes"),
            entries: Mutex::new(entries),
            saved: Mutex::new(saved),
        })
    }

    pub fn entries(&self) -> MutexGuard<'_, BTreeMap<String, Entry>> {
        self.entries.lock()
    }

    /// `None` if the node has no role for the volume.
    pub fn with<T>(&self, volume: &str, change: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        self.entries().get_mut(volume).map(change)
    }

    pub fn get(&self, volume: &str) -> Result<Replica> {
        let found = self.with(volume, |entry| entry.replica.clone());
        found.with_context(|| format!("node {} has no role for volume {volume}", self.node))
    }

    /// Persists all changes.
    pub fn save(&self) -> Result<()> {
        let mut saved = self.saved.lock();
        let text = {
            let entries = self.entries();
            let replicas = entries.iter().map(|(name, entry)| (name, &entry.replica));
            serde_json::json!(BTreeMap::from_iter(replicas)).to_string()
        };
        if *saved != text {
            file::write(&self.file, text.as_bytes(), file::PUBLIC)
                .with_context(|| format!("failed to write {}", self.file.display()))?;
            *saved = text;
        }
        Ok(())
    }

    /// A directory that cannot be examined may exist.
    fn may_have(&self, volume: &str) -> bool {
        self.volumes_dir.join(volume).try_exists().unwrap_or(true)
    }

    /// Takes effect before it is persisted, so that a primary with a full disk can be disarmed.
    pub fn assign(&self, new: Assignment) {
        let mut entries = self.entries();
        let Some(entry) = entries.get_mut(&new.volume) else {
            // A former holder without data gets no entry, so its empty report lets the leader forget it.
            let is_former = new.roles.former.contains(&self.node);
            if !is_former || self.may_have(&new.volume) {
                entries.insert(new.volume.clone(), Entry::new(Replica::new(new, now())));
                self.assigned.notify_waiters();
            }
            return;
        };
        let old = entry.replica.clone();
        if entry.replica.assign(new, &self.node, now()) {
            entry.unsettle();
        }
        // The next transfer tells the standby that the primary knows the new epoch.
        let has_new_roles = entry.replica.roles() != old.roles();
        let is_newly_released =
            entry.replica.is_released(&self.node) && !old.is_released(&self.node);
        // A standby that has joined again keeps its role.
        let has_new_address = entry.replica.assignment.address != old.assignment.address;
        if has_new_roles || is_newly_released || has_new_address {
            entry.due = Duration::ZERO;
            self.assigned.notify_waiters();
        }
    }

    /// The report has no roles if the node has nothing of the volume.
    pub fn report(&self, volume: &str) -> Report {
        let entries = self.entries();
        let Some(entry) = entries.get(volume) else { return Report::default() };
        let replica = &entry.replica;
        // If the clock was set back, the age is uncertain by at least that much.
        let age = match &replica.copy {
            Some(copy) => Timestamp::now().duration_since(copy.time).unsigned_abs(),
            None => Duration::ZERO,
        };
        Report {
            roles: Some(replica.roles().clone()),
            path: crate::storage::local::data(&self.volumes_dir.join(volume)).display().to_string(),
            silence: replica.silence(now()),
            sealed: replica.sealed,
            lost: entry.is_lost || entry.failure.is_some(),
            given_up: entry.has_given_up(),
            copy: replica.copy.clone(),
            age,
            error: entry.failure.clone().or(entry.error.clone()),
            diverged: entry.diverged.clone(),
        }
    }

    /// Checks that a pod may mount a volume.
    pub fn check_mount(&self, volume: &str) -> Result<()> {
        let entries = self.entries();
        let entry = match entries.get(volume) {
            Some(entry) if entry.replica.is_primary(&self.node) => entry,
            _ => bail!("this node has not been made its primary yet"),
        };
        if !entry.is_settled {
            bail!("{}", entry.error.as_deref().unwrap_or(VOLUME_OPENING));
        }
        ensure!(entry.replica.may_start(&self.node, now()), "its standby does not respond");
        Ok(())
    }

    /// Locks all of the volumes, or none. A volume without a role is not locked, because no work uses it.
    pub fn try_lock(self: &Arc<Self>, volumes: &[String]) -> Option<VolumeLock> {
        let mut entries = self.entries();
        let is_locked = |name| entries.get(name).is_some_and(|entry| entry.lock.is_some());
        if volumes.iter().any(is_locked) {
            return None;
        }
        let interrupted = CancellationToken::new();
        for name in volumes {
            if let Some(entry) = entries.get_mut(name) {
                entry.lock = Some(interrupted.clone());
            }
        }
        Some(VolumeLock { replicas: self.clone(), volumes: volumes.to_vec(), interrupted })
    }

    /// Waits for the volumes. `while_waiting` runs after each attempt, and ends the wait if it fails.
    pub fn lock(
        self: &Arc<Self>,
        volumes: &[String],
        mut while_waiting: impl FnMut() -> Result<()>,
    ) -> Result<VolumeLock> {
        loop {
            if let Some(lock) = self.try_lock(volumes) {
                return Ok(lock);
            }
            while_waiting()?;
            std::thread::sleep(LOCK_RETRY_DELAY);
        }
    }

    /// Interrupts all work on volumes, while `change` replaces or removes their directories.
    pub fn while_replacing<T>(
        self: &Arc<Self>,
        volumes: &[String],
        change: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let interrupt = || {
            for volume in volumes {
                self.with(volume, Entry::unsettle);
            }
            Ok(())
        };
        let _lock = self.lock(volumes, interrupt)?;
        let result = change()?;
        for volume in volumes {
            self.forget_data(volume);
        }
        self.save()?;
        Ok(result)
    }

    /// A primary keeps its role if the volume still exists. Any other role would set the new data aside.
    fn forget_data(&self, volume: &str) {
        let exists = self.may_have(volume);
        let mut entries = self.entries();
        let Some(entry) = entries.get_mut(volume) else { return };
        entry.unsettle();
        entry.replica.copy = None;
        let keeps_role = exists && entry.replica.is_primary(&self.node);
        if !keeps_role {
            entries.remove(volume);
        }
    }
}

impl VolumeLock {
    /// Records the outcome of a transfer, unless the roles for which it ran are outdated. Returns whether that differs
    /// from the previous outcome.
    pub fn record_outcome(&self, result: &Result<()>) -> bool {
        if self.interrupted.is_cancelled() {
            return false;
        }
        let error = result.as_ref().err().map(|error| format!("{error:#}"));
        let mut has_changed = false;
        for volume in &self.volumes {
            self.replicas.with(volume, |entry| {
                has_changed |= entry.error != error;
                entry.error.clone_from(&error);
            });
        }
        has_changed
    }
}

impl Drop for VolumeLock {
    fn drop(&mut self) {
        for volume in &self.volumes {
            self.replicas.with(volume, |entry| entry.lock = None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_api::extensions::standby::{Policy, Roles};

    #[test]
    fn copy_is_due_at_once_when_the_standby_gets_an_address() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().into();
        let config = KubeletConfig { node_name: "x".into(), data_dir, ..KubeletConfig::default() };
        let replicas = Replicas::load(&config).unwrap();
        let policy = Policy { interval_seconds: 60, automatic: true, max_data_loss_seconds: 300 };
        let assign = |address: Option<&str>| {
            replicas.assign(Assignment {
                volume: "v".into(),
                roles: Roles::new("x", policy).with_roles("x", Some("y")),
                bytes: 0,
                address: address.map(|address| address.parse().unwrap()),
                group: "v".into(),
                release: false,
            })
        };
        let is_due = || replicas.entries()["v"].due <= now();
        assign(None);
        replicas.with("v", |entry| entry.due = Duration::MAX);

        assign(None);
        assert!(!is_due());
        assign(Some("192.0.2.2:10250"));
        assert!(is_due());
    }
}
