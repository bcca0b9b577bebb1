//! The inputs of a member's driver.

use crate::command::Outcome;
use crate::core::ExportedState;
use crate::error::StoreError;
use crate::member::{MemberChange, Transport};
use crate::state::State;
use crate::wal::FreeSpace;
use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// A caller that waits for a response.
pub(crate) enum Caller {
    Propose(Proposer),
    Change(oneshot::Sender<Result<(), StoreError>>),
    Read(oneshot::Sender<Result<u64, StoreError>>),
}

/// A pending proposal. The permit bounds the total size of pending proposals.
pub(crate) struct Proposer {
    pub(crate) reply: oneshot::Sender<Result<Outcome, StoreError>>,
    pub(crate) permit: OwnedSemaphorePermit,
}

/// The channel is unbounded: permits limit what users and other members send, and the driver itself
/// limits the rest.
pub(crate) enum Input {
    Propose {
        item: Vec<u8>,
        proposer: Proposer,
    },
    Change {
        change: MemberChange,
        reply: oneshot::Sender<Result<(), StoreError>>,
    },
    Read(oneshot::Sender<Result<u64, StoreError>>),
    Frame {
        from: u64,
        frame: Bytes,
        permit: OwnedSemaphorePermit,
    },
    LinkLost(u64),
    Connect(Box<dyn Transport>),
    Persisted {
        number: u64,
        space: FreeSpace,
    },
    Prepared(Result<FreeSpace, StoreError>),
    /// A write is waiting for free disk space.
    LogFull,
    LogFailed(StoreError),
    Snapshot(Result<u64, StoreError>),
    Received {
        transfer: u64,
        number: u64,
        result: Result<Option<State>, StoreError>,
    },
    /// Requests a copy of the whole state.
    Export(oneshot::Sender<ExportedState>),
    Removed,
    /// Rejects new writes; the reply comes once the pending ones are done.
    Drain(oneshot::Sender<()>),
    Shutdown(Option<oneshot::Sender<()>>),
}
