//! Tests with two simulated machines: network namespaces that are connected by a veth pair.

use nix::sched::{CloneFlags, setns, unshare};
use rkube_net::addresses::{Addresses, ClaimEvent, Redirect};
use rkube_net::command::{ip_batch, run};
use rkube_net::routes::{Routes, WireguardEnd, wireguard};
use rkube_net::{Links, Local, Mode, Peer, links};
use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(60);

struct Machine {
    network: File,
    number: u8,
}

impl Machine {
    async fn pair() -> [Machine; 2] {
        let both = [1, 2].map(|number| {
            unshare(CloneFlags::CLONE_NEWNET).expect("a new network namespace (requires root)");
            Machine { network: File::open("/proc/thread-self/ns/net").unwrap(), number }
        });
        let first = format!("/proc/{}/fd/{}", std::process::id(), both[0].network.as_raw_fd());
        ip_batch(&format!("link add eth0 type veth peer name eth0 netns {first}")).await.unwrap();
        for machine in &both {
            machine.enter();
            let ip = machine.ip();
            ip_batch(&format!("link set lo up\naddr add {ip}/64 dev eth0 nodad\nlink set eth0 up"))
                .await
                .unwrap();
        }
        both
    }

    /// Switches to this machine's namespace. This affects the whole test, which has one thread.
    fn enter(&self) {
        setns(&self.network, CloneFlags::CLONE_NEWNET).unwrap();
    }

    fn ip(&self) -> IpAddr {
        format!("fd00::{}", self.number).parse().unwrap()
    }

    /// Sets the machine up as a node with these peers, and returns what it would publish.
    async fn meet(&self, peers: &[Peer]) -> Peer {
        self.enter();
        let n = self.number;
        let node_ip = self.ip();
        let mode = Mode::Wireguard;
        let pod_cidrs = format!("10.42.{n}.0/24,fd42:{n}::/64").parse().unwrap();
        links::set_up(pod_cidrs).await.unwrap();
        let local = Local { node_ip, pod_cidrs, mode, links: Links::read(node_ip).await.unwrap() };
        let mut routes = Routes::default();
        routes.sync(&local, peers).await.unwrap();
        let end = WireguardEnd {
            key: routes.wireguard.unwrap().unwrap(),
            endpoint: (node_ip, wireguard::PORT).into(),
        };
        Peer { node_ips: node_ip.into(), pod_cidrs, mode, wireguard: Some(end) }
    }
}

#[tokio::test]
#[ignore = "needs a kernel with WireGuard: make vm"]
async fn a_node_behind_a_router_is_reached_by_the_kernels_wireguard() {
    let [cloud, home] = Machine::pair().await;
    let of_cloud = cloud.meet(&[]).await;
    let mut of_home = home.meet(&[]).await;
    let listener = TcpListener::bind("[::]:80").await.unwrap();
    // The published endpoint is wrong, as behind NAT.
    of_home.wireguard.as_mut().unwrap().endpoint.set_port(9);
    cloud.meet(std::slice::from_ref(&of_home)).await;
    home.meet(std::slice::from_ref(&of_cloud)).await;
    cloud.enter();
    for (to, from) in [("10.42.2.0:80", "10.42.1.0"), ("[fd42:2::]:80", "fd42:1::")] {
        timeout(TIMEOUT, TcpStream::connect(to)).await.expect(to).expect(to);
        assert_eq!(listener.accept().await.unwrap().1.ip().to_canonical().to_string(), from);
        assert_eq!(
            cloud.meet(std::slice::from_ref(&of_home)).await,
            of_cloud,
            "a restart keeps the key"
        );
    }
    assert!(
        run("ip", &["link", "show", "type", "wireguard"], "").await.unwrap().contains("rkube.wg")
    );
}

#[tokio::test]
async fn process_claims_a_free_ipv6_address_and_reports_a_conflict() {
    let [client, server] = Machine::pair().await;
    let shared: SocketAddr = "[fd00::99]:443".parse().unwrap();
    let listener = TcpListener::bind((server.ip(), 0)).await.unwrap();
    let _redirect = Redirect::start(shared, listener.local_addr().unwrap()).await.unwrap();
    // Wait until the link is up, because no conflict can be detected before that.
    timeout(TIMEOUT, TcpStream::connect((client.ip(), 9))).await.unwrap().unwrap_err();
    let mut addresses = Addresses::of_process();
    addresses.set([shared.ip(), client.ip()].into()).await.unwrap();
    client.enter();
    let socket = tokio::net::TcpSocket::new_v6().unwrap();
    server.enter();
    let mut connect = std::pin::pin!(socket.connect(shared));
    let mut reported = Vec::new();
    let mut is_connected = false;
    let work = async {
        while !is_connected || reported.len() < 2 {
            tokio::select! {
                event = addresses.wait() => reported.extend(addresses.act(event).await.unwrap()),
                made = &mut connect, if !is_connected && !reported.is_empty() => {
                    made.unwrap();
                    is_connected = true;
                }
            }
        }
    };
    timeout(TIMEOUT, work).await.unwrap();
    assert_eq!(reported[0], ClaimEvent::Claimed(shared.ip()));
    assert!(
        matches!(reported[1], ClaimEvent::Conflict(ip, _) if ip == client.ip()),
        "{reported:?}"
    );
}
