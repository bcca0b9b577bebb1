//! The journal: who changed which object when, and the object before and after. It serves the history API, and exact
//! reads beyond the watch history.
//!
//! Each member keeps its own journal in sled. A separate thread writes it in batches, so no acknowledgement waits for
//! it. Revisions that it misses are recorded as gaps, and a query never returns a state that a gap makes uncertain.
//!
//! Changes pass from the [`queue`] through the [`worker`] and the [`writer`] into [`record`]s and their [`index`] in
//! the [`database`], where the [`reader`] finds them.

mod database;
mod index;
mod migrate;
mod queue;
mod reader;
mod record;
mod resources;
mod secrets;
mod shares;
#[cfg(test)]
mod tests;
mod types;
mod worker;
mod writer;

pub(crate) use database::allocate_early;
pub(crate) use queue::Queue;
pub use reader::JournalReader;
pub(crate) use resources::is_confidential;
pub use types::{
    Change, Coverage, Gap, GapReason, JournalError, Operation, Selector, Start, Versions,
};
pub use writer::Retention;

use crate::config::StoreConfig;
use crate::driver::shared::Shared;
use crate::encryption::cipher::Cipher;
use crate::error::StoreError;
use crate::event::Event;
use crate::memory::view::View;
use crate::stamp;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;
use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;
use types::Result;
use worker::{Task, Worker};

/// This many queued bytes are written without further delay.
const WRITE_BATCH_BYTES: usize = 4 << 20;
/// Further queries wait, which bounds the threads and the memory of queries.
pub const MAX_JOURNAL_QUERIES: usize = 4;

/// The driver's side of the journal. Dropping it writes the queue and stops the thread.
pub(crate) struct Journal {
    tasks: Sender<Task>,
    /// `None` if the journal is disabled.
    queue: Option<Arc<Mutex<Queue>>>,
    thread: Option<JoinHandle<()>>,
}

/// The side of the journal that runs queries.
pub(crate) struct JournalHandle {
    tasks: Sender<Task>,
    /// For each [`Purpose`].
    queries: [Arc<Semaphore>; 2],
}

/// Each purpose has its own permits, so that slow queries of the history do not delay lists, and the reverse.
pub(crate) enum Purpose {
    History,
    ExactList,
}

impl Journal {
    /// Starts the thread, which also calls `on_idle` periodically. `replayed` has the changes from the log.
    pub(crate) fn start(
        config: &StoreConfig,
        (cluster_id, cipher, former_cipher): (u64, Arc<Cipher>, Option<Arc<Cipher>>),
        shared: Arc<Shared>,
        mut replayed: Queue,
        on_idle: impl Fn() + Send + 'static,
    ) -> std::result::Result<(Self, Option<JournalHandle>), StoreError> {
        let (tasks, received) = channel();
        replayed.added_bytes = 0;
        let is_enabled = !config.journal.max_age.is_zero();
        let queue = is_enabled.then(|| Arc::new(Mutex::new(replayed)));
        let worker = Worker {
            store_dir: config.dir.clone(),
            cluster_id,
            retention: config.journal,
            cipher,
            former_cipher,
            shared,
            queue: queue.clone(),
            started: stamp::now(),
            writer: None,
            discarded: None,
        };
        let thread = std::thread::Builder::new().name("store-journal".into());
        let thread = thread.spawn(move || worker.run(&received, on_idle));
        let thread = thread.map_err(|e| StoreError::io("start thread", "store-journal", e))?;
        let queries = [(); 2].map(|()| Arc::new(Semaphore::new(MAX_JOURNAL_QUERIES)));
        let handle = is_enabled.then(|| JournalHandle { tasks: tasks.clone(), queries });
        Ok((Self { tasks, queue, thread: Some(thread) }, handle))
    }

    /// Queues the events of whole revisions. Call it before their view is published.
    pub(crate) fn enqueue(&self, revisions: &[Vec<Arc<Event>>]) {
        let Some(queue) = &self.queue else { return };
        let mut queue = queue.lock();
        let before = queue.added_bytes;
        queue.push(revisions, stamp::now());
        let added = before..queue.added_bytes;
        drop(queue);
        for (threshold, task) in [(0, Task::WriteSoon), (WRITE_BATCH_BYTES, Task::Write)] {
            if added.contains(&threshold) {
                let _ = self.tasks.send(task);
            }
        }
    }

    /// Records that a snapshot has replaced the state. Call it before the view is published.
    pub(crate) fn skip_to(&self, revision: u64) {
        if let Some(queue) = &self.queue {
            queue.lock().skip_to(revision, stamp::now());
            let _ = self.tasks.send(Task::WriteSoon);
        }
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        let _ = self.tasks.send(Task::Close);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl JournalHandle {
    /// Runs a query on a blocking thread, once the journal has all changes of the view. If the future is dropped, the
    /// query's next read fails.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        purpose: Purpose,
        view: View,
        query: impl FnOnce(&JournalReader) -> T + Send + 'static,
    ) -> Result<T> {
        let permit = self.queries[purpose as usize].clone().acquire_owned().await;
        let permit = permit.map_err(|_| StoreError::Closed)?;
        let abandoned = CancellationToken::new();
        let _guard = abandoned.clone().drop_guard();
        let (reply, written) = oneshot::channel();
        let tasks = self.tasks.clone();
        // The thread keeps the permit even if the caller stops waiting.
        let run = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            tasks.send(Task::Read(reply)).map_err(|_| StoreError::Closed)?;
            let (database, summary) = written.blocking_recv().map_err(|_| StoreError::Closed)??;
            Ok(query(&JournalReader::new(database, summary, view, abandoned)))
        });
        run.await.map_err(|error| JournalError::Unavailable(error.to_string()))?
    }
}
