//! Writes a part of the tree to an archive.

use super::at;
use crate::host::rooted::{Handle, MAX_DEPTH, if_exists};
use rkube_archive::Writer;
use std::fs::{self, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Whether the archive gets an entry, given its name there. A directory is entered in any case.
type Select<'a> = &'a dyn Fn(&Path, &Handle, &Metadata) -> io::Result<bool>;

/// Packs the entry at `path` of a container under `name`. A link at `path` itself is packed as one, unless `follow` is set.
pub fn pack(
    root: &Handle,
    path: &Path,
    name: &Path,
    follow: bool,
    to: impl Write,
) -> io::Result<()> {
    let source = match path.parent().zip(path.file_name()) {
        Some((parent, name)) if !follow => root.resolve(parent).and_then(|dir| dir.child(name)),
        _ => root.resolve(path),
    };
    let source = source.and_then(|source| source.check_is_ordinary().map(|()| source));
    let source = source.map_err(|error| at(path, error))?;
    if name == Path::new(rkube_archive::CONTENTS) && !source.metadata()?.is_dir() {
        return Err(at(path, io::ErrorKind::NotADirectory.into()));
    }
    let devices = if_exists(root.child("dev"))?.map(|dev| dev.metadata()).transpose()?;
    let select: Select<'_> = &|_, _, _| Ok(true);
    Packer { archive: Writer::new(to), devices, select }.run(&source, name)
}

/// Packs what `select` accepts of `source`.
pub fn pack_selected(
    source: &Handle,
    name: &Path,
    select: Select<'_>,
    to: impl Write,
) -> io::Result<()> {
    Packer { archive: Writer::new(to), devices: None, select }.run(source, name)
}

struct Packer<'a, W: Write> {
    archive: Writer<W>,
    /// The container's `/dev`. Like the kernel's file systems, it is packed as an empty directory.
    devices: Option<Metadata>,
    select: Select<'a>,
}

impl<W: Write> Packer<'_, W> {
    fn run(mut self, source: &Handle, name: &Path) -> io::Result<()> {
        self.add(source, name, 0)?;
        match self.archive.finish()?.first() {
            Some(device) => Err(at(device, io::Error::other("devices are not copied"))),
            None => Ok(()),
        }
    }

    fn add(&mut self, entry: &Handle, name: &Path, depth: usize) -> io::Result<()> {
        let children = self.add_alone(entry, name, depth).map_err(|error| at(name, error))?;
        for child in children {
            let name = name.join(&child);
            if let Some(child) = if_exists(entry.child(child)).map_err(|error| at(&name, error))? {
                self.add(&child, &name, depth + 1)?;
            }
        }
        Ok(())
    }

    /// Returns the names of the children to add.
    fn add_alone(
        &mut self,
        entry: &Handle,
        name: &Path,
        depth: usize,
    ) -> io::Result<Vec<std::ffi::OsString>> {
        let metadata = entry.metadata()?;
        let is_devices =
            |dev: &Metadata| (dev.dev(), dev.ino()) == (metadata.dev(), metadata.ino());
        let is_special =
            entry.is_of_kernel()? || (depth > 0 && self.devices.as_ref().is_some_and(is_devices));
        if (metadata.is_dir() || !is_special) && (self.select)(name, entry, &metadata)? {
            if metadata.is_symlink() {
                self.archive.append_link(name, &metadata, &entry.target()?)?;
            } else {
                self.archive.append(name, &metadata, &entry.path())?;
            }
        }
        if is_special || !metadata.is_dir() {
            return Ok(Vec::new());
        }
        if depth == MAX_DEPTH {
            return Err(io::Error::other(format!(
                "it is nested more than {MAX_DEPTH} levels deep"
            )));
        }
        let names = fs::read_dir(entry.path())?.map(|child| Ok(child?.file_name()));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        names.sort();
        Ok(names)
    }
}
