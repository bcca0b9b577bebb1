//! The memory that a node reserves for rkube, containerd and the system, and which pods therefore cannot request.
//!
//! A node that first ran an earlier release reserves none by default: its pods may request all of its memory, and their
//! replacements must still fit.

use crate::config::KubeletConfig;
use std::io;
use std::path::PathBuf;

/// What rkube and containerd use on a small node, and the default eviction threshold.
const DEFAULT_BYTES: i64 = 256 << 20;

/// An empty file that exists if the default applies to the node.
fn marker(config: &KubeletConfig) -> PathBuf {
    config.data_dir.join("reserves-memory")
}

/// Records that the default applies, if the agent has never run. Call it before the directory of pods is created.
pub fn mark_if_new(config: &KubeletConfig) -> io::Result<()> {
    if config.pods_dir().try_exists()? {
        return Ok(());
    }
    std::fs::create_dir_all(&config.data_dir)?;
    rkube_process::file::write(&marker(config), b"", rkube_process::file::PRIVATE)
}

/// The reserved bytes of a node with this capacity.
pub fn reserved_memory(config: &KubeletConfig, capacity: i64) -> i64 {
    // `--node-memory` already states what the pods may use.
    let has_default = config.node_memory.is_none() && marker(config).exists();
    match config.reserved_memory_mib {
        Some(mib) => (i64::from(mib) << 20).min(capacity),
        None if has_default => DEFAULT_BYTES.min(capacity / 2),
        None => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts an agent twice, and returns what it then reserves.
    fn reserved_mib(config: &KubeletConfig, capacity_mib: i64) -> i64 {
        for _ in 0..2 {
            mark_if_new(config).unwrap();
            std::fs::create_dir_all(config.pods_dir()).unwrap();
        }
        reserved_memory(config, capacity_mib << 20) >> 20
    }

    #[test]
    fn new_node_reserves_at_most_half_unless_its_capacity_is_set() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = KubeletConfig { data_dir: dir.path().join("agent"), ..Default::default() };
        assert_eq!([reserved_mib(&config, 4096), reserved_mib(&config, 460)], [256, 230]);
        config.node_memory = Some("4Gi".into());
        assert_eq!(reserved_mib(&config, 4096), 0);
    }

    #[test]
    fn node_of_an_earlier_release_reserves_only_what_is_set() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = KubeletConfig { data_dir: dir.path().into(), ..Default::default() };
        std::fs::create_dir(config.pods_dir()).unwrap();
        assert_eq!(reserved_mib(&config, 4096), 0);
        config.reserved_memory_mib = Some(300);
        assert_eq!([reserved_mib(&config, 4096), reserved_mib(&config, 200)], [300, 200]);
    }
}
