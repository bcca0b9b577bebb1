//! TLS passthrough: the backend terminates TLS, and the proxy reads only the server name (SNI) from the ClientHello.

use crate::forward::dial;
use crate::listeners::Socket;
use crate::service::Core;
use rustls::server::Acceptor;
use std::io::{Error, ErrorKind, Result};
use std::net::IpAddr;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, copy_bidirectional};
use tokio::net::TcpStream;

/// Reads the ClientHello, and returns its server name and all bytes read. rustls limits its length.
pub async fn read_hello(stream: &mut TcpStream) -> Result<(String, Vec<u8>)> {
    let mut acceptor = Acceptor::default();
    let mut read = Vec::with_capacity(2048);
    let mut parsed = 0;
    loop {
        if parsed == read.len() && stream.read_buf(&mut read).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        parsed += acceptor.read_tls(&mut &read[parsed..])?;
        if let Some(accepted) = acceptor.accept().map_err(|(error, _)| Error::other(error))? {
            let name = accepted.client_hello().server_name().map(str::to_ascii_lowercase);
            return Ok((name.unwrap_or_default(), read));
        }
    }
}

/// Connects to a backend of the TLSRoute for a server name; `None` if there is no such route.
pub async fn backend(
    core: &Core,
    socket: Socket,
    server: &str,
    client: IpAddr,
) -> Result<Option<TcpStream>> {
    let routing = core.routing.read().clone();
    let Some(target) = routing.passthrough(socket, server) else { return Ok(None) };
    let (_, running) = routing.choose(target).ok_or(ErrorKind::NotFound)?;
    dial(&core.pool, running, client).await.map(Some)
}

/// Copies data in both directions until both are closed.
pub async fn join(mut client: impl AsyncRead + AsyncWrite + Unpin, mut backend: TcpStream) {
    if let Err(error) = copy_bidirectional(&mut client, &mut backend).await {
        tracing::debug!(%error, "TLSRoute connection failed");
    }
}
