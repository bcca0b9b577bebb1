//! A proxy that the built-in one replaces, and the labels for it.

use crate::model::{NetworkMode, Service};
use crate::report::Key;
use std::net::IpAddr;

/// A label of a service, or the same setting in a file of Traefik.
pub struct Label<'a> {
    pub key: Key<'a>,
    /// The name of the service, or the absolute path of the file.
    pub service: String,
    pub name: String,
    pub value: String,
}

/// The labels for one kind of proxy, in the order of their services.
#[derive(Default)]
pub struct Labels<'a> {
    pub of_containers: Vec<Label<'a>>,
    /// Those of `deploy.labels`.
    pub for_swarm: Vec<Label<'a>>,
}

/// The service that the built-in proxy replaces.
pub struct Proxy<'a> {
    pub key: Key<'a>,
    pub service: Service,
}

/// Who can connect to a port of a proxy.
#[derive(Clone, Copy, PartialEq)]
pub enum Reach {
    Public,
    /// It is published on one address or an unusual port, which may be how access is restricted.
    Restricted,
    Unpublished,
}

impl Proxy<'_> {
    pub fn reach(&self, port: u16) -> Reach {
        let is_usual = |port: &str| ["80", "443"].contains(&port);
        let entries = self.service.ports.iter().filter(|entry| entry.target == port);
        let mut bindings = Vec::from_iter(
            entries.map(|entry| (entry.host_ip.as_deref(), entry.published.as_deref())),
        );
        bindings.extend((self.service.network_mode() == NetworkMode::Host).then_some((None, None)));
        let is_public = bindings.iter().any(|(address, published)| {
            address.is_none_or(is_any_address)
                && (is_usual(&port.to_string()) || published.is_some_and(is_usual))
        });
        match bindings[..] {
            [] => Reach::Unpublished,
            _ if is_public => Reach::Public,
            _ => Reach::Restricted,
        }
    }
}

pub fn is_any_address(text: &str) -> bool {
    text.is_empty()
        || text.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
}
