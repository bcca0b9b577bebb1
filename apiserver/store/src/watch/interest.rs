//! The events that a watcher selects, and the topics by which an event finds its watchers.

use crate::event::Event;
use crate::object::Scope;
use std::sync::Arc;

/// The events that a watcher selects.
#[derive(Clone, Debug)]
pub struct Interest {
    /// The keys to watch.
    pub scope: Scope,
    /// Restricts the watch to objects that are indexed under this term before or after the change.
    pub term: Option<String>,
}

impl From<Scope> for Interest {
    fn from(scope: Scope) -> Self {
        Self { scope, term: None }
    }
}

impl Interest {
    pub(crate) fn covers(&self, event: &Event) -> bool {
        self.scope.contains(&event.object.key)
            && self.term.as_deref().is_none_or(|term| terms(event).any(|has| has == term))
    }
}

/// A subset of a resource. Watchers of the same topic are woken together.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum Topic {
    Keys { namespace: Option<Arc<str>>, name: Option<Arc<str>> },
    Term(Box<str>),
}

impl Topic {
    pub(crate) fn of(Interest { scope, term }: &Interest) -> Self {
        match term {
            Some(term) => Self::Term(term.as_str().into()),
            None => Self::Keys { namespace: scope.namespace.clone(), name: scope.name.clone() },
        }
    }

    /// The topics of an event.
    pub(crate) fn all(event: &Event) -> impl Iterator<Item = Self> {
        let key = &event.object.key;
        let namespace = Some(key.namespace.clone());
        let name = Some(key.name.clone());
        let keys = [
            Self::Keys { namespace: None, name: None },
            Self::Keys { namespace: None, name: name.clone() },
            Self::Keys { namespace: namespace.clone(), name: None },
            Self::Keys { namespace, name },
        ];
        keys.into_iter().chain(terms(event).map(|term| Self::Term(term.into())))
    }
}

/// The terms that the object has, and those that it has lost.
fn terms(event: &Event) -> impl Iterator<Item = &str> {
    let now = &event.object.header.index;
    let before = event.previous.iter().flat_map(|object| &object.header.index);
    now.iter().chain(before.filter(|term| !now.contains(term))).map(|term| &**term)
}
