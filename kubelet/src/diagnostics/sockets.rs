//! Finds the sockets on which containers listen, in `/proc`.
//!
//! The tables of a network namespace also hold sockets of others: the node's for a `hostNetwork` pod, and the agent's
//! embedded DNS server. A socket therefore counts only if a process of the container has it open.

use rkube_wire::diagnostics::{PodDiagnostics, Protocol, Socket};
use std::collections::{BTreeSet, HashSet};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, ErrorKind};
use std::net::IpAddr;
use std::path::Path;

/// Bounds the work of one request. The sockets of a pod with more open files are unknown.
const MAX_DESCRIPTORS: usize = 200_000;
const TABLES: [(&str, Protocol); 4] = [
    ("tcp", Protocol::Tcp),
    ("tcp6", Protocol::Tcp),
    ("udp", Protocol::Udp),
    ("udp6", Protocol::Udp),
];
/// The kernel's `TCP_LISTEN`.
pub const LISTENING: &str = "0A";
/// The kernel's `TCP_CLOSE`, the state of a UDP socket without a peer.
const UNCONNECTED: &str = "07";

/// The sockets of containers, each given by its name and its processes. `None` unless the result is complete.
pub fn listening(proc: &Path, containers: &[(&str, Vec<i32>)]) -> Option<Vec<Socket>> {
    let mut found = BTreeSet::new();
    let mut budget = MAX_DESCRIPTORS;
    for (container, pids) in containers {
        let dirs = Vec::from_iter(pids.iter().map(|pid| proc.join(pid.to_string())));
        let inodes = socket_inodes(dirs.iter().map(|dir| dir.as_path()), &mut budget)?;
        // A process may have exited since it was listed.
        let rows = dirs.iter().find_map(|dir| listeners(&dir.join("net")))?;
        let own = rows.into_iter().filter(|row| inodes.contains(&row.inode));
        found.extend(own.map(|Row { protocol, address, port, .. }| Socket {
            protocol,
            port,
            address,
            container: (*container).to_owned(),
        }));
    }
    let is_known = !containers.is_empty() && found.len() <= PodDiagnostics::MAX_SOCKETS;
    is_known.then(|| found.into_iter().collect())
}

fn socket_inodes<'a>(
    processes: impl Iterator<Item = &'a Path>,
    budget: &mut usize,
) -> Option<HashSet<u64>> {
    let mut inodes = HashSet::new();
    for process in processes {
        let descriptors = match fs::read_dir(process.join("fd")) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return None,
            listed => listed.into_iter().flatten().flatten(),
        };
        for descriptor in descriptors {
            *budget = budget.checked_sub(1)?;
            match fs::read_link(descriptor.path()) {
                Ok(target) => inodes.extend(socket_inode(&target)),
                Err(error) if error.kind() == ErrorKind::PermissionDenied => return None,
                Err(_) => {}
            }
        }
    }
    Some(inodes)
}

fn socket_inode(target: &Path) -> Option<u64> {
    target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}

struct Row {
    protocol: Protocol,
    address: IpAddr,
    port: u16,
    inode: u64,
}

/// The listening sockets in the tables of a network namespace.
fn listeners(net: &Path) -> Option<Vec<Row>> {
    let mut rows = Vec::new();
    for (table, protocol) in TABLES {
        let file = match File::open(net.join(table)) {
            // The kernel has no IPv6.
            Err(_) if table.ends_with('6') => continue,
            opened => opened.ok()?,
        };
        for line in BufReader::new(file).lines().skip(1) {
            let line = line.ok()?;
            let fields = Vec::from_iter(line.split_whitespace());
            let [_, local, _, state, _, _, _, _, _, inode, ..] = fields[..] else { return None };
            match (protocol, state) {
                (Protocol::Tcp, LISTENING) | (Protocol::Udp, UNCONNECTED) => {
                    let (address, port) = endpoint(local)?;
                    rows.push(Row { protocol, address, port, inode: inode.parse().ok()? });
                }
                // The kernel lists listeners before connections, of which there may be millions.
                (Protocol::Tcp, _) => break,
                (Protocol::Udp, _) => {}
            }
        }
    }
    Some(rows)
}

/// Parses `ADDRESS:PORT` in hexadecimal. The address consists of 32-bit words in the host's byte order.
fn endpoint(text: &str) -> Option<(IpAddr, u16)> {
    let (hex, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..hex.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(hex.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let address = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some((address.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream, UdpSocket};
    use std::process::{Command, Stdio};

    #[test]
    fn only_listeners_of_the_given_processes_are_reported() {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(tcp.local_addr().unwrap()).unwrap();
        let own = [("app", vec![i32::MAX, std::process::id() as i32])];
        let found = listening(Path::new("/proc"), &own).unwrap();
        let has = |protocol, at: std::net::SocketAddr| {
            let container = "app".to_owned();
            found.contains(&Socket { protocol, port: at.port(), address: at.ip(), container })
        };
        assert!(has(Protocol::Tcp, tcp.local_addr().unwrap()), "{found:?}");
        assert!(has(Protocol::Udp, udp.local_addr().unwrap()), "{found:?}");
        assert!(!has(Protocol::Tcp, client.local_addr().unwrap()), "{found:?}");

        let mut neighbor = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let other = listening(Path::new("/proc"), &[("other", vec![neighbor.id() as i32])]);
        neighbor.wait().unwrap();
        let port = tcp.local_addr().unwrap().port();
        assert!(other.unwrap().iter().all(|socket| socket.port != port));
    }

    #[test]
    fn sockets_are_unknown_without_a_process() {
        for containers in [vec![], vec![("app", vec![])], vec![("app", vec![i32::MAX])]] {
            assert_eq!(listening(Path::new("/proc"), &containers), None);
        }
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn addresses_are_parsed() {
        for (text, address, port) in [
            ("0100007F:1F90", "127.0.0.1", 8080),
            ("00000000000000000000000000000000:0050", "::", 80),
            ("00000000000000000000000001000000:0050", "::1", 80),
            ("0000000000000000FFFF00000100007F:0035", "127.0.0.1", 53),
        ] {
            assert_eq!(endpoint(text), Some((address.parse().unwrap(), port)));
        }
        assert_eq!(endpoint("7F:0050"), None);
    }
}
