//! Read access to a root file system or a context. Paths are relative to the root, and cannot leave it.

use anyhow::{Result, bail, ensure};
use nix::errno::Errno;
use rkube_dockerfile::protocol::{self, Entry};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

/// The number of symbolic links that one path may pass through, as in Linux.
const MAX_LINKS: usize = 40;
/// Linux's `PATH_MAX`. It also bounds the depth of recursion over a tree.
const MAX_PATH_BYTES: usize = 4096;

/// A file of any type.
#[derive(Clone, Debug, PartialEq)]
pub struct Item {
    pub kind: Kind,
    pub attributes: Attributes,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    Directory,
    File(Content),
    Symlink(PathBuf),
    /// A device, a FIFO or a socket, with the type bits of its mode.
    Special {
        format: u32,
        device: u64,
    },
}

/// Where the content of a regular file is.
#[derive(Clone, Debug, PartialEq)]
pub enum Content {
    /// In the cache, under its digest.
    Cached {
        digest: String,
        size: u64,
    },
    /// At a path of the node. `inode` is set if the file has several names.
    Mounted {
        path: PathBuf,
        inode: Option<(u64, u64)>,
    },
    Inline(String),
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Attributes {
    /// The permission bits.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// In Unix seconds.
    pub mtime: i64,
    pub xattrs: Vec<(String, Vec<u8>)>,
}

impl Attributes {
    /// The attributes of a file that root owns.
    pub fn new(mode: u32, mtime: i64) -> Self {
        Self { mode, mtime, ..Self::default() }
    }
}

impl Item {
    /// A directory with mode 0755.
    pub fn directory() -> Self {
        Self { kind: Kind::Directory, attributes: Attributes::new(0o755, 0) }
    }

    pub fn is_directory(&self) -> bool {
        self.kind == Kind::Directory
    }

    /// Describes the file at a path of the node, without following a link at its end.
    pub fn read(path: &Path, metadata: &Metadata) -> io::Result<Self> {
        let kind = match metadata.file_type() {
            kind if kind.is_dir() => Kind::Directory,
            kind if kind.is_symlink() => Kind::Symlink(fs::read_link(path)?),
            kind if kind.is_file() => Kind::File(Content::Mounted {
                path: path.to_owned(),
                inode: (metadata.nlink() > 1).then(|| (metadata.dev(), metadata.ino())),
            }),
            _ => Kind::Special {
                format: metadata.mode() & nix::libc::S_IFMT,
                device: metadata.rdev(),
            },
        };
        let attributes = Attributes {
            mode: metadata.mode() & 0o7777,
            uid: metadata.uid(),
            gid: metadata.gid(),
            mtime: metadata.mtime(),
            xattrs: read_xattrs(path)?,
        };
        Ok(Self { kind, attributes })
    }
}

/// Whether images keep an extended attribute. The others describe the node, such as SELinux labels.
pub fn is_portable_xattr(name: &str) -> bool {
    name == "security.capability" || name.starts_with("user.")
}

/// The portable extended attributes of a file, and those of overlayfs, which are visible only outside of its mounts.
fn read_xattrs(path: &Path) -> io::Result<Vec<(String, Vec<u8>)>> {
    let names = match xattr::list(path) {
        Err(error) if error.kind() == ErrorKind::Unsupported => return Ok(Vec::new()),
        names => names?.filter_map(|name| name.into_string().ok()),
    };
    let mut xattrs = Vec::new();
    for name in names.filter(|name| is_portable_xattr(name) || name.starts_with("trusted.overlay."))
    {
        xattrs.extend(xattr::get(path, &name)?.map(|value| (name, value)));
    }
    xattrs.sort();
    Ok(xattrs)
}

/// A hierarchy of files that does not change while it is read.
pub trait Tree: Send + Sync {
    /// The file at a path whose parents are not symbolic links.
    fn item(&self, path: &Path) -> io::Result<Option<Item>>;

    /// The files in a resolved directory, ordered by name.
    fn children(&self, directory: &Path) -> io::Result<Vec<(OsString, Item)>>;

    /// Resolves symbolic links as if the tree were the root directory. Missing components are kept.
    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let reversed = |path: &Path| -> Vec<OsString> {
            let named =
                |part: &Component| matches!(part, Component::Normal(_) | Component::ParentDir);
            path.components().rev().filter(named).map(|part| part.as_os_str().to_owned()).collect()
        };
        let mut resolved = PathBuf::new();
        let mut rest = reversed(path);
        let mut links = 0;
        while let Some(name) = rest.pop() {
            if name == ".." {
                resolved.pop();
                continue;
            }
            resolved.push(name);
            let Some(Item { kind: Kind::Symlink(target), .. }) = self.item(&resolved)? else {
                continue;
            };
            links += 1;
            if links > MAX_LINKS {
                return Err(Errno::ELOOP.into());
            }
            if target.is_absolute() {
                resolved.clear();
            }
            resolved.pop();
            rest.extend(reversed(&target));
        }
        Ok(resolved)
    }
}

/// A directory of the node.
pub struct Directory(pub PathBuf);

impl Tree for Directory {
    fn item(&self, path: &Path) -> io::Result<Option<Item>> {
        let path = self.0.join(path);
        match fs::symlink_metadata(&path) {
            Ok(metadata) => Item::read(&path, &metadata).map(Some),
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    fn children(&self, directory: &Path) -> io::Result<Vec<(OsString, Item)>> {
        let mut children = Vec::new();
        for entry in fs::read_dir(self.0.join(directory))? {
            let entry = entry?;
            children.push((entry.file_name(), Item::read(&entry.path(), &entry.metadata()?)?));
        }
        children.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(children)
    }
}

/// The files that a client has listed, by directory and name.
#[derive(Default)]
pub struct Context(BTreeMap<OsString, BTreeMap<OsString, Item>>);

impl Context {
    /// # Errors
    /// The entries do not form a tree.
    pub fn new(mut entries: Vec<Entry>) -> Result<Self> {
        // A directory then precedes its files.
        entries.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        let mut context = Self::default();
        for Entry { path, mode, mtime, kind } in entries {
            let is_name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains('\0');
            let is_valid = path.len() < MAX_PATH_BYTES && path.split('/').all(is_name);
            ensure!(is_valid, "the context has the invalid path {path:?}");
            let kind = match kind {
                protocol::Kind::Directory => Kind::Directory,
                protocol::Kind::Symlink { target } => Kind::Symlink(target.into()),
                protocol::Kind::File { digest, size } => {
                    ensure!(protocol::is_file_digest(&digest), "{path:?} has an invalid digest");
                    Kind::File(Content::Cached { digest, size })
                }
            };
            let attributes = Attributes::new(mode & 0o7777, mtime.try_into().unwrap_or(0));
            context.insert(&path, Item { kind, attributes })?;
        }
        Ok(context)
    }

    fn insert(&mut self, path: &str, item: Item) -> Result<()> {
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        if !parent.is_empty() && !self.0.contains_key(OsStr::new(parent)) {
            self.insert(parent, Item::directory())?;
        }
        if item.is_directory() {
            self.0.entry(path.into()).or_default();
        }
        if self.0.entry(parent.into()).or_default().insert(name.into(), item).is_some() {
            bail!("the context lists {path:?} twice, or as a file and as a directory");
        }
        Ok(())
    }
}

impl Tree for Context {
    fn item(&self, path: &Path) -> io::Result<Option<Item>> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Ok(Some(Item::directory()));
        };
        Ok(self.0.get(parent.as_os_str()).and_then(|files| files.get(name)).cloned())
    }

    fn children(&self, directory: &Path) -> io::Result<Vec<(OsString, Item)>> {
        Ok(self.0.get(directory.as_os_str()).cloned().into_iter().flatten().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{context, entry, root};

    #[test]
    fn links_resolve_inside_the_root() {
        let files =
            ["usr/lib/", "lib -> usr/lib", "usr/up -> ../../../etc", "usr/top -> /lib", "a -> a"];
        let directory = root(&files);
        let trees: [&dyn Tree; 2] = [&Directory(directory.path().into()), &context(&files)];
        for tree in trees {
            let resolve = |path: &str| tree.resolve(Path::new(path));
            assert_eq!(resolve("/usr/top/new/file").unwrap(), Path::new("usr/lib/new/file"));
            assert_eq!(resolve("usr/up/passwd").unwrap(), Path::new("etc/passwd"));
            assert_eq!(resolve("/../missing/../lib/..").unwrap(), Path::new("usr"));
            assert_eq!(resolve("a/b").unwrap_err().raw_os_error(), Some(Errno::ELOOP as i32));
        }
    }

    #[test]
    fn context_that_is_not_a_tree_is_rejected() {
        let cases: [&[&str]; 6] =
            [&["../a"], &["/a"], &["a//b"], &["a", "a"], &["a", "a/b"], &["a -> /", "a/etc/b"]];
        for files in cases {
            assert!(
                Context::new(files.iter().map(|file| entry(file)).collect()).is_err(),
                "{files:?}"
            );
        }
        let kind = protocol::Kind::File { size: 0, digest: "../secret".into() };
        assert!(Context::new(vec![Entry { kind, ..entry("a") }]).is_err());
    }
}
