//! Name resolution for nodes on a host whose name servers are on loopback addresses, as with systemd-resolved and in
//! Docker's networks. Nodes have their own loopback interface, so `rkube up` forwards their queries.

use crate::localhost;
use crate::names::Names;
use anyhow::{Context, Result};
use rkube_net::dns::upstream::{PORT, servers_in};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use tokio_util::task::AbortOnDropHandle;

pub const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Forwards DNS from the bridge's address to the host's name servers, until it is dropped.
pub struct Resolver {
    /// The nodes' `resolv.conf`.
    pub file: PathBuf,
    _tasks: [AbortOnDropHandle<()>; 2],
}

impl Resolver {
    /// Returns `None` if the nodes can reach the host's name servers.
    pub fn start(names: &Names) -> Result<Option<Self>> {
        let settings = std::fs::read_to_string(RESOLV_CONF).unwrap_or_default();
        let servers = servers_in(&settings);
        if servers.is_empty() || !servers.iter().all(IpAddr::is_loopback) {
            return Ok(None);
        }
        let at = SocketAddr::new(names.gateway().primary(), PORT);
        let servers = Vec::from_iter(servers.into_iter().map(|ip| SocketAddr::new(ip, PORT)));
        let listening = || format!("failed to listen on {at} for the nodes' DNS queries");
        let tcp = localhost::relay_tcp(at, servers.clone()).with_context(listening)?;
        let udp = localhost::relay_udp(at, servers).with_context(listening)?;
        let file = names.data_dir().join("resolv.conf");
        std::fs::write(&file, with_server(&settings, at.ip()))
            .with_context(|| format!("failed to write {}", file.display()))?;
        Ok(Some(Resolver { file, _tasks: [tcp, udp] }))
    }
}

/// The text of a `resolv.conf` with the search domains and options of `settings`, and one name server.
pub fn with_server(settings: &str, server: IpAddr) -> String {
    let kept = settings.lines().filter(|line| !line.trim_start().starts_with("nameserver"));
    kept.fold(format!("nameserver {server}\n"), |text, line| text + line + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_name_servers_are_replaced() {
        let settings =
            "nameserver 127.0.0.53\nsearch lan\n nameserver\tfe80::1%eth0\noptions edns0";
        assert_eq!(
            with_server(settings, [10, 0, 2, 3].into()),
            "nameserver 10.0.2.3\nsearch lan\noptions edns0\n"
        );
    }
}
