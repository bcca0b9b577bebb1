//! Lists the files of a context that a build can read. Symbolic links are listed, never followed.

use super::digests::{self, Stamp};
use super::inputs::unreadable;
use crate::error::{Error, Result};
use crate::platform;
use rkube_dockerfile::ContextFilter;
use rkube_dockerfile::ignore::Ignore;
use rkube_dockerfile::protocol::{Entry, Kind};
use std::fs::{self, Metadata};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// A context on this machine.
#[derive(Clone)]
pub struct Directory {
    /// `None` for the main context.
    pub name: Option<String>,
    pub root: PathBuf,
    pub ignore: Ignore,
    pub filter: ContextFilter,
}

#[derive(Default)]
pub struct Listing {
    /// A directory precedes its contents.
    pub entries: Vec<Entry>,
    pub warnings: Vec<String>,
}

impl Directory {
    /// Lists and hashes the files. Digests are remembered in `cache`.
    pub fn scan(&self, cache: Option<&Path>) -> Result<Listing> {
        let everything = ContextFilter::everything();
        let mut walk = self.walk(&self.filter)?;
        if walk.source_has_link && !self.filter.is_everything() {
            walk = self.walk(&everything)?;
        }
        let Walk { mut listing, stamps, .. } = walk;
        let files = listing.entries.iter_mut().filter_map(|entry| match &mut entry.kind {
            Kind::File { digest, .. } => Some((entry.path.as_str(), digest)),
            _ => None,
        });
        let files =
            files.zip(stamps).map(|((path, digest), stamp)| digests::File { path, stamp, digest });
        let cache = cache.map(|directory| directory.join(self.cache_name()));
        digests::fill(&self.root, files.collect(), cache.as_deref())?;
        Ok(listing)
    }

    /// Builds that read different parts of one directory must not replace each other's digests.
    fn cache_name(&self) -> String {
        let mut hasher = DefaultHasher::new();
        (self.root.canonicalize().ok(), &self.ignore, &self.filter).hash(&mut hasher);
        format!("{:016x}.json", hasher.finish())
    }

    fn walk<'a>(&'a self, filter: &'a ContextFilter) -> Result<Walk<'a>> {
        let listing = Listing::default();
        let mut walk =
            Walk { directory: self, filter, listing, stamps: Vec::new(), source_has_link: false };
        walk.visit("")?;
        Ok(walk)
    }
}

struct Walk<'a> {
    directory: &'a Directory,
    filter: &'a ContextFilter,
    listing: Listing,
    /// One for each file in the listing.
    stamps: Vec<Stamp>,
    /// Whether a source is, or passes through, a symbolic link, whose target the filter may leave out.
    source_has_link: bool,
}

impl Walk<'_> {
    /// Adds the contents of a directory.
    fn visit(&mut self, directory: &str) -> Result<()> {
        let Directory { root, ignore, .. } = self.directory;
        let children = match self.children(directory) {
            Ok(children) => children,
            // Only an exception in the ignore file led here.
            Err(e) if e.kind() == ErrorKind::PermissionDenied && ignore.excludes(directory) => {
                Vec::new()
            }
            Err(e) => {
                let path = root.join(directory);
                return Err(Error::msg(format!(
                    "failed to list {path:?}: {e}; .dockerignore can exclude it"
                )));
            }
        };
        for (path, metadata) in children {
            if metadata.is_dir() {
                let before = self.listing.entries.len();
                self.add(path.clone(), &metadata, Kind::Directory);
                self.visit(&path)?;
                if self.listing.entries.len() == before + 1 && ignore.excludes(&path) {
                    self.listing.entries.pop();
                }
            } else if metadata.is_symlink() {
                self.source_has_link |= self.filter.leads_to_source(&path);
                let link = root.join(&path);
                let target = link_target(&link).map_err(|e| unreadable(&link, &e))?;
                self.add(path, &metadata, Kind::Symlink { target });
            } else if metadata.is_file() {
                self.stamps.push(Stamp::of(&metadata));
                self.add(
                    path,
                    &metadata,
                    Kind::File { size: metadata.len(), digest: String::new() },
                );
            } else {
                let path = root.join(path);
                self.listing
                    .warnings
                    .push(format!("{path:?} is a socket, pipe or device, and is not sent"));
            }
        }
        Ok(())
    }

    /// The children that may be needed, in the order of their names.
    fn children(&self, directory: &str) -> io::Result<Vec<(String, Metadata)>> {
        let Directory { root, ignore, .. } = self.directory;
        let mut children = Vec::new();
        for child in fs::read_dir(root.join(directory))? {
            let child = child?;
            let name = child.file_name();
            let kind = child.file_type()?;
            let separator = if directory.is_empty() { "" } else { "/" };
            let path = [directory, separator, &name.to_string_lossy()].concat();
            let is_selected = self.filter.includes(&path)
                || !kind.is_file() && self.filter.leads_to_source(&path);
            if !is_selected
                || if kind.is_dir() { ignore.prunes(&path) } else { ignore.excludes(&path) }
            {
                continue;
            }
            if name.to_str().is_none() {
                return Err(io::Error::other(format!("the name {name:?} is not UTF-8")));
            }
            match child.metadata() {
                Ok(metadata) => children.push((path, metadata)),
                // Editors create and remove files all the time.
                Err(e) if e.kind() == ErrorKind::NotFound => {}
                Err(e) => return Err(e),
            }
        }
        children.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        Ok(children)
    }

    fn add(&mut self, path: String, metadata: &Metadata, kind: Kind) {
        // Windows has no execute bit, so Docker sets it on every file.
        let mode = platform::mode(metadata) | if cfg!(windows) { 0o111 } else { 0 };
        let modified =
            metadata.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        self.listing.entries.push(Entry {
            path,
            mode,
            mtime: modified.unwrap_or_default().as_secs(),
            kind,
        });
    }
}

fn link_target(link: &Path) -> io::Result<String> {
    let target = fs::read_link(link)?.into_os_string().into_string();
    let target =
        target.map_err(|target| io::Error::other(format!("its target {target:?} is not UTF-8")))?;
    Ok(if cfg!(windows) { target.replace('\\', "/") } else { target })
}
