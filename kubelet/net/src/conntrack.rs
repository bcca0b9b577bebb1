//! Deletes TCP and UDP conntrack entries through netlink.

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute, ConntrackMessage, IPTuple, ProtoTuple, Protocol, Status, Tuple,
};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use netlink_sys::Socket;
use nix::libc::NETLINK_NETFILTER;
use rkube_api::family::Family;
use std::io::{Error, ErrorKind, Result};
use std::net::{IpAddr, SocketAddr};

/// The addresses of a conntrack entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow {
    /// The original destination.
    pub original: SocketAddr,
    /// The source of replies, that is, the destination after NAT.
    pub translated: SocketAddr,
    pub kind: FlowKind,
}

/// The protocol and state of a conntrack entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlowKind {
    Udp,
    /// A TCP connection whose destination has not replied yet.
    Connecting,
    /// Any other TCP connection.
    Connected,
}

/// Deletes the entries for which `is_stale` holds, so that the next packet goes through NAT again. Returns how
/// many there were. Blocks.
pub fn delete(family: Family, is_stale: impl Fn(&Flow) -> bool) -> Result<usize> {
    let socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.connect(&netlink_sys::SocketAddr::new(0, 0))?;
    let mut stale = Vec::new();
    transact(&socket, family, ConntrackMessage::Get(Vec::new()), NLM_F_DUMP, |attributes| {
        let side = |original: bool| attributes.iter().find_map(|a| side(a, original));
        if let (Some((client, tuple)), Some((reply, _))) = (side(true), side(false)) {
            let has_reply = attributes.iter().any(
                |a| matches!(a, ConntrackAttribute::CtaStatus(s) if s.contains(Status::SeenReply)),
            );
            let kind = match (client.is_udp, has_reply) {
                (true, _) => FlowKind::Udp,
                (false, false) => FlowKind::Connecting,
                (false, true) => FlowKind::Connected,
            };
            let flow = Flow { original: client.to, translated: reply.from, kind };
            if is_stale(&flow) {
                stale.push(tuple.to_vec());
            }
        }
    })?;
    let count = stale.len();
    for tuple in stale {
        let delete = ConntrackMessage::Delete(vec![ConntrackAttribute::CtaTupleOrig(tuple)]);
        match transact(&socket, family, delete, NLM_F_ACK, |_| {}) {
            // The entry has already expired.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            outcome => outcome?,
        }
    }
    Ok(count)
}

/// Sends a request and reads the whole response.
fn transact(
    socket: &Socket,
    family: Family,
    request: ConntrackMessage,
    flags: u16,
    mut each: impl FnMut(&[ConntrackAttribute]),
) -> Result<()> {
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | flags;
    let family = match family {
        Family::V4 => NetfilterProtoFamily::IPv4,
        Family::V6 => NetfilterProtoFamily::IPv6,
    };
    let family = NetfilterHeader::new(family, 0, 0);
    let payload = NetlinkPayload::from(NetfilterMessage::new(family, request));
    let mut message = NetlinkMessage::new(header, payload);
    message.finalize();
    let mut buffer = vec![0; message.buffer_len()];
    message.serialize(&mut buffer);
    socket.send(&buffer, 0)?;
    loop {
        let (response, _) = socket.recv_from_full()?;
        let mut rest = &response[..];
        while !rest.is_empty() {
            let message =
                NetlinkMessage::<NetfilterMessage>::deserialize(rest).map_err(Error::other)?;
            match &message.payload {
                NetlinkPayload::Done(_) => return Ok(()),
                NetlinkPayload::Error(error) => match error.code {
                    None => return Ok(()),
                    Some(_) => return Err(error.to_io()),
                },
                NetlinkPayload::InnerMessage(NetfilterMessage {
                    inner: NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)),
                    ..
                }) => each(attributes),
                _ => {}
            }
            // Messages are aligned to four bytes.
            let length = (message.header.length as usize).next_multiple_of(4).max(4);
            rest = rest.get(length..).unwrap_or_default();
        }
    }
}

/// One direction of a conntrack entry.
struct AddressPair {
    from: SocketAddr,
    to: SocketAddr,
    is_udp: bool,
}

/// Parses the original or the reply tuple, if the attribute is that tuple and its protocol is TCP or UDP.
fn side(attribute: &ConntrackAttribute, original: bool) -> Option<(AddressPair, &[Tuple])> {
    let tuple = match attribute {
        ConntrackAttribute::CtaTupleOrig(tuple) if original => tuple,
        ConntrackAttribute::CtaTupleReply(tuple) if !original => tuple,
        _ => return None,
    };
    let mut from = None::<IpAddr>;
    let mut to = None::<IpAddr>;
    let mut protocol = None;
    let mut from_port = None;
    let mut to_port = None;
    for part in tuple {
        match part {
            Tuple::Ip(addresses) => addresses.iter().for_each(|address| match address {
                IPTuple::SourceAddress(ip) => from = Some(*ip),
                IPTuple::DestinationAddress(ip) => to = Some(*ip),
                _ => {}
            }),
            Tuple::Proto(parts) => parts.iter().for_each(|part| match part {
                ProtoTuple::Protocol(number) => protocol = Some(*number),
                ProtoTuple::SourcePort(port) => from_port = Some(*port),
                ProtoTuple::DestinationPort(port) => to_port = Some(*port),
                _ => {}
            }),
            _ => {}
        }
    }
    let side = AddressPair {
        from: SocketAddr::new(from?, from_port?),
        to: SocketAddr::new(to?, to_port?),
        is_udp: protocol == Some(Protocol::Udp),
    };
    (side.is_udp || protocol == Some(Protocol::Tcp)).then_some((side, tuple))
}
