//! Address resolution messages, common to ARP and IPv6 neighbor discovery.

use std::net::IpAddr;

/// A MAC address.
pub type Mac = [u8; 6];

/// What a message states about an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageKind {
    /// The sender does not have the address and checks whether any machine does.
    Probe,
    /// The sender has the address: a reply, or a request that it sends from that address.
    Reply,
    /// The sender announces to all machines that it has the address.
    Announce,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message {
    /// The sender.
    pub from: Mac,
    pub kind: MessageKind,
    /// The address that the message is about.
    pub ip: IpAddr,
}

/// A parsed frame.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Received {
    /// What the sender claims or probes.
    pub message: Option<Message>,
    /// The address that the sender wants to resolve, and the reply to send if this node holds it.
    pub request: Option<(IpAddr, Vec<u8>)>,
}
