//! TLS passthrough: the backend terminates TLS, and the proxy reads only the server name (SNI) from the ClientHello.

use crate::forward::dial;
use crate::listeners::Socket;
use crate::service::Core;
use crate::shares::{Cost, Reservation};
use rustls::server::Acceptor;
use std::io::{ErrorKind, Result};
use std::net::IpAddr;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, copy_bidirectional};
use tokio::net::TcpStream;

/// A connection to a backend.
pub struct Backend {
    stream: TcpStream,
    _reservation: Reservation,
}

/// Reads the ClientHello, and returns its server name and all bytes read. rustls limits its length. The name is empty if
/// the client sends none, and `None` if it speaks a protocol that rustls does not know.
pub async fn read_hello(stream: &mut TcpStream) -> Result<(Option<String>, Vec<u8>)> {
    let mut acceptor = Acceptor::default();
    let mut read = Vec::with_capacity(2048);
    let mut parsed = 0;
    loop {
        if parsed == read.len() && stream.read_buf(&mut read).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        parsed += acceptor.read_tls(&mut &read[parsed..])?;
        let accepted = match acceptor.accept() {
            Ok(None) => continue,
            Ok(Some(accepted)) => accepted,
            Err(_) => return Ok((None, read)),
        };
        let name = accepted.client_hello().server_name().unwrap_or_default().to_ascii_lowercase();
        return Ok((Some(name), read));
    }
}

/// Connects to a backend of the TLSRoute for a server name, or to the load balancer that gets unknown names. `None` if
/// the proxy terminates TLS. Only such a load balancer gets a connection without a ClientHello.
pub async fn backend(
    core: &Core,
    socket: Socket,
    server: Option<&str>,
    client: IpAddr,
) -> Result<Option<Backend>> {
    let routing = core.routing.read().clone();
    let (owner, running) = match routing.fallback(socket, server.unwrap_or_default()) {
        Some(balancer) => (None, balancer),
        None => {
            let server = server.ok_or(ErrorKind::InvalidData)?;
            let Some(target) = routing.passthrough(socket, server) else { return Ok(None) };
            let (_, running) = routing.choose(target).ok_or(ErrorKind::NotFound)?;
            (Some(target.owner), running)
        }
    };
    let reservation = routing.site(owner).reserve(Cost::TUNNEL).ok_or(ErrorKind::QuotaExceeded)?;
    let stream = dial(&core.pool, running, client).await?;
    Ok(Some(Backend { stream, _reservation: reservation }))
}

/// Copies data in both directions until both are closed.
pub async fn join(mut client: impl AsyncRead + AsyncWrite + Unpin, mut backend: Backend) {
    if let Err(error) = copy_bidirectional(&mut client, &mut backend.stream).await {
        tracing::debug!(%error, "a connection that was passed through failed");
    }
}
