//! ICMP echo, which the other machine's kernel responds to whether or not its processes run.

use crate::addresses::ndp::checksum;
use socket2::{Domain, Protocol, Socket, Type};
use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, SocketAddr};

/// The types of an echo request and its reply.
const ICMP_TYPES: [u8; 2] = [8, 0];
const ICMPV6_TYPES: [u8; 2] = [128, 129];
/// The most packets that one call reads.
const MAX_READS: usize = 64;

/// A socket for probes of one address. It never blocks. The kernel delivers only that address's packets to it, so no
/// pod can fill its buffer.
pub struct Echo {
    socket: Socket,
    is_ipv4: bool,
}

impl Echo {
    /// Opens a raw socket, which requires `CAP_NET_RAW`.
    pub fn open(from: IpAddr, to: IpAddr) -> io::Result<Self> {
        let is_ipv4 = to.is_ipv4();
        let to = SocketAddr::new(to, 0);
        let protocol = if is_ipv4 { Protocol::ICMPV4 } else { Protocol::ICMPV6 };
        let socket = Socket::new(Domain::for_address(to), Type::RAW, Some(protocol))?;
        socket.set_nonblocking(true)?;
        socket.bind(&SocketAddr::new(from, 0).into())?;
        socket.connect(&to.into())?;
        Ok(Echo { socket, is_ipv4 })
    }

    fn types(&self) -> [u8; 2] {
        if self.is_ipv4 { ICMP_TYPES } else { ICMPV6_TYPES }
    }

    /// Sends a request. One that cannot be sent is like one that is lost.
    pub fn send(&self) {
        self.send_packet_of(0);
    }

    /// Sends a request whose IP packet has this many bytes, or the fewest possible. The reply has the same size.
    pub fn send_packet_of(&self, bytes: u32) {
        let mut message = vec![self.types()[0], 0, 0, 0, b'r', b'k', 0, 0];
        let header_bytes = if self.is_ipv4 { 20 } else { 40 };
        message.resize(message.len().max(bytes.saturating_sub(header_bytes) as usize), 0);
        // The kernel replaces the checksum of ICMPv6.
        let sum = checksum(&message);
        message[2..4].copy_from_slice(&sum.to_be_bytes());
        let _ = self.socket.send(&message);
    }

    /// Whether a reply has arrived since the last call. The other node's own requests do not count, because they prove
    /// only one direction.
    pub fn take_reply(&self) -> bool {
        let mut packet = [0; 64];
        let mut has_reply = false;
        for _ in 0..MAX_READS {
            match (&self.socket).read(&mut packet) {
                Ok(length) => {
                    // Only IPv4 delivers the IP header.
                    let header = if self.is_ipv4 { usize::from(packet[0] & 0xf) * 4 } else { 0 };
                    has_reply |= packet[..length].get(header) == Some(&self.types()[1]);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // An ICMP error about an earlier request.
                Err(_) => {}
            }
        }
        has_reply
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn kernel_replies_in_both_ip_families() {
        for address in ["127.0.0.77", "::1"] {
            let address = address.parse().unwrap();
            let echo = Echo::open(address, address).unwrap();
            assert!(!echo.take_reply());
            echo.send();
            rkube_testing::eventually("a reply", || echo.take_reply()).await;
            assert!(!echo.take_reply());
        }
    }
}
