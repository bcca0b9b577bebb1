//! hostPath volumes: checks the path's type, and creates the path for the `…OrCreate` types.

use anyhow::{Context as _, Result, anyhow, bail};
use std::fs::{self, FileType};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// Checks that the path has the requested type, creating it first for the `…OrCreate` types.
pub fn prepare(path: &Path, kind: &str) -> Result<()> {
    let failed = || format!("hostPath {}", path.display());
    match kind {
        "DirectoryOrCreate" if !path.exists() => {
            fs::create_dir_all(path).with_context(failed)?;
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).with_context(failed)?;
        }
        "FileOrCreate" if !path.exists() => {
            let mut options = fs::OpenOptions::new();
            options.create_new(true).write(true).mode(0o644).open(path).with_context(failed)?;
        }
        _ => {}
    }
    let is: fn(&FileType) -> bool = match kind {
        "" => return Ok(()),
        "Directory" | "DirectoryOrCreate" => FileType::is_dir,
        "File" | "FileOrCreate" => FileType::is_file,
        "Socket" => FileType::is_socket,
        "CharDevice" => FileType::is_char_device,
        "BlockDevice" => FileType::is_block_device,
        other => bail!("unknown hostPath type {other}"),
    };
    match fs::metadata(path) {
        Ok(found) if is(&found.file_type()) => Ok(()),
        Ok(_) => Err(anyhow!(
            "hostPath type check failed: {} is not a {}",
            path.display(),
            type_name(kind)
        )),
        Err(_) => Err(anyhow!(
            "hostPath type check failed: {} is not a {}",
            path.display(),
            type_name(kind)
        )),
    }
}

fn type_name(kind: &str) -> &str {
    match kind {
        "Directory" | "DirectoryOrCreate" => "directory",
        "File" | "FileOrCreate" => "file",
        "Socket" => "socket file",
        "CharDevice" => "character device",
        _ => "block device",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;

    #[test]
    fn host_path_type_is_enforced() {
        let dir = tempfile::tempdir().unwrap();
        let made = dir.path().join("a/b");
        let file = dir.path().join("f");
        assert!(prepare(&made, "Directory").is_err());
        assert!(prepare(&made, "DirectoryOrCreate").is_ok() && made.is_dir());
        assert!(prepare(&file, "FileOrCreate").is_ok() && file.is_file());
        assert!(prepare(&file, "Socket").error_text().ends_with("f is not a socket file"));
        assert!(prepare(Path::new("/dev/null"), "CharDevice").is_ok());
        assert!(prepare(&dir.path().join("none"), "").is_ok());
    }
}
