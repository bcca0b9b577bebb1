//! Finds pods by the empty directories that record their use of a volume.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

/// The UIDs of the pods whose directories contain `marker`.
pub fn holders(pods_dir: &Path, marker: &Path) -> io::Result<BTreeSet<String>> {
    let mut uids = BTreeSet::new();
    for entry in fs::read_dir(pods_dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() && entry.path().join(marker).try_exists()? {
            uids.insert(entry.file_name().to_string_lossy().into_owned());
        }
    }
    Ok(uids)
}
