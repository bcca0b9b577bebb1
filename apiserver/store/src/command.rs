//! Commands and their outcomes.

use crate::object::{Key, NewObject, Object};
use crate::stamp::Stamp;
use std::sync::Arc;

/// Preconditions and writes over any keys: evaluated in apply, applied at one revision, or not at all. A command that
/// is rejected or changes nothing takes no revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Command {
    /// Unique for each request of a client; a proposal repeated with the same id is applied once. 0 disables
    /// deduplication.
    pub request_id: u128,
    /// Reject the command unless this is the current leader term (of a leader scope).
    pub term: Option<u64>,
    /// The command is applied only if all of these hold.
    pub preconditions: Vec<Precondition>,
    /// Applied in order; the last write to a key wins. A put of an identical object does not change its revision.
    pub writes: Vec<Write>,
    /// The time and author for the journal. It is dropped while some member cannot read stamps.
    pub stamp: Option<Arc<Stamp>>,
}

impl Command {
    /// Creates a command without preconditions.
    pub fn unconditional(request_id: u128, writes: Vec<Write>) -> Self {
        Self { request_id, writes, ..Self::default() }
    }
}

/// A condition on the state right before the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// No object has this key.
    Absent(Key),
    /// The object exists and was last changed at this revision.
    RevisionIs(Key, u64),
    /// The object exists and is not terminating (the namespace of a create).
    Live(Key),
    /// No object in this resource is indexed under this term (see [`crate::Header::index`]).
    NoneIndexed {
        /// See [`Key::resource`].
        resource: Arc<str>,
        term: Box<str>,
    },
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Create or replace.
    Put(Key, NewObject),
    /// Remove; an absent key is not an error. Watchers get the last bytes with the revision of the deletion spliced in.
    Delete(Key),
}

impl Write {
    pub fn key(&self) -> &Key {
        match self {
            Self::Put(key, _) | Self::Delete(key) => key,
        }
    }
}

/// The outcome of a command.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The command was applied.
    Applied {
        /// The revision of the command, or the current revision if the command changed nothing.
        revision: u64,
        /// For each write, the object that was stored (or found unchanged), or the deleted object with the revision of
        /// its deletion (`None` if it did not exist). For a repeated request these are the current objects.
        objects: Vec<Option<Arc<Object>>>,
    },
    /// A precondition did not hold; nothing has changed.
    Rejected {
        /// The index of the failed precondition.
        precondition: usize,
        /// The current object at the precondition's key, or the matching object for [`Precondition::NoneIndexed`].
        current: Option<Arc<Object>>,
    },
    /// The command's leader term is over; nothing has changed.
    Fenced {
        /// The current term.
        term: u64,
    },
}
