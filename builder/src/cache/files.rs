//! The files of contexts and downloads, each stored under the digest of its content.

use super::index::{Class, Entry, Index, State};
use super::{Cache, Pins};
use crate::digest;
use anyhow::{Context as _, Result, ensure};
use rkube_dockerfile::protocol::{FILE_HEADER_BYTES, parse_file_header};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::path::PathBuf;
use std::time::SystemTime;

const UPLOAD_BUFFER_BYTES: usize = 256 << 10;
/// Steps that wait for an upload are woken after this many files.
const FILES_PER_NOTIFICATION: usize = 256;

impl Cache {
    /// The directory in which each file has its digest as its name.
    pub fn files(&self) -> PathBuf {
        self.directory.join(Class::File.directory())
    }

    /// Pins files, and returns the digests of those that are missing. Blocks while it verifies files.
    pub fn request_files(
        &self,
        digests: impl IntoIterator<Item = String>,
        pins: &Pins,
    ) -> Vec<String> {
        let mut missing = Vec::new();
        for digest in digests {
            let key = (Class::File, digest);
            let mut index = self.index.lock();
            let entry =
                index.entries.entry(key.clone()).or_insert_with(|| Entry::new(State::Requested, 0));
            pins.add(entry);
            match entry.state {
                State::Verified => continue,
                State::Requested => missing.push(key.1),
                _ => {
                    drop(index);
                    let found =
                        File::open(self.path(&key)).and_then(|file| digest::copy(file, io::sink()));
                    if !found.is_ok_and(|(digest, _)| digest == key.1) {
                        missing.push(key.1);
                    } else if let Some(entry) = self.index.lock().entries.get_mut(&key) {
                        entry.state = State::Verified;
                    }
                }
            }
        }
        missing
    }

    /// Waits until these pinned files are present.
    pub async fn wait_for_files(&self, mut digests: &[String]) {
        self.wait_for(|index| {
            let missing = digests.iter().position(|digest| !has_file(index, digest));
            digests = &digests[missing.unwrap_or(digests.len())..];
            digests.is_empty().then_some(())
        })
        .await
    }

    /// Stores the files of an upload, and skips those that no build waits for.
    pub fn receive(&self, upload: impl Read) -> Result<()> {
        let received = self.receive_files(BufReader::with_capacity(UPLOAD_BUFFER_BYTES, upload));
        self.changed.notify_waiters();
        received
    }

    fn receive_files(&self, mut upload: impl BufRead) -> Result<()> {
        let mut count = 0;
        while !upload.fill_buf()?.is_empty() {
            count += 1;
            if count % FILES_PER_NOTIFICATION == 0 {
                self.changed.notify_waiters();
            }
            let mut header = [0; FILE_HEADER_BYTES];
            upload.read_exact(&mut header).context("the upload is truncated")?;
            let (digest, size) =
                parse_file_header(&header).context("the upload has an invalid header")?;
            let is_awaited =
                |entry: &Entry| entry.is_pinned() && !matches!(entry.state, State::Verified);
            let is_awaited = self
                .index
                .lock()
                .entries
                .get(&(Class::File, digest.into()))
                .is_some_and(is_awaited);
            let mut content = upload.by_ref().take(size);
            if is_awaited {
                self.insert_file(content, Some(digest), None)?;
            } else {
                io::copy(&mut content, &mut io::sink())?;
            }
        }
        Ok(())
    }

    /// Stores a file and returns its digest. Blocks.
    pub fn insert_file(
        &self,
        content: impl Read,
        expected: Option<&str>,
        pins: Option<&Pins>,
    ) -> Result<String> {
        let temporary = self.workspace.path();
        let insert = || {
            let file =
                File::create_new(&temporary).context("failed to write to the build cache")?;
            let (digest, bytes) = digest::copy(content, file)?;
            let expected = expected.unwrap_or(&digest);
            ensure!(
                digest == expected,
                "the content has the digest sha256:{digest} instead of sha256:{expected}"
            );
            let key = (Class::File, digest.clone());
            let mut index = self.index.lock();
            fs::rename(&temporary, self.path(&key))?;
            let entry = index.entries.entry(key).or_insert_with(|| Entry::new(State::Requested, 0));
            entry.state = State::Verified;
            entry.bytes = bytes;
            entry.saved = SystemTime::now();
            pins.inspect(|pins| pins.add(entry));
            Ok(digest)
        };
        insert().inspect_err(|_| drop(fs::remove_file(&temporary)))
    }
}

fn has_file(index: &Index, digest: &str) -> bool {
    let entry = index.entries.get(&(Class::File, digest.to_owned()));
    entry.is_some_and(|entry| matches!(entry.state, State::Verified))
}
