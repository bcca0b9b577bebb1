//! The annotations through which nodes publish how their pods are reached.

use crate::annotate::annotate;
use k8s_openapi::api::core::v1::Node;
use kube::{Client, ResourceExt};
use rkube_api::extensions::pod_network::{AUTO_VXLAN, AUTO_WIREGUARD, lacks_encryption};
use rkube_api::extensions::reachability::POD_NETWORK;
use rkube_api::object::typed::is_node_ready;
use rkube_api::release::{Machine, Release};
use rkube_net::Mode;
use rkube_net::routes::WireguardEnd;

/// The Node annotation for the node's WireGuard key and endpoint.
const WIREGUARD_ANNOTATION: &str = "rkube.dev/wireguard";
/// The Node annotation for the MTU of the node's new pods.
const POD_MTU_ANNOTATION: &str = "rkube.dev/pod-mtu";

/// The mode in a Node's annotation.
pub fn announced(node: &Node) -> Option<String> {
    node.annotations().get(POD_NETWORK).cloned()
}

/// A Node's WireGuard key and endpoint, if it has them.
pub fn wireguard(node: &Node) -> Option<WireguardEnd> {
    WireguardEnd::read(node.annotations().get(WIREGUARD_ANNOTATION)?)
}

/// The effective mode of a node, from its configured mode and its annotation. For other nodes only the annotation is
/// known.
pub fn mode(chosen: Mode, announced: Option<&str>) -> Mode {
    match (chosen, announced) {
        (Mode::Auto, Some(AUTO_VXLAN)) => Mode::Vxlan,
        (Mode::Auto, Some(AUTO_WIREGUARD)) => Mode::Wireguard,
        (Mode::Auto, Some(word)) => word.parse().unwrap_or_default(),
        (chosen, _) => chosen,
    }
}

/// Whether the node's address within its pod CIDR is expected to respond to probes.
pub fn is_probeable(node: &Node) -> bool {
    is_node_ready(node) && announced(node).is_some()
}

/// The MTU of a node's pods, if the node has a probe pod. The annotation remains after a rollback to a version that has none.
pub fn pod_mtu(node: &Node) -> Option<u32> {
    let version = &node.status.as_ref()?.node_info.as_ref()?.kubelet_version;
    if *version != rkube_process::version::of_kubernetes(rkube_api::version::API) {
        return None;
    }
    announced_pod_mtu(node)
}

pub fn announced_pod_mtu(node: &Node) -> Option<u32> {
    node.annotations().get(POD_MTU_ANNOTATION)?.parse().ok()
}

pub async fn announce_pod_mtu(client: &Client, node: &str, mtu: u32) -> kube::Result<()> {
    annotate(client, node, POD_MTU_ANNOTATION, Some(&mtu.to_string())).await
}

/// Publishes this node's configured mode, unless the annotation is up to date.
pub async fn announce(
    client: &Client,
    node: &str,
    chosen: Mode,
    announced: Option<&str>,
) -> kube::Result<()> {
    let wanted = match (chosen, announced) {
        (Mode::Auto, Some(kept @ (AUTO_VXLAN | AUTO_WIREGUARD))) => kept,
        (chosen, _) => chosen.word(),
    };
    if announced == Some(wanted) { Ok(()) } else { set_mode(client, node, wanted).await }
}

/// Whether a node shows that its cluster is older than automatic encryption, and so may lack the tools and the open port.
pub fn prevents_encryption(node: &Node) -> bool {
    let is_outdated =
        announced(node).is_some() && Machine::from(node).release < Some(Release::V0_4);
    lacks_encryption(node) || is_outdated
}

/// Publishes that this node has chosen WireGuard.
pub async fn announce_encryption(client: &Client, node: &str) -> kube::Result<()> {
    set_mode(client, node, AUTO_WIREGUARD).await
}

/// Publishes that this node is reachable only over VXLAN.
pub async fn announce_fallback(client: &Client, node: &str) -> kube::Result<()> {
    set_mode(client, node, AUTO_VXLAN).await
}

/// Undoes [`announce_fallback`].
pub async fn revoke_fallback(client: &Client, node: &str) -> kube::Result<()> {
    set_mode(client, node, Mode::Auto.word()).await
}

/// Publishes this node's WireGuard key and endpoint, or removes them.
pub async fn announce_wireguard(
    client: &Client,
    node: &str,
    end: Option<&WireguardEnd>,
) -> kube::Result<()> {
    let end = end.map(ToString::to_string);
    annotate(client, node, WIREGUARD_ANNOTATION, end.as_deref()).await
}

async fn set_mode(client: &Client, node: &str, word: &str) -> kube::Result<()> {
    annotate(client, node, POD_NETWORK, Some(word)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_mode_overrides_the_fallback() {
        assert_eq!(mode(Mode::Auto, Some(AUTO_VXLAN)), Mode::Vxlan);
        assert_eq!(mode(Mode::Routes, Some(AUTO_VXLAN)), Mode::Routes);
        assert_eq!(mode(Mode::Auto, Some("routes")), Mode::Routes);
        assert_eq!(mode(Mode::Auto, Some("a later version's")), Mode::Auto);
        assert_eq!(mode(Mode::Auto, None), Mode::Auto);
    }
}
