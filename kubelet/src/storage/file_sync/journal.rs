//! Stores the manifest of a volume as a journal, so that the cost of a batch does not depend on the volume's size.
//!
//! The first line is [`HEADER`]. Each further line is a JSON pair of a path and its record, or `null` for none.

use crate::host::rooted::if_exists;
use rkube_api::extensions::file_sync::{Manifest, UploadedEntry};
use rkube_process::file;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;

const FILE: &str = "journal";
const HEADER: &[u8] = b"rkube-uploads 1";

/// A journal that is open for appending.
pub struct Journal(File);

impl Journal {
    pub fn open(dir: &Path) -> io::Result<Self> {
        let path = dir.join(FILE);
        if !path.try_exists()? {
            file::write(&path, HEADER, file::PRIVATE)?;
        }
        OpenOptions::new().append(true).open(path).map(Self)
    }

    pub fn append(&mut self, path: &str, record: Option<&UploadedEntry>) -> io::Result<()> {
        self.0.write_all(&line(path, record)?)
    }

    pub fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

/// The line break comes first, so that a line that a crash cut off does not damage the next one.
fn line(path: &str, record: Option<&UploadedEntry>) -> io::Result<Vec<u8>> {
    let mut line = vec![b'\n'];
    serde_json::to_writer(&mut line, &(path, record))?;
    Ok(line)
}

/// Reads the manifest, and compacts the journal if most of it is obsolete.
pub fn read(dir: &Path) -> io::Result<Manifest> {
    let path = dir.join(FILE);
    let mut manifest = Manifest::new();
    let Some(opened) = if_exists(File::open(&path))? else { return Ok(manifest) };
    let mut lines = BufReader::new(opened).split(b'\n');
    if lines.next().transpose()?.as_deref() != Some(HEADER) {
        return Err(io::Error::other(format!("{} has an unsupported format", path.display())));
    }
    let mut count = 0;
    for text in lines {
        count += 1;
        // Without its record, a file is treated as a container's, and so is safe.
        match serde_json::from_slice::<(String, Option<UploadedEntry>)>(&text?) {
            Ok((path, Some(record))) => drop(manifest.insert(path, record)),
            Ok((path, None)) => drop(manifest.remove(&path)),
            Err(error) => tracing::debug!(%error, "skipping a damaged line of an upload journal"),
        }
    }
    if count > manifest.len() * 3 / 2 {
        let mut compacted = HEADER.to_vec();
        for (path, record) in &manifest {
            compacted.extend(line(path, Some(record))?);
        }
        file::write(&path, &compacted, file::PRIVATE)?;
    }
    Ok(manifest)
}
