//! Probes connectivity to other nodes' pods when this node joins, and reports what blocks it. If the network drops
//! packets with pod IPs, the node falls back to VXLAN, unless the administrator chose a mode.

use super::{Path, Paths, node_status};
use futures::future::join_all;
use kube::Client;
use rand::seq::IndexedRandom;
use rkube_net::routes::{vxlan, wireguard};
use rkube_net::{Mode, Transport};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How many other nodes are probed.
const SAMPLE_SIZE: usize = 2;
/// Probes are repeated, because the other node may still be setting up its side.
const MAX_ATTEMPTS: u32 = 10;
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// The delay before the whole check is repeated after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// A closed port. A refused connection proves connectivity.
const PORT: u16 = 9;

/// Returns once other nodes' pods are reachable. `chosen` is the configured mode, `kubelets` the other nodes' kubelet
/// port.
pub async fn check(
    client: &Client,
    node: &str,
    mut paths: watch::Receiver<Paths>,
    chosen: Mode,
    kubelets: u16,
) {
    let mut has_reported = None;
    loop {
        // Once the unreachable nodes are gone or down, the condition is cleared.
        let has_work =
            |paths: &Paths| !paths.all.is_empty() || has_reported.unwrap_or(paths.are_blocked);
        let known = paths.wait_for(has_work).await.map(|known| known.clone());
        let Ok(Paths { all, are_blocked, encryption_error: tunnel_error }) = known else { return };
        // Prefer what this node last reported, which the watch may not have delivered yet.
        let is_reported = has_reported.unwrap_or(are_blocked);
        let some: Vec<&Path> = all.choose_multiple(&mut rand::rng(), SAMPLE_SIZE).collect();
        let result = match closed(&some, kubelets).await {
            None if !is_reported => return,
            None => node_status::set_blocked(client, node, None)
                .await
                .map(|()| has_reported = Some(false)),
            Some(path) if chosen == Mode::Auto && path.transport == Transport::Direct => {
                tracing::warn!(
                    to = path.name,
                    "the network drops packets with pod IPs; falling back to VXLAN"
                );
                let announced = node_status::announce_fallback(client, node).await;
                let is_done = |now: &Paths| {
                    now.all.iter().all(|other| {
                        other.name != path.name || other.transport != Transport::Direct
                    })
                };
                let _ = timeout(RETRY_DELAY, paths.wait_for(is_done)).await;
                announced
            }
            Some(_) if is_reported => {
                sleep(RETRY_DELAY).await;
                Ok(())
            }
            Some(path) => {
                let why = tunnel_error.unwrap_or_else(|| explain(path));
                tracing::error!("{why}");
                let reported = node_status::set_blocked(client, node, Some(&why)).await;
                reported.map(|()| has_reported = Some(true))
            }
        };
        if let Err(error) = result {
            tracing::warn!(%error, "failed to report pod network connectivity in the Node object");
            sleep(RETRY_DELAY).await;
        }
    }
}

/// One of these paths that does not respond. A direct path is preferred, because falling back to VXLAN can fix it.
async fn closed<'a>(paths: &[&'a Path], kubelets: u16) -> Option<&'a Path> {
    let tried = paths.iter().map(|path| async { (*path, is_open(path, kubelets).await) });
    let closed = join_all(tried).await.into_iter().filter(|(_, is_open)| !is_open);
    closed.map(|(path, _)| path).min_by_key(|path| path.transport)
}

async fn is_open(Path { nodes, inner: [own, other], .. }: &Path, kubelets: u16) -> bool {
    for _ in 0..MAX_ATTEMPTS {
        let families = join_all(own.zip(*other).map(|ends| responds(ends.into(), PORT))).await;
        // A node that is down proves nothing about the path.
        if !families.contains(&false) || !responds(*nodes, kubelets).await {
            return true;
        }
        sleep(PROBE_INTERVAL).await;
    }
    false
}

/// Whether the address responds, even if only by refusing the connection.
async fn responds([from, to]: [IpAddr; 2], port: u16) -> bool {
    let connect = async {
        let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.bind((from, 0).into())?;
        socket.connect(SocketAddr::from((to, port))).await
    };
    match timeout(PROBE_TIMEOUT, connect).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}

fn explain(Path { name, nodes: [own, other], transport, .. }: &Path) -> String {
    let closed = |tunnel: &str, port: u16| {
        format!(
            "{tunnel} (UDP port {port}) is blocked between {own} and {other}: allow it on both machines \
             (`ufw allow {port}/udp`) and in the network between them"
        )
    };
    let cause = match transport {
        Transport::Vxlan => closed("VXLAN", vxlan::PORT),
        Transport::Wireguard => {
            closed("WireGuard", wireguard::PORT) + "; both need wireguard-tools"
        }
        Transport::Direct => format!(
            "the network between {own} and {other} drops packets with pod IPs: add routes for the pod CIDRs \
             to that network, or start the agents with --pod-network vxlan"
        ),
    };
    format!("pods on {name} can't be reached: {cause}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn refused_connection_counts_as_a_response() {
        let near = IpAddr::from([127, 0, 0, 1]);
        let listener = tokio::net::TcpListener::bind((near, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        assert!(responds([near, near], port).await);
        drop(listener);
        assert!(responds([near, near], port).await);
        assert!(
            !responds(["192.0.2.1".parse().unwrap(), near], port).await,
            "the source is not a local address"
        );
    }

    #[test]
    fn explanation_gives_the_remedy_for_each_transport() {
        let path = |transport| Path {
            name: "n2".into(),
            nodes: ["10.0.0.1", "10.0.1.2"].map(|ip| ip.parse().unwrap()),
            inner: ["10.42.0.0", "10.42.1.0"].map(|ip| ip.parse().unwrap()),
            transport,
        };
        assert!(explain(&path(Transport::Vxlan)).contains("ufw allow 8472/udp"));
        assert!(explain(&path(Transport::Direct)).contains("--pod-network vxlan"));
    }
}
