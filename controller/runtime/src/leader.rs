//! Leader election, for work that must run only once in the cluster.
//!
//! [`acquire`](LeaderScope::acquire) waits until this process is the leader and returns a [`Term`]. When leadership is
//! lost the term's token is cancelled, and [`lead`] drops the work with all of its tasks. Every write carries the term
//! number, so that the API server can reject a late request from a former leader.

use crate::{Client, Metrics, ObjectKey};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::{
    api::coordination::v1::{Lease, LeaseSpec},
    apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta},
};
use kube::api::Patch;
use serde_json::json;
use std::{future::Future, time::Duration};
use tokio::{sync::watch, task::JoinHandle, time::Instant};
use tokio_util::sync::{CancellationToken, DropGuard};

/// How long releasing a term may delay process exit.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// A period of leadership.
pub struct Term {
    /// Increases with each new leader.
    pub number: u64,
    /// Cancelled when this process loses leadership.
    pub lost: CancellationToken,
    /// Dropped with the term; signals `keeper` to release it.
    release_on_drop: Option<DropGuard>,
    /// The task that maintains the term; it ends once the term is released.
    keeper: Option<JoinHandle<()>>,
}

impl Term {
    /// Releases the term and waits briefly until another process can acquire it.
    pub async fn release(mut self) {
        self.lost.cancel();
        drop(self.release_on_drop.take());
        if let Some(keeper) = self.keeper.take()
            && tokio::time::timeout(RELEASE_TIMEOUT, keeper).await.is_err()
        {
            tracing::warn!(term = self.number, "timed out releasing leadership");
        }
    }
}

/// A source of leadership.
#[async_trait]
pub trait LeaderScope: Send + Sync + 'static {
    /// Waits until this process is the leader.
    async fn acquire(&self) -> Term;
}

/// Runs `work` whenever this process is the leader, until `shutdown`. Losing the term drops the work.
pub async fn lead<F, Fut>(
    name: &str,
    scope: &dyn LeaderScope,
    metrics: &Metrics,
    shutdown: &CancellationToken,
    mut work: F,
) where
    F: FnMut(u64, CancellationToken) -> Fut,
    Fut: Future<Output = ()>,
{
    loop {
        let term = tokio::select! {
            () = shutdown.cancelled() => return,
            term = scope.acquire() => term,
        };
        tracing::info!(scope = name, term = term.number, "acquired leadership");
        metrics.leads(name, true);
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = term.lost.cancelled() => {}
            () = work(term.number, term.lost.clone()) => {}
        }
        metrics.leads(name, false);
        tracing::info!(scope = name, term = term.number, "stopped leading");
        term.release().await;
    }
}

/// Always the leader, for a single process.
#[derive(Clone, Copy, Debug)]
pub struct AlwaysLeader {
    /// The term, which never changes.
    pub term: u64,
}

#[async_trait]
impl LeaderScope for AlwaysLeader {
    async fn acquire(&self) -> Term {
        Term {
            number: self.term,
            lost: CancellationToken::new(),
            release_on_drop: None,
            keeper: None,
        }
    }
}

/// A term that was acquired elsewhere and is shared by several components. None of them outlives it, and it cannot be
/// acquired again once lost.
#[derive(Clone, Debug)]
pub struct HeldTerm {
    pub number: u64,
    /// Cancelled when the term ends.
    pub lost: CancellationToken,
}

#[async_trait]
impl LeaderScope for HeldTerm {
    async fn acquire(&self) -> Term {
        if self.lost.is_cancelled() {
            std::future::pending::<()>().await;
        }
        let lost = self.lost.child_token();
        Term { number: self.number, lost, release_on_drop: None, keeper: None }
    }
}

/// The leader while a channel holds a term number; the Raft driver feeds the channel.
pub struct TermScope(watch::Receiver<Option<u64>>);

impl TermScope {
    pub fn new(terms: watch::Receiver<Option<u64>>) -> Self {
        TermScope(terms)
    }
}

#[async_trait]
impl LeaderScope for TermScope {
    async fn acquire(&self) -> Term {
        let mut terms = self.0.clone();
        let term = terms.wait_for(Option::is_some).await.ok().and_then(|term| *term);
        let number = match term {
            Some(number) => number,
            // The sender is gone, so this process never becomes the leader.
            None => std::future::pending().await,
        };
        let lost = CancellationToken::new();
        let given_up = CancellationToken::new();
        let ended = lost.clone();
        let dropped = given_up.clone();
        let keeper = tokio::spawn(async move {
            tokio::select! {
                _ = terms.wait_for(|term| *term != Some(number)) => ended.cancel(),
                () = dropped.cancelled() => {}
            }
        });
        Term { number, lost, release_on_drop: Some(given_up.drop_guard()), keeper: Some(keeper) }
    }
}

/// Lease timings; the defaults are those of Kubernetes' components.
#[derive(Clone, Debug)]
pub struct LeaseTimes {
    /// Another candidate may acquire a lease that has not been renewed for this long.
    pub duration: Duration,
    /// A leader that fails to renew its lease for this long steps down.
    pub renew_deadline: Duration,
    /// Interval between attempts.
    pub retry_period: Duration,
}

impl Default for LeaseTimes {
    fn default() -> Self {
        LeaseTimes {
            duration: Duration::from_secs(15),
            renew_deadline: Duration::from_secs(10),
            retry_period: Duration::from_secs(2),
        }
    }
}

/// The leader while it holds a Lease; for API servers other than rkube's.
#[derive(Clone)]
pub struct LeaseScope {
    client: Client,
    key: ObjectKey,
    identity: String,
    times: LeaseTimes,
}

impl LeaseScope {
    /// Competes for the lease `key` as `identity`.
    pub fn new(client: Client, key: ObjectKey, identity: &str, times: LeaseTimes) -> Self {
        LeaseScope { client, key, identity: identity.into(), times }
    }

    /// Tries once to create, acquire or renew the lease; returns the lease that was written.
    async fn attempt(&self, seen: &mut LastObserved) -> Option<Lease> {
        let live = match self.client.get_live::<Lease>(&self.key).await {
            Ok(live) => live,
            Err(error) => {
                tracing::warn!(%error, "failed to read the leader election lease");
                return None;
            }
        };
        let expired = live.as_ref().is_some_and(|lease| seen.expired(lease, Instant::now()));
        let written = match claim(live.as_ref(), &self.identity, expired) {
            Claim::Wait => return None,
            Claim::Create => self.client.create(&self.lease(0, Timestamp::now())).await,
            Claim::Write { transitions, acquire } => {
                let patch = self.patch(live.as_ref(), transitions, acquire, Timestamp::now());
                self.client.patch::<Lease>(&self.key, patch).await
            }
        };
        written
            .inspect_err(
                |error| tracing::debug!(%error, "failed to acquire the leader election lease"),
            )
            .ok()
    }

    fn lease(&self, transitions: i32, now: Timestamp) -> Lease {
        Lease {
            metadata: ObjectMeta {
                name: Some(self.key.name.clone()),
                namespace: Some(self.key.namespace.clone()),
                ..Default::default()
            },
            spec: Some(LeaseSpec {
                holder_identity: Some(self.identity.clone()),
                lease_duration_seconds: Some(self.times.duration.as_secs() as i32),
                acquire_time: Some(MicroTime(now)),
                renew_time: Some(MicroTime(now)),
                lease_transitions: Some(transitions),
                ..Default::default()
            }),
        }
    }

    /// Carries the resource version that was read, so that only one of several candidates wins.
    fn patch(
        &self,
        live: Option<&Lease>,
        transitions: i32,
        acquire: bool,
        now: Timestamp,
    ) -> Patch<serde_json::Value> {
        let version = live.and_then(|l| l.metadata.resource_version.clone());
        let mut spec = json!({
            "holderIdentity": self.identity,
            "leaseDurationSeconds": self.times.duration.as_secs(),
            "renewTime": MicroTime(now),
            "leaseTransitions": transitions,
        });
        if acquire {
            spec["acquireTime"] = json!(MicroTime(now));
        }
        Patch::Merge(json!({ "metadata": { "resourceVersion": version }, "spec": spec }))
    }

    async fn keep_renewing(self, lost: CancellationToken, released: CancellationToken) {
        let mut seen = LastObserved::default();
        let mut renewed = Instant::now();
        loop {
            tokio::select! {
                () = released.cancelled() => return self.release().await,
                () = tokio::time::sleep(self.times.retry_period) => {}
            }
            let left = self.times.renew_deadline.saturating_sub(renewed.elapsed());
            match tokio::time::timeout(left, self.attempt(&mut seen)).await {
                Ok(Some(_)) => renewed = Instant::now(),
                _ if renewed.elapsed() >= self.times.renew_deadline => return lost.cancel(),
                _ => {}
            }
        }
    }

    /// Clears the holder, so that another candidate can take over immediately.
    async fn release(&self) {
        let test = json_patch_of(json!([
            { "op": "test", "path": "/spec/holderIdentity", "value": self.identity },
            { "op": "replace", "path": "/spec/holderIdentity", "value": "" },
        ]));
        if let Some(patch) = test
            && let Err(error) = self.client.patch::<Lease>(&self.key, patch).await
        {
            tracing::debug!(%error, "failed to release the leader election lease");
        }
    }
}

fn json_patch_of(operations: serde_json::Value) -> Option<Patch<serde_json::Value>> {
    serde_json::from_value(operations).ok().map(Patch::Json)
}

#[async_trait]
impl LeaderScope for LeaseScope {
    async fn acquire(&self) -> Term {
        let mut seen = LastObserved::default();
        loop {
            if let Some(lease) = self.attempt(&mut seen).await {
                let transitions = lease.spec.and_then(|s| s.lease_transitions).unwrap_or(0);
                let lost = CancellationToken::new();
                let given_up = CancellationToken::new();
                let keeper =
                    tokio::spawn(self.clone().keep_renewing(lost.clone(), given_up.clone()));
                let number = u64::try_from(transitions).unwrap_or(0) + 1;
                let release_on_drop = Some(given_up.drop_guard());
                return Term { number, lost, release_on_drop, keeper: Some(keeper) };
            }
            tokio::time::sleep(self.times.retry_period).await;
        }
    }
}

/// When a lease was last observed to change, by the local clock; other machines' clocks are not trusted.
#[derive(Default)]
struct LastObserved {
    version: Option<String>,
    at: Option<Instant>,
}

impl LastObserved {
    fn expired(&mut self, lease: &Lease, now: Instant) -> bool {
        if self.version != lease.metadata.resource_version || self.at.is_none() {
            self.version = lease.metadata.resource_version.clone();
            self.at = Some(now);
        }
        let seconds = lease.spec.as_ref().and_then(|s| s.lease_duration_seconds).unwrap_or(0);
        let duration = Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
        self.at.is_some_and(|at| now.duration_since(at) >= duration)
    }
}

#[derive(Debug, PartialEq)]
enum Claim {
    Wait,
    Create,
    Write { transitions: i32, acquire: bool },
}

/// Decides what `identity` may do with the lease.
fn claim(lease: Option<&Lease>, identity: &str, expired: bool) -> Claim {
    let Some(lease) = lease else { return Claim::Create };
    let spec = lease.spec.as_ref();
    let holder = spec.and_then(|s| s.holder_identity.as_deref()).unwrap_or("");
    let transitions = spec.and_then(|s| s.lease_transitions).unwrap_or(0);
    match holder {
        holder if holder == identity => Claim::Write { transitions, acquire: false },
        "" => Claim::Write { transitions: transitions.saturating_add(1), acquire: true },
        _ if expired => Claim::Write { transitions: transitions.saturating_add(1), acquire: true },
        _ => Claim::Wait,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    fn lease(holder: &str, version: &str) -> Lease {
        Lease {
            metadata: ObjectMeta { resource_version: Some(version.into()), ..Default::default() },
            spec: Some(LeaseSpec {
                holder_identity: Some(holder.into()),
                lease_duration_seconds: Some(15),
                lease_transitions: Some(4),
                ..Default::default()
            }),
        }
    }

    #[test]
    fn a_lease_is_taken_only_when_free_or_expired() {
        let take = Claim::Write { transitions: 5, acquire: true };
        assert_eq!(claim(None, "me", false), Claim::Create);
        assert_eq!(claim(Some(&lease("", "1")), "me", false), take);
        assert_eq!(claim(Some(&lease("you", "1")), "me", false), Claim::Wait);
        assert_eq!(claim(Some(&lease("you", "1")), "me", true), take);
        let keep = Claim::Write { transitions: 4, acquire: false };
        assert_eq!(claim(Some(&lease("me", "1")), "me", true), keep);
    }

    #[test]
    fn a_lease_expires_by_the_observers_clock() {
        let mut seen = LastObserved::default();
        let start = Instant::now();
        let at = |s| start + Duration::from_secs(s);
        assert!(!seen.expired(&lease("you", "1"), at(0)));
        assert!(!seen.expired(&lease("you", "1"), at(14)));
        assert!(!seen.expired(&lease("you", "2"), at(15)));
        assert!(!seen.expired(&lease("you", "2"), at(29)));
        assert!(seen.expired(&lease("you", "2"), at(30)));
    }

    #[tokio::test]
    async fn shared_term_ends_permanently_for_all_holders() {
        let held = HeldTerm { number: 7, lost: CancellationToken::new() };
        let one = held.acquire().await;
        let other = held.acquire().await;
        assert_eq!((one.number, other.number), (7, 7));
        one.release().await;
        assert!(!other.lost.is_cancelled(), "one component released the shared term");
        held.lost.cancel();
        assert!(other.lost.is_cancelled());
        let again = tokio::time::timeout(Duration::from_millis(20), held.acquire()).await;
        assert!(again.is_err(), "a lost term was acquired again");
    }

    #[tokio::test]
    async fn losing_leadership_cancels_the_work() {
        let (terms, receiver) = watch::channel(None);
        let shutdown = CancellationToken::new();
        let (started, mut runs) = tokio::sync::mpsc::channel(8);
        let alive = Arc::new(());
        let held = alive.clone();
        let stop = shutdown.clone();
        let task = tokio::spawn(async move {
            let scope = TermScope::new(receiver);
            lead("test", &scope, &Metrics::default(), &stop, |term, _lost| {
                let started = started.clone();
                let held = held.clone();
                async move {
                    let _held = held;
                    started.send(term).await.unwrap();
                    std::future::pending::<()>().await;
                }
            })
            .await;
        });
        terms.send_replace(Some(3));
        assert_eq!(runs.recv().await, Some(3));
        terms.send_replace(None);
        terms.send_replace(Some(5));
        assert_eq!(runs.recv().await, Some(5));
        shutdown.cancel();
        task.await.unwrap();
        assert_eq!(Arc::strong_count(&alive), 1);
    }
}
