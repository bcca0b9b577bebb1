//! The node addresses that accept external traffic for load balancers and Ingresses.

use k8s_openapi::api::core::v1::Node;
use rkube_api::family::Family;
use rkube_api::ingress::EXCLUDED;
use rkube_api::object::typed::is_node_ready;
use std::collections::BTreeSet;

/// The addresses of these nodes, preferring `ExternalIP` to `InternalIP` in each IP family. Nodes that are not ready,
/// are being deleted or have the exclusion label are skipped.
pub(crate) fn external_addresses<'a>(
    nodes: impl IntoIterator<Item = &'a Node>,
) -> BTreeSet<String> {
    nodes.into_iter().filter(|node| accepts_external_traffic(node)).flat_map(addresses).collect()
}

fn accepts_external_traffic(node: &Node) -> bool {
    let excluded = node.metadata.labels.as_ref().is_some_and(|l| l.contains_key(EXCLUDED));
    let leaving = node.metadata.deletion_timestamp.is_some();
    is_node_ready(node) && !excluded && !leaving
}

fn addresses(node: &Node) -> Vec<String> {
    let all = node.status.as_ref().and_then(|status| status.addresses.as_ref());
    let of = |kind: &str, family: Family| -> Vec<String> {
        let those = all.into_iter().flatten().filter(|address| address.type_ == kind);
        let those = those.map(|address| address.address.clone());
        those.filter(|ip| ip.parse().map(Family::of) == Ok(family)).collect()
    };
    let outermost = |family| {
        let external = of("ExternalIP", family);
        if external.is_empty() { of("InternalIP", family) } else { external }
    };
    Family::ALL.map(outermost).concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn ready_nodes_are_listed_with_external_ip_preferred() {
        let node = |ready: &str, label: &str, addresses: &[(&str, &str)]| -> Node {
            let addresses: Vec<_> =
                addresses.iter().map(|(kind, ip)| json!({"type": kind, "address": ip})).collect();
            serde_json::from_value(json!({
                "metadata": {"name": "n", "labels": {label: ""}},
                "status": {"conditions": [{"type": "Ready", "status": ready}], "addresses": addresses},
            }))
            .unwrap()
        };
        let nodes = [
            node("True", "a", &[("Hostname", "n1"), ("InternalIP", "10.0.0.1")]),
            node("True", "a", &[("InternalIP", "10.0.0.2"), ("ExternalIP", "192.0.2.2")]),
            node("Unknown", "a", &[("InternalIP", "10.0.0.3")]),
            node("True", EXCLUDED, &[("InternalIP", "10.0.0.4")]),
        ];
        assert_eq!(Vec::from_iter(external_addresses(&nodes)), ["10.0.0.1", "192.0.2.2"]);
    }
}
