//! Stores old versions of objects in sled, for exact reads beyond the watch history.
//!
//! A dedicated thread writes them asynchronously, so no acknowledgement waits for it. The archive is only a cache:
//! sled's flush is not a durable sync, so if there is a gap between its revisions and the log's, the archive is deleted
//! and recreated. It is opened a few seconds after the first change.
//!
//! The key `c` + revision + resource holds the [record](crate::archive::undo) that ends with that revision, encrypted
//! with its database key as associated data. Writes therefore go to the end of the database and removals to its
//! beginning. `m` holds the revisions C (`complete_since`) and L (`last`), and `k` a check value of the encryption key.
//! Invariant: every change with a revision in C+1..=L is in a record.

pub mod undo;
pub mod view_cache;

use crate::cipher::Cipher;
use crate::codec::Reader;
use crate::config::StoreConfig;
use crate::error::{StoreError, catch_panic};
use crate::event::Event;
use crate::files::Dirs;
use crate::metrics::{Metrics, add};
use crate::root::Root;
use crate::view::View;
use parking_lot::{Mutex, RwLock};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Once};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use undo::Undo;

/// Maximum bytes of events that wait to be written. Further events are skipped, and the archive starts over after them.
const MAX_PENDING_BYTES: usize = 8 << 20;
/// Events are written in batches: after this many bytes or this time.
const WRITE_BATCH_BYTES: usize = 2 << 20;
const WRITE_DELAY: Duration = Duration::from_secs(1);
/// After a write, the thread pauses for this multiple of the write's duration, so that the archive does not take CPU
/// from requests.
const PAUSE_FACTOR: u32 = 3;
/// Opening is delayed so that it does not slow down startup.
const OPEN_DELAY: Duration = Duration::from_secs(3);
/// How long the thread pauses after events were skipped.
const OVERLOAD_PAUSE: Duration = Duration::from_secs(5);
/// How often `on_idle` is called when there are no events.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// The archive's directory in `history/`, named after its format version. All other entries there are removed.
const DIR: &str = "3";
/// The size of an event in bytes, excluding its objects.
const EVENT_OVERHEAD: usize = 512;

enum Task {
    /// The first events are pending, or there are enough for a write.
    Events,
    Flush(oneshot::Sender<()>),
    Close,
}

/// The archive's writer. Dropping it flushes pending events and stops the thread.
pub(crate) struct Archive {
    tasks: Sender<Task>,
    pending: Arc<Mutex<Pending>>,
    thread: Option<JoinHandle<()>>,
}

/// The events queued for writing, and their total size.
#[derive(Default)]
struct Pending {
    events: Vec<Arc<Event>>,
    bytes: usize,
    /// Events were skipped since the last write.
    overflowed: bool,
}

/// The archive's reader.
#[derive(Clone)]
pub(crate) struct ArchiveReader {
    tasks: Sender<Task>,
    database: Database,
    cipher: Arc<Cipher>,
}

/// The database, which the thread opens. It is closed when the archive is recreated.
type Database = Arc<RwLock<Option<sled::Db>>>;

/// Triggers sled's one-time allocation of 22 MB of unused histograms. They use no resident memory if they come from
/// untouched pages, so call this before the log is read.
pub(crate) fn allocate_early() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| drop(sled::Config::new().temporary(true).flush_every_ms(None).open()));
}

impl Archive {
    /// Starts the thread, which also calls `on_idle` periodically.
    pub(crate) fn start(
        config: &StoreConfig,
        cipher: Arc<Cipher>,
        on_idle: impl Fn() + Send + 'static,
    ) -> Result<(Self, ArchiveReader), StoreError> {
        let (tasks, received) = channel();
        let pending = Arc::new(Mutex::new(Pending::default()));
        let database = Database::default();
        let mut worker = Worker {
            store_dir: config.dir.clone(),
            dir: Dirs::of(&config.dir).history.join(DIR),
            cache_bytes: config.archive_cache_bytes,
            keep_revisions: config.archive_revisions,
            database: database.clone(),
            cipher: cipher.clone(),
            pending: pending.clone(),
            span: Span::default(),
            paused_until: Instant::now() + OPEN_DELAY,
        };
        let thread = std::thread::Builder::new()
            .name("store-archive".into())
            .spawn(move || {
                worker.remove_other_formats();
                while let Err(error) = catch_panic("store-archive", || {
                    worker.run(&received, &on_idle);
                    Ok(())
                }) {
                    tracing::error!(%error, "revision archive failed, recreating it");
                    std::thread::sleep(OVERLOAD_PAUSE);
                    worker.reset();
                }
            })
            .map_err(|source| StoreError::io("start thread", "store-archive", source))?;
        let reader = ArchiveReader { tasks: tasks.clone(), database, cipher };
        Ok((Self { tasks, pending, thread: Some(thread) }, reader))
    }

    /// Queues the events of whole revisions, or skips them if too many are waiting.
    pub(crate) fn enqueue(&mut self, revisions: &[Vec<Arc<Event>>], metrics: &Metrics) {
        let mut pending = self.pending.lock();
        let before = pending.bytes;
        if before > MAX_PENDING_BYTES {
            pending.overflowed = true;
            let skipped = revisions.iter().map(Vec::len).sum::<usize>();
            return add(&metrics.archive_skipped, skipped as u64);
        }
        let events = revisions.iter().flatten();
        pending.bytes += events.clone().map(|event| event_bytes(event)).sum::<usize>();
        pending.events.extend(events.cloned());
        let enough = (before..pending.bytes).contains(&WRITE_BATCH_BYTES);
        drop(pending);
        if before == 0 || enough {
            // If the thread has exited, the store runs without an archive.
            let _ = self.tasks.send(Task::Events);
        }
    }
}

impl Drop for Archive {
    fn drop(&mut self) {
        let _ = self.tasks.send(Task::Close);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn event_bytes(event: &Event) -> usize {
    event.object.json_len() + EVENT_OVERHEAD
}

impl ArchiveReader {
    /// Reconstructs one resource at a revision from a view at a later one. Returns `None` if the archive lacks some of
    /// the changes.
    pub(crate) async fn root_at(
        &self,
        view: &View,
        revision: u64,
        resource: &Arc<str>,
    ) -> Option<Root> {
        let (reply, flushed) = oneshot::channel();
        self.tasks.send(Task::Flush(reply)).ok()?;
        flushed.await.ok()?;
        let database = self.database.read().clone()?;
        let (view, resource, cipher) = (view.clone(), resource.clone(), self.cipher.clone());
        let read = move || match read_root((&database, &cipher), &view, revision, &resource) {
            Ok(root) => root,
            Err(error) => {
                tracing::warn!(%error, "failed to read the revision archive");
                None
            }
        };
        tokio::task::spawn_blocking(read).await.ok()?
    }
}

fn read_root(
    (database, cipher): (&sled::Db, &Cipher),
    view: &View,
    revision: u64,
    resource: &str,
) -> sled::Result<Option<Root>> {
    let span = read_span(database)?;
    if revision < span.complete_since || view.revision() > span.last {
        return Ok(None);
    }
    let mut undo = Undo::new(&view.0, resource, revision);
    for record in database.range(record_key(revision + 1, "")..record_key(span.last + 1, "")) {
        let (place, sealed) = record?;
        if place.get(RESOURCE_OFFSET..) == Some(resource.as_bytes())
            && cipher.open(&sealed, &place).and_then(|block| undo.add(&block)).is_none()
        {
            return Ok(None);
        }
    }
    // The oldest records may have been removed meanwhile.
    Ok((revision >= read_span(database)?.complete_since).then(|| undo.finish()))
}

/// The range that the archive covers: changes after `complete_since` up to `last`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Span {
    complete_since: u64,
    last: u64,
}

fn read_span(database: &sled::Db) -> sled::Result<Span> {
    let Some(bytes) = database.get(b"m")? else { return Ok(Span::default()) };
    let mut reader = Reader::new(&bytes);
    let mut next = || reader.u64().unwrap_or(0);
    Ok(Span { complete_since: next(), last: next() })
}

/// The offset of the resource in a [`record_key`].
const RESOURCE_OFFSET: usize = 1 + size_of::<u64>();

fn record_key(last: u64, resource: &str) -> Vec<u8> {
    [b"c", &last.to_be_bytes()[..], resource.as_bytes()].concat()
}

struct Worker {
    store_dir: PathBuf,
    dir: PathBuf,
    cache_bytes: u64,
    keep_revisions: u64,
    database: Database,
    cipher: Arc<Cipher>,
    pending: Arc<Mutex<Pending>>,
    span: Span,
    paused_until: Instant,
}

impl Worker {
    fn run(&mut self, tasks: &Receiver<Task>, on_idle: impl Fn()) {
        loop {
            let pause = self.paused_until.saturating_duration_since(Instant::now());
            let bytes = self.pending.lock().bytes;
            let wait = if bytes == 0 { IDLE_INTERVAL } else { pause.max(WRITE_DELAY) };
            let written = match tasks.recv_timeout(wait) {
                Ok(Task::Events)
                    if pause.is_zero() && self.pending.lock().bytes >= WRITE_BATCH_BYTES =>
                {
                    self.write()
                }
                Ok(Task::Events) => Ok(()),
                Ok(Task::Flush(reply)) => {
                    let written = self.write();
                    let _ = reply.send(());
                    written
                }
                Ok(Task::Close) | Err(RecvTimeoutError::Disconnected) => return self.close(),
                Err(RecvTimeoutError::Timeout) => {
                    on_idle();
                    self.write()
                }
            };
            if let Err(error) = written {
                tracing::warn!(%error, "failed to write the revision archive, recreating it");
                self.reset();
            }
        }
    }

    fn close(&mut self) {
        let written = self.write();
        let database = self.database.write().take();
        if let (Ok(()), Some(database)) = (written, database) {
            // If the flush fails, the next start at worst finds a gap and recreates the archive.
            let _ = database.flush();
        }
    }

    /// Writes pending events, then pauses. Events before a gap are dropped, since the next write would recreate the
    /// archive anyway.
    fn write(&mut self) -> sled::Result<()> {
        let begun = Instant::now();
        let Pending { events, overflowed, .. } = std::mem::take(&mut *self.pending.lock());
        let written = if overflowed { Ok(()) } else { self.write_events(&events) };
        let pause = if overflowed { OVERLOAD_PAUSE } else { begun.elapsed() * PAUSE_FACTOR };
        self.paused_until = Instant::now() + pause;
        written
    }

    fn write_events(&mut self, events: &[Arc<Event>]) -> sled::Result<()> {
        if events.is_empty() {
            return Ok(());
        }
        let mut database = self.open()?;
        let first = events[0].revision;
        if first > self.span.last + 1 {
            drop(database);
            self.reset();
            database = self.open()?;
            self.span = Span { complete_since: first - 1, last: first - 1 };
        }
        let mut batch = sled::Batch::default();
        let new = &events[events.partition_point(|event| event.revision <= self.span.last)..];
        for record in undo::records(new) {
            let (place, mut sealed) = (record_key(record.last, &record.resource), Vec::new());
            self.cipher.seal(&mut sealed, |out| out.extend(record.block), |_, _| place.clone());
            batch.insert(place, sealed);
        }
        self.span.last = new.last().map_or(self.span.last, |last| last.revision);
        self.compact(&database, &mut batch)?;
        let mut span = Vec::with_capacity(16);
        span.extend_from_slice(&self.span.complete_since.to_le_bytes());
        span.extend_from_slice(&self.span.last.to_le_bytes());
        batch.insert(b"m", span);
        database.apply_batch(batch)
    }

    /// Removes the oldest records beyond the limit.
    fn compact(&mut self, database: &sled::Db, batch: &mut sled::Batch) -> sled::Result<()> {
        let horizon = self.span.last.saturating_sub(self.keep_revisions);
        if horizon <= self.span.complete_since {
            return Ok(());
        }
        for place in database.range(record_key(0, "")..record_key(horizon + 1, "")).keys() {
            batch.remove(place?);
        }
        self.span.complete_since = horizon;
        Ok(())
    }

    fn open(&mut self) -> sled::Result<sled::Db> {
        if let Some(database) = &*self.database.read() {
            return Ok(database.clone());
        }
        // sled would recreate the directory of a deleted store.
        std::fs::metadata(&self.store_dir)?;
        let database = self.open_database().or_else(|error| {
            tracing::warn!(%error, "failed to open the revision archive, recreating it");
            let _ = std::fs::remove_dir_all(&self.dir);
            self.open_database()
        })?;
        self.span = read_span(&database)?;
        *self.database.write() = Some(database.clone());
        Ok(database)
    }

    fn open_database(&self) -> sled::Result<sled::Db> {
        let config = sled::Config::new().path(&self.dir).cache_capacity(self.cache_bytes);
        let database = config.flush_every_ms(None).open()?;
        match database.get(b"k")? {
            Some(check) if self.cipher.is_same_key(&check) => {}
            None if database.is_empty() => drop(database.insert(b"k", self.cipher.check())?),
            _ => {
                return Err(sled::Error::Unsupported(
                    "the archive was encrypted with another key".into(),
                ));
            }
        }
        Ok(database)
    }

    fn remove_other_formats(&self) {
        let Some(Ok(found)) = self.dir.parent().map(std::fs::read_dir) else { return };
        for entry in found.flatten().filter(|entry| entry.path() != self.dir) {
            let path = entry.path();
            let removed = match path.is_dir() {
                true => std::fs::remove_dir_all(&path),
                false => std::fs::remove_file(&path),
            };
            if let Err(error) = removed {
                tracing::warn!(path = %path.display(), %error, "failed to remove an outdated revision archive");
            }
        }
    }

    fn reset(&mut self) {
        drop(self.database.write().take());
        self.span = Span::default();
        if let Err(error) = std::fs::remove_dir_all(&self.dir) {
            tracing::warn!(%error, "failed to remove the revision archive");
        }
    }
}
