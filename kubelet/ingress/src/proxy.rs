//! The proxy within its process: its configuration and its open ports.

use crate::certificates::{Certificate, Certificates, ServerConfigs};
use crate::listeners::Socket;
use crate::metrics::Counts;
use crate::port::Port;
use crate::route_test::RouteTester;
use crate::routing::{Routing, Shared};
use crate::settings::Settings;
use crate::shares::{Budget, Capacity};
use crate::table::Table;
use crate::upstream::Upstream;
use crate::workers::Workers;
use parking_lot::RwLock;
use rkube_net::services::Name;
use rkube_process::Tasks;
use rkube_wire::requests::LoggedRequest;
use std::collections::BTreeMap;
use std::io::{Error, Result};
use std::net::TcpListener;
use std::sync::Arc;
use tokio_util::task::TaskTracker;

/// A running proxy. Dropping it closes its ports and finishes the requests in flight.
pub struct Proxy {
    tasks: Tasks,
    /// The connections of clients, on all ports and threads.
    pub connections: TaskTracker,
    routing: Shared,
    workers: Workers,
    pub ports: BTreeMap<Socket, Port>,
}

impl Proxy {
    /// Starts the threads, without opening any port.
    pub fn new(settings: &Settings, capacity: Capacity) -> Result<Self> {
        let own = Certificate::self_signed().map_err(Error::other)?;
        let first = Routing::none(settings.sockets(), own, Budget::new(capacity.sites));
        let routing = Arc::new(RwLock::new(Arc::new(first)));
        let workers = Workers::start(&routing, settings, capacity)?;
        let connections = TaskTracker::new();
        Ok(Proxy { tasks: Tasks::default(), connections, routing, workers, ports: BTreeMap::new() })
    }

    /// Serves exactly these listeners. A socket that is already open keeps its listener and its connections.
    pub fn listen(&mut self, listeners: BTreeMap<Socket, TcpListener>) -> Result<()> {
        self.ports.retain(|socket, _| listeners.contains_key(socket));
        for (socket, listener) in listeners {
            if !self.ports.contains_key(&socket) {
                self.ports.insert(socket, self.serve(listener, socket)?);
            }
        }
        Ok(())
    }

    /// A tester for the current routes.
    pub fn tester(&self) -> RouteTester {
        let worker = &self.workers.all[0];
        RouteTester { core: worker.core.clone(), thread: worker.handle.clone() }
    }

    /// Serves a listener's connections until the port is dropped.
    pub fn serve(&self, listener: TcpListener, socket: Socket) -> Result<Port> {
        let tls = socket.is_secure.then(|| ServerConfigs::new(&self.routing, socket)).transpose();
        let tls = tls.map_err(Error::other)?;
        Port::open(listener, socket, &self.workers, tls, &self.tasks, &self.connections)
    }

    /// Replaces the routing. `upstreams` correspond to the table's backends.
    pub fn update(&self, table: Arc<Table>, upstreams: Vec<Upstream>, certificates: Certificates) {
        let last = self.routing.read().clone();
        *self.routing.write() = Arc::new(last.next(table, upstreams, certificates));
    }

    pub fn counts(&self) -> Vec<Counts> {
        let routing = self.routing.read().clone();
        routing.sites().map(|(name, site)| site.counters.read(name)).collect()
    }

    pub fn logged_requests(&self, wanted: &Name) -> Vec<LoggedRequest> {
        let routing = self.routing.read().clone();
        let site = routing.sites().find(|(name, _)| name == wanted);
        site.map(|(_, site)| site.log.read()).unwrap_or_default()
    }
}
