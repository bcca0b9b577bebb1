//! Keeps this node's pod network in sync with the Node objects. Its own pod CIDR determines the CNI configuration and
//! the nftables rules; the other nodes' pod CIDRs determine the routes.

mod check;
mod entrances;
pub mod machine_addresses;
pub mod node_status;
mod path_test;
pub mod probes;

pub use check::{check, firewall_chains};

use crate::conditions::Conditions;
use crate::pod_network::Pods;
use anyhow::{Context, Result, bail};
use clap::Args;
use entrances::Entrances;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use kube::{Api, Client, ResourceExt};
use probes::{Neighbor, Neighbors};
use rkube_api::extensions::{pod_network, reachability};
use rkube_api::family::{Dual, OfFamily, pod_cidrs};
use rkube_api::ingress::EXCLUDED;
use rkube_api::object::typed::is_node_unreachable;
use rkube_net::firewall::{self, Allow};
use rkube_net::notices::Guard;
use rkube_net::probe_pod::ProbePod;
use rkube_net::route_notices::RouteNotices;
use rkube_net::routes::{Routes, WireguardEnd, vxlan, wireguard};
use rkube_net::services::NodeInfo;
use rkube_net::{Links, Local, Mode, Peer, Transport, cni, command, forwarding, links, nft};
use rkube_runtime::list_watch::{Event, ListWatch};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The delay before a failed setup is retried, unless a Node changes first.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The flags of the pod network.
#[derive(Clone, Debug, Args)]
pub struct PodNetworkArgs {
    /// Transport for pod traffic between nodes. auto uses WireGuard if either node has a public
    /// address, direct routes to neighboring nodes where they work, and VXLAN otherwise; the others
    /// use only that transport
    #[arg(
        long,
        env = "RKUBE_POD_NETWORK",
        value_name = "auto|routes|vxlan|wireguard",
        default_value_t
    )]
    #[arg(help_heading = "Node network")]
    pub pod_network: Mode,
    /// Address at which other nodes reach this node's WireGuard port (UDP 51842), if it differs
    /// from the node IP
    #[arg(long, env = "RKUBE_WIREGUARD_ENDPOINT", value_name = "IP:PORT")]
    #[arg(help_heading = "Node network")]
    pub wireguard_endpoint: Option<SocketAddr>,
    /// MTU of pod interfaces in bytes, from 576 to 65535; by default derived from the MTU of the
    /// node's network
    #[arg(long, env = "RKUBE_POD_MTU", value_name = "BYTES",
        value_parser = clap::value_parser!(u32).range(576..=65535))]
    #[arg(help_heading = "Node network")]
    pub pod_mtu: Option<u32>,
    /// IP addresses or CIDRs of machines outside the cluster that may reach pods and cluster IPs
    /// through a route, comma-separated
    #[arg(long, env = "RKUBE_POD_NETWORK_CLIENTS", value_name = "CIDR", value_delimiter = ',',
        value_parser = rkube_api::ingress::nginx::range)]
    #[arg(help_heading = "Node network")]
    pub pod_network_clients: Vec<IpNet>,
}

/// The pod network's fixed configuration and output channels.
pub struct NodeNetwork {
    pub name: String,
    pub ips: Dual<IpAddr>,
    pub args: PodNetworkArgs,
    pub cluster_cidr: Dual<IpNet>,
    /// The directories in which the container runtime may look for CNI configuration.
    pub conf_dirs: Vec<PathBuf>,
    /// The directory in which the IPAM plugin keeps its leases.
    pub ipam_dir: PathBuf,
    /// The pods on this node.
    pub pods: Arc<Pods>,
    /// This node's pod CIDRs, once the network is set up.
    pub own_range: watch::Sender<Option<Dual<IpNet>>>,
    /// Publishes this node as the cluster sees it.
    pub here: watch::Sender<NodeInfo>,
    /// The source addresses of all nodes' Ingress proxies.
    pub proxies: watch::Sender<Vec<IpAddr>>,
    /// Publishes how other nodes' pods are reached.
    pub paths: watch::Sender<Paths>,
    /// Publishes the nodes to probe.
    pub neighbors: watch::Sender<Neighbors>,
    /// Publishes this Node's stored report of unreachable nodes.
    pub reported: watch::Sender<String>,
    /// Publishes this Node's stored addresses of its machine.
    pub stored_addresses: watch::Sender<Option<String>>,
    pub conditions: Conditions,
    /// Publishes the address that another agent has written to this Node.
    pub rivals: watch::Sender<Option<IpAddr>>,
    /// The probe pod, once the network is set up.
    pub probe_pod: watch::Sender<Option<Arc<ProbePod>>>,
    /// Requests that everything is set up again.
    pub resync: Arc<Notify>,
}

/// The network paths to other nodes' pods.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Paths {
    /// The paths to the nodes that can be probed.
    pub all: Vec<Path>,
    /// Why this node cannot set up the required encryption.
    pub encryption_error: Option<String>,
}

/// The network path to the pods of one other node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Path {
    /// The other node's name.
    pub name: String,
    /// The two node IPs, this node's first.
    pub nodes: [IpAddr; 2],
    /// The two nodes' addresses within their pod CIDRs.
    pub inner: [Dual<IpAddr>; 2],
    pub transport: Transport,
    /// The addresses of the two nodes' probe pods.
    pub probe_pods: [Dual<IpAddr>; 2],
    /// The lower one of the two nodes' pod MTUs, to which TCP limits itself. `None` unless the other node is known to have
    /// a probe pod.
    pub mtu: Option<u32>,
}

/// The known Nodes, and what has been set up on this one.
#[derive(Default)]
struct State {
    peers: BTreeMap<String, Peer>,
    /// The nodes that can be probed, each with its [`node_status::pod_mtu`].
    probeable: BTreeMap<String, Option<u32>>,
    /// The MTU in this Node's annotation.
    announced_mtu: Option<u32>,
    /// The nodes that probe each other, and whether the control plane has marked each as unreachable.
    ring: BTreeMap<String, bool>,
    /// The mode in this Node's annotation.
    announced: Option<String>,
    /// Whether this Node had this agent's address when it was last seen.
    has_own_address: bool,
    /// Whether another process has written the nftables table.
    are_rules_foreign: bool,
    /// The pod CIDRs and MTU for which this node is set up.
    configured: Option<(Dual<IpNet>, u32)>,
    /// The same for the probe pod.
    probe_pod: Option<(Dual<IpNet>, u32)>,
    has_links: bool,
    /// The addresses from which the nftables table accepts VXLAN.
    tunnel_senders: Option<BTreeSet<IpAddr>>,
    /// The nodes that keep a new one from choosing WireGuard.
    unencrypted: BTreeSet<String>,
    entrances: Entrances,
    routes: Routes,
}

impl NodeNetwork {
    /// Watches the cluster's Nodes forever.
    pub async fn follow(&self, client: Client) -> ! {
        let mut state = State::default();
        let mut nodes = ListWatch::<Node>::new(Api::all(client.clone()));
        let mut rules = Guard::of_families(self.ips.families(), nft::NAME);
        let mut route_notices = RouteNotices::open();
        let mut retry_delay = Duration::MAX;
        loop {
            let event = tokio::select! {
                event = nodes.next() => Some(event),
                () = rules.lost() => {
                    state.configured = None;
                    state.are_rules_foreign = true;
                    None
                }
                () = self.resync.notified() => {
                    state.configured = None;
                    state.routes = Routes::default();
                    state.probe_pod = None;
                    None
                }
                () = route_notices.next() => {
                    state.has_links = false;
                    None
                }
                // Retry after a failure.
                () = tokio::time::sleep(retry_delay) => None,
            };
            match event {
                Some(Event::Listed { items, skipped, .. }) => {
                    state.peers.retain(|name, _| skipped.contains("", name));
                    state.probeable.retain(|name, _| skipped.contains("", name));
                    // The cluster may have been restored to an earlier state.
                    state.has_own_address = false;
                    state.ring.retain(|name, _| skipped.contains("", name));
                    state.unencrypted.retain(|name| skipped.contains("", name));
                    state.entrances.retain(|name| skipped.contains("", name));
                    items.iter().for_each(|node| self.learn(node, &mut state));
                }
                Some(Event::Applied(node)) => self.learn(&node, &mut state),
                Some(Event::Deleted(node)) => {
                    state.peers.remove(&node.name_any());
                    state.probeable.remove(&node.name_any());
                    state.ring.remove(&node.name_any());
                    state.unencrypted.remove(&node.name_any());
                    state.entrances.retain(|name| name != node.name_any());
                }
                Some(Event::Undecodable(_)) => continue,
                Some(Event::Failed(error)) => {
                    tracing::warn!(%error, "failed to watch Nodes for pod routes");
                    continue;
                }
                None => {}
            }
            let applied = self.apply(&client, &mut state).await;
            // A later failure is retried without making the node NotReady, because its pods keep running.
            let was_set_up = self.own_range.borrow().is_some();
            let error = if was_set_up { None } else { applied.as_ref().err() };
            *self.pods.setup_error.lock() = error.map(summary);
            retry_delay = match applied {
                Ok(()) => Duration::MAX,
                Err(error) => {
                    tracing::error!(
                        "failed to set up the pod network on this node, will retry: {error:#}"
                    );
                    RETRY_DELAY
                }
            };
        }
    }

    fn learn(&self, node: &Node, state: &mut State) {
        let name = node.name_any();
        if node_status::is_probeable(node) {
            state.probeable.insert(name.clone(), node_status::pod_mtu(node));
        } else {
            state.probeable.remove(&name);
        }
        if reachability::is_in_ring(node) {
            state.ring.insert(name.clone(), is_node_unreachable(node));
        } else {
            state.ring.remove(&name);
        }
        if node_status::prevents_encryption(node) {
            state.unencrypted.insert(name.clone());
        } else {
            state.unencrypted.remove(&name);
        }
        state.entrances.learn(node);
        if name == self.name {
            let addresses = node.annotations().get(pod_network::MACHINE_ADDRESSES);
            let addresses = Some(addresses.cloned().unwrap_or_default());
            self.stored_addresses.send_if_modified(|old| std::mem::replace(old, addresses) != *old);
            state.announced = node_status::announced(node);
            state.announced_mtu = node_status::announced_pod_mtu(node);
            self.conditions.observe(node);
            self.detect_rival(node, state);
            let reported = Vec::from_iter(reachability::reported_by(node)).join(",");
            self.reported.send_if_modified(|old| std::mem::replace(old, reported) != *old);
            let new = here(node, self.cluster_cidr);
            self.here.send_if_modified(|old| {
                *old != new && {
                    *old = new;
                    true
                }
            });
        }
        if let Some(peer) = peer(node) {
            state.peers.insert(name, peer);
        }
    }

    fn detect_rival(&self, own_node: &Node, state: &mut State) {
        let Some(stored) = peer(own_node).map(|peer| peer.node_ips.primary()) else { return };
        let is_own = self.ips.iter().any(|ip| ip == stored);
        if state.has_own_address && !is_own {
            self.rivals.send_replace(Some(stored));
        }
        state.has_own_address = is_own;
    }

    async fn apply(&self, client: &Client, state: &mut State) -> Result<()> {
        let Some(me) = state.peers.get(&self.name) else { return Ok(()) };
        let is_new = state.announced.is_none() && self.args.pod_network == Mode::Auto;
        if is_new && state.unencrypted.is_empty() && self.ips.iter().any(pod_network::is_public) {
            node_status::announce_encryption(client, &self.name).await?;
            state.announced = Some(pod_network::AUTO_WIREGUARD.into());
        }
        let proxies = Vec::from_iter(
            state.peers.values().flat_map(|p| p.pod_cidrs.iter().map(links::gateway)),
        );
        self.proxies.send_if_modified(|old| std::mem::replace(old, proxies) != *old);
        let local = Local {
            node_ip: self.ips.primary(),
            pod_cidrs: me.pod_cidrs,
            mode: node_status::mode(self.args.pod_network, state.announced.as_deref()),
            links: Links::read(self.ips.primary())
                .await
                .context("failed to read this node's network interfaces")?,
        };
        let mtu = self.args.pod_mtu.unwrap_or_else(|| local.pod_mtu());
        let wanted = Some((local.pod_cidrs, mtu));
        if !state.has_links || state.configured != wanted {
            links::set_up(local.pod_cidrs).await.context("failed to set up pod interfaces")?;
            state.has_links = true;
            state.entrances.tunnel = None;
        }
        if state.configured != wanted {
            self.set_up(local.pod_cidrs, mtu, state.are_rules_foreign).await?;
            state.configured = wanted;
            state.are_rules_foreign = false;
            state.tunnel_senders = None;
            state.entrances.rules = None;
            self.pods.set_ranges(local.pod_cidrs);
            self.own_range
                .send_if_modified(|range| range.replace(local.pod_cidrs) != Some(local.pod_cidrs));
        }
        let others: Vec<Peer> = state.peers.values().cloned().collect();
        let senders = others.iter().filter(|peer| local.is_other(peer));
        let senders = BTreeSet::from_iter(senders.map(|peer| peer.node_ips.primary()));
        if state.tunnel_senders.as_ref() != Some(&senders) {
            let rules = vxlan::sender_rules(local.node_ip.family(), &senders);
            command::nft(&rules).await.context("failed to restrict VXLAN to the nodes")?;
            state.tunnel_senders = Some(senders);
        }
        let senders = state.entrances.senders(&local, &others, &self.args.pod_network_clients);
        let tunnel = state.entrances.wanted_tunnel(&local, self.cluster_cidr, mtu);
        state.entrances.write_rules(&senders, tunnel.as_ref(), self.cluster_cidr).await?;
        state
            .routes
            .sync(&local, &others)
            .await
            .context("failed to sync routes to other nodes' pods")?;
        if state.probe_pod != wanted {
            self.replace_probe_pod(local.pod_cidrs, mtu).await;
            state.probe_pod = wanted;
        }
        let neighbors = neighbors(&self.name, &local, state);
        self.neighbors.send_if_modified(|old| std::mem::replace(old, neighbors) != *old);
        self.announce(client, state).await?;
        if state.announced_mtu != Some(mtu) {
            node_status::announce_pod_mtu(client, &self.name, mtu).await?;
            state.announced_mtu = Some(mtu);
        }
        let paths = paths(&local, state, mtu);
        self.paths.send_if_modified(|old| std::mem::replace(old, paths.clone()) != paths);
        match paths.encryption_error {
            Some(message) => bail!(message),
            None => state.entrances.sync_tunnel(tunnel).await,
        }
    }

    /// Publishes how this node is reached, unless its annotations are up to date.
    async fn announce(&self, client: &Client, state: &State) -> kube::Result<()> {
        node_status::announce(
            client,
            &self.name,
            self.args.pod_network,
            state.announced.as_deref(),
        )
        .await?;
        let endpoint =
            self.args.wireguard_endpoint.unwrap_or((self.ips.primary(), wireguard::PORT).into());
        let key = state.routes.wireguard.as_ref().and_then(|key| key.as_ref().ok());
        let end = key.map(|key| WireguardEnd { key: key.clone(), endpoint });
        if state.peers.get(&self.name).is_some_and(|me| me.wireguard == end) {
            Ok(())
        } else {
            node_status::announce_wireguard(client, &self.name, end.as_ref()).await
        }
    }

    /// Pods do not need it, so a failure only limits the checks.
    async fn replace_probe_pod(&self, pod_cidrs: Dual<IpNet>, mtu: u32) {
        let created = ProbePod::create(pod_cidrs, mtu).await.inspect_err(|error| {
            tracing::warn!(%error, "failed to create the probe pod, so this node does not test its forwarding");
        });
        self.probe_pod.send_replace(created.ok().map(Arc::new));
    }

    async fn set_up(
        &self,
        pod_cidrs: Dual<IpNet>,
        mtu: u32,
        are_rules_foreign: bool,
    ) -> Result<()> {
        // Never reverted, because pods outlive the agent.
        forwarding::enable(pod_cidrs.families())?;
        let rules: String =
            pod_cidrs.zip(self.cluster_cidr).map(|(own, all)| nft::base_rules(own, all)).collect();
        command::nft(&rules).await?;
        if are_rules_foreign {
            self.pods.rewrite_ports(pod_cidrs.families()).await?;
        } else {
            self.pods.restore_ports().await?;
        }
        let list = cni::conflist(&self.name, pod_cidrs, mtu, &self.ipam_dir);
        self.conf_dirs
            .iter()
            .try_for_each(|dir| cni::write(dir, &list))
            .context("failed to write the CNI configuration")
    }

    /// Keeps the host firewall open for cluster traffic, forever.
    pub async fn keep_firewall_open(&self, cluster_dns: IpAddr) -> ! {
        let mut range = self.own_range.subscribe();
        loop {
            let own = *range.borrow_and_update();
            let mut all = Vec::from_iter(self.cluster_cidr.iter().map(Allow::Through));
            all.push(Allow::To(cluster_dns));
            all.extend(self.cluster_cidr.families().iter().map(Allow::ByService));
            all.push(Allow::Clients(self.cluster_cidr.primary().family()));
            all.extend(own.into_iter().flat_map(Dual::iter).map(links::own_address).map(Allow::To));
            tokio::select! {
                never = firewall::keep(firewall::NODE_MARK, &all) => never,
                _ = range.wait_for(|now| *now != own) => {}
            }
        }
    }
}

/// Formats an error without the failed script, which is too long for a node condition.
fn summary(error: &anyhow::Error) -> String {
    match error.downcast_ref() {
        Some(rkube_net::NetError::Failed { tool, message, .. }) => {
            let remedy = if *tool == "nft" && command::is_nft_too_old(message) {
                command::NFT_REMEDY
            } else {
                "check that the modules of the running kernel are installed"
            };
            format!("{tool} failed: {}; {remedy}", message.lines().next().unwrap_or_default())
        }
        _ => rkube_client::chain(&**error),
    }
}

fn paths(local: &Local, state: &State, mtu: u32) -> Paths {
    let others = state
        .peers
        .iter()
        .filter(|(name, peer)| state.probeable.contains_key(*name) && local.is_other(peer));
    let path = |(name, peer): (&String, &Peer)| Path {
        name: name.clone(),
        nodes: [local.node_ip, peer.node_ips.primary()],
        inner: [local.pod_cidrs, peer.pod_cidrs].map(|ranges| ranges.map(links::own_address)),
        transport: local.transport(peer),
        probe_pods: [local.pod_cidrs, peer.pod_cidrs]
            .map(|ranges| ranges.map(links::probe_address)),
        mtu: state.probeable[name].map(|other| other.min(mtu)),
    };
    let wireguard_error =
        state.routes.wireguard.as_ref().and_then(|key| key.as_ref().err()).map(ToString::to_string);
    Paths { all: others.map(path).collect(), encryption_error: wireguard_error }
}

fn neighbors(own: &str, local: &Local, state: &State) -> Neighbors {
    let ring = Vec::from_iter(state.ring.keys().map(String::as_str));
    let targets = reachability::targets(&ring, own);
    let neighbor = |(name, &is_unknown): (&String, &bool)| {
        let is_target = targets.contains(&name.as_str());
        let peer = state
            .peers
            .get(name)
            .filter(|peer| (is_target || is_unknown) && local.is_other(peer))?;
        let path = [local.pod_cidrs, peer.pod_cidrs].map(|all| links::own_address(all.primary()));
        let mut networks = Vec::from_iter(peer.pod_cidrs.iter());
        // Pods on the host's network. Another machine may get the address of one that is gone.
        if !is_unknown {
            networks.extend(peer.node_ips.iter().map(IpNet::from));
        }
        Some((name.clone(), Neighbor { path: is_target.then_some(path), networks, is_unknown }))
    };
    state.ring.iter().filter_map(neighbor).collect()
}

/// Extracts the properties of this Node that Services depend on.
fn here(node: &Node, cluster_cidr: Dual<IpNet>) -> NodeInfo {
    let addresses = node.status.iter().flat_map(|s| s.addresses.iter().flatten());
    let labels = node.metadata.labels.as_ref();
    let ranges = peer(node).into_iter().flat_map(|own| own.pod_cidrs.zip(cluster_cidr));
    NodeInfo {
        proxy_sources: ranges.map(|(own, all)| (all, links::gateway(own))).collect(),
        name: node.name_any(),
        zone: labels.and_then(|labels| labels.get("topology.kubernetes.io/zone").cloned()),
        addresses: addresses.filter_map(|address| address.address.parse().ok()).collect(),
        is_excluded: node.labels().contains_key(EXCLUDED),
    }
}

fn peer(node: &Node) -> Option<Peer> {
    Some(Peer {
        node_ips: Dual::first_of(pod_network::internal_ips(node))?,
        pod_cidrs: pod_cidrs(node)?,
        mode: node_status::mode(Mode::Auto, node_status::announced(node).as_deref()),
        wireguard: node_status::wireguard(node),
    })
}
