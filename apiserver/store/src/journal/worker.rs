//! The journal's thread: it opens the database, writes the queue in batches, and recovers from errors.
//!
//! After an I/O error the database is reopened, and the changes that were lost become a gap. It is deleted only if it
//! is damaged, was encrypted with an unknown key, or belongs to another cluster.

use super::database::{Database, Summary, open_sled, remove};
use super::migrate::{ARCHIVE_DIR, migrate};
use super::queue::{Queue, Run};
use super::types::{GapReason, JournalError, Result};
use super::writer::{Retention, Writer};
use crate::driver::shared::Shared;
use crate::encryption::cipher::Cipher;
use crate::error::catch_panic;
use crate::files::Dirs;
use crate::memory::view::View;
use crate::metrics::add;
use crate::stamp::{self, Micros};
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The journal's directory in `history/`, named after its format version. All other entries there are removed.
const DIR: &str = "5";
/// Version 4 differs only in that no namespace has a later start, so its directory is renamed.
const COMPATIBLE_DIR: &str = "4";
/// How long a change may wait for a batch. The database is also opened this long after the start, so that it does not
/// slow down the start.
const WRITE_DELAY: Duration = Duration::from_secs(3);
/// How often the retention is enforced, and `on_idle` is called, when there are no changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

pub(super) enum Task {
    /// The first changes are queued.
    WriteSoon,
    /// A batch is queued.
    Write,
    /// Write the queue for a query.
    Read(oneshot::Sender<Result<(Database, Summary)>>),
    Close,
}

pub(super) struct Worker {
    pub(super) store_dir: PathBuf,
    pub(super) cluster_id: u64,
    pub(super) retention: Retention,
    pub(super) cipher: Arc<Cipher>,
    /// Set if the key was replaced at this start.
    pub(super) former_cipher: Option<Arc<Cipher>>,
    pub(super) shared: Arc<Shared>,
    /// `None` if the journal is disabled.
    pub(super) queue: Option<Arc<Mutex<Queue>>>,
    /// The time of the changes from the archive.
    pub(super) started: Micros,
    pub(super) writer: Option<Writer>,
    /// Why the previous database was deleted, until that is recorded in the new one.
    pub(super) discarded: Option<GapReason>,
}

impl Worker {
    pub(super) fn run(mut self, tasks: &Receiver<Task>, on_idle: impl Fn()) {
        if self.queue.is_none() {
            remove(&self.history_dir());
        }
        let mut due = Instant::now() + WRITE_DELAY;
        loop {
            match tasks.recv_timeout(due.saturating_duration_since(Instant::now())) {
                Ok(Task::WriteSoon) => due = due.min(Instant::now() + WRITE_DELAY),
                Ok(Task::Write) => drop(self.write()),
                Ok(Task::Read(reply)) => drop(reply.send(self.write())),
                Ok(Task::Close) | Err(RecvTimeoutError::Disconnected) => return self.persist(),
                Err(RecvTimeoutError::Timeout) => {}
            }
            if Instant::now() >= due {
                on_idle();
                self.persist();
                due = Instant::now() + IDLE_INTERVAL;
            }
        }
    }

    fn history_dir(&self) -> PathBuf {
        Dirs::of(&self.store_dir).history
    }

    /// Writes the queue and flushes sled's buffers. A crash loses what follows, unless the log still has it.
    fn persist(&mut self) {
        let Ok((Database { sled, .. }, _)) = self.write() else { return };
        match sled.flush().and_then(|_| sled.size_on_disk()) {
            Ok(bytes) => self.shared.metrics.journal_bytes.store(bytes, Ordering::Relaxed),
            Err(error) => self.fail(&error.into()),
        }
    }

    /// Writes the queue, and returns the journal with it.
    fn write(&mut self) -> Result<(Database, Summary)> {
        let queue = self.queue.clone().ok_or(JournalError::Disabled)?;
        let written = catch_panic("store-journal", || Ok(self.try_write(&queue)));
        let written = written.unwrap_or_else(|panic| Err(JournalError::Damaged(panic.to_string())));
        written.inspect_err(|error| self.fail(error))
    }

    fn fail(&mut self, error: &JournalError) {
        tracing::warn!(%error, "failed to write the history");
        self.writer = None;
        if matches!(error, JournalError::Damaged(_)) {
            self.discard(GapReason::Damaged);
        }
    }

    fn try_write(&mut self, queue: &Mutex<Queue>) -> Result<(Database, Summary)> {
        let mut writer = match self.writer.take() {
            Some(writer) => writer,
            None => {
                let after = queue.lock().after();
                self.open(after)?
            }
        };
        // A view is published after its changes are queued, so the runs include it.
        let view = self.shared.view.read().clone();
        let mut runs = queue.lock().take();
        if writer.summary.start.time == 0 {
            writer = self.begin(writer, &runs[0], &view)?;
            runs[0].reason = self.discarded.take().or(runs[0].reason);
        }
        let now = stamp::now();
        let metrics = &self.shared.metrics;
        for run in runs {
            let reason = run.reason.unwrap_or(GapReason::WriteFailed);
            if writer.append(run, now)? {
                tracing::warn!(%reason, "the history has a gap");
                add(&metrics.journal_gaps, 1);
            }
        }
        writer.trim(self.retention, now)?;
        writer = writer.compact(&self.history_dir().join(DIR), self.retention)?;
        metrics.journal_start.store(writer.summary.start.time as u64, Ordering::Relaxed);
        let Writer { database, summary, .. } = self.writer.insert(writer);
        Ok((database.clone(), summary.clone()))
    }

    /// Opens the journal for the changes after a revision.
    fn open(&mut self, after: u64) -> Result<Writer> {
        let database = match self.open_database() {
            Err(error @ JournalError::Damaged(_)) => {
                self.fail(&error);
                self.open_database()?
            }
            opened => opened?,
        };
        let database = self.reencrypt(database)?;
        let reason = match database.summary()? {
            // A recovered cluster has another id, and continues at a higher revision.
            Some(summary) if summary.cluster_id == self.cluster_id || summary.last < after => {
                self.remove_other_formats();
                let summary = Summary { cluster_id: self.cluster_id, ..summary };
                return Ok(Writer::new(database, summary));
            }
            Some(_) => GapReason::Restored,
            None if database.has_summary()? => GapReason::KeyReplaced,
            None if database.sled.is_empty() => return Ok(self.empty(database)),
            // A migration was interrupted.
            None => GapReason::NotRecorded,
        };
        drop(database);
        self.discard(reason);
        Ok(self.empty(self.open_database()?))
    }

    /// Replaces a database that has the former key with a copy. In place, sled's file would keep the old ciphertext.
    fn reencrypt(&self, database: Database) -> Result<Database> {
        let Some(cipher) = self.former_cipher.clone() else { return Ok(database) };
        let former = Database { cipher, ..database };
        if former.summary()?.is_none() {
            return Ok(Database { cipher: self.cipher.clone(), ..former });
        }
        former.rewrite(&self.history_dir().join(DIR), self.cipher.clone())
    }

    fn open_database(&self) -> Result<Database> {
        // sled would recreate the directory of a deleted store.
        std::fs::metadata(&self.store_dir).map_err(sled::Error::Io)?;
        let [dir, earlier] = [DIR, COMPATIBLE_DIR].map(|name| self.history_dir().join(name));
        if earlier.exists() && !dir.exists() {
            std::fs::rename(earlier, &dir).map_err(sled::Error::Io)?;
        }
        Ok(Database { sled: open_sled(&dir)?, cipher: self.cipher.clone() })
    }

    fn empty(&self, database: Database) -> Writer {
        Writer::new(database, Summary { cluster_id: self.cluster_id, ..Summary::default() })
    }

    /// Fills a new journal from the archive of an earlier release, if there is one.
    fn begin(&mut self, mut writer: Writer, run: &Run, view: &View) -> Result<Writer> {
        let archive = self.history_dir().join(ARCHIVE_DIR);
        if archive.exists() {
            match migrate(&archive, &mut writer, (run, view), self.started) {
                Ok(()) => drop(writer.database.sled.flush()?),
                Err(error @ JournalError::Damaged(_)) => {
                    tracing::warn!(%error, "failed to convert the archive of an earlier release");
                    drop(writer);
                    self.discard(GapReason::NotRecorded);
                    writer = self.empty(self.open_database()?);
                }
                Err(error) => return Err(error),
            }
        }
        self.remove_other_formats();
        Ok(writer)
    }

    fn discard(&mut self, reason: GapReason) {
        tracing::info!(%reason, "deleting the history");
        self.discarded = Some(reason);
        remove(&self.history_dir().join(DIR));
    }

    /// Removes the archive, which has the values of Secrets, and an unfinished copy.
    fn remove_other_formats(&self) {
        let entries = std::fs::read_dir(self.history_dir()).into_iter().flatten().flatten();
        entries.filter(|entry| entry.file_name() != DIR).for_each(|entry| remove(&entry.path()));
    }
}
