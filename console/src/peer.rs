//! Identifies the user at the other end of a loopback connection.
//!
//! A browser receives the link as an argument, and on Linux every local user can read the arguments of every process.

use std::net::SocketAddr;

/// Whether the connection comes from a process of this process's user or of root, who can read its memory anyway.
#[cfg(target_os = "linux")]
pub fn is_owner(client: SocketAddr, server: SocketAddr) -> bool {
    let owner = ["/proc/net/tcp", "/proc/net/tcp6"]
        .into_iter()
        .filter_map(|path| std::fs::read_to_string(path).ok())
        .find_map(|table| table.lines().find_map(|line| owner_of(line, client, server)));
    owner.is_some_and(|uid| uid == 0 || uid == nix::unistd::getuid().as_raw())
}

/// Other systems have no such table. There, a link is protected only by its single use.
#[cfg(not(target_os = "linux"))]
pub fn is_owner(_: SocketAddr, _: SocketAddr) -> bool {
    true
}

/// The UID in a line of /proc/net/tcp, if the line describes the client's end of this connection.
#[cfg(target_os = "linux")]
fn owner_of(line: &str, client: SocketAddr, server: SocketAddr) -> Option<u32> {
    const ESTABLISHED: &str = "01";
    let is = |field: &str, address: SocketAddr| {
        let SocketAddr::V4(address) = address else { return false };
        let ip = u32::from_ne_bytes(address.ip().octets());
        let mapped = u32::from_ne_bytes([0, 0, 0xff, 0xff]);
        let text = format!("{ip:08X}:{:04X}", address.port());
        field == text || field == format!("{mapped:024X}{text}")
    };
    let [_, local, remote, state, _, _, _, uid, ..] = Vec::from_iter(line.split_whitespace())[..]
    else {
        return None;
    };
    // A socket that its process has closed is listed with the UID 0.
    (state == ESTABLISHED && is(local, client) && is(remote, server)).then(|| uid.parse().ok())?
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn only_an_open_connection_has_an_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let stream = TcpStream::connect(server).unwrap();
        let client = stream.local_addr().unwrap();
        assert!(is_owner(client, server));
        drop(stream);
        assert!(!is_owner(client, server));
    }
}
