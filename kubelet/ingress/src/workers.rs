//! The proxy's threads. Each has a separate runtime and connection pool.

use crate::annotated::Limiter;
use crate::certificates::for_endpoints;
use crate::mirror::Mirrors;
use crate::pool::Pool;
use crate::routing::Shared;
use crate::service::Core;
use crate::settings::Settings;
use crate::shares::Capacity;
use std::io::Result;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

/// More threads than this bring no speedup.
const MAX_THREADS: usize = 16;
/// How often idle connections are checked for expiry, and free memory returns to the kernel.
const SWEEP_INTERVAL: Duration = Duration::from_secs(20);
/// How long requests in flight may take to finish once the proxy stops.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A worker thread of the proxy.
pub struct Worker {
    pub core: Arc<Core>,
    /// Spawns tasks on the thread.
    pub handle: Handle,
    /// The thread's client connections. The thread exits after them.
    pub connections: TaskTracker,
    pub count: AtomicUsize,
}

/// All threads. When dropped, they finish the requests in flight.
pub struct Workers {
    pub all: Arc<[Worker]>,
    pub clients: Arc<Clients>,
    _end: DropGuard,
}

/// The limits for the connections of clients, across all ports.
pub struct Clients {
    pub permits: Arc<Semaphore>,
    /// Notified while a connection waits for a permit.
    pub crowded: Notify,
    pub timeout: Duration,
}

impl Workers {
    /// Starts a thread for each core.
    pub fn start(routing: &Shared, settings: &Settings, capacity: Capacity) -> Result<Self> {
        let tls = for_endpoints();
        let cores = std::thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
        let end = CancellationToken::new();
        let mut all = Vec::new();
        let limiter = Arc::new(Limiter::default());
        for index in 0..cores {
            let pool = Arc::new(Pool::new(tls.clone(), routing.clone()));
            let mirrors = Mirrors::new(pool.clone());
            let routing = routing.clone();
            let limiter = limiter.clone();
            let settings = settings.clone();
            let swept = (index == 0).then(|| limiter.clone());
            let core = Arc::new(Core { pool: pool.clone(), mirrors, routing, limiter, settings });
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let connections = TaskTracker::new();
            let ended = end.clone();
            let handle = runtime.handle().clone();
            let open = connections.clone();
            let work = async move {
                while ended.run_until_cancelled(tokio::time::sleep(SWEEP_INTERVAL)).await.is_some()
                {
                    pool.sweep();
                    swept.iter().for_each(|limiter| limiter.sweep());
                    // The allocator does this only during allocations, and an idle thread has none.
                    mimalloc::collect(true);
                }
                open.close();
                let _ = tokio::time::timeout(DRAIN_TIMEOUT, open.wait()).await;
            };
            let thread = std::thread::Builder::new().name("ingress".into());
            thread.spawn(move || runtime.block_on(work))?;
            all.push(Worker { core, handle, connections, count: AtomicUsize::new(0) });
        }
        let clients = Arc::new(Clients {
            permits: Arc::new(Semaphore::new(capacity.clients)),
            crowded: Notify::new(),
            timeout: capacity.client_timeout,
        });
        Ok(Workers { all: all.into(), clients, _end: end.drop_guard() })
    }
}

/// The thread with the fewest connections.
pub fn least_loaded(all: &[Worker]) -> &Worker {
    let least = all.iter().min_by_key(|worker| worker.count.load(Ordering::Relaxed));
    least.unwrap_or(&all[0])
}
