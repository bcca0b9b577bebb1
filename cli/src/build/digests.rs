//! Hashes the files of a context, and remembers the digests of those that have not changed.
//!
//! A digest is reused only if the file's [`Stamp`] is the same. No program can set the change time, which is part of
//! it. Two writes within one tick of the file system's clock do get the same time, so a digest is remembered only if
//! that tick had passed before the file was read.

use super::inputs::unreadable;
use crate::error::Result;
use crate::platform;
use aws_lc_rs::digest::{Context, SHA256};
use rkube_process::file::{PRIVATE, Replacement};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fs::{self, Metadata};
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The version of a cache file. A file of another version is ignored and replaced.
const VERSION: u32 = 1;
/// How many contexts the cache remembers.
const MAX_CACHE_FILES: usize = 64;
const MAX_THREADS: usize = 8;
const READ_BYTES: usize = 128 << 10;

/// More than the tick of a file system that records fractions of a second.
const FINE_TICK: Duration = Duration::from_millis(50);
/// More than the tick of FAT, which is the longest.
const COARSE_TICK: Duration = Duration::from_secs(3);

/// The size, the inode, and the modification and change times in nanoseconds since 1970.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Stamp(u64, u64, u64, u64);

impl Stamp {
    pub fn of(metadata: &Metadata) -> Self {
        let modified = metadata.modified().map_or(0, nanoseconds);
        let (inode, changed) = platform::inode_and_change_time(metadata);
        Stamp(metadata.len(), inode, modified, changed.map_or(u64::MAX, nanoseconds))
    }

    /// Whether any write after `now` changes the stamp.
    fn is_settled(self, now: SystemTime) -> bool {
        let changed = Duration::from_nanos(self.3);
        let tick = if changed.subsec_nanos() == 0 { COARSE_TICK } else { FINE_TICK };
        changed + tick < Duration::from_nanos(nanoseconds(now))
    }
}

fn nanoseconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos().try_into().unwrap_or(u64::MAX)
}

/// A file whose digest is needed.
pub struct File<'a> {
    pub path: &'a str,
    pub stamp: Stamp,
    pub digest: &'a mut String,
}

#[derive(Deserialize, Serialize)]
struct Stored<F> {
    version: u32,
    /// The stamp and the digest of each path.
    files: F,
}

/// Where digests are remembered; `None` if the user has no home directory.
pub fn cache_directory() -> Option<PathBuf> {
    let variable =
        |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let base = variable("XDG_CACHE_HOME").or_else(|| variable("LOCALAPPDATA"));
    Some(base.or_else(|| Some(variable("HOME")?.join(".cache")))?.join("rkube").join("contexts"))
}

/// Sets the digest of each file below `root`. `cache` is the file that remembers them.
pub fn fill(root: &Path, mut files: Vec<File>, cache: Option<&Path>) -> Result<()> {
    let now = SystemTime::now();
    let mut known = cache.and_then(load).unwrap_or_default();
    let mut unknown = Vec::new();
    for file in &mut files {
        match known.remove(file.path) {
            Some((stamp, digest)) if stamp == file.stamp => *file.digest = digest,
            _ => unknown.push(file),
        }
    }
    let is_outdated = unknown.iter().any(|file| file.stamp.is_settled(now));
    hash_all(root, unknown)?;
    if let Some(cache) = cache
        && is_outdated
    {
        files.retain(|file| file.stamp.is_settled(now));
        // Without a writable cache, builds are slower but still correct.
        let _ = save(cache, &files);
    }
    Ok(())
}

fn hash_all(root: &Path, files: Vec<&mut File>) -> Result<()> {
    let threads = std::thread::available_parallelism()
        .map_or(1, usize::from)
        .min(MAX_THREADS)
        .min(files.len());
    let queue = Mutex::new(files);
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).pop();
    let work = || {
        let mut buffer = vec![0; READ_BYTES];
        while let Some(file) = next() {
            let path = root.join(file.path);
            *file.digest =
                hash(&path, file.stamp.0, &mut buffer).map_err(|e| unreadable(&path, &e))?;
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let workers = Vec::from_iter((0..threads).map(|_| scope.spawn(work)));
        workers
            .into_iter()
            .try_for_each(|worker| worker.join().unwrap_or_else(|e| std::panic::resume_unwind(e)))
    })
}

/// The digest of the first `size` bytes of a file.
pub fn hash(path: &Path, size: u64, buffer: &mut [u8]) -> io::Result<String> {
    let mut hasher = Context::new(&SHA256);
    read(path, size, buffer, |bytes| {
        hasher.update(bytes);
        Ok(())
    })?;
    Ok(rkube_api::hex(hasher.finish().as_ref()))
}

/// Passes the first `size` bytes of a file to `consume`. A file may grow meanwhile, as a log does, but not shrink.
pub fn read(
    path: &Path,
    size: u64,
    buffer: &mut [u8],
    mut consume: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut file = fs::File::open(path)?.take(size);
    while file.limit() > 0 {
        let length = file.read(buffer)?;
        if length == 0 {
            return Err(changed());
        }
        consume(&buffer[..length])?;
    }
    Ok(())
}

pub fn changed() -> io::Error {
    io::Error::other("the file changed during the build; run the build again")
}

fn load(cache: &Path) -> Option<HashMap<String, (Stamp, String)>> {
    let stored: Stored<_> = serde_json::from_slice(&fs::read(cache).ok()?).ok()?;
    (stored.version == VERSION).then_some(stored.files)
}

fn save(cache: &Path, files: &[File]) -> io::Result<()> {
    // The builds of one process would use the same temporary file.
    static SAVING: Mutex<()> = Mutex::new(());
    let _guard = SAVING.lock().unwrap_or_else(PoisonError::into_inner);
    let directory = cache.parent().unwrap_or(cache);
    fs::create_dir_all(directory)?;
    let files: HashMap<_, _> =
        files.iter().map(|file| (file.path, (file.stamp, file.digest.as_str()))).collect();
    let replacement = Replacement::new(cache, PRIVATE)?;
    let mut writer = BufWriter::new(replacement.file());
    serde_json::to_writer(&mut writer, &Stored { version: VERSION, files })?;
    writer.flush()?;
    drop(writer);
    replacement.commit()?;

    let mut entries = Vec::from_iter(fs::read_dir(directory)?.flatten());
    entries
        .sort_by_cached_key(|entry| entry.metadata().and_then(|metadata| metadata.modified()).ok());
    entries.iter().rev().skip(MAX_CACHE_FILES).try_for_each(|old| fs::remove_file(old.path()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The digest of `root/a` if a walk saw `stamp`.
    fn digest(root: &Path, stamp: Stamp) -> String {
        let mut digest = String::new();
        let cache = root.join("cache/context.json");
        fill(root, vec![File { path: "a", stamp, digest: &mut digest }], Some(&cache)).unwrap();
        digest
    }

    #[test]
    fn digest_is_reused_only_for_the_same_settled_stamp() {
        let root = tempfile::tempdir().unwrap();
        let after_writing = |text: &str, stamp| {
            fs::write(root.path().join("a"), text).unwrap();
            digest(root.path(), stamp)
        };
        let old = Stamp(3, 1, 5, 5);
        let first = after_writing("abc", old);
        assert_eq!(first, "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
        assert_eq!(after_writing("xyz", old), first);
        assert_ne!(after_writing("xyz", Stamp(3, 1, 5, 6)), first);

        let recent = Stamp(3, 1, 5, nanoseconds(SystemTime::now() + Duration::from_secs(3600)));
        assert_eq!(after_writing("abc", recent), first);
        assert_ne!(after_writing("xyz", recent), first);

        fs::write(root.path().join("cache/context.json"), "{\"version\": 1, \"fi").unwrap();
        assert_eq!(after_writing("abc", old), first);
    }

    #[test]
    fn stamp_settles_one_tick_after_the_change() {
        let at = |milliseconds| UNIX_EPOCH + Duration::from_millis(milliseconds);
        let fine = Stamp(0, 0, 0, 10_001_000_000);
        let coarse = Stamp(0, 0, 0, 10_000_000_000);
        assert!(!fine.is_settled(at(10_010)) && fine.is_settled(at(10_100)));
        assert!(!coarse.is_settled(at(12_000)) && coarse.is_settled(at(13_100)));
    }

    #[test]
    fn cache_keeps_a_bounded_number_of_contexts() {
        let directory = tempfile::tempdir().unwrap();
        for index in 0..MAX_CACHE_FILES + 5 {
            fs::write(directory.path().join(index.to_string()), "").unwrap();
        }
        save(&directory.path().join("new"), &[]).unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), MAX_CACHE_FILES);
    }
}
