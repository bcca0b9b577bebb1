//! Checks the data directory: its permissions, path, file system and free space.

use crate::finding::Finding;
use crate::setup::{Nodes, Setup};
use nix::sys::statfs::{self, FsType, statfs};
use nix::unistd::{AccessFlags, access};
use std::path::Path;

pub const SUBJECT: &str = "disk";
const OTHER_DIR: &str = "choose another directory with --data-dir";
/// containerd's limit, which is slightly below the kernel's.
const MAX_SOCKET_PATH_BYTES: usize = 104;
/// A node's default threshold of disk pressure, and the space that satisfies it on any disk.
const MIN_FREE_PERCENT: u64 = 5;
const AMPLE_BYTES: u64 = 4 << 30;
const MIN_FREE_BYTES: u64 = 1 << 30;

pub fn check(setup: &Setup) -> Vec<Finding> {
    let dir = std::path::absolute(&setup.data_dir).unwrap_or_else(|_| setup.data_dir.clone());
    let existing = dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("/"));
    let stats = access(existing, AccessFlags::W_OK).and_then(|()| statfs(existing));
    let stats = match stats {
        Ok(stats) => stats,
        Err(error) => {
            let detail = format!("cannot write to {}: {}", existing.display(), error.desc());
            return vec![Finding::error(SUBJECT, detail, OTHER_DIR)];
        }
    };
    let bytes = |blocks: u64| blocks.saturating_mul(stats.block_size().unsigned_abs());
    let space = judge_space(setup, bytes(stats.blocks_available()), bytes(stats.blocks()));
    let others = [judge_file_system(setup, stats.filesystem_type()), judge_path(setup.nodes, &dir)];
    [space].into_iter().chain(others.into_iter().flatten()).collect()
}

fn judge_space(setup: &Setup, free: u64, total: u64) -> Finding {
    let gib = free as f64 / f64::from(1 << 30);
    let percent = free * 100 / total.max(1);
    let detail = format!("{gib:.1} GiB ({percent}%) free for {}", setup.data_dir.display());
    let remedy = format!("delete files, or {OTHER_DIR}");
    if setup.runs_containers() && percent < MIN_FREE_PERCENT && free < AMPLE_BYTES {
        let detail =
            format!("{detail}; by default, a node takes no new pods below {MIN_FREE_PERCENT}%");
        return Finding::warning(SUBJECT, detail, remedy);
    }
    if free < MIN_FREE_BYTES {
        Finding::warning(SUBJECT, format!("only {detail}"), remedy)
    } else {
        Finding::ok(SUBJECT, detail)
    }
}

fn judge_file_system(setup: &Setup, kind: FsType) -> Option<Finding> {
    let (detail, remedy) = match kind {
        statfs::OVERLAYFS_SUPER_MAGIC if setup.runs_containers() => (
            "the data directory is on overlayfs, so each container gets a copy of its image",
            "mount a volume on the data directory",
        ),
        statfs::NFS_SUPER_MAGIC if setup.runs_containers() => (
            "the data directory is on NFS, which supports neither overlayfs nor user namespaces",
            "choose a directory on a local disk with --data-dir",
        ),
        statfs::TMPFS_MAGIC if matches!(setup.nodes, Nodes::None | Nodes::Host { .. }) => {
            ("the data directory is in memory, so a reboot deletes it", OTHER_DIR)
        }
        _ => return None,
    };
    Some(Finding::warning(SUBJECT, detail, remedy))
}

/// The kernel limits the length of the paths of Unix sockets.
fn judge_path(nodes: Nodes, dir: &Path) -> Option<Finding> {
    let longest = match nodes {
        Nodes::None | Nodes::Host { has_external_runtime: true } => return None,
        Nodes::Simulated => "/up.sock",
        Nodes::Host { .. } => "/agent/containerd/containerd.sock.ttrpc",
        Nodes::Namespaces { .. } => "/nodes/node-1/agent/containerd/containerd.sock.ttrpc",
    };
    let length = dir.as_os_str().len();
    let max = MAX_SOCKET_PATH_BYTES - longest.len();
    let detail =
        format!("the data directory's path has {length} bytes, and its sockets allow {max}");
    (length > max).then(|| Finding::error(SUBJECT, detail, "choose a shorter path with --data-dir"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::Severity;

    const UP: Nodes = Nodes::Namespaces { has_registry: false };

    #[test]
    fn eviction_threshold_matters_only_for_real_nodes() {
        let severity = |nodes, free_gib: u64| {
            let setup = Setup::new(nodes, Path::new("/d"), Vec::new());
            judge_space(&setup, free_gib << 30, 100 << 30).severity
        };
        assert_eq!([severity(UP, 4), severity(UP, 3)], [Severity::Ok, Severity::Warning]);
        let simulated = [3, 0].map(|free| severity(Nodes::Simulated, free));
        assert_eq!(simulated, [Severity::Ok, Severity::Warning]);
    }

    #[test]
    fn a_path_that_is_too_long_for_sockets_is_an_error() {
        assert_eq!(judge_path(UP, Path::new(&"/".repeat(52))), None);
        assert_eq!(judge_path(UP, Path::new(&"/".repeat(53))).unwrap().severity, Severity::Error);
    }
}
