//! Test fixtures. A file is written as `PATH`, `DIRECTORY/` or `LINK -> TARGET`.

use crate::digest;
use crate::tree::Context;
use rkube_dockerfile::protocol::{Entry, Kind};
use std::fs;
use std::path::Path;
use tempfile::TempDir;

pub fn digest_of(content: &str) -> String {
    digest::copy(content.as_bytes(), std::io::sink()).unwrap().0
}

/// The content of a regular file is its path.
pub fn entry(file: &str) -> Entry {
    let (path, kind) = match (file.split_once(" -> "), file.strip_suffix('/')) {
        (Some((path, target)), _) => (path, Kind::Symlink { target: target.into() }),
        (None, Some(path)) => (path, Kind::Directory),
        (None, None) => (file, Kind::File { size: file.len() as u64, digest: digest_of(file) }),
    };
    let mode = if kind == Kind::Directory { 0o755 } else { 0o644 };
    Entry { path: path.into(), mode, mtime: 1000, kind }
}

pub fn context(files: &[&str]) -> Context {
    Context::new(files.iter().map(|file| entry(file)).collect()).unwrap()
}

/// A directory with these files.
pub fn root(files: &[&str]) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    for Entry { path: name, kind, .. } in files.iter().map(|file| entry(file)) {
        let path = root.path().join(&name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        match kind {
            Kind::Directory => fs::create_dir_all(path),
            Kind::File { .. } => fs::write(path, name),
            Kind::Symlink { target } => std::os::unix::fs::symlink(target, path),
        }
        .unwrap();
    }
    root
}

/// The files below a directory, in order.
pub fn list(root: &Path) -> Vec<String> {
    let describe = |entry: walkdir::DirEntry| {
        let name = entry.path().strip_prefix(root).unwrap().display();
        match fs::read_link(entry.path()) {
            Ok(target) => format!("{name} -> {}", target.display()),
            Err(_) if entry.file_type().is_dir() => format!("{name}/"),
            Err(_) => name.to_string(),
        }
    };
    let entries = walkdir::WalkDir::new(root).min_depth(1).sort_by_file_name();
    entries.into_iter().map(Result::unwrap).map(describe).collect()
}
