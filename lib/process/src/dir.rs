//! Private directories that hold secrets.

use std::fs::{DirBuilder, Permissions};
use std::io::{Error, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

const OWNER_ONLY: u32 = 0o700;

/// Creates a directory that only its owner may enter, or restricts an existing one. Its contents keep their modes:
/// containers reach their volumes through mounts, not through this directory.
pub fn make_private(dir: &Path) -> Result<(), Error> {
    let make = || {
        if let Some(parent) = dir.parent() {
            std::fs::create_dir_all(parent)?;
        }
        match DirBuilder::new().mode(OWNER_ONLY).create(dir) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                std::fs::set_permissions(dir, Permissions::from_mode(OWNER_ONLY))
            }
            made => made,
        }
    };
    let with_path = |error: Error| {
        Error::new(
            error.kind(),
            format!("failed to create private directory {}: {error}", dir.display()),
        )
    };
    make().map_err(with_path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_directory_is_made_private() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("data/agent");
        let mode = || std::fs::metadata(&path).unwrap().permissions().mode() & 0o7777;
        make_private(&path).unwrap();
        assert_eq!(mode(), 0o700);
        std::fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
        std::fs::write(path.join("kept"), "").unwrap();
        make_private(&path).unwrap();
        assert_eq!(mode(), 0o700);
        assert!(path.join("kept").exists());
    }
}
