//! Who may read the past.
//!
//! A user needs the permission to read the object now, and the verb `history` on it. Even then, only an
//! administrator reads anything from before the creation of the present namespace, because an earlier one may have had
//! another tenant.

use crate::authz::{Attributes, Authorizer};
use crate::core::Core;
use crate::fairness::turns::Turns;
use crate::http::request_info::RequestInfo;
use crate::identity::{Identity, MASTERS};
use crate::storage::{Storage, store_error};
use jiff::Timestamp;
use rkube_api::{ApiError, Reason};
use rkube_store::{JournalError, JournalReader, Key, Micros, View};
use rkube_wire::history::VERB;
use std::sync::Arc;

const REMEDY: &str = "the ClusterRole rkube:history grants it";

/// The access of one user during one request.
#[derive(Clone)]
pub struct Access {
    authorizer: Authorizer,
    storage: Storage,
    identity: Identity,
    is_administrator: bool,
    turns: Arc<Turns>,
    /// The state before any decision.
    view: View,
}

impl Access {
    /// Does a linearizable read, so that decisions and the journal include all acknowledged writes.
    ///
    /// # Errors
    ///
    /// 503 without a leader.
    pub async fn new(api: &Core, identity: &Identity) -> Result<Self, ApiError> {
        let view = api.storage.fresh_view().await?;
        let authorizer = api.authorizer.clone();
        let storage = api.storage.clone();
        let identity = identity.clone();
        let turns = Arc::clone(&api.history_turns);
        let is_administrator = authorizer.is_administrator(&identity);
        Ok(Access { authorizer, storage, identity, is_administrator, turns, view })
    }

    /// Runs a query of the journal on a blocking thread, once it is the user's turn.
    ///
    /// # Errors
    ///
    /// 410 if this member lacks the requested part of the history, 400 for a resource without history.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&JournalReader, &Access) -> Result<T, JournalError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let access = self.clone();
        let place = self.turns.queue(&self.identity).await;
        let turn = place.turn(self.is_administrator).await;
        let read = self.storage.store().read_journal(move |journal: &JournalReader| {
            let _turn = turn;
            query(journal, &access).map_err(|error| access.explain(error, Some(journal)))
        });
        read.await.map_err(|error| self.explain(error, None))?
    }

    fn explain(&self, error: JournalError, journal: Option<&JournalReader>) -> ApiError {
        let (from, why) = match &error {
            JournalError::BeforeStart(start) => (start.time, start.reason),
            JournalError::Gap(gap) => (gap.until, Some(gap.reason)),
            JournalError::Store(error) => return store_error(error),
            JournalError::Omitted(_) => return ApiError::bad_request(error.to_string()),
            JournalError::Disabled => return ApiError::expired(error.to_string()),
            _ => return ApiError::internal(error),
        };
        let last_gap = journal.and_then(|journal| journal.coverage().gaps.pop());
        let from = last_gap.map_or(from, |gap| gap.until.max(from));
        // Rounded up, so that the time in the message is available.
        let from = time_of(from.saturating_add(999_999));
        let why = why.map_or("the cluster did not exist before".into(), |why| why.to_string());
        ApiError::expired(format!(
            "that time is not retained: member {} has the state from {from:.0} until now ({why})",
            self.member()
        ))
    }

    /// The name of the member whose journal is read.
    pub(super) fn member(&self) -> String {
        self.storage.own_name()
    }

    /// Authorizes a get or a list for the past.
    ///
    /// # Errors
    ///
    /// 403 that names the missing verb.
    pub fn authorize(&self, info: &RequestInfo) -> Result<(), ApiError> {
        self.authorize_present(info)?;
        self.authorize_verb(info)
    }

    /// Authorizes a request as if it were for the present, which is enough for discovery.
    ///
    /// # Errors
    ///
    /// 403.
    pub fn authorize_present(&self, info: &RequestInfo) -> Result<(), ApiError> {
        self.check(Attributes::of(info, ""))
    }

    /// Checks only the verb `history`, for a request whose present access has been checked.
    ///
    /// # Errors
    ///
    /// 403.
    pub(super) fn authorize_verb(&self, info: &RequestInfo) -> Result<(), ApiError> {
        let request = Attributes { verb: VERB, subresource: "", ..Attributes::of(info, "") };
        self.check(request).map_err(|mut error| {
            error.message = format!("{}; {REMEDY}", error.message);
            error
        })
    }

    fn check(&self, request: Attributes<'_>) -> Result<(), ApiError> {
        let decision = self.authorizer.decide(&self.identity, &request);
        decision.map(drop).map_err(|why| crate::authz::forbidden(&self.identity, &request, &why))
    }

    /// Authorizes a timeline, whose objects are then checked one by one. Without this check, the number of hidden
    /// writes would show the activity in any namespace.
    ///
    /// # Errors
    ///
    /// 403 unless the user has the verb `history` on some resource there.
    pub fn authorize_timeline(&self, namespace: Option<&str>) -> Result<(), ApiError> {
        let (rules, _) = self.authorizer.roles().rules(&self.identity, namespace.unwrap_or(""));
        let mut verbs = rules.iter().filter(|rule| rule.urls.is_empty()).flat_map(|r| &r.verbs);
        if self.identity.is_in(MASTERS) || verbs.any(|verb| verb == VERB || verb == "*") {
            return Ok(());
        }
        let place = namespace
            .map_or("at the cluster scope".into(), |name| format!("in the namespace {name:?}"));
        let user = &self.identity.user;
        let message = format!("User {user:?} lacks the verb {VERB:?} {place}; {REMEDY}");
        Err(ApiError::new(Reason::Forbidden, message))
    }

    /// Whether the user may read the history of the object with this key.
    pub(super) fn allows(&self, key: &Key) -> bool {
        let (resource, group) = key.resource.split_once('.').unwrap_or((&key.resource, ""));
        let namespace = namespace_of(key);
        let name = &*key.name;
        let object = Attributes {
            is_resource: true,
            group,
            resource,
            namespace,
            name,
            ..Default::default()
        };
        ["get", VERB].into_iter().all(|verb| {
            self.authorizer.decide(&self.identity, &Attributes { verb, ..object }).is_ok()
        })
    }

    /// The first readable revision in a namespace. Call it after the decision: it also considers the state at the time
    /// of the call, so a namespace that is created or deleted during the request cannot be missed.
    pub(super) fn first_revision(&self, namespace: &str) -> u64 {
        if self.is_administrator {
            return 0;
        }
        let key = Key::new("namespaces", "", namespace);
        let created = |view: &View| view.get(&key).map_or(0, |found| found.created_revision);
        created(&self.view).max(created(&self.storage.view()))
    }
}

/// The namespace whose permissions apply to an object. For a Namespace it is its own name.
pub fn namespace_of(key: &Key) -> &str {
    if &*key.resource == "namespaces" { &key.name } else { &key.namespace }
}

/// Converts a time of the journal.
pub fn time_of(time: Micros) -> Timestamp {
    Timestamp::from_microsecond(time).unwrap_or_default()
}
