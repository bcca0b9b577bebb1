//! The snapshots that a member sends and receives.

use super::{Effect, Replica};
use crate::core::ELECTION_TICKS;
use crate::error::StoreError;
use crate::frame::Frame;
use crate::state::State;
use crate::transfer::{Incoming, Outbound};
use bytes::Bytes;
use raft::eraftpb::Message;

impl<T> Replica<T> {
    pub(super) fn begin_sending(&mut self, message: Message) {
        let to = message.to;
        let index = message.get_snapshot().get_metadata().index;
        match self.core.outgoing(index) {
            Some(outgoing) => {
                self.requests += 1;
                let identity = self.config.identity;
                let outbound = Outbound::new(self.requests, message, &outgoing, identity, self.now);
                self.sending.insert(to, outbound);
                self.send_chunks(to);
            }
            None => self.core.report_snapshot(to, false),
        }
    }

    /// Sends as many chunks as window and rate limit allow.
    fn send_chunks(&mut self, to: u64) {
        let Some(outbound) = self.sending.get_mut(&to) else { return };
        let frames = outbound.next_frames(self.config.snapshot_bytes_per_tick);
        self.effects.extend(frames.into_iter().map(|frame| Effect::Send(to, frame.encode())));
    }

    pub(super) fn acknowledged(&mut self, from: u64, transfer: u64, number: u64, failed: bool) {
        let Some(outbound) = self.sending.get_mut(&from).filter(|o| o.transfer == transfer) else {
            return;
        };
        if failed {
            return self.stop_sending(from);
        }
        if outbound.acknowledged(number, self.now) {
            self.sending.remove(&from);
            self.core.report_snapshot(from, true);
        } else {
            self.send_chunks(from);
        }
    }

    pub(super) fn stop_sending(&mut self, to: u64) {
        if self.sending.remove(&to).is_some() {
            self.core.report_snapshot(to, false);
        }
    }

    pub(super) fn tick_transfers(&mut self) {
        let leads = self.core.is_leader();
        let ids: Vec<_> = self.sending.keys().copied().collect();
        for id in ids {
            let stuck = self.sending[&id].is_stuck(self.now);
            if stuck || !leads {
                self.stop_sending(id);
                continue;
            }
            if let Some(outbound) = self.sending.get_mut(&id) {
                outbound.tick();
            }
            self.send_chunks(id);
        }
        if self.sending.is_empty() && self.now.is_multiple_of(ELECTION_TICKS as u64) {
            self.core.release_outgoing();
        }
        let now = self.now;
        self.receiving.take_if(|incoming| incoming.is_stuck(now));
    }

    pub(super) fn begin_receiving(&mut self, from: u64, transfer: u64, message: Message) {
        if message.term >= self.core.term() {
            self.last_leader_contact = self.now;
        }
        self.receiving = Some(Incoming::new(from, transfer, message, self.now));
    }

    pub(super) fn receive_chunk(
        &mut self,
        from: u64,
        transfer: u64,
        number: u64,
        last: bool,
        bytes: Bytes,
    ) {
        let is_current = |incoming: &&mut Incoming| incoming.matches(from, transfer);
        let Some(incoming) = self.receiving.as_mut().filter(is_current) else {
            let frame = Frame::Ack { transfer, number, failed: true };
            return self.effects.push_back(Effect::Send(from, frame.encode()));
        };
        match incoming.accept_chunk(number, last, bytes, self.now) {
            Some(received) => self.effects.push_back(Effect::Receive(received)),
            None => self.fail_receiving(),
        }
    }

    /// Handles the result of writing a chunk. The result of the last chunk carries the complete state.
    pub(crate) fn received(
        &mut self,
        transfer: u64,
        number: u64,
        result: Result<Option<State>, StoreError>,
    ) {
        let Some(incoming) = self.receiving.as_mut().filter(|i| i.transfer == transfer) else {
            return;
        };
        incoming.chunk_written(self.now);
        let from = incoming.from;
        match result {
            Ok(state) => {
                let frame = Frame::Ack { transfer, number, failed: false };
                self.effects.push_back(Effect::Send(from, frame.encode()));
                if let Some(state) = state
                    && let Some(incoming) = self.receiving.take()
                {
                    self.core.step_snapshot(incoming.message, state);
                }
            }
            Err(error) => {
                tracing::warn!(%error, "failed to receive a snapshot");
                self.fail_receiving();
            }
        }
    }

    fn fail_receiving(&mut self) {
        if let Some(incoming) = self.receiving.take() {
            let frame = Frame::Ack { transfer: incoming.transfer, number: 0, failed: true };
            self.effects.push_back(Effect::Send(incoming.from, frame.encode()));
        }
    }
}
