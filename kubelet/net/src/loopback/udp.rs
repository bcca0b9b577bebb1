//! Proxies UDP datagrams from local processes to endpoints. A client's first datagram arrives on the listening socket;
//! after that, a dedicated socket for the client handles the requested port.

use super::{
    ACCEPT_RETRY_DELAY, MAX_CONNECTIONS, Running, SharedForwards, find, is_endpoint, socket,
};
use crate::nft::Protocol;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// A client's session expires after this long without a datagram.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_DATAGRAM: usize = 65_535;

pub fn listen(ip: IpAddr) -> std::io::Result<UdpSocket> {
    socket::udp(SocketAddr::new(ip, 0))
}

/// The sockets to the endpoints, by client and requested address.
type Clients = HashMap<(SocketAddr, SocketAddr), Weak<UdpSocket>>;

/// Proxies datagrams for as long as it is polled.
pub async fn serve(listener: UdpSocket, forwards: SharedForwards, running: Running) {
    let mut clients = Clients::new();
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        let receive = || socket::receive(&listener, &mut buffer);
        let Ok((length, client, requested)) = listener.async_io(Interest::READABLE, receive).await
        else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        // More datagrams may have arrived before the client's dedicated socket existed.
        let known = clients.get(&(client, requested)).and_then(Weak::upgrade);
        let far = match known {
            Some(far) => Some(far),
            None => begin(client, requested, &forwards, &running, &mut clients).await,
        };
        if let Some(far) = far {
            // UDP tolerates the loss of a datagram.
            let _ = far.send(&buffer[..length]).await;
        }
    }
}

async fn begin(
    client: SocketAddr,
    requested: SocketAddr,
    forwards: &SharedForwards,
    running: &Running,
    clients: &mut Clients,
) -> Option<Arc<UdpSocket>> {
    let to = find(&forwards.read(), Protocol::Udp, requested);
    let to = *to.first()?;
    let far = Arc::new(socket::udp_to(to).await.ok()?);
    let near = socket::udp(requested).ok()?;
    near.connect(client).await.ok()?;
    clients.retain(|_, far| far.strong_count() > 0);
    let mut running = running.lock();
    while running.try_join_next().is_some() {}
    if running.len() >= MAX_CONNECTIONS {
        return None;
    }
    clients.insert((client, requested), Arc::downgrade(&far));
    let ways = forwards.clone();
    let is_open = move || is_endpoint(&ways.read(), Protocol::Udp, requested, to);
    running.spawn(proxy(near, far.clone(), is_open));
    Some(far)
}

async fn proxy(near: UdpSocket, far: Arc<UdpSocket>, is_open: impl Fn() -> bool) {
    let mut request = vec![0; MAX_DATAGRAM];
    let mut response = vec![0; MAX_DATAGRAM];
    loop {
        let passed = async {
            tokio::select! {
                length = near.recv(&mut request) => far.send(&request[..length?]).await,
                length = far.recv(&mut response) => near.send(&response[..length?]).await,
            }
        };
        // On an error, a timeout or a removed endpoint, the client's next datagram starts a new session.
        if !matches!(tokio::time::timeout(IDLE_TIMEOUT, passed).await, Ok(Ok(_))) || !is_open() {
            return;
        }
    }
}
