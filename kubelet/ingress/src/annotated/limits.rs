//! Rate and concurrency limits for each client address and Ingress, shared by the threads of one node.
//!
//! Rates use the generic cell rate algorithm, which is equivalent to nginx's `limit_req` with `nodelay`.

use crate::client::is_in;
use crate::shares::may_take;
use parking_lot::Mutex;
use rkube_api::ingress::extensions::RateLimit;
use rkube_api::ingress::nginx::Limits;
use rkube_net::services::Name;
use std::collections::hash_map::{Entry, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The maximum number of tracked clients. An Ingress that has used up its share rejects further ones until the next sweep.
const MAX_CLIENTS: usize = 200_000;
const DEFAULT_BURST_MULTIPLIER: u32 = 5;

/// Tracks rate and concurrency limits for all clients.
#[derive(Default)]
pub struct Limiter {
    clients: Mutex<Clients>,
    hasher: RandomState,
}

/// Keyed hashes of an Ingress and of a client's address.
type Key = (u64, u64);

#[derive(Default)]
struct Clients {
    usage: HashMap<Key, Usage>,
    /// The number of entries of each Ingress.
    counts: HashMap<u64, usize>,
}

struct Usage {
    /// For each rate, the time at which the client's burst is fully available again.
    drained: [Instant; 2],
    /// The same for `rkube.dev/rate-limit`.
    refilled: Instant,
    in_progress: u32,
}

/// The usage of a client; `None` if it is new, and its Ingress tracks too many.
fn usage_of(clients: &mut Clients, key: Key, now: Instant) -> Option<&mut Usage> {
    let free = MAX_CLIENTS - clients.usage.len();
    match clients.usage.entry(key) {
        Entry::Occupied(known) => Some(known.into_mut()),
        Entry::Vacant(new) => {
            let count = clients.counts.entry(key.0).or_default();
            may_take(1, *count, free).then(|| {
                *count += 1;
                new.insert(Usage { drained: [now; 2], refilled: now, in_progress: 0 })
            })
        }
    }
}

/// An IPv6 client counts by its /64, because one household has all these addresses.
fn subscriber(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

/// Counts a request as in progress until it is dropped.
pub struct Permit(Option<(Arc<Limiter>, Key)>);

impl Limiter {
    fn key(&self, ingress: &Name, client: IpAddr) -> Key {
        (self.hasher.hash_one(ingress), self.hasher.hash_one(subscriber(client)))
    }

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
        self.admit_at(self.key(ingress, client), limits, Instant::now())
    }

    fn admit_at(self: &Arc<Self>, key: Key, limits: &Limits, now: Instant) -> Option<Permit> {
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
        self.take_token_at(self.key(ingress, client), limit, Instant::now())
    }

    fn take_token_at(&self, key: Key, limit: RateLimit, now: Instant) -> Result<(), Duration> {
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
        let Clients { usage, counts } = &mut *self.clients.lock();
        let now = Instant::now();
        counts.clear();
        usage.retain(|(ingress, _), usage| {
            let is_limited = usage.in_progress > 0
                || usage.refilled > now
                || usage.drained.iter().any(|at| *at > now);
            *counts.entry(*ingress).or_default() += usize::from(is_limited);
            is_limited
        });
        usage.shrink_to_fit();
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some((limiter, key)) = &self.0
            && let Some(usage) = limiter.clients.lock().usage.get_mut(key)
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
            (0..100).filter_map(|_| limiter.admit_at((0, key), &limits, now)).count()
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
        let take =
            |seconds| limiter.take_token_at((0, 1), limit, start + Duration::from_secs(seconds));
        let wait = |seconds| Err(Duration::from_secs(seconds));
        assert_eq!(
            [0, 0, 0, 0, 4, 10, 10].map(take),
            [Ok(()), Ok(()), Ok(()), wait(10), wait(6), Ok(()), wait(10)]
        );
    }

    #[test]
    fn clients_of_one_ingress_leave_entries_for_another() {
        let limiter = Limiter::default();
        let limit =
            serde_json::from_str(r#"{"requests": 1, "seconds": 3600, "burst": 1}"#).unwrap();
        let admits = |ingress: &str, client: IpAddr| {
            limiter.take_token(&("shop".into(), ingress.into()), client, limit).is_ok()
        };
        let crowd = (0..MAX_CLIENTS as u32).map(|number| IpAddr::from(number.to_be_bytes()));
        assert_eq!(crowd.filter(|client| admits("a", *client)).count(), 150_000);
        limiter.sweep();
        assert!(!admits("a", [192, 0, 2, 1].into()));
        let clients =
            ["192.0.2.1", "::ffff:192.0.2.2", "2001:db8::1", "2001:db8::2", "2001:db8:0:1::1"];
        let admitted = clients.map(|client| admits("b", client.parse().unwrap()));
        assert_eq!(admitted, [true, true, true, false, true]);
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
        assert!(limiter.clients.lock().usage.is_empty());
    }
}
