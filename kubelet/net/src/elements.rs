//! Changes the elements of nftables maps through netlink.
//!
//! `nft` takes milliseconds to start, reads every chain of the machine before it sends a change, and waits for an RCU
//! grace period when it closes its socket. A socket that stays open has none of these costs.

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_netfilter::nftables::{
    DataAttribute, ListAttribute, NfTablesMessage, SetElementAttribute, SetElementList,
    SetElementMessage,
};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use netlink_sys::{Socket, SocketAddr};
use nix::libc::NETLINK_NETFILTER;
use rkube_api::family::Family;
use std::io::{Error, Result};

/// The most changes in one transaction, which must fit into the socket's default send buffer.
pub const MAX_CHANGES: usize = 512;
/// The ID of the nftables subsystem.
const SUBSYSTEM: u16 = 10;

/// Adds an element to a map, or deletes the element if there is no `value`.
pub struct ElementChange {
    pub map: String,
    pub key: Vec<u8>,
    pub value: Option<Vec<u8>>,
}

/// A key or a value of several fields, each in network byte order. The kernel aligns them to four bytes.
pub fn concatenation(fields: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for field in fields {
        bytes.extend(*field);
        bytes.resize(bytes.len().next_multiple_of(4), 0);
    }
    bytes
}

/// A netlink socket for nftables transactions.
#[derive(Debug)]
pub struct ElementWriter(Socket);

impl ElementWriter {
    pub fn open() -> Result<Self> {
        let socket = Socket::new(NETLINK_NETFILTER)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        Ok(ElementWriter(socket))
    }

    /// Applies one or more changes to a table in one transaction. Blocks. A failure closes the socket, which may hold
    /// further errors.
    pub fn commit(self, family: Family, table: &str, changes: Vec<ElementChange>) -> Result<Self> {
        let family = match family {
            Family::V4 => NetfilterProtoFamily::IPv4,
            Family::V6 => NetfilterProtoFamily::IPv6,
        };
        let mut batch = Vec::new();
        append(&mut batch, family, ControlMessage::BatchBegin, 0);
        let count = changes.len();
        for (number, change) in (1..).zip(changes) {
            let (message, flags) = request(table, change);
            let ack = if number == count { NLM_F_ACK } else { 0 };
            append(&mut batch, family, message, flags | ack);
        }
        append(&mut batch, family, ControlMessage::BatchEnd, 0);
        self.0.send(&batch, 0)?;
        // The kernel responds after the transaction, and any error precedes the acknowledgment of the last change.
        let (response, _) = self.0.recv_from_full()?;
        let response = NetlinkMessage::<NetfilterMessage>::deserialize(&response);
        match response.map_err(Error::other)?.payload {
            NetlinkPayload::Error(error) if error.code.is_some() => Err(error.to_io()),
            NetlinkPayload::Error(_) => Ok(self),
            other => Err(Error::other(format!("unexpected response: {other:?}"))),
        }
    }
}

/// The message for a change, with its flags.
fn request(table: &str, change: ElementChange) -> (NfTablesMessage, u16) {
    let is_added = change.value.is_some();
    let mut element = vec![SetElementAttribute::Key(DataAttribute::Value(change.key))];
    element.extend(change.value.map(DataAttribute::Value).map(SetElementAttribute::Data));
    let attributes = vec![
        SetElementList::Table(table.into()),
        SetElementList::Set(change.map),
        SetElementList::Elements(vec![ListAttribute::Element(element)]),
    ];
    if is_added {
        (NfTablesMessage::NewSetElement(SetElementMessage { attributes }), NLM_F_CREATE)
    } else {
        (NfTablesMessage::DeleteSetElement(SetElementMessage { attributes }), 0)
    }
}

fn append(
    batch: &mut Vec<u8>,
    family: NetfilterProtoFamily,
    message: impl Into<NetfilterMessageInner>,
    flags: u16,
) {
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | flags;
    let payload = NetfilterMessage::new(NetfilterHeader::new(family, 0, SUBSYSTEM), message);
    let mut message = NetlinkMessage::new(header, NetlinkPayload::from(payload));
    message.finalize();
    let start = batch.len();
    batch.resize(start + message.buffer_len(), 0);
    message.serialize(&mut batch[start..]);
}
