//! Makes builds yield to pods.
//!
//! - The commands of a build have the lowest priority for CPU and disk, and only the memory that the node can spare.
//! - The node's own sandboxes share that limit through a common parent cgroup, because a node without memory may be too
//!   slow to cancel anything. A tenant's build is a pod, and has the limit to itself.
//! - A growing pod can still exhaust the node. The eviction manager then cancels all builds before it reports a pressure
//!   or evicts a pod.

use super::evaluator::Observation;
use super::signal::Signal;
use super::thresholds::{self, Threshold};
use crate::config::KubeletConfig;
use crate::context::Context;
use crate::host::cgroup::names;
use crate::pod::spec::resources::{PodLimits, shares};
use anyhow::{Context as _, Result};
use std::sync::Arc;

/// A container cannot start with much less memory.
const MIN_MEMORY_LIMIT: u64 = 32 << 20;

/// The cgroup that has the limit for the commands in the pod `uid`; empty if pods have no cgroups.
pub fn limited_cgroup(config: &KubeletConfig, uid: &str) -> String {
    if names::is_build(uid) && !config.cgroup_root.is_empty() {
        names::of_builds(&config.cgroup_root)
    } else {
        config.cgroup_of(uid)
    }
}

/// Lowers the priority of the pod `uid`, in which a build runs commands, and limits its memory. Returns that limit, or
/// `None` if pods have no cgroups, or if the pod's `own` limit is lower.
pub async fn confine(context: &Arc<Context>, uid: &str, own: PodLimits) -> Result<Option<u64>> {
    let cgroup = limited_cgroup(&context.config, uid);
    if cgroup.is_empty() {
        return Ok(None);
    }
    if !names::is_build(uid) {
        return confine_cgroup(context, cgroup, own).await;
    }
    let mut shared_limit = context.builds.shared_limit.lock().await;
    if shared_limit.is_none() {
        *shared_limit = confine_cgroup(context, cgroup, own).await?;
    }
    Ok(*shared_limit)
}

/// Blocks. Call it when the cgroup of any pod is removed. The last sandbox of a build takes the common parent with it, so
/// that the next build gets a current limit.
pub fn release(context: &Context, uid: &str) -> Result<()> {
    if !names::is_build(uid) {
        return Ok(());
    }
    let mut shared_limit = context.builds.shared_limit.blocking_lock();
    context.builds.release_uid(uid);
    if !context.builds.uids().is_empty() {
        return Ok(());
    }
    *shared_limit = None;
    // It may contain orphans, or the sandboxes of another node with the same cgroup root.
    let parent = limited_cgroup(&context.config, uid);
    if context.cgroups.pods(&parent)?.is_empty() {
        context.cgroups.remove(&parent).context("failed to remove the cgroup of builds")?;
    }
    Ok(())
}

async fn confine_cgroup(
    context: &Arc<Context>,
    cgroup: String,
    own: PodLimits,
) -> Result<Option<u64>> {
    let thresholds = thresholds::thresholds(&context.config).map_err(anyhow::Error::msg)?;
    let observed = super::observe_memory().context("failed to measure the node's memory")?;
    let limit = memory_limit(&thresholds, observed);
    // Only the pod has the limit. On a container, containerd would also deny it the node's swap.
    let spare = i64::try_from(limit)?;
    let memory = own.memory.map_or(spare, |own| own.min(spare));
    let limits = PodLimits { shares: shares(0), quota: own.quota, memory: Some(memory) };
    let context = context.clone();
    let apply = move || {
        context.cgroups.lower_priority(&cgroup);
        context.cgroups.limit(&cgroup, &limits)
    };
    tokio::task::spawn_blocking(apply).await?.context("failed to limit the memory of the build")?;
    Ok((memory == spare).then_some(limit))
}

/// Nine tenths of the memory above the eviction thresholds. The rest lets a build at its limit swap, or drop its page
/// cache, without being cancelled.
fn memory_limit(thresholds: &[Threshold], memory: Observation) -> u64 {
    let required = thresholds::required(thresholds, Signal::Memory, memory.capacity);
    let spare = memory.available.saturating_sub(required);
    (spare - spare / 10).max(MIN_MEMORY_LIMIT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_limit_stays_above_the_eviction_threshold() {
        let thresholds = thresholds::thresholds(&KubeletConfig::default()).unwrap();
        let limit_mib = |available_mib: u64| {
            let memory = Observation { available: available_mib << 20, capacity: 1 << 30 };
            memory_limit(&thresholds, memory) >> 20
        };
        assert_eq!([300, 110, 50].map(limit_mib), [180, 32, 32]);
    }
}
