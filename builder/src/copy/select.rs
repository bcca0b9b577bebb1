//! Selects the files that one source of `COPY`, `ADD` or a bind mount stands for.

use crate::digest::{self, Hasher};
use crate::tree::{Content, Item, Kind, Tree};
use anyhow::{Context as _, Result, anyhow};
use rkube_dockerfile::ignore::Ignore;
use rkube_dockerfile::pattern::Pattern;
use serde::Serialize;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A source and the flags that affect which files it selects.
#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Query {
    /// An absolute path without `.` or `..`.
    pub path: String,
    pub wildcard: bool,
    /// With `--parents`, the number of leading components that the destination omits.
    pub pivot: Option<usize>,
    pub exclude: Vec<String>,
}

/// A file, or a directory with its contents.
#[derive(Debug)]
pub struct Selection {
    pub name: OsString,
    pub item: Item,
    /// The files below a directory, by relative path. A directory precedes its files.
    pub contents: Vec<(PathBuf, Item)>,
}

impl Query {
    /// A query for exactly one path.
    pub fn plain(path: &str) -> Self {
        Self { path: path.to_owned(), ..Self::default() }
    }

    /// # Errors
    /// A path without wildcards does not exist.
    pub fn select(&self, tree: &dyn Tree) -> Result<Vec<Selection>> {
        let exclude = Ignore::new(&self.exclude).map_err(|why| anyhow!("--exclude: {why}"))?;
        let walk = Walk { tree, exclude: (!self.exclude.is_empty()).then_some(&exclude) };
        let matches = if self.wildcard {
            self.matches(tree)?
        } else {
            vec![PathBuf::from(self.path.trim_start_matches('/'))]
        };
        let Some(pivot) = self.pivot else {
            return matches.iter().filter_map(|path| walk.select(path).transpose()).collect();
        };
        let mut contents = Vec::new();
        let mut parents = BTreeSet::new();
        for path in matches {
            walk.select_with_parents(&path, pivot, &mut parents, &mut contents)?;
        }
        Ok(vec![Selection { name: OsString::new(), item: Item::directory(), contents }])
    }

    /// The paths that match the pattern. Links are followed only before the first wildcard.
    fn matches(&self, tree: &dyn Tree) -> Result<Vec<PathBuf>> {
        let parse = if self.pivot.is_some() { Pattern::recursive } else { Pattern::new };
        let pattern = parse(&self.path).map_err(|why| anyhow!("{:?}: {why}", self.path))?;
        let parent = self.path.rsplit_once('/').unwrap_or_default().0;
        let names = parent.split('/').filter(|name| !name.is_empty());
        let prefix =
            PathBuf::from_iter(names.take_while(|name| !name.contains(['*', '?', '[', '\\'])));
        let start = tree.resolve(&prefix)?;
        let mut matches = Vec::new();
        let mut pending = Vec::new();
        if tree.item(&start)?.is_some_and(|item| item.is_directory()) {
            pending.push((prefix, start));
        }
        while let Some((directory, resolved)) = pending.pop() {
            for (name, item) in tree.children(&resolved)? {
                let path = directory.join(&name);
                if pattern.matches(&path.to_string_lossy()) {
                    matches.push(path);
                } else if item.is_directory() && pattern.may_match_below(&path.to_string_lossy()) {
                    pending.push((path, resolved.join(name)));
                }
            }
        }
        matches.sort();
        Ok(matches)
    }
}

struct Walk<'a> {
    tree: &'a dyn Tree,
    exclude: Option<&'a Ignore>,
}

impl Walk<'_> {
    /// Selects what a path refers to, unless it is an excluded file.
    fn select(&self, path: &Path) -> Result<Option<Selection>> {
        let resolved = self.tree.resolve(path).with_context(|| quoted(path))?;
        let item = self.existing(&resolved, path)?;
        let mut contents = Vec::new();
        let name = path.file_name().unwrap_or_default().to_owned();
        if item.is_directory() {
            self.descend(resolved, PathBuf::new(), &mut contents)?;
        } else if self.excludes(Path::new(&name)) {
            return Ok(None);
        }
        Ok(Some(Selection { name, item, contents }))
    }

    /// Adds a path with those of its parents that follow the pivot. A link at its end is copied as a link.
    fn select_with_parents(
        &self,
        path: &Path,
        pivot: usize,
        parents: &mut BTreeSet<PathBuf>,
        contents: &mut Vec<(PathBuf, Item)>,
    ) -> Result<()> {
        let relative = |path: &Path| PathBuf::from_iter(path.components().skip(pivot));
        let is_kept = |path: &&Path| path.components().count() > pivot;
        let resolved = match (path.parent(), path.file_name()) {
            (Some(parent), Some(name)) if is_kept(&path) => self.tree.resolve(parent)?.join(name),
            _ => self.tree.resolve(path)?,
        };
        let item = self.existing(&resolved, path)?;
        let is_directory = item.is_directory();
        if is_kept(&path) && !self.excludes(&relative(path)) {
            for parent in Vec::from_iter(path.ancestors().skip(1).filter(is_kept)).into_iter().rev()
            {
                if parents.insert(parent.to_owned()) {
                    let item = self.existing(&self.tree.resolve(parent)?, parent)?;
                    contents.push((relative(parent), item));
                }
            }
            contents.push((relative(path), item));
        }
        if is_directory { self.descend(resolved, relative(path), contents) } else { Ok(()) }
    }

    /// Adds the files below a resolved directory, with `prefix` in place of the directory's path.
    fn descend(
        &self,
        directory: PathBuf,
        prefix: PathBuf,
        contents: &mut Vec<(PathBuf, Item)>,
    ) -> Result<()> {
        let mut pending = vec![(directory, prefix)];
        while let Some((directory, prefix)) = pending.pop() {
            for (name, item) in self.tree.children(&directory)? {
                let path = prefix.join(&name);
                let is_pruned = || self.exclude.is_some_and(|e| e.prunes(&path.to_string_lossy()));
                if item.is_directory() && !is_pruned() {
                    pending.push((directory.join(name), path.clone()));
                }
                if !self.excludes(&path) {
                    contents.push((path, item));
                }
            }
        }
        Ok(())
    }

    fn existing(&self, resolved: &Path, path: &Path) -> Result<Item> {
        self.tree.item(resolved)?.with_context(|| format!("{}: not found", quoted(path)))
    }

    fn excludes(&self, path: &Path) -> bool {
        self.exclude.is_some_and(|exclude| exclude.excludes(&path.to_string_lossy()))
    }
}

fn quoted(path: &Path) -> String {
    format!("{:?}", Path::new("/").join(path))
}

impl Selection {
    /// A single file.
    pub fn file(name: &str, item: Item) -> Self {
        Self { name: name.into(), item, contents: Vec::new() }
    }

    /// The file or directory and everything below it.
    fn items(&self) -> impl Iterator<Item = (&Path, &Item)> {
        let contents = self.contents.iter().map(|(path, item)| (path.as_path(), item));
        std::iter::once((Path::new(&self.name), &self.item)).chain(contents)
    }

    /// The digests of the files that must be in the cache.
    pub fn cached_files(&self) -> impl Iterator<Item = &String> {
        self.items().filter_map(|(_, item)| match &item.kind {
            Kind::File(Content::Cached { digest, .. }) => Some(digest),
            _ => None,
        })
    }
}

/// A digest of everything about the selected files except their times.
pub fn digest_of(selections: &[Selection]) -> Result<String> {
    let mut hasher = Hasher::new();
    for selection in selections {
        hasher.field(&selection.contents.len().to_le_bytes());
        for (path, Item { kind, attributes }) in selection.items() {
            let text;
            let (tag, content): (u32, &[u8]) = match kind {
                Kind::Directory => (0, &[]),
                Kind::File(Content::Cached { digest, .. }) => (1, digest.as_bytes()),
                Kind::File(Content::Mounted { path, .. }) => {
                    text = digest::copy(File::open(path)?, std::io::sink())?.0;
                    (1, text.as_bytes())
                }
                Kind::File(Content::Inline(content)) => (2, content.as_bytes()),
                Kind::Symlink(target) => (3, target.as_os_str().as_bytes()),
                Kind::Special { format, device } => (*format, &device.to_le_bytes()),
            };
            let xattrs = attributes.xattrs.len() as u32;
            let numbers = [tag, attributes.mode, attributes.uid, attributes.gid, xattrs];
            hasher.field(path.as_os_str().as_bytes());
            hasher.field(numbers.map(u32::to_le_bytes).as_flattened());
            hasher.field(content);
            for (name, value) in &attributes.xattrs {
                hasher.field(name.as_bytes());
                hasher.field(value);
            }
        }
    }
    Ok(hasher.finish())
}
