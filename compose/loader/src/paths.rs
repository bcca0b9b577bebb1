//! Resolves the paths that a Compose file names, without access to the file system.

use crate::Environment;
use crate::error::Error;
use std::path::{Component, Path, PathBuf};

/// The directory and the variables against which a file is evaluated.
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    pub directory: &'a Path,
    pub environment: &'a Environment,
}

impl Scope<'_> {
    /// Expands `~` and makes a path absolute. Unix and Windows paths both count as absolute on every system.
    pub fn resolve(&self, path: &str) -> Result<String, Error> {
        let resolved = match path.strip_prefix('~') {
            Some(rest) => {
                let home =
                    ["HOME", "USERPROFILE"].iter().find_map(|name| self.environment.get(*name));
                let home = home.ok_or_else(|| Error::new("cannot expand ~: HOME is not set"))?;
                join(Path::new(home), rest.trim_start_matches(['/', '\\']))
            }
            None if path.starts_with('/') || is_windows_absolute(path) => return Ok(path.into()),
            None => join(self.directory, path),
        };
        Ok(resolved.to_string_lossy().into())
    }
}

/// Joins two paths and removes `.` and `..`.
pub fn join(directory: &Path, path: impl AsRef<Path>) -> PathBuf {
    let mut joined = PathBuf::new();
    for component in directory.join(path).components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => _ = joined.pop(),
            _ => joined.push(component),
        }
    }
    joined
}

/// The directory that contains a file.
pub fn parent(file: &Path) -> &Path {
    file.parent().unwrap_or(file)
}

/// Removes `.`, `..` and redundant slashes from a path inside a container.
pub fn clean_target(path: &str) -> String {
    let root = if path.starts_with('/') { "/" } else { "" };
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => _ = parts.pop(),
            ".." if !root.is_empty() => {}
            _ => parts.push(part),
        }
    }
    if parts.is_empty() && root.is_empty() {
        ".".into()
    } else {
        root.to_owned() + &parts.join("/")
    }
}

/// Whether a path starts with a drive letter and a colon.
pub fn has_drive(path: &str) -> bool {
    matches!(path.as_bytes(), [letter, b':', ..] if letter.is_ascii_alphabetic())
}

fn is_windows_absolute(path: &str) -> bool {
    path.starts_with(r"\\") || (has_drive(path) && path[2..].starts_with(['/', '\\']))
}

/// Whether a reference names a URL or a Git repository.
pub fn is_remote(reference: &str) -> bool {
    reference.contains("://") || ["github.com/", "git@"].iter().any(|p| reference.starts_with(p))
}

/// Rejects a Compose file that would have to be downloaded.
pub fn require_local(reference: &str) -> Result<&str, Error> {
    if is_remote(reference) {
        Err(Error::new("remote Compose files are not supported; use a local copy"))
    } else {
        Ok(reference)
    }
}
