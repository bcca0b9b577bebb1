//! Releases and removes what a pod without processes has on its node.

use crate::context::Context;
use crate::eviction;
use crate::host::mounts::unmount_below;
use crate::logs::deleted_logs::DeletedLogs;
use crate::metrics::time_cgroup;
use crate::pod::volumes;
use anyhow::{Context as _, Result};
use std::sync::Arc;

/// Releases the volumes, plugin devices and ID range of a pod that has no processes, so that other pods can use them.
pub async fn release(context: &Context, uid: &str) -> Result<()> {
    context.devices.release(uid)?;
    context.user_namespaces.release(uid)?;
    let dir = context.config.pod_dir(uid);
    let unmount = move || unmount_below(&dir).context("failed to unmount volumes");
    tokio::task::spawn_blocking(unmount).await??;
    context.csi.release(uid).await?;
    volumes::exclusive::release(&context.config.pod_dir(uid))
        .context("failed to release ReadWriteOncePod volumes")
}

/// Removes all node resources of a pod that has no running processes.
pub async fn clean(
    context: Arc<Context>,
    uid: String,
    name: Option<(String, String)>,
) -> Result<()> {
    context.objects.track(&uid, &Default::default());
    context.disown(&uid);
    context.tails.forget_pod(&uid);
    context.attached_runs.forget_pod(&uid);
    context.network.stop_dns(&uid);
    context.probe_results.forget(&uid);
    release(&context, &uid).await?;
    context.dra.release(&uid).await?;
    volumes::image::release(context.runtime.as_ref(), &context.config.pod_dir(&uid), &uid).await?;
    let remove = move || -> Result<()> {
        let config = &context.config;
        volumes::remove(&config.pod_dir(&uid)).context("failed to remove volumes")?;
        context.volumes.detach_unused_devices()?;
        if let Some((namespace, name)) = name {
            let logs = config.log_dir(&namespace, &name, &uid);
            DeletedLogs::new(config)
                .keep(&logs)
                .with_context(|| format!("failed to remove {}", logs.display()))?;
        }
        let cgroup = config.cgroup_of(&uid);
        time_cgroup("destroy", || context.cgroups.remove(&cgroup))
            .with_context(|| format!("failed to remove cgroup {cgroup}"))?;
        eviction::builds::release(&context, &uid)
    };
    tokio::task::spawn_blocking(remove).await?
}
