//! Keeps the logs of deleted pods, within limits of age, size and number.
//!
//! A pod's log directory is renamed into a directory that log collectors do not see. Its modification time is the time
//! of the deletion, so the file system holds all the state.

use crate::config::KubeletConfig;
use crate::host::files::{names, remove_dir_if_exists};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

const MAX_PODS: u64 = 1000;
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

    /// The space that all kept logs occupy.
    pub fn bytes(&self) -> u64 {
        names(&self.root).filter_map(|name| measure(&self.root.join(name))).map(|logs| logs.1).sum()
    }

    /// Removes all kept logs, and returns whether there were any.
    pub fn clear(&self) -> bool {
        names(&self.root).filter(|name| self.remove(name)).count() > 0
    }

    /// Enforces the limits until dropped.
    pub async fn run(self) {
        let mut measured = Measured::new();
        let mut ticks = tokio::time::interval(PRUNE_INTERVAL);
        loop {
            ticks.tick().await;
            let logs = self.clone();
            let prune = move || logs.prune(measured, SystemTime::now());
            measured = tokio::task::spawn_blocking(prune).await.unwrap_or_default();
        }
    }

    /// Removes what exceeds the limits, and returns the rest.
    fn prune(&self, mut known: Measured, now: SystemTime) -> Measured {
        // The pods of each namespace, newest first.
        let mut namespaces = HashMap::<String, Vec<(String, (SystemTime, u64))>>::new();
        for name in names(&self.root) {
            let found = known.remove(&name).or_else(|| measure(&self.root.join(&name)));
            let Some((deleted, bytes)) = found else { continue };
            let is_recent = now.duration_since(deleted).unwrap_or_default() < self.max_age;
            if is_recent && bytes <= self.max_bytes {
                let namespace = name.split('_').next().unwrap_or_default().to_owned();
                namespaces.entry(namespace).or_default().push((name, (deleted, bytes)));
            } else {
                self.remove(&name);
            }
        }
        let mut namespaces = Vec::from_iter(namespaces.into_values());
        for pods in &mut namespaces {
            pods.sort_unstable_by_key(|(_, (deleted, _))| Reverse(*deleted));
        }
        // The largest namespace loses its oldest pod, so that no tenant can displace the logs of another.
        for (limit, counts_bytes) in [(self.max_bytes, true), (MAX_PODS, false)] {
            let usage = |pods: &[(String, (_, u64))]| {
                if counts_bytes {
                    pods.iter().map(|(_, (_, bytes))| bytes).sum()
                } else {
                    pods.len() as u64
                }
            };
            while namespaces.iter().map(|pods| usage(pods)).sum::<u64>() > limit
                && let Some(largest) = namespaces.iter_mut().max_by_key(|pods| usage(pods))
                && let Some((name, _)) = largest.pop()
            {
                self.remove(&name);
            }
        }
        namespaces.into_iter().flatten().collect()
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
        let (namespace, pod) = pod.split_once('/').unwrap_or(("n", pod));
        let logs = DeletedLogs::new(config);
        let dir = config.log_dir(namespace, pod, "u");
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
        let kept = delete(&config, "p", KIB);
        let logs = DeletedLogs::new(&config);
        let measured = logs.prune(Measured::new(), SystemTime::now());
        assert!(kept.join("c/0.log").exists());
        logs.prune(measured, SystemTime::now() + Duration::from_secs(3601));
        assert!(!kept.exists());
    }

    #[test]
    fn oldest_and_oversized_logs_are_dropped_first() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path(), 3600);
        let now = SystemTime::now();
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

    #[test]
    fn namespace_displaces_only_its_own_logs() {
        for (pods, bytes) in [(5, 200 * KIB), (MAX_PODS + 5, 0)] {
            let dir = tempfile::tempdir().unwrap();
            let mut config = config(dir.path(), 3600);
            config.deleted_pod_log_max_size <<= if bytes == 0 { 20 } else { 0 };
            let quiet = delete(&config, "quiet/p", 100 * KIB);
            (0..pods).for_each(|n| drop(delete(&config, &format!("flood/p{n}"), bytes)));
            let kept = DeletedLogs::new(&config).prune(Measured::new(), SystemTime::now());
            assert!(quiet.exists() && kept.len() < pods as usize, "{} of {pods}", kept.len());
        }
    }
}
