//! The API server's interface to the store, which maps the store's errors to API errors.

pub mod contact;
mod fence;
pub mod graph;
pub mod metrics;
pub mod origin;
pub mod retention;
pub mod settings;

use crate::ids::HexId;
use graph::Graph;
use origin::Origin;
use rkube_api::{ApiError, Reason};
use rkube_store::{
    Author, Command, ForkLimits, Interest, Leadership, Member, MemberChange, Object, Observer,
    Outcome, Precondition, Progress, Scope, Stamp, Status, Store, StoreConfig, StoreError, View,
    ViewError, Watch, WatchError, Write,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A handle to the store.
#[derive(Clone)]
pub struct Storage {
    store: Store,
    leadership: watch::Receiver<Leadership>,
}

impl Storage {
    pub async fn open(
        settings: StoreConfig,
    ) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let store = tokio::task::spawn_blocking(move || Store::open(settings)).await??;
        let leadership = store.leadership();
        Ok(Storage { store, leadership })
    }

    /// Returns a copy in memory; see [`Store::fork`].
    pub fn fork(&self, limits: ForkLimits, observer: Observer) -> Self {
        let store = self.store.fork(limits, observer);
        Storage { leadership: store.leadership(), store }
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    /// This member's applied state, which may be stale.
    pub fn view(&self) -> View {
        self.store.view()
    }

    /// Does a linearizable read: the state includes every write acknowledged before the call.
    ///
    /// # Errors
    ///
    /// 503 if no leader is found in time, 504 if this member does not catch up in time.
    pub async fn fresh_view(&self) -> Result<View, ApiError> {
        self.store.read_barrier().await.map_err(|e| store_error(&e))?;
        Ok(self.store.view())
    }

    /// Returns a view of a resource at a past revision.
    ///
    /// # Errors
    ///
    /// If the revision is compacted or in the future.
    pub async fn view_at(&self, revision: u64, resource: &str) -> Result<View, ViewError> {
        self.store.view_at(revision, resource).await
    }

    /// Waits until this member has applied `revision`.
    pub async fn reach(&self, revision: u64) {
        self.store.wait_revision(revision).await;
    }

    /// Watches all changes of a scope after `revision`.
    ///
    /// # Errors
    /// If the revision is compacted or in the future.
    pub fn watch(&self, interest: impl Into<Interest>, revision: u64) -> Result<Watch, WatchError> {
        self.store.watch(interest, revision)
    }

    /// Waits until a scope may have changed since a revision.
    pub async fn changed(&self, scope: Scope, revision: u64) {
        // A failed watch has missed events, which also counts as a possible change.
        if let Ok(mut changes) = self.watch(scope, revision) {
            let _ = changes.next_batch().await;
        }
        tokio::task::yield_now().await;
    }

    /// Proposes writes under preconditions, stamped with their author and the time. Callers on hot paths drop their
    /// decoded objects first, so that the next request gets that memory while it is in the CPU's cache.
    ///
    /// # Errors
    ///
    /// 409 if the term has ended, 410 if the client has lost its Lease, or the store's error, such as 503. A failed
    /// precondition is not an error.
    pub async fn propose(
        &self,
        Origin { term, fence, author }: Origin,
        preconditions: Vec<Precondition>,
        writes: Vec<Write>,
    ) -> Result<Proposed, ApiError> {
        let Some(fence) = fence else {
            return self.propose_command(term, author, preconditions, writes).await;
        };
        loop {
            let mut fenced = preconditions.clone();
            fenced.push(self.fence_precondition(&fence).await?);
            match self.propose_command(term, author.clone(), fenced, writes.clone()).await? {
                // The Lease was renewed or has got another holder.
                Proposed::PreconditionFailed { precondition, .. }
                    if precondition == preconditions.len() => {}
                proposed => return Ok(proposed),
            }
        }
    }

    async fn propose_command(
        &self,
        term: Option<u64>,
        author: Author,
        preconditions: Vec<Precondition>,
        writes: Vec<Write>,
    ) -> Result<Proposed, ApiError> {
        if term == Some(0) {
            // Raft terms start at 1, and the store treats 0 as no term.
            return Err(term_ended(0, self.store.status().term));
        }
        let request_id = crate::ids::request_id();
        let stamp = Some(Arc::new(Stamp::now(author)));
        let command = Command { request_id, term, preconditions, writes, stamp };
        // Let other ready requests run first, so that their writes are batched into one fsync.
        tokio::task::yield_now().await;
        match self.store.propose(command).await.map_err(|e| store_error(&e))? {
            Outcome::Applied { revision, objects } => {
                tracing::Span::current().record("revision", revision);
                Ok(Proposed::Applied(objects))
            }
            Outcome::Rejected { precondition, current } => {
                Ok(Proposed::PreconditionFailed { precondition, current })
            }
            Outcome::Fenced { term: now } => Err(term_ended(term.unwrap_or(0), now)),
        }
    }

    /// A receiver for the current leader and its changes.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// This member's identity.
    pub fn identity(&self) -> rkube_store::Identity {
        self.store.identity()
    }

    /// Returns the members in this member's applied state, ordered by ID.
    pub fn members(&self) -> Vec<Member> {
        self.store.members()
    }

    /// The store's status.
    pub fn status(&self) -> Status {
        self.store.status()
    }

    /// The replication progress of each member. Empty unless this member leads.
    pub fn progress(&self) -> Vec<Progress> {
        self.store.progress()
    }

    /// Proposes a membership change.
    ///
    /// # Errors
    ///
    /// 409 for an invalid change, 503 without a leader, 504 if the outcome is unknown.
    pub async fn change_members(&self, change: MemberChange) -> Result<(), ApiError> {
        self.store.change_members(change).await.map_err(|e| store_error(&e))
    }

    /// The time since this member's last contact with a leader.
    pub fn leader_contact(&self) -> Duration {
        self.store.leader_contact()
    }

    /// Waits until the members differ from `known`.
    pub async fn members_changed(&self, known: &[Member]) {
        let mut members = self.store.watch_members();
        if members.wait_for(|members| members != known).await.is_err() {
            // The store has stopped; nothing changes any more.
            std::future::pending::<()>().await;
        }
    }

    /// This member's name, or its id if it has none.
    pub fn own_name(&self) -> String {
        let id = self.store.identity().member_id;
        let members = self.store.members();
        let member = members.into_iter().find(|m| m.id == id);
        member
            .map(|m| m.info.name)
            .filter(|n| !n.is_empty())
            .unwrap_or_else(|| HexId(id).to_string())
    }

    /// Returns the number of objects of a resource.
    pub fn count(&self, resource: &str) -> usize {
        self.store.view().count(&Scope::all(resource))
    }

    /// Returns the error that stopped the store, if any.
    pub fn failure(&self) -> Option<String> {
        self.store.failure().map(|e| e.to_string())
    }

    /// Closes the store.
    pub async fn shutdown(&self) {
        if let Err(error) = self.store.shutdown().await {
            tracing::error!(%error, "failed to close the store");
        }
    }

    /// The node authorizer's graph at the local state.
    pub fn graph(&self) -> Graph {
        Graph::new(self.view())
    }
}

/// The outcome of a proposal.
pub enum Proposed {
    /// The writes were applied. Has the stored or removed object of each write.
    Applied(Vec<Option<Arc<Object>>>),
    /// A precondition failed, and nothing was written.
    PreconditionFailed {
        /// The index of the precondition.
        precondition: usize,
        /// The object at the precondition's key.
        current: Option<Arc<Object>>,
    },
}

/// 503 with `Retry-After`.
fn unavailable(why: &str) -> ApiError {
    let mut error = ApiError::new(Reason::ServiceUnavailable, why);
    error.retry_after_seconds = Some(1);
    error
}

fn term_ended(term: u64, now: u64) -> ApiError {
    ApiError::new(
        Reason::Conflict,
        format!("leader term {term} has ended and the current term is {now}: nothing was written"),
    )
}

/// Converts a store error to an API error. A write with an unknown outcome must not be retried blindly, so it gets no
/// `Retry-After`.
pub(crate) fn store_error(error: &StoreError) -> ApiError {
    match error {
        StoreError::TooLarge { .. } => ApiError::new(
            Reason::RequestEntityTooLarge,
            format!("etcdserver: request is too large: {error}"),
        ),
        StoreError::ForkFull { .. } => {
            ApiError::new(Reason::RequestEntityTooLarge, error.to_string())
        }
        // The store has already waited for an election. Without `Retry-After`, the caller sees the error instead of its
        // client library retrying silently.
        StoreError::NoQuorum { .. } => {
            let unavailable = ApiError::new(Reason::ServiceUnavailable, error.to_string());
            ApiError { lacks_leader: true, ..unavailable }
        }
        StoreError::Removed | StoreError::Closed | StoreError::DiskFull { .. } => {
            unavailable(&error.to_string())
        }
        // The removed member never proposed the request, so the client can retry at another member.
        StoreError::Failed(cause) if matches!(**cause, StoreError::Removed) => {
            unavailable(&cause.to_string())
        }
        StoreError::Unknown => {
            ApiError::new(Reason::Timeout, format!("etcdserver: request timed out: {error}"))
        }
        StoreError::Members(_) => ApiError::new(Reason::Conflict, error.to_string()),
        _ => ApiError::internal(error),
    }
}
