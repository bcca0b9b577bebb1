//! Atomic and durable replacement of files: after a crash, a path has its old content or its new one.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{Result, Write};
use std::path::{Path, PathBuf};

/// The mode of a file that only its owner may read.
pub const PRIVATE: u32 = 0o600;
/// The mode of a world-readable file.
pub const PUBLIC: u32 = 0o644;

/// Replaces a file that no other process or task writes. The temporary file has a fixed name, so that crashes leave at
/// most one behind.
pub fn write(path: &Path, content: &[u8], mode: u32) -> Result<()> {
    let replacement = Replacement::at(path, path.with_added_extension("new"), mode)?;
    replacement.file().write_all(content)?;
    replacement.commit()
}

/// Like [`write`], but keeps a file that has this content, so that a restart needs no free disk space. A [`PRIVATE`]
/// file is also replaced if others have access to it.
#[cfg(unix)]
pub fn update(path: &Path, content: &[u8], mode: u32) -> Result<()> {
    use std::os::unix::fs::PermissionsExt;
    let has_mode = |meta: fs::Metadata| mode != PRIVATE || meta.permissions().mode() & 0o077 == 0;
    if fs::metadata(path).is_ok_and(has_mode) && fs::read(path).is_ok_and(|old| old == content) {
        return Ok(());
    }
    write(path, content, mode)
}

/// Creates a file for writing, and fails if it exists. On Windows it inherits the access rights of its directory
/// instead of `mode`.
#[cfg_attr(windows, expect(unused_variables))]
pub fn create_new(path: &Path, mode: u32) -> Result<File> {
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
    options.write(true).create_new(true).open(path)
}

/// Makes the entries of a directory durable.
pub fn sync_directory(directory: &Path) -> Result<()> {
    // Windows cannot open a directory as a file.
    if cfg!(windows) { Ok(()) } else { File::open(directory)?.sync_all() }
}

/// Makes the directory entry of a file or directory durable.
pub fn sync_parent(path: &Path) -> Result<()> {
    // The parent of a bare name is empty.
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    sync_directory(parent.unwrap_or(Path::new(".")))
}

/// A temporary file that replaces its target when it is committed, and is removed otherwise.
pub struct Replacement {
    file: File,
    /// None after the rename.
    temporary: Option<PathBuf>,
    target: PathBuf,
}

impl Replacement {
    /// Starts to replace a file that other processes may replace at the same time.
    pub fn new(target: &Path, mode: u32) -> Result<Self> {
        let mut name = OsString::from(".");
        name.push(target.file_name().unwrap_or_default());
        name.push(format!(".{}.part", std::process::id()));
        Self::at(target, target.with_file_name(name), mode)
    }

    fn at(target: &Path, temporary: PathBuf, mode: u32) -> Result<Self> {
        // A file from an earlier attempt would keep its mode.
        let _ = fs::remove_file(&temporary);
        let file = create_new(&temporary, mode)?;
        Ok(Replacement { file, temporary: Some(temporary), target: target.into() })
    }

    /// The temporary file, to write to.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// The path of the temporary file.
    pub fn path(&self) -> &Path {
        self.temporary.as_deref().unwrap_or(&self.target)
    }

    /// Syncs the file, renames it and syncs the directory.
    pub fn commit(mut self) -> Result<()> {
        self.file.sync_all()?;
        fs::rename(self.path(), &self.target)?;
        self.temporary = None;
        sync_parent(&self.target)
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        if let Some(temporary) = &self.temporary {
            let _ = fs::remove_file(temporary);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn names(directory: &Path) -> Vec<OsString> {
        fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name()).collect()
    }

    #[test]
    fn write_replaces_the_file_and_a_stale_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node.key");
        fs::write(&path, "old").unwrap();
        fs::write(directory.path().join("node.key.new"), "interrupted").unwrap();
        write(&path, b"new", PRIVATE).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, PRIVATE);
        assert_eq!(names(directory.path()), ["node.key"]);
    }

    #[test]
    fn an_abandoned_or_failed_replacement_changes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(&path, "old").unwrap();
        Replacement::new(&path, PUBLIC).unwrap().file().write_all(b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        write(&path, b"new", PUBLIC).unwrap_err();
        assert_eq!(names(directory.path()), ["file"]);
    }
}
