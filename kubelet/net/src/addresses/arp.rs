//! Builds and parses ARP frames (RFC 826, RFC 5227).

use super::message::{Heard, Mac, Message, Word};
use std::net::Ipv4Addr;

pub const ETHERTYPE: u16 = 0x0806;
const EVERYBODY: Mac = [0xff; 6];
const NOBODY: Mac = [0; 6];
/// The hardware and protocol types (Ethernet, IPv4) and their address lengths.
const KIND: [u8; 6] = [0, 1, 8, 0, 6, 4];
const REQUEST: [u8; 2] = [0, 1];
const REPLY: [u8; 2] = [0, 2];
/// The Ethernet header plus the ARP packet.
const LENGTH: usize = 14 + 28;

/// Builds a broadcast probe or announcement.
pub fn say(from: Mac, word: Word, ip: Ipv4Addr) -> Vec<u8> {
    let own = if word == Word::Asks { Ipv4Addr::UNSPECIFIED } else { ip };
    frame(EVERYBODY, REQUEST, (from, own), (NOBODY, ip))
}

/// Parses a frame received on the interface `own`; `None` if it is not ARP for IPv4.
pub fn hear(frame: &[u8], own: Mac) -> Option<Heard> {
    let packet = Packet::read(frame)?;
    let question = packet.wanted().map(|ip| (ip.into(), packet.answer(own)));
    Some(Heard { message: packet.message(), question })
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
        let message = frame.get(14..LENGTH).filter(|message| message[..6] == KIND)?;
        let ip = |at: usize| Some(Ipv4Addr::from(<[u8; 4]>::try_from(&message[at..at + 4]).ok()?));
        let from = (message[8..14].try_into().ok()?, ip(14)?);
        Some(Packet { from, about: ip(24)?, is_request: message[6..8] == REQUEST })
    }

    /// What the sender claims or probes about an address.
    fn message(&self) -> Option<Message> {
        let (from, own) = self.from;
        let (word, ip) = match (own.is_unspecified(), self.is_request) {
            (true, true) => (Word::Asks, self.about),
            (true, false) => return None,
            (false, _) if own == self.about => (Word::Tells, own),
            (false, _) => (Word::Has, own),
        };
        Some(Message { from, word, ip: ip.into() })
    }

    /// The address that the sender wants to resolve.
    fn wanted(&self) -> Option<Ipv4Addr> {
        (self.is_request && self.from.1 != self.about).then_some(self.about)
    }

    /// The reply that this interface has the requested address.
    fn answer(&self, own: Mac) -> Vec<u8> {
        frame(self.from.0, REPLY, (own, self.about), self.from)
    }
}

/// Builds a frame to `to`, with the sender's addresses `of` and the target's addresses `about`.
fn frame(to: Mac, kind: [u8; 2], of: (Mac, Ipv4Addr), about: (Mac, Ipv4Addr)) -> Vec<u8> {
    let (ethertype, own, other) = (ETHERTYPE.to_be_bytes(), of.1.octets(), about.1.octets());
    let parts: [&[u8]; 9] = [&to, &of.0, &ethertype, &KIND, &kind, &of.0, &own, &about.0, &other];
    parts.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(frame: &[u8]) -> Option<Message> {
        Packet::read(frame)?.message()
    }

    #[test]
    fn a_message_is_read_as_it_was_written() {
        let (from, ip) = ([2, 0, 0, 0, 0, 1], Ipv4Addr::new(192, 0, 2, 7));
        for word in [Word::Asks, Word::Tells] {
            let message = Message { from, word, ip: ip.into() };
            let frame = say(from, word, ip);
            assert_eq!(self::message(&frame), Some(message));
            assert!((0..LENGTH).all(|end| self::message(&frame[..end]).is_none()));
        }
    }

    #[test]
    fn who_asks_is_answered() {
        let (client, own) = ([2, 0, 0, 0, 0, 1], [2, 0, 0, 0, 0, 2]);
        let [from, ip] = [1, 7].map(|last| Ipv4Addr::new(192, 0, 2, last));
        let question = frame(EVERYBODY, REQUEST, (client, from), (NOBODY, ip));
        let asked = Packet::read(&question).unwrap();
        assert_eq!(asked.wanted(), Some(ip));
        let answer = asked.answer(own);
        assert_eq!(answer[..6], client);
        assert_eq!(message(&answer), Some(Message { from: own, word: Word::Has, ip: ip.into() }));
        let wanted = |frame: &[u8]| Packet::read(frame).unwrap().wanted();
        assert_eq!(wanted(&answer), None);
        assert_eq!(wanted(&say(own, Word::Tells, ip)), None);
    }

    #[test]
    fn an_answer_tells_who_has_the_address() {
        // A kernel's reply to a probe.
        let text =
            "ee0675899c05fe0f28534d8308060001080006040002fe0f28534d830a0900c8ee0675899c0500000000";
        let byte = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
        let frame: Vec<u8> = (0..text.len()).step_by(2).map(byte).collect();
        let from = [0xfe, 0x0f, 0x28, 0x53, 0x4d, 0x83];
        let wanted = Message { from, word: Word::Has, ip: [10, 9, 0, 200].into() };
        assert_eq!(self::message(&frame), Some(wanted));
    }
}
