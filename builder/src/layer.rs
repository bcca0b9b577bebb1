//! Converts the upper directory of an overlay to a layer. Unlike a comparison of two trees, this takes time only for
//! the files that changed.

use crate::digest::Hasher;
use crate::tree::{Attributes, Content, Directory, Item, Kind, Tree};
use anyhow::{Result, ensure};
use nix::libc::{S_IFBLK, S_IFCHR, S_IFIFO};
use nix::sys::stat::{major, minor};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use tar::{EntryType, Header};

const WHITEOUT_PREFIX: &str = ".wh.";
const OPAQUE_MARKER: &str = ".wh..wh..opq";

/// The upper directory of an unmounted overlay.
pub struct Upper {
    pub path: PathBuf,
    /// The prefix of overlayfs's own extended attributes.
    pub namespace: &'static str,
}

/// The entries of a layer, in order.
#[derive(Default)]
pub struct Changes(Vec<(PathBuf, Change)>);

enum Change {
    Item(Item),
    /// An empty file that hides files of lower layers.
    Marker,
}

/// Fails for a name that would delete a file of a lower layer when the image is unpacked.
pub fn check_name(name: &OsStr) -> Result<()> {
    ensure!(
        !name.as_bytes().starts_with(WHITEOUT_PREFIX.as_bytes()),
        "an image cannot contain {name:?}, because a name that begins with {WHITEOUT_PREFIX:?} marks a deleted file"
    );
    Ok(())
}

impl Upper {
    /// Lists the changes. Returns `None` if the directory does not describe them fully, because it refers to a renamed
    /// directory or to the content of a lower file (the mount options `redirect_dir` and `metacopy`).
    pub fn changes(&self) -> Result<Option<Changes>> {
        let tree = Directory(self.path.clone());
        let mut changes = Vec::new();
        let mut is_complete = true;
        let mut pending = vec![(PathBuf::new(), tree.children(Path::new(""))?.into_iter())];
        while let Some((directory, children)) = pending.last_mut() {
            let Some((name, mut item)) = children.next() else {
                pending.pop();
                continue;
            };
            if item.kind == (Kind::Special { format: S_IFCHR, device: 0 }) {
                let whiteout = OsString::from_iter([OsStr::new(WHITEOUT_PREFIX), &name]);
                changes.push((directory.join(whiteout), Change::Marker));
                continue;
            }
            check_name(&name)?;
            let path = directory.join(name);
            let mut is_opaque = false;
            item.attributes.xattrs.retain(|(name, value)| {
                match name.strip_prefix(self.namespace) {
                    Some("opaque") => is_opaque = value == b"y",
                    Some("redirect" | "metacopy") => is_complete = false,
                    Some(_) => {}
                    None => return true,
                }
                false
            });
            if item.is_directory() {
                pending.push((path.clone(), tree.children(&path)?.into_iter()));
            }
            let marker = is_opaque.then(|| (path.join(OPAQUE_MARKER), Change::Marker));
            changes.push((path, Change::Item(item)));
            changes.extend(marker);
        }
        Ok(is_complete.then_some(Changes(changes)))
    }
}

impl Changes {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A digest of the names and attributes, without the times of directories, which creating a file changes.
    pub fn digest(&self) -> String {
        let mut hasher = Hasher::new();
        for (path, change) in &self.0 {
            hasher.field(path.as_os_str().as_bytes());
            if let Change::Item(item) = change {
                let mtime = if item.is_directory() { 0 } else { item.attributes.mtime };
                let attributes = Attributes { mtime, ..item.attributes.clone() };
                hasher.field(format!("{attributes:?}").as_bytes());
            }
        }
        hasher.finish()
    }

    /// Writes the layer as an uncompressed tar archive.
    pub fn write(&self, output: impl Write) -> io::Result<()> {
        let mut archive = tar::Builder::new(output);
        let mut first_names = BTreeMap::new();
        for (path, change) in &self.0 {
            let mut header = Header::new_gnu();
            header.set_size(0);
            let Change::Item(Item { kind, attributes }) = change else {
                header.set_mode(0o600);
                header.set_uid(0);
                header.set_gid(0);
                archive.append_data(&mut header, path, io::empty())?;
                continue;
            };
            header.set_mode(attributes.mode);
            header.set_uid(attributes.uid.into());
            header.set_gid(attributes.gid.into());
            header.set_mtime(attributes.mtime.try_into().unwrap_or(0));
            let mut link = None;
            let mut file = None;
            let kind = match kind {
                Kind::Directory => EntryType::Directory,
                Kind::Symlink(target) => {
                    link = Some(target);
                    EntryType::Symlink
                }
                Kind::File(Content::Mounted { path: source, inode }) => {
                    let first = inode.map(|inode| *first_names.entry(inode).or_insert(path));
                    link = first.filter(|first| *first != path);
                    file = link.is_none().then(|| File::open(source)).transpose()?;
                    if link.is_some() { EntryType::Link } else { EntryType::Regular }
                }
                Kind::File(_) => unreachable!("an upper directory has only mounted files"),
                Kind::Special { format, device } => {
                    header.set_device_major(major(*device) as u32)?;
                    header.set_device_minor(minor(*device) as u32)?;
                    match *format {
                        S_IFCHR => EntryType::Char,
                        S_IFBLK => EntryType::Block,
                        S_IFIFO => EntryType::Fifo,
                        // An archive cannot hold a socket, which is useless without its process anyway.
                        _ => continue,
                    }
                }
            };
            header.set_entry_type(kind);
            let xattrs = attributes.xattrs.iter();
            let mut records = Vec::from_iter(
                xattrs.map(|(name, value)| (format!("SCHILY.xattr.{name}"), value.as_slice())),
            );
            if let Some(target) = link.map(|target| target.as_os_str().as_bytes())
                && header.set_link_name_literal(target).is_err()
            {
                records.push(("linkpath".into(), target));
            }
            archive.append_pax_extensions(records.iter().map(|(key, value)| (&**key, *value)))?;
            match file {
                Some(file) => {
                    header.set_size(file.metadata()?.len());
                    archive.append_data(&mut header, path, file)?;
                }
                None => archive.append_data(&mut header, path, io::empty())?,
            }
        }
        archive.into_inner()?.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::root;

    /// Tests without privileges can set only the attributes of the `user` namespace.
    fn changes(directory: &Path) -> Result<Option<Changes>> {
        Upper { path: directory.to_owned(), namespace: "user.overlay." }.changes()
    }

    fn entries(directory: &Path) -> Vec<String> {
        let mut layer = Vec::new();
        changes(directory).unwrap().unwrap().write(&mut layer).unwrap();
        let describe = |mut entry: tar::Entry<&[u8]>| {
            let kind = entry.header().entry_type();
            let mut text = format!("{kind:?} {}", entry.path().unwrap().display());
            text.extend(entry.link_name().unwrap().map(|target| format!(" {}", target.display())));
            let records = entry.pax_extensions().unwrap().into_iter().flatten().map(Result::unwrap);
            text.extend(records.map(|record| format!(" +{}", record.key().unwrap())));
            text
        };
        tar::Archive::new(layer.as_slice())
            .entries()
            .unwrap()
            .map(Result::unwrap)
            .map(describe)
            .collect()
    }

    #[test]
    fn deletions_become_whiteouts() {
        use nix::sys::stat::{Mode, SFlag, mknod};
        let upper = root(&["etc/", "var/-first"]);
        mknod(&upper.path().join("etc/gone"), SFlag::S_IFCHR, Mode::empty(), 0).unwrap();
        xattr::set(upper.path().join("var"), "user.overlay.opaque", b"y").unwrap();
        let expected = [
            "Directory etc",
            "Regular etc/.wh.gone",
            "Directory var",
            "Regular var/.wh..wh..opq",
            "Regular var/-first",
        ];
        assert_eq!(entries(upper.path()), expected);
    }

    #[test]
    fn links_long_names_and_xattrs_are_kept() {
        let long = "x".repeat(200);
        let upper = root(&["a", "c -> ./a//", &format!("d -> {long}"), &long]);
        std::fs::hard_link(upper.path().join("a"), upper.path().join("b")).unwrap();
        xattr::set(upper.path().join(&long), "user.note", b"1").unwrap();
        xattr::set(upper.path().join(&long), "user.overlay.origin", b"1").unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(upper.path().join("socket")).unwrap();
        let expected = [
            "Regular a".to_owned(),
            "Link b a".to_owned(),
            "Symlink c ./a//".to_owned(),
            format!("Symlink d {long} +linkpath"),
            format!("Regular {long} +SCHILY.xattr.user.note"),
        ];
        assert_eq!(entries(upper.path()), expected);
    }

    #[test]
    fn digest_covers_markers_and_the_times_of_files_but_not_those_of_directories() {
        let upper = root(&["a/b"]);
        let digest = || changes(upper.path()).unwrap().unwrap().digest();
        let touch = |name| {
            File::open(upper.path().join(name))
                .unwrap()
                .set_modified(std::time::UNIX_EPOCH)
                .unwrap()
        };
        let first = digest();
        touch("a");
        assert_eq!(digest(), first);
        touch("a/b");
        let second = digest();
        xattr::set(upper.path().join("a"), "user.overlay.opaque", b"y").unwrap();
        assert!(first != second && second != digest());
    }

    #[test]
    fn references_to_lower_files_need_a_comparison() {
        for name in ["user.overlay.redirect", "user.overlay.metacopy"] {
            let upper = root(&["moved/"]);
            xattr::set(upper.path().join("moved"), name, b"/old").unwrap();
            assert!(changes(upper.path()).unwrap().is_none());
        }
    }

    #[test]
    fn file_named_like_a_whiteout_is_rejected() {
        let error = changes(root(&["etc/.wh.passwd"]).path()).err().unwrap();
        assert!(error.to_string().contains("\".wh.passwd\""), "{error}");
    }
}
