//! Which nodes probe which, and how they report the results.
//!
//! The nodes form a ring in the order of their names. Each probes the [`MAX_WITNESSES`] nodes after it, so a node's cost
//! does not grow with the cluster, and in a small cluster every node probes every other.

use crate::object::typed::find_annotation;
use k8s_openapi::api::core::v1::Node;

/// The Node annotation for the transport to the node's pods. A node that sets it also has an address within its pod
/// CIDR, which makes it a part of the ring; hollow nodes have none.
pub const POD_NETWORK: &str = "rkube.dev/pod-network";

/// The Node annotation with the comma-separated names of the nodes that no longer respond to this node's probes.
pub const UNREACHABLE_NODES: &str = "rkube.dev/unreachable-nodes";

/// How many nodes a node probes, and by how many it is probed.
pub const MAX_WITNESSES: usize = 16;

pub fn is_in_ring(node: &Node) -> bool {
    find_annotation(&node.metadata, POD_NETWORK).is_some()
}

/// The nodes that a node reports as unreachable.
pub fn reported_by(node: &Node) -> impl Iterator<Item = &str> {
    let names = find_annotation(&node.metadata, UNREACHABLE_NODES)
        .into_iter()
        .flat_map(|text| text.split(','));
    names.take(MAX_WITNESSES)
}

/// The nodes that `node` probes. `ring` is sorted.
pub fn targets<'a>(ring: &[&'a str], node: &str) -> Vec<&'a str> {
    others(ring, node).take(MAX_WITNESSES).collect()
}

/// The nodes that probe `node`. `ring` is sorted.
pub fn witnesses<'a>(ring: &[&'a str], node: &str) -> Vec<&'a str> {
    others(ring, node).rev().take(MAX_WITNESSES).collect()
}

/// The rest of the ring, from the successor of `node` to its predecessor.
fn others<'a>(ring: &[&'a str], node: &str) -> impl DoubleEndedIterator<Item = &'a str> {
    let before = ring.partition_point(|name| *name < node);
    let after = ring.partition_point(|name| *name <= node);
    ring[after..].iter().chain(&ring[..before]).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn witnesses_are_exactly_the_nodes_that_probe() {
        for count in [1, 2, 3, 17, 40] {
            let names = Vec::from_iter((0..count).map(|number| format!("n{number:02}")));
            let ring = Vec::from_iter(names.iter().map(String::as_str));
            for node in &ring {
                let mut found = witnesses(&ring, node);
                found.sort_unstable();
                let probing = ring.iter().filter(|other| targets(&ring, other).contains(node));
                assert_eq!(found, Vec::from_iter(probing.copied()));
                assert_eq!(found.len(), MAX_WITNESSES.min(count - 1));
            }
        }
    }
}
