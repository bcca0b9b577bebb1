//! Watch events: one change of one object, shared by all watchers.

use crate::object::Object;
use crate::stamp::Stamp;
use std::sync::Arc;

/// Whether the object exists after the event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EventKind {
    /// Created or changed.
    Put,
    /// Removed.
    Delete,
}

/// The event type that a watcher receives. It depends on the watcher: with a selector, a modification can be `ADDED` or
/// `DELETED`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WatchType {
    Added,
    Modified,
    Deleted,
}

impl WatchType {
    /// The name in the watch stream.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Added => "ADDED",
            Self::Modified => "MODIFIED",
            Self::Deleted => "DELETED",
        }
    }
}

/// A change of one object at one revision.
#[derive(Debug)]
pub struct Event {
    /// The revision of the change; all events of a command share it.
    pub revision: u64,
    pub kind: EventKind,
    /// The object after the change. For a deletion, its last state with the deletion's revision.
    pub object: Arc<Object>,
    /// The object before the change, or `None` if it was created.
    pub previous: Option<Arc<Object>>,
    /// See [`crate::Command::stamp`].
    pub stamp: Option<Arc<Stamp>>,
}

impl Event {
    /// Creates the event for a creation or modification.
    pub fn put(object: Arc<Object>, previous: Option<Arc<Object>>) -> Self {
        Self { revision: object.revision, kind: EventKind::Put, object, previous, stamp: None }
    }

    /// Creates the event for a deletion. `object` carries the deletion's revision.
    pub fn delete(object: Arc<Object>, previous: Arc<Object>) -> Self {
        let previous = Some(previous);
        Self { revision: object.revision, kind: EventKind::Delete, object, previous, stamp: None }
    }

    /// The event type for a watcher that sees every object of its scope.
    pub fn watch_type(&self) -> WatchType {
        match (self.kind, &self.previous) {
            (EventKind::Delete, _) => WatchType::Deleted,
            (EventKind::Put, None) => WatchType::Added,
            (EventKind::Put, Some(_)) => WatchType::Modified,
        }
    }
}
