//! Tests whether the file systems of volumes still accept writes.

use super::Volumes;
use super::replace::is_volume;
use crate::host::files::try_names;
use nix::errno::Errno;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;

/// A full file system has not failed.
const FAULTS: [Errno; 3] = [Errno::EROFS, Errno::EIO, Errno::EUCLEAN];

impl Volumes {
    /// Describes the fault of each volume that a pod has mounted, and that rejects a write beside its data. The write is not
    /// synced: the pods' own writes make a file system fail, after which it rejects all others at once.
    pub fn test_writes(&self) -> io::Result<BTreeMap<String, String>> {
        let mut faults = BTreeMap::new();
        for name in try_names(&self.dir)? {
            if !is_volume(&name) || self.users(&name)?.is_empty() {
                continue;
            }
            // An open file would keep the volume from being unmounted.
            let _changing = self.changing.lock();
            let probe = self.dir.join(&name).join("mount/write-test");
            if let Err(error) = File::create(&probe).and_then(|_| fs::remove_file(&probe))
                && error.raw_os_error().is_some_and(|code| FAULTS.contains(&Errno::from_raw(code)))
            {
                faults.insert(name, format!("the volume's file system has failed: {error}"));
            }
        }
        Ok(faults)
    }
}
