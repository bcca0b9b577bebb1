//! The node's roles and checkpoints. They are in one file, so that the volumes of a pod change at one moment, and so
//! that a role survives the replacement of its volume's data.
//!
//! Heartbeats and fencing read only memory, and never wait for a disk.

use crate::config::KubeletConfig;
use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use nix::time::{ClockId, clock_gettime};
use parking_lot::{Mutex, MutexGuard};
use rkube_process::file;
use rkube_report::volumes::replica::Replica;
use rkube_report::volumes::standby::{Assignment, Report};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

const FILE: &str = "standby-1.json";
const CLAIM_RETRY_DELAY: Duration = Duration::from_millis(20);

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
    /// When [`super::upkeep`] next works on the volume.
    pub due: Duration,
    pub error: Option<String>,
    pub diverged: Vec<Timestamp>,
    /// Interrupts the holder of the [`Claim`].
    claim: Option<CancellationToken>,
}

impl Entry {
    fn new(replica: Replica) -> Self {
        let (due, diverged) = (Duration::ZERO, Vec::new());
        Entry {
            replica,
            is_settled: false,
            is_lost: false,
            due,
            error: None,
            diverged,
            claim: None,
        }
    }

    pub fn is_claimed(&self) -> bool {
        self.claim.is_some()
    }

    /// Ends the present work, and has the subvolumes examined again.
    fn unsettle(&mut self) {
        self.claim.iter().for_each(CancellationToken::cancel);
        (self.is_settled, self.is_lost, self.due, self.error) =
            (false, false, Duration::ZERO, None);
    }
}

pub struct Replicas {
    pub node: String,
    pub started: Timestamp,
    /// Signals new assignments.
    pub assigned: Notify,
    file: PathBuf,
    volumes: PathBuf,
    entries: Mutex<BTreeMap<String, Entry>>,
    /// The file's content.
    saved: Mutex<String>,
}

/// Exclusive use of the subvolumes of some volumes.
pub struct Claim {
    replicas: Arc<Replicas>,
    pub volumes: Vec<String>,
    /// Cancelled when a role has changed, or a volume is about to be replaced or removed.
    pub interrupted: CancellationToken,
}

impl Replicas {
    /// Without a readable file no pod can start with these volumes, until the leader assigns the roles again.
    pub fn load(config: &KubeletConfig) -> Self {
        let file = config.data_dir.join(FILE);
        let read = || anyhow::Ok(serde_json::from_slice(&std::fs::read(&file)?)?);
        let stored: BTreeMap<String, Replica> = read().unwrap_or_else(|error| {
            if file.exists() {
                tracing::error!(%error, file = %file.display(), "failed to read the roles of volumes");
            }
            BTreeMap::new()
        });
        let saved = Mutex::new(serde_json::json!(stored).to_string());
        let entries = stored.into_iter().map(|(name, mut replica)| {
            replica.restart(now());
            (name, Entry::new(replica))
        });
        Replicas {
            node: config.node_name.clone(),
            started: Timestamp::now(),
            assigned: Notify::new(),
            volumes: config.data_dir.join("volumes"),
            entries: Mutex::new(entries.collect()),
            file,
            saved,
        }
    }

    pub fn entries(&self) -> MutexGuard<'_, BTreeMap<String, Entry>> {
        self.entries.lock()
    }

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
            let all = entries.iter().map(|(name, entry)| (name, &entry.replica));
            serde_json::json!(BTreeMap::from_iter(all)).to_string()
        };
        if *saved != text {
            file::write(&self.file, text.as_bytes(), file::PUBLIC)
                .with_context(|| format!("failed to write {}", self.file.display()))?;
            *saved = text;
        }
        Ok(())
    }

    /// Takes effect before it is persisted, so that a primary with a full disk can be disarmed.
    pub fn assign(&self, new: Assignment) {
        let (mut entries, name) = (self.entries(), new.volume.clone());
        let Some(entry) = entries.get_mut(&name) else {
            if !new.record.former.contains(&self.node) || self.volumes.join(&name).exists() {
                entries.insert(name, Entry::new(Replica::new(new, now())));
            }
            return self.assigned.notify_waiters();
        };
        let old = entry.replica.assignment.clone();
        if entry.replica.assign(new, &self.node, now()) {
            entry.unsettle();
        }
        // The next transfer tells the standby that the primary knows the new epoch.
        let current = &entry.replica.assignment;
        let is_released = current.release && current.record.former.contains(&self.node);
        if old.record != current.record || is_released && !old.release {
            entry.due = Duration::ZERO;
            self.assigned.notify_waiters();
        }
    }

    pub fn report(&self, volume: &str) -> Report {
        let report = |Entry { replica, is_lost, error, diverged, .. }: &mut Entry| Report {
            record: Some(replica.record().clone()),
            path: crate::local::data(&self.volumes.join(volume)).display().to_string(),
            silence: replica.silence(now()),
            sealed: replica.sealed,
            lost: *is_lost,
            copy: replica.copy.clone(),
            // If the clock was set back, the age is uncertain by at least that much.
            age: replica.copy.as_ref().map_or(Duration::ZERO, |copy| {
                Timestamp::now().duration_since(copy.time).unsigned_abs()
            }),
            error: error.clone(),
            diverged: diverged.clone(),
        };
        self.with(volume, report).unwrap_or_default()
    }

    /// Checks that a pod may mount a volume.
    pub fn check_mount(&self, volume: &str) -> Result<()> {
        let entries = self.entries();
        let entry = entries.get(volume).filter(|entry| entry.replica.record().primary == self.node);
        let entry = entry.context("this node has not been made its primary yet")?;
        if !entry.is_settled {
            bail!("{}", entry.error.as_deref().unwrap_or("it is being opened"));
        }
        ensure!(entry.replica.may_start(&self.node, now()), "its standby does not respond");
        Ok(())
    }

    pub fn try_claim(self: &Arc<Self>, volumes: &[String]) -> Option<Claim> {
        let (mut entries, interrupted) = (self.entries(), CancellationToken::new());
        if volumes.iter().any(|name| entries.get(name).is_some_and(Entry::is_claimed)) {
            return None;
        }
        for (_, entry) in entries.iter_mut().filter(|(name, _)| volumes.contains(name)) {
            entry.claim = Some(interrupted.clone());
        }
        Some(Claim { replicas: self.clone(), volumes: volumes.to_vec(), interrupted })
    }

    /// Waits for the volumes until `check` fails.
    pub fn claim(
        self: &Arc<Self>,
        volumes: &[String],
        mut check: impl FnMut() -> Result<()>,
    ) -> Result<Claim> {
        loop {
            match self.try_claim(volumes) {
                Some(claim) => return Ok(claim),
                None => check()?,
            }
            std::thread::sleep(CLAIM_RETRY_DELAY);
        }
    }

    /// Interrupts all work on a volume, while `change` replaces or removes its directory. A primary keeps its role if
    /// the volume still exists. Any other role would set the new data aside.
    pub fn while_replacing<T>(
        self: &Arc<Self>,
        volume: &str,
        change: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let _claim = self.claim(&[volume.to_owned()], || {
            self.with(volume, Entry::unsettle);
            Ok(())
        })?;
        let result = change()?;
        let exists = self.volumes.join(volume).exists();
        self.entries().retain(|name, entry| {
            if name == volume {
                entry.unsettle();
                entry.replica.copy = None;
            }
            name != volume || exists && entry.replica.record().primary == self.node
        });
        self.save().map(|()| result)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        for volume in &self.volumes {
            self.replicas.with(volume, |entry| entry.claim = None);
        }
    }
}
