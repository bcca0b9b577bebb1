//! Open connections to webhooks: one shared HTTP/2 connection, or a few idle HTTP/1.1 ones, per destination.
//!
//! A machine that dies closes no connection, and the kernel retransmits for about 15 minutes. So a call that
//! gets no response evicts all connections to its destination, and HTTP/2 connections send pings.

use crate::outbound::dial::Stream;
use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const MAX_DESTINATIONS: usize = 256;
/// The maximum number of idle HTTP/1.1 connections per destination.
const MAX_IDLE: usize = 8;
/// Connections to a destination without calls are closed after this time, as in Go.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// A digest of the address, the trusted CAs and the client certificate of a webhook.
pub type Destination = [u8; 32];

/// The sending half of a connection.
pub enum Sender {
    /// Shared by concurrent calls.
    Http2(http2::SendRequest<Full<Bytes>>),
    /// Used by one call at a time.
    Http1(http1::SendRequest<Full<Bytes>>),
}

impl Sender {
    /// Does the HTTP handshake on a stream. The connection ends when its senders are dropped.
    ///
    /// # Errors
    /// If the handshake fails.
    pub async fn handshake(stream: Stream, is_http2: bool) -> hyper::Result<Self> {
        if is_http2 {
            let (sender, connection) = http2::Builder::new(TokioExecutor::new())
                .timer(TokioTimer::new())
                .keep_alive_interval(PING_INTERVAL)
                .keep_alive_timeout(PING_TIMEOUT)
                .keep_alive_while_idle(true)
                .handshake(TokioIo::new(stream))
                .await?;
            tokio::spawn(connection);
            return Ok(Sender::Http2(sender));
        }
        Ok(Sender::Http1(rkube_transport::http::handshake(stream).await?.0))
    }
}

/// A connection to a webhook.
pub struct Connection {
    pub sender: Sender,
    /// The connected endpoint, if the webhook is behind a Service with endpoints.
    pub endpoint: Option<SocketAddr>,
    /// The HTTP proxy that forwards the requests, if they are plain HTTP.
    pub forwarder: Option<rkube_transport::proxy::Proxy>,
}

impl Connection {
    /// Returns another handle to an HTTP/2 connection, or `None` for HTTP/1.1.
    pub fn share(&self) -> Option<Self> {
        let Sender::Http2(sender) = &self.sender else { return None };
        Some(Connection {
            sender: Sender::Http2(sender.clone()),
            endpoint: self.endpoint,
            forwarder: None,
        })
    }

    fn is_closed(&self) -> bool {
        match &self.sender {
            Sender::Http2(sender) => sender.is_closed(),
            Sender::Http1(sender) => sender.is_closed(),
        }
    }

    /// An HTTP/1.1 connection is not ready while its last response is being read.
    fn is_ready(&self) -> bool {
        !matches!(&self.sender, Sender::Http1(sender) if !sender.is_ready())
    }
}

/// The connections to all destinations.
#[derive(Default)]
pub struct Pool(Mutex<HashMap<Destination, Entry>>);

struct Entry {
    connections: Vec<Connection>,
    used: Instant,
}

impl Pool {
    /// Returns a connection that is ready for a request. Closes connections to endpoints for which `is_removed` is
    /// true.
    pub fn take(
        &self,
        destination: Destination,
        is_removed: impl Fn(SocketAddr) -> bool,
    ) -> Option<Connection> {
        let mut entries = self.0.lock();
        let Entry { connections, used } = entries.get_mut(&destination)?;
        *used = Instant::now();
        connections.retain(|c| !c.is_closed() && !c.endpoint.is_some_and(&is_removed));
        let ready = connections.iter().position(Connection::is_ready)?;
        connections[ready].share().or_else(|| Some(connections.swap_remove(ready)))
    }

    /// Stores a connection for later calls. An HTTP/2 connection replaces all others to the destination.
    pub fn put(&self, destination: Destination, connection: Connection) {
        let mut entries = self.0.lock();
        if entries.len() >= MAX_DESTINATIONS && !entries.contains_key(&destination) {
            entries.clear();
        }
        let new = || Entry { connections: Vec::new(), used: Instant::now() };
        let connections = &mut entries.entry(destination).or_insert_with(new).connections;
        if matches!(connection.sender, Sender::Http2(_)) {
            connections.clear();
        }
        if connections.len() < MAX_IDLE {
            connections.push(connection);
        }
    }

    /// Closes the connections to destinations that have had no call for [`IDLE_TIMEOUT`].
    pub fn close_idle(&self) {
        self.0.lock().retain(|_, entry| entry.used.elapsed() < IDLE_TIMEOUT);
    }

    /// Runs a call. If the call is dropped before it completes, because it or its caller timed out, all connections to
    /// the destination are evicted from the pool. Calls that are using them continue.
    pub async fn evict_unless_completed<T>(
        &self,
        destination: Destination,
        call: impl Future<Output = T>,
    ) -> T {
        struct Evict<'a>(&'a Pool, Destination);
        impl Drop for Evict<'_> {
            fn drop(&mut self) {
                self.0.0.lock().remove(&self.1);
            }
        }
        let evict = Evict(self, destination);
        let output = call.await;
        std::mem::forget(evict);
        output
    }
}
