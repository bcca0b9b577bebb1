//! Batches the renewals of node leases.
//!
//! A renewal that arrives alone wakes three threads, needs its own sync and runs on cold CPU caches, which costs seven
//! times as much as in a batch. The delay is harmless, because a lease is valid for 40 seconds.

use crate::http::request_info::RequestInfo;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rkube_store::{Key, Object, Scope, View};
use serde::Deserialize;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The store resource of Leases.
pub const LEASES: &str = "leases.coordination.k8s.io";
/// The namespace of node leases.
pub const LEASE_NAMESPACE: &str = "kube-node-lease";

/// With fewer nodes, renewals are too rare to batch.
const MIN_NODES: usize = 100;
/// The number of renewals that fills a batch.
const BATCH_SIZE: usize = 32;
const MAX_DELAY: Duration = Duration::from_millis(200);
/// Leases are renewed every ten seconds. The renewal of a lease this old is not delayed, so that a client that renews
/// many leases sequentially never falls further behind.
const OVERDUE_AGE: SignedDuration = SignedDuration::from_secs(12);

/// The open batch of delayed renewals.
#[derive(Default)]
pub struct Heartbeats(Mutex<Option<Batch>>);

struct Batch {
    size: usize,
    until: Instant,
    full: CancellationToken,
}

impl Heartbeats {
    /// Returns when the batch that this renewal joins is full or has waited long enough.
    pub async fn gather(&self) {
        let (until, full) = self.join(Instant::now());
        let _ = tokio::time::timeout_at(until, full.cancelled()).await;
    }

    fn join(&self, now: Instant) -> (Instant, CancellationToken) {
        let mut open = self.0.lock();
        open.take_if(|batch| batch.size == BATCH_SIZE || batch.until <= now);
        let batch = open.get_or_insert_with(|| Batch {
            size: 0,
            until: now + MAX_DELAY,
            full: CancellationToken::new(),
        });
        batch.size += 1;
        if batch.size == BATCH_SIZE {
            batch.full.cancel();
        }
        (batch.until, batch.full.clone())
    }
}

/// Whether a request changes a node's lease.
pub fn is_heartbeat(info: &RequestInfo) -> bool {
    info.namespace == LEASE_NAMESPACE
        && matches!(info.verb, "update" | "patch")
        && (info.group.as_str(), info.resource.as_str()) == ("coordination.k8s.io", "leases")
}

/// Whether this node's renewal may be delayed: the cluster is large enough and the lease is not overdue.
pub fn may_wait(view: &View, node: &str, now: Timestamp) -> bool {
    let renewed = || renewed_at(&*view.get(&Key::new(LEASES, LEASE_NAMESPACE, node))?);
    view.count(&Scope::all("nodes")) >= MIN_NODES
        && renewed().is_some_and(|at| now.duration_since(at) < OVERDUE_AGE)
}

/// A lease's `spec.renewTime`.
pub fn renewed_at(lease: &Object) -> Option<Timestamp> {
    #[derive(Deserialize)]
    struct Lease {
        spec: Spec,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Spec {
        renew_time: Timestamp,
    }
    serde_json::from_slice::<Lease>(&lease.json()).ok().map(|lease| lease.spec.renew_time)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_store::{Header, NewObject};
    use serde_json::{Value, json};

    #[test]
    fn renew_time_is_read_only_from_the_spec() {
        let renewed = |spec: Value| {
            let annotations = json!({"renewTime": "2026-01-01T00:00:00Z"});
            let lease = json!({"metadata": {"annotations": annotations}, "spec": spec});
            let new = NewObject::encode(&lease, Header::default()).unwrap();
            renewed_at(&Object::place(Key::new(LEASES, LEASE_NAMESPACE, "n"), &new, 1, 1))
        };
        assert_eq!(renewed(json!({})), None);
        let time = "2026-02-02T00:00:00.500000Z";
        assert_eq!(renewed(json!({"renewTime": time})), Some(time.parse().unwrap()));
    }

    #[test]
    fn batch_is_released_when_full_or_after_the_maximum_delay() {
        let (heartbeats, start) = (Heartbeats::default(), Instant::now());
        let (until, full) = heartbeats.join(start);
        assert_eq!(until, start + MAX_DELAY);
        let later = start + MAX_DELAY / 2;
        for _ in 1..BATCH_SIZE {
            assert!(!full.is_cancelled());
            assert_eq!(heartbeats.join(later).0, until);
        }
        assert!(full.is_cancelled());
        let (until, full) = heartbeats.join(later);
        assert_eq!((until, full.is_cancelled()), (later + MAX_DELAY, false));
        assert_eq!(heartbeats.join(until).0, until + MAX_DELAY);
    }
}
