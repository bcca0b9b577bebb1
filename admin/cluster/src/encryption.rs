//! `cluster encrypt`, and the preparation and the test of WireGuard for machines that join.

use super::machine::{Machine, collect_results, unchanged};
use super::site::{Site, show_context};
use super::ssh::Login;
use futures::future::join_all;
use k8s_openapi::api::core::v1::Node;
use rkube_api::extensions::pod_network::{AUTO_WIREGUARD, lacks_encryption, requests_encryption};
use rkube_api::extensions::reachability::{POD_NETWORK, is_in_ring};
use rkube_api::object::typed::{find_annotation, is_node_ready};
use rkube_api::release::{self, Release};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use serde::Deserialize;

/// How long the nodes may take to exchange their keys and packets.
const HANDSHAKE_TIMEOUT_SECONDS: u32 = 30;

fn name(node: &Node) -> &str {
    node.metadata.name.as_deref().unwrap_or_default()
}

fn ready_nodes(site: &Site) -> Result<Vec<Node>> {
    let nodes = site.nodes.iter().map(Node::deserialize).collect::<Result<Vec<_>, _>>();
    let mut nodes =
        nodes.map_err(|error| Error::msg(format!("failed to parse a Node: {error}")))?;
    nodes.retain(|node| is_in_ring(node) && is_node_ready(node));
    Ok(nodes)
}

pub async fn run(ctx: &Context, login: &Login) -> Result<()> {
    show_context(ctx).await?;
    let mut site = Site::open(ctx, login, "").await.map_err(unchanged)?;
    site.require_health("this command").await.map_err(unchanged)?;
    let nodes = ready_nodes(&site)?;
    let switched = Vec::from_iter(nodes.iter().filter(|node| lacks_encryption(node)));
    if switched.is_empty() && !nodes.iter().any(requests_encryption) {
        return Err(Error::msg(
            "no node has a public address and an automatic transport; to encrypt anyway, set `pod-network: wireguard` on each",
        ));
    }
    release::require(Release::V0_4, "switching to WireGuard", &nodes)
        .map_err(|outdated| unchanged(outdated.into()))?;
    let machines =
        site.connect(login, &Vec::from_iter(nodes.iter().map(name))).await.map_err(unchanged)?;
    install_tools(&machines).await?;
    let switching = async {
        for node in &switched {
            set_mode(&site, node, AUTO_WIREGUARD).await?;
        }
        site.refresh().await?;
        test(&site, &machines).await
    };
    let Err(error) = switching.await else { return Ok(()) };
    for node in switched {
        set_mode(&site, node, find_annotation(&node.metadata, POD_NETWORK).unwrap_or_default())
            .await?;
    }
    Err(Error::Plain(format!("{error}\nThe nodes use their previous transport again.")))
}

async fn set_mode(site: &Site, node: &Node, mode: &str) -> Result<()> {
    let annotation = format!("{POD_NETWORK}={mode}");
    site.entry
        .run(&["rkubectl", "annotate", "--overwrite", "node", name(node), &annotation])
        .await
        .map(drop)
}

/// Whether a node of the site needs WireGuard on all others.
pub fn is_requested(site: &Site) -> Result<bool> {
    Ok(ready_nodes(site)?.iter().any(requests_encryption))
}

/// Installs `wg` where it is missing.
pub async fn install_tools<'a>(machines: impl IntoIterator<Item = &'a Machine>) -> Result<()> {
    let install = async |machine: &Machine| {
        if !machine.ssh.run("command -v wg || true").await?.trim().is_empty() {
            return Ok(());
        }
        machine
            .ssh
            .progress("installing wireguard-tools, which encrypts the traffic between the nodes");
        super::package::install_from_distribution(machine, "wireguard-tools").await
    };
    collect_results(join_all(machines.into_iter().map(install)).await).map(drop)
}

/// Waits until each of these machines has exchanged packets with all nodes to which it must encrypt.
pub async fn test(site: &Site, machines: &[Machine]) -> Result<()> {
    let nodes = ready_nodes(site)?;
    let test = async |machine: &Machine| {
        let Some(own) = nodes.iter().find(|node| name(node) == machine.name()) else {
            return Ok(());
        };
        let others = nodes.iter().filter(|other| name(other) != name(own));
        let peers =
            others.filter(|other| requests_encryption(own) || requests_encryption(other)).count();
        if peers == 0 {
            return Ok(());
        }
        let script = format!(
            "for attempt in $(seq {HANDSHAKE_TIMEOUT_SECONDS}); do \
             count=$(wg show rkube.wg latest-handshakes 2>/dev/null | grep -cv '[[:space:]]0$' || true); \
             [ $count -ge {peers} ] && echo connected && break; sleep 1; done"
        );
        if machine.ssh.run(&script).await?.trim() != "connected" {
            return Err(machine.ssh.error(
                "WireGuard does not reach all other nodes; allow UDP port 51842 between them, as with `ufw allow 51842/udp`, \
                 and check that their kernels have WireGuard",
            ));
        }
        machine.ssh.progress("encrypts the traffic of its pods");
        Ok(())
    };
    collect_results(join_all(machines.iter().map(test)).await).map(drop)
}
