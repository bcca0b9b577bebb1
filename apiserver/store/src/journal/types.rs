//! The arguments and results of the journal's queries.

use crate::codec::CodecError;
use crate::error::StoreError;
use crate::object::{Key, Object, Scope};
use crate::stamp::{Author, Micros};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A set of changes. The journal has an index for each variant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selector {
    All,
    /// Objects of any resource in a namespace. The empty name selects cluster-scoped objects.
    Namespace(Arc<str>),
    /// One object, or the objects of one resource.
    Scope(Scope),
    /// Objects that have an owner with this UID before or after the change.
    Owner(Arc<str>),
}

/// What a change did to its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Create,
    Update,
    Delete,
}

/// A change of one object, without the object. [`crate::JournalReader::versions`] reads that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Shared by all changes of one command.
    pub revision: u64,
    /// Never less than that of an earlier revision. Without an author, it is the time at which this member applied the
    /// change, or first read it after an upgrade.
    pub time: Micros,
    /// `None` if the change was written while some member ran a release without stamps.
    pub author: Option<Author>,
    pub key: Key,
    pub operation: Operation,
    /// The revision of the object before the change, or 0 for a creation.
    pub previous_revision: u64,
    /// `metadata.uid`
    pub uid: String,
    /// The UIDs of the object's owners before and after the change.
    pub owners: Vec<String>,
    /// The record that holds the change, and the offset of its objects there.
    pub(super) location: (u64, usize),
}

/// An object before and after a change. The values of a Secret's keys and annotations are empty.
#[derive(Clone, Debug, Default)]
pub struct Versions {
    /// `None` for a creation.
    pub before: Option<Arc<Object>>,
    /// `None` for a deletion.
    pub after: Option<Arc<Object>>,
    /// The keys of a Secret that exist before and after the change, with different values.
    pub changed_keys: Vec<String>,
    /// The same for a Secret's annotations.
    pub changed_annotations: Vec<String>,
}

/// Which changes this member's journal holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage {
    pub start: Start,
    /// The revision of the state that the reader sees.
    pub revision: u64,
    /// Oldest first.
    pub gaps: Vec<Gap>,
}

/// The oldest state in the journal. Only changes after it are retained.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    pub revision: u64,
    pub time: Micros,
    /// Why earlier changes are missing. `None` if the journal starts with the cluster.
    pub reason: Option<GapReason>,
}

/// Revisions whose changes are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The last revision before the gap.
    pub after: u64,
    /// The last missing revision.
    pub through: u64,
    /// The time of the last change before the gap.
    pub from: Micros,
    /// The time at which recording resumed.
    pub until: Micros,
    pub reason: GapReason,
}

/// Why changes are missing. The names of the variants are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum GapReason {
    #[error("the changes are older than --history-max-age")]
    MaxAge,
    #[error("the history reached --history-max-size")]
    MaxSize,
    #[error("the history reached --history-max-size, and the namespace had the largest part of it")]
    MaxShare,
    #[error("changes arrived faster than this member could record them")]
    Overload,
    #[error("this member stopped before it recorded the changes, or kept no history then")]
    NotRecorded,
    #[error("this member joined or fell behind, and received a snapshot instead of the changes")]
    Snapshot,
    #[error("the cluster was restored from a snapshot or recovered from one member")]
    Restored,
    #[error("the history was encrypted with a key that this member no longer has")]
    KeyReplaced,
    #[error("this member failed to write its history")]
    WriteFailed,
    #[error("this member's history was damaged")]
    Damaged,
}

/// Why a query of the journal failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum JournalError {
    #[error("the history is disabled on this member (--history-max-age is 0)")]
    Disabled,
    #[error("the history does not include {0}")]
    Omitted(Arc<str>),
    #[error("the history starts later, after revision {}", .0.revision)]
    BeforeStart(Start),
    #[error("the history lacks revisions {} to {}: {}", .0.after + 1, .0.through, .0.reason)]
    Gap(Gap),
    #[error("revision {requested} is newer than the current revision {current}")]
    Future { requested: u64, current: u64 },
    #[error(
        "the history has changes that are dated in the future, because this member's clock is or \
         was wrong: correct the clock, or stop the member and delete server/history"
    )]
    Clock,
    #[error("the history is damaged: {0}")]
    Damaged(String),
    #[error("failed to access the history: {0}")]
    Unavailable(String),
    #[error("the query was abandoned")]
    Abandoned,
    /// The store could not confirm that its state is current.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<CodecError> for JournalError {
    fn from(error: CodecError) -> Self {
        Self::Damaged(format!("failed to decode a record: {error}"))
    }
}

impl From<sled::Error> for JournalError {
    fn from(error: sled::Error) -> Self {
        use std::io::ErrorKind::{InvalidData, UnexpectedEof};
        match &error {
            sled::Error::Io(io) if !matches!(io.kind(), InvalidData | UnexpectedEof) => {
                Self::Unavailable(error.to_string())
            }
            _ => Self::Damaged(error.to_string()),
        }
    }
}

pub(super) type Result<T> = std::result::Result<T, JournalError>;
