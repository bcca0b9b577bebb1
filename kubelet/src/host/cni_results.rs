//! The runtime's cache of CNI results, one file per sandbox interface. The runtime reads them to tear the network down.

use crate::host::files::names;
use serde::de::IgnoredAny;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The cache directory, which all CNI networks on the host share.
pub const DIR: &str = "/var/lib/cni/results";

/// Removes the cached results of a sandbox.
pub fn remove(dir: &Path, sandbox: &str) -> io::Result<()> {
    of(dir, sandbox).try_for_each(fs::remove_file)
}

/// Removes a sandbox's cached results that are not valid JSON. They are not written atomically, and containerd never
/// stops a sandbox with such a file (containerd#8197), whereas plugins can tear down without one.
pub fn remove_corrupt(dir: &Path, sandbox: &str) -> io::Result<()> {
    for file in of(dir, sandbox) {
        if serde_json::from_slice::<IgnoredAny>(&fs::read(&file)?).is_err() {
            tracing::info!(file = %file.display(), "removing a corrupt cached CNI result");
            fs::remove_file(file)?;
        }
    }
    Ok(())
}

/// The result files of a sandbox, which are named `NETWORK-SANDBOX-INTERFACE`.
fn of(dir: &Path, sandbox: &str) -> impl Iterator<Item = PathBuf> {
    names(dir)
        .filter(move |name| name.split('-').any(|id| id == sandbox))
        .map(|name| dir.join(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_results_of_the_given_sandbox_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let files = [("n-a-eth0", ""), ("n-a-eth1", "{\"k"), ("lo-a-lo", "{}"), ("n-ab-eth0", "")];
        for (name, text) in files {
            fs::write(dir.path().join(name), text).unwrap();
        }
        let left = || files.map(|(name, _)| dir.path().join(name).exists());
        remove_corrupt(dir.path(), "a").unwrap();
        assert_eq!(left(), [false, false, true, true]);
        remove(dir.path(), "a").unwrap();
        assert_eq!(left(), [false, false, false, true]);
    }
}
