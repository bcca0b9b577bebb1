//! `COPY` and `ADD`: writes selected files into a mounted snapshot.

mod archive;
mod select;
mod split;
mod target;
#[cfg(test)]
mod tests;

pub use select::{Query, Selection, digest_of};
pub use split::split;
pub use target::{Target, set_attributes};

use crate::tree::{Attributes, Content, Item, Kind};
use crate::users::Owner;
use anyhow::{Context as _, Result};
use rkube_dockerfile::Chmod;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

/// Executes one instruction.
pub struct Copier {
    target: Target,
    /// The directory of [`Content::Cached`] files.
    cached_files: PathBuf,
    owner: Option<Owner>,
    chmod: Option<Chmod>,
    /// The first copy of each source file that has several names.
    links: BTreeMap<(u64, u64), PathBuf>,
}

impl Copier {
    pub fn new(
        target: Target,
        cached_files: PathBuf,
        owner: Option<Owner>,
        chmod: Option<Chmod>,
    ) -> Self {
        Self { target, cached_files, owner, chmod, links: BTreeMap::new() }
    }

    /// Copies a file, the contents of a directory or, with `unpack`, the contents of an archive.
    pub fn copy(&mut self, selection: &Selection, destination: &str, unpack: bool) -> Result<()> {
        // This source may replace the files of the previous one.
        self.links.clear();
        let copied = self.copy_selection(selection, destination, unpack);
        copied.with_context(|| {
            if selection.name.is_empty() {
                format!("failed to copy to {destination:?}")
            } else {
                format!("failed to copy {:?} to {destination:?}", selection.name)
            }
        })
    }

    pub fn finish(self) -> Result<()> {
        self.target.finish()
    }

    fn copy_selection(
        &mut self,
        selection: &Selection,
        destination: &str,
        unpack: bool,
    ) -> Result<()> {
        let path = self.target.resolve(Path::new(destination.trim_matches('/')))?;
        let is_directory = self.target.is_directory(&path)?;
        let archive = match &selection.item.kind {
            Kind::Directory => {
                let host = self.target.create_directories(&path)?;
                if !is_directory && self.chmod.is_some() {
                    set_attributes(&host, &self.attributes(&Item::directory()))?;
                }
                return selection.contents.iter().try_for_each(|(name, item)| {
                    self.copy_item(&path.join(name), item).with_context(|| format!("{name:?}"))
                });
            }
            Kind::File(Content::Cached { digest, .. }) if unpack => {
                archive::open(&self.cached_files.join(digest))?
            }
            Kind::File(Content::Mounted { path, .. }) if unpack => archive::open(path)?,
            _ => None,
        };
        match archive {
            Some(archive) => archive::extract(archive, &mut self.target, &path, self.owner),
            None if is_directory || destination.ends_with('/') => {
                self.copy_item(&path.join(&selection.name), &selection.item)
            }
            None => self.copy_item(&path, &selection.item),
        }
    }

    fn copy_item(&mut self, path: &Path, item: &Item) -> Result<()> {
        let attributes = &self.attributes(item);
        let target = &mut self.target;
        match &item.kind {
            Kind::Directory => target.directory(path, attributes),
            Kind::Symlink(link) => target.symlink(path, attributes, link),
            Kind::Special { format, device } => target.special(path, attributes, *format, *device),
            Kind::File(Content::Inline(text)) => target.file(path, attributes, text.as_bytes()),
            Kind::File(Content::Cached { digest, .. }) => {
                target.file(path, attributes, File::open(self.cached_files.join(digest))?)
            }
            Kind::File(Content::Mounted { path: source, inode }) => {
                if let Some(first) = inode.and_then(|inode| self.links.get(&inode)) {
                    return target.hard_link(path, first);
                }
                self.links.extend(inode.map(|inode| (inode, path.to_owned())));
                target.file(path, attributes, File::open(source)?)
            }
        }
    }

    /// The attributes of a file's copy.
    fn attributes(&self, item: &Item) -> Attributes {
        let mut attributes = item.attributes.clone();
        (attributes.uid, attributes.gid) = self.owner.unwrap_or((attributes.uid, attributes.gid));
        if let Some(chmod) = &self.chmod {
            attributes.mode = chmod.apply(attributes.mode, item.is_directory());
        }
        attributes
    }
}
