//! Reads an image's `/etc/passwd` and `/etc/group`.

use crate::host::rooted::{Handle, if_exists};
use rkube_api::accounts::Accounts;
use std::fs;
use std::io;
use std::path::Path;

/// The maximum size of each file.
const MAX_FILE_BYTES: u64 = 8 << 20;

/// Reads the files below an image's root. A missing file counts as empty.
pub fn read(root: &Path) -> io::Result<Accounts> {
    let root = Handle::open(root)?;
    let read = |path: &str| {
        let Some(file) = if_exists(root.resolve(Path::new(path)))? else {
            return Ok(String::new());
        };
        let metadata = file.metadata()?;
        if !metadata.is_file() || metadata.len() > MAX_FILE_BYTES {
            let limit = MAX_FILE_BYTES >> 20;
            let message = format!("{path} is not a regular file of at most {limit} MiB");
            return Err(io::Error::other(message));
        }
        Ok(String::from_utf8_lossy(&fs::read(file.path())?).into_owned())
    };
    Ok(Accounts { passwd: read("/etc/passwd")?, group: read("/etc/group")? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regular_files_inside_the_image_are_read() {
        let root = tempfile::tempdir().unwrap();
        let passwd = root.path().join("etc/passwd");
        let group = root.path().join("etc/group");
        fs::create_dir(root.path().join("etc")).unwrap();
        fs::write(root.path().join("users"), "inside:x:7:7").unwrap();
        std::os::unix::fs::symlink("/users", passwd).unwrap();
        assert_eq!(read(root.path()).unwrap().passwd, "inside:x:7:7");
        nix::unistd::mkfifo(&group, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let error = read(root.path()).unwrap_err().to_string();
        assert!(error.starts_with("/etc/group is not a regular file"), "{error}");
    }
}
