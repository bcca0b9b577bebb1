//! How connections from outside the cluster reach pods: only through published ports, and with their clients' addresses.

use anyhow::{Context, Result};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use rkube_api::extensions::{pod_network, reachability};
use rkube_api::family::{Dual, pod_cidrs};
use rkube_api::release::{self, Release};
use rkube_net::client_tunnel::{self, Tunnel};
use rkube_net::neighbors::Senders;
use rkube_net::{Local, Peer, command};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// What is known about the nodes, and what has been set up on this one.
#[derive(Default)]
pub struct Entrances {
    nodes: BTreeMap<String, Known>,
    /// The script that the nftables table has received.
    pub rules: Option<String>,
    /// The tunnel whose interface and routes exist.
    pub tunnel: Option<Tunnel>,
}

struct Known {
    addresses: BTreeSet<IpAddr>,
    /// Its pod CIDRs, if its agent has the tunnel for outside clients.
    tunneled: Option<Dual<IpNet>>,
}

impl Entrances {
    pub fn learn(&mut self, node: &Node) {
        let has_tunnel = reachability::is_in_ring(node)
            && release::Machine::from(node).release >= Some(Release::V0_4);
        let tunneled = if has_tunnel { pod_cidrs(node) } else { None };
        let addresses = pod_network::machine_addresses(node);
        self.nodes.insert(node.name_any(), Known { addresses, tunneled });
    }

    pub fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.nodes.retain(|name, _| is_kept(name));
    }

    /// The tunnel that this node needs; `None` if its pod CIDR has no mark.
    pub fn wanted_tunnel(
        &self,
        local: &Local,
        cluster_cidr: Dual<IpNet>,
        pod_mtu: u32,
    ) -> Option<Tunnel> {
        let others = self.nodes.values().filter_map(|node| node.tunneled);
        let others = others.filter(|ranges| *ranges != local.pod_cidrs);
        let peers =
            others.filter_map(|ranges| client_tunnel::Peer::new(ranges, cluster_cidr)).collect();
        Some(Tunnel {
            own: client_tunnel::Peer::new(local.pod_cidrs, cluster_cidr)?,
            peers,
            pod_mtu,
        })
    }

    pub fn senders(&self, local: &Local, peers: &[Peer], admitted: &[IpNet]) -> Senders {
        Senders {
            machines: self.nodes.values().flat_map(|node| &node.addresses).copied().collect(),
            admitted: admitted.to_vec(),
            encrypted: peers
                .iter()
                .filter(|peer| local.encrypts_to(peer))
                .flat_map(|peer| peer.pod_cidrs.iter())
                .collect(),
        }
    }

    pub async fn write_rules(
        &mut self,
        senders: &Senders,
        tunnel: Option<&Tunnel>,
        cluster_cidr: Dual<IpNet>,
    ) -> Result<()> {
        let mut rules = String::from_iter(cluster_cidr.iter().map(|pods| senders.rules(pods)));
        rules.extend(tunnel.map(Tunnel::rules));
        if self.rules.as_ref() != Some(&rules) {
            command::nft(&rules).await.context("failed to restrict the senders to pods")?;
            self.rules = Some(rules);
        }
        Ok(())
    }

    pub async fn sync_tunnel(&mut self, wanted: Option<Tunnel>) -> Result<()> {
        if let Some(tunnel) = wanted.filter(|wanted| self.tunnel.as_ref() != Some(wanted)) {
            tunnel.sync().await.context("failed to set up the tunnel for outside clients")?;
            self.tunnel = Some(tunnel);
        }
        Ok(())
    }
}
