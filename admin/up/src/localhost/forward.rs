//! Listens on the host's ports, and forwards their traffic to a [`Target`].

use super::{Claim, Target, Targets, published, udp};
use crate::outside::Outside;
use rkube_api::extensions::docker::localhost_key;
use rkube_net::netns;
use rkube_net::nft::Protocol as Transport;
use std::collections::BTreeMap;
use std::io::{Error, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

/// How long to wait for a connection to a node before trying the next one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after a failed accept or receive.
pub const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Added to a port below 1000 that is not available: 80 becomes 8080, and 443 becomes 8443.
const FALLBACK_OFFSET: u16 = 8000;

type Task = AbortOnDropHandle<()>;
/// Binds a socket and returns it with its port.
type Bind<S> = fn(SocketAddr) -> Result<(u16, S), Error>;

/// Where ports are published.
#[derive(Clone, Default)]
pub struct Publisher {
    pub outside: Outside,
    /// Whether other machines may connect.
    pub is_exposed: bool,
}

/// The sockets of one published port.
struct Sockets<S> {
    port: u16,
    /// Why the port is not the requested one.
    obstacle: Option<ErrorKind>,
    v4: S,
    v6: Option<S>,
}

impl Publisher {
    /// Returns the local port that would currently be used for a port of the nodes.
    pub fn local_port(&self, port: u16) -> u16 {
        let ip = self.address(None);
        self.outside.run(move || listen(ip, port, bind).map_or(port, |sockets| sockets.port))
    }

    /// Publishes a TCP port of this thread's loopback interface under the same number.
    pub fn publish_loopback(&self, port: u16) -> Result<Task, Error> {
        let ip = self.address(None);
        let Sockets { v4, v6, .. } = self.outside.run(move || listen_at(ip, port, bind))?;
        let target = fixed(Transport::Tcp, vec![(Ipv4Addr::LOCALHOST, port).into()]);
        Ok(Task::new(tokio::spawn(forward_tcp(v4, v6, target))))
    }

    /// A host port on a node's loopback address is never exposed.
    fn address(&self, target: Option<&Target>) -> Ipv4Addr {
        if self.is_exposed && target.is_none_or(|target| target.netns.is_none()) {
            Ipv4Addr::UNSPECIFIED
        } else {
            Ipv4Addr::LOCALHOST
        }
    }

    fn open(&self, port: u16, target: Target) -> Result<Forwarder, Error> {
        let transport = target.transport;
        let ip = self.address(Some(&target));
        let (target, known) = watch::channel(target);
        let (local_port, obstacle, task) = if transport == Transport::Udp {
            let open = self.outside.run(move || listen(ip, port, udp::bind))?;
            (open.port, open.obstacle, tokio::spawn(udp::forward_all(open.v4, open.v6, known)))
        } else {
            let open = self.outside.run(move || listen(ip, port, bind))?;
            (open.port, open.obstacle, tokio::spawn(forward_tcp(open.v4, open.v6, known)))
        };
        Ok(Forwarder { ip, local_port, obstacle, target, task: Task::new(task) })
    }
}

/// A TCP port that is free at the moment.
pub fn free_port() -> Result<u16, Error> {
    Ok(std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0))?.local_addr()?.port())
}

/// Forwards the TCP connections that arrive `at` an address.
pub fn relay_tcp(at: SocketAddr, to: Vec<SocketAddr>) -> Result<Task, Error> {
    Ok(Task::new(tokio::spawn(forward_tcp(bind(at)?.1, None, fixed(Transport::Tcp, to)))))
}

/// Forwards the datagrams that arrive `at` an address.
pub fn relay_udp(at: SocketAddr, to: Vec<SocketAddr>) -> Result<Task, Error> {
    let forward = udp::forward_all(udp::bind(at)?.1, None, fixed(Transport::Udp, to));
    Ok(Task::new(tokio::spawn(forward)))
}

/// A target that never changes.
fn fixed(transport: Transport, nodes: Vec<SocketAddr>) -> watch::Receiver<Target> {
    let description = String::new();
    watch::channel(Target {
        description,
        transport,
        scheme: "",
        since: None,
        claim: Claim::Exclusive,
        nodes,
        netns: None,
    })
    .1
}

/// The open forwarders, by the protocol and port on the nodes.
pub struct Forwarders {
    publisher: Publisher,
    open: BTreeMap<(Transport, u16), Forwarder>,
}

struct Forwarder {
    ip: Ipv4Addr,
    local_port: u16,
    obstacle: Option<ErrorKind>,
    target: watch::Sender<Target>,
    task: Task,
}

impl Forwarder {
    fn describe(&self, port: u16) -> String {
        describe(port, self.local_port, self.obstacle, &self.target.borrow())
    }
}

impl Forwarders {
    pub fn new(publisher: Publisher) -> Self {
        Forwarders { publisher, open: BTreeMap::new() }
    }

    pub fn ports(&self) -> published::Ports {
        let entry = |(&(transport, port), forwarder): (&(Transport, u16), &Forwarder)| {
            (localhost_key(port, &transport.to_string()), forwarder.local_port.to_string())
        };
        self.open.iter().map(entry).collect()
    }

    /// Opens and closes forwarders to match `wanted`, and prints new or changed mappings.
    pub async fn set(&mut self, wanted: Targets) {
        let is_obsolete = |key: &(Transport, u16), forwarder: &mut Forwarder| {
            wanted
                .get(key)
                .is_none_or(|target| self.publisher.address(Some(target)) != forwarder.ip)
        };
        for (_, Forwarder { task, .. }) in Vec::from_iter(self.open.extract_if(.., is_obsolete)) {
            // The port is free only once the task has ended.
            task.abort();
            let _ = task.await;
        }
        for (key @ (_, port), target) in wanted {
            if let Some(forwarder) = self.open.get(&key) {
                let old = forwarder.target.send_replace(target.clone());
                if old.description != target.description {
                    println!("{}", forwarder.describe(port));
                }
                continue;
            }
            match self.publisher.open(port, target.clone()) {
                Ok(forwarder) => {
                    println!("{}", forwarder.describe(port));
                    self.open.insert(key, forwarder);
                }
                Err(error) => {
                    println!("cannot publish {} on localhost: {error}", target.description)
                }
            }
        }
    }
}

fn bind(address: SocketAddr) -> Result<(u16, TcpListener), Error> {
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    Ok((listener.local_addr()?.port(), TcpListener::from_std(listener)?))
}

/// Listens on `port`, or on another port if it is in use or needs root.
fn listen<S>(ip: Ipv4Addr, port: u16, bind: Bind<S>) -> Result<Sockets<S>, Error> {
    let obstacle = |outcome: &Result<Sockets<S>, Error>| {
        let kind = outcome.as_ref().err().map(Error::kind);
        kind.filter(|kind| matches!(kind, ErrorKind::AddrInUse | ErrorKind::PermissionDenied))
    };
    let mut outcome = listen_at(ip, port, bind);
    let first = obstacle(&outcome);
    for other in (port < 1000).then(|| port + FALLBACK_OFFSET).into_iter().chain([0]) {
        if obstacle(&outcome).is_some() {
            outcome = listen_at(ip, other, bind);
        }
    }
    outcome.map(|sockets| Sockets { obstacle: first, ..sockets })
}

/// Listens on `ip`, and on the IPv6 loopback address if there is one.
fn listen_at<S>(ip: Ipv4Addr, port: u16, bind: Bind<S>) -> Result<Sockets<S>, Error> {
    let (port, v4) = bind((ip, port).into())?;
    match bind((Ipv6Addr::LOCALHOST, port).into()) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => Err(error),
        v6 => Ok(Sockets { port, obstacle: None, v4, v6: v6.ok().map(|(_, socket)| socket) }),
    }
}

/// Describes a mapping, with a clickable URL if the scheme is known.
pub fn describe(port: u16, at: u16, obstacle: Option<ErrorKind>, target: &Target) -> String {
    let Target { description: what, transport, scheme, .. } = target;
    let address = match (*scheme, at) {
        _ if *transport == Transport::Udp => format!("localhost:{at}/UDP"),
        ("http", 80) | ("https", 443) => format!("{scheme}://localhost/"),
        ("", _) => format!("localhost:{at}"),
        _ => format!("{scheme}://localhost:{at}/"),
    };
    let why = match obstacle {
        None => String::new(),
        Some(ErrorKind::PermissionDenied) => format!(" (only root may listen on port {port})"),
        Some(_) => format!(" (port {port} is already in use on this machine)"),
    };
    format!("{address} forwards to {what}{why}")
}

/// Forwards TCP connections. Dropping the future also closes the open connections.
async fn forward_tcp(v4: TcpListener, v6: Option<TcpListener>, target: watch::Receiver<Target>) {
    let mut open = JoinSet::new();
    loop {
        let second = async {
            match &v6 {
                Some(v6) => v6.accept().await,
                None => std::future::pending().await,
            }
        };
        let accepted = tokio::select! {
            accepted = v4.accept() => accepted,
            accepted = second => accepted,
        };
        while open.try_join_next().is_some() {}
        match accepted {
            Ok((stream, _)) => {
                open.spawn(forward_connection(stream, target.borrow().clone()));
            }
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

async fn forward_connection(mut near: TcpStream, Target { nodes, netns, .. }: Target) {
    for node in nodes {
        if let Ok(Ok(mut far)) =
            tokio::time::timeout(CONNECT_TIMEOUT, netns::connect_tcp(netns.as_deref(), node)).await
        {
            // An error on either side closes the other side.
            let _ = copy_bidirectional(&mut near, &mut far).await;
            return;
        }
    }
    let _ = near.set_zero_linger();
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    fn target(nodes: Vec<SocketAddr>) -> Target {
        fixed(Transport::Tcp, nodes).borrow().clone()
    }

    #[tokio::test]
    async fn busy_port_is_replaced_and_connections_skip_a_dead_node() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dead = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let nodes = vec![dead, node.local_addr().unwrap()];
        let publisher = Publisher { outside: Outside::keep().unwrap(), is_exposed: false };
        let forwarder = publisher.open(port, target(nodes)).unwrap();
        assert_ne!(forwarder.local_port, port);
        let line = forwarder.describe(port);
        assert!(
            line.ends_with(&format!("(port {port} is already in use on this machine)")),
            "{line}"
        );
        let mut client = TcpStream::connect(("127.0.0.1", forwarder.local_port)).await.unwrap();
        let (mut served, _) = node.accept().await.unwrap();
        served.write_all(b"hello").await.unwrap();
        drop(served);
        let mut text = String::new();
        client.read_to_string(&mut text).await.unwrap();
        assert_eq!(text, "hello");
    }

    #[tokio::test]
    async fn exposed_port_returns_to_localhost_for_a_loopback_host_port() {
        let mut forwarders =
            Forwarders::new(Publisher { is_exposed: true, ..Publisher::default() });
        let key = (Transport::Tcp, free_port().unwrap());
        let reaches = async |ip: &str| TcpStream::connect((ip, key.1)).await.is_ok();
        forwarders.set([(key, target(Vec::new()))].into()).await;
        assert!(reaches("127.0.0.2").await);
        let private = Target { netns: Some("/node".into()), ..target(Vec::new()) };
        forwarders.set([(key, private)].into()).await;
        assert_eq!([reaches("127.0.0.1").await, reaches("127.0.0.2").await], [true, false]);
    }
}
