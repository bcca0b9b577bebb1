//! Probes connectivity to other nodes' pods when this node joins, and reports what blocks it. If the network drops
//! packets with pod IPs, the node falls back to VXLAN, unless the administrator chose a mode.

use super::{Path, Paths, told};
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
const COUNT: usize = 2;
/// Probes are repeated, because the other node may still be setting up its side.
const TRIES: u32 = 10;
const PATIENCE: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(200);
/// The delay before the whole check is repeated after a failure.
const AGAIN: Duration = Duration::from_secs(5);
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
    let mut has_complained = None;
    loop {
        let known = paths.wait_for(|paths| !paths.all.is_empty()).await.map(|known| known.clone());
        let Ok(Paths { all, are_blocked, fault }) = known else { return };
        // Prefer what this node last reported, which the watch may not have delivered yet.
        let is_told = has_complained.unwrap_or(are_blocked);
        let some: Vec<&Path> = all.choose_multiple(&mut rand::rng(), COUNT).collect();
        let told = match closed(&some, kubelets).await {
            None if !is_told => return,
            None => told::complain(client, node, None).await.map(|()| has_complained = Some(false)),
            Some(path) if chosen == Mode::Auto && path.transport == Transport::Direct => {
                tracing::warn!(
                    to = path.name,
                    "the network drops packets with pod IPs; falling back to VXLAN"
                );
                let told = told::announce_found(client, node).await;
                let is_done = |now: &Paths| {
                    now.all.iter().all(|other| {
                        other.name != path.name || other.transport != Transport::Direct
                    })
                };
                let _ = timeout(AGAIN, paths.wait_for(is_done)).await;
                told
            }
            Some(_) if is_told => {
                sleep(AGAIN).await;
                Ok(())
            }
            Some(path) => {
                let why = fault.unwrap_or_else(|| explain(path));
                tracing::error!("{why}");
                let told = told::complain(client, node, Some(&why)).await;
                told.map(|()| has_complained = Some(true))
            }
        };
        if let Err(error) = told {
            tracing::warn!(%error, "failed to report pod network connectivity in the Node object");
            sleep(AGAIN).await;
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
    for _ in 0..TRIES {
        let families = join_all(own.zip(*other).map(|ends| answers(ends.into(), PORT))).await;
        // A node that is down proves nothing about the path.
        if !families.contains(&false) || !answers(*nodes, kubelets).await {
            return true;
        }
        sleep(PAUSE).await;
    }
    false
}

/// Whether the address responds, even if only by refusing the connection.
async fn answers([from, to]: [IpAddr; 2], port: u16) -> bool {
    let connect = async {
        let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.bind((from, 0).into())?;
        socket.connect(SocketAddr::from((to, port))).await
    };
    match timeout(PATIENCE, connect).await {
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
    let way = match transport {
        Transport::Vxlan => closed("VXLAN", vxlan::PORT),
        Transport::Wireguard => {
            closed("WireGuard", wireguard::PORT) + "; both need wireguard-tools"
        }
        Transport::Direct => format!(
            "the network between {own} and {other} drops packets with pod IPs: add routes for the pod CIDRs \
             to that network, or start the agents with --pod-network vxlan"
        ),
    };
    format!("pods on {name} can't be reached: {way}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_refusal_is_an_answer_and_silence_is_none() {
        let near = IpAddr::from([127, 0, 0, 1]);
        let listener = tokio::net::TcpListener::bind((near, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        assert!(answers([near, near], port).await);
        drop(listener);
        assert!(answers([near, near], port).await);
        assert!(
            !answers(["192.0.2.1".parse().unwrap(), near], port).await,
            "the source is not a local address"
        );
    }

    #[test]
    fn what_stands_in_the_way_is_named() {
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
