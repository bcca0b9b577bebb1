//! Batches the renewals of node leases.
//!
//! A renewal that arrives alone wakes three threads, needs its own sync and runs on cold CPU caches, which costs seven
//! times as much as in a batch. The delay is harmless, because a lease is valid for 40 seconds.

use crate::http::request_info::RequestInfo;
use crate::identity::Identity;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rkube_api::json_scan::Scanner;
use rkube_store::{Key, Object, Scope, View};
use std::borrow::Cow;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The store resource of Leases.
pub const LEASES: &str = "leases.coordination.k8s.io";
/// The namespace of node leases.
pub const LEASE_NAMESPACE: &str = "kube-node-lease";

/// With fewer nodes, renewals are too rare to batch.
const MIN_NODES: usize = 100;
/// The number of renewals that fills a batch. Within these limits, it is those that arrive in 40 ms.
const BATCH_SIZES: RangeInclusive<usize> = 32..=128;
const NODES_PER_BATCHED_RENEWAL: usize = 250;
const MAX_DELAY: Duration = Duration::from_millis(200);
/// Leases are renewed every ten seconds. The renewal of a lease this old is not delayed, so that a client that renews
/// many leases sequentially never falls further behind.
const OVERDUE_AGE: SignedDuration = SignedDuration::from_secs(12);

/// The open batch of delayed renewals.
#[derive(Default)]
pub struct Heartbeats(Mutex<Option<Batch>>);

struct Batch {
    /// How many more renewals fill the batch.
    free: usize,
    until: Instant,
    full: CancellationToken,
}

impl Heartbeats {
    /// Returns when the batch that this renewal joins is full or has waited long enough.
    pub async fn gather(&self, nodes: usize) {
        let (until, full) = self.join(nodes, Instant::now());
        let _ = tokio::time::timeout_at(until, full.cancelled()).await;
    }

    fn join(&self, nodes: usize, now: Instant) -> (Instant, CancellationToken) {
        let mut open = self.0.lock();
        open.take_if(|batch| batch.free == 0 || batch.until <= now);
        let batch = open.get_or_insert_with(|| Batch {
            free: (nodes / NODES_PER_BATCHED_RENEWAL)
                .clamp(*BATCH_SIZES.start(), *BATCH_SIZES.end()),
            until: now + MAX_DELAY,
            full: CancellationToken::new(),
        });
        batch.free -= 1;
        if batch.free == 0 {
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

/// The user as whom flow control counts a request. A node's renewals count as a separate user, so that they wait
/// neither for a seat nor at the gate behind the node's other requests.
pub fn flow<'a>(identity: &'a Identity, info: &RequestInfo) -> Cow<'a, str> {
    if is_heartbeat(info) && identity.node_name() == Some(&info.name) {
        format!("{}\0lease", identity.user).into()
    } else {
        identity.user.as_str().into()
    }
}

/// Whether this node's renewal may be delayed: the cluster is large enough and the lease is not overdue.
pub fn may_wait(view: &View, node: &str, now: Timestamp) -> bool {
    let renewed = || renewed_at(&*view.get(&Key::new(LEASES, LEASE_NAMESPACE, node))?);
    count_nodes(view) >= MIN_NODES
        && renewed().is_some_and(|at| now.duration_since(at) < OVERDUE_AGE)
}

pub fn count_nodes(view: &View) -> usize {
    view.count(&Scope::all("nodes"))
}

/// A lease's `spec.renewTime`.
pub fn renewed_at(lease: &Object) -> Option<Timestamp> {
    let json = lease.json();
    Scanner::from_bytes(&json).ok()?.enter("spec")?.enter("renewTime")?.decode().ok()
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
    fn batch_grows_with_the_cluster() {
        let size = |nodes| {
            let heartbeats = Heartbeats::default();
            let now = Instant::now();
            (1..1000).find(|_| heartbeats.join(nodes, now).1.is_cancelled())
        };
        assert_eq!([1000, 20_000, 100_000].map(size), [32, 80, 128].map(Some));
    }

    #[test]
    fn batch_is_released_when_full_or_after_the_maximum_delay() {
        let heartbeats = Heartbeats::default();
        let start = Instant::now();
        let (until, full) = heartbeats.join(MIN_NODES, start);
        assert_eq!(until, start + MAX_DELAY);
        let later = start + MAX_DELAY / 2;
        for _ in 1..*BATCH_SIZES.start() {
            assert!(!full.is_cancelled());
            assert_eq!(heartbeats.join(MIN_NODES, later).0, until);
        }
        assert!(full.is_cancelled());
        let (until, full) = heartbeats.join(MIN_NODES, later);
        assert_eq!((until, full.is_cancelled()), (later + MAX_DELAY, false));
        assert_eq!(heartbeats.join(MIN_NODES, until).0, until + MAX_DELAY);
    }
}
