//! Re-encrypts the log and snapshots when an open finds two keys in the key file.
//!
//! Records keep their length and offset, and files are replaced one by one. The former key is removed only once the
//! store has opened without it, so after a crash the next open does the rest. Unreadable records are left unchanged,
//! for the open to report or discard.

use crate::disk::{self, Disk};
use crate::encryption::cipher::{Cipher, KeyFile, SEAL_BYTES};
use crate::error::StoreError;
use crate::wal::record::{VerifiedRecord, read_record, write_record};
use std::path::Path;

/// Re-encrypts the files in these directories with the new key, if there is a former key.
pub(crate) fn run(disk: &dyn Disk, dirs: [&Path; 2], key: &KeyFile) -> Result<(), StoreError> {
    let (Some(new), Some(former)) = (&key.cipher, &key.former) else { return Ok(()) };
    // Sync the key file, because an editor may have just written the new key.
    let synced = disk.open(&key.path).and_then(|file| file.sync());
    synced.map_err(|source| StoreError::io("sync", &key.path, source))?;
    let parent = key.path.parent().filter(|dir| !dir.as_os_str().is_empty());
    disk::sync_dir(disk, parent.unwrap_or(Path::new(".")))?;
    for dir in dirs {
        let names = disk.list(dir).map_err(|source| StoreError::io("list", dir, source))?;
        for name in names.iter().filter(|name| name.ends_with(".log") || name.ends_with(".snap")) {
            file(disk, &dir.join(name), former, new)?;
        }
        disk::sync_dir(disk, dir)?;
    }
    tracing::info!("log and snapshots are encrypted with the new key");
    Ok(())
}

fn file(disk: &dyn Disk, path: &Path, former: &Cipher, new: &Cipher) -> Result<(), StoreError> {
    let read = disk.open(path).and_then(|file| file.read(0));
    let mut bytes = read.map_err(|source| StoreError::io("read", path, source))?;
    let mut at = 0;
    let mut is_changed = false;
    while let Ok((found, length)) = read_record(&bytes[at..]) {
        if let Some(reencrypted) = record(&found, former, new) {
            bytes[at..at + length].copy_from_slice(&reencrypted);
            is_changed = true;
        }
        at += length;
    }
    if is_changed { disk::replace(disk, path, &bytes) } else { Ok(()) }
}

/// Re-encrypts a record with the new key. Returns `None` if the record does not depend on the previous key.
fn record(record: &VerifiedRecord<'_>, former: &Cipher, new: &Cipher) -> Option<Vec<u8>> {
    let mut payload = record.open(Some(former)).ok()?.into_owned();
    if !record.sealed {
        // The header of a log file ends with a check value of its key.
        let check = payload.last_chunk_mut::<SEAL_BYTES>();
        check.filter(|check| former.is_same_key(&check[..]))?.copy_from_slice(&new.check());
    }
    let mut out = Vec::new();
    let place = (record.file, record.durable);
    write_record(&mut out, record.sealed.then_some(new), record.kind, place, |out| {
        out.extend(payload)
    });
    Some(out)
}
