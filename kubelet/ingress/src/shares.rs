//! Divides the proxy's descriptors and memory between the sites, so that one site cannot use them up. A site is an Ingress or
//! a route.
//!
//! # Guarantees
//!
//! - A site gets at most three quarters of what the other sites leave of a resource.
//! - All sites together exceed no capacity by more than one request for each thread.

use crate::metrics::Counters;
use crate::request_log::RequestLog;
use rkube_process::descriptors;
use std::io::Result;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

/// How many times as much as is free a site may hold.
const MAX_HELD_PER_FREE: usize = 3;
/// The machine's memory for each connection of a client.
const MEMORY_PER_CLIENT: usize = 64 << 10;
/// Also the size of the buffers of HTTP, in which a download waits while its client does not read.
pub const MAX_HEADER_BYTES: u32 = 64 * 1024;
/// How long a client may make no progress. It is longer than the idle timeout of load balancers.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(75);

/// An amount of both resources.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// Connections to endpoints.
    pub connections: usize,
    pub bytes: usize,
}

impl Cost {
    /// A request in flight, with the buffers of a download whose client does not read.
    pub const REQUEST: Cost = Cost { connections: 1, bytes: 192 << 10 };
    /// A WebSocket, or a connection that is passed through.
    pub const TUNNEL: Cost = Cost { connections: 1, bytes: 32 << 10 };
    /// The state of gzip.
    pub const ENCODER: Cost = Cost { connections: 0, bytes: 640 << 10 };
}

/// What the proxy may use.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// The connections of clients, across all ports.
    pub clients: usize,
    /// What the sites share.
    pub sites: Cost,
    pub client_timeout: Duration,
}

impl Capacity {
    /// Clients and endpoints get a third of the descriptors each, which leaves a third for idle connections to endpoints.
    pub fn of_machine() -> Result<Self> {
        let memory = usize::try_from(machine_memory()?).unwrap_or(usize::MAX);
        let connections = descriptors::limit() / 3;
        Ok(Capacity {
            clients: connections.min(memory / MEMORY_PER_CLIENT),
            sites: Cost { connections, bytes: memory / 3 },
            client_timeout: CLIENT_TIMEOUT,
        })
    }
}

/// The machine's memory in bytes.
pub fn machine_memory() -> Result<u64> {
    Ok(nix::sys::sysinfo::sysinfo()?.ram_total())
}

/// Whether a site that holds this much of a resource may take more.
pub fn may_take(amount: usize, held: usize, free: usize) -> bool {
    amount == 0 || (amount <= free && held < MAX_HELD_PER_FREE * free)
}

#[derive(Default)]
struct Usage {
    connections: AtomicUsize,
    bytes: AtomicUsize,
}

impl Usage {
    fn get(&self) -> Cost {
        Cost { connections: self.connections.load(Relaxed), bytes: self.bytes.load(Relaxed) }
    }

    fn add(&self, cost: Cost) {
        self.connections.fetch_add(cost.connections, Relaxed);
        self.bytes.fetch_add(cost.bytes, Relaxed);
    }

    fn subtract(&self, cost: Cost) {
        self.connections.fetch_sub(cost.connections, Relaxed);
        self.bytes.fetch_sub(cost.bytes, Relaxed);
    }
}

/// The resources of all sites.
pub struct Budget {
    capacity: Cost,
    used: Usage,
}

impl Budget {
    pub fn new(capacity: Cost) -> Arc<Self> {
        Arc::new(Budget { capacity, used: Usage::default() })
    }

    pub fn new_site(self: &Arc<Self>) -> Arc<Site> {
        Arc::new(Site {
            budget: self.clone(),
            held: Usage::default(),
            counters: Counters::default(),
            log: RequestLog::default(),
        })
    }
}

pub struct Site {
    budget: Arc<Budget>,
    held: Usage,
    pub counters: Counters,
    pub log: RequestLog,
}

impl Site {
    /// Like [`Self::reserve`], for something that a response can do without. It leaves most of the share to requests.
    pub fn reserve_spare(self: &Arc<Self>, cost: Cost) -> Option<Reservation> {
        let has_spare = self.budget.used.get().bytes < self.budget.capacity.bytes / 4;
        has_spare.then(|| self.reserve(cost))?
    }

    /// `None` if the site has used up its share.
    pub fn reserve(self: &Arc<Self>, cost: Cost) -> Option<Reservation> {
        let held = self.held.get();
        let used = self.budget.used.get();
        let capacity = self.budget.capacity;
        let free_connections = capacity.connections.saturating_sub(used.connections);
        let free_bytes = capacity.bytes.saturating_sub(used.bytes);
        let fits = may_take(cost.connections, held.connections, free_connections)
            && may_take(cost.bytes, held.bytes, free_bytes);
        fits.then(|| Reservation::new(self.clone(), cost))
    }
}

/// Counts against a site until it is dropped.
pub struct Reservation {
    site: Arc<Site>,
    cost: Cost,
}

impl Reservation {
    fn new(site: Arc<Site>, cost: Cost) -> Self {
        site.held.add(cost);
        site.budget.used.add(cost);
        Reservation { site, cost }
    }

    /// Exchanges the reservation of a request for the smaller one of its tunnel.
    pub fn into_tunnel(self) -> Self {
        Reservation::new(self.site.clone(), Cost::TUNNEL)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.site.held.subtract(self.cost);
        self.site.budget.used.subtract(self.cost);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all(site: &Arc<Site>, cost: Cost) -> Vec<Reservation> {
        Vec::from_iter(std::iter::from_fn(|| site.reserve(cost)))
    }

    #[test]
    fn each_site_leaves_a_quarter_of_what_it_found() {
        let budget = Budget::new(Cost { connections: 1024, bytes: 1 << 30 });
        let sites = [(); 4].map(|()| budget.new_site());
        let held = sites.each_ref().map(|site| take_all(site, Cost::REQUEST));
        assert_eq!(held.each_ref().map(Vec::len), [768, 192, 48, 12]);
        drop(held);
        assert_eq!(take_all(&sites[3], Cost::REQUEST).len(), 768);
    }

    #[test]
    fn memory_admits_more_tunnels_than_requests() {
        let site = Budget::new(Cost { connections: 1024, bytes: 16_000 << 10 }).new_site();
        let requests = take_all(&site, Cost::REQUEST);
        assert_eq!(requests.len(), 63);
        assert!(site.reserve_spare(Cost::ENCODER).is_none());
        let _tunnels = Vec::from_iter(requests.into_iter().map(Reservation::into_tunnel));
        assert_eq!(take_all(&site, Cost::REQUEST).len(), 52);
    }
}
