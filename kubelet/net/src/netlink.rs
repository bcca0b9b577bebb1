//! Receives netlink multicast notifications from the kernel.

use netlink_sys::{AsyncSocket, AsyncSocketExt, SocketAddr, TokioSocket};
use std::io;

/// The header (length, type, flags, sequence number and port) plus at least four bytes of payload.
const MIN_MESSAGE: usize = 20;

/// A subscription to multicast groups.
pub struct Listener(TokioSocket);

impl Listener {
    /// Subscribes to `groups`, a bit mask of the protocol's groups.
    pub fn open(protocol: i32, groups: u32) -> io::Result<Self> {
        let socket = TokioSocket::new(protocol)?;
        socket.socket_ref().bind(&SocketAddr::new(0, groups))?;
        Ok(Listener(socket))
    }

    /// Drops the messages that have arrived, and returns whether there may have been any.
    pub fn discard_pending(&mut self) -> bool {
        let mut has_any = false;
        loop {
            match self.0.socket_ref().recv(&mut [0; MIN_MESSAGE], 0) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return has_any,
                // The buffer has overflowed. The next call drops what it has.
                Err(_) => return true,
                Ok(_) => has_any = true,
            }
        }
    }

    /// The next batch of messages; `None` if the receive buffer overflowed.
    pub async fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        match self.0.recv_from_full().await {
            Ok((batch, _)) => Ok(Some(batch)),
            Err(error) if error.raw_os_error() == Some(nix::errno::Errno::ENOBUFS as i32) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

/// Splits a batch into messages, and stops at a malformed one.
pub fn messages(mut batch: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = u32::from_ne_bytes(*batch.first_chunk()?) as usize;
        let message = batch.get(..length).filter(|message| message.len() >= MIN_MESSAGE)?;
        batch = &batch[length.next_multiple_of(4).min(batch.len())..];
        Some(message)
    })
}
