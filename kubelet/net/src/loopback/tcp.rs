//! Proxies TCP connections from local processes to endpoints.

use super::{
    ACCEPT_RETRY_DELAY, CONNECT_TIMEOUT, MAX_CONNECTIONS, Running, SharedForwards, find, socket,
};
use crate::nft::Protocol;
use std::net::{IpAddr, SocketAddr};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

const BACKLOG: u32 = 1024;

pub fn listen(ip: IpAddr) -> std::io::Result<TcpListener> {
    let socket = socket::tcp(ip)?;
    socket.bind(SocketAddr::new(ip, 0))?;
    socket.listen(BACKLOG)
}

/// Proxies connections for as long as it is polled.
pub async fn serve(listener: TcpListener, forwards: SharedForwards, running: Running) {
    loop {
        let Ok((near, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let mut running = running.lock();
        while running.try_join_next().is_some() {}
        if running.len() < MAX_CONNECTIONS {
            running.spawn(proxy(near, forwards.clone()));
        }
    }
}

async fn proxy(mut near: TcpStream, forwards: SharedForwards) {
    // On a transparent socket this is the original destination, not the listening address.
    let Ok(requested) = near.local_addr() else { return };
    let to = find(&forwards.read(), Protocol::Tcp, requested);
    for place in to {
        let Ok(Ok(mut far)) = tokio::time::timeout(CONNECT_TIMEOUT, socket::connect(place)).await
        else {
            continue;
        };
        let _ = near.set_nodelay(true);
        let _ = far.set_nodelay(true);
        // Either side may disconnect; the other side is then closed.
        let _ = copy_bidirectional(&mut near, &mut far).await;
        return;
    }
    // No endpoint is reachable. Reset the connection, so that the client sees an error and not an empty response.
    let _ = near.set_zero_linger();
}
