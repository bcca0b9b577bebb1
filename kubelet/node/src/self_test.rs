//! Periodically sends a request to the node's own DNS server and Ingress proxy, and reports one that does not respond.

use crate::ingress::RunningProxy;
use crate::network::{NodeNetwork, firewall_chains};
use rkube_net::dns::Resolver;
use rkube_net::dns::message::{Question, kind};
use rkube_net::dns::upstream::PORT as DNS_PORT;
use rkube_net::netns;
use rkube_wire::node_conditions::NOT_SERVING;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const TEST_INTERVAL: Duration = Duration::from_secs(10);
/// The interval after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// A failure is reported once it has lasted longer than the repair of the host takes.
const MIN_REPORTED_FAILURES: u32 = 7;
/// The failure after which the probe pod, which may be the cause, is created again.
const RESYNC_FAILURE: u32 = 2;
/// Neither HTTP nor TLS, so the proxy rejects it at once, and no application or access log gets it.
const INVALID_REQUEST: &[u8] = b"\0 the node tests its proxy\r\n\r\n";

pub struct SelfTest<'a> {
    pub network: &'a NodeNetwork,
    pub resolver: &'a Resolver,
    pub cluster_dns: IpAddr,
    pub cluster_domain: &'a str,
    pub proxy: &'a watch::Sender<Option<RunningProxy>>,
}

enum Failure {
    Dns,
    ProxyPort(u16),
}

impl SelfTest<'_> {
    pub async fn run(&self) -> ! {
        let mut failures = 0;
        loop {
            sleep(if failures == 0 { TEST_INTERVAL } else { RETRY_INTERVAL }).await;
            let Some(failure) = self.failure().await else {
                failures = 0;
                self.network.conditions.clear(
                    NOT_SERVING,
                    "Serving",
                    "the node's DNS server and proxy respond",
                );
                continue;
            };
            failures += 1;
            if failures == RESYNC_FAILURE {
                self.network.resync.notify_one();
            }
            if failures >= MIN_REPORTED_FAILURES {
                self.network.conditions.raise(
                    NOT_SERVING,
                    "NoResponse",
                    self.explain(failure).await,
                );
            }
        }
    }

    async fn failure(&self) -> Option<Failure> {
        if !succeeds(self.query_dns()).await {
            return Some(Failure::Dns);
        }
        let proxy = self.proxy.borrow().clone();
        for port in proxy.into_iter().flat_map(|proxy| proxy.open_ports) {
            if !succeeds(contact_proxy((self.network.ips.primary(), port).into())).await {
                return Some(Failure::ProxyPort(port));
            }
        }
        None
    }

    /// Queries as a pod does. Any response counts.
    async fn query_dns(&self) -> io::Result<()> {
        let Some(pod) = self.network.probe_pod.borrow().clone() else { return Ok(()) };
        if !self.serves_dns() {
            return Ok(());
        }
        let socket =
            netns::connect_udp(Some(pod.namespace()), (self.cluster_dns, DNS_PORT).into()).await?;
        let name = format!("kubernetes.default.svc.{}", self.cluster_domain);
        socket.send(&Question::build(&name, kind::A)).await?;
        socket.recv(&mut [0; 512]).await.map(drop)
    }

    /// The node's rules need all Services, and a user's Service at the address replaces the node's server.
    fn serves_dns(&self) -> bool {
        let services = self.resolver.services().read();
        services.are_complete() && !services.redirects(self.cluster_dns)
    }

    async fn explain(&self, failure: Failure) -> String {
        let chains = firewall_chains("input").await;
        match failure {
            Failure::Dns => format!(
                "cluster DNS does not respond to the node's pods; look for an error in rkube's log, and accept traffic to \
                 {} port {DNS_PORT} in the node's firewall{chains}",
                self.cluster_dns
            ),
            Failure::ProxyPort(port) => format!(
                "the Ingress proxy does not respond on port {port}; check whether the node has too many connections, and \
                 accept traffic to that port in its firewall{chains}"
            ),
        }
    }
}

async fn succeeds(test: impl Future<Output = io::Result<()>>) -> bool {
    matches!(timeout(RESPONSE_TIMEOUT, test).await, Ok(Ok(())))
}

async fn contact_proxy(address: SocketAddr) -> io::Result<()> {
    let mut stream = match TcpStream::connect(address).await {
        // Another condition reports a missing node IP.
        Err(_) if crate::own_address::is_missing(address.ip()) => return Ok(()),
        stream => stream?,
    };
    stream.write_all(INVALID_REQUEST).await?;
    // A response, the end of the stream and a reset all show that the proxy has read the request.
    let _ = stream.read(&mut [0; 64]).await;
    Ok(())
}
