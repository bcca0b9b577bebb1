//! Reads and removes directories and small state files.

use anyhow::{Result, anyhow};
use nix::errno::Errno;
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

/// The content of a file, or an error that names it.
pub fn read_text(path: &str) -> io::Result<String> {
    let named =
        |error: io::Error| io::Error::new(error.kind(), format!("failed to read {path}: {error}"));
    Ok(String::from_utf8_lossy(&fs::read(path).map_err(named)?).into_owned())
}

/// Like [`read_text`], for a file whose absence means the same as no content.
pub fn read_optional_text(path: &str) -> io::Result<String> {
    match read_text(path) {
        Err(error) if is_missing(&error) => Ok(String::new()),
        text => text,
    }
}

/// Whether a call failed because this process or the kernel has run out of something, regardless of the call's subject.
pub fn is_exhaustion(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw);
    matches!(errno, Some(Errno::EMFILE | Errno::ENFILE | Errno::ENOMEM | Errno::ENOBUFS))
}

/// The entry names of a directory; empty if it cannot be read. So an absent name must not decide anything.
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
