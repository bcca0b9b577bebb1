//! The settings of a node's proxy.

use crate::listeners::Socket;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The administrator's settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The HTTP port for Ingresses; 0 for none.
    pub http_port: u16,
    /// The HTTPS port for Ingresses; 0 for none.
    pub https_port: u16,
    /// Whether each request is logged.
    pub access_log: bool,
    /// The peers whose `X-Forwarded-*` headers are trusted.
    pub trusted_proxies: Vec<IpNet>,
    /// Connections from trusted proxies begin with a PROXY protocol header.
    pub proxy_protocol: bool,
}

impl Settings {
    /// The sockets on which Ingresses are served.
    pub fn sockets(&self) -> Vec<Socket> {
        let both = [(self.http_port, false), (self.https_port, true)].into_iter();
        both.filter(|(port, _)| *port != 0)
            .map(|(port, is_secure)| Socket { port, is_secure })
            .collect()
    }
}
