//! The store's errors. Their messages name the operation and its object.

use crate::member::Identity;
use std::path::PathBuf;
use std::sync::Arc;

/// Why a store operation failed. Cheap to clone, because one failure is returned to many callers.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process holds the data directory.
    #[error("the data directory {dir} is in use by process {pid}")]
    Locked {
        /// The store's directory.
        dir: PathBuf,
        /// The process id in the lock file, if it could be read.
        pid: String,
    },
    /// The files are corrupt. Nothing was changed.
    #[error("{file} is damaged at offset {offset}: {reason}")]
    Corrupt {
        file: PathBuf,
        /// The offset at which the corruption begins.
        offset: u64,
        reason: String,
    },
    /// The files have another format, such as that of a newer release.
    #[error("{file} has format version {found}; this binary supports version {known}")]
    UnknownFormat {
        file: PathBuf,
        /// The file's format version.
        found: u8,
        /// The version that this release supports.
        known: u8,
    },
    /// The directory belongs to another member, or its files belong to different members. Nothing was changed.
    #[error(
        "{dir} belongs to {found}, not to {expected}; a member whose disk was wiped or exchanged needs a \
         new id: remove the old member from the cluster and join again"
    )]
    OtherMember {
        /// The store's directory.
        dir: PathBuf,
        /// The member that the files belong to.
        found: Identity,
        /// The expected member.
        expected: Identity,
    },
    /// The key does not decrypt the files. Nothing was changed.
    #[error("cannot use the store's encryption key {file}: {reason}; nothing was changed")]
    Key {
        /// The key file.
        file: PathBuf,
        reason: String,
    },
    /// A file operation failed. For a sync or write of the log this is fatal: the store has stopped and the process
    /// must exit.
    #[error("failed to {operation} {path}: {source}")]
    Io {
        /// `open`, `write`, `sync`, …
        operation: &'static str,
        path: PathBuf,
        /// The operating system's error.
        source: Arc<std::io::Error>,
    },
    /// The disk is full: this write was rejected, and nothing before it is lost. It may be retried once there is free
    /// space.
    #[error("no space left for the log in {dir}")]
    DiskFull {
        /// The log's directory.
        dir: PathBuf,
    },
    /// The command is larger than a log entry may be.
    #[error("the command has {bytes} bytes, which exceeds the log entry limit of {limit}")]
    TooLarge {
        /// The command's encoded size.
        bytes: usize,
        limit: usize,
    },
    /// A fork has reached one of its [`crate::ForkLimits`], and accepts no more commands.
    #[error("the copy of the cluster has reached its limit of {limit} {unit}")]
    ForkFull { limit: usize, unit: &'static str },
    /// The store has stopped after a fatal error; the process must exit.
    #[error("the store has stopped: {0}")]
    Failed(Arc<StoreError>),
    /// The store was shut down.
    #[error("the store is shut down")]
    Closed,
    /// No leader was available in time, so the request was not sent. The message names the unreachable members.
    #[error("no quorum: {reason}")]
    NoQuorum {
        /// A human-readable description of the missing members.
        reason: String,
    },
    /// There was no response in time, or the request is too old to be remembered: the write may
    /// have been applied, or may still be.
    #[error("the request timed out; whether it was applied is unknown")]
    Unknown,
    /// The membership change was rejected.
    #[error("{0}")]
    Members(String),
    /// This member was removed from its cluster and must stop.
    #[error("this member was removed from the cluster")]
    Removed,
    /// A Raft operation failed.
    #[error("raft {operation}: {reason}")]
    Raft {
        /// The operation.
        operation: &'static str,
        /// Raft's error.
        reason: String,
    },
    /// An entry of the log can't be decoded. Applying further entries would diverge, so the store stops.
    #[error("log entry {index}: {reason}")]
    Entry {
        /// The entry's log index.
        index: u64,
        reason: String,
    },
}

impl StoreError {
    /// Creates a [`StoreError::Io`] for an operation.
    pub(crate) fn io(
        operation: &'static str,
        path: impl Into<PathBuf>,
        source: std::io::Error,
    ) -> Self {
        Self::Io { operation, path: path.into(), source: Arc::new(source) }
    }

    /// True if the cause is a full disk.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::DiskFull { .. } => true,
            Self::Io { source, .. } => source.kind() == std::io::ErrorKind::StorageFull,
            Self::Failed(cause) => cause.is_disk_full(),
            _ => false,
        }
    }
}

/// Runs a thread's work and turns a panic into an error, so that it can be reported.
pub(crate) fn catch_panic<T>(
    thread: &'static str,
    work: impl FnOnce() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)).unwrap_or_else(|_| {
        let reason =
            format!("the thread {thread} panicked; see standard error for the panic message");
        Err(StoreError::Raft { operation: "run", reason })
    })
}

/// The requested revision is older than what is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("revision {requested} has been compacted; the oldest available is {oldest}")]
pub struct Compacted {
    /// The requested revision.
    pub requested: u64,
    /// The oldest available revision.
    pub oldest: u64,
}

/// Why a view at a revision is not available.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ViewError {
    /// The revision is older than the retained history.
    #[error(transparent)]
    Compacted(#[from] Compacted),
    /// The revision is newer than this member has applied.
    #[error("revision {requested} is in the future; the current one is {current}")]
    Future {
        /// The requested revision.
        requested: u64,
        /// The current revision.
        current: u64,
    },
}

/// Why a watch cannot start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// Events after the requested revision are no longer kept.
    #[error("the history before revision {oldest} has been compacted")]
    Compacted {
        /// The oldest revision a watch of this resource can start from.
        oldest: u64,
    },
    /// The requested revision is newer than what was applied here.
    #[error("the revision is in the future; the current one is {current}")]
    Future {
        /// The current revision.
        current: u64,
    },
}

/// The watcher fell behind the retained history. It has missed events, so its stream must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the watch fell behind: it is at revision {at}, but the history begins after {oldest}")]
pub struct Lagged {
    /// The revision up to which all events were delivered.
    pub at: u64,
    /// The oldest revision a new watch could start from.
    pub oldest: u64,
}
