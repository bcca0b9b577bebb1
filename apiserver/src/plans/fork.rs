//! The interface between a plan's copy of the cluster and the simulator that runs components on it.

use super::access::Access;
use crate::config::ApiServerConfig;
use crate::core::Core;
use crate::identity::Identity;
use crate::sandbox::{Change, Sandbox, Skipped};
use crate::server::local::LocalService;
use futures::future::BoxFuture;
use rkube_api::ApiError;
use rkube_api::registry::Registry;
use rkube_store::{Object, View};
use serde_json::Value;
use std::sync::Arc;

/// Runs controllers, a scheduler and nodes on copies of the cluster.
pub trait Simulator: Send + Sync {
    /// Starts the components. It is called on the plan's own single-threaded runtime, so every task that it spawns
    /// stops with the plan. The user's first request follows when the future has completed.
    fn start(&self, fork: Fork) -> BoxFuture<'static, Result<Arc<dyn Simulation>, ApiError>>;
}

/// The running components of one plan.
pub trait Simulation: Send + Sync {
    /// Runs the copy until it is at rest, and returns the body of the response.
    fn settle(&self) -> BoxFuture<'_, Result<Value, ApiError>>;

    /// Runs the copy until it is at rest, and returns the report. It must contain only what [`Fork::may_read`] permits.
    fn report(&self) -> BoxFuture<'_, Result<Value, ApiError>>;
}

/// An API server on an in-memory copy of the state. Clones refer to the same copy.
#[derive(Clone)]
pub struct Fork {
    pub(super) core: Arc<Core>,
    pub(super) sandbox: Arc<Sandbox>,
    pub(super) access: Arc<Access>,
}

impl Fork {
    /// Returns an in-process service whose requests go to the copy as `identity`. Leader terms are ignored.
    pub fn local(&self, identity: Identity) -> LocalService {
        LocalService::new(Arc::clone(&self.core), identity)
    }

    /// The user who created the plan.
    pub fn user(&self) -> &Identity {
        self.access.user()
    }

    pub fn config(&self) -> &ApiServerConfig {
        &self.core.config
    }

    /// The kinds that the copy serves now, including custom ones.
    pub fn registry(&self) -> Arc<Registry> {
        Arc::clone(&self.core.served.refresh(&self.core.storage).registry)
    }

    /// The real state that was copied.
    pub fn base(&self) -> &View {
        self.sandbox.base()
    }

    /// The current state of the copy.
    pub fn view(&self) -> View {
        self.core.storage.view()
    }

    /// The changes of the copy in the order in which they were applied, without the first `skip`.
    pub fn changes(&self, skip: usize) -> Vec<Change> {
        self.sandbox.changes(skip)
    }

    /// Completes when no task of the plan's runtime can run and no webhook call is pending. Timers may be pending.
    pub async fn idle(&self) {
        self.sandbox.idle().await;
    }

    /// Describes the limit that the copy has reached, if any. All further writes are rejected.
    pub fn limit_reached(&self) -> Option<String> {
        self.core.storage.store().fork_limit().map(|error| error.to_string())
    }

    /// What the copy's API server has left out.
    pub fn skipped(&self) -> Vec<Skipped> {
        self.sandbox.skipped()
    }

    /// Whether the plan may show this version of an object to the user.
    pub fn may_read(&self, object: &Object) -> bool {
        self.access.may_read(&self.core, object)
    }
}
