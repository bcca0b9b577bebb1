//! The equivalent of Docker's embedded DNS server: one for each pod with Docker networks, at [`RESOLVER`] in the pod's
//! network namespace.
//!
//! It resolves the pod's [`aliases`](super::aliases), cluster names and the sites of the pod's namespace itself. It
//! forwards all other queries from the pod's network namespace, so that they are subject to the pod's NetworkPolicies and
//! reach nothing that the pod cannot.
//!
//! The sockets are bound to ephemeral ports, so that a server in the pod can bind port 53 on all addresses. Stateless
//! nftables rules in the pod's namespace translate the ports, and disappear with it.

use super::aliases::Client;
use super::message::{Code, Question, Reply, kind};
use super::names::{Data, ResourceRecord, address_of};
use super::resolver::{Outcome, Resolver, TTL};
use super::server::{Responder, serve};
use super::upstream::{PORT, Transport, exchange, is_failure};
use crate::command::{NetError, run};
use crate::netns;
use rkube_api::extensions::docker::RESOLVER;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a query waits for a Service's first endpoint. A pod can be running shortly before its EndpointSlice arrives.
const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long all upstream servers together may take. Clients give up after five seconds.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(4);

/// The node's cluster DNS, which the servers of all pods share.
#[derive(Clone)]
pub struct ClusterDns {
    pub resolver: Arc<Resolver>,
    /// Signalled on each change of the resolver's Services, once the initial lists are complete.
    pub changes: watch::Sender<()>,
}

/// The settings of one pod's server.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The path of the pod's network namespace.
    pub netns: PathBuf,
    pub client: Client,
    /// The servers for names outside the cluster.
    pub upstreams: Vec<SocketAddr>,
    /// Whether the pod has chosen those servers. They then also receive single-label names and the reverse names of
    /// private addresses, for which other servers may never respond.
    pub has_own_upstreams: bool,
}

/// Opens a pod's sockets and writes its rules. Queries are queued from then on, and served by the returned future.
///
/// # Errors
///
/// Fails if the pod's network namespace cannot be entered, or `nft` fails there.
pub async fn listen(
    cluster: ClusterDns,
    pod: Settings,
) -> Result<impl Future<Output = !> + Send, NetError> {
    let bind = || {
        let at = (RESOLVER, 0);
        let udp = std::net::UdpSocket::bind(at)?;
        let tcp = std::net::TcpListener::bind(at)?;
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        Ok((rules(udp.local_addr()?.port(), tcp.local_addr()?.port()), udp, tcp))
    };
    let (rules, udp, tcp) =
        netns::open_in(Some(&pod.netns), bind).await.map_err(NetError::Socket)?;
    let udp = UdpSocket::from_std(udp).map_err(NetError::Socket)?;
    let tcp = TcpListener::from_std(tcp).map_err(NetError::Socket)?;
    let enter = format!("--net={}", pod.netns.display());
    run("nsenter", &[&enter, "nft", "-f", "-"], &rules).await?;
    Ok(serve(udp, tcp, Arc::new(PodResolver { cluster, pod })))
}

/// Replaces the rules of a previous agent. As with cluster DNS, a firewall in the pod sees only port 53. In a user
/// namespace, where recent kernels forbid rules that rewrite packets, the port is translated by NAT instead.
fn rules(udp: u16, tcp: u16) -> String {
    let chains = if rkube_process::host::in_user_namespace() {
        format!(
            "  chain queries {{
    type nat hook output priority -110;
    ip daddr {RESOLVER} udp dport {PORT} dnat to {RESOLVER}:{udp}
    ip daddr {RESOLVER} tcp dport {PORT} dnat to {RESOLVER}:{tcp}
  }}"
        )
    } else {
        format!(
            "  chain queries {{
    type filter hook input priority 200;
    ip daddr {RESOLVER} udp dport {PORT} udp dport set {udp}
    ip daddr {RESOLVER} tcp dport {PORT} tcp dport set {tcp}
  }}
  chain responses {{
    type filter hook output priority -310;
    ip saddr {RESOLVER} udp sport {udp} udp sport set {PORT}
    ip saddr {RESOLVER} tcp sport {tcp} tcp sport set {PORT}
  }}"
        )
    };
    // After a deletion, `nft` would wait for the kernel's grace period, also in a new pod.
    format!(
        "table ip rkube-dns {{ }}\nflush table ip rkube-dns\ntable ip rkube-dns {{\n{chains}\n}}\n"
    )
}

struct PodResolver {
    cluster: ClusterDns,
    pod: Settings,
}

/// The next step for a query.
#[derive(Debug, PartialEq)]
enum Step {
    /// Respond with those of the records that have the queried type.
    Respond(Code, Vec<Data>),
    /// Wait for the Services to change. If they do not, respond with this code.
    Wait(Code),
    /// Resolve the name like cluster DNS.
    Cluster,
    Forward,
}

impl PodResolver {
    fn step(&self, question: &Question) -> Step {
        if let Some(code) = question.error_code() {
            return Step::Respond(code, Vec::new());
        }
        if let Some(step) = self.on_networks(&question.name) {
            return step;
        }
        if self.cluster.resolver.is_cluster_name(question) {
            return Step::Cluster;
        }
        if let Some(step) = self.of_own_site(question) {
            return step;
        }
        let is_single_label = !question.name.is_empty() && !question.name.contains('.');
        let is_local = is_single_label || reversed(&question.name).is_some_and(is_private);
        if is_single_label && !self.cluster.resolver.services().read().are_complete() {
            Step::Wait(Code::ServerFailure)
        } else if is_local && !self.pod.has_own_upstreams {
            Step::Respond(Code::NameError, Vec::new())
        } else {
            Step::Forward
        }
    }

    /// The step for a name or an address on the pod's networks.
    fn on_networks(&self, name: &str) -> Option<Step> {
        let services = self.cluster.resolver.services().read();
        let client = &self.pod.client;
        let records: Vec<Data> = match reversed(name) {
            Some(ip) => vec![Data::Ptr(client.name_of(&services, ip)?)],
            None => client.addresses(&services, name)?.into_iter().map(Data::Address).collect(),
        };
        Some(match (services.are_complete(), records.is_empty()) {
            (false, _) => Step::Wait(Code::ServerFailure),
            (true, true) => Step::Wait(Code::NameError),
            (true, false) => Step::Respond(Code::NoError, records),
        })
    }

    /// The step for the addresses of a site of the pod's namespace. Its other records, such as MX, are the public ones.
    fn of_own_site(&self, question: &Question) -> Option<Step> {
        if ![kind::A, kind::AAAA].contains(&question.kind) {
            return None;
        }
        let services = self.cluster.resolver.services().read();
        let addresses =
            services.local_proxy.addresses_of(&self.pod.client.namespace, &question.name)?;
        Some(Step::Respond(Code::NoError, addresses.iter().copied().map(Data::Address).collect()))
    }

    /// The response for a step; `None` if it needs upstream servers.
    fn respond(
        &self,
        step: Step,
        question: &Question,
        message: &[u8],
        by: Transport,
    ) -> Option<Vec<u8>> {
        match step {
            Step::Respond(code, records) => Some(response(question, message, by, code, records)),
            Step::Wait(code) => Some(response(question, message, by, code, Vec::new())),
            Step::Cluster => match self.cluster.resolver.resolve(message, by) {
                Outcome::Now(response) => response,
                Outcome::Later(_) => None,
            },
            Step::Forward => None,
        }
    }

    async fn forward(&self, question: &Question, message: &[u8], by: Transport) -> Vec<u8> {
        let Settings { netns, upstreams, .. } = &self.pod;
        for server in upstreams {
            let limit = FORWARD_TIMEOUT.div_f32(upstreams.len() as f32);
            match timeout(limit, exchange(Some(netns), *server, question, message, by)).await {
                Ok(Ok(response)) if !is_failure(&response) => return response,
                _ => tracing::debug!(%server, "failed to forward a pod's DNS query"),
            }
        }
        response(question, message, by, Code::ServerFailure, Vec::new())
    }
}

impl Responder for PodResolver {
    type Pending = Question;
    const MAX_IN_FLIGHT: usize = 128;

    fn begin(&self, message: &[u8], by: Transport) -> Outcome<Question> {
        let question = match Question::read(message) {
            Ok(question) => question,
            Err(response) => return Outcome::Now(response),
        };
        let response = match self.step(&question) {
            Step::Wait(_) => None,
            step => self.respond(step, &question, message, by),
        };
        response.map_or(Outcome::Later(question), |response| Outcome::Now(Some(response)))
    }

    async fn complete(&self, question: Question, message: &[u8], by: Transport) -> Vec<u8> {
        let mut changes = self.cluster.changes.subscribe();
        let known = changes.wait_for(|()| !matches!(self.step(&question), Step::Wait(_)));
        let _ = timeout(ENDPOINT_TIMEOUT, known).await;
        match self.respond(self.step(&question), &question, message, by) {
            Some(response) => response,
            None => self.forward(&question, message, by).await,
        }
    }
}

/// A negative response has a TTL of zero, because the name may exist a moment later.
fn response(
    question: &Question,
    message: &[u8],
    by: Transport,
    code: Code,
    data: Vec<Data>,
) -> Vec<u8> {
    let fitting = data.into_iter().filter(|data| data.fits(question.kind));
    let mut records: Vec<ResourceRecord> =
        fitting.map(|data| (question.name.clone(), data)).collect();
    // Rotate the records, so that clients that use the first address are spread across all replicas.
    let turn = usize::from(question.id).checked_rem(records.len()).unwrap_or(0);
    records.rotate_left(turn);
    let ttl = if records.is_empty() { 0 } else { TTL };
    let reply =
        Reply { domain: "", records: &records, ttl, max_size: by.max_response_size(question) };
    question.respond(message, code, &reply)
}

/// The address of a reverse name.
fn reversed(name: &str) -> Option<IpAddr> {
    address_of(&Vec::from_iter(name.strip_suffix(".arpa")?.split('.')))
}

fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_private() || ip.is_loopback() || ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_loopback() || ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::aliases::tests::{add, client};
    use super::*;
    use crate::services::Services;
    use crate::services::testing::services;
    use parking_lot::RwLock;
    use serde_json::json;
    use simple_dns::{Packet, RCODE};

    fn resolver(mut known: Services) -> PodResolver {
        add(&mut known, ("shop", "db"), json!({"proxy": ["db"]}), &["10.42.1.5"]);
        add(&mut known, ("shop", "late"), json!({"proxy": ["late"]}), &[]);
        let resolver =
            Resolver::new([10, 43, 0, 10].into(), "cluster.local", Arc::new(RwLock::new(known)));
        let cluster = ClusterDns { resolver: Arc::new(resolver), changes: watch::Sender::new(()) };
        PodResolver { cluster, pod: Settings { client: client(), ..Settings::default() } }
    }

    fn step(resolver: &PodResolver, name: &str) -> Step {
        resolver.step(&Question::read(&Question::build(name, kind::A)).unwrap())
    }

    /// The code, the number of records, and the TTL of the first record or of the negative response.
    async fn query(resolver: &PodResolver, name: &str, kind: u16) -> (RCODE, usize, u32) {
        let message = Question::build(name, kind);
        let response = match resolver.begin(&message, Transport::Udp) {
            Outcome::Now(response) => response.unwrap(),
            Outcome::Later(question) => resolver.complete(question, &message, Transport::Udp).await,
        };
        let packet = Packet::parse(&response).unwrap();
        let first = packet.answers.iter().chain(&packet.name_servers).next().unwrap();
        (packet.rcode(), packet.answers.len(), first.ttl)
    }

    #[test]
    fn only_outside_names_are_forwarded_unless_the_pod_has_its_own_servers() {
        let mut resolver = resolver(services(&[]));
        let reverse = Step::Respond(Code::NoError, vec![Data::Ptr("db.proxy".into())]);
        assert_eq!(step(&resolver, "5.1.42.10.in-addr.arpa"), reverse);
        assert_eq!(step(&resolver, "none.shop.svc.cluster.local"), Step::Cluster);
        for name in ["example.com", "7.2.0.192.in-addr.arpa", ""] {
            assert_eq!(step(&resolver, name), Step::Forward, "{name}");
        }
        for name in ["unknown", "1.0.99.10.in-addr.arpa"] {
            resolver.pod.has_own_upstreams = false;
            assert_eq!(step(&resolver, name), Step::Respond(Code::NameError, Vec::new()));
            resolver.pod.has_own_upstreams = true;
            assert_eq!(step(&resolver, name), Step::Forward);
        }
    }

    #[test]
    fn only_the_addresses_of_the_namespaces_own_sites_lead_to_the_proxy() {
        let mut known = services(&[]);
        let proxy: IpAddr = [10, 42, 1, 1].into();
        known.local_proxy.addresses = vec![proxy];
        for (namespace, host) in
            [("shop", "shop.example"), ("shop", "*.shop.example"), ("other", "bank.example")]
        {
            known.local_proxy.sites.entry(namespace.into()).or_default().insert(host.into());
        }
        let resolver = resolver(known);
        for name in ["Shop.example", "www.shop.example"] {
            assert_eq!(
                step(&resolver, name),
                Step::Respond(Code::NoError, vec![Data::Address(proxy)]),
                "{name}"
            );
        }
        for name in ["bank.example", "a.b.shop.example"] {
            assert_eq!(step(&resolver, name), Step::Forward, "{name}");
        }
        let other_record = Question::read(&Question::build("shop.example", kind::SRV)).unwrap();
        assert_eq!(resolver.step(&other_record), Step::Forward);
    }

    #[test]
    fn no_name_is_denied_before_the_services_are_listed() {
        let resolver = resolver(Services::default());
        for name in ["unknown", "late"] {
            assert_eq!(step(&resolver, name), Step::Wait(Code::ServerFailure));
        }
    }

    #[tokio::test]
    async fn negative_responses_are_not_cacheable() {
        let resolver = resolver(services(&[]));
        assert_eq!(query(&resolver, "DB", kind::A).await, (RCODE::NoError, 1, TTL));
        assert_eq!(query(&resolver, "db", kind::AAAA).await, (RCODE::NoError, 0, 0));
        assert_eq!(query(&resolver, "late", kind::A).await, (RCODE::NameError, 0, 0));
    }

    #[tokio::test]
    async fn a_query_waits_for_the_first_endpoint() {
        let resolver = resolver(services(&[]));
        let arrival = async {
            let ClusterDns { resolver, changes } = &resolver.cluster;
            let aliases = json!({"proxy": ["late"]});
            add(&mut resolver.services().write(), ("shop", "late"), aliases, &["10.42.1.6"]);
            changes.send_replace(());
        };
        let (response, ()) = tokio::join!(biased; query(&resolver, "late", kind::A), arrival);
        assert_eq!(response, (RCODE::NoError, 1, TTL));
    }
}
