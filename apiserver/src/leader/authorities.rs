//! Publishes changes of the cluster's CAs to nodes and extension API servers.

use crate::core::Core;
use crate::leader::ensure::{amend, ensure};
use crate::leader::{bootstrap, front_proxy};
use crate::outbound::front_proxy::{CA_SECRET_NAME, NAMESPACE};
use rkube_api::ApiError;
use rkube_api::authority::{CA_HASHES, ca_hashes};
use rkube_store::Scope;
use std::sync::Arc;
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Republishes the CAs on every change, for the leader's term.
pub async fn run(api: &Arc<Core>, term: u64) {
    let secret =
        Scope { name: Some(CA_SECRET_NAME.into()), ..Scope::namespace("secrets", NAMESPACE) };
    loop {
        let rotated = api.keys.changed();
        let revision = api.storage.view().revision();
        if let Err(error) = publish(api, term).await {
            tracing::warn!(%error, "failed to publish the cluster CA bundle");
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        }
        tokio::select! {
            () = rotated => {}
            () = api.storage.changed(secret.clone(), revision) => {}
        }
    }
}

async fn publish(api: &Arc<Core>, term: u64) -> Result<(), ApiError> {
    let keys = api.keys.now();
    let hashes = ca_hashes(&keys.pki.bundle());
    let services = ("", "v1", "services");
    ensure(api, term, services, "default", bootstrap::kubernetes_service(api)).await?;
    amend(api, term, services, ("default", "kubernetes"), &|service| {
        // A restored snapshot may contain the hashes of other CAs.
        if keys.generation > 0 || service["metadata"]["annotations"].get(CA_HASHES).is_some() {
            service["metadata"]["annotations"][CA_HASHES] = hashes.as_str().into();
        }
    })
    .await?;
    front_proxy::publish(api, term).await
}
