//! The store's handle.

use crate::admin::{self, SnapshotInfo, SnapshotStream};
use crate::codec::write_command;
use crate::command::{Command, Outcome};
use crate::config::StoreConfig;
use crate::core::{Core, ExportedState};
use crate::disk::{Disk, RealDisk};
use crate::driver::Driver;
use crate::driver::input::{Caller, Input, Proposer};
use crate::driver::log_thread::LogThread;
use crate::driver::receive_thread::{Destination, ReceiveThread};
use crate::driver::shared::Shared;
use crate::encryption::cipher::{KeySource, random_bytes};
use crate::error::{StoreError, ViewError, WatchError, catch_panic};
use crate::files::{self, Dirs, OpenConfig, Opened};
use crate::fork::{Fork, ForkLimits, Observer};
use crate::journal::{self, GapReason, Journal, JournalError, JournalHandle, JournalReader, Queue};
use crate::lock::DirLock;
use crate::member::{Identity, Leadership, Member, MemberChange, Transport};
use crate::memory::view::View;
use crate::memory::view_cache::ViewCache;
use crate::metrics::{Metrics, add};
use crate::replica::{Effect, Replica, ReplicaConfig};
use crate::snapshot::Snapshot;
use crate::snapshot::stream::Chunks;
use crate::stamp;
use crate::status::{Progress, Status};
use crate::upkeep::{LogBytes, written_bytes};
use crate::wal::Wal;
use crate::watch::Watch;
use crate::watch::history::History;
use crate::watch::interest::Interest;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::{Semaphore, oneshot, watch};

/// A handle to the store; clones are cheap and refer to the same one. When the last one is dropped
/// the store closes, as after [`Store::shutdown`].
#[derive(Clone)]
pub struct Store {
    handle: Arc<Handle>,
}

struct Handle {
    shared: Arc<Shared>,
    inputs: UnboundedSender<Input>,
    /// One permit for each byte of pending proposals.
    permits: Arc<Semaphore>,
    /// One permit for each byte of queued frames from other members.
    frame_permits: Arc<Semaphore>,
    /// The first half of request ids: unique to this member and start. The second is a counter.
    nonce: u64,
    requests: AtomicU64,
    identity: Identity,
    pending_bytes: usize,
    command_bytes: usize,
    view_cache: Arc<ViewCache>,
    journal: Option<JournalHandle>,
    links: tokio::runtime::Handle,
    /// Applies the commands of a fork, which has no driver.
    fork: Option<Fork>,
}

/// Maximum bytes of frames from other members that wait to be processed.
const MAX_QUEUED_FRAME_BYTES: usize = 64 << 20;

impl Handle {
    fn request_id(&self) -> u128 {
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        (u128::from(self.nonce) << 64) | u128::from(number)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let _ = self.inputs.send(Input::Shutdown(None));
    }
}

impl Store {
    /// Opens the store in its directory: locks it, recovers what was acknowledged, and leads at
    /// once if it is the only voter. Blocks for some milliseconds, more with a large log.
    pub fn open(config: StoreConfig) -> Result<Self, StoreError> {
        journal::allocate_early();
        Self::open_on(config, Arc::new(RealDisk))
    }

    /// Opens the store on the given disk. The lock and the journal always use the real disk.
    pub(crate) fn open_on(config: StoreConfig, disk: Arc<dyn Disk>) -> Result<Self, StoreError> {
        disk.create_dir(&config.dir)
            .map_err(|source| StoreError::io("create directory", &config.dir, source))?;
        let lock = DirLock::take(&config.dir)?;
        admin::finish_recovery(&config.dir)?;
        let open = OpenConfig {
            dir: &config.dir,
            bootstrap: config.bootstrap,
            nonce: rand::random(),
            segment_bytes: config.segment_bytes,
            remember: config.remember_entries,
            key: KeySource { file: config.encryption_key.clone(), random: random_bytes() },
        };
        let opened = files::open(disk.clone(), open)?;
        start(config, disk, lock, opened)
    }

    /// Returns a store in memory that continues from this one's current state. Takes constant time, and neither store
    /// sees the later writes of the other. A fork has no members, no past and no leader terms.
    pub fn fork(&self, limits: ForkLimits, observer: Observer) -> Store {
        let (fork, shared) = Fork::new(self.view(), limits, observer);
        let handle = Handle {
            shared: Arc::new(shared),
            // Without a receiver, requests to the driver fail with `StoreError::Closed`.
            inputs: unbounded_channel().0,
            permits: Arc::new(Semaphore::new(0)),
            frame_permits: Arc::new(Semaphore::new(MAX_QUEUED_FRAME_BYTES)),
            nonce: 0,
            requests: AtomicU64::new(1),
            identity: self.handle.identity,
            pending_bytes: 0,
            command_bytes: self.handle.command_bytes,
            view_cache: Arc::default(),
            journal: None,
            links: self.handle.links.clone(),
            fork: Some(fork),
        };
        Store { handle: Arc::new(handle) }
    }

    /// Returns [`StoreError::ForkFull`] once a fork has rejected a command with it.
    pub fn fork_limit(&self) -> Option<StoreError> {
        self.handle.fork.as_ref()?.full()
    }

    /// Proposes a command and waits until it is durable and applied. Dropping the future does not cancel the command.
    ///
    /// # Errors
    /// [`StoreError::NoQuorum`] and [`StoreError::DiskFull`] if it was not applied, [`StoreError::Unknown`] if the
    /// outcome is unknown.
    pub async fn propose(&self, mut command: Command) -> Result<Outcome, StoreError> {
        let handle = &*self.handle;
        if command.request_id == 0 {
            command.request_id = handle.request_id();
        }
        let mut encoded = Vec::with_capacity(encoded_len(&command));
        write_command(&mut encoded, &command);
        if encoded.len() > handle.command_bytes {
            let bytes = encoded.len();
            let limit = handle.command_bytes;
            return Err(StoreError::TooLarge { bytes, limit });
        }
        if let Some(fork) = &handle.fork {
            return fork.apply(&handle.shared, command);
        }
        drop(command);
        let bytes = encoded.len().min(handle.pending_bytes) as u32;
        let permit = handle.permits.clone().acquire_many_owned(bytes).await;
        let permit = permit.map_err(|_| StoreError::Closed)?;
        add(&handle.shared.metrics.proposals, 1);
        let (reply, response) = oneshot::channel();
        let proposer = Proposer { reply, permit };
        self.request(Input::Propose { item: encoded, proposer }, response).await
    }

    async fn request<T>(
        &self,
        input: Input,
        response: oneshot::Receiver<Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let gone = || self.failure().unwrap_or(StoreError::Closed);
        self.handle.inputs.send(input).map_err(|_| gone())?;
        response.await.map_err(|_| gone())?
    }

    /// Returns this member's current objects, without waiting. After [`Store::read_barrier`] the view contains every
    /// write that was acknowledged before the barrier.
    pub fn view(&self) -> View {
        self.handle.shared.view.read().clone()
    }

    /// Confirms leadership and waits until everything acknowledged before the call is in
    /// [`Store::view`]; returns its revision.
    pub async fn read_barrier(&self) -> Result<u64, StoreError> {
        let shared = &self.handle.shared;
        if shared.local_reads.load(Ordering::SeqCst) {
            return Ok(shared.view.read().revision());
        }
        let (reply, response) = oneshot::channel();
        self.request(Input::Read(reply), response).await
    }

    /// Returns a view of one resource at a revision. Other resources in the view are at some later revision.
    pub async fn view_at(&self, revision: u64, resource: &str) -> Result<View, ViewError> {
        let handle = &*self.handle;
        handle.view_cache.view_at(&handle.shared, handle.journal.as_ref(), revision, resource).await
    }

    /// Runs a query of this member's journal on a blocking thread. The query sees every write that was acknowledged
    /// before the call.
    ///
    /// # Errors
    /// If the journal is disabled or cannot be opened, or there is no leader.
    pub async fn read_journal<T: Send + 'static>(
        &self,
        query: impl FnOnce(&JournalReader) -> T + Send + 'static,
    ) -> Result<T, JournalError> {
        let journal = self.handle.journal.as_ref().ok_or(JournalError::Disabled)?;
        self.read_barrier().await?;
        journal.read(journal::Purpose::History, self.view(), query).await
    }

    /// Watches a scope. Every event after `from_revision` is delivered in order and exactly once.
    pub fn watch(
        &self,
        interest: impl Into<Interest>,
        from_revision: u64,
    ) -> Result<Watch, WatchError> {
        self.handle.shared.history.watch(interest, from_revision, self.view().revision())
    }

    /// This member's current status.
    pub fn status(&self) -> Status {
        self.handle.shared.status.lock().clone()
    }

    /// Waits until the view has reached a revision.
    pub async fn wait_revision(&self, revision: u64) {
        let mut seen = self.handle.shared.revision.subscribe();
        if seen.wait_for(|seen| *seen >= revision).await.is_err() {
            // The store was dropped, so the revision will never be reached.
            std::future::pending::<()>().await;
        }
    }

    /// Returns the ids of the cluster and of this member.
    pub fn identity(&self) -> Identity {
        self.handle.identity
    }

    /// Returns this member's view of the membership, ordered by id. A joining member returns its seeds until it
    /// receives its first snapshot.
    pub fn members(&self) -> Vec<Member> {
        self.handle.shared.members.borrow().clone()
    }

    /// Subscribes to the member list.
    pub fn watch_members(&self) -> watch::Receiver<Vec<Member>> {
        self.handle.shared.members.subscribe()
    }

    /// Subscribes to leadership changes.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.handle.shared.leadership.subscribe()
    }

    /// Each member's replication progress, as the leader knows it; empty on followers.
    pub fn progress(&self) -> Vec<Progress> {
        self.handle.shared.progress.lock().clone()
    }

    /// Changes the membership. Any member accepts the request.
    ///
    /// # Errors
    /// [`StoreError::Members`] if the change is invalid, [`StoreError::NoQuorum`] if there is no leader.
    pub async fn change_members(&self, change: MemberChange) -> Result<(), StoreError> {
        let (reply, response) = oneshot::channel();
        self.request(Input::Change { change, reply }, response).await
    }

    /// True while clients should use another member, since this one's disk is full.
    pub fn rejects_clients(&self) -> watch::Receiver<bool> {
        self.handle.shared.rejects_clients.subscribe()
    }

    /// Sets how long a leader may be silent ([`crate::ELECTION_TIMEOUTS`]) by changing this member's tick length. Only
    /// liveness depends on all members using the same value.
    pub fn set_election_timeout(&self, timeout: Duration) {
        *self.handle.shared.tick.lock() = timeout / crate::core::ELECTION_TICKS as u32;
    }

    /// Drains this member before it is removed: it rejects new writes for some seconds and hands over the leadership.
    /// Returns once pending writes are done.
    pub async fn drain(&self) {
        let (reply, done) = oneshot::channel();
        if self.handle.inputs.send(Input::Drain(reply)).is_ok() {
            // A store that has stopped has no pending writes.
            let _ = done.await;
        }
    }

    /// The time since the last message from a leader of this member's term; zero on the leader itself.
    pub fn leader_contact(&self) -> Duration {
        self.handle.shared.status.lock().leader_contact
    }

    /// Sets the transport to other members; without one their frames are dropped.
    pub fn connect(&self, transport: Box<dyn Transport>) {
        // Without a driver there is nothing to send.
        let _ = self.handle.inputs.send(Input::Connect(transport));
    }

    /// Returns the runtime for links with other members, which runs on the thread that handles their frames and stops
    /// with the store. Do not run long computations or blocking calls on it.
    pub fn runtime(&self) -> &tokio::runtime::Handle {
        &self.handle.links
    }

    /// Passes in a frame from another member; the order must be that of the sender. Waits while too
    /// many are unprocessed.
    pub async fn receive(&self, from: u64, frame: Bytes) {
        let bytes = frame.len().clamp(1, MAX_QUEUED_FRAME_BYTES) as u32;
        let permits = self.handle.frame_permits.clone();
        if let Ok(permit) = permits.acquire_many_owned(bytes).await {
            let _ = self.handle.inputs.send(Input::Frame { from, frame, permit });
        }
    }

    /// Reports a broken connection to a member. If that member was the leader, it may be dead.
    pub fn link_lost(&self, peer: u64) {
        let _ = self.handle.inputs.send(Input::LinkLost(peer));
    }

    /// Stops the store because another member has reported that this one was removed.
    pub fn notify_removed(&self) {
        let _ = self.handle.inputs.send(Input::Removed);
    }

    /// True if a member with this id was removed.
    pub fn was_removed(&self, id: u64) -> bool {
        self.handle.shared.removed.read().contains(&id)
    }

    /// A snapshot of the current state, to be written to a file for [`crate::Restoration`].
    ///
    /// # Errors
    /// If the store has stopped.
    pub async fn snapshot(&self) -> Result<SnapshotStream, StoreError> {
        let ExportedState { state, conf_state } = self.export().await?;
        let snapshot = Snapshot { state, conf_state, identity: self.handle.identity };
        let info = SnapshotInfo::of(&snapshot);
        Ok(SnapshotStream { info, chunks: Chunks::new(&snapshot) })
    }

    async fn export(&self) -> Result<ExportedState, StoreError> {
        let (reply, response) = oneshot::channel();
        let gone = || self.failure().unwrap_or(StoreError::Closed);
        self.handle.inputs.send(Input::Export(reply)).map_err(|_| gone())?;
        response.await.map_err(|_| gone())
    }

    /// Returns the counters of the store's activity since it was opened.
    pub fn metrics(&self) -> &Metrics {
        &self.handle.shared.metrics
    }

    /// Returns the error that stopped the store, if any. The process should then exit.
    pub fn failure(&self) -> Option<StoreError> {
        self.handle.shared.failure()
    }

    /// Waits until the store has stopped after a fatal error, and returns the error. Otherwise never returns.
    pub async fn failed(&self) -> StoreError {
        self.handle.shared.failed().await
    }

    /// Shuts the store down: finishes pending proposals, closes the files and releases the
    /// directory. Later calls return [`StoreError::Closed`].
    pub async fn shutdown(&self) -> Result<(), StoreError> {
        let (reply, done) = oneshot::channel();
        // If this fails the driver is stopping already.
        if self.handle.inputs.send(Input::Shutdown(Some(reply))).is_ok() {
            let _ = done.await;
        }
        self.handle.inputs.closed().await;
        self.failure().map_or(Ok(()), Err)
    }
}

fn encoded_len(command: &Command) -> usize {
    let writes = command.writes.iter().map(|write| match write {
        crate::command::Write::Put(_, new) => new.json.len() + 512,
        crate::command::Write::Delete(_) => 128,
    });
    writes.sum::<usize>() + 256
}

/// Recovers the state in the calling thread, then starts the store's threads.
fn start(
    mut config: StoreConfig,
    disk: Arc<dyn Disk>,
    lock: DirLock,
    opened: Opened,
) -> Result<Store, StoreError> {
    let base = opened.core.state.root.revision;
    let history = Arc::new(History::new(config.history_bytes, config.history_age, base));
    let shared = Arc::new(Shared::new(View::default(), history, Status::default()));
    let written = written_bytes(&opened.core.entries);
    let log_bytes = LogBytes::new(opened.snapshot_index, written);
    let view_cache = Arc::new(ViewCache::default());
    // Only a restore or a recovery writes a snapshot at the first index.
    let is_restored = opened.snapshot_index == 1 && base > 0;
    let reason = if is_restored { GapReason::Restored } else { GapReason::NotRecorded };
    let mut replayed = Queue::new(base, reason);
    let identity = opened.core.identity;
    let nonce = opened.core.nonce;
    // An entry must fit into one log file after the file's head.
    let command_bytes = (config.segment_bytes / 2) as usize;
    config.entry_bytes = config.entry_bytes.min(command_bytes / 2);
    let mut wal = opened.wal;
    let dirs = Dirs::of(&config.dir);
    let replica_config = ReplicaConfig {
        identity,
        nonce,
        info: config.info.clone(),
        entry_bytes: config.entry_bytes,
        snapshot_bytes_per_tick: config.snapshot_bytes_per_tick(),
        space: wal.free_space(),
    };
    let mut replica = Replica::new(Core::new(opened.core)?, replica_config);
    recover_and_campaign(&mut replica, &mut wal, &shared, &mut replayed)?;
    let watched = shared.clone();
    let views = view_cache.clone();
    let expire = move || {
        watched.history.trim(Instant::now());
        views.expire();
    };
    let member = (identity.cluster_id, opened.cipher.clone(), opened.former_cipher);
    let (journal, journal_handle) =
        Journal::start(&config, member, shared.clone(), replayed, expire)?;

    let permits = Arc::new(Semaphore::new(config.pending_bytes));
    let frame_permits = Arc::new(Semaphore::new(MAX_QUEUED_FRAME_BYTES));
    let pending_bytes = config.pending_bytes;
    let (inputs, received) = unbounded_channel();
    let log = LogThread::start(wal, shared.clone(), inputs.clone())?;
    let own_inputs = inputs.clone();
    let place =
        Destination { disk: disk.clone(), dir: dirs.snap, identity, cipher: opened.cipher.clone() };
    let mut driver = Driver {
        config,
        identity,
        disk,
        replica,
        shared: shared.clone(),
        transport: None,
        log,
        log_full: false,
        receive: ReceiveThread::new(place, own_inputs.clone()),
        cipher: opened.cipher,
        inputs: received,
        own_inputs,
        journal,
        log_bytes,
        snapshot: None,
        closing: None,
        drained: Vec::new(),
        _lock: lock,
    };
    driver.publish_recovered();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|source| StoreError::io("start runtime", "store-raft", source))?;
    let links = runtime.handle().clone();
    let thread = std::thread::Builder::new().name("store-raft".into());
    let seen = shared.clone();
    let run = move || {
        // After a panic Raft's state may be inconsistent, so the process has to restart from its
        // files.
        if let Err(error) = catch_panic("store-raft", || {
            runtime.block_on(driver.run());
            Ok(())
        }) {
            seen.fail(error);
        }
    };
    thread.spawn(run).map_err(|source| StoreError::io("start thread", "store-raft", source))?;
    let handle = Handle {
        shared,
        inputs,
        permits,
        frame_permits,
        nonce,
        requests: AtomicU64::new(1 << 63),
        identity,
        pending_bytes,
        command_bytes,
        view_cache,
        journal: journal_handle,
        links,
        fork: None,
    };
    Ok(Store { handle: Arc::new(handle) })
}

/// Applies the committed entries and, on the only voter, wins an election. The log thread does not
/// run yet, so writes go to the log directly.
fn recover_and_campaign(
    replica: &mut Replica<Caller>,
    wal: &mut Wal,
    shared: &Shared,
    replayed: &mut Queue,
) -> Result<(), StoreError> {
    let mut run_effects = |replica: &mut Replica<Caller>| -> Result<(), StoreError> {
        while let Some(effect) = replica.step()? {
            match effect {
                Effect::Write(write) => {
                    wal.append(&write)?;
                    replica.persisted(write.number, wal.free_space());
                }
                Effect::Prepare => {
                    let prepared = wal.prepare().map(|()| wal.free_space());
                    replica.prepared(prepared);
                }
                Effect::Publish { revisions, .. } => {
                    replayed.push(&revisions, stamp::now());
                    shared.history.publish(revisions, Instant::now());
                }
                Effect::Removed => return Err(StoreError::Removed),
                // There are no callers yet, and no links to other members.
                _ => {}
            }
        }
        Ok(())
    };
    run_effects(replica)?;
    if replica.core().is_only_voter() {
        replica.core_mut().campaign()?;
        run_effects(replica)?;
        if !replica.core().is_established_leader() {
            let reason = "the only voter did not become leader".into();
            return Err(StoreError::Raft { operation: "campaign", reason });
        }
    }
    Ok(())
}
