//! Forwards UDP from localhost to the nodes, with one socket for each client.

use super::Target;
use super::forward::RETRY_DELAY;
use rkube_net::netns::connect_udp;
use std::collections::HashMap;
use std::io::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_CLIENTS: usize = 256;
const MAX_QUEUED: usize = 64;
const MAX_DATAGRAM: usize = 65_535;

pub fn bind(address: SocketAddr) -> Result<(u16, UdpSocket), Error> {
    let socket = std::net::UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    Ok((socket.local_addr()?.port(), UdpSocket::from_std(socket)?))
}

/// Forwards datagrams until it is dropped.
pub async fn forward_all(v4: UdpSocket, v6: Option<UdpSocket>, target: watch::Receiver<Target>) {
    let sockets = [v4].into_iter().chain(v6);
    futures::future::join_all(sockets.map(|socket| forward(Arc::new(socket), &target))).await;
}

async fn forward(listener: Arc<UdpSocket>, target: &watch::Receiver<Target>) {
    let mut clients: HashMap<SocketAddr, (u64, mpsc::Sender<Vec<u8>>)> = HashMap::new();
    let mut sessions = JoinSet::new();
    let mut buffer = vec![0; MAX_DATAGRAM];
    for sequence in 0..u64::MAX {
        let Ok((length, client)) = listener.recv_from(&mut buffer).await else {
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        };
        while sessions.try_join_next().is_some() {}
        clients.retain(|_, (_, queue)| !queue.is_closed());
        let (used, queue) = clients.entry(client).or_insert_with(|| {
            let (queue, queued) = mpsc::channel(MAX_QUEUED);
            let Target { nodes, netns, .. } = target.borrow().clone();
            sessions.spawn(session(listener.clone(), client, queued, nodes, netns));
            (sequence, queue)
        });
        *used = sequence;
        // A full queue drops the datagram, as a network would.
        let _ = queue.try_send(buffer[..length].to_vec());
        // DNS clients use a new port for each query, so the least recently used session is closed.
        if clients.len() > MAX_CLIENTS {
            let oldest = clients.values().map(|(used, _)| *used).min();
            clients.retain(|_, (used, _)| Some(*used) != oldest);
        }
    }
}

/// Relays the datagrams of one client. If a node rejects a datagram, the next node receives it.
async fn session(
    listener: Arc<UdpSocket>,
    client: SocketAddr,
    mut queued: mpsc::Receiver<Vec<u8>>,
    nodes: Vec<SocketAddr>,
    netns: Option<PathBuf>,
) {
    let Some(mut last) = queued.recv().await else { return };
    let mut buffer = vec![0; MAX_DATAGRAM];
    for node in nodes {
        let relay = async {
            let socket = connect_udp(netns.as_deref(), node).await?;
            socket.send(&last).await?;
            loop {
                tokio::select! {
                    datagram = queued.recv() => {
                        let Some(datagram) = datagram else { return Ok::<(), Error>(()) };
                        last = datagram;
                        socket.send(&last).await?
                    }
                    length = socket.recv(&mut buffer) => listener.send_to(&buffer[..length?], client).await?,
                    () = tokio::time::sleep(IDLE_TIMEOUT) => return Ok(()),
                };
            }
        };
        if relay.await.is_ok() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[tokio::test]
    async fn a_datagram_that_one_node_rejects_is_served_by_the_next() {
        let open = || bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap().1;
        let listener = Arc::new(open());
        let client = open();
        let node = open();
        let nodes = vec![open().local_addr().unwrap(), node.local_addr().unwrap()];
        let (queue, queued) = mpsc::channel(1);
        queue.send(b"ping".to_vec()).await.unwrap();
        tokio::spawn(session(listener, client.local_addr().unwrap(), queued, nodes, None));
        let exchange = async {
            let mut buffer = [0; 4];
            let (_, relay) = node.recv_from(&mut buffer).await.unwrap();
            assert_eq!(&buffer, b"ping");
            node.send_to(b"pong", relay).await.unwrap();
            client.recv(&mut buffer).await.unwrap();
            assert_eq!(&buffer, b"pong");
        };
        tokio::time::timeout(Duration::from_secs(30), exchange).await.unwrap();
    }
}
