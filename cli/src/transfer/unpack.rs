//! Writes the files of an untrusted archive to this machine, with their links, modes and times.
//!
//! # Guarantees
//!
//! - Nothing is written outside the destination, or through a link below it.
//! - A hard link leads only to a file of the same archive, and no file gets a set-ID bit.
//! - A file replaces another only once it is complete. An existing directory keeps its mode.

use crate::platform;
use rkube_archive::{Entry, for_each_entry, plain_path, write_content};
use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tar::EntryType;

const MODE_MASK: u32 = 0o1777;

/// Whether an existing entry other than a directory may be replaced, given its path below the destination.
type MayReplace<'a> = &'a dyn Fn(&Path) -> io::Result<bool>;

pub struct Unpacker<'a> {
    /// The name in the archive that stands for the destination.
    name: &'a Path,
    may_replace: MayReplace<'a>,
    files: HashSet<PathBuf>,
    /// The new directories, whose modes could keep their files from being written.
    directories: Vec<(PathBuf, u32, SystemTime)>,
    outcome: Unpacked,
}

#[derive(Debug, Default)]
pub struct Unpacked {
    pub count: usize,
    /// The entries that were not to be replaced.
    pub kept: Vec<PathBuf>,
}

impl<'a> Unpacker<'a> {
    pub fn new(name: &'a Path, may_replace: MayReplace<'a>) -> Self {
        let outcome = Unpacked::default();
        Unpacker { name, may_replace, files: HashSet::new(), directories: Vec::new(), outcome }
    }

    /// `locate` returns the destination, given whether the first entry is a directory.
    pub fn run(
        mut self,
        archive: impl Read,
        locate: impl Fn(bool) -> io::Result<PathBuf>,
    ) -> io::Result<Unpacked> {
        let mut destination = None;
        for_each_entry(archive, |entry| {
            let root = match &destination {
                Some(root) => root,
                None => destination.insert(locate(entry.header().entry_type().is_dir())?),
            };
            let relative = self.relative(&entry.path()?)?;
            self.add(entry, root, &relative).map_err(|error| {
                io::Error::new(error.kind(), format!("{:?}: {error}", below(root, &relative)))
            })
        })?;
        for (path, mode, modified) in self.directories.into_iter().rev() {
            platform::finish_directory(&path, mode, modified)?;
        }
        Ok(self.outcome)
    }

    fn relative(&self, name: &Path) -> io::Result<PathBuf> {
        let outside = |_| io::Error::other(format!("{name:?} is outside the destination"));
        Ok(plain_path(name)?.strip_prefix(plain_path(self.name)?).map_err(outside)?.to_owned())
    }

    fn add(&mut self, entry: &mut Entry<'_, '_>, root: &Path, relative: &Path) -> io::Result<()> {
        create_parents(root, relative)?;
        let path = below(root, relative);
        let kind = entry.header().entry_type();
        let mode = entry.header().mode()? & MODE_MASK;
        let modified = UNIX_EPOCH.checked_add(Duration::from_secs(entry.header().mtime()?));
        let modified = modified.unwrap_or(UNIX_EPOCH);
        match (kind.is_dir(), is_directory(&path)?) {
            (true, Some(true)) => return Ok(()),
            (true, Some(false)) => {
                return Err(io::Error::other("cannot replace it with a directory"));
            }
            (false, Some(true)) => return Err(io::ErrorKind::IsADirectory.into()),
            (false, Some(false)) if !(self.may_replace)(relative)? => {
                self.outcome.kept.push(path);
                return Ok(());
            }
            _ => self.outcome.count += 1,
        }
        if kind.is_dir() {
            platform::create_private_dir(&path)?;
            self.directories.push((path, mode, modified));
            return Ok(());
        }
        let first = match entry.link_name()? {
            Some(target) if kind.is_hard_link() => Some(below(root, &self.relative(&target)?)),
            _ => None,
        };
        let create = |temporary: &Path| match (kind, &first) {
            (EntryType::Regular, _) => {
                let file = File::create_new(temporary)?;
                platform::set_mode(&file, mode)?;
                write_content(entry, &file).and_then(|()| file.set_modified(modified))
            }
            (EntryType::Symlink, _) => entry.unpack(temporary).map(drop),
            (EntryType::Fifo, _) => platform::create_fifo(temporary, mode),
            (_, Some(first)) if self.files.contains(first) => fs::hard_link(first, temporary),
            _ => Err(io::Error::other("it is a device, or a link to a file that was not copied")),
        };
        replace(&path, create)?;
        self.files.insert(path);
        Ok(())
    }
}

/// Unlike `join`, it adds no separator for the empty path.
fn below(root: &Path, relative: &Path) -> PathBuf {
    root.iter().chain(relative).collect()
}

/// `None` if there is no entry. A link is not a directory.
fn is_directory(path: &Path) -> io::Result<Option<bool>> {
    match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        metadata => Ok(Some(metadata?.is_dir())),
    }
}

/// Fails if anything but a directory is above an entry, up to and including `root`.
fn create_parents(root: &Path, relative: &Path) -> io::Result<()> {
    let mut path = root.to_owned();
    for name in relative {
        match is_directory(&path)? {
            None => fs::create_dir_all(&path)?,
            Some(true) => {}
            Some(false) => return Err(io::ErrorKind::NotADirectory.into()),
        }
        path.push(name);
    }
    Ok(())
}

/// Creates an entry beside `path`, and then renames it.
fn replace(path: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let temporary = path.with_file_name(format!(".rkube-copy-{:016x}", rand::random::<u64>()));
    let replaced = create(&temporary).and_then(|()| fs::rename(&temporary, path));
    if replaced.is_err() {
        // It may not exist.
        let _ = fs::remove_file(&temporary);
    }
    replaced
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;
    use tar::Header;

    /// Each entry has a type, a name, and a link's target.
    fn crafted(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        for (kind, name, target) in entries {
            let content: &[u8] = if kind.is_file() { b"new" } else { b"" };
            let mut header = Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_link_name_literal(target).unwrap();
            header.set_entry_type(*kind);
            header.set_mode(0o4755);
            header.set_size(content.len() as u64);
            header.set_cksum();
            archive.append(&header, content).unwrap();
        }
        archive.into_inner().unwrap()
    }

    fn unpack(archive: &[u8], to: &Path, may_replace: bool) -> io::Result<Unpacked> {
        Unpacker::new(Path::new("top"), &|_| Ok(may_replace)).run(archive, |_| Ok(to.to_owned()))
    }

    #[test]
    fn nothing_is_written_outside_the_destination() {
        let dir = tempfile::tempdir().unwrap();
        let outside = dir.path().to_str().unwrap();
        let secret = dir.path().join("secret");
        fs::write(&secret, "old").unwrap();
        let file = |name| (EntryType::Regular, name, "");
        let link = |name, target| (EntryType::Symlink, name, target);
        let cases = [
            (vec![file("top/../secret")], false),
            (vec![file("secret")], false),
            (vec![link("top", outside), file("top/secret")], false),
            (vec![link("top/up", ".."), file("top/up/secret")], false),
            (vec![link("top/up", ".."), (EntryType::Directory, "top/up/", "")], false),
            (vec![link("top/up", ".."), (EntryType::Link, "top/hard", "top/up/secret")], false),
            (vec![link("top/a", "../secret"), file("top/a")], true),
        ];
        for (index, (entries, is_accepted)) in cases.into_iter().enumerate() {
            let unpacked = unpack(&crafted(&entries), &dir.path().join(index.to_string()), true);
            assert_eq!(unpacked.is_ok(), is_accepted, "{entries:?}: {unpacked:?}");
            assert_eq!(fs::read(&secret).unwrap(), b"old");
            assert_eq!(secret.metadata().unwrap().nlink(), 1);
        }
    }

    #[test]
    fn a_file_is_replaced_only_if_that_is_permitted_and_it_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "old").unwrap();
        let archive = crafted(&[(EntryType::Regular, "top", "")]);
        assert_eq!(unpack(&archive, &path, false).unwrap().kept, std::slice::from_ref(&path));
        unpack(&archive[..513], &path, true).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(unpack(&archive, &path, true).unwrap().count, 1);
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(path.metadata().unwrap().mode() & 0o7777, 0o755);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
