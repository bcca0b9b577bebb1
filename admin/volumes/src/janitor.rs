//! Settles the operations of members that have died, and retires the copies that moves leave on other nodes.

use crate::cluster::Cluster;
use crate::node::Node;
use crate::operation::{self, LEASE_TIMEOUT, Operation, STALE_COPIES, stale_copies, with_copies};
use anyhow::Result;
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{self as core, PersistentVolume};
use kube::ResourceExt;
use rkube_api::claims::{LOCAL_NODE, OPERATION, annotation};
use rkube_api::images::is_ready;
use rkube_report::volumes::tasks::Task;
use rkube_runtime::{
    ActError, Caches, Change, Controller, Metrics, Plan, Reconcile, Store, SystemClock, WorkQueue,
};
use serde_json::json;
use std::sync::Arc;

const WORKERS: usize = 16;

struct Janitor {
    cluster: Cluster,
    volumes: Store<PersistentVolume>,
    nodes: Store<core::Node>,
}

struct View {
    volume: Arc<PersistentVolume>,
    /// A ready node with a stale copy.
    holder: Option<String>,
}

#[derive(Debug)]
enum Action {
    /// Settle this operation unless its Lease is renewed. No clocks are compared.
    Observe(String),
    Retire(String),
}

pub async fn run(cluster: Cluster, caches: &Caches, metrics: &Metrics) {
    let janitor = Janitor { cluster, volumes: caches.store(), nodes: caches.store() };
    let queue = WorkQueue::new("volume_janitor", metrics);
    queue.feed(&janitor.volumes, |change: &Change<PersistentVolume>| vec![change.key.name.clone()]);
    rkube_runtime::run(Arc::new(janitor), queue, WORKERS, Arc::new(SystemClock), metrics.clone())
        .await;
}

impl Reconcile for Janitor {
    type View = View;
    type Action = Action;

    fn reconcile(&self, View { volume, holder }: &View, _now: Timestamp) -> Plan<Action> {
        let (action, delay) = match volume.annotations().get(OPERATION) {
            Some(id) => (Some(Action::Observe(id.clone())), LEASE_TIMEOUT / 15),
            None if stale_copies(volume).is_empty() => return Plan::none(),
            None => (holder.clone().map(Action::Retire), LEASE_TIMEOUT),
        };
        Plan { actions: Vec::from_iter(action), recheck_after: Some(delay) }
    }
}

#[async_trait]
impl Controller for Janitor {
    type Key = String;
    type Reconciler = Self;

    fn name(&self) -> &'static str {
        "volume-janitor"
    }

    fn reconciler(&self) -> &Self {
        self
    }

    fn view(&self, name: &String) -> Option<View> {
        let volume = self.volumes.named("", name)?;
        let is_up = |name: &&str| self.nodes.named("", name).is_some_and(|node| is_ready(&node));
        let holder = stale_copies(&volume).into_iter().find(is_up).map(String::from);
        Some(View { volume, holder })
    }

    async fn act(&self, _name: &String, view: &View, action: Action) -> Result<(), ActError> {
        match action {
            Action::Observe(id) => {
                let (leases, start) =
                    (operation::leases(&self.cluster), tokio::time::Instant::now());
                let first = leases.get_opt(&id).await?;
                while first.is_some() && start.elapsed() < LEASE_TIMEOUT {
                    tokio::time::sleep(LEASE_TIMEOUT / 5).await;
                    if leases.get_opt(&id).await? != first {
                        return Ok(());
                    }
                }
                Ok(operation::settle(&self.cluster, &id).await?)
            }
            Action::Retire(node) => {
                // In a cluster that was restored from an older backup, the stale copy may be the only one.
                let current = annotation(&view.volume.metadata, LOCAL_NODE);
                let find = Task::Find { volume: view.volume.name_any() };
                if !Node::connect(&self.cluster, current).await?.run::<bool>(find).await? {
                    return Ok(());
                }
                let mut node = Node::connect(&self.cluster, &node).await?;
                let operation = Operation::new(&self.cluster, "cleanup", [&*view.volume]);
                let result = operation.run(retire(&operation, &mut node, &view.volume)).await;
                if result.is_err() {
                    // The operation's own writes would trigger the next attempt at once.
                    tokio::time::sleep(LEASE_TIMEOUT).await;
                }
                Ok(result?)
            }
        }
    }
}

/// Turns a node's copy of the operation's only volume into previous data.
pub async fn retire(
    operation: &Operation<'_>,
    node: &mut Node<'_>,
    volume: &PersistentVolume,
) -> Result<()> {
    if node.name != annotation(&volume.metadata, LOCAL_NODE) {
        node.run::<()>(Task::Retire { volume: volume.name_any() }).await?;
    }
    operation.annotate(|volume| json!({STALE_COPIES: with_copies(volume, None, &node.name)})).await
}
