//! The cluster DNS server: UDP and TCP on port 53 of the cluster DNS IP, which every node has on its loopback device.
//!
//! The sockets are bound to [`LISTEN_PORT`], so that a DNS server on the host can bind port 53 on all addresses.
//! nftables rules translate the port ([`chains`]).

use super::resolver::{Outcome, Resolver};
use super::upstream::{MAX_MESSAGE, PORT, Transport, read_message, write_message};
use crate::command::{NetError, add_address, ip_batch};
use crate::family::FamilyKeywords;
use rkube_api::family::Family;
use rkube_process::listener::{ConnectionLimits, LimitedListener};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The port that the server binds.
const LISTEN_PORT: u16 = 10253;
/// The limit for queries in flight. Further ones are dropped, and clients retry.
const MAX_IN_FLIGHT: usize = 1024;
/// How long a TCP client may take to send its next query.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The nftables chains that deliver port 53 of `own` to the server. `services` is the chain for Service addresses.
///
/// The port is rewritten statelessly, after all filters on input and before conntrack on output, so network
/// policies and firewalls see port 53. The DNAT to the same address keeps later NAT rules for "port 53 of any
/// local address" (host ports, load balancers, Docker) from matching.
pub(crate) fn chains(own: IpAddr, services: &str) -> String {
    let ip = Family::of(own).word();
    let to_dns = format!("{ip} daddr {own} meta l4proto {{ tcp, udp }} th dport {PORT} jump dns");
    format!(
        "  chain dns {{
    jump {services}
    dnat to {own}
  }}
  chain dns-prerouting {{
    type nat hook prerouting priority -110;
    {to_dns}
  }}
  chain dns-output {{
    type nat hook output priority -110;
    {to_dns}
  }}
  chain dns-queries {{
    type filter hook input priority 200;
    {ip} daddr {own} udp dport {PORT} udp dport set {LISTEN_PORT}
    {ip} daddr {own} tcp dport {PORT} tcp dport set {LISTEN_PORT}
  }}
  chain dns-responses {{
    type filter hook output priority -310;
    {ip} saddr {own} udp sport {LISTEN_PORT} udp sport set {PORT}
    {ip} saddr {own} tcp sport {LISTEN_PORT} tcp sport set {PORT}
  }}
"
    )
}

/// Adds the address `own` to the loopback interface and serves DNS on it until dropped.
///
/// # Errors
///
/// Fails if the address cannot be added or bound.
pub async fn run(own: IpAddr, resolver: Arc<Resolver>) -> Result<(), NetError> {
    let at = SocketAddr::from((own, LISTEN_PORT));
    ip_batch(&add_address(own, "lo")).await?;
    let listen = |source| NetError::File { path: format!("port {LISTEN_PORT} of {own}"), source };
    let udp = UdpSocket::bind(at).await.map_err(listen)?;
    let tcp = TcpListener::bind(at).await.map_err(listen)?;
    tokio::select! {
        never = datagrams(Arc::new(udp), resolver.clone()) => match never {},
        never = connections(tcp, resolver) => match never {},
    }
}

/// Serves UDP queries. Only a query that needs upstream servers gets a separate task.
pub async fn datagrams(
    socket: Arc<UdpSocket>,
    resolver: Arc<Resolver>,
) -> std::convert::Infallible {
    let mut in_flight = JoinSet::new();
    let mut buffer = vec![0; MAX_MESSAGE];
    loop {
        // An error here stems from an earlier response whose client is gone.
        let Ok((length, from)) = socket.recv_from(&mut buffer).await else { continue };
        let message = &buffer[..length];
        let later = match resolver.resolve(message, Transport::Udp) {
            Outcome::Now(Some(reply)) => {
                let _ = socket.send_to(&reply, from).await;
                continue;
            }
            Outcome::Now(None) => continue,
            Outcome::Later(later) => later,
        };
        while in_flight.try_join_next().is_some() {}
        if in_flight.len() >= MAX_IN_FLIGHT {
            continue;
        }
        let (message, resolver, socket) = (message.to_vec(), resolver.clone(), socket.clone());
        in_flight.spawn(async move {
            let reply = resolver.resolve_upstream(later, &message, Transport::Udp).await;
            let _ = socket.send_to(&reply, from).await;
        });
    }
}

async fn connections(listener: TcpListener, resolver: Arc<Resolver>) -> std::convert::Infallible {
    let limited =
        LimitedListener::new(listener, ConnectionLimits::share_of_descriptors(8, MAX_IN_FLIGHT));
    let mut in_flight = JoinSet::new();
    loop {
        let (stream, _, permit) = limited.next().await;
        while in_flight.try_join_next().is_some() {}
        let resolver = resolver.clone();
        in_flight.spawn(async move {
            tokio::select! {
                _ = connection(stream, &resolver) => {}
                () = permit.should_close() => {}
            }
        });
    }
}

async fn connection(mut stream: TcpStream, resolver: &Resolver) -> io::Result<()> {
    loop {
        let message = timeout(IDLE_TIMEOUT, read_message(&mut stream)).await??;
        let response = match resolver.resolve(&message, Transport::Tcp) {
            Outcome::Now(Some(reply)) => reply,
            Outcome::Now(None) => return Ok(()),
            Outcome::Later(later) => {
                resolver.resolve_upstream(later, &message, Transport::Tcp).await
            }
        };
        write_message(&mut stream, &response).await?;
    }
}
