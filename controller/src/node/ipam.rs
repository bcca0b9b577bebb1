//! The node IPAM controller: allocates a pod CIDR to each node.

use crate::common::name;
use crate::context::Context;
use async_trait::async_trait;
use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use kube::api::Patch;
use rkube_api::family::{Dual, pod_cidrs};
use rkube_runtime::{
    ActError, Change, Controller, EventType, ObjectKey, Plan, Reconcile, Recorder, Store, WorkQueue,
};
use serde_json::json;
use std::{collections::HashSet, sync::Arc};

/// The prefix length of a node's IPv6 pod CIDR.
const PREFIX_V6: u8 = 64;

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Assign these pod CIDRs to the node.
    Assign {
        node: Arc<Node>,
        /// One per IP family, such as `10.42.3.0/24`.
        cidrs: Vec<IpNet>,
    },
    /// Record an event that no CIDR is left.
    RecordExhausted(Arc<Node>),
}

#[derive(Clone, Debug)]
pub struct Reconciler {
    /// The cluster CIDRs, each with the prefix length of a node's subnet.
    networks: Vec<(IpNet, u8)>,
}

impl Reconciler {
    /// Allocates from the ranges in `cidr`, with IPv4 subnets of `node_prefix` bits; `None` if the settings are
    /// invalid.
    pub fn new(cidr: &str, node_prefix: u8) -> Option<Self> {
        let share = |network: IpNet| {
            let prefix = if network.addr().is_ipv4() { node_prefix } else { PREFIX_V6 };
            let makes_sense = network.prefix_len() > 0 && network.subnets(prefix).is_ok();
            makes_sense.then_some((network, prefix))
        };
        let networks = cidr.parse::<Dual<IpNet>>().ok()?.iter().map(share);
        Some(Reconciler { networks: networks.collect::<Option<_>>()? })
    }

    /// The subnets of each IP family.
    fn ranges(&self) -> impl Iterator<Item = impl Iterator<Item = IpNet>> {
        self.networks.iter().flat_map(|(network, prefix)| network.subnets(*prefix))
    }
}

impl Reconcile for Reconciler {
    type View = Vec<Arc<Node>>;
    type Action = Action;

    fn reconcile(&self, nodes: &Vec<Arc<Node>>, _now: Timestamp) -> Plan<Action> {
        let used: HashSet<IpNet> =
            nodes.iter().filter_map(|node| pod_cidrs(node)).flat_map(Dual::iter).collect();
        let mut free: Vec<_> =
            self.ranges().map(|all| all.filter(|range| !used.contains(range))).collect();
        let mut waiting: Vec<_> = nodes.iter().filter(|node| pod_cidrs(node).is_none()).collect();
        waiting.sort_by_key(|node| {
            (node.metadata.creation_timestamp.clone(), node.metadata.name.clone())
        });
        let assign =
            waiting.into_iter().map(|node| match free.iter_mut().map(Iterator::next).collect() {
                Some(cidrs) => Action::Assign { node: node.clone(), cidrs },
                None => Action::RecordExhausted(node.clone()),
            });
        Plan::of(assign.collect())
    }
}

struct Ipam {
    ctx: Context,
    reconciler: Reconciler,
    nodes: Store<Node>,
    events: Recorder,
}

/// Runs the controller until the future is dropped. It has one worker, so no CIDR is assigned twice.
pub(crate) async fn start(ctx: Context) {
    let cidr = ctx.config.cluster_cidr.clone();
    let Some(reconciler) = Reconciler::new(&cidr, ctx.config.node_cidr_mask_size) else {
        tracing::info!(cidr, "pod CIDR allocation is disabled");
        return std::future::pending().await;
    };
    let queue = WorkQueue::new("node-ipam", &ctx.metrics);
    let nodes = ctx.caches.store::<Node>();
    nodes.wait_synced().await;
    queue.feed(&nodes, |change: &Change<Node>| {
        let spec = change.new.as_ref().and_then(|node| node.spec.as_ref());
        let done = spec.is_some_and(|spec| spec.pod_cidr.is_some());
        if done { Vec::new() } else { vec![()] }
    });
    let events = ctx.recorder("cidrAllocator");
    let controller = Ipam { ctx: ctx.clone(), reconciler, nodes, events };
    ctx.run(controller, queue, 1).await;
}

#[async_trait]
impl Controller for Ipam {
    type Key = ();
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "node-ipam"
    }

    fn reconciler(&self) -> &Reconciler {
        &self.reconciler
    }

    fn view(&self, _key: &()) -> Option<Vec<Arc<Node>>> {
        Some(self.nodes.list())
    }

    async fn act(&self, _key: &(), _view: &Vec<Arc<Node>>, action: Action) -> Result<(), ActError> {
        match action {
            Action::Assign { node, cidrs } => {
                let patch = Patch::Merge(json!({
                    "metadata": { "resourceVersion": node.metadata.resource_version },
                    "spec": { "podCIDR": cidrs.first(), "podCIDRs": cidrs },
                }));
                let key = ObjectKey::cluster(name(&node.metadata));
                self.ctx.client.patch::<Node>(&key, patch).await?;
                tracing::info!(node = key.name, ?cidrs, "pod CIDR assigned");
            }
            Action::RecordExhausted(node) => {
                let message =
                    format!("Node {} status is now: CIDRNotAvailable", name(&node.metadata));
                self.events.event(node.as_ref(), EventType::Normal, "CIDRNotAvailable", &message);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    fn node(name: &str, cidr: Option<&str>) -> Arc<Node> {
        let node = json!({"metadata": {"name": name}, "spec": {"podCIDR": cidr}});
        Arc::new(serde_json::from_value(node).unwrap())
    }

    #[test]
    fn lowest_free_cidr_is_allocated_and_never_twice() {
        let rule = Reconciler::new("10.42.0.0/22", 24).unwrap();
        let nodes = vec![
            node("d", None),
            node("a", Some("10.42.0.0/24")),
            node("b", Some("10.42.2.0/24")),
            node("c", None),
            node("e", None),
        ];
        let plan = rule.reconcile(&nodes, at(0));
        let assign = |node: usize, cidr: &str| Action::Assign {
            node: nodes[node].clone(),
            cidrs: vec![cidr.parse().unwrap()],
        };
        let full = Action::RecordExhausted(nodes[4].clone());
        assert_eq!(plan.actions, [assign(3, "10.42.1.0/24"), assign(0, "10.42.3.0/24"), full]);
    }

    #[test]
    fn invalid_cidr_or_mask_is_rejected() {
        for (cidr, prefix) in [("10.0.0.0", 24), ("10.0.0.0/16", 8), ("x/16", 24), ("::/80", 24)] {
            assert!(Reconciler::new(cidr, prefix).is_none(), "{cidr} {prefix}");
        }
        assert_eq!(
            Reconciler::new("10.42.9.9/16", 24)
                .unwrap()
                .ranges()
                .flatten()
                .last()
                .unwrap()
                .to_string(),
            "10.42.255.0/24"
        );
    }

    #[test]
    fn node_gets_a_cidr_for_every_ip_family_or_none() {
        let rule = Reconciler::new("fd00::/63,10.42.0.0/16", 24).unwrap();
        let nodes = vec![node("a", Some("fd00:0::/64")), node("b", None), node("c", None)];
        let cidrs = ["fd00:0:0:1::/64", "10.42.0.0/24"].map(|range| range.parse().unwrap()).into();
        let wanted = [
            Action::Assign { node: nodes[1].clone(), cidrs },
            Action::RecordExhausted(nodes[2].clone()),
        ];
        assert_eq!(rule.reconcile(&nodes, at(0)).actions, wanted);
    }
}
