//! Matches a request or a connection to a Gateway listener and to one of its rules. Pure.

use http::request;
use rkube_api::gateway::hostname::{ByHostname, Specificity};
use rkube_api::gateway::matching::Match;
use rkube_api::gateway::{self, Action, Gateway, Name, Object, Protocol};
use rkube_api::ingress::canonical;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A port, and whether it expects TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Socket {
    pub port: u16,
    /// Whether connections begin with a TLS handshake.
    pub is_secure: bool,
}

/// A route's rule, with the table indexes of its backends.
#[derive(Debug, PartialEq)]
pub struct Target {
    /// Has no backends if the rule is rejected.
    pub action: Action,
    /// The index of each of the action's backends; `None` for invalid ones.
    pub backends: Vec<Option<usize>>,
    /// The index of each of the action's mirrors; `None` for invalid ones.
    pub mirrors: Vec<Option<usize>>,
    /// The index of the route that owns the rule.
    pub owner: usize,
    pub is_grpc: bool,
}

/// A request match and its target.
pub type Entry = (Match, Arc<Target>);

#[derive(Clone, Debug, Default, PartialEq)]
struct Listener {
    is_passthrough: bool,
    certificates: Vec<Name>,
    /// The entries by hostname, each list sorted by precedence.
    entries: ByHostname<Vec<Entry>>,
}

/// The listeners of one socket. A host belongs to the most specific listener, and the routes of other listeners do not
/// apply to it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Listeners {
    all: ByHostname<Listener>,
    /// The listeners' Gateways, oldest first.
    pub gateways: Vec<Arc<Object>>,
    /// Whether a listener uses TLS passthrough.
    pub has_passthrough: bool,
}

/// The connection was established for a different listener than the request's host belongs to.
pub struct Misdirected;

/// Groups the served listeners by socket, without routes.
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

/// The socket of a Gateway listener; `None` if the listener is not served.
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

    /// Adds a route's entries for some hostnames of a listener. Entries of equal precedence keep their insertion order.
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

    /// Whether a listener or one of its routes names a host or its wildcard.
    pub(crate) fn knows(&self, host: &str) -> bool {
        let Some((of_listener, listener)) = self.of(host) else { return false };
        let mut of_routes = listener.entries.matching(host).map(|(specificity, _)| specificity);
        of_listener > Specificity::Any
            || of_routes.any(|specificity| specificity > Specificity::Any)
    }

    /// The Secrets of the listener that terminates TLS for a server name.
    pub(crate) fn certificates(&self, server: &str) -> Option<(Specificity, &[Name])> {
        self.of(server).map(|(specificity, listener)| (specificity, &listener.certificates[..]))
    }

    /// The rule of a TLSRoute for a server name.
    pub(crate) fn passthrough(&self, server: &str) -> Option<(Specificity, &Target)> {
        let (_, listener) = self.of(server).filter(|(_, listener)| listener.is_passthrough)?;
        let (specificity, entries) = listener.entries.matching(server).next()?;
        Some((specificity, &entries.first()?.1))
    }

    /// The entry for a request to `host`. `server` is the TLS server name (SNI).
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
