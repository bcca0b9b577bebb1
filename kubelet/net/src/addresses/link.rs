//! The networks that this machine shares with others, and the packet sockets that send and receive ARP and NDP on them.

use super::message::{Mac, MessageKind, Received};
use super::{arp, ndp};
use crate::devices::is_inner;
use ipnet::IpNet;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{LinkAddr, SockaddrLike, SockaddrStorage, bind};
use socket2::{Domain, Protocol, Socket, Type};
use std::collections::{BTreeSet, HashMap};
use std::io::{self, Read, Write};
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use tokio::io::unix::AsyncFd;

/// An interface of this machine, and one network that it is on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The interface's name.
    pub name: String,
    pub mac: Mac,
    pub net: IpNet,
    device: LinkAddr,
}

/// Lists the links that can have other machines on them.
pub fn links() -> io::Result<Vec<Link>> {
    let all: Vec<InterfaceAddress> = getifaddrs()?.collect();
    let device = |found: &InterfaceAddress| {
        let address = *found.address.as_ref()?.as_link_addr()?;
        Some((found.interface_name.clone(), address))
    };
    let devices: HashMap<String, LinkAddr> = all.iter().filter_map(device).collect();
    let wanted = InterfaceFlags::IFF_UP | InterfaceFlags::IFF_BROADCAST;
    let link = |found: &InterfaceAddress| {
        let net = IpNet::with_netmask(ip(found.address?)?, ip(found.netmask?)?).ok()?.trunc();
        let device = *devices.get(&found.interface_name)?;
        let name = found.interface_name.clone();
        let has_others = found.flags.contains(wanted) && net.prefix_len() < net.max_prefix_len();
        let link = Link { mac: device.addr()?, name, net, device };
        (has_others && link.mac != Mac::default() && !is_inner(&link.name)).then_some(link)
    };
    Ok(all.iter().filter_map(link).collect())
}

fn ip(address: SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| v4.ip().into());
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| v6.ip().into()))
}

/// Sends and receives ARP or NDP messages on a link.
pub struct NeighborSocket {
    socket: AsyncFd<Socket>,
    link: Link,
    /// Holds the memberships of the IPv6 solicited-node multicast groups.
    member: Option<Socket>,
}

impl NeighborSocket {
    /// Opens a packet socket on the link.
    pub fn open(link: &Link) -> io::Result<Self> {
        let is_v6 = link.net.addr().is_ipv6();
        let ethertype = if is_v6 { ndp::ETHERTYPE } else { arp::ETHERTYPE };
        let protocol = Protocol::from(i32::from(ethertype.to_be()));
        let socket = Socket::new(Domain::PACKET, Type::RAW, Some(protocol))?;
        if is_v6 {
            socket.attach_filter(&ndp::FILTER)?;
        }
        socket.set_nonblocking(true)?;
        bind(socket.as_raw_fd(), &link.device as &dyn SockaddrLike)?;
        // The replacement is unsafe. A socket owns its descriptor and always returns the same one.
        #[expect(deprecated)]
        let socket = AsyncFd::new(socket)?;
        Ok(NeighborSocket { socket, link: link.clone(), member: None })
    }

    /// Joins the multicast groups for these addresses, because IPv6 solicitations are not broadcast.
    pub fn listen_for(&mut self, addresses: &BTreeSet<IpAddr>) -> io::Result<()> {
        let groups = addresses.iter().filter_map(|ip| match ip {
            IpAddr::V4(_) => None,
            IpAddr::V6(ip) => Some(ndp::group_of(*ip)),
        });
        let groups: BTreeSet<_> = groups.collect();
        if !groups.is_empty() {
            let member = Socket::new(Domain::IPV6, Type::DGRAM, None)?;
            for group in groups {
                member.join_multicast_v6(&group, self.link.device.ifindex() as u32)?;
            }
            self.member = Some(member);
        }
        Ok(())
    }

    /// Receives the next message. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the socket does, for example because the interface is gone.
    pub async fn next(&self) -> io::Result<Received> {
        loop {
            let mut frame = [0; 128];
            let mut ready = self.socket.readable().await?;
            let Ok(read) = ready.try_io(|socket| socket.get_ref().read(&mut frame)) else {
                continue;
            };
            let parse = if self.link.net.addr().is_ipv6() { ndp::parse } else { arp::parse };
            if let Some(received) = parse(&frame[..read?], self.link.mac) {
                return Ok(received);
            }
        }
    }

    /// Sends a frame. A failure is only logged, because requests and announcements are repeated.
    pub fn send(&self, frame: &[u8]) {
        if let Err(error) = self.socket.get_ref().write_all(frame) {
            tracing::debug!(%error, link = self.link.name, "failed to send an ARP or NDP frame");
        }
    }

    /// Broadcasts a message.
    pub fn broadcast(&self, kind: MessageKind, ip: IpAddr) {
        self.send(&match ip {
            IpAddr::V4(ip) => arp::build(self.link.mac, kind, ip),
            IpAddr::V6(ip) => ndp::build(self.link.mac, kind, ip),
        });
    }

    pub fn link(&self) -> &Link {
        &self.link
    }
}
