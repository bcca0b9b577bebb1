//! Keeps the logs of deleted pods, within limits of age, size and number.
//!
//! A pod's log directory is renamed into a directory that log collectors do not see. Its modification time is the time
//! of the deletion, so the file system holds all the state.

use crate::config::KubeletConfig;
use crate::files::{names, remove_dir_if_exists};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

const MAX_PODS: usize = 1000;
const PRUNE_INTERVAL: Duration = Duration::from_secs(10);

/// The kept logs of one node.
#[derive(Clone, Debug)]
pub struct DeletedLogs {
    root: PathBuf,
    max_age: Duration,
    max_bytes: u64,
}

/// The deletion time and the disk usage of each directory, which do not change.
type Measured = HashMap<String, (SystemTime, u64)>;

impl DeletedLogs {
    pub fn new(config: &KubeletConfig) -> Self {
        Self {
            root: config.data_dir.join("deleted-logs-1"),
            max_age: Duration::from_secs(config.deleted_pod_log_max_age),
            max_bytes: config.deleted_pod_log_max_size,
        }
    }

    /// Where a pod's log directory is after the pod's deletion.
    pub fn kept(&self, logs: &Path) -> PathBuf {
        self.root.join(logs.file_name().unwrap_or_default())
    }

    /// Moves the log directory of a deleted pod aside, or removes it if it cannot be kept.
    pub fn keep(&self, logs: &Path) -> io::Result<()> {
        let is_enabled = !self.max_age.is_zero() && self.max_bytes > 0;
        let is_directory = fs::symlink_metadata(logs).is_ok_and(|meta| meta.is_dir());
        if is_enabled && is_directory && names(logs).next().is_some() {
            let moved = fs::create_dir_all(&self.root)
                .and_then(|()| fs::File::open(logs)?.set_modified(SystemTime::now()))
                .and_then(|()| fs::rename(logs, self.kept(logs)));
            if let Err(error) = moved {
                tracing::warn!(%error, path = %logs.display(), "failed to keep the logs of a deleted pod");
            }
        }
        remove_dir_if_exists(logs)
    }

    /// Removes all kept logs, and returns whether there were any.
    pub fn clear(&self) -> bool {
        names(&self.root).filter(|name| self.remove(name)).count() > 0
    }

    /// Enforces the limits until dropped.
    pub async fn run(self) {
        let (mut measured, mut ticks) = (Measured::new(), tokio::time::interval(PRUNE_INTERVAL));
        loop {
            ticks.tick().await;
            let logs = self.clone();
            let prune = move || logs.prune(measured, SystemTime::now());
            measured = tokio::task::spawn_blocking(prune).await.unwrap_or_default();
        }
    }

    /// Keeps the most recently deleted pods that fit the limits, and returns them.
    fn prune(&self, mut known: Measured, now: SystemTime) -> Measured {
        let entries = names(&self.root).filter_map(|name| {
            let found = known.remove(&name).or_else(|| measure(&self.root.join(&name)))?;
            Some((name, found))
        });
        let mut entries = Vec::from_iter(entries);
        entries.sort_unstable_by_key(|(_, (deleted, _))| Reverse(*deleted));
        let (mut kept, mut total) = (Measured::new(), 0);
        for (name, (deleted, bytes)) in entries {
            let is_recent = now.duration_since(deleted).unwrap_or_default() < self.max_age;
            if is_recent && total + bytes <= self.max_bytes && kept.len() < MAX_PODS {
                total += bytes;
                kept.insert(name, (deleted, bytes));
            } else {
                self.remove(&name);
            }
        }
        kept
    }

    fn remove(&self, name: &str) -> bool {
        let failed = |error: &io::Error| {
            tracing::warn!(%error, pod = name, "failed to remove the logs of a deleted pod");
        };
        remove_dir_if_exists(&self.root.join(name)).inspect_err(failed).is_ok()
    }
}

fn measure(dir: &Path) -> Option<(SystemTime, u64)> {
    Some((fs::symlink_metadata(dir).ok()?.modified().ok()?, disk_usage(dir)))
}

/// The allocated bytes of a file or a tree. Symbolic links are not followed.
fn disk_usage(path: &Path) -> u64 {
    let Ok(meta) = fs::symlink_metadata(path) else { return 0 };
    let children = meta.is_dir().then(|| names(path)).into_iter().flatten();
    meta.len().max(meta.blocks() * 512) + children.map(|c| disk_usage(&path.join(c))).sum::<u64>()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: usize = 1 << 10;

    fn config(dir: &Path, max_age: u64) -> KubeletConfig {
        KubeletConfig {
            data_dir: dir.to_owned(),
            deleted_pod_log_max_age: max_age,
            deleted_pod_log_max_size: 500 << 10,
            ..KubeletConfig::default()
        }
    }

    /// Deletes a pod whose log directory is old, and returns where its logs would be kept.
    fn delete(config: &KubeletConfig, pod: &str, bytes: usize) -> PathBuf {
        let (logs, dir) = (DeletedLogs::new(config), config.log_dir("n", pod, "u"));
        fs::create_dir_all(dir.join("c")).unwrap();
        fs::write(dir.join("c/0.log"), vec![b'x'; bytes]).unwrap();
        fs::File::open(&dir).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        logs.keep(&dir).unwrap();
        logs.keep(&dir).unwrap();
        assert!(!dir.exists());
        logs.kept(&dir)
    }

    #[test]
    fn logs_expire_counted_from_the_deletion() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path(), 3600);
        let (kept, logs) = (delete(&config, "p", KIB), DeletedLogs::new(&config));
        let measured = logs.prune(Measured::new(), SystemTime::now());
        assert!(kept.join("c/0.log").exists());
        logs.prune(measured, SystemTime::now() + Duration::from_secs(3601));
        assert!(!kept.exists());
    }

    #[test]
    fn oldest_and_oversized_logs_are_dropped_first() {
        let dir = tempfile::tempdir().unwrap();
        let (config, now) = (config(dir.path(), 3600), SystemTime::now());
        let pods = [("a", 200, 4), ("b", 200, 3), ("c", 200, 2), ("d", 600, 1)];
        let kept = pods.map(|(pod, size, age)| {
            let kept = delete(&config, pod, size * KIB);
            fs::File::open(&kept).unwrap().set_modified(now - Duration::from_secs(age)).unwrap();
            kept
        });
        let logs = DeletedLogs::new(&config);
        logs.prune(Measured::new(), now);
        assert_eq!(kept.each_ref().map(|dir| dir.exists()), [false, true, true, false]);
        assert_eq!([logs.clear(), logs.clear()], [true, false]);
    }

    #[test]
    fn a_limit_of_zero_keeps_nothing() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!delete(&config(dir.path(), 0), "p", KIB).exists());
    }
}
