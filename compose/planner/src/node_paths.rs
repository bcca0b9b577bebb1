//! The paths of a node that pods mount. Each node has its own directory at such a path, so the pods that write there
//! and those that see their files must stay on one node.

use std::collections::BTreeSet;
use std::path::Path;

/// Files often mount these without `:ro`, but no service keeps data there.
const SYSTEM_PATHS: [&str; 6] =
    ["/etc/localtime", "/etc/timezone", "/lib/modules", "/proc", "/sys", "/usr/share/zoneinfo"];

/// Whether mounts of two paths have files in common. A mount of the root directory serves to inspect a node, and
/// overlaps only with itself.
pub fn paths_overlap(first: &str, second: &str) -> bool {
    let first = Path::new(first);
    let second = Path::new(second);
    let contains =
        |outer: &Path, inner: &Path| outer.parent().is_some() && inner.starts_with(outer);
    first == second || contains(first, second) || contains(second, first)
}

/// Paths of a node that may hold data.
#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct NodePaths {
    pub written: BTreeSet<String>,
    /// The sources of read-only mounts.
    pub read: BTreeSet<String>,
}

impl NodePaths {
    /// Adds the source of a mount, unless it belongs to the operating system.
    pub fn insert(&mut self, path: &str, read_only: bool) {
        if SYSTEM_PATHS.iter().any(|system| Path::new(path).starts_with(system)) {
            return;
        }
        let paths = if read_only { &mut self.read } else { &mut self.written };
        paths.insert(path.to_owned());
    }

    pub fn is_empty(&self) -> bool {
        self.written.is_empty() && self.read.is_empty()
    }

    /// Whether one of the mounts shows what is written at `path`.
    pub fn sees(&self, path: &str) -> bool {
        self.written.iter().chain(&self.read).any(|own| paths_overlap(own, path))
    }

    /// Whether either sees what the other writes.
    pub(crate) fn shares_with(&self, other: &NodePaths) -> bool {
        other.written.iter().any(|path| self.sees(path))
            || self.written.iter().any(|path| other.sees(path))
    }

    pub(crate) fn extend(&mut self, other: &NodePaths) {
        self.written.extend(other.written.iter().cloned());
        self.read.extend(other.read.iter().cloned());
    }
}

/// Services that paths or volumes connect, with all their paths. They need one node.
#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct PathGroup {
    /// Includes those that are not planned, and those of inactive profiles.
    pub services: BTreeSet<String>,
    pub paths: NodePaths,
}
