//! Determines a request's client: the connection's peer, or the address that a trusted front proxy reports.

use crate::headers::{FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PORT, FORWARDED_PROTO};
use http::{HeaderMap, HeaderName, HeaderValue};
use ipnet::IpNet;
use ppp::{HeaderResult, v1, v2};
use std::io::{Error, Result};
use std::net::IpAddr;
use std::sync::OnceLock;
use tokio::io::{AsyncRead, AsyncReadExt};

/// The length of the shortest PROXY protocol header, `PROXY UNKNOWN\r\n`.
const MIN_HEADER_LEN: usize = 15;
/// The maximum length of a PROXY protocol v1 header.
const MAX_V1_LEN: usize = 107;

/// The origin of a request.
#[derive(Clone, Debug)]
pub struct Client {
    pub ip: IpAddr,
    /// The client IP, as the value of `X-Real-IP`.
    pub real_ip: HeaderValue,
    /// The addresses of the client and of the trusted proxies.
    pub forwarded_for: HeaderValue,
    /// Whether the client used TLS.
    pub is_secure: bool,
    /// The request's `Host`.
    pub host: HeaderValue,
    /// The host and port that a trusted proxy reports.
    pub forwarded_host: Option<HeaderValue>,
    pub forwarded_port: Option<HeaderValue>,
    /// The pod that has failed the request, or was slow.
    pub pod: OnceLock<String>,
}

/// Whether `X-Forwarded-Proto` names a scheme with TLS; `None` without the header.
pub fn reports_tls(headers: &HeaderMap) -> Option<bool> {
    let scheme = entries(headers, &FORWARDED_PROTO).next()?;
    Some(["https", "wss"].iter().any(|tls| tls.eq_ignore_ascii_case(scheme)))
}

impl Client {
    /// Creates a client from a connection's peer, with no host set.
    pub fn peer(ip: IpAddr, is_secure: bool) -> Self {
        let ip = ip.to_canonical();
        let text = HeaderValue::from_str(&ip.to_string()).expect("an address is ASCII");
        let real_ip = text.clone();
        let forwarded_for = text;
        let host = HeaderValue::from_static("");
        Client {
            ip,
            real_ip,
            forwarded_for,
            is_secure,
            host,
            forwarded_host: None,
            forwarded_port: None,
            pod: OnceLock::new(),
        }
    }

    /// Determines the client of a request that this peer sent.
    pub fn of_request(&self, headers: &HeaderMap, trusted: &[IpNet]) -> Self {
        if !is_in(trusted, self.ip) {
            return self.clone();
        }
        // Each proxy appends its peer. Entries before the last untrusted address are client-supplied and may be forged.
        let mut chain = vec![self.ip];
        for entry in entries(headers, &FORWARDED_FOR).rev() {
            let with_port = || entry.parse().map(|address: std::net::SocketAddr| address.ip());
            let Ok(ip) = entry.parse::<IpAddr>().or_else(|_| with_port()) else { break };
            chain.push(ip.to_canonical());
            if !is_in(trusted, ip) {
                break;
            }
        }
        let first = |name| entries(headers, &name).next().and_then(|text| text.parse().ok());
        let all = Vec::from_iter(chain.iter().rev().map(IpAddr::to_string)).join(", ");
        Client {
            forwarded_for: HeaderValue::from_str(&all).expect("addresses are ASCII"),
            forwarded_host: first(FORWARDED_HOST),
            forwarded_port: first(FORWARDED_PORT),
            ..Client::peer(chain[chain.len() - 1], reports_tls(headers).unwrap_or(self.is_secure))
        }
    }

    pub fn scheme(&self) -> &'static str {
        if self.is_secure { "https" } else { "http" }
    }

    /// The port in the client's URL, which differs from the listener's behind NAT.
    pub fn port(&self) -> HeaderValue {
        let in_host = || {
            let host = self.forwarded_host.as_ref().unwrap_or(&self.host);
            let (_, port) = host.to_str().ok()?.rsplit_once(':')?;
            port.parse::<u16>().ok().map(HeaderValue::from)
        };
        let default = || HeaderValue::from_static(if self.is_secure { "443" } else { "80" });
        self.forwarded_port.clone().or_else(in_host).unwrap_or_else(default)
    }
}

/// Whether one of the ranges contains an address.
pub fn is_in(ranges: &[IpNet], ip: IpAddr) -> bool {
    ranges.iter().any(|range| range.contains(&ip.to_canonical()))
}

/// The entries of a comma-separated header. A line that is not ASCII is an invalid entry.
fn entries<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> impl DoubleEndedIterator<Item = &'a str> + use<'a> {
    let entries =
        headers.get_all(name).iter().flat_map(|line| line.as_bytes().split(|b| *b == b','));
    entries.map(|entry| std::str::from_utf8(entry).unwrap_or("").trim())
}

/// Reads exactly one PROXY protocol header of version 1 or 2. Returns the client's address, or None for a proxy's
/// own connection, such as a health check.
pub async fn read_proxy_header(stream: &mut (impl AsyncRead + Unpin)) -> Result<Option<IpAddr>> {
    let mut header = vec![0; MIN_HEADER_LEN];
    stream.read_exact(&mut header).await?;
    if header.starts_with(v2::PROTOCOL_PREFIX) {
        header.push(stream.read_u8().await?);
        header.resize(16 + usize::from(u16::from_be_bytes([header[14], header[15]])), 0);
        stream.read_exact(&mut header[16..]).await?;
    }
    while header.starts_with(b"PROXY ") && !header.ends_with(b"\n") && header.len() < MAX_V1_LEN {
        header.push(stream.read_u8().await?);
    }
    match HeaderResult::parse(&header) {
        HeaderResult::V1(Ok(header)) => Ok(match header.addresses {
            v1::Addresses::Tcp4(addresses) => Some(addresses.source_address.into()),
            v1::Addresses::Tcp6(addresses) => Some(addresses.source_address.into()),
            v1::Addresses::Unknown => None,
        }),
        HeaderResult::V2(Ok(header)) => Ok(match (header.command, header.addresses) {
            (v2::Command::Proxy, v2::Addresses::IPv4(addresses)) => {
                Some(addresses.source_address.into())
            }
            (v2::Command::Proxy, v2::Addresses::IPv6(addresses)) => {
                Some(addresses.source_address.into())
            }
            _ => None,
        }),
        _ => Err(Error::other("a trusted proxy sent no valid PROXY protocol header")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_is_the_last_address_that_is_not_a_trusted_proxy() {
        let trusted = ["10.0.0.0/8".parse().unwrap()];
        for (peer, claimed, client, chain) in [
            ("192.0.2.9", "198.51.100.7", "192.0.2.9", "192.0.2.9"),
            ("::ffff:10.0.0.1", "198.51.100.7", "198.51.100.7", "198.51.100.7, 10.0.0.1"),
            (
                "10.0.0.1",
                "10.9.9.9, 192.0.2.1:55, 10.0.0.2",
                "192.0.2.1",
                "192.0.2.1, 10.0.0.2, 10.0.0.1",
            ),
            ("10.0.0.1", "é, 192.0.2.1", "192.0.2.1", "192.0.2.1, 10.0.0.1"),
            ("10.0.0.1", "192.0.2.1, unknown", "10.0.0.1", "10.0.0.1"),
        ] {
            let headers = [(FORWARDED_FOR, claimed), (FORWARDED_PROTO, "https")];
            let headers = HeaderMap::from_iter(
                headers.map(|(name, v)| (name, HeaderValue::from_bytes(v.as_bytes()).unwrap())),
            );
            let found = Client::peer(peer.parse().unwrap(), false).of_request(&headers, &trusted);
            assert_eq!(
                (found.ip.to_string().as_str(), found.forwarded_for.to_str().unwrap()),
                (client, chain)
            );
            assert_eq!(found.is_secure, peer != "192.0.2.9");
        }
    }

    #[tokio::test]
    async fn a_proxy_header_is_read_without_the_bytes_after_it() {
        let v2 = |rest: &[u8]| [v2::PROTOCOL_PREFIX, rest].concat();
        for (header, client) in [
            (b"PROXY TCP4 192.0.2.1 10.0.0.1 5000 80\r\n".to_vec(), Some("192.0.2.1")),
            (b"PROXY TCP6 2001:db8::1 ::1 5000 80\r\n".to_vec(), Some("2001:db8::1")),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (v2(&[0x21, 0x11, 0, 12, 192, 0, 2, 1, 10, 0, 0, 1, 0, 9, 0, 80]), Some("192.0.2.1")),
            (v2(&[0x20, 0, 0, 0]), None),
        ] {
            let bytes = [&header[..], b"GET"].concat();
            let mut rest = &bytes[..];
            let found = read_proxy_header(&mut rest).await.unwrap();
            assert_eq!((found, rest), (client.map(|ip| ip.parse().unwrap()), &b"GET"[..]));
        }
        for invalid in
            ["GET / HTTP/1.1\r\nhost: a\r\n\r\n", "PROXY TCP4 a b c d\r\n", "PROXY TCP4 1"]
        {
            assert!(read_proxy_header(&mut invalid.as_bytes()).await.is_err(), "{invalid}");
        }
    }
}
