//! What nodes tell each other of the way to their pods, by their objects.

use crate::annotate::annotate;
use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use rkube_net::Mode;
use rkube_net::routes::WireguardEnd;
use serde_json::{Value, json};

/// On a Node: how packets for its pods have to travel. Who says it has an address among its own pods; agents
/// of earlier versions have none.
const ANNOTATION: &str = "rkube.dev/pod-network";
/// There: VXLAN, which nobody chose. The node has found that nothing else gets through.
const FOUND: &str = "auto/vxlan";
/// On a Node: its end of WireGuard.
const WIREGUARD: &str = "rkube.dev/wireguard";
/// A Node's condition: pods of other nodes can't be reached.
const BLOCKED: &str = "PodNetworkBlocked";

/// What a node has said.
pub fn announced(node: &Node) -> Option<String> {
    node.annotations().get(ANNOTATION).cloned()
}

/// Its end of WireGuard, if it has one.
pub fn wireguard(node: &Node) -> Option<WireguardEnd> {
    WireguardEnd::read(node.annotations().get(WIREGUARD)?)
}

/// How a node is reached that was started with `chosen` and has said this; of another one only the latter
/// is known.
pub fn mode(chosen: Mode, announced: Option<&str>) -> Mode {
    match (chosen, announced) {
        (Mode::Auto, Some(FOUND)) => Mode::Vxlan,
        (Mode::Auto, Some(word)) => word.parse().unwrap_or_default(),
        (chosen, _) => chosen,
    }
}

/// Whether something has to come back from the node's address among its pods.
pub fn has_to_answer(node: &Node) -> bool {
    has_condition(node, "Ready") && announced(node).is_some()
}

pub fn are_blocked(node: &Node) -> bool {
    has_condition(node, BLOCKED)
}

fn has_condition(node: &Node, kind: &str) -> bool {
    let status = node.status.as_ref();
    let mut conditions = status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == kind && condition.status == "True")
}

/// Says how this node was started, unless the cluster knows.
pub async fn announce(
    client: &Client,
    node: &str,
    chosen: Mode,
    announced: Option<&str>,
) -> kube::Result<()> {
    let wanted = match (chosen, announced) {
        (Mode::Auto, Some(FOUND)) => FOUND,
        (chosen, _) => chosen.word(),
    };
    match announced == Some(wanted) {
        true => Ok(()),
        false => say(client, node, wanted).await,
    }
}

/// Says that only VXLAN gets through to this node.
pub async fn announce_found(client: &Client, node: &str) -> kube::Result<()> {
    say(client, node, FOUND).await
}

/// Says what this node's end of WireGuard is, or that it has none.
pub async fn announce_wireguard(
    client: &Client,
    node: &str,
    end: Option<&WireguardEnd>,
) -> kube::Result<()> {
    let end = end.map(ToString::to_string);
    annotate(client, node, WIREGUARD, end.as_deref()).await
}

async fn say(client: &Client, node: &str, word: &str) -> kube::Result<()> {
    annotate(client, node, ANNOTATION, Some(word)).await
}

/// Says why pods of another node can't be reached, or that they can.
pub async fn complain(client: &Client, node: &str, why: Option<&str>) -> kube::Result<()> {
    let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let (status, reason, message) = match why {
        Some(why) => ("True", "NoAnswer", why),
        None => ("False", "Answers", "pods of other nodes can be reached"),
    };
    let condition = json!({"type": BLOCKED, "status": status, "reason": reason, "message": message,
        "lastTransitionTime": now, "lastHeartbeatTime": now});
    patch(client, node, json!({"status": {"conditions": [condition]}})).await
}

async fn patch(client: &Client, node: &str, patch: Value) -> kube::Result<()> {
    let nodes = Api::<Node>::all(client.clone());
    nodes.patch_status(node, &PatchParams::default(), &Patch::Strategic(patch)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_chosen_counts_before_what_was_found() {
        assert_eq!(mode(Mode::Auto, Some(FOUND)), Mode::Vxlan);
        assert_eq!(mode(Mode::Routes, Some(FOUND)), Mode::Routes);
        assert_eq!(mode(Mode::Auto, Some("routes")), Mode::Routes);
        assert_eq!(mode(Mode::Auto, Some("a later version's")), Mode::Auto);
        assert_eq!(mode(Mode::Auto, None), Mode::Auto);
    }
}
