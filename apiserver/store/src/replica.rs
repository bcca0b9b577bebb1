//! A member as a whole, still sans-IO: its pending requests, the batching of proposals, forwarding to the leader,
//! snapshot transfers.
//!
//! Any member takes requests. A follower forwards a write to the leader as an item with its request id, and responds
//! once it has applied the write itself, so that the caller reads its own writes. Until then it retries with the same
//! id; the state machine applies the write once. Reads go to the leader (ReadIndex) in batches, each under a context
//! that is never used again.
//!
//! The shell passes inputs in, then executes the effects that [`Replica::step`] returns until there are none. `T`
//! identifies a caller: a reply channel in the shell, a number in a simulation. Time is counted in ticks.

mod disk_full;
mod members;
mod reads;
mod transfers;

use crate::codec::{
    Interner, Reader, change_item, change_of, downgrade, put_item, request_id, stamp_since,
};
use crate::command::Outcome;
use crate::core::{Core, ELECTION_TICKS, ItemResult, Output};
use crate::error::StoreError;
use crate::event::Event;
use crate::frame::Frame;
use crate::member::{Identity, Leadership, Member, MemberChange, MemberInfo, Role, TICK};
use crate::state::State;
use crate::transfer::{Incoming, Outbound, Received};
use crate::wal::{FreeSpace, LogWrite};
use bytes::Bytes;
use disk_full::DiskState;
use raft::eraftpb::{Message, MessageType};
use reads::Reads;
use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// How long a caller waits for a leader, and for a response in total.
pub(crate) const LEADER_TIMEOUT_TICKS: u64 = 60;
const RESPONSE_TIMEOUT_TICKS: u64 = 140;
/// A member that has sent nothing for this long is reported as missing.
const SILENCE_TIMEOUT_TICKS: u64 = 40;
/// A learner that is at most this many entries behind is promoted to voter.
const MAX_PROMOTION_LAG: u64 = 64;
/// While a leader has this many entries in flight, new writes are batched into the next entry. A busy cluster thus
/// needs few messages and syncs, and a single write never waits.
const MAX_ENTRIES_IN_FLIGHT: u64 = 1;
/// How long after startup a member that has had no contact with a leader starts elections early.
const START_TICKS: u64 = 60;
/// How often a leader checks whether a learner can be promoted, and a member whether the log has
/// its current [`MemberInfo`].
const MAINTENANCE_TICKS: u64 = 4;

/// The settings of a replica.
pub(crate) struct ReplicaConfig {
    pub(crate) identity: Identity,
    pub(crate) nonce: u64,
    /// This member's info.
    pub(crate) info: MemberInfo,
    /// Maximum size of an entry.
    pub(crate) entry_bytes: usize,
    /// Maximum snapshot bytes sent to one member per tick.
    pub(crate) snapshot_bytes_per_tick: usize,
    /// The log's current free space.
    pub(crate) space: FreeSpace,
}

/// A member's Raft core with its pending requests and snapshot transfers.
pub(crate) struct Replica<T> {
    core: Core,
    config: ReplicaConfig,
    now: u64,
    /// Used only to convert ticks into durations.
    pub(crate) tick_length: Duration,
    requests: u64,
    /// Keyed by request id and order of arrival.
    pending_writes: BTreeMap<(u128, u64), PendingWrite<T>>,
    queue: Queue,
    /// Items to forward to the leader, and the time of the last forwarding that is not known to be applied.
    forward: Vec<Bytes>,
    forwarded: Option<u64>,
    reads: Reads<T>,
    /// When each other member last sent a frame.
    last_contact: BTreeMap<u64, u64>,
    names: Interner,
    /// Frames that may only be sent once a write is durable, by its number.
    held_frames: VecDeque<(u64, Vec<(u64, Bytes)>)>,
    /// An [`Effect::Prepare`] is outstanding.
    preparing: bool,
    disk: DiskState,
    sending: BTreeMap<u64, Outbound>,
    receiving: Option<Incoming>,
    /// When a leader last sent a message.
    last_leader_contact: u64,
    /// The term and the leader to which pending writes were last sent.
    sent_to: (u64, u64),
    closing: bool,
    /// New writes are rejected until this tick.
    draining_until: u64,
    effects: VecDeque<Effect<T>>,
}

struct PendingWrite<T> {
    caller: T,
    item: Bytes,
    received: u64,
    /// When the write was last sent or queued, or `None` if never.
    sent: Option<u64>,
    attempts: u32,
    /// The retry delay in ticks, doubled at each retry.
    retry_after: u64,
}

/// A leader's items that are to be proposed.
#[derive(Default)]
struct Queue {
    items: VecDeque<Bytes>,
    /// Membership changes, each with the tick at which it arrived.
    changes: VecDeque<(Bytes, MemberChange, u64)>,
    /// Requests in the queue or proposed in this term and not yet applied.
    known: HashSet<u128>,
    term: u64,
}

/// The outcome of a write.
#[derive(Debug)]
pub(crate) enum WriteOutcome {
    Command(Outcome),
    MembersChanged,
}

/// An action for the driver. Effects must be executed in order.
pub(crate) enum Effect<T> {
    Send(u64, Bytes),
    Write(LogWrite),
    /// Allocate space in the log, then call [`Replica::prepared`].
    Prepare,
    /// The state was replaced by a snapshot; watchers and readers have to start over.
    Installed,
    /// Publish the events of new revisions, which are already applied to the state.
    Publish {
        revisions: Vec<Vec<Arc<Event>>>,
        batches: u64,
        items: u64,
    },
    /// The list of members has changed.
    Members,
    Written(T, Result<WriteOutcome, StoreError>),
    /// The read may use the state as it is now, or has failed.
    Read(T, Result<(), StoreError>),
    /// Write a chunk of a snapshot, then call [`Replica::received`].
    Receive(Received),
    /// This member was removed from the cluster.
    Removed,
}

impl<T> Replica<T> {
    pub(crate) fn new(core: Core, mut config: ReplicaConfig) -> Self {
        config.info.level = core.newest_entry_version();
        let reads = Reads::new(config.nonce);
        Self {
            core,
            config,
            now: 0,
            tick_length: TICK,
            requests: 0,
            pending_writes: BTreeMap::new(),
            queue: Queue::default(),
            forward: Vec::new(),
            forwarded: None,
            reads,
            last_contact: BTreeMap::new(),
            names: Interner::default(),
            held_frames: VecDeque::new(),
            preparing: false,
            disk: DiskState::default(),
            sending: BTreeMap::new(),
            receiving: None,
            last_leader_contact: 0,
            sent_to: (0, 0),
            closing: false,
            draining_until: 0,
            effects: VecDeque::new(),
        }
    }

    // Inputs.

    /// A write: an item with a unique request id.
    pub(crate) fn propose(&mut self, item: Vec<u8>, caller: T) {
        if self.now < self.draining_until {
            return self.effects.push_back(Effect::Written(caller, Err(StoreError::Removed)));
        }
        self.accept(item, caller);
    }

    fn accept(&mut self, mut item: Vec<u8>, caller: T) {
        if let Some(error) = self.rejection() {
            return self.effects.push_back(Effect::Written(caller, Err(error)));
        }
        let Some(id) = request_id(&item) else { return };
        // A leader of an earlier release would drop an item that it cannot read.
        item = downgrade(&item, self.core.entry_version()).unwrap_or(item);
        stamp_since(&mut item, self.core.state().applied_index);
        self.requests += 1;
        let key = (id, self.requests);
        let write = PendingWrite {
            caller,
            item: item.into(),
            received: self.now,
            sent: None,
            attempts: 0,
            retry_after: ELECTION_TICKS as u64,
        };
        self.pending_writes.insert(key, write);
        self.submit(key);
    }

    /// Proposes a membership change.
    pub(crate) fn change(&mut self, change: &MemberChange, caller: T) {
        if let Err(reason) = self.core.check_change(change) {
            let error = StoreError::Members(reason);
            return self.effects.push_back(Effect::Written(caller, Err(error)));
        }
        let id = self.fresh_id();
        self.accept(change_item(id, change), caller);
    }

    /// Starts a linearizable read.
    pub(crate) fn read(&mut self, caller: T) {
        match self.rejection() {
            Some(error) => self.effects.push_back(Effect::Read(caller, Err(error))),
            None => self.reads.enqueue(caller, self.now),
        }
    }

    /// Handles a frame from another member. A frame that cannot be decoded is dropped.
    pub(crate) fn receive_frame(&mut self, from: u64, frame: &Bytes) {
        self.last_contact.insert(from, self.now);
        match Frame::decode(frame) {
            Ok(Frame::Raft(message)) if message.from == from => self.handle_message(message),
            Ok(Frame::Propose(items)) if self.core.is_leader() => {
                items.into_iter().for_each(|item| self.enqueue_forwarded(item));
            }
            Ok(Frame::Reject { ids, reason: None }) => self.leader_disk_full(&ids),
            Ok(Frame::Reject { ids, reason: Some(reason) }) => {
                self.fail_requests(&ids, &StoreError::Members(reason));
            }
            Ok(Frame::Snapshot { transfer, message }) if message.from == from => {
                self.begin_receiving(from, transfer, message);
            }
            Ok(Frame::Chunk { transfer, number, last, bytes }) => {
                self.receive_chunk(from, transfer, number, last, bytes);
            }
            Ok(Frame::Ack { transfer, number, failed }) => {
                self.acknowledged(from, transfer, number, failed);
            }
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(from, %error, "failed to decode a frame from a peer, dropping it")
            }
        }
    }

    /// Records that the write with this number and all earlier ones are durable.
    pub(crate) fn persisted(&mut self, number: u64, space: FreeSpace) {
        self.set_space(space);
        self.core.persisted(number);
        while let Some((_, frames)) = self.held_frames.pop_front_if(|(held, _)| *held <= number) {
            self.effects.extend(frames.into_iter().map(|(to, frame)| Effect::Send(to, frame)));
        }
    }

    /// Advances time by one tick.
    pub(crate) fn tick(&mut self) {
        self.now += 1;
        self.core.tick();
        if self.core.is_leader() {
            self.last_leader_contact = self.now;
        }
        self.expire();
        self.tick_disk_full();
        self.tick_transfers();
        if self.now.is_multiple_of(MAINTENANCE_TICKS) {
            self.maintain_members();
            // If all members were started together there is no leader to wait for.
            if self.last_leader_contact == 0 && self.now <= START_TICKS {
                self.core.hasten_election();
            }
        }
    }

    /// Handles a broken connection to a member. If that member was the leader, it is probably dead.
    pub(crate) fn link_lost(&mut self, peer: u64) {
        self.stop_sending(peer);
        if self.core.is_leader() {
            self.core.report_unreachable(peer);
        } else if self.core.leader() == peer {
            self.core.hasten_election();
        }
    }

    /// Starts rejecting new requests. A leader also transfers its leadership to the most up-to-date voter.
    pub(crate) fn begin_close(&mut self) {
        self.closing = true;
        self.transfer_leadership();
    }

    /// The callers whose writes are still pending when this member stops, and the error for each.
    pub(crate) fn abort_writes(&mut self) -> impl Iterator<Item = (T, StoreError)> {
        std::mem::take(&mut self.pending_writes).into_values().map(|write| {
            let never_sent = write.sent.is_none();
            (write.caller, if never_sent { StoreError::Closed } else { StoreError::Unknown })
        })
    }

    /// True while a closing member should keep running: it still leads, and another could take
    /// over.
    pub(crate) fn is_transferring_leadership(&self) -> bool {
        self.closing && self.core.is_leader() && self.successor().is_some()
    }

    // State that the driver reads.

    pub(crate) fn core(&self) -> &Core {
        &self.core
    }

    /// How many writes, reads, items and frames are pending.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn backlog(&self) -> usize {
        let queue = self.queue.items.len() + self.queue.changes.len() + self.queue.known.len();
        let frames = self.forward.len() + self.held_frames.len();
        self.pending_writes.len() + queue + frames + self.reads.backlog()
    }

    #[cfg(test)]
    pub(crate) fn identity(&self) -> Identity {
        self.config.identity
    }

    pub(crate) fn core_mut(&mut self) -> &mut Core {
        &mut self.core
    }

    pub(crate) fn state(&self) -> &State {
        self.core.state()
    }

    /// True if no caller's write and no log write is pending.
    pub(crate) fn is_idle(&self) -> bool {
        self.pending_writes.is_empty()
            && self.queue.items.is_empty()
            && !self.core.is_writing()
            && !self.preparing
    }

    pub(crate) fn leadership(&self) -> Leadership {
        let leads = self.core.is_established_leader() && !self.closing;
        Leadership { term: self.core.term(), leader: self.core.leader(), leads }
    }

    /// Ticks since this member last received a message from a leader.
    pub(crate) fn contact_ticks(&self) -> u64 {
        self.now - self.last_leader_contact
    }

    // Effects.

    /// The next effect; None once there is nothing left to do.
    pub(crate) fn step(&mut self) -> Result<Option<Effect<T>>, StoreError> {
        loop {
            if let Some(effect) = self.effects.pop_front() {
                return Ok(Some(effect));
            }
            self.resend_to_new_leader();
            self.forward();
            self.send_read_index();
            self.propose_queue();
            if self.queue.items.is_empty() || !self.core.is_writing() {
                self.core.broadcast_commit();
            }
            if let Some(output) = self.core.ready()? {
                self.handle_output(output);
                continue;
            }
            if !self.apply()? {
                return Ok(None);
            }
        }
    }

    fn handle_output(&mut self, output: Output) {
        for message in output.messages {
            if let Some((to, frame)) = self.encode_message(message) {
                self.effects.push_back(Effect::Send(to, frame));
            }
        }
        if let Some(write) = output.write {
            let after: Vec<_> =
                output.messages_after.into_iter().filter_map(|m| self.encode_message(m)).collect();
            if !after.is_empty() {
                self.held_frames.push_back((write.number, after));
            }
            self.effects.push_back(Effect::Write(write));
        }
        if output.installed {
            self.effects.extend([Effect::Installed, Effect::Members]);
        }
        for (context, index) in output.reads {
            self.reads.confirm(&context, index);
        }
    }

    /// Encodes a message as a frame. A snapshot is sent in chunks instead.
    fn encode_message(&mut self, message: Message) -> Option<(u64, Bytes)> {
        if message.get_msg_type() == MessageType::MsgSnapshot {
            self.begin_sending(message);
            return None;
        }
        Some((message.to, Frame::Raft(message).encode()))
    }

    /// Applies committed entries and responds to their callers; false if there was nothing to do.
    fn apply(&mut self) -> Result<bool, StoreError> {
        let mut results = Vec::new();
        let before = self.core.state().applied_index;
        let report = self.core.apply(&mut |id, result| results.push((id, result)))?;
        let applied = self.core.state().applied_index;
        if !report.revisions.is_empty() || report.items > 0 {
            let revisions = report.revisions;
            let batches = report.batches;
            let items = report.items;
            self.effects.push_back(Effect::Publish { revisions, batches, items });
        }
        if report.members_changed {
            self.effects.push_back(Effect::Members);
        }
        for (id, result) in results {
            self.forwarded = None;
            self.queue.known.remove(&id);
            self.complete(id, result);
        }
        if self.core.state().roster.is_removed(self.config.identity.member_id) {
            self.effects.extend(self.core.take_unsaved_write().map(Effect::Write));
            self.effects.push_back(Effect::Removed);
        }
        self.serve_reads(applied);
        Ok(applied > before || !self.effects.is_empty())
    }

    /// Responds to all callers that sent this request; there are several if it was repeated.
    fn complete(&mut self, id: u128, result: ItemResult) {
        let keys = self.write_keys(id);
        let Some((last, others)) = keys.split_last() else { return };
        let result = match result {
            ItemResult::Command(Some(outcome)) => Ok(WriteOutcome::Command(outcome)),
            ItemResult::Command(None) => Err(StoreError::Unknown),
            ItemResult::Change(Ok(())) => Ok(WriteOutcome::MembersChanged),
            ItemResult::Change(Err(reason)) => Err(StoreError::Members(reason)),
        };
        for key in others {
            let copy = match &result {
                Ok(WriteOutcome::Command(outcome)) => Ok(WriteOutcome::Command(outcome.clone())),
                Ok(WriteOutcome::MembersChanged) => Ok(WriteOutcome::MembersChanged),
                Err(error) => Err(error.clone()),
            };
            self.respond(*key, copy);
        }
        self.respond(*last, result);
    }

    fn write_keys(&self, id: u128) -> Vec<(u128, u64)> {
        self.pending_writes.range((id, 0)..=(id, u64::MAX)).map(|(key, _)| *key).collect()
    }

    fn respond(&mut self, key: (u128, u64), result: Result<WriteOutcome, StoreError>) {
        if let Some(write) = self.pending_writes.remove(&key) {
            self.effects.push_back(Effect::Written(write.caller, result));
        }
    }

    // Writes.

    fn fresh_id(&mut self) -> u128 {
        self.requests += 1;
        let nonce = u128::from(self.config.nonce ^ self.config.identity.member_id.rotate_left(32));
        (nonce << 64) | u128::from(self.requests)
    }

    /// Returns the error with which requests are currently rejected, if any.
    fn rejection(&self) -> Option<StoreError> {
        if self.closing {
            return Some(StoreError::Closed);
        }
        let leaderless = !self.has_leader() && self.contact_ticks() > LEADER_TIMEOUT_TICKS;
        self.disk_full_error().or_else(|| leaderless.then(|| self.no_quorum()))
    }

    /// True if there is a live leader. A learner never starts an election, so its Raft node keeps reporting a leader
    /// that has long been silent.
    fn has_leader(&self) -> bool {
        self.core.leader() != 0 && self.contact_ticks() <= LEADER_TIMEOUT_TICKS
    }

    /// The time since the last message from a leader.
    pub(crate) fn leader_silence(&self) -> Duration {
        self.tick_length * self.contact_ticks().try_into().unwrap_or(u32::MAX)
    }

    fn no_quorum(&self) -> StoreError {
        let local_id = self.config.identity.member_id;
        let seconds = self.leader_silence().as_secs();
        let voters = self.core.conf_state().voters.len();
        let silent =
            |id| self.last_contact.get(&id).is_none_or(|at| self.now - at > SILENCE_TIMEOUT_TICKS);
        let away = |member: &Member| {
            member.id != local_id && member.role == Role::Voter && silent(member.id)
        };
        let away: Vec<_> =
            self.core.members().into_iter().filter(away).map(|m| m.to_string()).collect();
        let away = if away.is_empty() { "none".into() } else { away.join(", ") };
        let reason = format!(
            "no leader for {seconds} s; {} of {voters} voting members must reach each other, and these are \
             unreachable from member {}: {away}",
            voters / 2 + 1,
            self.config.info.name
        );
        StoreError::NoQuorum { reason }
    }

    /// Sends a pending write to the leader, or queues it if this member leads.
    fn submit(&mut self, key: (u128, u64)) {
        let leader = self.core.leader();
        let leads = self.core.is_leader();
        let Some(write) = self.pending_writes.get_mut(&key) else { return };
        if leader == 0 {
            return;
        }
        write.sent = Some(self.now);
        write.attempts += 1;
        let item = write.item.clone();
        if leads {
            self.enqueue(item);
        } else {
            self.forward.push(item);
        }
    }

    /// Sends all items for the leader in one frame. Further ones are batched until a write is
    /// applied or the next tick, whichever comes first: the leader has an entry in flight anyway.
    fn forward(&mut self) {
        let waits = self.forwarded.is_some_and(|at| at == self.now);
        if !self.forward.is_empty() && !waits {
            self.forwarded = Some(self.now);
            let frame = Frame::Propose(std::mem::take(&mut self.forward)).encode();
            self.effects.push_back(Effect::Send(self.core.leader(), frame));
        }
    }

    /// Sends all pending writes and reads to a new leader.
    fn resend_to_new_leader(&mut self) {
        let now = (self.core.term(), self.core.leader());
        if now.1 == 0 || now == self.sent_to {
            return;
        }
        self.sent_to = now;
        self.forward.clear();
        self.forwarded = None;
        // The previous leader may never respond.
        self.reads.retry();
        let keys: Vec<_> = self.pending_writes.keys().copied().collect();
        keys.into_iter().for_each(|key| self.submit(key));
        // A single-member cluster has no ticks, so `maintain_members` would never publish the info.
        self.publish_member_info();
    }

    /// Queues an item forwarded by another member. It is decoded here, because an invalid item in the log would stop
    /// every member.
    fn enqueue_forwarded(&mut self, item: Bytes) {
        match Reader::new(&item).item(&mut self.names) {
            Ok(_) => self.enqueue(item),
            Err(error) => {
                tracing::warn!(%error, "failed to decode a forwarded request, dropping it")
            }
        }
    }

    fn enqueue(&mut self, item: Bytes) {
        let (Some(id), term) = (request_id(&item), self.core.term()) else { return };
        if self.queue.term != term {
            self.queue = Queue { term, ..Queue::default() };
        }
        if !self.queue.known.insert(id) {
            return;
        }
        match change_of(&item) {
            Some(change) if !matches!(change, MemberChange::Update { .. }) => {
                self.queue.changes.push_back((item, change, self.now));
            }
            _ => {
                self.queue.items.push_back(item);
            }
        }
    }

    /// Proposes the queued items as one entry, unless one is in flight.
    fn propose_queue(&mut self) {
        if !self.core.is_leader() || self.queue.term != self.core.term() {
            // Items of an earlier term may be dropped: the members that sent them retry.
            self.queue = Queue::default();
            return;
        }
        let busy = self.core.is_writing() || self.preparing || self.core.is_transferring();
        if busy || self.core.uncommitted() >= MAX_ENTRIES_IN_FLIGHT {
            return;
        }
        self.propose_changes();
        // The version of an entry must account for a member that is being added.
        if self.queue.items.is_empty() || self.core.is_changing_members() {
            return;
        }
        let (count, bytes) = self.queue.batch(self.config.entry_bytes);
        if !self.config.space.fits(bytes) {
            self.preparing = true;
            return self.effects.push_back(Effect::Prepare);
        }
        let mut data = Vec::with_capacity(bytes);
        let version = self.core.entry_version();
        self.queue.items.iter().take(count).for_each(|item| put_item(&mut data, version, item));
        // If Raft rejects the proposal, the items stay queued: too much is uncommitted, or the leadership is being
        // transferred.
        if self.core.propose(data) {
            self.queue.items.drain(..count);
        }
    }

    fn propose_changes(&mut self) {
        while let Some((item, change, received)) = self.queue.changes.pop_front() {
            if change == MemberChange::Remove(self.config.identity.member_id) {
                // The request is retried at the new leader, which removes this member.
                self.queue.known.remove(&request_id(&item).unwrap_or_default());
                return self.transfer_leadership();
            }
            if let Err(reason) = self.core.check_change(&change) {
                self.reject_change(&item, reason);
                continue;
            }
            if let Err(reason) = self.check_quorum_after(&change) {
                // A new leader may not have received a message from every member yet.
                if self.now - received < ELECTION_TICKS as u64 {
                    return self.queue.changes.push_front((item, change, received));
                }
                self.reject_change(&item, reason);
                continue;
            }
            if !self.core.propose_change(item.to_vec(), &change) {
                // Another change is in progress.
                return self.queue.changes.push_front((item, change, received));
            }
        }
    }

    /// Rejects the removal of a voter if the reachable remaining voters would not form a quorum.
    fn check_quorum_after(&self, change: &MemberChange) -> Result<(), String> {
        let MemberChange::Remove(removed) = change else { return Ok(()) };
        let voters = &self.core.conf_state().voters;
        let left: Vec<_> = voters.iter().filter(|id| *id != removed).collect();
        let is_reachable = |id: &u64| {
            let is_recent = |at: &u64| self.now - at < ELECTION_TICKS as u64;
            *id == self.config.identity.member_id
                || self.last_contact.get(id).is_some_and(is_recent)
        };
        let active = left.iter().filter(|id| is_reachable(id)).count();
        if !voters.contains(removed) || active > left.len() / 2 {
            return Ok(());
        }
        Err(format!(
            "without member {removed:x} only {active} of {} voters could be reached, too few for a quorum: \
             restore or remove the unreachable members first",
            left.len()
        ))
    }

    /// Rejects a membership change and reports the reason to the requesting member.
    fn reject_change(&mut self, item: &[u8], reason: String) {
        let id = request_id(item).unwrap_or_default();
        self.queue.known.remove(&id);
        self.broadcast(Frame::Reject { ids: vec![id], reason: Some(reason.clone()) });
        self.complete(id, ItemResult::Change(Err(reason)));
    }

    /// Sends a frame to all other members. Members that it does not concern ignore it.
    fn broadcast(&mut self, frame: Frame) {
        let local_id = self.config.identity.member_id;
        let others = self.core.members().into_iter().filter(|member| member.id != local_id);
        let frame = frame.encode();
        self.effects.extend(others.map(|member| Effect::Send(member.id, frame.clone())));
    }

    fn fail_requests(&mut self, ids: &[u128], error: &StoreError) {
        for id in ids {
            for key in self.write_keys(*id) {
                // If it was sent to another leader before, it may still be applied.
                let once = self.pending_writes[&key].attempts == 1;
                let error = if once { error.clone() } else { StoreError::Unknown };
                self.respond(key, Err(error));
            }
        }
    }

    /// Fails requests that have timed out, and retries writes.
    fn expire(&mut self) {
        let leaderless = !self.has_leader();
        let mut expired = Vec::new();
        let mut retries = Vec::new();
        for (key, write) in &mut self.pending_writes {
            let age = self.now - write.received;
            match write.sent {
                None if leaderless && age > LEADER_TIMEOUT_TICKS => expired.push((*key, true)),
                _ if age > RESPONSE_TIMEOUT_TICKS => expired.push((*key, write.sent.is_none())),
                Some(sent) if self.now - sent >= write.retry_after => {
                    write.retry_after *= 2;
                    retries.push(*key);
                }
                _ => {}
            }
        }
        retries.into_iter().for_each(|key| self.submit(key));
        for (key, never_sent) in expired {
            let error = if never_sent { self.no_quorum() } else { StoreError::Unknown };
            self.respond(key, Err(error));
        }
        let timeout = if leaderless { LEADER_TIMEOUT_TICKS } else { RESPONSE_TIMEOUT_TICKS };
        for caller in self.reads.expire_unconfirmed(self.now, timeout) {
            self.effects.push_back(Effect::Read(caller, Err(self.no_quorum())));
        }
        // There is a leader, but its entries do not become durable here: the disk may be full.
        for caller in self.reads.expire_confirmed(self.now, RESPONSE_TIMEOUT_TICKS) {
            self.effects.push_back(Effect::Read(caller, Err(StoreError::Unknown)));
        }
    }

    fn handle_message(&mut self, message: Message) {
        let from_leader =
            [MessageType::MsgAppend, MessageType::MsgHeartbeat, MessageType::MsgSnapshot];
        if from_leader.contains(&message.get_msg_type()) && message.term >= self.core.term() {
            self.last_leader_contact = self.now;
        }
        if self.core.has_lost_entries(&message) {
            tracing::warn!(
                last_index = self.core.last_index(),
                acknowledged = message.commit,
                "this member's disk was rolled back, as by a snapshot of the machine; it gets the cluster's state \
                 from the leader, but its local volumes keep their earlier content"
            );
        }
        match message.get_msg_type() {
            MessageType::MsgReadIndex => self.handle_read_index(message),
            _ => self.core.step(message),
        }
    }
}

impl Queue {
    /// How many of the items fit into one entry, and its size in bytes.
    fn batch(&self, max_bytes: usize) -> (usize, usize) {
        // An item's length takes up to five bytes.
        let length = |item: &Bytes| item.len() + 5;
        let mut bytes = 1;
        let fits = |item: &&Bytes| {
            bytes += length(item);
            bytes <= max_bytes
        };
        let count = self.items.iter().take_while(fits).count().max(1);
        (count, 1 + self.items.iter().take(count).map(length).sum::<usize>())
    }
}
