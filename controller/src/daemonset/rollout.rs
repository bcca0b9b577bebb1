//! Rolling updates of a DaemonSet, node by node.

use super::plan::{NodePods, Work};
use crate::common::count_of;
use rkube_runtime::Pod;
use std::sync::Arc;

/// The surge and unavailability limits of a rolling update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bounds {
    /// On how many nodes a new pod may run beside the old one.
    pub max_surge: usize,
    /// How many nodes may be without an available pod.
    pub max_unavailable: usize,
}

impl Work<'_> {
    /// Resolves the limits. Percentages refer to the eligible nodes and round up. The limits are never both zero.
    pub fn bounds(&self) -> Bounds {
        let wanted = self.by_node.values().filter(|place| place.fit.run).count();
        let wanted = i32::try_from(wanted).unwrap_or(i32::MAX);
        let strategy = self.view.set.spec.update_strategy.as_ref();
        let Some(rolling) = strategy.filter(|s| s.type_.as_deref() != Some("OnDelete")) else {
            return Bounds { max_surge: 0, max_unavailable: 0 };
        };
        let rolling = rolling.rolling_update.as_ref();
        let number = |value: Option<i32>| usize::try_from(value.unwrap_or(0)).unwrap_or(0);
        let share = |value| count_of(value, wanted, true);
        let max_surge = number(rolling.and_then(|r| r.max_surge.as_ref()).map(share));
        let max_unavailable = number(rolling.and_then(|r| r.max_unavailable.as_ref()).map(share));
        match (max_surge, max_unavailable) {
            (0, 0) => Bounds { max_surge, max_unavailable: 1 },
            _ => Bounds { max_surge, max_unavailable },
        }
    }
}

/// A node's non-terminating pods, by template.
struct Pair {
    new: Option<Arc<Pod>>,
    old: Option<Arc<Pod>>,
}

/// `None` if the node has several pods of one template; `manage` fixes that first.
fn pair(work: &Work, place: &NodePods) -> Option<Pair> {
    let staying = place.pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
    let (new, old): (Vec<_>, Vec<_>) = staying.cloned().partition(|pod| work.is_updated(pod));
    let single = new.len() <= 1 && old.len() <= 1;
    single.then(|| Pair { new: new.into_iter().next(), old: old.into_iter().next() })
}

/// Plans the next step of a rolling update.
pub(super) fn update(work: &mut Work) {
    let strategy = work.view.set.spec.update_strategy.as_ref().and_then(|s| s.type_.as_deref());
    if strategy == Some("OnDelete") {
        return;
    }
    let Bounds { max_surge, max_unavailable } = work.bounds();
    match max_surge {
        0 => replace(work, max_unavailable),
        _ => surge(work, max_surge),
    }
}

/// Deletes all unavailable old pods, and as many others as `maxUnavailable` allows. The next sync creates their
/// replacements.
fn replace(work: &mut Work, max_unavailable: usize) {
    let mut unavailable = 0;
    let mut candidates = Vec::new();
    for place in work.by_node.values().filter(|p| p.fit.run || !p.pods.is_empty()) {
        match pair(work, place) {
            Some(Pair { new: None, old: Some(old) }) if work.is_available(&old) => {
                candidates.push(old)
            }
            Some(Pair { new: None, old: Some(old) }) => work.delete.push(old),
            Some(Pair { new: Some(new), old: None }) if work.is_available(&new) => {}
            _ => unavailable += 1,
        }
    }
    work.delete.extend(candidates.into_iter().take(max_unavailable.saturating_sub(unavailable)));
}

/// Creates new pods alongside the old ones, and deletes each old pod once its replacement is available.
fn surge(work: &mut Work, max_surge: usize) {
    let mut surging = 0;
    let mut candidates = Vec::new();
    for (node, place) in &work.by_node {
        match pair(work, place) {
            Some(Pair { new: _, old: None }) => {}
            // No new pod would be scheduled here, so the old one keeps running.
            Some(Pair { new: None, old: Some(_) }) if !place.fit.run => {}
            Some(Pair { new: None, old: Some(old) }) if work.is_available(&old) => {
                candidates.push(node.clone())
            }
            Some(Pair { new: None, old: Some(_) }) => work.create.push(node.clone()),
            Some(Pair { new: Some(new), old: Some(old) }) if work.is_available(&new) => {
                work.delete.push(old)
            }
            _ => surging += 1,
        }
    }
    work.create.extend(candidates.into_iter().take(max_surge.saturating_sub(surging)));
}
