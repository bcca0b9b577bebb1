//! Reads and removes directories and small state files.

use anyhow::{Result, anyhow};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

/// Removes a file, unless it does not exist.
pub fn remove_if_exists(file: &Path) -> io::Result<()> {
    fs::remove_file(file).or_else(|error| if is_missing(&error) { Ok(()) } else { Err(error) })
}

/// Removes a directory and its contents. A missing directory is not an error.
pub fn remove_dir_if_exists(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// The entry names of a directory; empty if it does not exist.
pub fn names(dir: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok())
}

/// Like [`names`], for a caller that must not take an unreadable directory for an empty one.
pub fn try_names(dir: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if is_missing(&error) => return Ok(Vec::new()),
        entries => entries?,
    };
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// The device and the inode of a directory; `None` if they cannot be read.
pub fn directory_id(dir: &Path) -> Option<(u64, u64)> {
    dir.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()))
}

/// Reads JSON whose `version` field must equal `known`; `None` if the file does not exist.
///
/// # Errors
/// The path and the cause.
pub fn read_versioned<T: DeserializeOwned>(file: &Path, known: u32) -> Result<Option<T>> {
    let parse = |text: Vec<u8>| {
        let content: Value = serde_json::from_slice(&text)?;
        let version = &content["version"];
        if *version != known {
            let why = format!(
                "unsupported format version {version}; this agent supports version {known}"
            );
            return Err(io::Error::other(why));
        }
        Ok(serde_json::from_value(content)?)
    };
    match fs::read(file).and_then(parse) {
        Ok(content) => Ok(Some(content)),
        Err(error) if is_missing(&error) => Ok(None),
        Err(error) => Err(anyhow!("{}: {error}", file.display())),
    }
}
