//! Transparent sockets (`IP_TRANSPARENT`), which handle addresses and ports that they are not bound to, and marked
//! sockets to endpoints.

use super::MARK;
use nix::sys::socket::{SockaddrIn, SockaddrIn6, SockaddrStorage, setsockopt, sockopt};
use std::io::{Error, Result};
use std::net::{IpAddr, SocketAddr, UdpSocket as PlainSocket};
use std::os::fd::AsFd;
use tokio::net::{TcpSocket, TcpStream, UdpSocket};

/// A transparent TCP socket.
pub fn tcp(ip: IpAddr) -> Result<TcpSocket> {
    let socket = if ip.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    setsockopt(&socket.as_fd(), sockopt::IpTransparent, &true)?;
    Ok(socket)
}

/// Connects to an endpoint.
pub async fn connect(to: SocketAddr) -> Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    setsockopt(&socket.as_fd(), sockopt::Mark, &MARK)?;
    socket.connect(to).await
}

/// A transparent UDP socket at `at`, even if that is in use. It reports each datagram's original destination.
pub fn udp(at: SocketAddr) -> Result<UdpSocket> {
    use nix::sys::socket::{AddressFamily, SockFlag, SockType, bind, socket};
    let family = if at.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let new = socket(family, SockType::Datagram, flags, None)?;
    setsockopt(&new, sockopt::IpTransparent, &true)?;
    setsockopt(&new, sockopt::ReuseAddr, &true)?;
    match at {
        SocketAddr::V4(_) => setsockopt(&new, sockopt::Ipv4OrigDstAddr, &true)?,
        SocketAddr::V6(_) => setsockopt(&new, sockopt::Ipv6OrigDstAddr, &true)?,
    }
    bind(std::os::fd::AsRawFd::as_raw_fd(&new), &SockaddrStorage::from(at))?;
    UdpSocket::from_std(PlainSocket::from(new))
}

/// A UDP socket that is connected to an endpoint.
pub async fn udp_to(to: SocketAddr) -> Result<UdpSocket> {
    let any: SocketAddr =
        if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }.parse().map_err(Error::other)?;
    let socket = UdpSocket::bind(any).await?;
    setsockopt(&socket.as_fd(), sockopt::Mark, &MARK)?;
    socket.connect(to).await?;
    Ok(socket)
}

/// Receives a datagram, and returns its length, source and original destination.
pub fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> Result<(usize, SocketAddr, SocketAddr)> {
    use nix::sys::socket::{ControlMessageOwned as Control, MsgFlags, recvmsg};
    let mut space = nix::cmsg_space!(nix::libc::sockaddr_in6, nix::libc::sockaddr_in);
    let mut parts = [std::io::IoSliceMut::new(buffer)];
    let fd = std::os::fd::AsRawFd::as_raw_fd(socket);
    let got = recvmsg::<SockaddrStorage>(fd, &mut parts, Some(&mut space), MsgFlags::empty())?;
    let from = got.address.as_ref().and_then(address);
    let to = got.cmsgs()?.find_map(|control| match control {
        Control::Ipv4OrigDstAddr(to) => Some(SocketAddr::V4(SockaddrIn::from(to).into())),
        Control::Ipv6OrigDstAddr(to) => Some(SocketAddr::V6(SockaddrIn6::from(to).into())),
        _ => None,
    });
    let missing =
        || Error::other("received a datagram without a source or original destination address");
    Ok((got.bytes, from.ok_or_else(missing)?, to.ok_or_else(missing)?))
}

fn address(address: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| SocketAddr::V4((*v4).into()));
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| SocketAddr::V6((*v6).into())))
}
