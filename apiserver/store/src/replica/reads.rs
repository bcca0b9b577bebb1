//! Linearizable reads, batched into one ReadIndex request at a time.
//!
//! A request's context is never reused, and a leader ignores a context that it has already seen: Raft may confirm an
//! older request when a context is repeated (etcd 20418, and raft-rs as of 0.7).

use super::{Effect, Replica};
use crate::core::HEARTBEAT_TICKS;
use raft::eraftpb::Message;
use std::collections::BTreeMap;

/// A request without a response is retried after this time.
const READ_RETRY_TICKS: u64 = 2 * HEARTBEAT_TICKS as u64;

/// The pending readers, each with the tick at which it arrived.
pub(super) struct Reads<T> {
    nonce: u64,
    /// The number of requests sent, which is also the sequence number of the last one.
    sent: u64,
    queued: Vec<(T, u64)>,
    in_flight: Option<Request<T>>,
    /// Confirmed by the leader, with the index that must be applied before the read.
    confirmed: Vec<(u64, Vec<(T, u64)>)>,
    seen: SeenRequests,
}

struct Request<T> {
    context: Vec<u8>,
    sent_at: u64,
    callers: Vec<(T, u64)>,
}

/// The last request of each member in this term: the nonce of its process, and its number.
#[derive(Default)]
struct SeenRequests {
    term: u64,
    last: BTreeMap<u64, (u64, u64)>,
}

impl<T> Reads<T> {
    pub(super) fn new(nonce: u64) -> Self {
        Self {
            nonce,
            sent: 0,
            queued: Vec::new(),
            in_flight: None,
            confirmed: Vec::new(),
            seen: SeenRequests::default(),
        }
    }

    pub(super) fn enqueue(&mut self, caller: T, now: u64) {
        self.queued.push((caller, now));
    }

    /// Queues the callers of the request in flight again. The next one has a new context, so a late
    /// response to this one is ignored.
    pub(super) fn retry(&mut self) {
        if let Some(request) = self.in_flight.take() {
            self.queued.extend(request.callers);
        }
    }

    /// The leader has confirmed a request: its callers may read once `index` is applied.
    pub(super) fn confirm(&mut self, context: &[u8], index: u64) {
        if let Some(request) = self.in_flight.take_if(|request| request.context == context) {
            self.confirmed.push((index, request.callers));
        }
    }

    /// Removes the callers that may read now.
    pub(super) fn take_ready(&mut self, applied: u64) -> impl Iterator<Item = T> + '_ {
        let ready = self.confirmed.extract_if(.., move |(index, _)| *index <= applied);
        ready.flat_map(|(_, callers)| callers).map(|(caller, _)| caller)
    }

    /// Removes confirmed callers whose index was not applied within `timeout` ticks of their call.
    pub(super) fn expire_confirmed(&mut self, now: u64, timeout: u64) -> Vec<T> {
        let late = move |(_, received): &mut (T, u64)| now - *received > timeout;
        let confirmed = self.confirmed.iter_mut();
        let expired = confirmed.flat_map(|(_, callers)| callers.extract_if(.., late));
        let expired = expired.map(|(caller, _)| caller).collect();
        self.confirmed.retain(|(_, callers)| !callers.is_empty());
        expired
    }

    /// Removes all callers.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = T> + use<T> {
        let mut all = std::mem::take(&mut self.queued);
        all.extend(self.in_flight.take().into_iter().flat_map(|request| request.callers));
        all.extend(
            std::mem::take(&mut self.confirmed).into_iter().flat_map(|(_, callers)| callers),
        );
        all.into_iter().map(|(caller, _)| caller)
    }

    /// Removes callers that the leader did not confirm within `timeout` ticks.
    pub(super) fn expire_unconfirmed(&mut self, now: u64, timeout: u64) -> Vec<T> {
        let late = move |(_, received): &mut (T, u64)| now - *received > timeout;
        let mut expired: Vec<_> = self.queued.extract_if(.., late).collect();
        if let Some(request) = &mut self.in_flight {
            expired.extend(request.callers.extract_if(.., late));
        }
        expired.into_iter().map(|(caller, _)| caller).collect()
    }

    #[cfg(any(test, feature = "sim"))]
    pub(super) fn backlog(&self) -> usize {
        let in_flight = self.in_flight.as_ref().map_or(0, |request| request.callers.len());
        in_flight + self.queued.len() + self.confirmed.len()
    }

    fn next_context(&mut self, member: u64) -> Vec<u8> {
        self.sent += 1;
        [member, self.nonce, self.sent].iter().flat_map(|part| part.to_le_bytes()).collect()
    }
}

impl SeenRequests {
    /// False if this request, or a later one from the same member, was already seen.
    fn is_new(&mut self, term: u64, message: &Message) -> bool {
        let context = message.get_entries().first().map_or(&[][..], |entry| &entry.data);
        let (parts, rest) = context.as_chunks();
        let (&[member, nonce, number], []) = (parts, rest) else { return false };
        let member = u64::from_le_bytes(member);
        let nonce = u64::from_le_bytes(nonce);
        let number = u64::from_le_bytes(number);
        if self.term != term {
            *self = Self { term, last: BTreeMap::new() };
        }
        let last = self.last.entry(member).or_default();
        if last.0 == nonce && number <= last.1 {
            return false;
        }
        *last = (nonce, number);
        true
    }
}

impl<T> Replica<T> {
    /// Sends one ReadIndex request for all queued reads, unless one is in flight.
    pub(super) fn send_read_index(&mut self) {
        let deadline =
            self.reads.in_flight.as_ref().map(|request| request.sent_at + READ_RETRY_TICKS);
        if deadline.is_some_and(|deadline| self.now >= deadline) {
            self.reads.retry();
        }
        let leader_ready = if self.core.is_leader() {
            self.core.is_established_leader()
        } else {
            self.core.leader() != 0
        };
        if !leader_ready || self.reads.in_flight.is_some() || self.reads.queued.is_empty() {
            return;
        }
        let context = self.reads.next_context(self.config.identity.member_id);
        self.core.read_index(context.clone());
        let callers = std::mem::take(&mut self.reads.queued);
        self.reads.in_flight = Some(Request { context, sent_at: self.now, callers });
    }

    /// Handles another member's ReadIndex request. A duplicate is dropped.
    pub(super) fn handle_read_index(&mut self, message: Message) {
        if self.reads.seen.is_new(self.core.term(), &message) {
            self.core.step(message);
        }
    }

    pub(super) fn serve_reads(&mut self, applied: u64) {
        self.effects
            .extend(self.reads.take_ready(applied).map(|caller| Effect::Read(caller, Ok(()))));
    }
}
