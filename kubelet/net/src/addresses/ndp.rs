//! Builds and parses IPv6 neighbor solicitations and advertisements (RFC 4861, RFC 4862).

use super::message::{Mac, Message, MessageKind, Received};
use socket2::SockFilter;
use std::net::Ipv6Addr;

/// The EtherType of all IPv6 traffic.
pub const ETHERTYPE: u16 = 0x86dd;
const ICMP: u8 = 58;
/// The hop limit of a packet that no router has forwarded.
const HOP_LIMIT: u8 = 255;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// Advertisement flags: the message is a reply; it overrides cached entries.
const SOLICITED: u8 = 0x40;
const OVERRIDE: u8 = 0x20;
/// The type and length of the target link-layer address option.
const TARGET_MAC_OPTION: [u8; 2] = [2, 1];
/// A nonce option (RFC 3971), which other hosts ignore. It distinguishes a node's announcement from a kernel's reply,
/// which is multicast as well.
const NODE_NONCE: [u8; 8] = *b"\x0e\x01rkube\0";
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// Frame offsets of the next header, the source address, the ICMP type, the target address and the options.
const NEXT_HEADER_OFFSET: usize = 20;
const SOURCE_OFFSET: usize = 22;
const ICMP_TYPE_OFFSET: usize = 54;
const TARGET_OFFSET: usize = 62;
const OPTIONS_OFFSET: usize = 78;

/// A BPF filter that drops all other IPv6 packets in the kernel.
pub const FILTER: [SockFilter; 7] = {
    const LOAD_BYTE: u16 = 0x30;
    const SKIP_IF_EQUAL: u16 = 0x15;
    const PASS_BYTES: u16 = 0x06;
    [
        SockFilter::new(LOAD_BYTE, 0, 0, NEXT_HEADER_OFFSET as u32),
        SockFilter::new(SKIP_IF_EQUAL, 0, 4, ICMP as u32),
        SockFilter::new(LOAD_BYTE, 0, 0, ICMP_TYPE_OFFSET as u32),
        SockFilter::new(SKIP_IF_EQUAL, 1, 0, SOLICITATION as u32),
        SockFilter::new(SKIP_IF_EQUAL, 0, 1, ADVERTISEMENT as u32),
        SockFilter::new(PASS_BYTES, 0, 0, u32::MAX),
        SockFilter::new(PASS_BYTES, 0, 0, 0),
    ]
};

/// The addresses of a sender or a receiver.
type HostAddresses = (Mac, Ipv6Addr);

/// The solicited-node multicast group of an address.
pub fn group_of(ip: Ipv6Addr) -> Ipv6Addr {
    Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0) | ip & Ipv6Addr::from_bits(0xff_ffff)
}

fn members(group: Ipv6Addr) -> HostAddresses {
    let [.., a, b, c, d] = group.octets();
    ([0x33, 0x33, a, b, c, d], group)
}

/// Builds a multicast frame of the given kind.
pub fn build(from: Mac, kind: MessageKind, ip: Ipv6Addr) -> Vec<u8> {
    match kind {
        MessageKind::Probe => {
            let unspecified = (from, Ipv6Addr::UNSPECIFIED);
            frame(unspecified, members(group_of(ip)), [SOLICITATION, 0], &ip.octets())
        }
        MessageKind::Reply => advertisement((from, ip), members(ALL_NODES), OVERRIDE, &[]),
        MessageKind::Announce => {
            advertisement((from, ip), members(ALL_NODES), OVERRIDE, &NODE_NONCE)
        }
    }
}

/// Parses a frame received on the interface `own`; `None` if it is not neighbor discovery.
pub fn parse(frame: &[u8], own: Mac) -> Option<Received> {
    let options = frame.get(OPTIONS_OFFSET..)?;
    if frame[NEXT_HEADER_OFFSET..SOURCE_OFFSET] != [ICMP, HOP_LIMIT] {
        return None;
    }
    let address = |at: usize| Some(Ipv6Addr::from(*frame[at..].first_chunk::<16>()?));
    let from = *frame[6..].first_chunk()?;
    let source = address(SOURCE_OFFSET)?;
    let ip = address(TARGET_OFFSET)?;
    let (kind, reply) = match frame[ICMP_TYPE_OFFSET] {
        SOLICITATION if source.is_unspecified() => {
            (Some(MessageKind::Probe), Some(build(own, MessageKind::Reply, ip)))
        }
        SOLICITATION => {
            (None, Some(advertisement((own, ip), (from, source), SOLICITED | OVERRIDE, &[])))
        }
        ADVERTISEMENT if options.chunks(8).any(|option| option == NODE_NONCE) => {
            (Some(MessageKind::Announce), None)
        }
        ADVERTISEMENT => (Some(MessageKind::Reply), None),
        _ => return None,
    };
    let message = kind.map(|word| Message { from, kind: word, ip: ip.into() });
    Some(Received { message, request: reply.map(|bytes| (ip.into(), bytes)) })
}

fn advertisement(from: HostAddresses, to: HostAddresses, flags: u8, options: &[u8]) -> Vec<u8> {
    let body = [&from.1.octets()[..], &TARGET_MAC_OPTION, &from.0, options].concat();
    frame(from, to, [ADVERTISEMENT, flags], &body)
}

fn frame(from: HostAddresses, to: HostAddresses, [kind, flags]: [u8; 2], body: &[u8]) -> Vec<u8> {
    let mut message = [&[kind, 0, 0, 0, flags, 0, 0, 0], body].concat();
    let length = (message.len() as u16).to_be_bytes();
    let ends = [from.1.octets(), to.1.octets()].concat();
    let sum = checksum(&[&ends[..], &length, &[0, ICMP], &message].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    let ethernet = [&to.0[..], &from.0, &ETHERTYPE.to_be_bytes()].concat();
    [&ethernet[..], &[0x60, 0, 0, 0], &length, &[ICMP, HOP_LIMIT], &ends, &message].concat()
}

/// The Internet checksum (RFC 1071) of an even number of bytes.
pub(crate) fn checksum(bytes: &[u8]) -> u16 {
    let add = |sum: u16, word: &[u8; 2]| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    };
    !bytes.as_chunks().0.iter().fold(0, add)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Mac = [2, 0, 0, 0, 0, 1];
    const OTHER: Mac = [2, 0, 0, 0, 0, 2];
    const IP: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0x1234, 0x5678);

    #[test]
    fn messages_round_trip_and_routed_ones_are_ignored() {
        for kind in [MessageKind::Probe, MessageKind::Reply, MessageKind::Announce] {
            let mut frame = build(OTHER, kind, IP);
            assert_eq!(
                parse(&frame, OWN).unwrap().message,
                Some(Message { from: OTHER, kind, ip: IP.into() })
            );
            assert!((0..OPTIONS_OFFSET).all(|end| parse(&frame[..end], OWN).is_none()));
            frame[SOURCE_OFFSET - 1] -= 1;
            assert_eq!(parse(&frame, OWN), None);
        }
    }

    #[test]
    fn client_solicitation_gets_a_reply_and_is_not_a_claim() {
        assert_eq!(group_of(IP).to_string(), "ff02::1:ff34:5678");
        let client = (OTHER, "fe80::2".parse().unwrap());
        let received =
            parse(&frame(client, members(group_of(IP)), [SOLICITATION, 0], &IP.octets()), OWN)
                .unwrap();
        let (wanted, reply) = received.request.unwrap();
        assert_eq!((received.message, wanted, &reply[..6]), (None, IP.into(), &OTHER[..]));
        assert_eq!(
            parse(&reply, OTHER).unwrap().message,
            Some(Message { from: OWN, kind: MessageKind::Reply, ip: wanted })
        );
    }
}
