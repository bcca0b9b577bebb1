//! Collects contents that span several requests in a file, and divides a batch's contents among its changes.

use rkube_api::extensions::file_sync::{Batch, Change, Part};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

/// The parts of an upload that made no progress for this long are removed.
const ABANDONED_TIMEOUT: Duration = Duration::from_secs(600);
const PREFIX: &str = "parts-";

/// The bytes of one change.
#[derive(Clone, Copy)]
pub enum Content<'a> {
    Memory(&'a [u8]),
    Spooled { file: &'a File, offset: u64, size: u64 },
}

impl<'a> Content<'a> {
    pub fn open(self) -> io::Result<Box<dyn Read + 'a>> {
        match self {
            Self::Memory(bytes) => Ok(Box::new(bytes)),
            Self::Spooled { mut file, offset, size } => {
                file.seek(SeekFrom::Start(offset))?;
                Ok(Box::new(file.take(size)))
            }
        }
    }
}

/// Passes each change of a request to `apply` with its content. `dir` holds the parts of earlier requests.
pub fn receive<T>(
    dir: &Path,
    batch: &Batch,
    bytes: &[u8],
    apply: impl FnOnce(&[(&Change, Content<'_>)]) -> io::Result<T>,
) -> io::Result<T> {
    remove_abandoned(dir);
    let spool = batch.part.map(|part| store(dir, part, bytes, !batch.changes.is_empty()));
    let spool = spool.transpose()?;
    let total = batch.part.map_or(0, |part| part.offset) + bytes.len() as u64;
    let expected = batch.changes.iter().map(Change::size).try_fold(0, u64::checked_add);
    if !batch.changes.is_empty() && expected != Some(total) {
        let message = "the size of the contents does not match the changes";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
    }
    let mut end = 0;
    let changes = batch.changes.iter().map(|change| {
        let offset = end;
        let size = change.size();
        end += size;
        match &spool {
            Some(file) => (change, Content::Spooled { file, offset, size }),
            None => (change, Content::Memory(&bytes[offset as usize..end as usize])),
        }
    });
    apply(&changes.collect::<Vec<_>>())
}

fn store(dir: &Path, part: Part, bytes: &[u8], is_last: bool) -> io::Result<File> {
    let path = dir.join(format!("{PREFIX}{:016x}", part.id));
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)?;
    let is_continuous = part.offset <= file.metadata()?.len();
    if is_last || !is_continuous {
        fs::remove_file(&path)?;
    }
    if !is_continuous {
        let message = "an earlier part of the file is missing; repeat the command";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
    }
    file.write_all_at(bytes, part.offset).map(|()| file)
}

/// A failure is harmless, because the next request tries again.
fn remove_abandoned(dir: &Path) {
    for name in crate::host::files::names(dir).filter(|name| name.starts_with(PREFIX)) {
        let path = dir.join(name);
        let modified = path.metadata().and_then(|metadata| metadata.modified());
        if modified.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > ABANDONED_TIMEOUT)) {
            let _ = fs::remove_file(path);
        }
    }
}
