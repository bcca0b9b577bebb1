//! Selects the endpoint for each attempt of a request, and decides when to give up.

use crate::pool::Pool;
use crate::routing::Running;
use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;

/// How many times a request is sent or refused at most.
const MAX_ATTEMPTS: usize = 4;
/// How many connection attempts of a request time out at most. A busy application's kernel drops them while its listen
/// queue is full, so a timeout does not mean that the endpoint has failed.
const MAX_TIMEOUTS: usize = 8;

/// The attempts of one request.
pub struct Attempts<'a> {
    pool: &'a Pool,
    running: &'a Running,
    client: IpAddr,
    count: usize,
    /// The endpoints that the next attempt skips.
    skipped: Vec<SocketAddr>,
    /// The skipped endpoints that are tried again when no other is left.
    timed_out: Vec<SocketAddr>,
    timeouts: usize,
}

impl<'a> Attempts<'a> {
    pub fn new(pool: &'a Pool, running: &'a Running, client: IpAddr) -> Self {
        let (skipped, timed_out) = Default::default();
        Attempts { pool, running, client, count: 0, skipped, timed_out, timeouts: 0 }
    }

    /// Returns the endpoint for the next attempt, or `None` if the request has failed.
    pub fn next(&mut self, preferred: Option<SocketAddr>) -> Option<SocketAddr> {
        if self.count - self.timeouts == MAX_ATTEMPTS || self.timeouts == MAX_TIMEOUTS {
            return None;
        }
        // An update may have replaced all endpoints during the previous attempt.
        let routing = (self.count > 0).then(|| self.pool.routing());
        let successor = routing.as_ref().and_then(|routing| routing.successor(self.running));
        let running = successor.unwrap_or(self.running);
        self.count += 1;
        let any = |skipped: &[_]| choose(running, self.client, skipped, |e| self.pool.avoids(e));
        let is_usable = |e: &_| !self.skipped.contains(e) && running.upstream.endpoints.contains(e);
        preferred.filter(is_usable).or_else(|| any(&self.skipped)).or_else(|| {
            self.skipped.retain(|endpoint| !self.timed_out.contains(endpoint));
            self.timed_out.clear();
            any(&self.skipped)
        })
    }

    /// Whether an update has removed an endpoint, as it does before the endpoint's pod gets its stop signal.
    pub fn has_left(&self, endpoint: SocketAddr) -> bool {
        let routing = self.pool.routing();
        routing
            .successor(self.running)
            .is_none_or(|now| !now.upstream.endpoints.contains(&endpoint))
    }

    /// Excludes an endpoint from the remaining attempts.
    pub fn skip(&mut self, endpoint: SocketAddr) {
        self.skipped.push(endpoint);
    }

    /// Excludes an endpoint from the remaining attempts, and makes other requests avoid it.
    pub fn avoid(&mut self, endpoint: SocketAddr) {
        self.pool.avoid(endpoint);
        self.skip(endpoint);
    }

    /// Avoids an endpoint after a failed connection attempt, but keeps it as a last resort after a timeout.
    pub fn record_connect_error(&mut self, endpoint: SocketAddr, error: &io::Error) {
        self.avoid(endpoint);
        if error.kind() == io::ErrorKind::TimedOut {
            self.timed_out.push(endpoint);
            self.timeouts += 1;
        }
    }
}

/// The next endpoint in round-robin order, or the client's sticky one. An endpoint that was recently unreachable is
/// chosen only if there is no other.
fn choose(
    running: &Running,
    client: IpAddr,
    failed: &[SocketAddr],
    is_avoided: impl Fn(&SocketAddr) -> bool,
) -> Option<SocketAddr> {
    let all = &running.upstream.endpoints;
    let turn = match all.len() {
        0 => return None,
        1 => 0,
        count => running.turn.fetch_add(1, Ordering::Relaxed) % count,
    };
    let in_turn = || all[turn..].iter().chain(&all[..turn]).filter(|e| !failed.contains(e));
    let mut near = in_turn().filter(|endpoint| !is_avoided(endpoint));
    let chosen = if running.upstream.is_sticky {
        // Rendezvous hashing: most clients keep their endpoint when another one is added or removed.
        near.max_by_key(|endpoint| rank(client, endpoint))
    } else {
        near.next()
    };
    chosen.or_else(|| in_turn().next()).copied()
}

fn rank(client: IpAddr, endpoint: &SocketAddr) -> u64 {
    let mut hasher = DefaultHasher::new();
    (client, endpoint).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::Backend;
    use crate::upstream::Upstream;
    use std::collections::BTreeSet;

    fn running(count: u8, is_sticky: bool) -> Running {
        let endpoints = (1..=count).map(|n| SocketAddr::from(([10, 42, 0, n], 80))).collect();
        Running::new(Backend::Other, Upstream { endpoints, is_sticky, ..Upstream::default() })
    }

    #[test]
    fn round_robin_skips_failed_endpoints() {
        let client = IpAddr::from([192, 0, 2, 1]);
        let three = running(3, false);
        let all = three.upstream.endpoints.clone();
        let turn = |failed: &[SocketAddr], away: Option<SocketAddr>| {
            choose(&three, client, failed, |e| Some(*e) == away).unwrap()
        };
        assert_eq!([0; 4].map(|_| turn(&[], None)), [all[0], all[1], all[2], all[0]]);
        for _ in 0..3 {
            assert_eq!(turn(&all[..2], None), all[2]);
            assert_ne!(turn(&[], Some(all[1])), all[1]);
            assert_eq!(
                turn(&all[..2], Some(all[2])),
                all[2],
                "an avoided endpoint is better than none"
            );
        }
        assert_eq!(choose(&three, client, &all, |_| false), None);
        assert_eq!(choose(&running(0, false), client, &[], |_| false), None);
    }

    #[test]
    fn client_ip_affinity_survives_removal_of_other_endpoints() {
        let four = running(4, true);
        let three = running(3, true);
        let mut used = BTreeSet::new();
        for n in 0..100 {
            let client = IpAddr::from([192, 0, 2, n]);
            let choice = |of: &Running| choose(of, client, &[], |_| false).unwrap();
            let chosen = choice(&four);
            assert_eq!(choice(&four), chosen);
            used.insert(chosen);
            if three.upstream.endpoints.contains(&chosen) {
                assert_eq!(choice(&three), chosen, "removing another endpoint moves no client");
            }
        }
        assert_eq!(used.len(), 4);
    }
}
