//! Which listener of a Gateway, and which rule there, a request or a connection is for. Pure.

use http::request;
use rkube_api::gateway::hostname::{ByHostname, Specificity};
use rkube_api::gateway::matching::Match;
use rkube_api::gateway::{self, Action, Gateway, Name, Object, Protocol};
use rkube_api::ingress::canonical;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A port, and whether clients begin with TLS there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Socket {
    /// Its number.
    pub port: u16,
    /// TLS comes first.
    pub is_secure: bool,
}

/// A rule of a route, with places in the table for what it names.
#[derive(Debug, PartialEq)]
pub struct Target {
    /// Without backends if the rule is refused.
    pub action: Action,
    /// As the action's; None for those that are not valid.
    pub backends: Vec<Option<usize>>,
    /// Likewise.
    pub mirrors: Vec<Option<usize>>,
    /// Whose rule it is.
    pub owner: usize,
    pub is_grpc: bool,
}

/// Requests, and what is done with them.
pub type Entry = (Match, Arc<Target>);

#[derive(Clone, Debug, Default, PartialEq)]
struct Listener {
    is_passthrough: bool,
    certificates: Vec<Name>,
    /// Each list in the order of precedence.
    entries: ByHostname<Vec<Entry>>,
}

/// The listeners of one socket. A host belongs to the most specific one, and others' routes don't count for it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Listeners {
    all: ByHostname<Listener>,
    /// Whose they are, the oldest first.
    pub gateways: Vec<Arc<Object>>,
    /// One of them leaves TLS to its backends.
    pub has_passthrough: bool,
}

/// The connection was made for another listener than the request's host belongs to.
pub struct Misdirected;

/// Those listeners that are served, as yet without routes.
pub fn by_socket(gateways: &[Gateway]) -> BTreeMap<Socket, Listeners> {
    let mut sockets = BTreeMap::<Socket, Listeners>::new();
    for gateway in gateways {
        for listener in &gateway.listeners {
            if let Some(socket) = socket_of(gateway, listener) {
                sockets.entry(socket).or_default().add(gateway, listener);
            }
        }
    }
    sockets
}

/// None for a listener that is not served.
pub fn socket_of(gateway: &Gateway, listener: &gateway::Listener) -> Option<Socket> {
    Some(Socket { port: listener.port, is_secure: gateway.serves(listener)?.is_secure() })
}

impl Listeners {
    fn add(&mut self, gateway: &Gateway, listener: &gateway::Listener) {
        let new = self.all.entry(&listener.hostname);
        new.is_passthrough = listener.protocol == Ok(Protocol::Passthrough);
        new.certificates = listener.certificates.clone().unwrap_or_default();
        self.has_passthrough |= new.is_passthrough;
        self.gateways.push(gateway.object.clone());
        self.gateways.dedup_by(|a, b| Arc::ptr_eq(a, b));
    }

    /// Adds a route's entries for some hostnames of a listener. Among equals whoever came first stays first.
    pub(crate) fn attach(&mut self, listener: &str, hostnames: &[String], entries: &[Entry]) {
        for hostname in hostnames {
            let known = self.all.entry(listener).entries.entry(hostname);
            for entry in entries {
                let at = known.partition_point(|(m, _)| m.precedence() >= entry.0.precedence());
                known.insert(at, entry.clone());
            }
        }
    }

    fn of(&self, host: &str) -> Option<(Specificity, &Listener)> {
        self.all.matching(host).next()
    }

    /// The Secrets of the listener that ends TLS for a server name.
    pub(crate) fn certificates(&self, server: &str) -> Option<(Specificity, &[Name])> {
        self.of(server).map(|(specificity, listener)| (specificity, &listener.certificates[..]))
    }

    /// The rule of a TLSRoute for a server name.
    pub(crate) fn passthrough(&self, server: &str) -> Option<(Specificity, &Target)> {
        let (_, listener) = self.of(server).filter(|(_, listener)| listener.is_passthrough)?;
        let (specificity, entries) = listener.entries.matching(server).next()?;
        Some((specificity, &entries.first()?.1))
    }

    /// The entry for a request to `host`; `server` is the name that the client has greeted by TLS.
    pub(crate) fn find(
        &self,
        server: Option<&str>,
        host: &str,
        head: &request::Parts,
    ) -> Option<(Specificity, Result<&Entry, Misdirected>)> {
        let (specificity, listener) = self.of(host)?;
        let is_same = |server| self.of(server).is_some_and(|(_, l)| std::ptr::eq(l, listener));
        if listener.is_passthrough {
            return self.passthrough(host).map(|(specificity, _)| (specificity, Err(Misdirected)));
        }
        if !server.is_none_or(is_same) {
            return Some((specificity, Err(Misdirected)));
        }
        let path = canonical(head.uri.path());
        listener.entries.matching(host).find_map(|(specificity, entries)| {
            let entry = entries.iter().find(|(wanted, _)| wanted.matches(head, &path))?;
            Some((specificity, Ok(entry)))
        })
    }
}
