//! Authorization against the current contents of the store.

use super::{Attributes, authorize, forbidden};
use crate::authz::rbac::{Index, IndexCache};
use crate::identity::Identity;
use crate::storage::Storage;
use rkube_api::ApiError;
use std::sync::Arc;

/// Authorizes requests. Clones share the index of roles.
#[derive(Clone)]
pub struct Authorizer {
    storage: Storage,
    roles: Arc<IndexCache>,
}

impl Authorizer {
    /// Creates an authorizer that reads roles, bindings and pods from `storage`.
    pub fn new(storage: Storage) -> Self {
        Authorizer { storage, roles: Arc::default() }
    }

    /// Authorizes from local state. Before denying, does a linearizable read and decides again, so
    /// that a stale follower does not deny a permission that was just granted.
    ///
    /// # Errors
    /// 403 with upstream's message, or the error of the linearizable read.
    pub async fn authorize(
        &self,
        identity: &Identity,
        request: &Attributes<'_>,
    ) -> Result<(), ApiError> {
        if self.decide(identity, request).is_ok() {
            return Ok(());
        }
        self.storage.fresh_view().await?;
        let decided = self.decide(identity, request);
        decided.map(|_| ()).map_err(|why| forbidden(identity, request, &why))
    }

    /// Authorizes from local state only, and returns the reason, which may be empty.
    ///
    /// # Errors
    /// The reason for a denial.
    pub fn decide(&self, identity: &Identity, request: &Attributes<'_>) -> Result<String, String> {
        authorize(identity, request, &self.storage.graph(), &self.roles())
    }

    /// Whether a user may do everything to every resource, like `cluster-admin`.
    pub fn is_administrator(&self, identity: &Identity) -> bool {
        self.allows_everywhere(identity, "*")
    }

    /// Whether a user has a verb on every resource in every namespace.
    pub fn allows_everywhere(&self, identity: &Identity, verb: &str) -> bool {
        let any = Attributes { is_resource: true, verb, ..Attributes::default() };
        self.decide(identity, &Attributes { group: "*", resource: "*", ..any }).is_ok()
    }

    /// Returns the RBAC index, built from local state.
    pub fn roles(&self) -> Arc<Index> {
        self.roles.index(&self.storage.view())
    }
}
