//! The protocol between the agent and the proxy's process, on a Unix socket that only the agent can reach.
//!
//! Each connection has one [`Request`] and its response. A message is the length of its JSON, the number of its
//! descriptors, the JSON, and one byte with each descriptor. An agent replaces the proxy of another build, so only that
//! framing, [`Request::Attach`] and its [`Greeting`] must stay the same between releases.
//!
//! All calls block.

use crate::listeners::Socket;
use crate::sources::{Keys, Routes};
use crate::table::Backend;
use crate::upstream::Upstream;
use rkube_net::services::Name;
use rkube_wire::routes::RouteTest;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{Error, ErrorKind, IoSlice, IoSliceMut, Read, Result, Write};
use std::mem::MaybeUninit;
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

/// The agent does not trust the proxy, which parses what the internet sends.
pub const MAX_RESPONSE_BYTES: u32 = 16 << 20;
const MAX_LISTENERS: u32 = 4096;

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// The response is a [`Greeting`], with the listeners. The connection then stays open while both sides run.
    Attach,
    /// The response is `()`.
    Update(Box<Update>),
    /// Has one listener for each socket, and closes all others. The response is `()`.
    Listen(Vec<Socket>),
    /// Has the namespace of the Ingress. The response is a [`rkube_wire::routes::RouteOutcome`].
    Test(String, RouteTest),
    /// The response is a list of [`crate::Counts`].
    Counts,
    /// Has the name of a site. The response is a list of [`rkube_wire::requests::LoggedRequest`].
    LoggedRequests(Name),
}

#[derive(Serialize, Deserialize)]
pub struct Greeting {
    pub pid: i32,
    /// The port of each listener.
    pub ports: Vec<u16>,
}

/// A new configuration. What is `None` stays as it is.
#[derive(Serialize, Deserialize)]
pub struct Update {
    pub routes: Option<Arc<Routes>>,
    pub keys: Option<Keys>,
    pub upstreams: Vec<(Backend, Upstream)>,
}

pub fn send<'a>(
    mut stream: &UnixStream,
    message: &impl Serialize,
    listeners: impl IntoIterator<Item = &'a TcpListener>,
) -> Result<()> {
    let listeners = Vec::from_iter(listeners);
    let json = serde_json::to_vec(message)?;
    for length in [json.len(), listeners.len()] {
        stream.write_all(&u32::try_from(length).map_err(Error::other)?.to_be_bytes())?;
    }
    stream.write_all(&json)?;
    for listener in listeners {
        let descriptors = [listener.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        ancillary.push(SendAncillaryMessage::ScmRights(&descriptors));
        sendmsg(stream, &[IoSlice::new(&[0])], &mut ancillary, SendFlags::NOSIGNAL)?;
    }
    Ok(())
}

pub fn receive<T: DeserializeOwned>(
    mut stream: &UnixStream,
    max_bytes: u32,
) -> Result<(T, Vec<TcpListener>)> {
    let mut read_length = |max: u32| {
        let mut bytes = [0; 4];
        stream.read_exact(&mut bytes)?;
        let length = u32::from_be_bytes(bytes);
        if length > max { Err(Error::other("the message is too large")) } else { Ok(length) }
    };
    let json_bytes = read_length(max_bytes)?;
    let listener_count = read_length(MAX_LISTENERS)?;
    let mut json = Vec::new();
    stream.take(json_bytes.into()).read_to_end(&mut json)?;
    let listeners = (0..listener_count).map(|_| receive_listener(stream)).collect::<Result<_>>()?;
    Ok((serde_json::from_slice(&json)?, listeners))
}

fn receive_listener(stream: &UnixStream) -> Result<TcpListener> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    recvmsg(stream, &mut [IoSliceMut::new(&mut [0])], &mut ancillary, RecvFlags::CMSG_CLOEXEC)?;
    let descriptor = ancillary.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    descriptor.map(TcpListener::from).ok_or_else(|| ErrorKind::UnexpectedEof.into())
}
