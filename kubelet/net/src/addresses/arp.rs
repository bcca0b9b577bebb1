//! Builds and parses ARP frames (RFC 826, RFC 5227).

use super::message::{Mac, Message, MessageKind, Received};
use std::net::Ipv4Addr;

pub const ETHERTYPE: u16 = 0x0806;
const BROADCAST: Mac = [0xff; 6];
const ZERO_MAC: Mac = [0; 6];
/// The hardware and protocol types (Ethernet, IPv4) and their address lengths.
const ETHERNET_IPV4_HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];
const REQUEST: [u8; 2] = [0, 1];
const REPLY: [u8; 2] = [0, 2];
/// The Ethernet header plus the ARP packet.
const FRAME_LEN: usize = 14 + 28;

/// Builds a broadcast probe or announcement.
pub fn build(from: Mac, kind: MessageKind, ip: Ipv4Addr) -> Vec<u8> {
    let own = if kind == MessageKind::Probe { Ipv4Addr::UNSPECIFIED } else { ip };
    frame(BROADCAST, REQUEST, (from, own), (ZERO_MAC, ip))
}

/// Parses a frame received on the interface `own`; `None` if it is not ARP for IPv4.
pub fn parse(frame: &[u8], own: Mac) -> Option<Received> {
    let packet = Packet::read(frame)?;
    let question = packet.wanted().map(|ip| (ip.into(), packet.reply(own)));
    Some(Received { message: packet.message(), request: question })
}

/// An ARP packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Packet {
    /// The sender's MAC and IP address. The IP may be unspecified.
    from: (Mac, Ipv4Addr),
    /// The target IP address.
    about: Ipv4Addr,
    is_request: bool,
}

impl Packet {
    /// Parses a frame; `None` if it is not ARP for IPv4.
    fn read(frame: &[u8]) -> Option<Self> {
        let message =
            frame.get(14..FRAME_LEN).filter(|message| message[..6] == ETHERNET_IPV4_HEADER)?;
        let ip = |at: usize| Some(Ipv4Addr::from(<[u8; 4]>::try_from(&message[at..at + 4]).ok()?));
        let from = (message[8..14].try_into().ok()?, ip(14)?);
        Some(Packet { from, about: ip(24)?, is_request: message[6..8] == REQUEST })
    }

    /// What the sender claims or probes about an address.
    fn message(&self) -> Option<Message> {
        let (from, own) = self.from;
        let (kind, ip) = match (own.is_unspecified(), self.is_request) {
            (true, true) => (MessageKind::Probe, self.about),
            (true, false) => return None,
            (false, _) if own == self.about => (MessageKind::Announce, own),
            (false, _) => (MessageKind::Reply, own),
        };
        Some(Message { from, kind, ip: ip.into() })
    }

    /// The address that the sender wants to resolve.
    fn wanted(&self) -> Option<Ipv4Addr> {
        (self.is_request && self.from.1 != self.about).then_some(self.about)
    }

    /// The reply that this interface has the requested address.
    fn reply(&self, own: Mac) -> Vec<u8> {
        frame(self.from.0, REPLY, (own, self.about), self.from)
    }
}

/// Builds a frame to `to`, with the sender's addresses `of` and the target's addresses `about`.
fn frame(to: Mac, kind: [u8; 2], of: (Mac, Ipv4Addr), about: (Mac, Ipv4Addr)) -> Vec<u8> {
    let ethertype = ETHERTYPE.to_be_bytes();
    let own = of.1.octets();
    let other = about.1.octets();
    let parts: [&[u8]; 9] =
        [&to, &of.0, &ethertype, &ETHERNET_IPV4_HEADER, &kind, &of.0, &own, &about.0, &other];
    parts.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(frame: &[u8]) -> Option<Message> {
        Packet::read(frame)?.message()
    }

    #[test]
    fn messages_round_trip() {
        let from = [2, 0, 0, 0, 0, 1];
        let ip = Ipv4Addr::new(192, 0, 2, 7);
        for kind in [MessageKind::Probe, MessageKind::Announce] {
            let message = Message { from, kind, ip: ip.into() };
            let frame = build(from, kind, ip);
            assert_eq!(self::message(&frame), Some(message));
            assert!((0..FRAME_LEN).all(|end| self::message(&frame[..end]).is_none()));
        }
    }

    #[test]
    fn request_gets_a_reply() {
        let client = [2, 0, 0, 0, 0, 1];
        let own = [2, 0, 0, 0, 0, 2];
        let [from, ip] = [1, 7].map(|last| Ipv4Addr::new(192, 0, 2, last));
        let question = frame(BROADCAST, REQUEST, (client, from), (ZERO_MAC, ip));
        let request = Packet::read(&question).unwrap();
        assert_eq!(request.wanted(), Some(ip));
        let reply = request.reply(own);
        assert_eq!(reply[..6], client);
        assert_eq!(
            message(&reply),
            Some(Message { from: own, kind: MessageKind::Reply, ip: ip.into() })
        );
        let wanted = |frame: &[u8]| Packet::read(frame).unwrap().wanted();
        assert_eq!(wanted(&reply), None);
        assert_eq!(wanted(&build(own, MessageKind::Announce, ip)), None);
    }

    #[test]
    fn reply_identifies_the_address_owner() {
        // A kernel's reply to a probe.
        let text =
            "ee0675899c05fe0f28534d8308060001080006040002fe0f28534d830a0900c8ee0675899c0500000000";
        let byte = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
        let frame: Vec<u8> = (0..text.len()).step_by(2).map(byte).collect();
        let from = [0xfe, 0x0f, 0x28, 0x53, 0x4d, 0x83];
        let wanted = Message { from, kind: MessageKind::Reply, ip: [10, 9, 0, 200].into() };
        assert_eq!(self::message(&frame), Some(wanted));
    }
}
