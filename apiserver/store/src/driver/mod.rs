//! The thread that drives a member: it handles inputs, passes writes to the log, and sends messages and responses.
//!
//! It never syncs: while the log thread syncs one write, the next proposals are batched into one entry. The thread's
//! runtime also runs the links with other members, so that a frame wakes no other thread on its way from or to Raft,
//! and no user request delays a heartbeat.
//!
//! States: running; closing (no new proposals; a leader transfers its leadership, pending writes are finished);
//! finished. After a fatal error it stops immediately, and every later call returns the error.

pub mod input;
pub mod log_thread;
pub mod receive_thread;
pub mod shared;

use crate::command::Outcome;
use crate::config::StoreConfig;
use crate::core::ExportedState;
use crate::disk::Disk;
use crate::encryption::cipher::Cipher;
use crate::error::{StoreError, catch_panic};
use crate::files::Dirs;
use crate::journal::Journal;
use crate::lock::DirLock;
use crate::member::{Identity, TICK, Transport};
use crate::memory::view::View;
use crate::metrics::add;
use crate::replica::{Effect, Replica, WriteOutcome};
use crate::snapshot::{self, Snapshot};
use crate::status::Status;
use crate::upkeep::{LogBytes, may_end};
use crate::wal::{FreeSpace, LogWrite};
use input::{Caller, Input, Proposer};
use log_thread::{LogTask, LogThread};
use receive_thread::ReceiveThread;
use shared::Shared;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;
use std::time::Instant;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;
use tokio::time::{Interval, MissedTickBehavior};

/// Maximum number of inputs taken from the channel at once.
const MAX_INPUT_BATCH: usize = 1024;

/// The state of the thread that owns a member.
pub(crate) struct Driver {
    pub(crate) config: StoreConfig,
    pub(crate) identity: Identity,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) cipher: Arc<Cipher>,
    pub(crate) replica: Replica<Caller>,
    pub(crate) shared: Arc<Shared>,
    /// None until [`crate::Store::connect`].
    pub(crate) transport: Option<Box<dyn Transport>>,
    pub(crate) log: LogThread,
    /// The log's current write is waiting for free disk space.
    pub(crate) log_full: bool,
    pub(crate) receive: ReceiveThread,
    pub(crate) own_inputs: UnboundedSender<Input>,
    pub(crate) journal: Journal,
    pub(crate) log_bytes: LogBytes,
    pub(crate) snapshot: Option<JoinHandle<()>>,
    pub(crate) closing: Option<Closing>,
    /// Notified once no write is pending, see [`Input::Drain`].
    pub(crate) drained: Vec<oneshot::Sender<()>>,
    /// Held until the driver is dropped.
    pub(crate) _lock: DirLock,
    /// Dropped last, so a closed channel means that the directory is unlocked.
    pub(crate) inputs: UnboundedReceiver<Input>,
}

/// The callers that wait for the driver to stop, and for how many ticks it has been closing.
#[derive(Default)]
pub(crate) struct Closing {
    replies: Vec<oneshot::Sender<()>>,
    ticks: u32,
}

fn ticking(period: Duration) -> Interval {
    let mut clock = tokio::time::interval(period);
    // After the process was paused there must be one tick, not a burst, which would look like a long silence from the
    // other members.
    clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
    clock
}

impl Driver {
    /// Publishes the recovered state.
    pub(crate) fn publish_recovered(&mut self) {
        self.publish_view();
        self.publish_members();
        self.update_status();
    }

    /// Runs until the store is shut down or fails.
    pub(crate) async fn run(mut self) {
        let _guard = PanicGuard(self.shared.clone());
        let mut inputs = Vec::with_capacity(MAX_INPUT_BATCH);
        let mut clock = ticking(TICK);
        loop {
            // A single member needs ticks only to check whether a full disk has free space again.
            let ticks = !self.replica.core().is_single_member() || self.replica.is_disk_full();
            tokio::select! {
                _ = self.inputs.recv_many(&mut inputs, MAX_INPUT_BATCH) => {}
                _ = clock.tick(), if ticks => {
                    self.tick();
                    self.replica.tick_length = *self.shared.tick.lock();
                    if clock.period() != self.replica.tick_length {
                        clock = ticking(self.replica.tick_length);
                    }
                }
            }
            if let Err(error) = self.process(&mut inputs) {
                return self.stop(error);
            }
            if self.is_finished() {
                return self.finish();
            }
            // Lets the links run, so that their frames come in one batch.
            tokio::task::yield_now().await;
        }
    }

    fn process(&mut self, inputs: &mut Vec<Input>) -> Result<(), StoreError> {
        for input in inputs.drain(..) {
            self.handle_input(input)?;
        }
        self.run_effects()?;
        if !self.replica.has_pending_writes() {
            // The receiver may have been dropped.
            for reply in self.drained.drain(..) {
                let _ = reply.send(());
            }
        }
        self.update_status();
        self.begin_snapshot();
        Ok(())
    }

    fn handle_input(&mut self, input: Input) -> Result<(), StoreError> {
        match input {
            Input::Propose { item, proposer } => {
                self.replica.propose(item, Caller::Propose(proposer));
            }
            Input::Change { change, reply } => self.replica.change(&change, Caller::Change(reply)),
            Input::Read(reply) => self.replica.read(Caller::Read(reply)),
            Input::Frame { from, frame, permit } => {
                self.replica.receive_frame(from, &frame);
                drop(permit);
            }
            Input::LinkLost(peer) => self.replica.link_lost(peer),
            Input::Connect(transport) => {
                self.transport = Some(transport);
                self.publish_members();
            }
            Input::Persisted { number, space: free_space } => {
                self.log_full = false;
                self.replica.persisted(number, free_space);
            }
            Input::Prepared(prepared) => self.log_prepared(prepared)?,
            Input::LogFull => {
                self.log_full = true;
                self.replica.log_full();
            }
            Input::LogFailed(error) => return Err(error),
            Input::Snapshot(taken) => self.snapshot_taken(taken)?,
            Input::Received { transfer, number, result } => {
                self.replica.received(transfer, number, result);
            }
            Input::Export(reply) => {
                // The receiver may have been dropped.
                let _ = reply.send(self.replica.core().export());
            }
            Input::Removed => return Err(StoreError::Removed),
            Input::Drain(reply) => {
                self.replica.drain();
                self.drained.push(reply);
            }
            Input::Shutdown(reply) => {
                self.shared.local_reads.store(false, Ordering::SeqCst);
                self.closing.get_or_insert_default().replies.extend(reply);
                self.replica.begin_close();
            }
        }
        Ok(())
    }

    fn tick(&mut self) {
        self.replica.tick();
        if let Some(closing) = &mut self.closing {
            closing.ticks += 1;
        }
    }

    /// Handles the result of preallocating a log file. The log thread also does that ahead of need, so a full disk is
    /// not an error here.
    fn log_prepared(&mut self, prepared: Result<FreeSpace, StoreError>) -> Result<(), StoreError> {
        match prepared {
            Err(error) if !error.is_disk_full() => Err(error),
            prepared => {
                self.replica.prepared(prepared);
                // The status must show that the disk is full before a caller gets that error.
                self.update_status();
                Ok(())
            }
        }
    }

    /// Executes the replica's effects until there are none. The next write starts before the last one is applied.
    fn run_effects(&mut self) -> Result<(), StoreError> {
        while let Some(effect) = self.replica.step()? {
            match effect {
                Effect::Send(to, frame) => {
                    if let Some(transport) = &mut self.transport {
                        transport.send(to, frame);
                    }
                }
                Effect::Write(write) => self.append(write),
                Effect::Prepare => self.log.send(LogTask::Prepare),
                Effect::Installed => self.snapshot_installed(),
                Effect::Publish { revisions, batches, items } => {
                    if !revisions.is_empty() {
                        self.journal.enqueue(&revisions);
                        self.publish_view();
                        self.shared.history.publish(revisions, Instant::now());
                    }
                    add(&self.shared.metrics.batches, batches);
                    add(&self.shared.metrics.applied, items);
                    // Update the status before callers get their responses, so that it is at least as recent.
                    self.update_status();
                }
                Effect::Members => self.publish_members(),
                Effect::Written(caller, result) => self.respond(caller, result),
                Effect::Read(caller, result) => {
                    if let Caller::Read(reply) = caller {
                        let revision = self.replica.state().root.revision;
                        let _ = reply.send(result.map(|()| revision));
                    }
                }
                Effect::Receive(received) => self.receive.send(received),
                Effect::Removed => return Err(StoreError::Removed),
            }
        }
        Ok(())
    }

    fn respond(&self, caller: Caller, result: Result<WriteOutcome, StoreError>) {
        // A send fails only if the caller has stopped waiting.
        match (caller, result) {
            (Caller::Propose(Proposer { reply, permit }), result) => {
                let result = result.and_then(|done| match done {
                    WriteOutcome::Command(outcome) => Ok(outcome),
                    WriteOutcome::MembersChanged => Err(StoreError::Unknown),
                });
                if !matches!(result, Ok(Outcome::Applied { .. })) {
                    add(&self.shared.metrics.rejected, 1);
                }
                let _ = reply.send(result);
                drop(permit);
            }
            (Caller::Change(reply), result) => drop(reply.send(result.map(drop))),
            (Caller::Read(reply), Err(error)) => drop(reply.send(Err(error))),
            (Caller::Read(_), Ok(_)) => {}
        }
    }

    fn append(&mut self, write: LogWrite) {
        self.log_bytes.grow(&write.entries);
        self.log.send(LogTask::Append(Box::new(write)));
    }

    fn publish_view(&self) {
        let root = self.replica.state().root.clone();
        let revision = root.revision;
        *self.shared.view.write() = View(Arc::new(root));
        self.shared.revision.send_replace(revision);
    }

    /// Ends watches, because this member lacks the events between its old state and the snapshot's.
    fn snapshot_installed(&mut self) {
        self.journal.skip_to(self.replica.state().root.revision);
        self.publish_view();
        let state = self.replica.state();
        self.shared.history.restart(state.root.revision);
        self.log_bytes = LogBytes::new(state.applied_index, 0);
        self.update_status();
    }

    fn publish_members(&mut self) {
        let mut members = self.replica.core().members();
        self.shared.removed.write().clone_from(self.replica.state().roster.removed());
        if members.is_empty() {
            members.clone_from(&self.config.seeds);
        }
        if let Some(transport) = &mut self.transport {
            transport.set_members(&members);
        }
        self.shared.members.send_replace(members);
    }

    fn begin_snapshot(&mut self) {
        let state_bytes = self.replica.state().root.bytes;
        let due = self.log_bytes.is_due(self.config.snapshot_every_bytes, state_bytes);
        if !due || self.snapshot.is_some() || self.closing.is_some() {
            return;
        }
        self.log_bytes.begin();
        let ExportedState { state, conf_state } = self.replica.core().export();
        let snapshot = Snapshot { state, conf_state, identity: self.identity };
        let disk = self.disk.clone();
        let cipher = self.cipher.clone();
        let dir = Dirs::of(&self.config.dir).snap;
        let inputs = self.own_inputs.clone();
        let work = move || {
            let index = snapshot.state.applied_index;
            let taken = catch_panic("store-snapshot", || {
                snapshot::save(&*disk, &dir, &cipher, &snapshot)?;
                snapshot::remove_older(&*disk, &dir, index)
            });
            let _ = inputs.send(Input::Snapshot(taken.map(|()| index)));
        };
        let thread = std::thread::Builder::new().name("store-snapshot".into()).spawn(work);
        match thread {
            Ok(thread) => self.snapshot = Some(thread),
            Err(error) => tracing::warn!(%error, "failed to start the snapshot thread"),
        }
    }

    /// Compacts the log up to a new snapshot. A failed snapshot is retried once the log has grown
    /// by the same amount again.
    fn snapshot_taken(&mut self, taken: Result<u64, StoreError>) -> Result<(), StoreError> {
        if let Some(thread) = self.snapshot.take() {
            // This does not block: the thread exits right after sending its result.
            let _ = thread.join();
        }
        self.log_bytes.end(&taken);
        match taken {
            Ok(index) => {
                add(&self.shared.metrics.snapshots, 1);
                self.log.send(LogTask::Compact(index));
            }
            Err(error) => {
                add(&self.shared.metrics.snapshot_failures, 1);
                tracing::warn!(%error, "failed to write a store snapshot");
            }
        }
        Ok(())
    }

    pub(crate) fn update_status(&self) {
        let core = self.replica.core();
        let shared = &self.shared;
        let state = core.state();
        let alone = core.is_only_voter() && core.is_established_leader();
        // While closing, reads must go through the replica, which rejects them.
        shared.local_reads.store(alone && self.closing.is_none(), Ordering::SeqCst);
        *shared.status.lock() = Status {
            node_id: self.identity.member_id,
            term: core.term(),
            leader: core.leader(),
            commit: core.commit(),
            applied_index: state.applied_index,
            last_index: core.last_index(),
            revision: state.root.revision,
            log_bytes: self.log_bytes.since_snapshot,
            snapshot_index: self.log_bytes.snapshot_index,
            state_hash: state.hash,
            leader_contact: self.replica.leader_silence(),
            disk_full: self.replica.is_disk_full(),
        };
        let rejects_clients = self.replica.rejects_clients();
        shared
            .rejects_clients
            .send_if_modified(|was| std::mem::replace(was, rejects_clients) != rejects_clients);
        let leadership = self.replica.leadership();
        shared
            .leadership
            .send_if_modified(|known| std::mem::replace(known, leadership) != leadership);
        if core.is_leader() {
            *shared.progress.lock() = core.progress();
        } else if !shared.progress.lock().is_empty() {
            shared.progress.lock().clear();
        }
    }

    fn is_finished(&self) -> bool {
        let Some(closing) = &self.closing else { return false };
        may_end(&self.replica, closing.ticks, self.log_full) && self.snapshot.is_none()
    }

    /// Closes the files and notifies the callers that wait for the shutdown.
    fn finish(mut self) {
        let abandoned: Vec<_> = self.replica.abort_writes().collect();
        abandoned.into_iter().for_each(|(caller, error)| self.respond(caller, Err(error)));
        let log_closed = self.log.close();
        if let Err(error) = log_closed {
            self.shared.fail(error);
        }
        let replies = self.closing.take().unwrap_or_default().replies;
        // Release the directory first, because a notified caller may reopen it.
        drop(self);
        for reply in replies {
            let _ = reply.send(());
        }
    }

    /// Stops after a fatal error: callers get it when their channels close. After a removal they get a more specific
    /// error, because a write that was never sent may be retried elsewhere.
    fn stop(mut self, error: StoreError) {
        if matches!(error, StoreError::Removed) {
            let abandoned: Vec<_> = self.replica.abort_writes().collect();
            abandoned.into_iter().for_each(|(caller, error)| self.respond(caller, Err(error)));
        }
        self.shared.fail(error);
        let _ = self.log.close();
    }
}

/// Reports a panic of the thread, so that no caller waits forever.
struct PanicGuard(Arc<Shared>);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.fail(StoreError::Raft {
                operation: "drive",
                reason: "the thread panicked".into(),
            });
        }
    }
}
