//! Rolling updates of a StatefulSet: from the highest ordinal to the lowest, `maxUnavailable` at a time.

use super::{
    identity::{revision_of, wanted},
    plan::Work,
};
use crate::common::{is_terminal, name};
use k8s_openapi::{
    api::apps::v1::{RollingUpdateStatefulSetStrategy, StatefulSet},
    apimachinery::pkg::util::intstr::IntOrString,
};
use rkube_api::percent;
use rkube_runtime::Pod;
use std::sync::Arc;

/// The rolling update settings; `None` for the `OnDelete` strategy.
fn rolling(set: &StatefulSet) -> Option<RollingUpdateStatefulSetStrategy> {
    let strategy = set.spec.update_strategy.clone().unwrap_or_default();
    let rolls = strategy.type_.as_deref() != Some("OnDelete");
    rolls.then(|| strategy.rolling_update.unwrap_or_default())
}

/// Whether a new pod with this ordinal gets the current template.
pub(super) fn is_due(set: &StatefulSet, ordinal: i32) -> bool {
    let partition = rolling(set).and_then(|rolling| rolling.partition).unwrap_or(0);
    ordinal >= wanted(set).start.saturating_add(partition)
}

/// Whether a pod must be replaced because its template is outdated.
fn is_outdated(work: &Work, ordinal: i32, pod: &Pod) -> bool {
    let due = rolling(work.set).is_some() && is_due(work.set, ordinal);
    let stays = pod.metadata.deletion_timestamp.is_none() && !is_terminal(pod);
    due && stays && revision_of(pod) != name(&work.update.metadata)
}

/// Deletes outdated pods: unavailable ones immediately, since nothing is lost, and the others from the highest ordinal
/// down, within `maxUnavailable`.
pub(super) fn update(work: &mut Work) {
    let Some(rolling) = rolling(work.set) else { return };
    let ordinals = wanted(work.set);
    let wanted = ordinals.len();
    let here = || work.pods.range(ordinals.clone()).rev();
    let available = here().filter(|(_, pod)| work.is_available(pod)).count();
    let outdated = here().filter(|(ordinal, pod)| is_outdated(work, **ordinal, pod));
    let outdated = outdated.map(|(_, pod)| pod.clone());
    let (serving, idle): (Vec<_>, Vec<_>) = outdated.partition(|pod| work.is_available(pod));
    let budget = max_unavailable(&rolling, wanted).saturating_sub(wanted - available);
    idle.iter().chain(serving.iter().take(budget)).for_each(|pod| work.delete(pod));
}

/// How many pods may be unavailable during an update, at least one.
fn max_unavailable(rolling: &RollingUpdateStatefulSetStrategy, replicas: usize) -> usize {
    let number = match &rolling.max_unavailable {
        None => 1,
        Some(IntOrString::Int(number)) => *number,
        Some(IntOrString::String(text)) => {
            let replicas = i32::try_from(replicas).unwrap_or(i32::MAX);
            percent::share(percent::parse(text).unwrap_or(0), replicas, false)
        }
    };
    usize::try_from(number).unwrap_or(0).max(1)
}

/// Whether an outdated pod that blocks all others is replaced out of order: its template is not the one from before the
/// rollout, or its turn has come anyway. So a corrected template unblocks a stuck rollout, and a briefly failing pod
/// does not upset the order.
pub(super) fn is_replaced_early(work: &Work, ordinal: i32, pod: &Arc<Pod>) -> bool {
    let above = ordinal.saturating_add(1)..wanted(work.set).end.max(ordinal.saturating_add(1));
    let mut above = work.pods.range(above);
    is_outdated(work, ordinal, pod)
        && (revision_of(pod) != name(&work.current.metadata)
            || !above.any(|(ordinal, pod)| is_outdated(work, *ordinal, pod)))
}
