//! Builds a claim's `status.allocation` from the picked devices.

use super::pools::Reach;
use super::request::{Alternative, Unallocated};
use super::search::Pick;
use crate::node::NodeState;
use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult,
    DeviceRequestAllocationResult,
};

/// One claim's allocation, from all devices picked for its pod on the node.
pub(super) fn of(claim: &Unallocated, all: &[Pick<'_>], node: &NodeState) -> AllocationResult {
    let picks: Vec<_> = all.iter().filter(|(o, _)| std::ptr::eq(o.claim, claim)).copied().collect();
    let results = picks.iter().map(|(offer, device)| DeviceRequestAllocationResult {
        request: offer.alternative.name.clone(),
        driver: device.id.pool.driver.to_string(),
        pool: device.id.pool.name.to_string(),
        device: device.id.name.to_string(),
        admin_access: offer.alternative.admin_access.then_some(true),
        tolerations: offer.alternative.tolerations.clone(),
        ..DeviceRequestAllocationResult::default()
    });
    let devices = DeviceAllocationResult {
        results: non_empty(results.collect()),
        config: non_empty(config(claim, &picks)),
    };
    AllocationResult {
        devices: Some(devices),
        node_selector: reach(&picks, node)
            .map(|term| NodeSelector { node_selector_terms: vec![term] }),
        allocation_timestamp: None,
    }
}

/// The device configuration. Class entries come first, because drivers let later entries win.
fn config(claim: &Unallocated, picks: &[Pick<'_>]) -> Vec<DeviceAllocationConfiguration> {
    let mut chosen: Vec<&Alternative> = picks.iter().map(|(offer, _)| offer.alternative).collect();
    chosen.dedup_by(|a, b| a.name == b.name);
    let of_classes = chosen.iter().flat_map(|alternative| {
        alternative.class.config.iter().map(|config| DeviceAllocationConfiguration {
            source: "FromClass".into(),
            requests: Some(vec![alternative.name.clone()]),
            opaque: config.opaque.clone(),
        })
    });
    let spec = claim.object.spec.iter().flat_map(|spec| &spec.devices);
    let own = spec.flat_map(|spec| &spec.config).flatten();
    let own = own.filter(|config| chosen.iter().any(|one| one.is_among(&config.requests)));
    let own = own.map(|config| DeviceAllocationConfiguration {
        source: "FromClaim".into(),
        requests: config.requests.clone(),
        opaque: config.opaque.clone(),
    });
    of_classes.chain(own).collect()
}

/// The term that selects the nodes which can access all these devices; `None` if every node can.
fn reach(picks: &[Pick<'_>], node: &NodeState) -> Option<NodeSelectorTerm> {
    let mut all = NodeSelectorTerm::default();
    for (_, device) in picks {
        if matches!(*device.reach, Reach::Node(_)) || device.spec.binds_to_node == Some(true) {
            let name = NodeSelectorRequirement {
                key: rkube_api::affinity::NODE_NAME.into(),
                operator: "In".into(),
                values: Some(vec![node.name.to_string()]),
            };
            return Some(NodeSelectorTerm {
                match_fields: Some(vec![name]),
                match_expressions: None,
            });
        }
        if let Some(term) = device.reach.term(node) {
            add_new(&mut all.match_expressions, &term.match_expressions);
            add_new(&mut all.match_fields, &term.match_fields);
        }
    }
    (all != NodeSelectorTerm::default()).then_some(all)
}

fn add_new<T: Clone + PartialEq>(to: &mut Option<Vec<T>>, from: &Option<Vec<T>>) {
    for item in from.iter().flatten() {
        let to = to.get_or_insert_default();
        if !to.contains(item) {
            to.push(item.clone());
        }
    }
}

fn non_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}
