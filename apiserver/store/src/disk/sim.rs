//! An in-memory disk that can lose unsynced data, tear writes, fail and fill up.
//!
//! Each file has its durable content and the writes since its last sync. Each directory has its durable entries and the
//! changes since its last sync. A power loss preserves the durable data and a random part of the rest: whole writes, or
//! single sectors of them, in any order. File contents are copy-on-write between copies of a disk.

use super::{Disk, DiskFile};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const SECTOR_BYTES: usize = 512;

/// A fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The operation and all later ones fail without effect, as if the process had died.
    Crash,
    /// The operation fails with EIO, once.
    Io,
}

/// A simulated disk. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct SimDisk(Arc<Mutex<Inner>>);

#[derive(Clone, Default)]
struct Inner {
    /// All files ever created, by number; names point here.
    files: BTreeMap<u64, SimFile>,
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    /// Changes since their directory's last sync.
    dir_changes: Vec<DirChange>,
    next: u64,
    /// The number of mutating operations so far.
    operations: u64,
    /// The number of reads so far.
    reads: u64,
    fault: Option<(u64, Fault)>,
    failing_read: Option<u64>,
    crashed: bool,
    /// The maximum total size of all files.
    capacity: Option<u64>,
    /// A copy of the disk before each sync, if recording is enabled.
    before_syncs: Option<Vec<SimDisk>>,
}

#[derive(Clone, Default)]
struct SimFile {
    content: Arc<Vec<u8>>,
    durable: Arc<Vec<u8>>,
    /// The number of zero bytes allocated since the last sync.
    allocated: usize,
    /// The offset and data of each write since the last sync.
    pending: Vec<(usize, Arc<[u8]>)>,
}

/// A directory change: the file that each name now refers to, if any. A rename is one change of two names.
#[derive(Clone)]
struct DirChange(Vec<(PathBuf, Option<u64>)>);

/// A part of the unsynced data that a power loss may keep or lose independently.
#[derive(Clone)]
enum Unsynced {
    Allocation(u64, usize),
    Sector(u64, usize, Arc<[u8]>),
    DirChange(DirChange),
}

impl SimDisk {
    /// Injects a fault into the operation with this number, counted from the disk's creation.
    pub(crate) fn fail_at(&self, operation: u64, fault: Fault) {
        self.0.lock().fault = Some((operation, fault));
    }

    /// Cancels the pending fault.
    pub(crate) fn cancel_fault(&self) {
        self.0.lock().fault = None;
    }

    pub(crate) fn operations(&self) -> u64 {
        self.0.lock().operations
    }

    #[cfg(test)]
    /// Fails the read with this number, counted from the disk's creation, with EIO.
    pub(crate) fn fail_read(&self, read: u64) {
        self.0.lock().failing_read = Some(read);
    }

    #[cfg(test)]
    pub(crate) fn reads(&self) -> u64 {
        self.0.lock().reads
    }

    /// Sets the maximum total size of all files; `None` for no limit.
    pub(crate) fn limit(&self, bytes: Option<u64>) {
        self.0.lock().capacity = bytes;
    }

    pub(crate) fn used(&self) -> u64 {
        self.0.lock().used()
    }

    /// Simulates a process restart without a reboot: everything written is kept.
    pub(crate) fn restart(&self) {
        let mut inner = self.0.lock();
        inner.crashed = false;
        inner.fault = None;
    }

    /// Simulates a power loss: unsynced data is kept, lost or torn, depending on the seed.
    pub(crate) fn power_loss(&self, seed: u64) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut inner = self.0.lock();
        inner.crashed = false;
        inner.fault = None;
        let seen = std::mem::take(&mut inner.names);
        // A directory that was not synced has its old names, or the new ones.
        let kept = if random.random_bool(0.5) { inner.durable_names.clone() } else { seen };
        inner.set_names(kept);
        for file in inner.files.values_mut() {
            file.lose_unsynced(&mut random);
        }
    }

    #[cfg(test)]
    /// The number of unsynced parts that a power loss may keep or lose independently: dirty sectors and directory
    /// changes.
    pub(crate) fn unsynced(&self) -> usize {
        self.0.lock().unsynced().len()
    }

    /// An independent copy of the disk after a power loss that keeps the parts for whose number `keep` returns true.
    pub(crate) fn after_loss(&self, mut keep: impl FnMut(usize) -> bool) -> Self {
        let inner = self.0.lock();
        let parts = inner.unsynced();
        let mut left = Inner { operations: 0, next: inner.next, ..Inner::default() };
        let file = |file: &SimFile| SimFile {
            content: file.durable.clone(),
            durable: file.durable.clone(),
            ..SimFile::default()
        };
        left.files = inner.files.iter().map(|(number, found)| (*number, file(found))).collect();
        let mut names = inner.durable_names.clone();
        for (place, part) in parts.into_iter().enumerate() {
            match part {
                _ if !keep(place) => {}
                Unsynced::Allocation(number, bytes) => left.file(number).allocate(bytes),
                Unsynced::Sector(number, offset, bytes) => {
                    apply(&mut left.file(number).content, &bytes, offset);
                }
                Unsynced::DirChange(change) => change.apply(&mut names),
            }
        }
        left.files.values_mut().for_each(SimFile::sync);
        left.set_names(names);
        Self(Arc::new(Mutex::new(left)))
    }

    #[cfg(test)]
    /// Starts recording a copy of the disk before each sync.
    pub(crate) fn record(&self) {
        self.0.lock().before_syncs = Some(Vec::new());
    }

    #[cfg(test)]
    /// Returns the recorded disks: independent copies that include their unsynced data.
    pub(crate) fn recorded(&self) -> Vec<Self> {
        self.0.lock().before_syncs.clone().unwrap_or_default()
    }

    /// Flips one bit of a file.
    pub(crate) fn flip(&self, path: &Path, bit: usize) {
        let mut inner = self.0.lock();
        let number = inner.names[path];
        let file = inner.files.get_mut(&number).unwrap();
        Arc::make_mut(&mut file.content)[bit / 8] ^= 1 << (bit % 8);
        file.durable = file.content.clone();
    }

    pub(crate) fn content(&self, path: &Path) -> Vec<u8> {
        let inner = self.0.lock();
        inner.files[&inner.names[path]].content.to_vec()
    }

    #[cfg(test)]
    /// Every file and its content.
    pub(crate) fn all(&self) -> BTreeMap<PathBuf, Arc<Vec<u8>>> {
        let inner = self.0.lock();
        let content = |number: &u64| inner.files[number].content.clone();
        inner.names.iter().map(|(path, number)| (path.clone(), content(number))).collect()
    }

    /// Returns an independent disk with the currently visible contents of this one.
    #[cfg(test)]
    pub(crate) fn copy(&self) -> Self {
        self.after_loss(|_| true)
    }

    fn change<T>(&self, change: impl FnOnce(&mut Inner) -> Result<T>) -> Result<T> {
        let mut inner = self.0.lock();
        if inner.crashed {
            return Err(Error::other("the process is dead"));
        }
        inner.operations += 1;
        let now = inner.operations;
        match inner.fault.take_if(|(at, _)| *at == now) {
            Some((_, Fault::Crash)) => {
                inner.crashed = true;
                Err(Error::other("the process dies here"))
            }
            Some((_, Fault::Io)) => Err(Error::other("injected EIO")),
            None => change(&mut inner),
        }
    }

    fn sync<T>(&self, sync: impl FnOnce(&mut Inner) -> Result<T>) -> Result<T> {
        self.change(|inner| {
            if let Some(mut kept) = inner.before_syncs.take() {
                kept.push(Self(Arc::new(Mutex::new(inner.clone()))));
                inner.before_syncs = Some(kept);
            }
            sync(inner)
        })
    }

    fn read<T>(&self, read: impl FnOnce(&Inner) -> Result<T>) -> Result<T> {
        let mut inner = self.0.lock();
        inner.reads += 1;
        let now = inner.reads;
        match inner.failing_read.take_if(|at| *at == now) {
            Some(_) => Err(Error::other("injected EIO")),
            None => read(&inner),
        }
    }
}

impl Inner {
    fn used(&self) -> u64 {
        self.names.values().map(|number| self.files[number].content.len() as u64).sum()
    }

    fn number(&self, path: &Path) -> Result<u64> {
        self.names.get(path).copied().ok_or_else(|| Error::from(ErrorKind::NotFound))
    }

    fn file(&mut self, number: u64) -> &mut SimFile {
        self.files.entry(number).or_default()
    }

    fn set_names(&mut self, names: BTreeMap<PathBuf, u64>) {
        self.names.clone_from(&names);
        self.durable_names = names;
        self.dir_changes.clear();
        let named: std::collections::BTreeSet<_> = self.names.values().copied().collect();
        self.files.retain(|number, _| named.contains(number));
    }

    fn rename(&mut self, change: DirChange) {
        change.apply(&mut self.names);
        self.dir_changes.push(change);
    }

    fn unsynced(&self) -> Vec<Unsynced> {
        let mut parts = Vec::new();
        for (number, file) in &self.files {
            if file.allocated > 0 {
                parts.push(Unsynced::Allocation(*number, file.allocated));
            }
            for (offset, bytes) in &file.pending {
                // A disk writes whole sectors, wherever a write begins.
                let mut at = 0;
                while at < bytes.len() {
                    let end = bytes.len().min(at + SECTOR_BYTES - (offset + at) % SECTOR_BYTES);
                    parts.push(Unsynced::Sector(*number, offset + at, bytes[at..end].into()));
                    at = end;
                }
            }
        }
        parts.extend(self.dir_changes.iter().cloned().map(Unsynced::DirChange));
        parts
    }
}

impl DirChange {
    fn apply(&self, names: &mut BTreeMap<PathBuf, u64>) {
        for (path, number) in &self.0 {
            match number {
                Some(number) => drop(names.insert(path.clone(), *number)),
                None => drop(names.remove(path)),
            }
        }
    }
}

impl SimFile {
    fn write(&mut self, bytes: &[u8], offset: usize) {
        apply(&mut self.content, bytes, offset);
        self.pending.push((offset, bytes.into()));
    }

    fn allocate(&mut self, bytes: usize) {
        if self.content.len() < bytes {
            Arc::make_mut(&mut self.content).resize(bytes, 0);
        }
        self.allocated = bytes;
    }

    fn sync(&mut self) {
        self.durable = self.content.clone();
        self.allocated = 0;
        self.pending.clear();
    }

    fn lose_unsynced(&mut self, random: &mut StdRng) {
        if std::mem::take(&mut self.allocated) > self.durable.len() && random.random_bool(0.5) {
            let allocated = self.content.len();
            Arc::make_mut(&mut self.durable).resize(allocated, 0);
        }
        for (offset, bytes) in std::mem::take(&mut self.pending) {
            match random.random_range(0..3) {
                0 => {}
                1 => apply(&mut self.durable, &bytes, offset),
                _ => {
                    for (place, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
                        if random.random_bool(0.5) {
                            apply(&mut self.durable, sector, offset + place * SECTOR_BYTES);
                        }
                    }
                }
            }
        }
        self.content = self.durable.clone();
    }
}

fn apply(content: &mut Arc<Vec<u8>>, bytes: &[u8], offset: usize) {
    let content = Arc::make_mut(content);
    if content.len() < offset + bytes.len() {
        content.resize(offset + bytes.len(), 0);
    }
    content[offset..offset + bytes.len()].copy_from_slice(bytes);
}

impl Disk for SimDisk {
    fn create_dir(&self, _dir: &Path) -> Result<()> {
        self.change(|_| Ok(()))
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>> {
        self.read(|inner| {
            let within = inner.names.keys().filter(|path| path.parent() == Some(dir));
            let name = |path: &PathBuf| path.file_name()?.to_str().map(str::to_owned);
            Ok(within.filter_map(name).collect())
        })
    }

    fn open(&self, path: &Path) -> Result<Box<dyn DiskFile>> {
        let number = self.read(|inner| inner.number(path))?;
        Ok(Box::new(Open { disk: self.clone(), number }))
    }

    fn create(&self, path: &Path, bytes: u64) -> Result<Box<dyn DiskFile>> {
        let number = self.change(|inner| {
            if inner.capacity.is_some_and(|most| inner.used() + bytes > most) {
                return Err(ErrorKind::StorageFull.into());
            }
            inner.next += 1;
            let number = inner.next;
            inner.rename(DirChange(vec![(path.to_owned(), Some(number))]));
            inner.file(number).allocate(bytes as usize);
            Ok(number)
        })?;
        Ok(Box::new(Open { disk: self.clone(), number }))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.change(|inner| {
            let number = inner.number(from)?;
            let names = vec![(from.to_owned(), None), (to.to_owned(), Some(number))];
            inner.rename(DirChange(names));
            Ok(())
        })
    }

    fn remove(&self, path: &Path) -> Result<()> {
        self.change(|inner| {
            inner.number(path)?;
            inner.rename(DirChange(vec![(path.to_owned(), None)]));
            Ok(())
        })
    }

    fn sync_dir(&self, dir: &Path) -> Result<()> {
        self.sync(|inner| {
            let within = |path: &PathBuf| path.parent() == Some(dir);
            inner.durable_names.retain(|path, _| !within(path));
            let seen = inner.names.iter().filter(|(path, _)| within(path));
            let seen: Vec<_> = seen.map(|(path, number)| (path.clone(), *number)).collect();
            inner.durable_names.extend(seen);
            inner
                .dir_changes
                .retain(|DirChange(names)| !names.iter().all(|(path, _)| within(path)));
            let now = &inner.names;
            let before = &inner.durable_names;
            let named: std::collections::BTreeSet<_> =
                now.values().chain(before.values()).copied().collect();
            inner.files.retain(|number, _| named.contains(number));
            Ok(())
        })
    }
}

struct Open {
    disk: SimDisk,
    number: u64,
}

impl Open {
    fn read<T>(&self, read: impl FnOnce(&[u8]) -> Result<T>) -> Result<T> {
        self.disk.read(|inner| read(inner.files.get(&self.number).map_or(&[], |f| &f.content)))
    }
}

impl DiskFile for Open {
    fn len(&self) -> Result<u64> {
        self.read(|content| Ok(content.len() as u64))
    }

    fn read(&self, offset: u64) -> Result<Vec<u8>> {
        self.read(|content| Ok(content[offset as usize..].to_vec()))
    }

    fn read_exact(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        self.read(|content| {
            let end = offset as usize + buffer.len();
            let bytes = content.get(offset as usize..end).ok_or(ErrorKind::UnexpectedEof)?;
            buffer.copy_from_slice(bytes);
            Ok(())
        })
    }

    fn write(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.disk.change(|inner| {
            let number = self.number;
            let grows = (offset + bytes.len() as u64)
                .saturating_sub(inner.file(number).content.len() as u64);
            if grows > 0 && inner.capacity.is_some_and(|most| inner.used() + grows > most) {
                return Err(ErrorKind::StorageFull.into());
            }
            inner.file(number).write(bytes, offset as usize);
            Ok(())
        })
    }

    fn sync(&self) -> Result<()> {
        self.disk.sync(|inner| {
            inner.file(self.number).sync();
            Ok(())
        })
    }
}
