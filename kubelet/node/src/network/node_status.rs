//! The annotations and the condition through which nodes publish how their pods are reached.

use crate::annotate::annotate;
use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use rkube_api::reachability::POD_NETWORK;
use rkube_net::Mode;
use rkube_net::routes::WireguardEnd;
use serde_json::json;

/// The value of [`POD_NETWORK`] after an automatic fallback to VXLAN.
const FALLBACK: &str = "auto/vxlan";
/// The Node annotation for the node's WireGuard key and endpoint.
const WIREGUARD_ANNOTATION: &str = "rkube.dev/wireguard";
/// The Node condition that other nodes' pods are unreachable.
const BLOCKED_CONDITION: &str = "PodNetworkBlocked";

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
        (Mode::Auto, Some(FALLBACK)) => Mode::Vxlan,
        (Mode::Auto, Some(word)) => word.parse().unwrap_or_default(),
        (chosen, _) => chosen,
    }
}

/// Whether the node's address within its pod CIDR is expected to respond to probes.
pub fn is_probeable(node: &Node) -> bool {
    has_condition(node, "Ready") && announced(node).is_some()
}

pub fn are_blocked(node: &Node) -> bool {
    has_condition(node, BLOCKED_CONDITION)
}

pub fn has_condition(node: &Node, kind: &str) -> bool {
    let status = node.status.as_ref();
    let mut conditions = status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == kind && condition.status == "True")
}

/// Publishes this node's configured mode, unless the annotation is up to date.
pub async fn announce(
    client: &Client,
    node: &str,
    chosen: Mode,
    announced: Option<&str>,
) -> kube::Result<()> {
    let wanted = match (chosen, announced) {
        (Mode::Auto, Some(FALLBACK)) => FALLBACK,
        (chosen, _) => chosen.word(),
    };
    match announced == Some(wanted) {
        true => Ok(()),
        false => set_mode(client, node, wanted).await,
    }
}

/// Publishes that this node is reachable only over VXLAN.
pub async fn announce_fallback(client: &Client, node: &str) -> kube::Result<()> {
    set_mode(client, node, FALLBACK).await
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

/// Sets the `PodNetworkBlocked` condition with the reason, or clears it if `why` is `None`.
pub async fn set_blocked(client: &Client, node: &str, why: Option<&str>) -> kube::Result<()> {
    let (status, reason, message) = match why {
        Some(why) => ("True", "NoAnswer", why),
        None => ("False", "Answers", "pods of other nodes can be reached"),
    };
    set_condition(client, node, [BLOCKED_CONDITION, status, reason, message]).await
}

/// Sets a condition from its type, status, reason and message.
pub async fn set_condition(client: &Client, node: &str, condition: [&str; 4]) -> kube::Result<()> {
    let [kind, status, reason, message] = condition;
    let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let condition = json!({"type": kind, "status": status, "reason": reason, "message": message,
        "lastTransitionTime": now, "lastHeartbeatTime": now});
    let patch = Patch::Strategic(json!({"status": {"conditions": [condition]}}));
    Api::<Node>::all(client.clone())
        .patch_status(node, &PatchParams::default(), &patch)
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_mode_overrides_the_fallback() {
        assert_eq!(mode(Mode::Auto, Some(FALLBACK)), Mode::Vxlan);
        assert_eq!(mode(Mode::Routes, Some(FALLBACK)), Mode::Routes);
        assert_eq!(mode(Mode::Auto, Some("routes")), Mode::Routes);
        assert_eq!(mode(Mode::Auto, Some("a later version's")), Mode::Auto);
        assert_eq!(mode(Mode::Auto, None), Mode::Auto);
    }
}
