//! Views of old revisions, for exact reads and for the later pages of a list.
//!
//! A recent revision is reconstructed from the current state by undoing the events of the watch history, which carry
//! the previous objects. Older revisions come from the journal. Views are cached for a while, so a paginated list
//! reconstructs its view only once.

use crate::driver::shared::Shared;
use crate::error::{Compacted, ViewError};
use crate::event::Event;
use crate::journal::{JournalError, JournalHandle, Purpose};
use crate::memory::root::Root;
use crate::memory::view::View;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Each cached view costs a few nodes of the tree, and the objects that were replaced since.
const MAX_VIEWS: usize = 16;
/// Views that were not used for this long are dropped.
const MAX_UNUSED: Duration = Duration::from_secs(300);

/// Recently used views of old revisions.
#[derive(Default)]
pub(crate) struct ViewCache {
    views: Mutex<VecDeque<CachedView>>,
}

struct CachedView {
    resource: Arc<str>,
    view: View,
    used: Instant,
}

impl ViewCache {
    /// Returns a view of one resource at a revision.
    pub(crate) async fn view_at(
        &self,
        shared: &Shared,
        journal: Option<&JournalHandle>,
        revision: u64,
        resource: &str,
    ) -> Result<View, ViewError> {
        let view = shared.view.read().clone();
        if revision > view.revision() {
            return Err(ViewError::Future { requested: revision, current: view.revision() });
        }
        if revision == view.revision() {
            return Ok(view);
        }
        if let Some(cached) = self.find(revision, resource) {
            return Ok(cached);
        }
        // The view is published right before its events are.
        while shared.history.revision() < view.revision() {
            tokio::task::yield_now().await;
        }
        let resource: Arc<str> = resource.into();
        let found = match shared.history.between(&resource, revision, view.revision()) {
            Some(events) => Some(undo_events(&view.0, &events, revision)),
            None => match journal {
                Some(journal) => from_journal(journal, view, resource.clone(), revision).await,
                None => None,
            },
        };
        let Some(root) = found else {
            let oldest = shared.history.complete_since();
            return Err(Compacted { requested: revision, oldest }.into());
        };
        let view = View(Arc::new(root));
        self.insert(resource, view.clone());
        Ok(view)
    }

    fn find(&self, revision: u64, resource: &str) -> Option<View> {
        let mut views = self.views.lock();
        let matches = |cached: &&mut CachedView| {
            cached.view.revision() == revision && *cached.resource == *resource
        };
        let cached = views.iter_mut().find(matches)?;
        cached.used = Instant::now();
        Some(cached.view.clone())
    }

    fn insert(&self, resource: Arc<str>, view: View) {
        let used = Instant::now();
        let mut views = self.views.lock();
        views.retain(|cached| cached.used.elapsed() < MAX_UNUSED);
        if views.len() >= MAX_VIEWS {
            views.pop_front();
        }
        views.push_back(CachedView { resource, view, used });
    }

    /// Drops views that have been unused for [`MAX_UNUSED`].
    pub(crate) fn expire(&self) {
        self.views.lock().retain(|cached| cached.used.elapsed() < MAX_UNUSED);
    }
}

/// Returns `None` if the journal lacks some of the changes after the revision.
async fn from_journal(
    journal: &JournalHandle,
    current: View,
    resource: Arc<str>,
    revision: u64,
) -> Option<Root> {
    let read = journal
        .read(Purpose::ExactList, current, move |reader| reader.exact_root(&resource, revision));
    let root = read.await.flatten();
    if let Err(error @ (JournalError::Damaged(_) | JournalError::Unavailable(_))) = &root {
        tracing::warn!(%error, "failed to read the history");
    }
    root.ok().flatten()
}

/// Undoes the events, newest first.
fn undo_events(current: &Root, events: &[Arc<Event>], revision: u64) -> Root {
    let mut root = current.clone();
    for event in events.iter().rev() {
        root.set(&event.object.key, event.previous.clone());
    }
    root.revision = revision;
    root
}
