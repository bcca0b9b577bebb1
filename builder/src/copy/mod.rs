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
use anyhow::{Context as _, Result, anyhow};
use rkube_dockerfile::Chmod;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use target::EmptyFile;

/// Waking a thread for each file would cost much of the gain. Up to three batches of files are open at once.
const ENTRIES_PER_BATCH: usize = 32;

/// A copy that still lacks its content.
struct PendingFile {
    source: PathBuf,
    copy: EmptyFile,
}

impl PendingFile {
    fn fill(self) -> Result<()> {
        self.copy.fill(File::open(self.source)?)
    }
}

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
                return self.copy_contents(&path, &selection.contents);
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

    /// Creates the entries in their order, while a second thread fills the files. Each takes about half of the time.
    fn copy_contents(&mut self, directory: &Path, contents: &[(PathBuf, Item)]) -> Result<()> {
        let (batches, queue) = mpsc::sync_channel::<Vec<(PathBuf, PendingFile)>>(1);
        let create = move |entries: &[(PathBuf, Item)]| {
            let mut batch = Vec::new();
            for (name, item) in entries {
                let created = self.create(&directory.join(name), item);
                let pending = created.with_context(|| format!("{name:?}"))?;
                batch.extend(pending.map(|file| (name.clone(), file)));
            }
            Ok(batches.send(batch)?)
        };
        let fill = || {
            let mut files = queue.into_iter().flatten();
            files.try_for_each(|(name, file)| file.fill().with_context(|| format!("{name:?}")))
        };
        thread::scope(|scope| {
            let filling = thread::Builder::new().spawn_scoped(scope, fill)?;
            // This drops the sender, which ends the queue.
            let created = contents.chunks(ENTRIES_PER_BATCH).try_for_each(create);
            filling.join().map_err(|_| anyhow!("the thread panicked"))?.and(created)
        })
    }

    fn copy_item(&mut self, path: &Path, item: &Item) -> Result<()> {
        self.create(path, item)?.map_or(Ok(()), PendingFile::fill)
    }

    /// Creates an item. If its content is in another file, the caller must fill it.
    fn create(&mut self, path: &Path, item: &Item) -> Result<Option<PendingFile>> {
        let attributes = &self.attributes(item);
        let target = &mut self.target;
        let mut pending = None;
        match &item.kind {
            Kind::Directory => target.directory(path, attributes)?,
            Kind::Symlink(link) => target.symlink(path, attributes, link)?,
            Kind::Special { format, device } => {
                target.special(path, attributes, *format, *device)?
            }
            Kind::File(Content::Inline(text)) => target.file(path, attributes, text.as_bytes())?,
            Kind::File(Content::Cached { digest, .. }) => {
                pending = Some(self.cached_files.join(digest));
            }
            Kind::File(Content::Mounted { path: source, inode }) => {
                match inode.and_then(|inode| self.links.get(&inode)) {
                    Some(first) => target.hard_link(path, first)?,
                    None => {
                        self.links.extend(inode.map(|inode| (inode, path.to_owned())));
                        pending = Some(source.clone());
                    }
                }
            }
        }
        let Some(source) = pending else { return Ok(None) };
        Ok(Some(PendingFile { source, copy: target.empty_file(path, attributes)? }))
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
