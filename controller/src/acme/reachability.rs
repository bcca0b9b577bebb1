//! Whether the CA can reach the nodes under a host's name. The checks save failed validations, which the CA limits.
//!
//! The public URL is never requested, because many routers do not forward requests from inside.

use futures::StreamExt;
use http::{Request, header::HOST};
use rkube_api::extensions::acme::{CHALLENGE_PATH, Cause, Problem};
use rkube_transport::http::exchange;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use tokio::net::{TcpStream, lookup_host};

const HTTP_PORT: u16 = 80;
/// How long a node may take to serve a new challenge.
const NODE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const MAX_CONCURRENT_CHECKS: usize = 128;

/// The addresses of an order's hosts, and of the cluster.
#[derive(Default)]
pub struct Reachability {
    pub resolved: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The internal addresses of the ready nodes.
    pub nodes: Vec<IpAddr>,
    /// Their external addresses, or the virtual IP.
    pub published: Vec<IpAddr>,
}

impl Reachability {
    pub async fn resolve(&mut self, hosts: &BTreeSet<String>) -> Result<(), Problem> {
        for host in hosts {
            let found = lookup_host((host.as_str(), HTTP_PORT)).await;
            let found = found
                .map_err(|error| Cause::Dns.with(format!("{host} does not resolve ({error})")))?;
            self.resolved.insert(host.clone(), found.map(|address| address.ip()).collect());
        }
        Ok(())
    }

    /// Waits until the nodes serve a challenge. A node that does not is an error only if a host resolves to it: any
    /// other may be unused, or behind a router that forwards to another port.
    pub async fn await_nodes(
        &self,
        host: &str,
        token: &str,
        response: &str,
    ) -> Result<(), Problem> {
        let check = |node: IpAddr| async move {
            let served = async {
                while fetch(node, host, token).await.is_none_or(|body| body != response) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            tokio::time::timeout(NODE_TIMEOUT, served).await.is_err().then_some(node)
        };
        let checks = futures::stream::iter(self.nodes.clone()).map(check);
        let silent: Vec<_> = checks.buffer_unordered(MAX_CONCURRENT_CHECKS).collect().await;
        match self.resolved.values().flatten().find(|ip| silent.contains(&Some(**ip))) {
            Some(node) => Err(Cause::PortClosed.with(format!(
                "the proxy does not respond on port {HTTP_PORT} of the node {node}"
            ))),
            None => Ok(()),
        }
    }

    /// Explains an error of the CA. `host` is set if the error is that of a validation.
    pub fn explain(&self, error: &instant_acme::Problem, host: Option<&str>) -> Problem {
        let report =
            format!("the CA reports: {:.500}", error.detail.as_deref().unwrap_or(kind(error)));
        let mut resolved = host.and_then(|host| self.resolved.get(host)).into_iter().flatten();
        let foreign = resolved.find(|ip| !self.nodes.contains(ip) && !self.published.contains(ip));
        match (kind(error), host.zip(foreign)) {
            ("caa", _) => Cause::Caa.with(format!("a CAA record forbids this CA; {report}")),
            ("rateLimited", _) => {
                Cause::RateLimited.with(format!("a rate limit is exceeded; {report}"))
            }
            ("connection" | "unauthorized" | "incorrectResponse" | "tls", Some((host, ip))) => {
                Cause::Dns.with(format!(
                    "{host} resolves to {ip}, which is not the address of a ready node; {report}"
                ))
            }
            ("connection", _) => Cause::PortClosed
                .with(format!("the CA cannot connect to port {HTTP_PORT}; {report}")),
            ("dns", _) => Cause::Dns.with(report),
            _ => Cause::Other.with(report),
        }
    }
}

/// The type of an error, without its URN prefix.
pub fn kind(error: &instant_acme::Problem) -> &str {
    error.r#type.iter().flat_map(|urn| urn.rsplit(':')).next().unwrap_or_default()
}

async fn fetch(node: IpAddr, host: &str, token: &str) -> Option<bytes::Bytes> {
    let request = Request::get(format!("{CHALLENGE_PATH}{token}"))
        .header(HOST, host)
        .body(http_body_util::Empty::<bytes::Bytes>::new())
        .ok()?;
    let stream = TcpStream::connect((node, HTTP_PORT)).await.ok()?;
    Some(exchange(stream, request).await.ok()?.into_body())
}
