//! The machine that the process runs on.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// What a node or member is called: as it was told, or as the machine.
pub fn name(told: &str) -> String {
    if !told.is_empty() {
        return told.into();
    }
    let host = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    host.unwrap_or_else(|| "localhost".into()).to_lowercase()
}

/// The address that the way out of this machine begins with, of IPv4 if it has both; loopback if there is none.
/// Nothing is sent.
pub fn address() -> IpAddr {
    let out: [IpAddr; 2] = [[192, 0, 2, 1].into(), [0x2001, 0xdb8, 0, 0, 0, 0, 0, 1].into()];
    let own = out.into_iter().find_map(|ip| address_towards((ip, 9).into()).ok());
    own.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

/// This machine's address on the way to another one. Nothing is sent.
///
/// # Errors
/// If there is no way.
pub fn address_towards(target: SocketAddr) -> std::io::Result<IpAddr> {
    let socket = match target {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?,
    };
    socket.connect(target)?;
    Ok(socket.local_addr()?.ip())
}
