//! The agent's interface to the proxy: its configuration and its open ports.

use crate::certificates::{Certificate, Certificates, ServerConfigs};
use crate::handover::Handover;
use crate::listeners::Socket;
use crate::metrics::Metrics;
use crate::port::{Port, listen};
use crate::route_test::RouteTester;
use crate::routing::{Routing, Shared};
use crate::settings::Settings;
use crate::shares::{Budget, Capacity};
use crate::table::Table;
use crate::upstream::Upstream;
use crate::workers::Workers;
use parking_lot::RwLock;
use rkube_process::Tasks;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, Result};
use std::sync::Arc;

/// A running proxy. Dropping it closes its ports and finishes the requests in flight.
pub struct Proxy {
    metrics: Metrics,
    tasks: Tasks,
    handover: Handover,
    routing: Shared,
    workers: Workers,
    ports: BTreeMap<Socket, Port>,
    /// Why each port that the routing needs is not open.
    closed_ports: BTreeMap<Socket, String>,
}

impl Proxy {
    /// Starts the threads, without opening any port.
    ///
    /// # Errors
    ///
    /// Fails if the threads cannot be started.
    pub fn new(
        settings: &Settings,
        metrics: Metrics,
        tasks: Tasks,
        handover: Handover,
    ) -> Result<Self> {
        Self::with_capacity(settings, Capacity::of_machine()?, metrics, tasks, handover)
    }

    pub(crate) fn with_capacity(
        settings: &Settings,
        capacity: Capacity,
        metrics: Metrics,
        tasks: Tasks,
        handover: Handover,
    ) -> Result<Self> {
        let own = Certificate::self_signed().map_err(Error::other)?;
        let first = Routing::none(settings.sockets(), own, &metrics, Budget::new(capacity.sites));
        let routing = Arc::new(RwLock::new(Arc::new(first)));
        let workers = Workers::start(&routing, settings, capacity)?;
        Ok(Proxy {
            metrics,
            tasks,
            handover,
            routing,
            workers,
            ports: BTreeMap::new(),
            closed_ports: BTreeMap::new(),
        })
    }

    /// Opens the ports that the routing needs and closes the others. `may` returns an error for a port that must not be
    /// opened. Returns the ports that stay closed, with the reason.
    pub fn open(&mut self, may: impl Fn(Socket) -> Result<()>) -> Vec<(Socket, Error)> {
        let wanted = self.routing.read().sockets();
        self.ports.retain(|socket, _| wanted.contains(socket));
        let mut errors = Vec::new();
        for socket in wanted {
            let old = self.ports.remove(&socket);
            let open = || {
                let held = self.handover.take(socket.port);
                self.serve(held.map_or_else(|| listen(socket.port), Ok)?, socket)
            };
            match may(socket).and_then(|()| old.map_or_else(open, Ok)) {
                Ok(port) => _ = self.ports.insert(socket, port),
                Err(error) => errors.push((socket, error)),
            }
        }
        self.closed_ports = errors.iter().map(|(at, error)| (*at, error.to_string())).collect();
        errors
    }

    /// Whether the proxy listens on a socket.
    pub fn is_open(&self, socket: Socket) -> bool {
        self.ports.contains_key(&socket)
    }

    /// A tester for the current routes, and for the ports as [`Proxy::open`] has left them.
    pub fn tester(&self) -> RouteTester {
        let worker = &self.workers.all[0];
        RouteTester {
            core: worker.core.clone(),
            thread: worker.handle.clone(),
            closed_ports: self.closed_ports.clone(),
        }
    }

    /// Serves a listener's connections until the port is dropped.
    pub(crate) fn serve(&self, listener: std::net::TcpListener, socket: Socket) -> Result<Port> {
        let tls = socket.is_secure.then(|| ServerConfigs::new(&self.routing, socket)).transpose();
        Port::open(
            listener,
            socket,
            &self.workers,
            tls.map_err(Error::other)?,
            &self.tasks,
            &self.handover,
        )
    }

    /// Replaces the routing. `upstreams` correspond to the table's backends.
    pub fn update(&self, table: Arc<Table>, upstreams: Vec<Upstream>, certificates: Certificates) {
        let last = self.routing.read().clone();
        let next = Arc::new(last.next(table, upstreams, certificates, &self.metrics));
        *self.routing.write() = next.clone();
        if !Arc::ptr_eq(&last.table, &next.table) {
            let there: BTreeSet<_> = next.table.owners().collect();
            let gone = last.table.owners().filter(|name| !there.contains(name));
            gone.for_each(|name| self.metrics.forget(name));
        }
    }
}
