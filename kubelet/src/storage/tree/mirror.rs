//! Applies changes to a directory. They may come from another node, and cannot reach outside it.

use super::{Change, Entry};
use crate::host::rooted::{Handle, if_exists};
use nix::sys::stat::{Mode, SFlag, mknod};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::symlink;
use std::path::Path;

pub struct Mirror {
    root: Handle,
    /// The file that was created last.
    file: Option<File>,
    /// Whether the file system has rejected an extended attribute.
    pub lacks_attributes: bool,
}

impl Mirror {
    pub fn new(root: Handle) -> Self {
        Mirror { root, file: None, lacks_attributes: false }
    }

    /// If `content` is a file, the kernel copies it, with reflinks where the file system has them.
    pub fn apply(&mut self, change: Change, content: Option<impl Read>) -> io::Result<()> {
        match change {
            Change::Directory(path, names) => {
                let dir = match if_exists(self.open(&path))? {
                    Some(dir) if dir.metadata()?.is_dir() => dir,
                    _ => {
                        let (parent, name) = self.locate(&path)?;
                        remove(&parent, name)?;
                        parent.create_dir(name, (0, 0), 0o700)?
                    }
                };
                for entry in fs::read_dir(dir.path())? {
                    let name = entry?.file_name();
                    if !names.contains(&name) {
                        remove(&dir, &name)?;
                    }
                }
            }
            Change::Create(path, entry) => self.create(&path, entry)?,
            Change::Extent { offset, .. } => {
                let (file, mut content) =
                    self.file.as_mut().zip(content).ok_or(io::ErrorKind::InvalidData)?;
                file.seek(SeekFrom::Start(offset))?;
                io::copy(&mut content, file)?;
            }
            Change::Attributes(path, attributes) => {
                self.file = None;
                self.lacks_attributes |= !attributes.apply(&self.open(&path)?)?;
            }
        }
        Ok(())
    }

    fn create(&mut self, path: &OsStr, entry: Entry) -> io::Result<()> {
        let (parent, name) = self.locate(path)?;
        remove(&parent, name)?;
        match entry {
            Entry::File { length } => self.file.insert(parent.create_file(name)?.0).set_len(length),
            Entry::HardLink(first) => {
                let (dir, first) = self.locate(&first)?;
                fs::hard_link(dir.join(first), parent.join(name))
            }
            Entry::Symlink(target) => symlink(target, parent.join(name)),
            Entry::Special { mode, device } => Ok(mknod(
                &parent.join(name),
                SFlag::from_bits_truncate(mode),
                Mode::empty(),
                device,
            )?),
        }
    }

    fn locate<'a>(&self, path: &'a OsStr) -> io::Result<(Handle, &'a OsStr)> {
        let path = Path::new(path);
        let (parent, name) =
            path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidData)?;
        Ok((self.root.descend(parent, None)?, name))
    }

    fn open(&self, path: &OsStr) -> io::Result<Handle> {
        if path.is_empty() {
            self.root.try_clone()
        } else {
            self.locate(path).and_then(|(parent, name)| parent.child(name))
        }
    }
}

fn remove(dir: &Handle, name: &OsStr) -> io::Result<()> {
    match if_exists(fs::remove_file(dir.join(name))) {
        Err(error) if error.kind() == io::ErrorKind::IsADirectory => {
            fs::remove_dir_all(dir.join(name))
        }
        result => result.map(drop),
    }
}
