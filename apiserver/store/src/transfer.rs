//! The transfer of a snapshot from one member to another, in numbered chunks.
//!
//! The sender has a window of a few unacknowledged chunks and a rate limit. The receiver writes
//! them as they come, and passes the state on once all of it is durable. A transfer that gets stuck
//! is dropped; Raft then requests a snapshot again.

use crate::core::{ELECTION_TICKS, ExportedState};
use crate::frame::Frame;
use crate::member::Identity;
use crate::snapshot::Snapshot;
use crate::snapshot::stream::Chunks;
use bytes::Bytes;
use raft::eraftpb::Message;
use std::iter::Peekable;

/// Maximum number of unacknowledged chunks.
const WINDOW_CHUNKS: u64 = 4;
/// A transfer without progress for this long is dropped. The sync of a large snapshot may take a
/// while.
const STALL_TIMEOUT_TICKS: u64 = 20 * ELECTION_TICKS as u64;

/// The sending side of a transfer.
pub(crate) struct Outbound {
    pub(crate) transfer: u64,
    /// Raft's snapshot message, which is sent before the chunks.
    message: Option<Message>,
    chunks: Peekable<Chunks>,
    sent: u64,
    acknowledged: u64,
    /// The number of the last chunk, once it was sent.
    last: Option<u64>,
    /// Bytes that may still be sent in this tick.
    allowance: usize,
    last_activity: u64,
}

impl Outbound {
    pub(crate) fn new(
        transfer: u64,
        message: Message,
        outgoing: &ExportedState,
        identity: Identity,
        now: u64,
    ) -> Self {
        let state = outgoing.state.clone();
        let conf_state = outgoing.conf_state.clone();
        let chunks = Chunks::new(&Snapshot { state, conf_state, identity });
        Self {
            transfer,
            message: Some(message),
            chunks: chunks.peekable(),
            sent: 0,
            acknowledged: 0,
            last: None,
            allowance: usize::MAX,
            last_activity: now,
        }
    }

    /// The frames that window and rate limit allow now.
    pub(crate) fn next_frames(&mut self, bytes_per_tick: usize) -> Vec<Frame> {
        self.allowance = self.allowance.min(bytes_per_tick);
        let transfer = self.transfer;
        let begin = self.message.take().map(|message| Frame::Snapshot { transfer, message });
        let mut frames: Vec<_> = begin.into_iter().collect();
        while self.allowance > 0 && self.sent < self.acknowledged + WINDOW_CHUNKS {
            let Some(bytes) = self.chunks.next() else { break };
            self.allowance = self.allowance.saturating_sub(bytes.len());
            self.sent += 1;
            let last = self.chunks.peek().is_none();
            if last {
                self.last = Some(self.sent);
            }
            frames.push(Frame::Chunk { transfer, number: self.sent, last, bytes });
        }
        frames
    }

    /// Records that chunks up to `number` are written. Returns true once all chunks are.
    pub(crate) fn acknowledged(&mut self, number: u64, now: u64) -> bool {
        self.acknowledged = self.acknowledged.max(number.min(self.sent));
        self.last_activity = now;
        self.last == Some(self.acknowledged)
    }

    pub(crate) fn tick(&mut self) {
        self.allowance = usize::MAX;
    }

    pub(crate) fn is_stuck(&self, now: u64) -> bool {
        now - self.last_activity > STALL_TIMEOUT_TICKS
    }
}

/// The receiving side of a transfer.
pub(crate) struct Incoming {
    pub(crate) from: u64,
    pub(crate) transfer: u64,
    /// Passed to Raft once the snapshot is complete.
    pub(crate) message: Message,
    received: u64,
    last_activity: u64,
}

/// A chunk to be written.
pub(crate) struct Received {
    pub(crate) transfer: u64,
    /// The chunk's number, starting at 1. The first chunk starts a new file.
    pub(crate) number: u64,
    /// The file is complete with this chunk and has to be synced.
    pub(crate) last: bool,
    pub(crate) bytes: Bytes,
}

impl Incoming {
    pub(crate) fn new(from: u64, transfer: u64, message: Message, now: u64) -> Self {
        Self { from, transfer, message, received: 0, last_activity: now }
    }

    pub(crate) fn matches(&self, from: u64, transfer: u64) -> bool {
        (self.from, self.transfer) == (from, transfer)
    }

    /// Accepts the next chunk. Returns `None` if an earlier chunk is missing.
    pub(crate) fn accept_chunk(
        &mut self,
        number: u64,
        last: bool,
        bytes: Bytes,
        now: u64,
    ) -> Option<Received> {
        self.last_activity = now;
        if number != self.received + 1 {
            return None;
        }
        self.received = number;
        Some(Received { transfer: self.transfer, number, last, bytes })
    }

    pub(crate) fn chunk_written(&mut self, now: u64) {
        self.last_activity = now;
    }

    pub(crate) fn is_stuck(&self, now: u64) -> bool {
        now - self.last_activity > STALL_TIMEOUT_TICKS
    }
}
