//! Proxies TCP connections from local processes to endpoints.

use super::{Known, MOST, PATIENCE, PAUSE, Running, find, socket};
use crate::nft::Protocol;
use std::net::{IpAddr, SocketAddr};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

const WAITING: u32 = 1024;

pub fn listen(ip: IpAddr) -> std::io::Result<TcpListener> {
    let socket = socket::tcp(ip)?;
    socket.bind(SocketAddr::new(ip, 0))?;
    socket.listen(WAITING)
}

/// Proxies connections for as long as it is polled.
pub async fn serve(listener: TcpListener, ways: Known, running: Running) {
    loop {
        let Ok((near, _)) = listener.accept().await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        let mut running = running.lock();
        while running.try_join_next().is_some() {}
        if running.len() < MOST {
            running.spawn(pass_on(near, ways.clone()));
        }
    }
}

async fn pass_on(mut near: TcpStream, ways: Known) {
    // On a transparent socket this is the original destination, not the listening address.
    let Ok(asked) = near.local_addr() else { return };
    let to = find(&ways.read(), Protocol::Tcp, asked);
    for place in to {
        let Ok(Ok(mut far)) = tokio::time::timeout(PATIENCE, socket::connect(place)).await else {
            continue;
        };
        let (_, _) = (near.set_nodelay(true), far.set_nodelay(true));
        // Either side may disconnect; the other side is then closed.
        let _ = copy_bidirectional(&mut near, &mut far).await;
        return;
    }
    // No endpoint is reachable. Reset the connection, so that the client sees an error and not an empty response.
    let _ = near.set_zero_linger();
}
