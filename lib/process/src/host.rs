//! The name and IP address of the local machine, and whether this process runs in a user namespace.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// The name of a node or member: the configured name or, if that is empty, the lowercase hostname.
pub fn name(configured: &str) -> String {
    if !configured.is_empty() {
        return configured.into();
    }
    let host = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    host.unwrap_or_else(|| "localhost".into()).to_lowercase()
}

/// Whether this process runs in a user namespace other than the initial one, which maps all IDs.
pub fn in_user_namespace() -> bool {
    let map = std::fs::read_to_string("/proc/self/uid_map");
    map.is_ok_and(|map| !map.split_whitespace().eq(["0", "0", "4294967295"]))
}

/// The mask of effective capabilities in the text of `/proc/PID/status`.
pub fn effective_capabilities(status: &str) -> Option<u64> {
    let mask = status.lines().find_map(|line| line.strip_prefix("CapEff:"))?;
    u64::from_str_radix(mask.trim(), 16).ok()
}

/// The source address of the default route, preferring IPv4, or loopback if there is no default route. Sends no
/// packets.
pub fn address() -> IpAddr {
    let out: [IpAddr; 2] = [[192, 0, 2, 1].into(), [0x2001, 0xdb8, 0, 0, 0, 0, 0, 1].into()];
    let own = out.into_iter().find_map(|ip| address_towards((ip, 9).into()).ok());
    own.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

/// The source address that this machine uses to reach `target`. Sends no packets.
///
/// # Errors
///
/// If there is no route.
pub fn address_towards(target: SocketAddr) -> std::io::Result<IpAddr> {
    let socket = match target {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?,
    };
    socket.connect(target)?;
    Ok(socket.local_addr()?.ip())
}
