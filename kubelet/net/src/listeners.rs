//! Finds the ports on which local processes listen.

use crate::nft::Protocol;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The kernel's socket tables, each with the state of a server socket: listening for TCP, unconnected for UDP.
const TABLES: [(&str, Protocol, &str); 4] = [
    ("tcp", Protocol::Tcp, "0A"),
    ("tcp6", Protocol::Tcp, "0A"),
    ("udp", Protocol::Udp, "07"),
    ("udp6", Protocol::Udp, "07"),
];

/// The subset of `ports` on which a process listens, at one of `addresses` or at all addresses. An unreadable table
/// counts as empty.
pub fn taken(ports: &BTreeSet<(Protocol, u16)>, addresses: &[IpAddr]) -> BTreeSet<(Protocol, u16)> {
    let mut taken = BTreeSet::new();
    for (table, protocol, state) in TABLES {
        if ports.iter().any(|(wanted, _)| *wanted == protocol) {
            let text = std::fs::read_to_string(format!("/proc/thread-self/net/{table}"));
            let found = listening(&text.unwrap_or_default(), state, addresses);
            taken.extend(found.into_iter().map(|port| (protocol, port)));
        }
    }
    &taken & ports
}

/// The ports of the sockets in this state that receive traffic for `addresses`.
fn listening(table: &str, state: &str, addresses: &[IpAddr]) -> BTreeSet<u16> {
    let ports = table.lines().skip(1).filter_map(|line| {
        let mut words = line.split_whitespace().skip(1);
        let (address, port) = words.next()?.rsplit_once(':')?;
        let address = parse_address(address)?;
        let matches =
            words.nth(1)? == state && (address.is_unspecified() || addresses.contains(&address));
        matches.then(|| u16::from_str_radix(port, 16).ok()).flatten()
    });
    ports.collect()
}

/// Parses an address that the kernel prints as 32-bit hexadecimal words in host byte order.
fn parse_address(hex: &str) -> Option<IpAddr> {
    let mut bytes = Vec::new();
    for start in (0..hex.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(hex.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let v4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    let address = v4.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from));
    Some(address.ok()?.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listeners_at_the_wildcard_or_a_node_address_count() {
        let table = "  sl  local_address rem_address   st tx_queue
   0: 00000000:0050 00000000:0000 0A 00000000:00000000 00:00000000 00000000
   1: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000
   2: 0B00630A:01BB 0100630A:C350 01 00000000:00000000 00:00000000 00000000
   3: 0B00630A:0051 00000000:0000 0A 00000000:00000000 00:00000000 00000000
   4: 017AA8C0:0035 00000000:0000 0A 00000000:00000000 00:00000000 00000000
   5: 000000FD00000000000000000B000000:0052 00000000000000000000000000000000:0000 0A 0
   6: 0000000000000000FFFF00000B00630A:0053 00000000000000000000000000000000:0000 0A 0\n";
        let addresses = ["10.99.0.11", "fd00::b"].map(|ip| ip.parse().unwrap());
        assert_eq!(Vec::from_iter(listening(table, "0A", &addresses)), [80, 81, 82, 83]);
    }
}
