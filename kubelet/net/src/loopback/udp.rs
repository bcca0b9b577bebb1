//! Proxies UDP datagrams from local processes to endpoints. A client's first datagram arrives on the listening socket;
//! after that, a dedicated socket for the client handles the requested port.

use super::{Known, MOST, PAUSE, Running, find, leads, socket};
use crate::nft::Protocol;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// A client's session expires after this long without a datagram.
const SILENCE: Duration = Duration::from_secs(60);
const LONGEST: usize = 65_535;

pub fn listen(ip: IpAddr) -> std::io::Result<UdpSocket> {
    socket::udp(SocketAddr::new(ip, 0))
}

/// The sockets to the endpoints, by client and requested address.
type Clients = HashMap<(SocketAddr, SocketAddr), Weak<UdpSocket>>;

/// Proxies datagrams for as long as it is polled.
pub async fn serve(listener: UdpSocket, ways: Known, running: Running) {
    let mut clients = Clients::new();
    let mut buffer = vec![0; LONGEST];
    loop {
        let receive = || socket::receive(&listener, &mut buffer);
        let Ok((length, client, asked)) = listener.async_io(Interest::READABLE, receive).await
        else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        // More datagrams may have arrived before the client's dedicated socket existed.
        let known = clients.get(&(client, asked)).and_then(Weak::upgrade);
        let far = match known {
            Some(far) => Some(far),
            None => begin(client, asked, &ways, &running, &mut clients).await,
        };
        if let Some(far) = far {
            // UDP tolerates the loss of a datagram.
            let _ = far.send(&buffer[..length]).await;
        }
    }
}

async fn begin(
    client: SocketAddr,
    asked: SocketAddr,
    ways: &Known,
    running: &Running,
    clients: &mut Clients,
) -> Option<Arc<UdpSocket>> {
    let to = find(&ways.read(), Protocol::Udp, asked);
    let to = *to.first()?;
    let far = Arc::new(socket::udp_to(to).await.ok()?);
    let near = socket::udp(asked).ok()?;
    near.connect(client).await.ok()?;
    clients.retain(|_, far| far.strong_count() > 0);
    let mut running = running.lock();
    while running.try_join_next().is_some() {}
    if running.len() >= MOST {
        return None;
    }
    clients.insert((client, asked), Arc::downgrade(&far));
    let ways = ways.clone();
    let is_open = move || leads(&ways.read(), Protocol::Udp, asked, to);
    running.spawn(pass_on(near, far.clone(), is_open));
    Some(far)
}

async fn pass_on(near: UdpSocket, far: Arc<UdpSocket>, is_open: impl Fn() -> bool) {
    let (mut asked, mut answered) = (vec![0; LONGEST], vec![0; LONGEST]);
    loop {
        let passed = async {
            tokio::select! {
                length = near.recv(&mut asked) => far.send(&asked[..length?]).await,
                length = far.recv(&mut answered) => near.send(&answered[..length?]).await,
            }
        };
        // On an error, a timeout or a removed endpoint, the client's next datagram starts a new session.
        if !matches!(tokio::time::timeout(SILENCE, passed).await, Ok(Ok(_))) || !is_open() {
            return;
        }
    }
}
