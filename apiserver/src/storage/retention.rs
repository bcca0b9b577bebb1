//! The oldest revision that a list, a continue token or a watch may read.
//!
//! The store keeps old revisions for much longer than upstream, and replays its log at a start. Without a
//! limit, deleted Secrets would stay readable for days. So reads reach back only for the watch history (five
//! minutes by default), and in a namespace not before its creation, because an earlier namespace of the
//! same name may have had another tenant.
//!
//! Revisions carry no time. Each member records which revision was current when, by linearizable reads, and
//! persists these checkpoints so that watches resume across a restart. Revisions that no checkpoint covers
//! count as expired: after a partition, a suspend, a change of the clock or the loss of the file.

use crate::pki::key_files::{read_json, write_json};
use crate::storage::Storage;
use parking_lot::Mutex;
use rkube_api::ApiError;
use rkube_store::{Key, Scope, View};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

const FILE: &str = "revision-times.json";
const FILE_VERSION: u32 = 1;
/// A revision expires early by at most the period divided by this.
const CHECKPOINTS_PER_PERIOD: u32 = 30;
const MIN_CHECKPOINT_INTERVAL: Duration = Duration::from_millis(100);

/// `revision` was current at `time` or later, so all revisions after it were committed after `time`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Checkpoint {
    time: SystemTime,
    revision: u64,
}

#[derive(Serialize, Deserialize)]
struct File {
    version: u32,
    checkpoints: Vec<Checkpoint>,
}

fn load(path: &Path) -> Result<Vec<Checkpoint>, String> {
    match read_json(path.to_owned()).map_err(|error| error.to_string())? {
        None => Ok(Vec::new()),
        Some(File { version: FILE_VERSION, checkpoints }) => Ok(checkpoints),
        Some(File { version, .. }) => Err(format!("{}: unknown version {version}", path.display())),
    }
}

/// The checkpoints of one member.
pub struct Retention {
    period: Duration,
    path: PathBuf,
    checkpoints: Mutex<Vec<Checkpoint>>,
}

impl Retention {
    /// Loads the checkpoints from the store's directory. Revisions stay readable for `period`.
    pub fn open(dir: &Path, period: Duration) -> Self {
        let path = dir.join(FILE);
        let checkpoints = load(&path).unwrap_or_else(|error| {
            tracing::warn!(error, "failed to read revision times, earlier revisions are expired");
            Vec::new()
        });
        Retention { period, path, checkpoints: Mutex::new(checkpoints) }
    }

    /// Keeps every revision from `revision` on readable, for a plan. It has no file and needs no checkpoints.
    pub fn starting_at(revision: u64) -> Self {
        let checkpoints = Mutex::new(vec![Checkpoint { time: SystemTime::UNIX_EPOCH, revision }]);
        Retention { period: Duration::MAX, path: PathBuf::new(), checkpoints }
    }

    /// The oldest revision at which a scope may be read, given the current state.
    pub fn oldest(&self, current: &View, scope: &Scope) -> u64 {
        let unexpired = self.oldest_unexpired(SystemTime::now()).unwrap_or(u64::MAX);
        let namespace = scope.namespace.as_deref();
        let namespace = namespace.and_then(|name| current.get(&Key::new("namespaces", "", name)));
        let created = namespace.map_or(0, |namespace| namespace.created_revision);
        unexpired.max(created).min(current.revision())
    }

    fn oldest_unexpired(&self, now: SystemTime) -> Option<u64> {
        let checkpoints = self.checkpoints.lock();
        checkpoints.iter().filter(|c| self.is_recent(c, now)).map(|c| c.revision).min()
    }

    fn is_recent(&self, checkpoint: &Checkpoint, now: SystemTime) -> bool {
        now.duration_since(checkpoint.time).is_ok_and(|age| age <= self.period)
    }

    /// Adds a checkpoint. Returns the checkpoints to persist if the revision has changed.
    fn add(&self, new: Checkpoint) -> Option<Vec<Checkpoint>> {
        let mut checkpoints = self.checkpoints.lock();
        let replaced = checkpoints.pop_if(|last| last.revision == new.revision);
        checkpoints.retain(|checkpoint| self.is_recent(checkpoint, new.time));
        checkpoints.push(new);
        replaced.is_none().then(|| checkpoints.clone())
    }

    /// Does a linearizable read and records its revision.
    ///
    /// # Errors
    /// 503 without a leader.
    pub async fn checkpoint(&self, storage: &Storage) -> Result<(), ApiError> {
        let time = SystemTime::now();
        let revision = storage.fresh_view().await?.revision();
        let Some(checkpoints) = self.add(Checkpoint { time, revision }) else { return Ok(()) };
        let path = self.path.clone();
        let file = File { version: FILE_VERSION, checkpoints };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || write_json(&path, &file)).await
        {
            tracing::warn!(%error, "failed to persist revision times");
        }
        Ok(())
    }

    /// Records checkpoints until the future is dropped.
    pub async fn follow(&self, storage: &Storage) {
        let interval = (self.period / CHECKPOINTS_PER_PERIOD).max(MIN_CHECKPOINT_INTERVAL);
        loop {
            tokio::time::sleep(interval).await;
            if let Err(error) = self.checkpoint(storage).await {
                tracing::debug!(%error, "failed to record the current revision");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_revisions_after_a_recent_checkpoint_are_unexpired() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), "{torn").unwrap();
        let retention = Retention::open(dir.path(), Duration::from_secs(300));
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let add = |seconds, revision| retention.add(Checkpoint { time: at(seconds), revision });
        let oldest = |seconds| retention.oldest_unexpired(at(seconds));
        assert_eq!(oldest(1000), None);
        assert!(add(1000, 5).is_some());
        assert!(add(1100, 5).is_none(), "an idle member writes nothing");
        assert!(add(1200, 9).is_some());
        assert_eq!([oldest(1400), oldest(1401), oldest(1501)], [Some(5), Some(9), None]);
        assert_eq!(oldest(1000), None, "the clock was set back");
        // After a partition, the revisions that were missed may be of any age.
        assert_eq!(add(9000, 70).map(|all| all.len()), Some(1));
        assert_eq!(oldest(9000), Some(70));
    }
}
