//! Makes builds yield to pods.
//!
//! - The commands of a build have the lowest priority for CPU and disk, and only the memory that the node can spare.
//! - That limit is fixed for each sandbox, so concurrent builds or a growing pod can still exhaust the node. The eviction
//!   manager then cancels all builds before it reports a pressure or evicts a pod.

use super::evaluator::Observation;
use super::signal::Signal;
use super::thresholds::{self, Threshold};
use crate::context::Context;
use crate::pod::spec::resources::{PodLimits, shares};
use anyhow::{Context as _, Result};
use std::sync::Arc;

/// A container cannot start with much less memory.
const MIN_MEMORY_LIMIT: u64 = 32 << 20;

/// Lowers the priority of the pod `uid`, in which a build runs commands, and limits its memory. Returns that limit, or
/// `None` if pods have no cgroups, or if the pod's `own` limit is lower.
pub async fn confine(context: &Arc<Context>, uid: &str, own: PodLimits) -> Result<Option<u64>> {
    let cgroup = context.config.cgroup_of(uid);
    if cgroup.is_empty() {
        return Ok(None);
    }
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
    use crate::config::KubeletConfig;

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
