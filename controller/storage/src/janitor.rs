//! Settles the operations of members that have died, and retires the copies that moves leave on other nodes.
//!
//! # Guarantees
//!
//! - The janitor settles an operation only if its Lease is missing, or has not changed for [`LEASE_TIMEOUT`] on this
//!   member's monotonic clock. The clocks of different members are never compared.
//! - The janitor retires a stale copy only after the volume's own node has confirmed that it has the volume.
//! - Retiring runs as an [`Operation`], which fails if the volume has changed its node since that confirmation.
//! - The janitor deletes no data. A retired copy becomes previous data, which its node keeps for a day.
//!
//! # Assumptions
//!
//! - Settling an operation that is still running makes it fail, and endangers no data; see [`crate::operation`].
//! - A node that has the volume's directory has its current data. The content is not examined.

use crate::cluster::Cluster;
use crate::node::Node;
use crate::operation::{self, LEASE_TIMEOUT, Operation, STALE_COPIES, stale_copies, with_copies};
use anyhow::Result;
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{self as core, PersistentVolume};
use kube::ResourceExt;
use rkube_api::claims::LOCAL_NODE;
use rkube_api::object::typed::{annotation, is_node_ready};
use rkube_runtime::{
    ActError, Caches, Change, Controller, Metrics, Plan, Reconcile, Store, SystemClock, WorkQueue,
};
use rkube_wire::volumes::tasks::Task;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const WORKERS: usize = 16;
const LEASE_POLL_INTERVAL: Duration = Duration::from_secs(3);
/// Between two observations of a Lease that is being renewed.
const OBSERVE_DELAY: Duration = Duration::from_secs(1);
const RETIRE_RETRY_DELAY: Duration = Duration::from_secs(15);

struct Janitor {
    cluster: Cluster,
    volumes: Store<PersistentVolume>,
    nodes: Store<core::Node>,
}

struct View {
    volume: Arc<PersistentVolume>,
    /// A ready node with a stale copy.
    node_to_clean: Option<String>,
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

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Action> {
        let mut plan = Plan::none();
        if let Some(id) = operation::holder(&view.volume) {
            plan.push(Action::Observe(id.into()));
            plan.recheck(OBSERVE_DELAY);
        } else if !stale_copies(&view.volume).is_empty() {
            if let Some(node) = &view.node_to_clean {
                plan.push(Action::Retire(node.clone()));
            }
            plan.recheck(RETIRE_RETRY_DELAY);
        }
        plan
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
        let is_up =
            |name: &&str| self.nodes.named("", name).is_some_and(|node| is_node_ready(&node));
        let node_to_clean = stale_copies(&volume).into_iter().find(is_up).map(String::from);
        Some(View { volume, node_to_clean })
    }

    async fn act(&self, name: &String, view: &View, action: Action) -> Result<(), ActError> {
        match action {
            Action::Observe(id) => self.settle_if_abandoned(&id, name).await?,
            Action::Retire(node) => self.retire_stale_copy(&view.volume, &node).await?,
        }
        Ok(())
    }
}

impl Janitor {
    async fn settle_if_abandoned(&self, id: &str, volume: &str) -> Result<()> {
        let leases = operation::leases(&self.cluster);
        let start = Instant::now();
        let first_seen = leases.get_opt(id).await?;
        // An operation creates its Lease before it marks a volume, so one without a Lease has ended.
        while first_seen.is_some() && start.elapsed() < LEASE_TIMEOUT {
            sleep(LEASE_POLL_INTERVAL).await;
            let has_changed = leases.get_opt(id).await? != first_seen;
            if has_changed {
                return Ok(());
            }
        }
        operation::settle(&self.cluster, id, [volume.to_owned()].into()).await
    }

    async fn retire_stale_copy(&self, volume: &PersistentVolume, node: &str) -> Result<()> {
        // In a cluster that was restored from an older backup, the stale copy may be the only one.
        let current_node = annotation(&volume.metadata, LOCAL_NODE);
        let mut current = Node::connect(&self.cluster, current_node).await?;
        let has_current_data: bool = current.run(Task::Find { volume: volume.name_any() }).await?;
        if !has_current_data {
            return Ok(());
        }
        let mut node = Node::connect(&self.cluster, node).await?;
        let operation = Operation::new(&self.cluster, "cleanup", [volume]);
        let result = operation.run(retire(&operation, &mut node, &[volume])).await;
        if result.is_err() {
            // The operation's own writes would trigger the next attempt at once.
            sleep(RETIRE_RETRY_DELAY).await;
        }
        result
    }
}

/// Turns a node's stale copies of the operation's volumes into previous data.
pub async fn retire(
    operation: &Operation<'_>,
    node: &mut Node<'_>,
    volumes: &[&PersistentVolume],
) -> Result<()> {
    for volume in volumes {
        let has_current_data = node.name == annotation(&volume.metadata, LOCAL_NODE);
        let has_stale_copy = stale_copies(volume).contains(&*node.name);
        if has_stale_copy && !has_current_data {
            node.run::<()>(Task::Retire { volume: volume.name_any() }).await?;
        }
    }
    operation.annotate(|volume| json!({STALE_COPIES: with_copies(volume, None, &node.name)})).await
}
