//! Rate and concurrency limits for each client address and Ingress, shared by the threads of one node.
//!
//! Rates use the generic cell rate algorithm, which is equivalent to nginx's `limit_req` with `nodelay`.

use crate::client::is_in;
use parking_lot::Mutex;
use rkube_api::ingress::extensions::RateLimit;
use rkube_api::ingress::nginx::Limits;
use rkube_net::services::Name;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The maximum number of tracked clients. Further clients are rejected until the next sweep frees entries.
const MAX_CLIENTS: usize = 200_000;
const DEFAULT_BURST_MULTIPLIER: u32 = 5;

/// Tracks rate and concurrency limits for all clients.
#[derive(Default)]
pub struct Limiter {
    /// Usage by a keyed hash of the Ingress and the client address.
    clients: Mutex<HashMap<u64, Usage>>,
    hasher: RandomState,
}

struct Usage {
    /// For each rate, the time at which the client's burst is fully available again.
    drained: [Instant; 2],
    /// The same for `rkube.dev/rate-limit`.
    refilled: Instant,
    in_progress: u32,
}

/// The usage of a client; `None` if it is new, and too many are tracked.
fn usage_of(clients: &mut HashMap<u64, Usage>, key: u64, now: Instant) -> Option<&mut Usage> {
    let has_room = clients.len() < MAX_CLIENTS || clients.contains_key(&key);
    has_room.then(|| {
        clients.entry(key).or_insert(Usage { drained: [now; 2], refilled: now, in_progress: 0 })
    })
}

/// Counts a request as in progress until it is dropped.
pub struct Permit(Option<(Arc<Limiter>, u64)>);

impl Limiter {
    /// Admits a request; `None` if it exceeds a limit.
    pub fn admit(
        self: &Arc<Self>,
        ingress: &Name,
        client: IpAddr,
        limits: &Limits,
    ) -> Option<Permit> {
        if (limits.per_second, limits.per_minute, limits.concurrent) == (0, 0, 0)
            || is_in(&limits.exempt, client)
        {
            return Some(Permit(None));
        }
        self.admit_at(self.hasher.hash_one((ingress, client)), limits, Instant::now())
    }

    fn admit_at(self: &Arc<Self>, key: u64, limits: &Limits, now: Instant) -> Option<Permit> {
        let mut clients = self.clients.lock();
        let usage = usage_of(&mut clients, key, now)?;
        let mut drained = usage.drained;
        for ((rate, seconds), drained) in
            [(limits.per_second, 1), (limits.per_minute, 60)].into_iter().zip(&mut drained)
        {
            let period = Duration::from_secs(seconds);
            let Some(interval) = period.checked_div(rate) else { continue };
            let multiplier = limits.burst_multiplier.unwrap_or(DEFAULT_BURST_MULTIPLIER);
            if drained.saturating_duration_since(now) > period * multiplier {
                return None;
            }
            *drained = now.max(*drained) + interval;
        }
        if limits.concurrent > 0 && usage.in_progress >= limits.concurrent {
            return None;
        }
        usage.drained = drained;
        usage.in_progress += 1;
        Some(Permit(Some((self.clone(), key))))
    }

    /// Counts a request against `rkube.dev/rate-limit`. The error is the time until the next one is admitted.
    pub fn take_token(
        &self,
        ingress: &Name,
        client: IpAddr,
        limit: RateLimit,
    ) -> Result<(), Duration> {
        self.take_token_at(self.hasher.hash_one((ingress, client)), limit, Instant::now())
    }

    fn take_token_at(&self, key: u64, limit: RateLimit, now: Instant) -> Result<(), Duration> {
        let interval = Duration::from_secs(limit.seconds.get().into()) / limit.requests.get();
        let mut clients = self.clients.lock();
        let usage = usage_of(&mut clients, key, now).ok_or(interval)?;
        let tolerance = interval.saturating_mul(limit.burst.get() - 1);
        let delay = usage.refilled.saturating_duration_since(now).saturating_sub(tolerance);
        if !delay.is_zero() {
            return Err(delay);
        }
        usage.refilled = now.max(usage.refilled).checked_add(interval).ok_or(interval)?;
        Ok(())
    }

    /// Removes the clients that no limit currently affects.
    pub fn sweep(&self) {
        let mut clients = self.clients.lock();
        let now = Instant::now();
        clients.retain(|_, usage| {
            usage.in_progress > 0
                || usage.refilled > now
                || usage.drained.iter().any(|at| *at > now)
        });
        clients.shrink_to_fit();
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some((limiter, key)) = &self.0
            && let Some(usage) = limiter.clients.lock().get_mut(key)
        {
            usage.in_progress -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_is_rate_limited_after_its_burst() {
        let limiter = Arc::new(Limiter::default());
        let start = Instant::now();
        let limits = Limits { per_second: 2, ..Limits::default() };
        let admitted = |key, millis| {
            let now = start + Duration::from_millis(millis);
            (0..100).filter_map(|_| limiter.admit_at(key, &limits, now)).count()
        };
        assert_eq!(
            [admitted(1, 0), admitted(1, 499), admitted(1, 1000), admitted(2, 1000)],
            [11, 0, 2, 11]
        );
        assert_eq!(admitted(1, 60_000), 11);
    }

    #[test]
    fn token_bucket_admits_its_burst_and_then_its_average() {
        let limiter = Limiter::default();
        let start = Instant::now();
        let limit = serde_json::from_str(r#"{"requests": 6, "seconds": 60, "burst": 3}"#).unwrap();
        let take = |seconds| limiter.take_token_at(1, limit, start + Duration::from_secs(seconds));
        let wait = |seconds| Err(Duration::from_secs(seconds));
        assert_eq!(
            [0, 0, 0, 0, 4, 10, 10].map(take),
            [Ok(()), Ok(()), Ok(()), wait(10), wait(6), Ok(()), wait(10)]
        );
    }

    #[test]
    fn finished_request_releases_its_slot_and_client_entry() {
        let limiter = Arc::new(Limiter::default());
        let limits = Limits { concurrent: 1, ..Limits::default() };
        let admit = || limiter.admit(&Name::default(), [192, 0, 2, 1].into(), &limits);
        let first = admit().unwrap();
        limiter.sweep();
        assert!(admit().is_none());
        drop(first);
        assert!(admit().is_some());
        limiter.sweep();
        assert!(limiter.clients.lock().is_empty());
    }
}
