//! The loader's access to files.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use walkdir::WalkDir;

const MAX_FILE_MIB: u64 = 16;
/// The limit on the entries of a directory that is listed, at any depth.
const MAX_LISTED: usize = 1000;

/// A source of files. All paths are absolute, except `-` for standard input.
pub trait Files {
    /// Reads a whole file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// Whether the path exists and is not a directory.
    fn is_file(&self, path: &Path) -> bool;

    /// The files below a directory, at any depth, as absolute paths.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;
}

/// What a path holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    File(String),
    /// The files at any depth, as relative paths with slashes.
    Directory(Vec<String>),
    Missing,
    /// The cause.
    Unreadable(String),
}

impl Entry {
    /// Reads a file in any Unicode encoding, or lists a directory.
    pub fn read(files: &dyn Files, path: &Path) -> Self {
        if files.is_file(path) {
            return match files.read(path).map(|bytes| rkube_api::text::decode(&bytes)) {
                Ok(Ok(text)) => Entry::File(text),
                Ok(Err(error)) => Entry::Unreadable(format!(
                    "line {}: {}",
                    error.line,
                    rkube_api::text::NotText::CAUSE
                )),
                Err(error) => Entry::Unreadable(error.to_string()),
            };
        }
        let relative = |file: &PathBuf| {
            let parts = file.strip_prefix(path).unwrap_or(file).iter();
            Vec::from_iter(parts.map(|part| part.to_string_lossy())).join("/")
        };
        match files.list(path) {
            Ok(below) => Entry::Directory(below.iter().map(relative).collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Entry::Missing,
            Err(error) => Entry::Unreadable(error.to_string()),
        }
    }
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

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        // Only this error may have the kind `NotFound`.
        directory.metadata()?;
        let mut files = Vec::new();
        for (index, entry) in WalkDir::new(directory).min_depth(1).into_iter().enumerate() {
            if index == MAX_LISTED {
                return Err(io::Error::other(format!("it has more than {MAX_LISTED} entries")));
            }
            let entry = entry.map_err(io::Error::other)?;
            if !entry.file_type().is_dir() {
                files.push(entry.into_path());
            }
        }
        Ok(files)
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

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let files =
            Vec::from_iter(self.0.keys().filter(|path| path.starts_with(directory)).cloned());
        if files.is_empty() { Err(io::ErrorKind::NotFound.into()) } else { Ok(files) }
    }
}
