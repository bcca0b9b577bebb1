//! Copies volumes into their replacements with a short downtime: most of the data while the pods run, and the rest after
//! they have stopped.

use crate::node::Node;
use crate::switch::{Budgets, Switch};
use anyhow::Result;
use rkube_wire::volumes::tasks::Task;
use std::time::Duration;
use tokio::time::Instant;

/// A copy that took longer is updated once more before the pods stop.
const MAX_SHORT_COPY: Duration = Duration::from_secs(5);

/// The two connections may lead to the same node.
pub struct Copier<'a> {
    pub source: Node<'a>,
    pub target: Node<'a>,
    /// The volumes that are copied file by file. The target must have prepared their replacements.
    pub plain: Vec<String>,
    /// The volumes whose standby copy is updated instead. The target must be their standby.
    pub replicated: Vec<String>,
}

#[derive(Clone, Copy, PartialEq)]
enum Pass {
    WhileRunning,
    /// No pod uses the volumes.
    Last,
}

impl Copier<'_> {
    /// Afterwards the volumes are held, their pods have stopped, and the target has all data.
    pub async fn run(&mut self, switch: &Switch<'_>) -> Result<()> {
        let start = Instant::now();
        self.copy(Pass::WhileRunning).await?;
        if start.elapsed() > MAX_SHORT_COPY {
            self.copy(Pass::WhileRunning).await?;
        }
        switch.hold().await?;
        switch.stop_pods(Budgets::Obey).await?;
        self.copy(Pass::Last).await
    }

    async fn copy(&mut self, pass: Pass) -> Result<()> {
        let last = pass == Pass::Last;
        for volume in &self.plain {
            self.target.copy_from(&mut self.source, volume, last).await?;
        }
        if !self.replicated.is_empty() {
            self.source
                .run::<()>(Task::Replicate { volumes: self.replicated.clone(), last })
                .await?;
        }
        Ok(())
    }
}
