//! A simulated machine and its process, which replace `store.rs`, the driver and the threads of a real member. All of
//! the simulation's file access is here.

use super::plan::{Plan, TICK};
use crate::codec::{ENTRY_VERSION, OLDEST_ENTRY_VERSION};
use crate::core::{Core, ExportedState};
use crate::disk::Disk as _;
use crate::disk::sim::{Fault, SimDisk};
use crate::driver::log_thread::LogTask;
use crate::driver::receive_thread::{Destination, Receiving};
use crate::encryption::cipher::{Cipher, KeySource};
use crate::error::StoreError;
use crate::files::{self, Bootstrap, Dirs, OpenConfig, Opened};
use crate::member::{Identity, MemberInfo};
use crate::replica::{Replica, ReplicaConfig};
use crate::snapshot::{self, Snapshot};
use crate::state::State;
use crate::transfer::Received;
use crate::upkeep::{LogBytes, may_end, written_bytes};
use crate::wal::{FreeSpace, LogWrite, Wal};
use crate::watch::history::History;
use raft::eraftpb::{Message, MessageType};
use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const DIR: &str = "/store";

/// A machine with its disk, which outlives restarts of the process.
pub(super) struct Machine {
    pub(super) id: u64,
    pub(super) bootstrap: Bootstrap,
    pub(super) disk: SimDisk,
    pub(super) process: Option<Process>,
    /// The boot number of the last process.
    pub(super) boot: u64,
    /// Inputs that wait while the process is paused.
    pub(super) paused: Option<VecDeque<super::Input>>,
    /// The member has observed its own removal.
    pub(super) gone: bool,
    /// Its files are damaged, so it cannot restart.
    pub(super) damaged: bool,
    /// A bit was flipped, so it may fail to open.
    pub(super) flipped: bool,
    /// The last process closed its log.
    pub(super) closed: bool,
    /// The last index that the previous process applied, and therefore had on disk.
    pub(super) applied: u64,
    pub(super) tick: u64,
    pub(super) slow_until: u64,
}

impl Machine {
    pub(super) fn new(id: u64, bootstrap: Bootstrap) -> Self {
        Self {
            id,
            bootstrap,
            disk: SimDisk::default(),
            process: None,
            boot: 0,
            paused: None,
            gone: false,
            damaged: false,
            flipped: false,
            closed: false,
            applied: 0,
            tick: TICK,
            slow_until: 0,
        }
    }

    /// True if a process is running and not paused.
    pub(super) fn works(&self) -> bool {
        self.process.is_some() && self.paused.is_none()
    }

    /// Lists the log and snapshot files.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        let dirs = Dirs::of(Path::new(DIR));
        let mut files = Vec::new();
        for dir in [dirs.wal, dirs.snap] {
            let names = self.disk.list(&dir).unwrap_or_default();
            files.extend(names.into_iter().map(|name| dir.join(name)));
        }
        files.sort();
        files
    }
}

/// One process of the store.
pub(super) struct Process {
    pub(super) boot: u64,
    /// When the process was restarted, or 0 for a member's first process.
    pub(super) begun: u64,
    pub(super) replica: Replica<u64>,
    pub(super) identity: Identity,
    cipher: Arc<Cipher>,
    pub(super) history: Arc<History>,
    pub(super) log: Log,
    pub(super) receiving: Receiving,
    pub(super) chunks: VecDeque<Received>,
    pub(super) log_bytes: LogBytes,
    /// What is durable on its disk now, and after each pending write, by number.
    pub(super) durable: Durable,
    pub(super) writing: VecDeque<(u64, Durable)>,
    /// The snapshot that is being written.
    pub(super) snapshot: Option<Snapshot>,
    /// The last published revision.
    pub(super) revision: u64,
    /// The number of ticks since the process began closing.
    pub(super) closing: Option<u32>,
    /// The members that have sent a frame, and can therefore be responded to.
    pub(super) known: BTreeSet<u64>,
    /// The tokens of the reads that need another member's confirmation, and arrived after the last frame.
    pub(super) reads_since_frame: BTreeSet<u64>,
}

/// The last entry and the term that are on disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Durable {
    pub(super) index: u64,
    pub(super) term: u64,
}

/// A log with the tasks of its thread.
pub(super) struct Log {
    wal: Option<Wal>,
    disk: SimDisk,
    pub(super) tasks: VecDeque<LogTask>,
}

/// A report of the log's thread.
pub(super) enum LogReport {
    Persisted { number: u64, space: FreeSpace },
    Prepared(Result<FreeSpace, StoreError>),
}

fn open_files(machine: &Machine, seed: u64, plan: &Plan) -> Result<Opened, StoreError> {
    let mut state = seed;
    let config = OpenConfig {
        dir: Path::new(DIR),
        bootstrap: machine.bootstrap,
        nonce: seed,
        segment_bytes: plan.segment_bytes,
        remember: plan.remember,
        key: KeySource {
            file: None,
            random: std::array::from_fn(|_| crate::splitmix::next(&mut state) as u8),
        },
    };
    files::open(Arc::new(machine.disk.clone()), config)
}

/// Creates the first member on an empty disk; returns its identity.
pub(super) fn create_cluster(
    disk: &SimDisk,
    seed: u64,
    plan: &Plan,
) -> Result<Identity, StoreError> {
    let mut machine = Machine::new(0, Bootstrap::NewCluster);
    machine.disk = disk.clone();
    Ok(open_files(&machine, seed, plan)?.core.identity)
}

/// Starts a process.
pub(super) fn open(
    machine: &Machine,
    boot: u64,
    nonce: u64,
    plan: &Plan,
) -> Result<Process, StoreError> {
    let opened = open_files(machine, nonce, plan)?;
    let identity = opened.core.identity;
    let revision = opened.core.state.root.revision;
    let written = written_bytes(&opened.core.entries);
    let log_bytes = LogBytes::new(opened.snapshot_index, written);
    let config = ReplicaConfig {
        identity,
        nonce,
        info: info(machine.id),
        entry_bytes: plan.entry_bytes,
        snapshot_bytes_per_tick: plan.bytes_per_tick,
        space: opened.wal.free_space(),
    };
    // From boot `plan.upgrade` on, every process runs this release, which simulates a rolling upgrade.
    let release = if boot >= plan.upgrade { ENTRY_VERSION } else { OLDEST_ENTRY_VERSION };
    let core = Core::new(opened.core)?.with_keep_bytes(plan.keep_bytes).with_entry_version(release);
    let durable = Durable { index: core.last_index(), term: core.term() };
    let mut replica = Replica::new(core, config);
    if replica.core().is_only_voter() {
        replica.core_mut().campaign()?;
    }
    let history = History::new(plan.history_bytes, Duration::from_secs(20), revision);
    let place = Destination {
        disk: Arc::new(machine.disk.clone()),
        dir: Dirs::of(Path::new(DIR)).snap,
        identity,
        cipher: opened.cipher.clone(),
    };
    let tasks = VecDeque::new();
    Ok(Process {
        boot,
        begun: 0,
        replica,
        identity,
        cipher: opened.cipher,
        history: Arc::new(history),
        log: Log { wal: Some(opened.wal), disk: machine.disk.clone(), tasks },
        receiving: Receiving { place, receiver: None },
        chunks: VecDeque::new(),
        log_bytes,
        durable,
        writing: VecDeque::new(),
        snapshot: None,
        revision,
        closing: None,
        known: BTreeSet::new(),
        reads_since_frame: BTreeSet::new(),
    })
}

pub(super) fn info(id: u64) -> MemberInfo {
    MemberInfo { name: format!("m{id:x}"), ..MemberInfo::default() }
}

impl Process {
    /// Captures the state for a snapshot and returns true if one is due.
    pub(super) fn begin_snapshot(&mut self, every: u64) -> bool {
        let due = self.log_bytes.is_due(every, self.replica.state().root.bytes);
        if !due || self.snapshot.is_some() || self.closing.is_some() {
            return false;
        }
        self.log_bytes.begin();
        let ExportedState { state, conf_state } = self.replica.core().export();
        self.snapshot = Some(Snapshot { state, conf_state, identity: self.identity });
        true
    }

    /// Records a pending write. The entries that it replaces no longer count as durable.
    pub(super) fn writes(&mut self, write: &LogWrite) {
        if let Some(reset) = &write.reset {
            self.durable.index = reset.index;
            self.writing = VecDeque::new();
        }
        if let [first, ..] = write.entries.as_slice() {
            self.durable.index = self.durable.index.min(first.index - 1);
        }
        let before = self.writing.back().map_or(self.durable, |(_, durable)| *durable);
        let index = write.entries.last().map_or(before.index, |last| last.index);
        let term = write.hard_state.as_ref().map_or(before.term, |hard_state| hard_state.term);
        self.writing.push_back((write.number, Durable { index, term }));
    }

    /// True if a message promises something that is not durable yet.
    pub(super) fn promises_unpersisted(&self, message: &Message) -> bool {
        let Durable { index, term } = self.durable;
        match message.get_msg_type() {
            MessageType::MsgRequestVote => message.term > term,
            MessageType::MsgRequestVoteResponse => !message.reject && message.term > term,
            MessageType::MsgAppendResponse => {
                message.term > term || !message.reject && message.index > index
            }
            _ => false,
        }
    }

    /// Writes the pending snapshot and removes older ones.
    pub(super) fn save_snapshot(&mut self, disk: &SimDisk) -> Option<Result<u64, StoreError>> {
        let snapshot = self.snapshot.take()?;
        let dir = Dirs::of(Path::new(DIR)).snap;
        let index = snapshot.state.applied_index;
        let taken = snapshot::save(disk, &dir, &self.cipher, &snapshot)
            .and_then(|_| snapshot::remove_older(disk, &dir, index));
        Some(taken.map(|()| index))
    }

    /// Compacts the log up to a successful snapshot. A failed one is retried later.
    pub(super) fn snapshot_taken(&mut self, taken: Result<u64, StoreError>) {
        self.log_bytes.end(&taken);
        if let Ok(index) = taken {
            self.log.tasks.push_back(LogTask::Compact(index));
        }
    }

    /// Writes the next chunk of an incoming snapshot.
    pub(super) fn receive(&mut self) -> Option<(u64, u64, Result<Option<State>, StoreError>)> {
        let chunk = self.chunks.pop_front()?;
        let transfer = chunk.transfer;
        let number = chunk.number;
        Some((transfer, number, self.receiving.write(chunk)))
    }

    /// Whether closing has finished, by the same rule as in the driver.
    pub(super) fn is_finished(&self) -> bool {
        let over = self.closing.is_some_and(|ticks| may_end(&self.replica, ticks, false));
        over && self.snapshot.is_none()
    }
}

impl Log {
    /// Executes the next task, as the log thread does. An error is fatal.
    pub(super) fn work(&mut self) -> Result<Vec<LogReport>, StoreError> {
        let Some(task) = self.tasks.pop_front() else { return Ok(Vec::new()) };
        let Some(wal) = &mut self.wal else { return Ok(Vec::new()) };
        match task {
            LogTask::Append(write) => {
                wal.append(&write)?;
                let mut reports =
                    vec![LogReport::Persisted { number: write.number, space: wal.free_space() }];
                if wal.wants_spare() {
                    reports.extend(prepare(wal)?);
                }
                Ok(reports)
            }
            LogTask::Prepare => prepare(wal).map(|report| report.into_iter().collect()),
            LogTask::Compact(index) => {
                // A failed compaction is retried with the next one.
                let _ = wal.compact(index);
                Ok(Vec::new())
            }
            LogTask::Close => Ok(Vec::new()),
        }
    }

    /// Crashes the process during the log's next task, after this many disk operations.
    pub(super) fn die_within(&mut self, operations: u64) {
        self.disk.fail_at(self.disk.operations() + 1 + operations, Fault::Crash);
        let _ = self.work();
    }

    /// Finishes the pending tasks and closes the log.
    pub(super) fn close(&mut self) -> Result<(), StoreError> {
        while !self.tasks.is_empty() {
            self.work()?;
        }
        self.wal.take().map_or(Ok(()), Wal::close)
    }
}

fn prepare(wal: &mut Wal) -> Result<Option<LogReport>, StoreError> {
    let prepared = wal.prepare().map(|()| wal.free_space());
    match prepared {
        Err(error) if !error.is_disk_full() => Err(error),
        prepared => Ok(Some(LogReport::Prepared(prepared))),
    }
}
