//! Copies between two trees, and from archives that a client has crafted.

use super::*;
use crate::host::rooted::Handle;
use crate::pod::volumes::fill::Privileges;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use tar::{EntryType, Header};
use tempfile::TempDir;

/// A directory with the root of a container, and a file `secret` beside it.
fn machine() -> (TempDir, Handle) {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("root")).unwrap();
    fs::write(dir.path().join("secret"), "outside").unwrap();
    let root = Handle::open(&dir.path().join("root")).unwrap();
    (dir, root)
}

fn packed(root: &Handle, path: &str, name: &str, follow: bool) -> io::Result<Vec<u8>> {
    let mut archive = Vec::new();
    pack(root, Path::new(path), Path::new(name), follow, &mut archive).map(|()| archive)
}

/// Each entry has a type, a name, and a link's target. Files have two bytes, and the set-user-ID bit.
fn crafted(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (kind, name, target) in entries {
        let content: &[u8] = if kind.is_file() { b"hi" } else { b"" };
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

#[test]
fn a_tree_keeps_its_links_modes_owners_and_times() {
    let (_dir, root) = machine();
    fs::create_dir_all(root.join("d/private")).unwrap();
    fs::write(root.join("d/private/a"), "data").unwrap();
    fs::hard_link(root.join("d/private/a"), root.join("d/z")).unwrap();
    symlink("private", root.join("d/current")).unwrap();
    root.resolve("d/private".as_ref()).unwrap().set_access((7, 8), 0o700).unwrap();
    for path in ["d/z", "d/private"] {
        fs::File::open(root.join(path)).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    let archive = packed(&root, "/d", "d", false).unwrap();
    let contents = packed(&root, "/d", ".", false).unwrap();
    for (archive, destination, copy) in [
        (&archive, "/new", "new"),
        (&archive, "/new", "new/d"),
        (&contents, "/other", "other"),
        (&contents, "/other", "other"),
    ] {
        place(&root, destination, Privileges::Keep, &archive[..]).unwrap();
        let metadata = |path: &str| root.join(copy).join(path).metadata().unwrap();
        let private = metadata("private");
        assert_eq!((private.uid(), private.mode() & 0o777, private.mtime()), (7, 0o700, 0));
        assert_eq!((metadata("z").nlink(), metadata("z").mtime()), (2, 0));
        assert_eq!(fs::read_link(root.join(copy).join("current")).unwrap(), Path::new("private"));
        assert_eq!(fs::read(root.join(copy).join("current/a")).unwrap(), b"data");
    }
}

#[test]
fn no_link_or_name_leads_out_of_the_root() {
    let (dir, root) = machine();
    let outside = dir.path().to_str().unwrap();
    symlink(dir.path().join("secret"), root.join("absolute")).unwrap();
    symlink("..", root.join("up")).unwrap();
    for path in ["/absolute", "/up/secret", "/../secret"] {
        let error = packed(&root, path, "name", true).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound, "{path}");
    }
    let file = |name| (EntryType::Regular, name, "");
    for (entries, is_accepted) in [
        (&[file("../secret")][..], false),
        (&[file("up/secret")], true),
        (&[file("absolute")], true),
        (&[(EntryType::Symlink, "out", outside), file("out/secret")], true),
        (&[(EntryType::Link, "hard", "../secret")], false),
        (&[(EntryType::Char, "device", "")], false),
    ] {
        let extracted = extract(&root, "/", Privileges::Drop, &crafted(entries)[..]);
        assert_eq!(extracted.is_ok(), is_accepted, "{entries:?}: {extracted:?}");
    }
    assert_eq!(fs::read(dir.path().join("secret")).unwrap(), b"outside");
    assert_eq!(root.join("secret").metadata().unwrap().permissions().mode() & 0o7777, 0o755);
}

#[test]
fn a_truncated_archive_leaves_the_old_file() {
    let (_dir, root) = machine();
    fs::write(root.join("dump"), "old").unwrap();
    let archive = crafted(&[(EntryType::Regular, "dump", "")]);
    place(&root, "/dump", Privileges::Keep, &archive[..513]).unwrap_err();
    assert_eq!(fs::read(root.join("dump")).unwrap(), b"old");
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
}

#[test]
fn the_file_systems_of_the_kernel_are_not_read() {
    let root = Handle::open(Path::new("/")).unwrap();
    let error = packed(&root, "/proc/version", "version", false).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
}
