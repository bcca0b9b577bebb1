//! Per-pod networking on this node: host ports, embedded DNS servers, and enforcing NetworkPolicies from a pod's first
//! packet.

use crate::ingress::{ProxyClient, RunningProxy};
use anyhow::{Result, anyhow};
use async_trait::async_trait;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use rkube_api::family::{Dual, Family};
use rkube_kubelet::PodNetwork;
use rkube_net::dns::embedded::{self, ClusterDns};
use rkube_net::nft::HostPortList;
use rkube_net::policy::{Name, objects, peer};
use rkube_net::services::departure::Departure;
use rkube_net::{HostPorts, NetError, PortMapping};
use rkube_wire::requests::LoggedRequest;
use rkube_wire::routes::{RouteOutcome, RouteTest};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OnceCell, watch};
use tokio_util::task::AbortOnDropHandle;

/// How long a new pod waits for the policies. After that its sandbox is recreated.
const POLICY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a terminating pod waits for its EndpointSlices, which an unreachable control plane does not update.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for other nodes to apply an EndpointSlice that this node has received.
const PROPAGATION_DELAY: Duration = Duration::from_millis(500);

/// The network state of the pods started on this node.
pub struct Pods {
    dns: ClusterDns,
    /// The embedded DNS servers, by pod UID.
    dns_servers: Mutex<BTreeMap<String, DnsServer>>,
    ports: HostPorts,
    started: Mutex<Started>,
    /// Wakes the task that syncs the policies.
    pub changed: Notify,
    enforced: watch::Sender<Enforced>,
    /// What the host has lacked to start pods since the agent started.
    pub host_error: Mutex<Option<String>>,
    /// Why the network could not be set up since the agent started.
    pub setup_error: Mutex<Option<String>>,
    ranges: Mutex<Ranges>,
    /// Whether a pod leaves its Services before it is stopped.
    delays_stops: bool,
    /// Set while the Ingress proxy runs.
    pub proxy: watch::Sender<Option<RunningProxy>>,
    /// Also reaches a proxy that this agent has not yet adopted.
    proxy_client: ProxyClient,
}

/// The node's pod CIDRs.
struct Ranges {
    current: Option<Dual<IpNet>>,
    /// Whether all pods should have addresses from them. An external runtime may use another CNI configuration, so that
    /// is assumed for it only once they have changed.
    are_binding: bool,
}

/// A pod's embedded DNS server, which stops when this is dropped.
struct DnsServer {
    netns: PathBuf,
    /// Set once, although several containers of the pod may start at the same time.
    task: Arc<OnceCell<AbortOnDropHandle<!>>>,
}

/// The pods started on this node, by UID.
#[derive(Default)]
struct Started {
    /// The generation, incremented on each change.
    at: u64,
    pods: BTreeMap<String, (Name, objects::Pod)>,
}

/// The generation up to which policies are enforced, and the error that blocks progress.
#[derive(Clone, Default)]
struct Enforced {
    at: u64,
    error: String,
}

impl Pods {
    pub fn new(
        dns: ClusterDns,
        agent_dir: &Path,
        is_runtime_managed: bool,
        delays_stops: bool,
    ) -> Self {
        Pods {
            dns,
            dns_servers: Mutex::default(),
            ports: HostPorts::default(),
            started: Mutex::default(),
            changed: Notify::new(),
            enforced: watch::Sender::default(),
            host_error: Mutex::default(),
            setup_error: Mutex::default(),
            ranges: Mutex::new(Ranges { current: None, are_binding: is_runtime_managed }),
            delays_stops,
            proxy: watch::Sender::default(),
            proxy_client: ProxyClient::new(agent_dir),
        }
    }

    /// Records the pod CIDRs for which the node is set up.
    pub fn set_ranges(&self, new: Dual<IpNet>) {
        let mut ranges = self.ranges.lock();
        ranges.are_binding |= ranges.current.replace(new).is_some_and(|old| old != new);
    }

    /// Subscribes to the host ports of all pods.
    pub fn host_ports(&self) -> watch::Receiver<HostPortList> {
        self.ports.watch()
    }

    /// Rewrites the host ports, because the nftables table may have been recreated.
    pub async fn restore_ports(&self) -> Result<(), NetError> {
        self.ports.restore().await
    }

    /// Replaces the host ports in a table that another process has written.
    pub async fn rewrite_ports(&self, families: Dual<Family>) -> Result<(), NetError> {
        self.ports.rewrite(families).await
    }

    /// The pods that run here, and the generation to pass to [`Pods::set_enforced`] once policies apply to them.
    pub fn started(&self) -> (u64, BTreeMap<Name, objects::Pod>) {
        let started = self.started.lock();
        (started.at, started.pods.values().cloned().collect())
    }

    /// Records that policies are enforced for the pods up to this generation.
    pub fn set_enforced(&self, at: u64) {
        self.enforced.send_if_modified(|now| {
            let is_new = now.at != at;
            *now = Enforced { at, error: String::new() };
            is_new
        });
    }

    /// Records why policies are not enforced yet.
    pub fn fail(&self, message: String) {
        self.enforced.send_modify(|now| now.error = message);
    }

    fn change(&self, what: impl FnOnce(&mut BTreeMap<String, (Name, objects::Pod)>)) {
        let mut started = self.started.lock();
        what(&mut started.pods);
        started.at += 1;
        self.changed.notify_one();
    }
}

#[async_trait]
impl PodNetwork for Pods {
    async fn set(&self, pod: &Pod, ips: &[IpAddr], ports: Vec<PortMapping>) -> Result<()> {
        let metadata = &pod.metadata;
        let uid = metadata.uid.clone().unwrap_or_default();
        let name = [&metadata.namespace, &metadata.name].map(|n| n.clone().unwrap_or_default());
        let known = (name.into(), peer::of_node(pod, ips.to_vec()));
        self.change(|pods| drop(pods.insert(uid.clone(), known)));
        match Dual::first_of(ips.iter().copied()) {
            Some(ips) => self.ports.set(&uid, ips, ports).await.map_err(anyhow::Error::msg),
            None => Ok(()),
        }
    }

    fn taken_port(&self, ports: &[PortMapping]) -> Option<u16> {
        let collides = |a: &PortMapping, b: &PortMapping| {
            (a.protocol, a.host_port) == (b.protocol, b.host_port)
                && a.host_ip.zip(b.host_ip).is_none_or(|(a, b)| a == b)
        };
        let taken = self.ports.watch().borrow().clone();
        let is_taken = |port: &&PortMapping| taken.iter().any(|(_, other)| collides(port, other));
        ports.iter().find(is_taken).map(|port| port.host_port)
    }

    async fn guard(&self, _pod_uid: &str) -> Result<()> {
        let at = self.started.lock().at;
        let mut in_force = self.enforced.subscribe();
        let held = in_force.wait_for(|now| now.at >= at);
        if tokio::time::timeout(POLICY_TIMEOUT, held).await.is_ok() {
            return Ok(());
        }
        let why = match self.enforced.borrow().error.as_str() {
            "" => "they have not been received from the API server yet".to_owned(),
            message => message.to_owned(),
        };
        Err(anyhow!("the NetworkPolicies of this node are not enforced: {why}"))
    }

    async fn leave_services(&self, namespace: &str, pod_uid: &str) -> bool {
        if !self.delays_stops {
            return false;
        }
        let services = self.dns.resolver.services();
        let mut changes = self.dns.changes.subscribe();
        let departure = || services.read().departure(namespace, pod_uid);
        let left = changes.wait_for(|()| departure() != Departure::Pending);
        let _ = tokio::time::timeout(DEPARTURE_TIMEOUT, left).await;
        let unneeded = changes.wait_for(|()| departure() == Departure::Unneeded);
        let _ = tokio::time::timeout(PROPAGATION_DELAY, unneeded).await;
        departure() != Departure::Unneeded
    }

    async fn clear(&self, pod_uid: &str) -> Result<()> {
        self.change(|pods| drop(pods.remove(pod_uid)));
        self.ports.clear(pod_uid).await.map_err(anyhow::Error::msg)
    }

    async fn serve_dns(&self, pod_uid: &str, settings: embedded::Settings) -> Result<()> {
        let task = {
            let mut servers = self.dns_servers.lock();
            let known = servers.remove(pod_uid).filter(|server| server.netns == settings.netns);
            let task = known.map(|server| server.task).unwrap_or_default();
            let server = DnsServer { netns: settings.netns.clone(), task: task.clone() };
            servers.insert(pod_uid.to_owned(), server);
            task
        };
        let start = || async {
            let server = embedded::listen(self.dns.clone(), settings).await?;
            Ok(AbortOnDropHandle::new(tokio::spawn(server)))
        };
        task.get_or_try_init(start).await.map(drop).map_err(anyhow::Error::msg::<NetError>)
    }

    fn stop_dns(&self, pod_uid: &str) {
        self.dns_servers.lock().remove(pod_uid);
    }

    async fn test_route(&self, namespace: &str, test: RouteTest) -> RouteOutcome {
        let proxy = self.proxy.borrow().clone();
        match proxy {
            Some(proxy) => proxy.test(namespace, test).await,
            None => RouteOutcome::NotRouted,
        }
    }

    async fn logged_requests(&self, namespace: &str, site: &str) -> Result<Vec<LoggedRequest>> {
        Ok(self.proxy_client.logged_requests((namespace.to_owned(), site.to_owned())).await?)
    }

    fn is_foreign(&self, ip: IpAddr) -> bool {
        let Ranges { current, are_binding } = *self.ranges.lock();
        are_binding && current.is_some_and(|own| own.iter().all(|range| !range.contains(&ip)))
    }

    fn host_error(&self) -> Option<String> {
        self.host_error.lock().clone()
    }

    fn setup_error(&self) -> Option<String> {
        self.setup_error.lock().clone()
    }
}
