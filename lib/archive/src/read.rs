//! Reads an untrusted archive in constant memory.

use crate::BUFFER_BYTES;
use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::path::{Component, Path, PathBuf};

/// The size limit for one entry's headers, including its long name. The tar crate buffers them in memory.
const MAX_HEADER_BYTES: u64 = 128 << 10;

pub type Entry<'a, 'b> = tar::Entry<'a, &'b mut dyn Read>;

/// Visits the entries, and then reads the input to its end, which reveals a broken connection.
pub fn for_each_entry(
    from: impl Read,
    mut visit: impl FnMut(&mut Entry<'_, '_>) -> io::Result<()>,
) -> io::Result<()> {
    let remaining = Cell::new(MAX_HEADER_BYTES);
    let mut limited = Limited { from, remaining: &remaining };
    let mut archive = tar::Archive::new(&mut limited as &mut dyn Read);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let kind = entry.header().entry_type();
        // For a sparse file, `size` includes the holes, which are not in the archive.
        let stored = if kind.is_gnu_sparse() { entry.header().entry_size()? } else { entry.size() };
        remaining.set(stored.saturating_add(MAX_HEADER_BYTES));
        if !kind.is_pax_global_extensions() {
            visit(&mut entry)?;
        }
    }
    io::copy(&mut limited.from, &mut io::sink()).map(drop)
}

/// A name of an archive as a relative path without `.`, unless it could lead out of the destination.
pub fn plain_path(name: &Path) -> io::Result<PathBuf> {
    let outside = || io::Error::other(format!("{name:?} is outside the destination"));
    let mut path = PathBuf::new();
    for part in name.components() {
        match part {
            // On Windows, a part such as `C:x` would replace the whole path.
            Component::Normal(part) if cfg!(windows) && part.as_encoded_bytes().contains(&b':') => {
                return Err(outside());
            }
            Component::Normal(part) => path.push(part),
            Component::CurDir | Component::RootDir => {}
            Component::ParentDir | Component::Prefix(_) => return Err(outside()),
        }
    }
    Ok(path)
}

/// Copies the whole content of an entry, or fails.
pub fn write_content(entry: &mut Entry<'_, '_>, to: &File) -> io::Result<()> {
    let capacity =
        usize::try_from(entry.size()).map_or(BUFFER_BYTES, |size| size.min(BUFFER_BYTES));
    let mut to = BufWriter::with_capacity(capacity, to);
    if io::copy(entry, &mut to)? < entry.size() {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the archive is truncated"));
    }
    to.flush()
}

/// A reader that fails once it has used up `remaining`.
struct Limited<'a, R> {
    from: R,
    remaining: &'a Cell<u64>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.from.read(buffer)?;
        let remaining = self.remaining.get().checked_sub(length as u64).ok_or_else(|| {
            io::Error::other(format!("a header of the archive exceeds {MAX_HEADER_BYTES} bytes"))
        })?;
        self.remaining.set(remaining);
        Ok(length)
    }
}
