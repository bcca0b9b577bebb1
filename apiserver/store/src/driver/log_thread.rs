//! The thread that writes and syncs the log, one write at a time.
//!
//! If the disk is full, proposals are rejected before they reach this thread, but entries from another leader cannot
//! be. They wait for free space and are not acknowledged until written, so a member may close without them. The queue
//! is unbounded, because a full disk would otherwise block the driver; the core limits how much is queued, see
//! [`crate::core::Core::step`].

use crate::driver::input::Input;
use crate::driver::shared::Shared;
use crate::error::{StoreError, catch_panic};
use crate::metrics::add;
use crate::wal::{LogWrite, Wal};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::UnboundedSender;

/// How often a full disk is tried again: there is no notification when space is freed.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A task for the log thread.
pub(crate) enum LogTask {
    Append(Box<LogWrite>),
    /// Create the next file.
    Prepare,
    /// Remove the files whose entries are all covered by the snapshot at this index.
    Compact(u64),
    Close,
}

/// The driver's handle to the log thread.
pub(crate) struct LogThread {
    tasks: Sender<LogTask>,
    thread: Option<JoinHandle<Result<(), StoreError>>>,
}

impl LogThread {
    pub(crate) fn start(
        wal: Wal,
        shared: Arc<Shared>,
        inputs: UnboundedSender<Input>,
    ) -> Result<Self, StoreError> {
        let (tasks, received) = channel();
        let failures = inputs.clone();
        let worker = Worker { wal, shared, inputs, waiting: VecDeque::new(), full: false };
        let thread = std::thread::Builder::new()
            .name("store-log".into())
            .spawn(move || {
                let ended = catch_panic("store-log", || worker.run(received));
                if let Err(error) = &ended {
                    // The driver stops the store, unless it has already exited.
                    let _ = failures.send(Input::LogFailed(error.clone()));
                }
                ended
            })
            .map_err(|source| StoreError::io("start thread", "store-log", source))?;
        Ok(Self { tasks, thread: Some(thread) })
    }

    pub(crate) fn send(&self, task: LogTask) {
        // If the thread has ended, it has sent the reason to the driver.
        let _ = self.tasks.send(task);
    }

    /// Stops the thread and closes the log cleanly.
    pub(crate) fn close(&mut self) -> Result<(), StoreError> {
        self.send(LogTask::Close);
        match self.thread.take().map(JoinHandle::join) {
            Some(Ok(closed)) => closed,
            Some(Err(_)) => {
                let reason = "the log thread panicked".into();
                Err(StoreError::Raft { operation: "close", reason })
            }
            None => Ok(()),
        }
    }
}

struct Worker {
    wal: Wal,
    shared: Arc<Shared>,
    inputs: UnboundedSender<Input>,
    waiting: VecDeque<LogWrite>,
    /// The disk is too full for the first waiting write, and that was reported to the driver.
    full: bool,
}

impl Worker {
    fn run(mut self, tasks: Receiver<LogTask>) -> Result<(), StoreError> {
        loop {
            let task = if self.waiting.is_empty() {
                tasks.recv().map_err(RecvTimeoutError::from)
            } else {
                tasks.recv_timeout(RETRY_INTERVAL)
            };
            let mut done = Ok(());
            match task {
                Ok(LogTask::Append(write)) => self.waiting.push_back(*write),
                Ok(LogTask::Prepare) => done = self.prepare(),
                Ok(LogTask::Compact(index)) => self.compact(index),
                Ok(LogTask::Close) => return self.wal.close(),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            if let Err(error) = done.and_then(|()| self.append_all()) {
                self.report(Input::LogFailed(error));
                // A failed sync must not be retried: the kernel may have dropped the data.
                return Ok(());
            }
        }
    }

    /// Appends the waiting writes until the disk is full.
    fn append_all(&mut self) -> Result<(), StoreError> {
        while let Some(write) = self.waiting.pop_front() {
            match self.append(&write) {
                Err(error @ StoreError::DiskFull { .. }) => {
                    self.waiting.push_front(write);
                    if !std::mem::replace(&mut self.full, true) {
                        tracing::warn!(%error, "cannot append to the Raft log, waiting for free disk space");
                        self.report(Input::LogFull);
                    }
                    return Ok(());
                }
                done => done?,
            }
            self.full = false;
        }
        Ok(())
    }

    fn append(&mut self, write: &LogWrite) -> Result<(), StoreError> {
        let begun = Instant::now();
        let bytes = self.wal.append(write)?;
        add(&self.shared.metrics.log_bytes, bytes);
        self.shared.metrics.synced(begun.elapsed());
        self.report(Input::Persisted { number: write.number, space: self.wal.free_space() });
        if self.wal.wants_spare() {
            return self.prepare();
        }
        Ok(())
    }

    fn prepare(&mut self) -> Result<(), StoreError> {
        let prepared = self.wal.prepare().map(|()| self.wal.free_space());
        let fatal = prepared.as_ref().err().filter(|error| !error.is_disk_full()).cloned();
        self.report(Input::Prepared(prepared));
        fatal.map_or(Ok(()), Err)
    }

    fn compact(&mut self, index: u64) {
        if let Err(error) = self.wal.compact(index) {
            // Old files only take up space; the next compaction retries.
            tracing::warn!(%error, "failed to compact the Raft log");
        }
    }

    fn report(&self, input: Input) {
        // The driver may have exited.
        let _ = self.inputs.send(input);
    }
}
