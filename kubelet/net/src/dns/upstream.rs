//! Forwards queries to upstream name servers: the machine's own, or those configured for a domain.

use super::cache::Cache;
use super::message::{Code, Question};
use crate::netns::{connect_tcp, connect_udp};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// The DNS port.
pub const PORT: u16 = 53;
/// The maximum length of a message.
pub const MAX_MESSAGE: usize = u16::MAX as usize;
/// How long to wait for an upstream server's response.
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the machine's list of servers is cached.
const RESOLV_CONF_TTL: Duration = Duration::from_secs(1);

/// The transport of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// One datagram per message.
    Udp,
    /// Length-prefixed messages.
    Tcp,
}

impl Transport {
    /// The largest response that the sender of `question` accepts.
    pub(super) fn max_response_size(self, question: &Question) -> usize {
        match self {
            Transport::Tcp => MAX_MESSAGE,
            Transport::Udp => question.max_udp_size(),
        }
    }
}

/// The upstream servers that the administrator has configured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forwarding {
    /// The servers for these domains and their subdomains.
    pub domains: BTreeMap<String, Vec<SocketAddr>>,
    /// The servers for all other names; empty for the machine's servers.
    pub others: Vec<SocketAddr>,
}

impl Forwarding {
    /// Parses the kube-dns ConfigMap's keys `stubDomains` and `upstreamNameservers`, both JSON. An address may have a
    /// port. The error names the invalid key and the cause.
    pub fn read(settings: &BTreeMap<String, String>) -> Result<Self, String> {
        fn json<T: serde::de::DeserializeOwned + Default>(
            settings: &BTreeMap<String, String>,
            key: &str,
        ) -> Result<T, String> {
            let text = settings.get(key).map_or("", |text| text.trim());
            let read = (!text.is_empty()).then(|| serde_json::from_str(text)).transpose();
            read.map(Option::unwrap_or_default).map_err(|error| format!("{key}: {error}"))
        }
        let servers = |key: &str, servers: Vec<String>| -> Result<Vec<SocketAddr>, String> {
            let address = |text: String| {
                let ip = text.parse().map(|ip: IpAddr| SocketAddr::new(ip, PORT));
                ip.or_else(|_| text.parse())
                    .map_err(|_| format!("{key}: {text:?} is not a valid name server address"))
            };
            servers.into_iter().map(address).collect()
        };
        let domains: BTreeMap<String, Vec<String>> = json(settings, "stubDomains")?;
        let domains = domains.into_iter().map(|(domain, list)| {
            Ok((domain.trim_matches('.').to_lowercase(), servers("stubDomains", list)?))
        });
        Ok(Forwarding {
            domains: domains.collect::<Result<_, String>>()?,
            others: servers("upstreamNameservers", json(settings, "upstreamNameservers")?)?,
        })
    }

    /// The servers for a lower-case name; `None` for the machine's servers.
    fn servers(&self, name: &str) -> Option<&[SocketAddr]> {
        let mut rest = Some(name);
        while let Some(domain) = rest {
            if let Some(servers) = self.domains.get(domain) {
                return Some(servers);
            }
            rest = domain.split_once('.').map(|(_, above)| above);
        }
        Some(&self.others[..]).filter(|servers| !servers.is_empty())
    }
}

/// The machine's name servers, and when they were read.
#[derive(Debug)]
struct HostServers {
    servers: Arc<[SocketAddr]>,
    read: Instant,
}

/// The upstream servers and the response cache.
#[derive(Debug)]
pub struct Upstreams {
    own: IpAddr,
    forwarding: RwLock<Forwarding>,
    list: Mutex<Option<HostServers>>,
    /// The server that last responded after another had failed. It is tried first.
    preferred: Mutex<Option<SocketAddr>>,
    cache: Mutex<Cache>,
}

impl Upstreams {
    /// `own` is the cluster DNS address, which is never queried.
    pub fn new(own: IpAddr) -> Self {
        Upstreams {
            own,
            forwarding: RwLock::default(),
            list: Mutex::default(),
            preferred: Mutex::default(),
            cache: Mutex::default(),
        }
    }

    /// Replaces the forwarding configuration.
    pub fn set(&self, forwarding: Forwarding) {
        let mut current = self.forwarding.write();
        if *current != forwarding {
            *current = forwarding;
            self.cache.lock().clear();
        }
    }

    /// Drops all cached responses.
    pub fn clear_cache(&self) {
        self.cache.lock().clear();
    }

    /// The cached response to `question`, which was parsed from `message`.
    pub fn cached(&self, question: &Question, message: &[u8]) -> Option<Vec<u8>> {
        self.cache.lock().get(question, message, Instant::now())
    }

    /// Forwards a query unchanged to each server in turn. SERVFAIL or REFUSED is returned only if no server gives a
    /// better response. A non-empty `servers` overrides the configured servers.
    pub async fn query(
        &self,
        question: &Question,
        message: &[u8],
        by: Transport,
        servers: &[SocketAddr],
    ) -> Option<Vec<u8>> {
        let mut failure = None;
        for (turn, server) in self.servers(&question.name, servers).into_iter().enumerate() {
            let exchange = exchange(None, server, question, message, by);
            let response = match timeout(UPSTREAM_TIMEOUT, exchange).await {
                Ok(Ok(reply)) => reply,
                Ok(Err(error)) => {
                    tracing::debug!(%server, %error, "failed to forward a DNS query");
                    continue;
                }
                Err(_) => {
                    tracing::debug!(%server, "forwarded DNS query timed out");
                    continue;
                }
            };
            if is_failure(&response) {
                failure.get_or_insert(response);
                continue;
            }
            if turn > 0 {
                *self.preferred.lock() = Some(server);
            }
            self.cache.lock().put(question, message, &response, Instant::now());
            return Some(response);
        }
        failure
    }

    /// The servers for a name, in the order in which they are tried.
    fn servers(&self, name: &str, given: &[SocketAddr]) -> Vec<SocketAddr> {
        let named = match given {
            [] => self.forwarding.read().servers(name).map(<[_]>::to_vec),
            _ => Some(given.to_vec()),
        };
        let mut servers = named.unwrap_or_else(|| self.host_servers().to_vec());
        if let Some(place) =
            self.preferred.lock().and_then(|h| servers.iter().position(|s| *s == h))
        {
            servers[..=place].rotate_right(1);
        }
        servers
    }

    fn host_servers(&self) -> Arc<[SocketAddr]> {
        let mut list = self.list.lock();
        match &*list {
            Some(known) if known.read.elapsed() < RESOLV_CONF_TTL => known.servers.clone(),
            _ => {
                let servers: Arc<[SocketAddr]> = name_servers(self.own).into();
                *list = Some(HostServers { servers: servers.clone(), read: Instant::now() });
                servers
            }
        }
    }
}

/// The machine's name servers. A node in a separate network namespace cannot reach one on loopback, so
/// systemd-resolved's upstream servers are added in that case.
fn name_servers(own: IpAddr) -> Vec<SocketAddr> {
    let read = |path: &str| servers_in(&std::fs::read_to_string(path).unwrap_or_default());
    let mut all = read("/etc/resolv.conf");
    if all.iter().all(IpAddr::is_loopback) {
        all.extend(read("/run/systemd/resolve/resolv.conf"));
    }
    let others = all.into_iter().filter(|ip| *ip != own);
    others.map(|ip| SocketAddr::new(ip, PORT)).collect()
}

/// The name servers in the text of a `resolv.conf`.
pub fn servers_in(text: &str) -> Vec<IpAddr> {
    let words = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let servers = words.filter_map(|words| match words[..] {
        ["nameserver", ip, ..] => ip.parse().ok(),
        _ => None,
    });
    servers.collect()
}

/// Whether another server may have a better response than this one, which [`exchange`] has returned.
pub(super) fn is_failure(response: &[u8]) -> bool {
    [Code::ServerFailure as u8, Code::Refused as u8].contains(&(response[3] & 0b1111))
}

/// Sends a query to one server, from the network namespace `from` if it is set, and waits for the response.
pub(super) async fn exchange(
    from: Option<&Path>,
    server: SocketAddr,
    question: &Question,
    message: &[u8],
    by: Transport,
) -> io::Result<Vec<u8>> {
    match by {
        Transport::Udp => query_udp(connect_udp(from, server).await?, question, message).await,
        Transport::Tcp => query_tcp(connect_tcp(from, server).await?, question, message).await,
    }
}

async fn query_udp(socket: UdpSocket, question: &Question, message: &[u8]) -> io::Result<Vec<u8>> {
    socket.send(message).await?;
    let mut buffer = vec![0; MAX_MESSAGE];
    loop {
        let length = socket.recv(&mut buffer).await?;
        // The port, ID and question distinguish the real response from a spoofed one.
        if question.matches_response(message, &buffer[..length]) {
            buffer.truncate(length);
            return Ok(buffer);
        }
    }
}

async fn query_tcp(
    mut stream: TcpStream,
    question: &Question,
    message: &[u8],
) -> io::Result<Vec<u8>> {
    write_message(&mut stream, message).await?;
    let response = read_message(&mut stream).await?;
    if question.matches_response(message, &response) {
        Ok(response)
    } else {
        Err(io::Error::other("the response does not match the query"))
    }
}

/// Reads a length-prefixed message (RFC 1035, section 4.2.2).
pub async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// Writes a length-prefixed DNS message to a TCP stream.
pub async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    let mut all = length.to_be_bytes().to_vec();
    all.extend_from_slice(message);
    stream.write_all(&all).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolv_conf_name_servers_are_parsed_like_libc() {
        let text = "# nameserver 9.9.9.9\nsearch x\nnameserver 192.0.2.53\nnameserver  ::1 \nnameserver x\n";
        let read: Vec<String> = servers_in(text).iter().map(IpAddr::to_string).collect();
        assert_eq!(read, ["192.0.2.53", "::1"]);
    }

    #[test]
    fn longest_matching_domain_selects_the_servers() {
        let read = |domains: &str, others: &str| {
            let pairs = [("stubDomains", domains), ("upstreamNameservers", others)];
            Forwarding::read(&pairs.map(|(key, text)| (key.to_owned(), text.to_owned())).into())
        };
        let domains = r#"{"Corp.example.": ["192.0.2.1:5353"], "dev.corp.example": ["192.0.2.2"]}"#;
        let forwarding = read(domains, r#"["192.0.2.3"]"#).unwrap();
        let server = |name: &str| forwarding.servers(name).unwrap()[0].to_string();
        assert_eq!(server("db.corp.example"), "192.0.2.1:5353");
        assert_eq!(server("a.b.dev.corp.example"), "192.0.2.2:53");
        assert_eq!(server("example"), "192.0.2.3:53");
        assert_eq!(read("", "").unwrap().servers("example"), None);
        let error = read(r#"{"corp": ["dns"]}"#, "").unwrap_err();
        assert_eq!(error, r#"stubDomains: "dns" is not a valid name server address"#);
        assert!(read("", "192.0.2.3").unwrap_err().starts_with("upstreamNameservers: "));
    }
}
