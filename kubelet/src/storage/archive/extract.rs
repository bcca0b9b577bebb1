//! Writes the entries of an archive into the tree, with their owners, modes and times.

use super::at;
use crate::host::rooted::{Handle, MAX_LINKS, if_exists};
use crate::pod::volumes::fill::Privileges;
use nix::errno::Errno;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{Mode, UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use rkube_archive::{Entry, Placement, for_each_entry, plain_path, write_content};
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use tar::EntryType;

const ROOT: (u32, u32) = (0, 0);

/// Extracts any archive in the directory at `path`.
pub fn extract(
    root: &Handle,
    path: &str,
    privileges: Privileges,
    from: impl Read,
) -> io::Result<()> {
    let directory = Path::new(path);
    if !root.resolve(directory).map_err(|error| at(directory, error))?.metadata()?.is_dir() {
        return Err(at(directory, io::ErrorKind::NotADirectory.into()));
    }
    let destination = Destination {
        path: directory.to_owned(),
        placement: Placement::Inside,
        replaced: PathBuf::new(),
    };
    let mut extractor = Extractor::new(root, privileges);
    for_each_entry(from, |entry| extractor.add(entry, &destination))?;
    extractor.finish_directories(Path::new(""))
}

/// Extracts an archive of one file or directory where `docker cp` would, given the destination `path`.
pub fn place(root: &Handle, path: &str, privileges: Privileges, from: impl Read) -> io::Result<()> {
    let mut found = None;
    let mut extractor = Extractor::new(root, privileges);
    for_each_entry(from, |entry| {
        let destination = match &found {
            Some(destination) => destination,
            None => {
                let destination = Destination::of(root, path, entry);
                found.insert(destination.map_err(|error| at(Path::new(path), error))?)
            }
        };
        extractor.add(entry, destination)
    })?;
    extractor.finish_directories(Path::new(""))
}

struct Destination {
    path: PathBuf,
    placement: Placement,
    /// The name of the source in the archive, which `path` replaces. It is empty for the contents of a directory.
    replaced: PathBuf,
}

impl Destination {
    /// As in Docker, a link at the destination is followed, and its parent must exist.
    fn of(root: &Handle, typed: &str, source: &Entry<'_, '_>) -> io::Result<Self> {
        let mut path = PathBuf::from(typed);
        for _ in 0..MAX_LINKS {
            let existing = match path.parent().zip(path.file_name()) {
                Some((parent, name)) => if_exists(root.resolve(parent)?.child(name))?,
                None => Some(root.resolve(&path)?),
            };
            let kind = existing.as_ref().map(Handle::metadata).transpose()?;
            let kind = kind.map(|metadata| metadata.file_type());
            if let Some(link) = existing
                && kind.is_some_and(|kind| kind.is_symlink())
            {
                path.pop();
                path.push(link.target()?);
                continue;
            }
            let placement = Placement::of(source.header().entry_type().is_dir(), kind, typed)?;
            let replaced = match placement {
                Placement::Inside => PathBuf::new(),
                Placement::Itself => plain_path(&source.path()?)?,
            };
            return Ok(Destination { path, placement, replaced });
        }
        Err(Errno::ELOOP.into())
    }

    /// The path of an entry in the tree. `None` for the directory into which the archive is extracted.
    fn locate(&self, name: &Path) -> io::Result<Option<PathBuf>> {
        let plain = plain_path(name)?;
        let mut path = self.path.clone();
        path.extend(
            plain.strip_prefix(&self.replaced).map_err(|_| at(name, Errno::EINVAL.into()))?,
        );
        Ok((self.placement == Placement::Itself || path != self.path).then_some(path))
    }
}

struct Attributes {
    owner: (u32, u32),
    mode: u32,
    modified: TimeSpec,
}

struct Extractor<'a> {
    root: &'a Handle,
    privileges: Privileges,
    /// The directory of the last entry.
    parent: Option<(PathBuf, Handle)>,
    /// The directories above the last entry, whose times are set once they are complete.
    unfinished: Vec<(PathBuf, Handle, TimeSpec)>,
}

impl<'a> Extractor<'a> {
    fn new(root: &'a Handle, privileges: Privileges) -> Self {
        Extractor { root, privileges, parent: None, unfinished: Vec::new() }
    }

    fn add(&mut self, entry: &mut Entry<'_, '_>, destination: &Destination) -> io::Result<()> {
        let Some(path) = destination.locate(&entry.path()?)? else { return Ok(()) };
        self.write(entry, &path, destination).map_err(|error| at(&path, error))
    }

    fn write(
        &mut self,
        entry: &mut Entry<'_, '_>,
        path: &Path,
        destination: &Destination,
    ) -> io::Result<()> {
        let (directory, name) = path.parent().zip(path.file_name()).ok_or(Errno::EINVAL)?;
        self.finish_directories(directory)?;
        let parent = self.open_parent(directory)?;
        let attributes = self.attributes(entry)?;
        let existing = if_exists(parent.child(name))?;
        let is_directory = entry.header().entry_type().is_dir();
        if let Some(existing) = &existing {
            match (is_directory, existing.metadata()?.is_dir()) {
                (true, false) => {
                    return Err(io::Error::other("cannot replace it with a directory"));
                }
                (false, true) => return Err(io::ErrorKind::IsADirectory.into()),
                _ => existing.check_is_ordinary()?,
            }
        }
        if is_directory {
            let Attributes { owner, mode, modified } = attributes;
            let directory = match existing {
                Some(existing) => existing.set_access(owner, mode).map(|()| existing)?,
                None => parent.create_dir(name, owner, mode)?,
            };
            self.unfinished.push((path.to_owned(), directory, modified));
            return Ok(());
        }
        let temporary = format!(".rkube-copy-{:016x}", rand::random::<u64>());
        let written = self
            .create(entry, &parent, temporary.as_ref(), &attributes, destination)
            .and_then(|()| fs::rename(parent.join(&temporary), parent.join(name)));
        // It also remains if both names are links to one file.
        let removed = if_exists(fs::remove_file(parent.join(&temporary)));
        written.and(removed.map(drop))
    }

    /// Creates an entry that is not a directory.
    fn create(
        &self,
        entry: &mut Entry<'_, '_>,
        parent: &Handle,
        name: &OsStr,
        attributes: &Attributes,
        destination: &Destination,
    ) -> io::Result<()> {
        let target = entry.link_name()?.unwrap_or_default().into_owned();
        let created = match entry.header().entry_type() {
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                let (file, created) = parent.create_file(name)?;
                write_content(entry, &file)?;
                created
            }
            EntryType::Symlink => {
                symlink(target, parent.join(name))?;
                parent.child(name)?
            }
            EntryType::Fifo => {
                nix::unistd::mkfifo(&parent.join(name), Mode::empty())?;
                parent.child(name)?
            }
            EntryType::Link => {
                let first = destination.locate(&target)?.ok_or(Errno::EINVAL)?;
                let (directory, first) =
                    first.parent().zip(first.file_name()).ok_or(Errno::EINVAL)?;
                return fs::hard_link(self.root.resolve(directory)?.join(first), parent.join(name));
            }
            _ => {
                return Err(io::Error::other(
                    "only files, directories, links and FIFOs are copied",
                ));
            }
        };
        created.set_access(attributes.owner, attributes.mode)?;
        set_time(&created, attributes.modified)
    }

    fn attributes(&self, entry: &Entry<'_, '_>) -> io::Result<Attributes> {
        let header = entry.header();
        // Some writers leave the fields blank, which other readers take as 0.
        let id = |id: io::Result<u64>| u32::try_from(id.unwrap_or(0)).map_err(io::Error::other);
        let keeps_set_ids = self.privileges == Privileges::Keep || header.entry_type().is_dir();
        Ok(Attributes {
            owner: (id(header.uid())?, id(header.gid())?),
            mode: header.mode()? & if keeps_set_ids { 0o7777 } else { 0o1777 },
            modified: TimeSpec::new(header.mtime().unwrap_or(0).cast_signed(), 0),
        })
    }

    fn open_parent(&mut self, directory: &Path) -> io::Result<Handle> {
        if let Some((_, handle)) = self.parent.as_ref().filter(|(path, _)| path == directory) {
            return handle.try_clone();
        }
        let handle = self.root.create_dirs(directory, ROOT)?;
        handle.check_is_ordinary()?;
        self.parent.insert((directory.to_owned(), handle)).1.try_clone()
    }

    /// Sets the times of the directories that do not contain `current`.
    fn finish_directories(&mut self, current: &Path) -> io::Result<()> {
        while let Some((_, directory, modified)) =
            self.unfinished.pop_if(|(path, ..)| !current.starts_with(path))
        {
            set_time(&directory, modified)?;
        }
        Ok(())
    }
}

fn set_time(entry: &Handle, time: TimeSpec) -> io::Result<()> {
    Ok(utimensat(AT_FDCWD, &entry.path(), &time, &time, UtimensatFlags::FollowSymlink)?)
}
