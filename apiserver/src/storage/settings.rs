//! Cluster-wide settings that an administrator can change at run time. They are stored in two ConfigMaps in
//! kube-system.

use crate::storage::Storage;
use rkube_api::{ApiError, Reason};
use rkube_store::{Key, Scope, View};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;

pub use rkube_store::ELECTION_TIMEOUTS;

/// The namespace of the ConfigMaps.
pub const NAMESPACE: &str = "kube-system";
/// The ConfigMap whose keys are the names of revoked nodes.
pub const REVOKED_NODES: &str = "revoked-nodes";
/// The ConfigMap with the control plane's settings.
pub const CONTROL_PLANE: &str = "control-plane";
/// The key of the election timeout in [`CONTROL_PLANE`].
pub const ELECTION_TIMEOUT_KEY: &str = "election-timeout-milliseconds";

/// This member's copy of the settings.
pub struct Settings {
    revoked: watch::Sender<BTreeSet<String>>,
}

impl Settings {
    pub(crate) fn of(view: &View) -> Self {
        Settings { revoked: watch::Sender::new(revoked(view)) }
    }

    /// Rejects a revoked node.
    pub(crate) fn check_node(&self, name: &str) -> Result<(), ApiError> {
        if !self.revoked.borrow().contains(name) {
            return Ok(());
        }
        let why = format!(
            "node {name:?} is revoked (ConfigMap {NAMESPACE}/{REVOKED_NODES}); a new machine needs another name"
        );
        Err(ApiError::new(Reason::Forbidden, why))
    }

    /// Completes once this node is revoked. Never completes for a client that is not a node.
    pub(crate) async fn revocation(&self, node: Option<&str>) {
        let Some(node) = node else { return std::future::pending().await };
        // The sender lives as long as `self`.
        let _ = self.revoked.subscribe().wait_for(|nodes| nodes.contains(node)).await;
    }

    /// Keeps the settings in sync with the store. A `configured` election timeout applies until the stored one changes,
    /// because with the stored one there may never be a leader to store a better one.
    pub(crate) async fn follow(&self, storage: &Storage, configured: Option<Duration>) {
        let mut timeout = election_timeout(&storage.view());
        storage.store().set_election_timeout(configured.unwrap_or(timeout));
        loop {
            let view = storage.view();
            let names = revoked(&view);
            if *self.revoked.borrow() != names {
                self.revoked.send_replace(names);
            }
            let stored = election_timeout(&view);
            if std::mem::replace(&mut timeout, stored) != stored {
                tracing::info!(?timeout, "the cluster's election timeout has changed");
                storage.store().set_election_timeout(timeout);
            }
            let revision = view.revision();
            drop(view);
            storage.changed(Scope::namespace("configmaps", NAMESPACE), revision).await;
        }
    }
}

fn data(view: &View, name: &str) -> BTreeMap<String, String> {
    #[derive(Deserialize)]
    struct ConfigMap {
        data: BTreeMap<String, String>,
    }
    let object = view.get(&Key::new("configmaps", NAMESPACE, name));
    let map = object.and_then(|object| serde_json::from_slice::<ConfigMap>(&object.json()).ok());
    map.map(|map| map.data).unwrap_or_default()
}

fn revoked(view: &View) -> BTreeSet<String> {
    data(view, REVOKED_NODES).into_keys().collect()
}

fn election_timeout(view: &View) -> Duration {
    let default = *ELECTION_TIMEOUTS.start();
    let Some(text) = data(view, CONTROL_PLANE).remove(ELECTION_TIMEOUT_KEY) else { return default };
    let timeout = text.parse().ok().map(Duration::from_millis);
    timeout.filter(|timeout| ELECTION_TIMEOUTS.contains(timeout)).unwrap_or_else(|| {
        tracing::warn!(
            "ignoring {ELECTION_TIMEOUT_KEY} {text:?}: not within {ELECTION_TIMEOUTS:?}"
        );
        default
    })
}
