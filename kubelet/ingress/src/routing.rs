//! The snapshot by which the threads route requests: the table and the current endpoints.
//!
//! Where Ingresses and Gateways share a port, a host goes to the more specific match, and to the Gateway in a tie, so
//! that an Ingress can be replaced route by route.

use crate::certificates::{Certificate, Certificates};
use crate::listeners::{Entry, Misdirected, Socket, Target};
use crate::shares::{Budget, Site};
use crate::table::{Backend, Route, Table};
use crate::upstream::Upstream;
use http::request;
use parking_lot::RwLock;
use rkube_api::gateway::hostname::Specificity;
use rkube_api::gateway::{BackendRef, Name};
use rustls::server::ClientHello;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

/// The endpoints of a backend, with its round-robin counter.
pub struct Running {
    backend: Backend,
    pub upstream: Upstream,
    pub turn: AtomicUsize,
}

impl Running {
    pub fn new(backend: Backend, upstream: Upstream) -> Self {
        Running { backend, upstream, turn: AtomicUsize::new(0) }
    }
}

/// Everything that is needed to route a request. It is immutable; updates replace it.
pub struct Routing {
    pub table: Arc<Table>,
    /// One for each of the table's backends.
    pub running: Vec<Running>,
    /// One for each of the table's owners, and a last one for unmatched requests.
    sites: Arc<[Arc<Site>]>,
    budget: Arc<Budget>,
    pub certificates: Certificates,
    /// The sockets on which Ingresses are served.
    ingress_sockets: Vec<Socket>,
    /// The certificate for Ingress hosts that have none.
    default_certificate: Certificate,
}

/// The current routing, shared by all threads.
pub type Shared = Arc<RwLock<Arc<Routing>>>;

/// The rule that a request matched.
pub enum Found<'a> {
    Ingress(Route),
    Gateway(Result<&'a Entry, Misdirected>),
}

impl Found<'_> {
    /// The index of the rule's Ingress or route.
    pub fn owner(&self) -> Option<usize> {
        match self {
            Found::Ingress(route) => Some(route.ingress),
            Found::Gateway(entry) => entry.as_ref().ok().map(|(_, target)| target.owner),
        }
    }

    /// The length of the path prefix that the rule matched.
    pub fn path_len(&self) -> usize {
        match self {
            Found::Ingress(route) => route.path_len,
            Found::Gateway(entry) => entry.as_ref().map_or(0, |(rule, _)| rule.prefix().len()),
        }
    }
}

impl Routing {
    /// An empty routing.
    pub fn none(of_ingresses: Vec<Socket>, own: Certificate, budget: Arc<Budget>) -> Self {
        let table = Arc::default();
        let running = Vec::new();
        let certificates = Certificates::default();
        Routing {
            sites: [budget.new_site()].into(),
            budget,
            table,
            running,
            certificates,
            ingress_sockets: of_ingresses,
            default_certificate: own,
        }
    }

    /// Builds the next routing. `upstreams` correspond to the table's backends, in order.
    pub fn next(
        &self,
        table: Arc<Table>,
        upstreams: Vec<Upstream>,
        certificates: Certificates,
    ) -> Self {
        let is_same_table = Arc::ptr_eq(&table, &self.table);
        let sites = if is_same_table { self.sites.clone() } else { self.sites_of(&table) };
        let pairs = table.backends.iter().cloned().zip(upstreams);
        let running = pairs.map(|(backend, upstream)| Running::new(backend, upstream)).collect();
        let of_ingresses = self.ingress_sockets.clone();
        let own = self.default_certificate.clone();
        Routing {
            table,
            running,
            sites,
            budget: self.budget.clone(),
            certificates,
            ingress_sockets: of_ingresses,
            default_certificate: own,
        }
    }

    /// The sites of the next table. Those that stay keep what they hold.
    fn sites_of(&self, table: &Table) -> Arc<[Arc<Site>]> {
        let known: HashMap<_, _> = self.table.owners().zip(self.sites.iter()).collect();
        let site =
            |name| known.get(name).map_or_else(|| self.budget.new_site(), |site| Arc::clone(site));
        table.owners().map(site).chain([self.site(None).clone()]).collect()
    }

    /// The share of an Ingress or a route. Load balancers behind the proxy's ports have one together.
    pub fn site(&self, owner: Option<usize>) -> &Arc<Site> {
        &self.sites[owner.unwrap_or(self.sites.len() - 1)]
    }

    /// The current endpoints of an earlier routing's backend, unless it was removed or its protocol has changed.
    pub fn successor(&self, earlier: &Running) -> Option<&Running> {
        let running = self.running.get(*self.table.backend_indexes.get(&earlier.backend)?)?;
        (running.upstream.app_protocol == earlier.upstream.app_protocol).then_some(running)
    }

    /// The sites with their names. The empty name stands for the requests that match no rule.
    pub fn sites(&self) -> impl Iterator<Item = (Name, &Arc<Site>)> {
        self.table.owners().cloned().chain([Name::default()]).zip(self.sites.iter())
    }

    /// The HTTPS port for Ingresses.
    pub fn https_port(&self) -> Option<u16> {
        self.ingress_sockets.iter().find(|socket| socket.is_secure).map(|socket| socket.port)
    }

    /// The HTTPS port for a client that has reached `socket` through the port `addressed`. `None` behind an unknown NAT.
    pub fn https_port_for(&self, socket: Socket, addressed: u16) -> Option<u16> {
        let https = self.https_port()?;
        let on_localhost = |port: u16| self.table.localhost_ports.get(&port).copied();
        if on_localhost(socket.port) == Some(addressed) {
            on_localhost(https)
        } else {
            (socket.port == addressed).then_some(https)
        }
    }

    /// Whether the TLS handshake for this server name requests a client certificate.
    pub fn has_client_auth(&self, socket: Socket, server: &str) -> bool {
        self.has_ingresses(socket) && self.table.has_client_auth(server)
    }

    fn has_ingresses(&self, socket: Socket) -> bool {
        !self.table.ingresses.is_empty() && self.ingress_sockets.contains(&socket)
    }

    /// Finds the rule for a request. `server` is the TLS server name (SNI).
    pub fn find(
        &self,
        socket: Socket,
        server: Option<&str>,
        host: &str,
        head: &request::Parts,
    ) -> Option<Found<'_>> {
        let of_gateway = self.table.listeners.get(&socket).and_then(|l| l.find(server, host, head));
        let of_gateway = of_gateway.filter(|(specificity, entry)| {
            let falls_through =
                *specificity == Specificity::Any && self.table.specificity(host) > Specificity::Any;
            !(falls_through
                && entry
                    .as_ref()
                    .is_ok_and(|(_, target)| self.table.is_foreign(host, target.owner)))
        });
        let of_ingress = self.has_ingresses(socket).then(|| self.table.find(host, head.uri.path()));
        closer(
            of_gateway.map(|(specificity, entry)| (specificity, Found::Gateway(entry))),
            of_ingress.flatten().map(|(specificity, route)| (specificity, Found::Ingress(route))),
        )
    }

    /// Whether a connection may belong to a TLSRoute or to a load balancer.
    pub fn has_passthrough(&self, socket: Socket) -> bool {
        self.table.shares(socket)
            || self.table.listeners.get(&socket).is_some_and(|listeners| listeners.has_passthrough)
    }

    /// The load balancer that shares the socket, if the proxy does not know the host.
    pub fn fallback(&self, socket: Socket, host: &str) -> Option<&Running> {
        let backend = *self.table.fallbacks.get(&socket)?;
        (!self.table.knows(socket, host)).then(|| &self.running[backend])
    }

    /// The rule of the TLSRoute for a server name.
    pub fn passthrough(&self, socket: Socket, server: &str) -> Option<&Target> {
        let (specificity, target) = self.table.listeners.get(&socket)?.passthrough(server)?;
        let is_taken = self.has_ingresses(socket) && self.table.specificity(server) > specificity;
        (!is_taken).then_some(target)
    }

    /// The certificate for a client; `None` aborts the handshake.
    pub fn certificate(&self, socket: Socket, hello: &ClientHello<'_>) -> Option<&Certificate> {
        let server = hello.server_name().unwrap_or_default().to_ascii_lowercase();
        let named = self.table.listeners.get(&socket).and_then(|l| l.certificates(&server));
        let of_gateway = named.and_then(|(specificity, secrets)| {
            Some((specificity, self.certificates.best_of(secrets, hello)?))
        });
        let of_host = || {
            self.certificates
                .of_host(&server)
                .unwrap_or((Specificity::Any, &self.default_certificate))
        };
        closer(of_gateway, self.has_ingresses(socket).then(of_host))
    }

    /// Selects one of a rule's backends by weight; `None` if that backend is invalid.
    pub fn choose<'a>(&'a self, target: &'a Target) -> Option<(&'a BackendRef, &'a Running)> {
        let at = target.action.choose(rand::random())?;
        let running = &self.running[target.backends[at]?];
        running.upstream.exists.then_some((&target.action.backends[at], running))
    }
}

fn closer<T>(gateway: Option<(Specificity, T)>, ingress: Option<(Specificity, T)>) -> Option<T> {
    // `max_by_key` returns the last of equal elements, so the Gateway wins a tie.
    let closest = ingress.into_iter().chain(gateway).max_by_key(|(specificity, _)| *specificity);
    closest.map(|(_, found)| found)
}
