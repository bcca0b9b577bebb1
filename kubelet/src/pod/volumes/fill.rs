//! Copies a directory of an image into an empty volume, so that a crash never leaves it partly filled.
//!
//! The files are copied into [`STAGING`] inside the volume and synced. Renaming that directory to [`COMPLETE`] commits
//! them, and its entries then move up one level. After a crash, [`recover`] discards the former or finishes the latter.

use crate::rooted::{Handle, MAX_DEPTH, if_exists};
use nix::errno::Errno;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{Mode, UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};

const STAGING: &str = ".rkube-filling";
const COMPLETE: &str = ".rkube-filled";
/// `mkfs` creates this directory in an empty file system.
const LOST_AND_FOUND: &str = "lost+found";
const SET_ID_BITS: u32 = 0o6000;

/// What happens to the set-ID bits and the capabilities of files.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Privileges {
    Keep,
    Drop,
}

/// Cleans up after an interrupted [`fill`], and returns whether the volume is an empty directory.
pub fn recover(volume: &Handle) -> io::Result<bool> {
    if !volume.metadata()?.is_dir() {
        return Ok(false);
    }
    if_exists(fs::remove_dir_all(volume.join(STAGING)))?;
    if let Some(complete) = if_exists(volume.child(COMPLETE))? {
        publish(volume, &complete)?;
    }
    for entry in fs::read_dir(volume.path())? {
        if entry?.file_name() != LOST_AND_FOUND {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Fills a volume from the directory at `path` in an image, if there is one. Returns how many entries were left out or
/// lost their privileges.
pub fn fill(
    volume: &Handle,
    image: &Handle,
    path: &Path,
    privileges: Privileges,
) -> io::Result<usize> {
    let source = match image.resolve(path) {
        Ok(source) if source.metadata()?.is_dir() => source,
        Ok(_) => return Ok(0),
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            return Ok(0);
        }
        Err(error) => return Err(error),
    };
    let staging = volume.create_dir(STAGING, (0, 0), 0o700)?;
    let mut copier = Copier { root: &staging, privileges, linked: HashMap::new(), left_out: 0 };
    let copied = copier.copy_entries(&source, &staging, Path::new(""));
    // A partial copy may be what has filled the disk.
    copied.inspect_err(|_| drop(fs::remove_dir_all(volume.join(STAGING))))?;
    copy_attributes(&source, &source.metadata()?, &staging, privileges)?;
    if fs::read_dir(staging.path())?.next().is_some() {
        volume.sync_file_system()?;
    }
    fs::rename(volume.join(STAGING), volume.join(COMPLETE))?;
    publish(volume, &staging)?;
    Ok(copier.left_out)
}

/// Moves committed entries into the volume's root, and gives the root the attributes of their directory.
fn publish(volume: &Handle, complete: &Handle) -> io::Result<()> {
    let metadata = complete.metadata()?;
    for entry in fs::read_dir(complete.path())? {
        let name = entry?.file_name();
        // A container that does not wait for the copy may have written to the volume.
        if if_exists(volume.child(&name))?.is_none() {
            fs::rename(complete.join(&name), volume.join(&name))?;
        }
    }
    copy_attributes(complete, &metadata, volume, Privileges::Drop)?;
    fs::remove_dir_all(volume.join(COMPLETE))?;
    copy_times(&metadata, volume)?;
    File::open(volume.path())?.sync_all()
}

struct Copier<'a> {
    root: &'a Handle,
    privileges: Privileges,
    /// The first copy of each file that has hard links, by device and inode.
    linked: HashMap<(u64, u64), PathBuf>,
    left_out: usize,
}

impl Copier<'_> {
    fn copy_entries(&mut self, from: &Handle, to: &Handle, path: &Path) -> io::Result<()> {
        if path.components().count() > MAX_DEPTH {
            let message = format!("directories are nested more than {MAX_DEPTH} levels deep");
            return Err(io::Error::other(message));
        }
        for entry in fs::read_dir(from.path())? {
            let name = entry?.file_name();
            self.copy(&from.child(&name)?, to, &name, &path.join(&name))?;
        }
        Ok(())
    }

    fn copy(&mut self, source: &Handle, to: &Handle, name: &OsStr, path: &Path) -> io::Result<()> {
        let metadata = source.metadata()?;
        let kind = metadata.file_type();
        if kind.is_file() && metadata.nlink() > 1 {
            let first = self.linked.entry((metadata.dev(), metadata.ino()));
            let first = first.or_insert_with(|| path.to_owned()).as_path();
            if let Some((parent, original)) =
                first.parent().zip(first.file_name()).filter(|_| first != path)
            {
                let parent = self.root.descend(parent, None)?;
                return fs::hard_link(parent.join(original), to.join(name));
            }
        }
        let copy = if kind.is_dir() {
            let copy = to.create_dir(name, (0, 0), 0o700)?;
            self.copy_entries(source, &copy, path)?;
            copy
        } else if kind.is_file() {
            let (mut file, copy) = to.create_file(name)?;
            io::copy(&mut File::open(source.path())?, &mut file)?;
            copy
        } else if kind.is_symlink() {
            symlink(source.target()?, to.join(name))?;
            to.child(name)?
        } else if kind.is_fifo() {
            nix::unistd::mkfifo(&to.join(name), Mode::empty())?;
            to.child(name)?
        } else {
            self.left_out += 1;
            return Ok(());
        };
        let is_reduced = copy_attributes(source, &metadata, &copy, self.privileges)?;
        self.left_out += usize::from(is_reduced);
        Ok(())
    }
}

/// Copies the owner, the mode, the extended attributes and the times. Returns whether privileges were dropped.
fn copy_attributes(
    source: &Handle,
    metadata: &Metadata,
    copy: &Handle,
    privileges: Privileges,
) -> io::Result<bool> {
    let drops = privileges == Privileges::Drop && !metadata.is_dir();
    let mode = if drops { metadata.mode() & !SET_ID_BITS } else { metadata.mode() };
    let mut is_reduced = mode != metadata.mode();
    copy.set_access((metadata.uid(), metadata.gid()), mode)?;
    if metadata.is_file() || metadata.is_dir() {
        for name in if_supported(xattr::list_deref(source.path()))?.into_iter().flatten() {
            // The other attributes belong to the overlay or to the node's security module.
            let is_copied = match name.as_encoded_bytes() {
                b"security.capability" => {
                    is_reduced |= drops;
                    !drops
                }
                name => name.starts_with(b"user.") || name.starts_with(b"system.posix_acl_"),
            };
            if is_copied && let Some(value) = xattr::get_deref(source.path(), &name)? {
                if_supported(xattr::set_deref(copy.path(), &name, &value))?;
            }
        }
    }
    copy_times(metadata, copy).map(|()| is_reduced)
}

/// Turns the error of a file system without extended attributes into `None`.
fn if_supported<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.raw_os_error() == Some(Errno::EOPNOTSUPP as i32) => Ok(None),
        result => result.map(Some),
    }
}

fn copy_times(metadata: &Metadata, copy: &Handle) -> io::Result<()> {
    let accessed = TimeSpec::new(metadata.atime(), metadata.atime_nsec());
    let modified = TimeSpec::new(metadata.mtime(), metadata.mtime_nsec());
    Ok(utimensat(AT_FDCWD, &copy.path(), &accessed, &modified, UtimensatFlags::FollowSymlink)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::names;
    use nix::sys::stat::{SFlag, makedev, mknod};
    use std::collections::BTreeSet;
    use std::time::{Duration, UNIX_EPOCH};

    /// `cap_net_raw=ep`.
    const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 32, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

    struct Fixture {
        dir: tempfile::TempDir,
        volume: Handle,
    }

    impl Fixture {
        /// An empty volume, and an image whose `/data` is a link to a directory with every kind of entry.
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let data = dir.path().join("image/var/data");
            fs::create_dir_all(data.join("sub")).unwrap();
            symlink("/var/data", dir.path().join("image/data")).unwrap();
            let tool = data.join("sub/tool");
            fs::write(&tool, "text").unwrap();
            Handle::open(&tool).unwrap().set_access((7, 8), 0o4750).expect("this needs root");
            xattr::set(&tool, "user.note", b"1").unwrap();
            xattr::set(&tool, "trusted.note", b"1").unwrap();
            xattr::set(&tool, "security.capability", &CAPABILITY).unwrap();
            File::open(&tool).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(99)).unwrap();
            fs::hard_link(&tool, data.join("same")).unwrap();
            fs::write(dir.path().join("outside"), "").unwrap();
            symlink(dir.path().join("outside"), data.join("link")).unwrap();
            std::os::unix::fs::lchown(data.join("link"), Some(7), Some(8)).unwrap();
            mknod(&data.join("null"), SFlag::S_IFCHR, Mode::S_IRWXU, makedev(1, 3)).unwrap();
            Handle::open(&data).unwrap().set_access((5, 6), 0o2750).unwrap();
            fs::create_dir(dir.path().join("volume")).unwrap();
            Self { volume: Handle::open(&dir.path().join("volume")).unwrap(), dir }
        }

        fn fill(&self, path: &str, privileges: Privileges) -> usize {
            let image = Handle::open(&self.dir.path().join("image")).unwrap();
            fill(&self.volume, &image, Path::new(path), privileges).unwrap()
        }

        fn access(&self, path: &str) -> (u32, u32, u32) {
            let metadata = fs::symlink_metadata(self.volume.join(path)).unwrap();
            (metadata.uid(), metadata.gid(), metadata.mode() & 0o7777)
        }

        fn names(&self) -> Vec<String> {
            BTreeSet::from_iter(names(&self.volume.path())).into_iter().collect()
        }

        fn attributes(&self) -> Vec<String> {
            let names = xattr::list(self.volume.join("same")).unwrap();
            let names = names.map(|name| name.into_string().unwrap());
            BTreeSet::from_iter(names.filter(|name| name != "security.selinux"))
                .into_iter()
                .collect()
        }
    }

    #[test]
    fn volume_gets_the_files_and_attributes_but_no_devices() {
        let fixture = Fixture::new();
        assert!(recover(&fixture.volume).unwrap());
        assert_eq!(fixture.fill("/data", Privileges::Keep), 1);
        assert_eq!(fixture.names(), ["link", "same", "sub"]);
        assert_eq!(fixture.access("."), (5, 6, 0o2750));
        assert_eq!(fixture.access("sub/tool"), (7, 8, 0o4750));
        assert_eq!(fixture.access("link"), (7, 8, 0o777));
        assert_eq!(fs::metadata(fixture.dir.path().join("outside")).unwrap().uid(), 0);
        let same = fs::metadata(fixture.volume.join("same")).unwrap();
        assert_eq!((same.nlink(), same.mtime(), same.len()), (2, 99, 4));
        assert_eq!(fixture.attributes(), ["security.capability", "user.note"]);
        assert!(!recover(&fixture.volume).unwrap());
    }

    #[test]
    fn restricted_container_gets_no_privileged_files() {
        let fixture = Fixture::new();
        assert_eq!(fixture.fill("/data", Privileges::Drop), 2);
        assert_eq!(fixture.access("same"), (7, 8, 0o750));
        assert_eq!(fixture.attributes(), ["user.note"]);
    }

    #[test]
    fn empty_directory_gives_only_its_owner_and_a_missing_one_nothing() {
        let fixture = Fixture::new();
        let before = fixture.access(".");
        for path in ["/missing", "/data/same", "/data/same/below", "/data/link"] {
            fixture.fill(path, Privileges::Keep);
        }
        assert_eq!(fixture.access("."), before);
        let image = Handle::open(&fixture.dir.path().join("image")).unwrap();
        image.create_dir("empty", (70, 71), 0o700).unwrap();
        fixture.fill("/empty", Privileges::Keep);
        assert_eq!(fixture.access("."), (70, 71, 0o700));
        assert!(recover(&fixture.volume).unwrap());
    }

    #[test]
    fn interrupted_copy_is_discarded_and_a_committed_one_is_finished() {
        let fixture = Fixture::new();
        let volume = &fixture.volume;
        volume.create_dir(LOST_AND_FOUND, (0, 0), 0o700).unwrap();
        volume.create_dir(STAGING, (0, 0), 0o700).unwrap().create_file("half").unwrap();
        assert!(recover(volume).unwrap());
        let complete = volume.create_dir(COMPLETE, (5, 6), 0o750).unwrap();
        complete.create_file("rest").unwrap();
        complete.create_file("written").unwrap();
        fs::write(volume.join("written"), "by a container").unwrap();
        assert!(!recover(volume).unwrap());
        assert_eq!(fixture.names(), [LOST_AND_FOUND, "rest", "written"]);
        assert_eq!(fs::read_to_string(volume.join("written")).unwrap(), "by a container");
        assert_eq!(fixture.access("."), (5, 6, 0o750));
    }
}
