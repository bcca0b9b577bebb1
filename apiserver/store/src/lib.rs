//! The replicated store: one ordered history of revisions, agreed on by Raft, persisted in a
//! write-ahead log, with all objects in memory as the JSON that is served.
//!
//! The core (Raft driver, log, state machine, watch history) is sans-IO: clock, disk, network and
//! randomness are inputs, so that a whole cluster replays from a seed. The shell around it owns
//! the threads.

mod admin;
mod codec;
pub mod command;
pub mod config;
mod core;
mod disk;
mod driver;
mod encryption;
pub mod error;
pub mod event;
mod files;
mod fork;
mod frame;
mod journal;
mod lock;
pub mod member;
mod memlog;
mod memory;
pub mod metrics;
pub mod object;
mod replica;
mod roster;
#[cfg(any(test, feature = "sim"))]
pub mod sim;
mod snapshot;
mod splitmix;
mod stamp;
mod state;
mod status;
mod store;
#[cfg(test)]
mod tests;
mod transfer;
mod upkeep;
mod wal;
mod watch;

pub use admin::{
    LogEnd, REVISIONS_SKIPPED, Restoration, SnapshotInfo, SnapshotStream, add_key, check_key,
    existing, inspect_snapshot, log_end, recover,
};
pub use codec::ENTRY_VERSION;
pub use command::{Command, Outcome, Precondition, Write};
pub use config::StoreConfig;
pub use error::{Compacted, Lagged, StoreError, ViewError, WatchError};
pub use event::{Event, EventKind, WatchType};
pub use files::Bootstrap;
pub use fork::{ForkLimits, Observer};
pub use frame::FRAME_VERSION;
pub use journal::{
    Change, Coverage, Gap, GapReason, JournalError, JournalReader, MAX_JOURNAL_QUERIES, Operation,
    Retention, Selector, Start, Versions,
};
pub use member::{
    ELECTION_TIMEOUTS, Identity, Leadership, MAX_LEADER_SILENCE, Member, MemberChange, MemberInfo,
    Role, TICK, Transport,
};
pub use memory::view::{Mark, View};
pub use metrics::Metrics;
pub use object::{ENCODINGS, EncodeError, Header, Key, NewObject, Object, Scope};
pub use stamp::{Author, Micros, Stamp};
pub use status::{Progress, Status};
pub use store::Store;
pub use watch::Watch;
pub use watch::interest::Interest;
