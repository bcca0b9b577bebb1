//! Copies a directory of an image into an empty volume, so that a crash never leaves it partly filled.
//!
//! The files are copied into [`STAGING`] inside the volume and synced. Renaming that directory to [`COMPLETE`] commits
//! them, and its entries then move up one level. After a crash, [`recover`] discards the former or finishes the latter.

use crate::host::rooted::{Handle, if_exists};
use crate::storage::tree::{Attributes, Change, Entry, Mirror, Walker};
use nix::libc::{S_IFBLK, S_IFCHR, S_IFDIR, S_IFMT, S_IFSOCK};
use std::fs::{self, File};
use std::io;
use std::path::Path;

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
    let mut mirror = Mirror::new(staging.try_clone()?);
    let mut left_out = 0;
    let is_left_out = |mode: u32| matches!(mode & S_IFMT, S_IFBLK | S_IFCHR | S_IFSOCK);
    let copied = Walker::default().pass(&source, &mut |mut change, content| {
        match &mut change {
            Change::Create(_, Entry::Special { mode, .. }) if is_left_out(*mode) => {
                left_out += 1;
                return Ok(());
            }
            Change::Attributes(_, attributes) if is_left_out(attributes.mode) => return Ok(()),
            Change::Attributes(_, attributes) => {
                left_out += usize::from(restrict(attributes, privileges))
            }
            _ => {}
        }
        mirror.apply(change, content)
    });
    // A partial copy may be what has filled the disk.
    copied.inspect_err(|_| drop(fs::remove_dir_all(volume.join(STAGING))))?;
    if fs::read_dir(staging.path())?.next().is_some() {
        volume.sync_file_system()?;
    }
    fs::rename(volume.join(STAGING), volume.join(COMPLETE))?;
    publish(volume, &staging)?;
    Ok(left_out)
}

/// Moves committed entries into the volume's root, and gives the root the attributes of their directory.
fn publish(volume: &Handle, complete: &Handle) -> io::Result<()> {
    let attributes = Attributes::read(complete, &complete.metadata()?)?;
    for entry in fs::read_dir(complete.path())? {
        let name = entry?.file_name();
        // A container that does not wait for the copy may have written to the volume.
        if if_exists(volume.child(&name))?.is_none() {
            fs::rename(complete.join(&name), volume.join(&name))?;
        }
    }
    attributes.apply(volume)?;
    fs::remove_dir_all(volume.join(COMPLETE))?;
    // The removal has changed the times.
    attributes.apply(volume)?;
    File::open(volume.path())?.sync_all()
}

/// Removes the attributes of the image's overlay, and the privileges if so requested. Returns whether there were any.
fn restrict(Attributes { mode, extended, .. }: &mut Attributes, privileges: Privileges) -> bool {
    extended.retain(|(name, _)| !name.as_encoded_bytes().starts_with(b"trusted."));
    let before = (*mode, extended.len());
    if privileges == Privileges::Drop && *mode & S_IFMT != S_IFDIR {
        *mode &= !SET_ID_BITS;
        extended.retain(|(name, _)| name != "security.capability");
    }
    before != (*mode, extended.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::files::names;
    use nix::sys::stat::{Mode, SFlag, makedev, mknod};
    use std::collections::BTreeSet;
    use std::os::unix::fs::{MetadataExt, symlink};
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
