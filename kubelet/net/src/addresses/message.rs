//! What machines say to each other of an address, be it by ARP or by neighbour discovery.

use std::net::IpAddr;

/// The address of a machine's device.
pub type Mac = [u8; 6];

/// What somebody says of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Word {
    /// Who has it? I don't.
    Asks,
    /// I have it, I say to one who asked or to whom I speak.
    Has,
    /// I have it, I say to all.
    Tells,
}

/// A message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message {
    /// Whose device says it.
    pub from: Mac,
    /// What.
    pub word: Word,
    /// Of which address.
    pub ip: IpAddr,
}

/// What a frame means.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heard {
    /// What its sender says of an address.
    pub message: Option<Message>,
    /// The address of which its sender wants to know who has it, and the frame which says that we do.
    pub question: Option<(IpAddr, Vec<u8>)>,
}
