//! The proxy as the agent sees it: what it is to know, and which ports are open.

use crate::certificates::{Certificate, Certificates, ServerConfigs};
use crate::listeners::Socket;
use crate::metrics::Metrics;
use crate::port::{Port, listen};
use crate::routing::{Routing, Shared};
use crate::settings::Settings;
use crate::table::Table;
use crate::upstream::Upstream;
use crate::workers::Workers;
use parking_lot::RwLock;
use rkube_process::Tasks;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, Result};
use std::sync::Arc;

/// A proxy that serves. Dropped, it closes its ports and finishes what is under way.
pub struct Proxy {
    metrics: Metrics,
    tasks: Tasks,
    routing: Shared,
    workers: Workers,
    ports: BTreeMap<Socket, Port>,
}

impl Proxy {
    /// Starts its threads; no port is open yet, and nothing is served.
    ///
    /// # Errors
    /// If there is no room for threads.
    pub fn new(settings: &Settings, metrics: Metrics, tasks: Tasks) -> Result<Self> {
        let own = Certificate::self_signed().map_err(Error::other)?;
        let first = Routing::none(settings.sockets(), own, &metrics);
        let routing = Arc::new(RwLock::new(Arc::new(first)));
        let workers = Workers::start(&routing, settings)?;
        Ok(Proxy { metrics, tasks, routing, workers, ports: BTreeMap::new() })
    }

    /// Opens the ports that are this proxy's, and closes those that are not: `may` says for each what forbids it.
    /// Gives those that are closed with the reason.
    pub fn open(&mut self, may: impl Fn(Socket) -> Result<()>) -> Vec<(Socket, Error)> {
        let wanted = self.routing.read().sockets();
        self.ports.retain(|socket, _| wanted.contains(socket));
        let mut faults = Vec::new();
        for socket in wanted {
            let old = self.ports.remove(&socket);
            let open = || self.serve(listen(socket.port)?, socket);
            match may(socket).and_then(|()| old.map_or_else(open, Ok)) {
                Ok(port) => _ = self.ports.insert(socket, port),
                Err(error) => faults.push((socket, error)),
            }
        }
        faults
    }

    /// Serves what comes in at a listener until the port is dropped.
    pub(crate) fn serve(&self, listener: std::net::TcpListener, socket: Socket) -> Result<Port> {
        let tls = socket.is_secure.then(|| ServerConfigs::new(&self.routing, socket)).transpose();
        Port::open(listener, socket, &self.workers, tls.map_err(Error::other)?, &self.tasks)
    }

    /// From now on requests go where this says. `upstreams` are those of the table's backends.
    pub fn show(&self, table: Arc<Table>, upstreams: Vec<Upstream>, certificates: Certificates) {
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
