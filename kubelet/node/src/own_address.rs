//! Finds the node's IP address, and follows the machine to a new one.
//!
//! Certificates, routes, firewall rules and a server's advertised address all derive from the node IP, so the process
//! restarts to change it. If the machine has no other address, or `--node-ip` names the lost one, the Node gets a
//! condition instead.

use crate::conditions::Conditions;
use crate::restart::restart;
use anyhow::{Context, Result};
use rkube_api::family::Dual;
use rkube_net::devices;
use rkube_net::route_notices::AddressNotices;
use rkube_process::host;
use rkube_wire::node_conditions::NODE_IP_MISSING;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::time::Duration;

/// The delay between two checks while an address is missing. A DHCP client may remove an address and add it again.
const RECHECK_DELAY: Duration = Duration::from_secs(2);

/// What a node needs to follow its address.
pub struct OwnAddress<'a> {
    pub conditions: &'a Conditions,
    pub ips: Dual<IpAddr>,
    /// The server towards which the address is chosen. `None` with `--node-ip`.
    pub server: Option<&'a str>,
}

impl OwnAddress<'_> {
    /// Watches the machine's addresses. Returns only if the kernel's notifications fail.
    pub async fn follow(&self) -> std::io::Result<!> {
        let mut notices = AddressNotices::open()?;
        loop {
            if self.missing().is_none() {
                self.conditions.clear(
                    NODE_IP_MISSING,
                    "AddressPresent",
                    "the machine has the node IP",
                );
                notices.next().await?;
                continue;
            }
            tokio::time::sleep(RECHECK_DELAY).await;
            let Some(old) = self.missing() else { continue };
            if let Some(new) = self.replacement().await {
                restart(&format!("this machine's address has changed from {old} to {new}"));
            }
            self.report(old);
        }
    }

    fn missing(&self) -> Option<IpAddr> {
        self.ips.iter().find(|ip| is_missing(*ip))
    }

    /// The addresses that a restart would choose, if they are usable.
    async fn replacement(&self) -> Option<Dual<IpAddr>> {
        let server = self.server?.to_owned();
        let own = tokio::task::spawn_blocking(move || towards(&server)).await.ok()?.ok()?;
        let ips = devices::with_other_family(own).await.ok()?.select(self.ips.families()).ok()?;
        (!own.is_loopback() && ips != self.ips).then_some(ips)
    }

    fn report(&self, missing: IpAddr) {
        let remedy = match self.server {
            Some(_) => "connect the machine to the network",
            None => "restore that address, or restart the node with another --node-ip",
        };
        let message = format!(
            "the machine no longer has the address {missing}, so other nodes cannot reach its pods; {remedy}"
        );
        self.conditions.raise(NODE_IP_MISSING, "AddressRemoved", message);
    }
}

/// Whether this machine lacks an address.
pub fn is_missing(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

/// This machine's source address on the route to a server.
pub fn towards(server: &str) -> Result<IpAddr> {
    let uri: http::Uri =
        server.parse().with_context(|| format!("{server:?} is not a valid URL"))?;
    let host = uri.host().with_context(|| format!("{server:?} has no host"))?;
    let port = uri.port_u16().unwrap_or(443);
    let addresses = (host.trim_matches(['[', ']']), port)
        .to_socket_addrs()
        .with_context(|| format!("failed to resolve {host}"))?;
    let mut targets: Vec<SocketAddr> = addresses.collect();
    targets.sort_by_key(SocketAddr::is_ipv6);
    let own = targets.into_iter().find_map(|target| host::address_towards(target).ok());
    let own = own.with_context(|| format!("this machine has no route to {host}"))?;
    // A node on the same machine as its server uses the machine's externally reachable address.
    Ok(if own.is_loopback() { host::address() } else { own })
}
