//! Keeps rkube able to write while the disk of its data directory is full.
//!
//! The pod that has filled the disk gets `ENOSPC`, and usually stops writing. The node then releases a portion of its
//! [reserve](crate::space::reserve). If that is used up too, it first stops the pods that have taken it.

use super::evaluator::Evaluation;
use super::signal::{Pressure, Signal};
use super::{Manager, PRESSURE_INTERVAL};
use crate::space::report;
use crate::space::reserve::Reserve;
use anyhow::Result;
use kube::ResourceExt;
use rkube_wire::space::Consumer;
use tokio::task::spawn_blocking;

/// Enough for a database to shut down.
const GRACE_SECONDS: i64 = 10;

fn has_disk_pressure(evaluation: &Evaluation) -> bool {
    evaluation.pressures.contains_key(&Pressure::Disk)
}

impl Manager {
    pub(super) async fn maintain_reserve(&mut self, evaluation: &Evaluation) {
        if let Err(error) = self.release_or_fill(has_disk_pressure(evaluation)).await {
            tracing::warn!(error = format!("{error:#}"), "failed to maintain the reserve of space");
        }
    }

    /// Under disk pressure, returns once a portion should be released. The manager may have paused for longer.
    pub(super) async fn wait_for_exhaustion(&self, evaluation: &Evaluation) {
        if !has_disk_pressure(evaluation) {
            return std::future::pending().await;
        }
        loop {
            tokio::time::sleep(PRESSURE_INTERVAL).await;
            // The manager's next round repeats a check that has failed, and reports it.
            if self.needs_release().await.is_ok_and(|is_needed| is_needed) {
                return;
            }
        }
    }

    async fn needs_release(&self) -> Result<bool> {
        let reserve = Reserve::new(&self.context.config);
        spawn_blocking(move || Ok(!reserve.is_empty() && reserve.is_disk_exhausted()?)).await?
    }

    async fn release_or_fill(&mut self, has_pressure: bool) -> Result<()> {
        let reserve = Reserve::new(&self.context.config);
        if self.needs_release().await? {
            return self.release(reserve).await;
        }
        if !has_pressure {
            self.at_last_release = None;
            spawn_blocking(move || reserve.fill()).await??;
        }
        Ok(())
    }

    async fn release(&mut self, reserve: Reserve) -> Result<()> {
        // The runtime may need space to respond, so a failure must not prevent the release.
        let stopped = self.stop_takers(&reserve).await;
        tracing::warn!("the disk is full; releasing a part of the reserve");
        spawn_blocking(move || reserve.release()).await??;
        stopped
    }

    async fn stop_takers(&mut self, reserve: &Reserve) -> Result<()> {
        let consumers = self.consumers().await?;
        let Some(earlier) = self.at_last_release.replace(consumers.clone()) else { return Ok(()) };
        let mut takers = reserve.takers(&earlier, &consumers)?;
        let active = self.active_pods();
        takers.retain(|uid, _| active.iter().any(|pod| pod.uid().as_deref() == Some(uid)));
        for (uid, filled) in &takers {
            let message = format!(
                "The node's disk is full, and the pod kept writing to the {}. ",
                filled.description()
            );
            self.evict(uid, Signal::NodeFs, message, GRACE_SECONDS).await;
        }
        for uid in takers.keys() {
            self.wait_until_stopped(uid).await;
        }
        Ok(())
    }

    /// What occupies the disk of the data directory.
    async fn consumers(&self) -> Result<Vec<Consumer>> {
        let path = self.context.config.data_dir.display().to_string();
        let disks = report::measure(&self.context).await?.into_iter();
        Ok(disks.filter(|disk| disk.path == path).flat_map(|disk| disk.consumers).collect())
    }
}
