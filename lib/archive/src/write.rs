//! Writes files to an archive, with their modes, owners, times and links.

use crate::BUFFER_BYTES;
use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use tar::{EntryType, Header};

pub struct Writer<W: Write> {
    archive: tar::Builder<W>,
    /// The first name of each file with several, by its device and inode.
    first_names: HashMap<(u64, u64), PathBuf>,
    devices: Vec<PathBuf>,
}

impl<W: Write> Writer<W> {
    pub fn new(to: W) -> Self {
        Writer { archive: tar::Builder::new(to), first_names: HashMap::new(), devices: Vec::new() }
    }

    pub fn append_link(&mut self, name: &Path, link: &Metadata, target: &Path) -> io::Result<()> {
        self.archive.append_link(&mut header_of(link), name, target)
    }

    /// Appends the entry at `path`, which is not a symbolic link. As in Docker, a socket is left out.
    pub fn append(&mut self, name: &Path, metadata: &Metadata, path: &Path) -> io::Result<()> {
        let mut header = header_of(metadata);
        match header.entry_type() {
            EntryType::Regular => self.append_file(header, name, metadata, path),
            EntryType::Directory => {
                self.archive.append_data(&mut header, name.join(""), io::empty())
            }
            EntryType::Fifo => self.archive.append_data(&mut header, name, io::empty()),
            EntryType::Char | EntryType::Block => {
                self.devices.push(name.to_owned());
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn append_file(
        &mut self,
        mut header: Header,
        name: &Path,
        metadata: &Metadata,
        path: &Path,
    ) -> io::Result<()> {
        if let Some(identity) = shared_identity(metadata) {
            if let Some(first) = self.first_names.get(&identity) {
                header.set_entry_type(EntryType::Link);
                header.set_size(0);
                return self.archive.append_link(&mut header, name, first);
            }
            self.first_names.insert(identity, name.to_owned());
        }
        let capacity = metadata.len().min(BUFFER_BYTES as u64) as usize;
        let content = BufReader::with_capacity(capacity, File::open(path)?);
        self.archive.append_data(&mut header, name, Exact(content.take(metadata.len())))
    }

    /// Completes the archive. Returns the names of the devices, which it lacks.
    pub fn finish(self) -> io::Result<Vec<PathBuf>> {
        self.archive.into_inner()?.flush()?;
        Ok(self.devices)
    }
}

fn header_of(metadata: &Metadata) -> Header {
    let mut header = Header::new_gnu();
    header.set_metadata(metadata);
    header
}

#[cfg(unix)]
fn shared_identity(metadata: &Metadata) -> Option<(u64, u64)> {
    use std::os::unix::fs::MetadataExt;
    (metadata.nlink() > 1).then(|| (metadata.dev(), metadata.ino()))
}

#[cfg(not(unix))]
fn shared_identity(_: &Metadata) -> Option<(u64, u64)> {
    None
}

/// A reader that fails if it ends before its limit.
struct Exact<R>(io::Take<R>);

impl<R: Read> Read for Exact<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 if self.0.limit() > 0 => Err(io::Error::other("it became shorter while it was read")),
            count => Ok(count),
        }
    }
}
