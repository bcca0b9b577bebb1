//! Tests the path from this node's pods to those of one other node, and finds the part that drops packets.
//!
//! A connection to a closed port is the probe, because its refusal proves both directions and networks that drop ICMP pass
//! it. Only the size of packets is tested with ICMP, by comparing a large echo with a small one.

use super::Path;
use futures::future::join_all;
use rkube_api::family::Dual;
use rkube_net::echo::Echo;
use rkube_net::netns;
use rkube_net::probe_pod::ProbePod;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::net::TcpSocket;
use tokio::time::{sleep, timeout};

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const CLOSED_PORT: u16 = 9;
/// The sizes at which a working MTU is sought.
const COMMON_MTUS: [u32; 9] = [8000, 4000, 1450, 1400, 1350, 1280, 1200, 1000, 576];
/// How often each size is sent in that search, so that a lost packet does not mislead it.
const SEARCH_PACKETS: usize = 3;

/// What drops the packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The network between the nodes, or a tunnel's closed port.
    Network,
    /// This node, when it should forward them.
    OwnForwarding,
    /// The other node, when it should forward them.
    RemoteForwarding,
    /// The network, if they have this full size.
    Size(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Open,
    Blocked(Obstacle),
    /// The test proves nothing about the path, for example because the other node's agent is down.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Response {
    Accepted,
    Refused,
    /// An error of ICMP or of this machine.
    Failed,
    Silent,
}

impl Response {
    fn is_from_target(self) -> bool {
        matches!(self, Response::Accepted | Response::Refused)
    }
}

pub struct PathTest<'a> {
    pub path: &'a Path,
    pub probe_pod: Option<&'a ProbePod>,
    pub kubelet_port: u16,
}

impl PathTest<'_> {
    pub async fn run(&self) -> Verdict {
        let Some(obstacle) = self.first_obstacle().await else { return Verdict::Open };
        let [own, other] = self.path.nodes;
        let agent = connect(None, own, (other, self.kubelet_port).into()).await;
        if agent == Response::Accepted { Verdict::Blocked(obstacle) } else { Verdict::Unknown }
    }

    async fn first_obstacle(&self) -> Option<Obstacle> {
        let [own_node, other_node] = self.path.inner;
        let [own_pod, other_pod] = self.path.probe_pods;
        let node_to_node = probe(None, own_node, other_node);
        let Some(pod) = self.probe_pod else {
            return (!are_from_target(&node_to_node.await)).then_some(Obstacle::Network);
        };
        let pod_to_node = probe(Some(pod), own_pod, other_node);
        let pod_to_pod = probe(Some(pod), own_pod, other_pod);
        let (node_to_node, pod_to_node, pod_to_pod) =
            tokio::join!(node_to_node, pod_to_node, pod_to_pod);
        if !are_from_target(&node_to_node) {
            return Some(Obstacle::Network);
        }
        if !are_from_target(&pod_to_node) && !are_from_target(&pod_to_pod) {
            return Some(Obstacle::OwnForwarding);
        }
        let mtu = self.path.mtu?;
        // A node that lacks its probe pod for a moment responds with an error.
        if pod_to_pod.contains(&Response::Silent) {
            return Some(Obstacle::RemoteForwarding);
        }
        let drops_large_packets = !self.echoes(mtu, 1).await && self.echoes(0, 1).await;
        drops_large_packets.then_some(Obstacle::Size(mtu))
    }

    /// The largest common MTU below `failing` at which packets pass.
    pub async fn working_mtu(&self, failing: u32) -> Option<u32> {
        for mtu in COMMON_MTUS.into_iter().filter(|mtu| *mtu < failing) {
            if self.echoes(mtu, SEARCH_PACKETS).await {
                return Some(mtu);
            }
        }
        None
    }

    /// Whether the other node replies to one of `count` packets of this size.
    async fn echoes(&self, bytes: u32, count: usize) -> bool {
        let from = self.path.probe_pods[0].primary();
        let to = self.path.inner[1].primary();
        let namespace = self.probe_pod.map(ProbePod::namespace);
        let Ok(echo) = netns::open_in(namespace, move || Echo::open(from, to)).await else {
            return false;
        };
        (0..count).for_each(|_| echo.send_packet_of(bytes));
        sleep(PROBE_TIMEOUT).await;
        echo.take_reply()
    }
}

fn are_from_target(responses: &[Response]) -> bool {
    responses.iter().all(|response| response.is_from_target())
}

/// The response in each IP family.
async fn probe(pod: Option<&ProbePod>, from: Dual<IpAddr>, to: Dual<IpAddr>) -> Vec<Response> {
    join_all(from.zip(to).map(|(from, to)| connect(pod, from, (to, CLOSED_PORT).into()))).await
}

async fn connect(pod: Option<&ProbePod>, from: IpAddr, to: SocketAddr) -> Response {
    let open = move || -> io::Result<TcpSocket> {
        let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.bind((from, 0).into())?;
        Ok(socket)
    };
    let Ok(socket) = netns::open_in(pod.map(ProbePod::namespace), open).await else {
        return Response::Failed;
    };
    match timeout(PROBE_TIMEOUT, socket.connect(to)).await {
        Ok(Ok(_)) => Response::Accepted,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Response::Refused,
        Ok(Err(_)) => Response::Failed,
        Err(_) => Response::Silent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn refused_connection_counts_as_a_response() {
        let near = IpAddr::from([127, 0, 0, 1]);
        let listener = tokio::net::TcpListener::bind((near, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(connect(None, near, address).await, Response::Accepted);
        drop(listener);
        assert!(connect(None, near, address).await.is_from_target());
        let foreign = "192.0.2.1".parse().unwrap();
        assert_eq!(
            connect(None, foreign, address).await,
            Response::Failed,
            "the source is not a local address"
        );
    }
}
