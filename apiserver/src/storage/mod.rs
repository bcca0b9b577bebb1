//! The store as the server uses it: its errors as refusals, and the rules for nodes as look-ups.

pub mod contact;
pub mod graph;
pub mod retention;
pub mod settings;

use crate::ids::HexId;
use graph::Graph;
use rkube_api::{ApiError, Reason};
use rkube_store::{
    Command, Interest, Leadership, Member, MemberChange, Object, Outcome, Precondition, Progress,
    Scope, Status, Store, StoreConfig, StoreError, View, ViewError, Watch, WatchError, Write,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The store.
#[derive(Clone)]
pub struct Storage {
    store: Store,
    leadership: watch::Receiver<Leadership>,
}

impl Storage {
    /// Opens the store.
    ///
    /// # Errors
    /// What the store says.
    pub async fn open(
        settings: StoreConfig,
    ) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let store = tokio::task::spawn_blocking(move || Store::open(settings)).await??;
        let leadership = store.leadership();
        Ok(Storage { store, leadership })
    }

    /// The store itself.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Everything as this member knows it.
    pub fn view(&self) -> View {
        self.store.view()
    }

    /// Everything, with every write that was acknowledged before the call.
    ///
    /// # Errors
    /// 503 without a leader, after a while; 504 if what the leader has does not come.
    pub async fn fresh_view(&self) -> Result<View, ApiError> {
        self.store.read_barrier().await.map_err(|e| store_error(&e))?;
        Ok(self.store.view())
    }

    /// A resource as it was at a revision.
    ///
    /// # Errors
    /// If it is gone or in the future.
    pub async fn view_at(&self, revision: u64, resource: &str) -> Result<View, ViewError> {
        self.store.view_at(revision, resource).await
    }

    /// Waits until a revision was reached.
    pub async fn reach(&self, revision: u64) {
        self.store.wait_revision(revision).await;
    }

    /// All changes of a scope after a revision.
    ///
    /// # Errors
    /// If the history does not go back that far or the revision has not come yet.
    pub fn watch(&self, interest: impl Into<Interest>, revision: u64) -> Result<Watch, WatchError> {
        self.store.watch(interest, revision)
    }

    /// Waits until a scope may have changed since a revision.
    pub async fn changed(&self, scope: Scope, revision: u64) {
        // A watch that fails has missed something, which is as good a reason to look again.
        if let Ok(mut changes) = self.watch(scope, revision) {
            let _ = changes.next_batch().await;
        }
        tokio::task::yield_now().await;
    }

    /// Proposes writes under preconditions, in a leader's term if one is given. Callers on hot paths drop
    /// their decoded objects first, so that the next request gets that memory while it is in the CPU's cache.
    ///
    /// # Errors
    /// 409 if the term is over, 503 and the like if the store can't; that a precondition does not
    /// hold is no error.
    pub async fn propose(
        &self,
        term: Option<u64>,
        preconditions: Vec<Precondition>,
        writes: Vec<Write>,
    ) -> Result<Settled, ApiError> {
        if term == Some(0) {
            // Raft's terms begin at 1, and to the store 0 is no term at all.
            return Err(term_is_over(0, self.store.status().term));
        }
        let request_id = crate::ids::request_id();
        let command = Command { request_id, term, preconditions, writes };
        // Requests that are ready run first, so that their writes come together and share a sync.
        tokio::task::yield_now().await;
        match self.store.propose(command).await.map_err(|e| store_error(&e))? {
            Outcome::Applied { revision, objects } => {
                tracing::Span::current().record("revision", revision);
                Ok(Settled::Applied(objects))
            }
            Outcome::Refused { precondition, current } => {
                Ok(Settled::Refused { precondition, current })
            }
            Outcome::Fenced { term: now } => Err(term_is_over(term.unwrap_or(0), now)),
        }
    }

    /// Who leads, now and later.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// This member.
    pub fn identity(&self) -> rkube_store::Identity {
        self.store.identity()
    }

    /// The members as applied here, by id.
    pub fn members(&self) -> Vec<Member> {
        self.store.members()
    }

    /// Where the store stands.
    pub fn status(&self) -> Status {
        self.store.status()
    }

    /// How far each member has the log, as the leader knows it; empty elsewhere.
    pub fn progress(&self) -> Vec<Progress> {
        self.store.progress()
    }

    /// Changes the members.
    ///
    /// # Errors
    /// 409 if the change makes no sense, 503 without a leader, 504 if nobody knows what came of it.
    pub async fn change_members(&self, change: MemberChange) -> Result<(), ApiError> {
        self.store.change_members(change).await.map_err(|e| store_error(&e))
    }

    /// How long ago this member last heard from a leader.
    pub fn leader_contact(&self) -> Duration {
        self.store.leader_contact()
    }

    /// Waits until the members are others than these.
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
        let own = members.into_iter().find(|m| m.id == id);
        own.map(|m| m.info.name).filter(|n| !n.is_empty()).unwrap_or_else(|| HexId(id).to_string())
    }

    /// How many objects a resource has.
    pub fn count(&self, resource: &str) -> usize {
        self.store.view().count(&Scope::all(resource))
    }

    /// Why the store has stopped, if it has.
    pub fn fault(&self) -> Option<String> {
        self.store.failure().map(|e| e.to_string())
    }

    /// Closes the store.
    pub async fn shutdown(&self) {
        if let Err(error) = self.store.shutdown().await {
            tracing::error!(%error, "failed to close the store");
        }
    }

    /// What the rules for nodes look at.
    pub fn graph(&self) -> Graph {
        Graph::new(self.view())
    }
}

/// What came of a proposal.
pub enum Settled {
    /// It was applied: for each write the object put, or the one removed.
    Applied(Vec<Option<Arc<Object>>>),
    /// A precondition did not hold; nothing has changed.
    Refused {
        /// Its place among the preconditions.
        precondition: usize,
        /// What stands at its key.
        current: Option<Arc<Object>>,
    },
}

/// 503 with a word on when to try again.
fn unavailable(why: &str) -> ApiError {
    let mut refusal = ApiError::new(Reason::ServiceUnavailable, why);
    refusal.retry_after_seconds = Some(1);
    refusal
}

fn term_is_over(term: u64, now: u64) -> ApiError {
    ApiError::new(
        Reason::Conflict,
        format!("leader term {term} has ended and the current term is {now}: nothing was written"),
    )
}

/// A failure of the store. What may have been done must not be repeated blindly, so there is no word
/// on when to try again.
pub(crate) fn store_error(error: &StoreError) -> ApiError {
    match error {
        StoreError::TooLarge { .. } => ApiError::new(
            Reason::RequestEntityTooLarge,
            format!("etcdserver: request is too large: {error}"),
        ),
        // The store has waited for an election already: who is told so can act on it, instead of a
        // client that tries again on its own.
        StoreError::NoQuorum { .. } => ApiError::new(Reason::ServiceUnavailable, error.to_string()),
        StoreError::Removed | StoreError::Closed | StoreError::DiskFull { .. } => {
            unavailable(&error.to_string())
        }
        // Nothing was asked of it any more: another member takes it.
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
