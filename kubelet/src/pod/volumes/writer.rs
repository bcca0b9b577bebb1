//! Updates a volume's files atomically, like upstream's `AtomicWriter`.
//!
//! A volume holds `..<version>` directories with the files, `..data` pointing at the current one, and a link `name ->
//! ..data/name` for each visible entry. A new version is complete before `..data` is switched to it, so a reader sees
//! one version or the other and never a mixture.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Component, Path};

/// A file of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PayloadFile {
    pub data: Vec<u8>,
    /// The permission bits.
    pub mode: u32,
    /// The owner's UID, if not root.
    pub owner: Option<u32>,
}

/// Files by path relative to the volume.
pub type Payload = BTreeMap<String, PayloadFile>;

const DATA_LINK: &str = "..data";
const NEW_DATA_LINK: &str = "..data_tmp";

/// Makes `dir` contain exactly the files of `payload`; nothing is written if it already does.
///
/// # Errors
/// A path leads out of the volume, or I/O fails. The old version is kept.
pub fn write_atomically(dir: &Path, payload: &Payload, group: Option<u32>) -> io::Result<()> {
    for path in payload.keys() {
        check(path)?;
    }
    if is_current(dir, payload)? {
        // An interrupted update may have left names without links.
        return link_names(dir, payload);
    }
    let version = fresh_version(dir)?;
    let target = dir.join(&version);
    fs::create_dir(&target)?;
    fs::set_permissions(&target, Permissions::from_mode(0o755))?;
    for (path, file) in payload {
        write_file(&target, path, file, group)?;
    }
    let old = fs::read_link(dir.join(DATA_LINK)).ok();
    match fs::remove_file(dir.join(NEW_DATA_LINK)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    symlink(&version, dir.join(NEW_DATA_LINK))?;
    fs::rename(dir.join(NEW_DATA_LINK), dir.join(DATA_LINK))?;
    link_names(dir, payload)?;
    match old {
        Some(old) => fs::remove_dir_all(dir.join(old)),
        None => Ok(()),
    }
}

fn check(path: &str) -> io::Result<()> {
    let mut parts = Path::new(path).components().peekable();
    let hidden = path.starts_with("..");
    let plain = parts.peek().is_some() && parts.all(|part| matches!(part, Component::Normal(_)));
    if plain && !hidden {
        Ok(())
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidInput, format!("invalid path {path:?}")))
    }
}

fn top(path: &str) -> &str {
    path.split('/').next().unwrap_or(path)
}

fn fresh_version(dir: &Path) -> io::Result<String> {
    (1u64..)
        .map(|number| format!("..{number}"))
        .find(|name| !dir.join(name).exists())
        .ok_or_else(|| io::Error::other("no unused name for a new version directory"))
}

fn write_file(root: &Path, path: &str, file: &PayloadFile, group: Option<u32>) -> io::Result<()> {
    let target = root.join(path);
    if let Some(parent) = target.parent() {
        fs::create_dir_all(parent)?;
    }
    fs::write(&target, &file.data)?;
    let mode = if group.is_some() { file.mode | 0o440 } else { file.mode };
    chown(&target, file.owner, group)?;
    fs::set_permissions(&target, Permissions::from_mode(mode))
}

fn is_current(dir: &Path, payload: &Payload) -> io::Result<bool> {
    let data = dir.join(DATA_LINK);
    if !data.exists() {
        return Ok(false);
    }
    let mut paths = BTreeSet::new();
    collect(&data, "", &mut paths)?;
    Ok(paths.len() == payload.len()
        && payload.iter().all(|(path, file)| {
            paths.contains(path) && fs::read(data.join(path)).is_ok_and(|data| data == file.data)
        }))
}

fn collect(dir: &Path, prefix: &str, into: &mut BTreeSet<String>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = format!("{prefix}{}", entry.file_name().to_string_lossy());
        if entry.file_type()?.is_dir() {
            collect(&entry.path(), &format!("{path}/"), into)?
        } else {
            into.insert(path);
        }
    }
    Ok(())
}

fn link_names(dir: &Path, payload: &Payload) -> io::Result<()> {
    let wanted: BTreeSet<&str> = payload.keys().map(|path| top(path)).collect();
    for name in &wanted {
        let link = dir.join(name);
        match fs::symlink_metadata(&link) {
            Ok(there) if there.is_symlink() => continue,
            // Created for a subPath while the file did not exist.
            Ok(_) => fs::remove_dir_all(&link)?,
            Err(_) => {}
        }
        symlink(Path::new(DATA_LINK).join(name), link)?;
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let is_ours = entry.file_type()?.is_symlink() && !name.starts_with("..");
        if is_ours && !wanted.contains(name.as_ref()) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(files: &[(&str, &str)]) -> Payload {
        let file = |data: &str| PayloadFile { data: data.into(), mode: 0o644, owner: None };
        files.iter().map(|(path, data)| ((*path).to_owned(), file(data))).collect()
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn new_payload_replaces_the_previous_one() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        write_atomically(dir, &payload(&[("a", "1"), ("sub/b", "2")]), None).unwrap();
        assert_eq!(names(dir), ["..1", "..data", "a", "sub"]);
        assert_eq!(fs::read_to_string(dir.join("sub/b")).unwrap(), "2");
        write_atomically(dir, &payload(&[("a", "1"), ("sub/b", "2")]), None).unwrap();
        assert_eq!(names(dir), ["..1", "..data", "a", "sub"], "nothing has changed");
        write_atomically(dir, &payload(&[("a", "3")]), None).unwrap();
        assert_eq!(names(dir), ["..2", "..data", "a"]);
        assert_eq!(fs::read_to_string(dir.join("a")).unwrap(), "3");
    }

    #[test]
    fn paths_cannot_escape_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        for path in ["../x", "/etc/x", "a/../../x", "..data", ""] {
            let written = write_atomically(dir.path(), &payload(&[(path, "")]), None);
            assert!(written.is_err(), "{path}");
        }
        assert!(names(dir.path()).is_empty());
    }
}
