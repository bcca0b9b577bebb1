//! The cluster DNS server: UDP and TCP on port 53 of the cluster DNS IP, which every node has on its loopback device.
//!
//! The sockets are bound to [`LISTEN_PORT`], so that a DNS server on the host can bind port 53 on all addresses.
//! nftables rules translate the port ([`chains`]). In a user namespace, recent kernels forbid rules that rewrite
//! packets; the node then has its own network namespace, so the sockets are bound to port 53.

use super::resolver::{Outcome, PendingQuery, Resolver};
use super::upstream::{MAX_MESSAGE, PORT, Transport, read_message, write_message};
use crate::command::{NetError, add_address, ip_batch};
use crate::family::FamilyKeywords;
use rkube_api::family::Family;
use rkube_process::host;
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
/// How long a TCP client may take to send its next query.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Produces the responses of a server.
pub trait Responder: Send + Sync + 'static {
    /// The state of a query whose response must be waited for.
    type Pending: Send + 'static;
    /// The limit for UDP queries in flight and for TCP connections. Further queries are dropped, and clients retry.
    const MAX_IN_FLIGHT: usize;

    /// Resolves a query as far as possible without waiting.
    fn begin(&self, message: &[u8], by: Transport) -> Outcome<Self::Pending>;

    /// Completes a query.
    fn complete(
        &self,
        pending: Self::Pending,
        message: &[u8],
        by: Transport,
    ) -> impl Future<Output = Vec<u8>> + Send;
}

impl Responder for Resolver {
    type Pending = PendingQuery;
    const MAX_IN_FLIGHT: usize = 1024;

    fn begin(&self, message: &[u8], by: Transport) -> Outcome {
        self.resolve(message, by)
    }

    async fn complete(&self, pending: PendingQuery, message: &[u8], by: Transport) -> Vec<u8> {
        self.resolve_upstream(pending, message, by).await
    }
}

/// The nftables chains that deliver port 53 of `own` to the server. `services` is the chain for Service addresses.
///
/// The port is rewritten statelessly, after all filters on input and before conntrack on output, so network
/// policies and firewalls see port 53. The DNAT to the same address keeps later NAT rules for "port 53 of any
/// local address" (host ports, load balancers, Docker) from matching.
pub(crate) fn chains(own: IpAddr, services: &str) -> String {
    let ip = Family::of(own).word();
    let to_dns = format!("{ip} daddr {own} meta l4proto {{ tcp, udp }} th dport {PORT} jump dns");
    let nat = format!(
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
"
    );
    if host::in_user_namespace() {
        return nat;
    }
    format!(
        "{nat}  chain dns-queries {{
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
    let port = if host::in_user_namespace() { PORT } else { LISTEN_PORT };
    let at = SocketAddr::from((own, port));
    ip_batch(&add_address(own, "lo")).await?;
    let listen = |source| NetError::File { path: format!("port {port} of {own}"), source };
    let udp = UdpSocket::bind(at).await.map_err(listen)?;
    let tcp = TcpListener::bind(at).await.map_err(listen)?;
    match serve(udp, tcp, resolver).await {}
}

/// Serves queries on both sockets until dropped.
pub(super) async fn serve<R: Responder>(udp: UdpSocket, tcp: TcpListener, resolver: Arc<R>) -> ! {
    tokio::select! {
        never = datagrams(Arc::new(udp), resolver.clone()) => never,
        never = connections(tcp, resolver) => never,
    }
}

/// Serves UDP queries. Only a query that must wait gets a separate task.
pub async fn datagrams<R: Responder>(socket: Arc<UdpSocket>, resolver: Arc<R>) -> ! {
    let mut in_flight = JoinSet::new();
    let mut buffer = vec![0; MAX_MESSAGE];
    loop {
        // An error here stems from an earlier response whose client is gone.
        let Ok((length, from)) = socket.recv_from(&mut buffer).await else { continue };
        let message = &buffer[..length];
        let later = match resolver.begin(message, Transport::Udp) {
            Outcome::Now(Some(reply)) => {
                let _ = socket.send_to(&reply, from).await;
                continue;
            }
            Outcome::Now(None) => continue,
            Outcome::Later(later) => later,
        };
        while in_flight.try_join_next().is_some() {}
        if in_flight.len() >= R::MAX_IN_FLIGHT {
            continue;
        }
        let message = message.to_vec();
        let resolver = resolver.clone();
        let socket = socket.clone();
        in_flight.spawn(async move {
            let reply = resolver.complete(later, &message, Transport::Udp).await;
            let _ = socket.send_to(&reply, from).await;
        });
    }
}

async fn connections<R: Responder>(listener: TcpListener, resolver: Arc<R>) -> ! {
    let limited =
        LimitedListener::new(listener, ConnectionLimits::share_of_descriptors(8, R::MAX_IN_FLIGHT));
    let mut in_flight = JoinSet::new();
    loop {
        let (stream, _, permit) = limited.next().await;
        while in_flight.try_join_next().is_some() {}
        let resolver = resolver.clone();
        in_flight.spawn(async move {
            tokio::select! {
                _ = connection(stream, resolver.as_ref()) => {}
                () = permit.should_close() => {}
            }
        });
    }
}

async fn connection(mut stream: TcpStream, resolver: &impl Responder) -> io::Result<()> {
    loop {
        let message = timeout(IDLE_TIMEOUT, read_message(&mut stream)).await??;
        let response = match resolver.begin(&message, Transport::Tcp) {
            Outcome::Now(Some(reply)) => reply,
            Outcome::Now(None) => return Ok(()),
            Outcome::Later(later) => resolver.complete(later, &message, Transport::Tcp).await,
        };
        write_message(&mut stream, &response).await?;
    }
}
