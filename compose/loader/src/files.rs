//! The loader's access to files.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

const MAX_FILE_MIB: u64 = 16;

/// A source of files. All paths are absolute, except `-` for standard input.
pub trait Files {
    /// Reads a whole file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// Whether the path exists and is not a directory.
    fn is_file(&self, path: &Path) -> bool;
}

/// The file system and standard input. Files of more than 16 MiB are rejected.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disk;

impl Files for Disk {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        if path == Path::new("-") { read_all(io::stdin()) } else { read_all(File::open(path)?) }
    }

    fn is_file(&self, path: &Path) -> bool {
        match path.metadata() {
            Ok(metadata) => !metadata.is_dir(),
            // A link whose target is inaccessible must fail when it is read, instead of being skipped.
            Err(error) => error.kind() != io::ErrorKind::NotFound && path.is_symlink(),
        }
    }
}

fn read_all(reader: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let limit = MAX_FILE_MIB << 20;
    if reader.take(limit + 1).read_to_end(&mut bytes)? as u64 > limit {
        return Err(io::Error::other(format!("the file is larger than {MAX_FILE_MIB} MiB")));
    }
    Ok(bytes)
}

/// Files in memory by absolute path, for tests.
#[derive(Clone, Debug, Default)]
pub struct Memory(BTreeMap<PathBuf, Vec<u8>>);

impl Memory {
    /// Creates the files from pairs of a path and its content.
    pub fn new(files: impl IntoIterator<Item = (impl Into<PathBuf>, impl Into<Vec<u8>>)>) -> Self {
        Memory(files.into_iter().map(|(path, content)| (path.into(), content.into())).collect())
    }
}

impl Files for Memory {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.0.get(path).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn is_file(&self, path: &Path) -> bool {
        self.0.contains_key(path)
    }
}
