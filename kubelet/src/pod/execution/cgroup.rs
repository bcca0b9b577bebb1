//! Sets the limits of a pod's cgroup, and resizes its running containers.

use super::actions::{Job, Outcome};
use crate::host::cgroup::Cgroups;
use crate::metrics::time_cgroup;
use crate::node::machine::max_tasks;
use crate::pod::rules::resize;
use crate::pod::spec::containers::find_any;
use crate::pod::spec::resources::{self, PodLimits};
use anyhow::{Context as _, Result, anyhow};

impl Job {
    /// Runs on a blocking thread, because the change may wait for systemd.
    pub(super) async fn change_cgroup(
        &self,
        change: impl FnOnce(&Cgroups, &str) -> std::io::Result<()> + Send + 'static,
    ) -> std::io::Result<()> {
        let context = self.context.clone();
        let cgroup = self.context.config.cgroup_of(&self.uid());
        tokio::task::spawn_blocking(move || change(&context.cgroups, &cgroup)).await?
    }

    pub(super) async fn limit(&self, limits: PodLimits) -> Result<()> {
        let set = self
            .change_cgroup(move |cgroups, pod| {
                time_cgroup("update", || cgroups.limit(pod, &limits))
            })
            .await;
        set.with_context(|| format!("failed to set cgroup limits of pod {}", self.uid()))
    }

    pub(crate) async fn share(&self) -> Result<()> {
        let shares = resources::pod_limits(&self.pod).shares;
        let set = self.change_cgroup(move |cgroups, pod| cgroups.share(pod, shares)).await;
        set.with_context(|| format!("failed to set CPU shares of pod {}", self.uid()))
    }

    /// Failing to set the default PID limit does not prevent the pod from running.
    pub(super) async fn limit_pids(&self) -> std::io::Result<()> {
        let limit =
            |max_pids| self.change_cgroup(move |cgroups, pod| cgroups.limit_pids(pod, max_pids));
        match (self.context.config.pod_max_pids, max_tasks()) {
            (Some(configured @ 1..), _) => limit(configured).await,
            (None, Some(node_max)) => limit(node_max / 2).await.or(Ok(())),
            _ => Ok(()),
        }
    }

    /// The pod's cgroup limits must cover its containers' limits at every step.
    pub(super) async fn resize(
        self,
        containers: Vec<(String, String)>,
        before: PodLimits,
    ) -> Outcome {
        let after = resources::pod_limits(&self.pod);
        let mut done = Vec::new();
        let steps = async {
            self.memory_allows(&containers).await?;
            self.limit(before.or(after)).await?;
            for (name, id) in containers {
                let Some((spec, _)) = find_any(&self.pod, &name) else { continue };
                let amounts =
                    resources::linux_resources(&self.pod, &spec, self.context.place.node_memory);
                let updated = self.context.runtime.update_container(&id, &amounts).await;
                updated.map_err(|error| anyhow!(error.message))?;
                done.push((id, spec.resources.clone().unwrap_or_default()));
            }
            self.limit(after).await?;
            self.share().await
        };
        let result = steps.await;
        Outcome::Resized { done, result }
    }

    /// Checks that each container, given by name and ID, uses no more memory than its new limit.
    async fn memory_allows(&self, containers: &[(String, String)]) -> Result<()> {
        let stats = self.context.runtime.stats().await.map_err(|error| anyhow!(error.message))?;
        for (name, id) in containers {
            let used = stats.iter().find(|stats| stats.container == *id);
            if let Some((used, limit)) = used.zip(resources::limits(&self.spec_of(name)).memory) {
                resize::fits_memory(&format!("container {name:?}"), used.working_set_bytes, limit)?;
            }
        }
        Ok(())
    }
}
