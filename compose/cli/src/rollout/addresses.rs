//! Finds the nodes that have the addresses on which a project publishes ports.

use crate::node_paths::visible_nodes;
use crate::project::invalid;
use crate::session::Session;
use crate::state::OwnedWorkload;
use crate::tracker::Tracker;
use k8s_openapi::api::core::v1::Node;
use rkube_api::extensions::pod_network::machine_addresses;
use rkube_api::release::{self, Release};
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::{Binds, Model, NODE_LABEL};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The nodes of a cluster that have each address of a project.
#[derive(Default)]
pub struct Owners {
    nodes: Vec<Node>,
    by_address: BTreeMap<IpAddr, BTreeSet<String>>,
}

impl Owners {
    /// It includes all services, so that the plan of one does not depend on which others are selected.
    pub async fn find(session: &Session<'_>, tracker: &Tracker, model: &Model) -> Result<Self> {
        let addresses = model.services.values().flat_map(|service| service.port_addresses());
        let addresses = BTreeSet::from_iter(addresses.filter(|address| !address.is_loopback()));
        if addresses.is_empty() {
            return Ok(Owners::default());
        }
        let nodes = visible_nodes(session, tracker).await?;
        let mut by_address = BTreeMap::<_, BTreeSet<_>>::new();
        for node in &nodes {
            let label = node.metadata.labels.as_ref().and_then(|labels| labels.get(NODE_LABEL));
            for address in machine_addresses(node).intersection(&addresses) {
                by_address
                    .entry(*address)
                    .or_default()
                    .extend(label.or(node.metadata.name.as_ref()).cloned());
            }
        }
        Ok(Owners { nodes, by_address })
    }

    /// Omits the addresses of the client's own node, to which the planner ties a service anyway.
    pub fn for_planner(&self, binds: &Binds) -> BTreeMap<IpAddr, BTreeSet<String>> {
        let mut by_address = self.by_address.clone();
        if let Binds::Nodes(local) = binds {
            by_address.retain(|_, nodes| !nodes.iter().eq(local));
        }
        by_address
    }

    /// Rejects a port on an address that no node has. A service with constraints may wait for a floating address.
    pub fn check(
        &self,
        session: &Session<'_>,
        model: &Model,
        workloads: &[OwnedWorkload],
    ) -> Result<()> {
        for (service, port) in crate::ports::published(workloads) {
            let Some(address) = port.host_ip else { continue };
            if address.is_loopback() || self.by_address.contains_key(&address) {
                continue;
            }
            let problem = format!(
                "port {} of service {service:?}: no node has the address {address}",
                port.published
            );
            if !model.services[service].deploy.placement.constraints.is_empty() {
                session.ctx.io.warn(&problem);
                continue;
            }
            let operation = format!("finding the node with the address {address}");
            release::require(Release::V0_4, &operation, &self.nodes).map_err(invalid)?;
            return Err(Error::msg(format!(
                "failed to publish {problem}; use an address of a node, or for one that moves, a placement constraint"
            )));
        }
        Ok(())
    }
}
