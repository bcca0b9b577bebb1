//! Erases the data of deleted claims when a disk is short of space, before that has any other effect.

use super::Manager;
use super::evaluator::is_met;
use super::signal::Signal;
use std::path::PathBuf;

impl Manager {
    /// A directory on each file system that meets a threshold.
    fn short_disks(&self) -> Vec<PathBuf> {
        let seen = self.observe();
        let met = self.thresholds.iter().filter(|threshold| is_met(threshold, &seen, false));
        met.filter_map(|threshold| match threshold.signal {
            Signal::NodeFs | Signal::NodeFsInodes => Some(self.context.config.data_dir.clone()),
            Signal::ImageFs | Signal::ImageFsInodes => self.images.clone(),
            Signal::Memory | Signal::Pids => None,
        })
        .collect()
    }

    /// Erases the oldest data first, until no threshold of its disk is met.
    pub(super) async fn erase_deleted_volumes(&self) {
        for dir in self.short_disks() {
            while self.short_disks().contains(&dir) && self.erase_oldest_on(dir.clone()).await {}
        }
    }

    async fn erase_oldest_on(&self, dir: PathBuf) -> bool {
        let volumes = self.context.volumes.clone();
        let erased = tokio::task::spawn_blocking(move || volumes.erase_oldest_on(&dir)).await;
        erased.map_err(anyhow::Error::from).flatten().unwrap_or_else(|error| {
            tracing::warn!(error = format!("{error:#}"), "failed to erase deleted volume data");
            false
        })
    }
}
