//! Moves volumes to another node: copies them while the pods run, stops the pods, copies the rest, and switches.

use crate::cluster::Cluster;
use crate::inventory::{Inventory, LocalClaim};
use crate::node::Node;
use crate::operation::Outcome;
use crate::standby::group::Group;
use crate::switch::{Budgets, Switch};
use crate::{placement, replacement};
use anyhow::{Result, bail};
use rkube_report::volumes::tasks::Task;
use rkube_runtime::EventType;
use std::time::Duration;
use tokio::time::Instant;

/// The kind of operation.
pub const MOVE: &str = "move";
/// A copy that took longer is updated once more before the pods stop.
const MAX_SHORT_COPY: Duration = Duration::from_secs(5);

/// Moves a claim together with the other volumes of its pods: to the node `to`, or else to their standby, or else to any.
pub async fn relocate(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &str,
    to: Option<String>,
) -> Result<Vec<String>> {
    let requested = inventory.local(name)?;
    let tied = inventory.tied(name);
    let mut replicated = Group::of(inventory, requested);
    let suitable_standby =
        replicated.standby().filter(|node| placement::obstacle(inventory, &tied, node).is_none());
    let to = &match to.as_deref().or(suitable_standby) {
        Some(node) => node.to_owned(),
        None => {
            placement::choose_node(inventory, requested.claim, Some(requested.node()))?.to_owned()
        }
    };
    if to == requested.node() {
        return Ok(vec![format!("persistentvolumeclaim/{name} is already on node {to}")]);
    }
    if let Some(obstacle) = placement::obstacle(inventory, &tied, to) {
        bail!(obstacle);
    }
    let group = inventory.group(requested);
    let switch = Switch::new(cluster, inventory, MOVE, group.clone());
    // This fails before the copy, if the pods cannot be stopped.
    switch.pods(inventory)?;
    let mut copier = Copier {
        source: switch.connect(requested.node()).await?,
        target: switch.connect(to).await?,
        plain: group.iter().copied().filter(|local| local.roles().is_none()).collect(),
        replicated: replicated.names(),
    };
    let work = async {
        copier.prepare(cluster, inventory).await?;
        replicated.make_standby(cluster, inventory, to).await?;
        let start = Instant::now();
        copier.copy(Pass::WhileRunning).await?;
        if start.elapsed() > MAX_SHORT_COPY {
            copier.copy(Pass::WhileRunning).await?;
        }
        switch.hold().await?;
        switch.stop_pods(Budgets::Obey).await?;
        copier.copy(Pass::Last).await?;
        let paths = replicated.confirm(cluster, inventory, to).await?;
        let remarks = switch.commit(&mut copier.target, paths, Outcome::Moved).await?;

        let done = format!("moved to node {to}");
        let mut lines = Vec::new();
        for (local, remark) in group.iter().zip(remarks) {
            cluster.event(local.claim, EventType::Normal, "Moved", &done);
            lines.push(format!("persistentvolumeclaim/{} {done}{remark}", local.name()));
        }
        Ok(lines)
    };
    switch.run(to, work).await
}

#[derive(Clone, Copy, PartialEq)]
enum Pass {
    WhileRunning,
    /// No pod uses the volumes.
    Last,
}

struct Copier<'a> {
    source: Node<'a>,
    target: Node<'a>,
    /// These are copied file by file into replacements.
    plain: Vec<LocalClaim<'a>>,
    /// The names of the volumes whose standby copy is updated instead.
    replicated: Vec<String>,
}

impl Copier<'_> {
    async fn prepare(&mut self, cluster: &Cluster, inventory: &Inventory) -> Result<()> {
        for local in &self.plain {
            let limit = replacement::limit(inventory, *local, replacement::size(*local)?)?;
            // If the data cannot be opened, the copy reports why.
            let inspection = replacement::inspect(cluster, *local).await?;
            let has_small_blocks = inspection.is_some_and(|inspection| inspection.has_small_blocks);
            self.target.run::<()>(replacement::prepare(*local, limit, has_small_blocks)).await?;
        }
        Ok(())
    }

    async fn copy(&mut self, pass: Pass) -> Result<()> {
        let last = pass == Pass::Last;
        for local in &self.plain {
            self.target.copy_from(&mut self.source, &local.volume_name(), last).await?;
        }
        if !self.replicated.is_empty() {
            self.source
                .run::<()>(Task::Replicate { volumes: self.replicated.clone(), last })
                .await?;
        }
        Ok(())
    }
}
