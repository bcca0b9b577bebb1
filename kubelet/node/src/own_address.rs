//! Finds the node's IP address, and follows the machine to a new one.
//!
//! Certificates, routes, firewall rules and a server's advertised address all derive from the node IP, so the process
//! restarts to change it. If the machine has no other address, or `--node-ip` names the lost one, the Node gets a
//! condition instead.

use crate::network::node_status::{has_condition, set_condition};
use crate::restart::restart;
use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::Node;
use kube::{Api, Client};
use rkube_api::family::Dual;
use rkube_net::devices;
use rkube_net::route_notices::AddressNotices;
use rkube_process::host;
use std::convert::Infallible;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::time::Duration;

const CONDITION: &str = "NodeIPMissing";
/// The delay between two checks while an address is missing. A DHCP client may remove an address and add it again.
const RECHECK_DELAY: Duration = Duration::from_secs(2);

/// What a node needs to follow its address.
pub struct OwnAddress<'a> {
    pub client: Client,
    pub node: &'a str,
    pub ips: Dual<IpAddr>,
    /// The server towards which the address is chosen. `None` with `--node-ip`.
    pub server: Option<&'a str>,
}

impl OwnAddress<'_> {
    /// Watches the machine's addresses. Returns only if the kernel's notifications fail.
    pub async fn follow(&self) -> std::io::Result<Infallible> {
        let mut notices = AddressNotices::open()?;
        // Whether the Node has the condition, which an earlier process may have set.
        let mut is_reported = None;
        loop {
            if self.missing().is_some() {
                tokio::time::sleep(RECHECK_DELAY).await;
            }
            let missing = self.missing();
            if let Some(old) = missing
                && let Some(new) = self.replacement().await
            {
                restart(&format!("this machine's address has changed from {old} to {new}"));
            }
            let report = tokio::time::timeout(RECHECK_DELAY, self.report(missing, is_reported));
            is_reported = report.await.ok().and_then(Result::ok);
            match (missing, is_reported) {
                (None, Some(_)) => notices.next().await?,
                (None, None) => tokio::time::sleep(RECHECK_DELAY).await,
                (Some(_), _) => {}
            }
        }
    }

    fn missing(&self) -> Option<IpAddr> {
        let bind = |ip: &IpAddr| UdpSocket::bind((*ip, 0));
        self.ips.iter().find(|ip| bind(ip).is_err_and(|e| e.kind() == ErrorKind::AddrNotAvailable))
    }

    /// The addresses that a restart would choose, if they are usable.
    async fn replacement(&self) -> Option<Dual<IpAddr>> {
        let server = self.server?.to_owned();
        let own = tokio::task::spawn_blocking(move || towards(&server)).await.ok()?.ok()?;
        let ips = devices::with_other_family(own).await.ok()?.select(self.ips.families()).ok()?;
        (!own.is_loopback() && ips != self.ips).then_some(ips)
    }

    /// Sets or clears the condition, and returns whether the Node has it.
    async fn report(
        &self,
        missing: Option<IpAddr>,
        is_reported: Option<bool>,
    ) -> kube::Result<bool> {
        let is_reported = match is_reported {
            Some(is_reported) => is_reported,
            None => has_condition(
                &Api::<Node>::all(self.client.clone()).get(self.node).await?,
                CONDITION,
            ),
        };
        let remedy = match self.server {
            Some(_) => "connect the machine to the network",
            None => "restore that address, or restart the node with another --node-ip",
        };
        let message = missing.map(|ip| {
            format!("the machine no longer has the address {ip}, so other nodes cannot reach its pods; {remedy}")
        });
        let condition = match (&message, is_reported) {
            (Some(message), false) => [CONDITION, "True", "AddressRemoved", message],
            (None, true) => [CONDITION, "False", "AddressPresent", "the machine has the node IP"],
            _ => return Ok(is_reported),
        };
        set_condition(&self.client, self.node, condition).await.map(|()| !is_reported)
    }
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
