//! The addresses of the nodes' ingress proxy, for the status of Ingresses and Gateways.

use crate::balancer::{settings, settings_store};
use crate::context::Context;
use crate::node::external_addresses;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use parking_lot::Mutex;
use rkube_api::family::Dual;
use rkube_api::ingress::CLOSED_PORTS;
use rkube_api::object::typed::find_annotation;
use rkube_runtime::{Change, Store, WorkQueue};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

pub(crate) struct Addresses {
    nodes: Store<Node>,
    settings: Store<ConfigMap>,
    /// The last valid virtual IP from the settings.
    own: Mutex<Option<Dual<IpAddr>>>,
}

impl Addresses {
    /// Triggers `queue` when the addresses change; for node changes, only while `is_needed` returns true.
    pub async fn follow(
        ctx: &Context,
        queue: &WorkQueue<()>,
        is_needed: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        let nodes = ctx.caches.store::<Node>();
        let settings = settings_store(ctx).await;
        nodes.wait_synced().await;
        queue.feed(&settings, |_| vec![()]);
        queue.feed(&nodes, move |change: &Change<Node>| {
            let addresses =
                |node: &Option<Arc<Node>>| external_addresses(node.iter().map(AsRef::as_ref));
            let state = |node: &Option<Arc<Node>>| {
                (addresses(node), node.as_deref().map(|n| closed_ports(n).to_owned()))
            };
            let concerns = is_needed() && state(&change.old) != state(&change.new);
            concerns.then_some(()).into_iter().collect()
        });
        Addresses { nodes, settings, own: Mutex::default() }
    }

    /// The node addresses on which the port for `scheme` (`http` or `https`) is closed.
    pub fn closed(&self, scheme: &str) -> BTreeSet<String> {
        let is_closed = |node: &&Node| closed_ports(node).split(',').any(|closed| closed == scheme);
        external_addresses(self.nodes.list().iter().map(AsRef::as_ref).filter(is_closed))
    }

    /// The internal addresses of the nodes that accept external traffic.
    pub fn internal(&self) -> Vec<IpAddr> {
        let nodes = self.nodes.list();
        let nodes = nodes.iter().filter(|node| !external_addresses([node.as_ref()]).is_empty());
        let all = nodes.flat_map(|node| node.status.as_ref()?.addresses.as_ref()).flatten();
        all.filter(|address| address.type_ == "InternalIP")
            .flat_map(|address| address.address.parse())
            .collect()
    }

    /// The virtual IPs from the settings, or else the node addresses.
    pub fn now(&self) -> BTreeSet<String> {
        let mut own = self.own.lock();
        *own = settings(&self.settings).ingress_after(*own);
        match *own {
            Some(address) => address.iter().map(|ip| ip.to_string()).collect(),
            None => external_addresses(self.nodes.list().iter().map(AsRef::as_ref)),
        }
    }
}

fn closed_ports(node: &Node) -> &str {
    find_annotation(&node.metadata, CLOSED_PORTS).unwrap_or_default()
}
