//! The sans-IO core of a member: Raft and the state machine, with inputs and outputs as values.
//!
//! After any input the shell calls [`Core::ready`], executes its output (sends messages, writes to the log and reports
//! that with [`Core::persisted`]), and then calls [`Core::apply`], until both have nothing left. No clock, disk,
//! network, thread or random source is used here, so the same inputs give the same outputs.

use crate::codec::{ENTRY_VERSION, Interner, Item, read_entry};
use crate::command::Outcome;
use crate::error::StoreError;
use crate::event::Event;
use crate::member::{Identity, Member, MemberChange};
use crate::memlog::MemLog;
use crate::state::State;
use crate::wal::{LogWrite, Reset};
use protobuf::Message as _;
use raft::eraftpb::{
    ConfChange, ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType,
    HardState, Message, MessageType, SnapshotMetadata,
};
use raft::{Config, RawNode, SnapshotStatus, StateRole};
use std::collections::VecDeque;
use std::sync::Arc;

/// Bytes of entries kept in memory for followers that are a little behind, and for one that is
/// being sent a snapshot.
const KEEP_BYTES: usize = 8 << 20;
const KEEP_BYTES_SENDING: usize = 128 << 20;
/// Maximum number of writes, and of entry bytes in them, that may wait to become durable. A healthy disk is never that
/// far behind.
const MAX_QUEUED_WRITES: usize = 4096;
const MAX_QUEUED_WRITE_BYTES: usize = 64 << 20;
/// The heartbeat interval, and the minimum election timeout, in ticks.
pub(crate) const HEARTBEAT_TICKS: usize = 2;
pub(crate) const ELECTION_TICKS: usize = 10;

/// The recovered state and the settings of a core.
pub(crate) struct CoreConfig {
    pub(crate) identity: Identity,
    /// Different at each start of the process. It makes read contexts unique and seeds the election timeouts.
    pub(crate) nonce: u64,
    /// The number of entries for which request ids are remembered. It must be the same on all members.
    pub(crate) remember: u64,
    pub(crate) state: State,
    pub(crate) conf_state: ConfState,
    pub(crate) hard_state: HardState,
    /// The log after the state's index.
    pub(crate) entries: VecDeque<Entry>,
}

/// The Raft node and state machine of one member.
pub(crate) struct Core {
    raw: RawNode<MemLog>,
    state: State,
    names: Interner,
    id: u64,
    remember: u64,
    conf_state: ConfState,
    /// Committed entries that are to be applied.
    committed: VecDeque<Entry>,
    /// A hard state deferred to the next log write: a new commit index alone is not worth a sync.
    unsaved: Option<HardState>,
    /// Writes that are not reported as persisted yet.
    writing: VecDeque<Writing>,
    writing_bytes: usize,
    persisted_index: u64,
    /// The term that a restart would find on disk.
    persisted_term: u64,
    timeout: ElectionTimeout,
    /// The commit index that was last sent to the followers.
    sent_commit: u64,
    /// The newest version of log entries that this member can read.
    newest_entry_version: u8,
    /// The state that snapshots are sent from.
    outgoing: Option<Arc<ExportedState>>,
    /// A snapshot that was received and is durable, until Raft accepts or ignores it.
    incoming: Option<Box<State>>,
    /// Bytes of applied entries that stay in memory.
    keep_bytes: usize,
}

struct Writing {
    number: u64,
    last_index: u64,
    term: u64,
    /// The size of the entries' data.
    bytes: usize,
}

/// The whole state at one index, for a snapshot.
pub(crate) struct ExportedState {
    pub(crate) state: State,
    pub(crate) conf_state: ConfState,
}

/// What the shell has to execute, in this order.
#[derive(Default)]
pub(crate) struct Output {
    /// Messages to send immediately.
    pub(crate) messages: Vec<Message>,
    /// A write to persist and then report with [`Core::persisted`].
    pub(crate) write: Option<LogWrite>,
    /// Messages to send once the write is durable.
    pub(crate) messages_after: Vec<Message>,
    /// Reads that were confirmed: their context, and the index that they need.
    pub(crate) reads: Vec<(Vec<u8>, u64)>,
    /// A snapshot has replaced the state.
    pub(crate) installed: bool,
}

/// The result of applying one item.
pub(crate) enum ItemResult {
    /// None if the request is so old that it is unknown whether it was applied before.
    Command(Option<Outcome>),
    Change(Result<(), String>),
}

/// The changes that resulted from applying entries.
#[derive(Default)]
pub(crate) struct ApplyReport {
    /// The events of each revision, ascending.
    pub(crate) revisions: Vec<Vec<Arc<Event>>>,
    /// The number of applied entries that carried items, and the number of those items.
    pub(crate) batches: u64,
    pub(crate) items: u64,
    /// Members were added, removed or promoted, or have another address.
    pub(crate) members_changed: bool,
}

impl Core {
    /// Creates a core from the recovered state.
    pub(crate) fn new(config: CoreConfig) -> Result<Self, StoreError> {
        let state = config.state;
        let last = config.entries.back().map_or(state.applied_index, |entry| entry.index);
        let mut hard_state = config.hard_state;
        // A snapshot is taken of committed entries only, while the commit index is written with
        // the next entries, so it may lie behind.
        hard_state.commit = hard_state.commit.max(state.applied_index);
        if hard_state.term < state.applied_term {
            hard_state.term = state.applied_term;
            hard_state.vote = 0;
        }
        let persisted_term = hard_state.term;
        let log = MemLog::new(
            (state.applied_index, state.applied_term),
            config.entries,
            hard_state,
            config.conf_state.clone(),
        );
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let id = config.identity.member_id;
        let raw = RawNode::new(&raft_config(id, state.applied_index), log, &logger);
        Ok(Self {
            raw: raw.map_err(raft_error("start"))?,
            state,
            names: Interner::default(),
            id,
            remember: config.remember,
            conf_state: config.conf_state,
            committed: VecDeque::new(),
            unsaved: None,
            writing: VecDeque::new(),
            writing_bytes: 0,
            persisted_index: last,
            persisted_term,
            timeout: ElectionTimeout::new(config.nonce),
            sent_commit: 0,
            newest_entry_version: ENTRY_VERSION,
            outgoing: None,
            incoming: None,
            keep_bytes: KEEP_BYTES,
        })
    }

    /// Overrides the newest readable entry version, to simulate another release.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn with_entry_version(mut self, newest_entry_version: u8) -> Self {
        self.newest_entry_version = newest_entry_version;
        self
    }

    /// Sets how many bytes of applied entries are kept for followers that are behind.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn with_keep_bytes(self, keep_bytes: usize) -> Self {
        Self { keep_bytes, ..self }
    }

    /// Starts an election at once instead of waiting for the timeout.
    pub(crate) fn campaign(&mut self) -> Result<(), StoreError> {
        self.raw.campaign().map_err(raft_error("campaign"))
    }

    /// True if no other member votes.
    pub(crate) fn is_only_voter(&self) -> bool {
        self.conf_state.voters == [self.id] && self.conf_state.voters_outgoing.is_empty()
    }

    /// True if this member is the whole cluster.
    pub(crate) fn is_single_member(&self) -> bool {
        self.is_only_voter() && self.conf_state.learners.is_empty()
    }

    /// Proposes one entry; false if this member does not lead or too much is uncommitted.
    pub(crate) fn propose(&mut self, data: Vec<u8>) -> bool {
        // On a follower Raft would forward the proposal, without its request being tracked.
        if !self.is_leader() {
            return false;
        }
        let mut message = Message { from: self.id, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(vec![Entry { data: data.into(), ..Entry::default() }].into());
        let taken = self.raw.raft.step(message).is_ok();
        if taken {
            self.sent_commit = self.commit();
        }
        taken
    }

    /// Sends the commit index to the followers, unless the last append carried it. Raft would send it at each commit;
    /// here the next entry can carry it, which saves a message each way.
    pub(crate) fn broadcast_commit(&mut self) {
        if self.is_leader() && self.commit() > self.sent_commit {
            self.sent_commit = self.commit();
            self.raw.raft.bcast_append();
        }
    }

    /// Proposes a change of voters or learners; false if another one is in progress.
    pub(crate) fn propose_change(&mut self, item: Vec<u8>, change: &MemberChange) -> bool {
        let Some(single) = conf_change(change) else { return false };
        if !self.is_leader() || self.raw.raft.has_pending_conf() {
            return false;
        }
        let mut all = ConfChangeV2::default();
        all.set_changes(vec![single].into());
        self.raw.propose_conf_change(item, all).is_ok()
    }

    /// Validates a change against this member's view of the membership.
    pub(crate) fn check_change(&self, change: &MemberChange) -> Result<(), String> {
        self.state.roster.check(change, &self.conf_state)
    }

    /// Requests a linearizable read. The context must never have been used before: Raft may confirm an older request
    /// when a context is reused (etcd 20418). There is no response if there is no leader, the write queue is full, or a
    /// message is lost.
    pub(crate) fn read_index(&mut self, context: Vec<u8>) {
        if !self.is_write_queue_full() {
            self.raw.read_index(context);
        }
    }

    /// Records that the write with this number and all earlier ones are durable.
    pub(crate) fn persisted(&mut self, number: u64) {
        while let Some(write) = self.writing.pop_front_if(|write| write.number <= number) {
            self.persisted_index = self.persisted_index.max(write.last_index);
            self.persisted_term = self.persisted_term.max(write.term);
            self.writing_bytes -= write.bytes;
        }
        self.raw.on_persist_ready(number);
    }

    /// Processes a message from another member. Errors are ignored: Raft rejects stale messages.
    ///
    /// While the write queue is full, messages that could need another write are dropped, as on a lossy network. Raft
    /// itself sets no bound: each heartbeat response lets the leader send one more message, however many are
    /// unacknowledged. A heartbeat of a durable term needs no write, so it still gets a response and the leader keeps
    /// its leadership.
    pub(crate) fn step(&mut self, message: Message) {
        if message.get_msg_type() == MessageType::MsgHeartbeatResponse && message.reject {
            return self.forget_progress(&message);
        }
        if self.has_lost_entries(&message) {
            return self.report_lost_entries(&message);
        }
        let needs_no_write = message.get_msg_type() == MessageType::MsgHeartbeat
            && message.term == self.persisted_term
            && message.term == self.raw.raft.term;
        if needs_no_write || !self.is_write_queue_full() {
            let _ = self.raw.step(message);
        }
    }

    /// Whether a message is a heartbeat that commits entries beyond the log. A leader sends no higher commit index than
    /// this member has acknowledged, so its disk was rolled back, as by the snapshot of a virtual machine.
    pub(crate) fn has_lost_entries(&self, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgHeartbeat
            && message.term >= self.term()
            && message.commit > self.last_index()
    }

    /// Rejects a heartbeat, which Raft itself never does. A leader of 4c84ab52 takes that for an ordinary response.
    fn report_lost_entries(&mut self, heartbeat: &Message) {
        let mut rejection = Message {
            from: self.id,
            to: heartbeat.from,
            term: heartbeat.term,
            reject: true,
            reject_hint: self.last_index(),
            ..Message::default()
        };
        rejection.set_msg_type(MessageType::MsgHeartbeatResponse);
        self.raw.raft.msgs.push(rejection);
    }

    /// Finds the end of a follower's log again, as a new leader would. Assuming less of a follower is always safe,
    /// because the commit index never decreases.
    fn forget_progress(&mut self, rejection: &Message) {
        if !self.is_leader() || rejection.term != self.term() {
            return;
        }
        let next_index = self.last_index() + 1;
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(rejection.from)
            && progress.matched > rejection.reject_hint
        {
            progress.become_probe();
            progress.matched = 0;
            progress.next_idx = next_index;
        }
    }

    /// True if the disk is so far behind that no more writes may be queued.
    fn is_write_queue_full(&self) -> bool {
        self.writing.len() >= MAX_QUEUED_WRITES || self.writing_bytes >= MAX_QUEUED_WRITE_BYTES
    }

    /// Passes a complete, durable snapshot to Raft, which ignores it if the log is ahead of it.
    pub(crate) fn step_snapshot(&mut self, message: Message, state: State) {
        let metadata = message.get_snapshot().get_metadata();
        if (metadata.index, metadata.term) == (state.applied_index, state.applied_term) {
            self.incoming = Some(Box::new(state));
            self.step(message);
            if self.raw.snap().is_none() {
                self.incoming = None;
            }
        }
    }

    /// Advances time by a tick. A member that can't write does not stand for election: it could not
    /// win.
    pub(crate) fn tick(&mut self) {
        if self.is_write_queue_full() && !self.is_leader() {
            return;
        }
        let now = (self.raw.raft.term, self.raw.raft.state);
        let ticks = self.timeout.ticks(now);
        self.raw.raft.set_randomized_election_timeout(ticks);
        if self.raw.tick() {
            self.timeout.reset();
        }
    }

    /// Called when the leader may be dead. Starts an election after a few ticks, at a different time on each voter,
    /// unless a heartbeat arrives first.
    pub(crate) fn hasten_election(&mut self) {
        if self.raw.raft.state == StateRole::Candidate {
            // The pre-vote was won; the votes may take a while on slow disks.
            return;
        }
        let leader = self.leader();
        let others = self.conf_state.voters.iter().filter(|id| **id != leader && **id < self.id);
        let now = (self.raw.raft.term, self.raw.raft.state);
        self.timeout.shorten(now, ELECTION_TICKS + 1 + 3 * others.count());
        let elapsed = &mut self.raw.raft.election_elapsed;
        *elapsed = (*elapsed).max(ELECTION_TICKS);
    }

    /// Reports a member as unreachable, so that the leader probes it before sending more entries.
    pub(crate) fn report_unreachable(&mut self, id: u64) {
        self.raw.report_unreachable(id);
    }

    /// Reports to Raft whether a snapshot was sent successfully.
    pub(crate) fn report_snapshot(&mut self, id: u64, sent: bool) {
        let status = if sent { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(id, status);
    }

    /// True while this leader's log may have a membership change that is not applied yet.
    pub(crate) fn is_changing_members(&self) -> bool {
        self.raw.raft.has_pending_conf()
    }

    /// True while the leadership is being transferred.
    pub(crate) fn is_transferring(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Starts a transfer of the leadership.
    pub(crate) fn transfer_to(&mut self, id: u64) {
        self.raw.transfer_leader(id);
    }

    /// Returns the next output. Call it until it returns `None`.
    pub(crate) fn ready(&mut self) -> Result<Option<Output>, StoreError> {
        if self.raw.store().take_snapshot_request() {
            self.prepare_snapshot();
        }
        if !self.raw.has_ready() {
            return Ok(None);
        }
        let mut ready = self.raw.ready();
        let reads = ready.take_read_states().into_iter();
        let reads = reads.map(|read| (read.request_ctx, read.index)).collect();
        let reset = if ready.snapshot().is_empty() {
            None
        } else {
            Some(self.install(ready.snapshot().get_metadata())?)
        };
        self.committed.extend(ready.take_committed_entries());
        if let Some(hard_state) = ready.hs() {
            self.unsaved = Some(hard_state.clone());
        }
        let mut messages = ready.take_messages();
        let mut messages_after = ready.take_persisted_messages();
        // Messages that promise nothing beyond what is on disk already need not wait for a sync,
        // nor cause one: heartbeat responses, ReadIndex requests, and responses to appends without
        // new entries.
        let persisted = self.raw.raft.raft_log.persisted;
        let needs_no_sync = |message: &mut Message| {
            let promises_nothing = match message.get_msg_type() {
                MessageType::MsgHeartbeatResponse | MessageType::MsgReadIndex => true,
                MessageType::MsgAppendResponse => message.reject || message.index <= persisted,
                _ => false,
            };
            promises_nothing && message.term <= self.persisted_term
        };
        messages.extend(messages_after.extract_if(.., needs_no_sync));
        let entries = ready.take_entries();
        self.raw.mut_store().append(&entries);
        let installed = reset.is_some();
        let writes = ready.must_sync() || !entries.is_empty() || !messages_after.is_empty();
        let write = (writes || installed).then(|| self.write(ready.number(), entries, reset));
        self.raw.advance_append_async(ready);
        Ok(Some(Output { messages, write, messages_after, reads, installed }))
    }

    fn write(&mut self, number: u64, entries: Vec<Entry>, reset: Option<Reset>) -> LogWrite {
        let start = reset.as_ref().map_or(self.persisted_index, |reset| reset.index);
        let last_index = entries.last().map_or(start, |entry| entry.index);
        let term = self.unsaved.as_ref().map_or(0, |hard_state| hard_state.term);
        let bytes = entries.iter().map(|entry| entry.data.len()).sum();
        self.writing_bytes += bytes;
        self.writing.push_back(Writing { number, last_index, term, bytes });
        LogWrite { number, entries, hard_state: self.unsaved.take(), reset: reset.map(Box::new) }
    }

    /// A write of the commit index if it isn't durable yet: a removed member has to find its
    /// removal when it is started again.
    pub(crate) fn take_unsaved_write(&mut self) -> Option<LogWrite> {
        let hard_state = Some(self.unsaved.take()?);
        Some(LogWrite { number: 0, entries: Vec::new(), hard_state, reset: None })
    }

    /// Replaces the state with the snapshot's. The log restarts after the snapshot's index.
    fn install(&mut self, metadata: &SnapshotMetadata) -> Result<Reset, StoreError> {
        let index = metadata.index;
        let term = metadata.term;
        let state = self.incoming.take().filter(|state| state.applied_index == index);
        let lost = || StoreError::Entry { index, reason: "its snapshot is not there".into() };
        self.state = *state.ok_or_else(lost)?;
        self.conf_state = metadata.get_conf_state().clone();
        self.committed.clear();
        self.outgoing = None;
        self.persisted_index = self.persisted_index.min(index);
        self.raw.mut_store().reset(index, term);
        // Raft would otherwise update this only at the next applied entry, and it scans all unapplied entries before an
        // election.
        self.raw.raft.raft_log.applied = index;
        Ok(Reset { index, term, conf_state: self.conf_state.clone() })
    }

    /// Offers Raft a snapshot of the applied state, for followers that need entries no longer in
    /// memory.
    fn prepare_snapshot(&mut self) {
        if self.state.applied_index == 0 {
            return;
        }
        let metadata = SnapshotMetadata {
            index: self.state.applied_index,
            term: self.state.applied_term,
            conf_state: Some(self.conf_state.clone()).into(),
            ..SnapshotMetadata::default()
        };
        self.outgoing = Some(Arc::new(self.export()));
        self.raw.mut_store().offer_snapshot(Some(metadata));
    }

    /// The whole state as it is now.
    pub(crate) fn export(&self) -> ExportedState {
        ExportedState { state: self.state.clone(), conf_state: self.conf_state.clone() }
    }

    /// The state that goes with a snapshot message.
    pub(crate) fn outgoing(&self, index: u64) -> Option<Arc<ExportedState>> {
        self.outgoing.clone().filter(|outgoing| outgoing.state.applied_index == index)
    }

    /// Frees the state kept for outgoing snapshots, once no transfer is in progress.
    pub(crate) fn release_outgoing(&mut self) {
        if self.outgoing.take().is_some() {
            self.raw.mut_store().offer_snapshot(None);
        }
    }

    /// Applies committed entries and calls `on_result` with the id and result of each request. An error is fatal:
    /// continuing would let this member diverge from the others.
    pub(crate) fn apply(
        &mut self,
        on_result: &mut dyn FnMut(u128, ItemResult),
    ) -> Result<ApplyReport, StoreError> {
        let mut report = ApplyReport::default();
        while let Some(entry) = self.committed.pop_front() {
            self.apply_entry(&entry, &mut report, on_result)?;
            self.raw.advance_apply_to(entry.index);
        }
        self.truncate();
        Ok(report)
    }

    fn apply_entry(
        &mut self,
        entry: &Entry,
        report: &mut ApplyReport,
        on_result: &mut dyn FnMut(u128, ItemResult),
    ) -> Result<(), StoreError> {
        self.state.begin_entry(entry.index, entry.term, self.remember);
        let fail = |reason: String| StoreError::Entry { index: entry.index, reason };
        match entry.get_entry_type() {
            EntryType::EntryNormal => {}
            EntryType::EntryConfChangeV2 if !entry.context.is_empty() => {
                return self.apply_change(entry, report, on_result);
            }
            _ => return self.apply_conf_change(entry).map_err(fail),
        }
        let items = read_entry(&entry.data, &mut self.names, self.newest_entry_version);
        let items = items.map_err(|e| fail(e.to_string()))?;
        report.batches += u64::from(!items.is_empty());
        report.items += items.len() as u64;
        for item in items {
            match item {
                Item::Command { since, command } => {
                    let id = command.request_id;
                    let applied = self.state.apply(command, since);
                    if !applied.events.is_empty() {
                        report.revisions.push(applied.events);
                    }
                    on_result(id, ItemResult::Command(applied.outcome));
                }
                Item::Change { request_id, change } => {
                    if conf_change(&change).is_some() {
                        return Err(fail(format!("{change:?} is not allowed in a normal entry")));
                    }
                    let changed = self.state.change_members(&change, &self.conf_state);
                    report.members_changed |= changed.is_ok();
                    on_result(request_id, ItemResult::Change(changed));
                }
            }
        }
        Ok(())
    }

    fn apply_change(
        &mut self,
        entry: &Entry,
        report: &mut ApplyReport,
        on_result: &mut dyn FnMut(u128, ItemResult),
    ) -> Result<(), StoreError> {
        let fail = |reason: String| StoreError::Entry { index: entry.index, reason };
        let item = crate::codec::Reader::new(&entry.context).item(&mut self.names);
        let Item::Change { request_id, change } = item.map_err(|e| fail(e.to_string()))? else {
            return Err(fail("the conf change entry has no membership change".into()));
        };
        let changed = self.state.change_members(&change, &self.conf_state);
        if changed.is_ok() {
            self.apply_conf_change(entry).map_err(fail)?;
            report.members_changed = true;
        }
        on_result(request_id, ItemResult::Change(changed));
        Ok(())
    }

    fn apply_conf_change(&mut self, entry: &Entry) -> Result<(), String> {
        let read = |error: protobuf::ProtobufError| error.to_string();
        let applied = match entry.get_entry_type() {
            EntryType::EntryConfChange => self
                .raw
                .apply_conf_change(&ConfChange::parse_from_bytes(&entry.data).map_err(read)?),
            _ => self
                .raw
                .apply_conf_change(&ConfChangeV2::parse_from_bytes(&entry.data).map_err(read)?),
        };
        self.conf_state = applied.map_err(|error| error.to_string())?;
        Ok(())
    }

    /// Drops entries from memory that no follower is likely to need.
    fn truncate(&mut self) {
        let keep = match self.outgoing {
            Some(_) => KEEP_BYTES_SENDING,
            None if self.is_single_member() => 0,
            None => self.keep_bytes,
        };
        let done = self.state.applied_index.min(self.persisted_index);
        self.raw.mut_store().truncate(done, keep);
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// True once this member leads and has committed an entry of its own term: only then may it
    /// serve reads.
    pub(crate) fn is_established_leader(&self) -> bool {
        self.is_leader() && self.state.applied_term == self.raw.raft.term
    }

    /// True while a write is not durable yet.
    pub(crate) fn is_writing(&self) -> bool {
        !self.writing.is_empty()
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// The version in which entries are written, which all members can read.
    pub(crate) fn entry_version(&self) -> u8 {
        self.state.roster.entry_version(&self.conf_state).min(self.newest_entry_version)
    }

    /// The newest version of log entries that this member can read.
    pub(crate) fn newest_entry_version(&self) -> u8 {
        self.newest_entry_version
    }

    pub(crate) fn conf_state(&self) -> &ConfState {
        &self.conf_state
    }

    pub(crate) fn members(&self) -> Vec<Member> {
        self.state.roster.members(&self.conf_state)
    }

    /// How far each member has replicated the log. Empty unless this member leads.
    pub(crate) fn progress(&self) -> Vec<crate::status::Progress> {
        if !self.is_leader() {
            return Vec::new();
        }
        let progress = |(id, progress): (&u64, &raft::Progress)| crate::status::Progress {
            id: *id,
            matched: progress.matched,
            active: *id == self.id || progress.recent_active,
        };
        let mut all: Vec<_> = self.raw.raft.prs().iter().map(progress).collect();
        all.sort_by_key(|progress| progress.id);
        all
    }

    /// The member that this one has voted for in its term, 0 for none.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn vote(&self) -> u64 {
        self.raw.raft.vote
    }

    pub(crate) fn term(&self) -> u64 {
        self.raw.raft.term
    }

    pub(crate) fn leader(&self) -> u64 {
        self.raw.raft.leader_id
    }

    pub(crate) fn commit(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// How many entries are not committed yet, as far as this member knows.
    pub(crate) fn uncommitted(&self) -> u64 {
        self.last_index() - self.commit()
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }
}

/// Converts a change to a Raft conf change. Returns `None` if it affects neither voters nor learners.
fn conf_change(change: &MemberChange) -> Option<ConfChangeSingle> {
    let (kind, id) = match change {
        MemberChange::Add { id, .. } => (ConfChangeType::AddLearnerNode, *id),
        MemberChange::Promote(id) => (ConfChangeType::AddNode, *id),
        MemberChange::Remove(id) => (ConfChangeType::RemoveNode, *id),
        MemberChange::Update { .. } => return None,
    };
    let mut single = ConfChangeSingle { node_id: id, ..ConfChangeSingle::default() };
    single.set_change_type(kind);
    Some(single)
}

/// The randomized election timeout. Raft would use its own random source; here the timeouts are derived from the nonce,
/// with a new one for each term, role and attempt.
struct ElectionTimeout {
    random: u64,
    ticks: usize,
    chosen_for: Option<(u64, StateRole)>,
}

impl ElectionTimeout {
    fn new(nonce: u64) -> Self {
        Self { random: nonce, ticks: 0, chosen_for: None }
    }

    fn ticks(&mut self, now: (u64, StateRole)) -> usize {
        if self.chosen_for != Some(now) {
            self.chosen_for = Some(now);
            let extra = crate::splitmix::next(&mut self.random) % ELECTION_TICKS as u64;
            self.ticks = ELECTION_TICKS + 1 + extra as usize;
        }
        self.ticks
    }

    fn shorten(&mut self, now: (u64, StateRole), ticks: usize) {
        self.ticks = self.ticks(now).min(ticks);
    }

    fn reset(&mut self) {
        self.chosen_for = None;
    }
}

/// Raft's defaults are neither safe nor fast, so everything that matters is set here.
fn raft_config(id: u64, applied: u64) -> Config {
    Config {
        id,
        applied,
        election_tick: ELECTION_TICKS,
        heartbeat_tick: HEARTBEAT_TICKS,
        min_election_tick: ELECTION_TICKS,
        // Only an upper bound: `ElectionTimeout` selects the actual timeout.
        max_election_tick: 2 * ELECTION_TICKS + 1,
        check_quorum: true,
        pre_vote: true,
        max_size_per_msg: 1 << 20,
        max_inflight_msgs: 256,
        max_uncommitted_size: 64 << 20,
        max_committed_size_per_ready: 4 << 20,
        // See `Core::broadcast_commit`.
        skip_bcast_commit: true,
        ..Config::default()
    }
}

fn raft_error(operation: &'static str) -> impl Fn(raft::Error) -> StoreError {
    move |error| StoreError::Raft { operation, reason: error.to_string() }
}
