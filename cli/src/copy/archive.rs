//! The tar archives of `cp`. An archive from a container is untrusted: only files and directories are
//! unpacked, and only below the destination.

use crate::platform;
use rkube_archive::{Entry, for_each_entry, plain_path, write_content};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use tar::{Builder, EntryType, Header};

/// Packs a file or directory under `name`. Modes are kept, owners and times are not. Symbolic links below `path` are
/// packed as links, and `warn` is called for each special file that is skipped.
pub fn pack(
    path: &Path,
    name: &str,
    out: impl Write,
    mut warn: impl FnMut(String),
) -> io::Result<()> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_dir() && !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file or a directory"));
    }
    let mut archive = Builder::new(out);
    let mut stack = vec![(path.to_owned(), name.to_owned(), metadata)];
    while let Some((path, name, metadata)) = stack.pop() {
        let mut header = Header::new_gnu();
        header.set_mode(platform::mode(&metadata));
        header.set_uid(0);
        header.set_gid(0);
        if metadata.is_dir() {
            header.set_entry_type(EntryType::Directory);
            header.set_size(0);
            archive.append_data(&mut header, format!("{name}/"), io::empty())?;
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                let name = format!("{name}/{}", entry.file_name().display());
                stack.push((entry.path(), name, entry.metadata()?));
            }
            continue;
        }
        if metadata.is_symlink() {
            header.set_entry_type(EntryType::Symlink);
            header.set_size(0);
            archive.append_link(&mut header, name, fs::read_link(&path)?)?;
            continue;
        }
        if !metadata.is_file() {
            warn(format!("skipping {path:?}: it is a FIFO, a socket or a device"));
            continue;
        }
        header.set_entry_type(EntryType::Regular);
        header.set_size(metadata.len());
        let mut file = File::open(&path)?.take(metadata.len());
        archive.append_data(&mut header, name, &mut file)?;
        if file.limit() > 0 {
            let message = format!("{} became shorter while it was read", path.display());
            return Err(io::Error::other(message));
        }
    }
    archive.into_inner()?.flush()
}

/// Unpacks the entry called `name`, and those below it, to `to`. Returns the number of entries that it
/// wrote, and calls `warn` for each that it skips.
pub fn unpack(
    from: impl Read,
    name: &str,
    to: &Path,
    mut warn: impl FnMut(String),
) -> io::Result<usize> {
    let mut count = 0;
    for_each_entry(from, |entry| {
        let entry_name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let rest = entry_name.trim_end_matches('/').strip_prefix(name);
        let path = rest.and_then(|rest| destination(to, rest.trim_start_matches('/')));
        let kind = entry.header().entry_type();
        match (kind, path) {
            (EntryType::Regular | EntryType::Continuous | EntryType::Directory, path) => {
                let Some(path) = path else {
                    warn(format!("skipping {entry_name:?}: the path is outside the destination"));
                    return Ok(());
                };
                write(entry, &path).map_err(|e| {
                    io::Error::new(e.kind(), format!("failed to write {}: {e}", path.display()))
                })?;
                count += 1;
            }
            _ => warn(format!("skipping {entry_name:?}: it is a link or a device")),
        }
        Ok(())
    })?;
    Ok(count)
}

/// The path of an entry below `root`. `None` if its name or an existing link would escape `root`.
fn destination(root: &Path, name: &str) -> Option<PathBuf> {
    let name = Path::new(name);
    if name.has_root() {
        return None;
    }
    let mut path = root.to_owned();
    for part in &plain_path(name).ok()? {
        path.push(part);
        if path.is_symlink() {
            return None;
        }
    }
    Some(path)
}

fn write(entry: &mut Entry<'_, '_>, path: &Path) -> io::Result<()> {
    if entry.header().entry_type().is_dir() {
        return fs::create_dir_all(path);
    }
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    let file = File::create(path)?;
    write_content(entry, &file)?;
    platform::set_mode(&file, entry.header().mode().unwrap_or(0o644) & 0o777)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    /// An archive of two-byte files, whose names are not validated.
    fn archive_of(names: &[&str]) -> Vec<u8> {
        let mut archive = Builder::new(Vec::new());
        for name in names {
            let mut header = Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_size(2);
            header.set_cksum();
            archive.append(&header, b"hi".as_slice()).unwrap();
        }
        archive.into_inner().unwrap()
    }

    #[test]
    fn round_trip_preserves_long_names_contents_and_modes() {
        let from = tempfile::tempdir().unwrap();
        let to = tempfile::tempdir().unwrap();
        let name = format!("sub/{}", "n".repeat(150));
        let content = vec![7; 1 << 20];
        fs::create_dir(from.path().join("sub")).unwrap();
        fs::write(from.path().join(&name), &content).unwrap();
        fs::set_permissions(from.path().join(&name), Permissions::from_mode(0o640)).unwrap();
        let mut archive = Vec::new();
        pack(from.path(), "top", &mut archive, drop).unwrap();
        let count = unpack(archive.as_slice(), "top", to.path(), |warning| panic!("{warning}"));
        assert_eq!(count.unwrap(), 3);
        let copy = to.path().join(&name);
        assert_eq!(fs::read(&copy).unwrap(), content);
        assert_eq!(fs::metadata(&copy).unwrap().permissions().mode() & 0o777, 0o640);
    }

    #[test]
    fn destination_rejects_paths_outside_the_root() {
        let root = Path::new("/r");
        assert_eq!(destination(root, "a/./b"), Some("/r/a/b".into()));
        for name in ["../x", "/etc/passwd", "a/../../x"] {
            assert_eq!(destination(root, name), None, "{name}");
        }
    }

    #[test]
    fn unpack_skips_entries_that_escape_the_destination() {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("out");
        fs::create_dir(&out).unwrap();
        std::os::unix::fs::symlink(dir.path(), out.join("link")).unwrap();
        let archive = archive_of(&["f/good", "f/../../evil", "f/link/evil", "/evil"]);
        let mut warnings = 0;
        assert_eq!(unpack(archive.as_slice(), "f", &out, |_| warnings += 1).unwrap(), 1);
        assert_eq!(warnings, 3);
        assert_eq!(fs::read(out.join("good")).unwrap(), b"hi");
        assert!(!dir.path().join("evil").exists());
    }

    #[test]
    fn unpack_rejects_garbage_truncated_files_and_oversized_names() {
        let out = tempfile::tempdir().unwrap();
        let error_of = |from: &mut dyn Read| unpack(from, "f", out.path(), drop).unwrap_err();
        error_of(&mut [b'x'; 1024].as_slice());
        let truncated = error_of(&mut &archive_of(&["f/short"])[..513]);
        assert_eq!(truncated.kind(), io::ErrorKind::UnexpectedEof);
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::GNULongName);
        header.set_size(1 << 24);
        header.set_cksum();
        let endless = error_of(&mut header.as_bytes().chain(io::repeat(b'n').take(1 << 24)));
        assert!(endless.to_string().contains("exceeds"), "{endless}");
    }

    #[test]
    fn links_are_packed_as_links_and_special_files_are_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let fifo = dir.path().join("fifo");
        let mut archive = Vec::new();
        let mut warnings = 0;
        assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        for (name, target) in [("outside", "/etc/passwd"), ("dangling", "missing"), ("cycle", ".")]
        {
            std::os::unix::fs::symlink(target, dir.path().join(name)).unwrap();
        }
        pack(dir.path(), "top", &mut archive, |_| warnings += 1).unwrap();
        let mut archive = tar::Archive::new(archive.as_slice());
        let target = |entry: io::Result<tar::Entry<_>>| {
            Some(entry.ok()?.link_name().ok()??.display().to_string())
        };
        let mut targets = Vec::from_iter(archive.entries().unwrap().map(target));
        targets.sort();
        assert_eq!(targets[1..], [".", "/etc/passwd", "missing"].map(|name| Some(name.into())));
        assert_eq!(warnings, 1);
        assert!(pack(&fifo, "top", io::sink(), drop).is_err());
    }
}
