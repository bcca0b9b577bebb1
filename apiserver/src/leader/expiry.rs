//! Deletes expired Events, join tokens, CertificateSigningRequests and intents of claims, one batch at a time.

use crate::admission::ownership::INTENTS;
use crate::core::Core;
use crate::storage::origin::Origin;
use jiff::Timestamp;
use rkube_store::{Object, Precondition, Scope, View, Write};
use std::sync::Arc;
use std::time::Duration;

/// The bounds of the interval between sweeps, which otherwise equals the event TTL.
const MAX_INTERVAL: Duration = Duration::from_secs(60);
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Large enough to keep up with an event storm, and small enough not to delay other writes.
const DELETE_BATCH_SIZE: usize = 200;

/// Sweeps periodically for the leader's term.
pub async fn run(api: &Core, term: u64) {
    let interval = api.config.event_ttl.clamp(MIN_INTERVAL, MAX_INTERVAL);
    loop {
        tokio::time::sleep(interval).await;
        sweep(api, term, Timestamp::now().as_second()).await;
    }
}

async fn sweep(api: &Core, term: u64, now: i64) {
    let expired = expired(&api.storage.view(), now);
    for batch in expired.chunks(DELETE_BATCH_SIZE) {
        // An object that was updated concurrently fails the whole batch. The rest of the batch is deleted in the next
        // sweep.
        let preconditions =
            batch.iter().map(|o| Precondition::RevisionIs(o.key.clone(), o.revision)).collect();
        let writes = batch.iter().map(|o| Write::Delete(o.key.clone())).collect();
        let origin = Origin::task("expiry", "delete").in_term(Some(term));
        if let Err(error) = api.storage.propose(origin, preconditions, writes).await {
            tracing::warn!(%error, "failed to delete expired objects");
            return;
        }
    }
    if !expired.is_empty() {
        tracing::debug!(objects = expired.len(), "deleted expired objects");
    }
}

/// The objects that have expired at `now`.
fn expired(view: &View, now: i64) -> Vec<Arc<Object>> {
    let over = |o: &Arc<Object>| o.header.expires_at.is_some_and(|at| at <= now);
    let scopes = ["events", "secrets", "certificatesigningrequests.certificates.k8s.io", INTENTS];
    let scopes = scopes.map(Scope::all);
    scopes.iter().flat_map(|scope| view.range(scope, None).filter(over)).collect()
}
