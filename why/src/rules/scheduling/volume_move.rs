//! The remedy for a pod that does not fit the node of its volume, and would fit another one.

use super::obstacle::is_condition_taint;
use crate::Remedy;
use crate::cluster::Cluster;
use crate::rules::storage::claim::node_of_data;
use rkube_api::kinds;
use rkube_api::object::{is_finished, name, namespace};
use rkube_wire::diagnostics::{NodeGroup, Obstacle, Verdict};
use serde_json::Value;

pub fn remedy(cluster: &Cluster<'_>, pod: &Value, verdict: &Verdict) -> Option<Remedy> {
    let (target, claim_name) = verdict.groups.iter().find_map(node_that_lacks_only_a_claim)?;
    let claim = cluster.get(kinds::CLAIM, namespace(pod), claim_name).found()?;
    if claim["status"]["phase"] != "Bound" {
        return None;
    }
    let source = node_of_data(cluster, claim)?;
    let source_group = verdict.groups.iter().find(|group| group.closest == source)?;
    // A move reads the data from its node.
    if source_group.obstacles.iter().any(is_fault_of_node) {
        return None;
    }
    // They would move too, and the verdict does not show whether all fit the target together.
    let is_other_user = |user: &&Value| name(user) != name(pod) && !is_finished(user);
    if cluster.users_of_claim(claim).iter().any(is_other_user) {
        return None;
    }
    let action = format!(
        "move claim {claim_name}, which keeps the pod on node {source}, to node {target}, where the pod fits"
    );
    Some(Remedy::new(action).run(namespace(pod), "volume move {} --to {}", &[claim_name, target]))
}

/// The names of the node and of the claim.
fn node_that_lacks_only_a_claim(group: &NodeGroup) -> Option<(&str, &str)> {
    let [Obstacle::Volume { claim: Some(claim), .. }] = &group.obstacles[..] else { return None };
    Some((&group.closest, claim))
}

fn is_fault_of_node(obstacle: &Obstacle) -> bool {
    matches!(obstacle, Obstacle::Taint { key, .. } if is_condition_taint(key))
}
