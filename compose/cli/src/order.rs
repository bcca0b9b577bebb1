//! Orders operations on workloads by their dependencies.

use super::state::OwnedWorkload;
use futures::future::try_join_all;
use rkube_cli::error::Result;
use rkube_compose_planner::model::Dependency;
use std::collections::BTreeSet;
use tokio::sync::watch;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Direction {
    DependenciesFirst,
    DependentsFirst,
}

/// The dependencies of a workload on the services of another one.
pub fn dependencies<'a>(
    dependent: &'a OwnedWorkload,
    on: &'a OwnedWorkload,
) -> impl Iterator<Item = (&'a str, Dependency)> {
    let declared =
        dependent.owner().depends_on.iter().map(|(name, dependency)| (name.as_str(), *dependency));
    declared.filter(move |(name, _)| dependent.name() != on.name() && on.service(name).is_some())
}

/// Whether a workload depends on a service of another one.
pub fn depends_on(dependent: &OwnedWorkload, on: &OwnedWorkload) -> bool {
    dependencies(dependent, on).next().is_some()
}

/// Whether a workload depends on a service of another one with `restart: true`.
pub fn restarts_with(dependent: &OwnedWorkload, on: &OwnedWorkload) -> bool {
    dependencies(dependent, on).any(|(_, dependency)| dependency.restart)
}

/// For each workload, the indexes of those that must be handled before it. Workloads from different versions of a file
/// can form a cycle, which is broken at an arbitrary place.
pub fn predecessors(workloads: &[OwnedWorkload], direction: Direction) -> Vec<Vec<usize>> {
    let must_follow = |later: usize, earlier: usize| {
        let later = &workloads[later];
        let earlier = &workloads[earlier];
        match direction {
            Direction::DependenciesFirst => depends_on(later, earlier),
            Direction::DependentsFirst => depends_on(earlier, later),
        }
    };
    let mut result = vec![Vec::new(); workloads.len()];
    let mut placed = Vec::new();
    let mut pending = Vec::from_iter(0..workloads.len());
    while !pending.is_empty() {
        let is_free = |&index: &usize| !pending.iter().any(|&earlier| must_follow(index, earlier));
        let next = pending.remove(pending.iter().position(is_free).unwrap_or(0));
        result[next] =
            placed.iter().copied().filter(|&earlier| must_follow(next, earlier)).collect();
        placed.push(next);
    }
    result
}

/// Runs an operation for the index of each workload, as soon as it has succeeded for the workload's predecessors. The
/// first error cancels the others.
pub async fn in_order<T>(
    workloads: &[OwnedWorkload],
    direction: Direction,
    operation: impl AsyncFn(usize) -> Result<T>,
) -> Result<Vec<T>> {
    let done = watch::Sender::new(BTreeSet::new());
    let done = &done;
    let operation = &operation;
    let predecessors = predecessors(workloads, direction);
    let operations = predecessors.into_iter().enumerate().map(|(index, before)| async move {
        let mut progress = done.subscribe();
        drop(progress.wait_for(|done| before.iter().all(|earlier| done.contains(earlier))).await);
        let result = operation(index).await;
        if result.is_ok() {
            done.send_modify(|done| {
                done.insert(index);
            });
        }
        result
    });
    try_join_all(operations).await
}

/// Extends `selected` with the `candidates` that are related to a selected workload, directly or indirectly.
/// `is_related` receives the selected workload first.
pub fn closure(
    mut selected: Vec<OwnedWorkload>,
    candidates: &[OwnedWorkload],
    is_related: impl Fn(&OwnedWorkload, &OwnedWorkload) -> bool,
) -> Vec<OwnedWorkload> {
    while let Some(next) = candidates.iter().find(|candidate| {
        !candidate.is_among(&selected)
            && selected.iter().any(|member| is_related(member, candidate))
    }) {
        selected.push(next.clone());
    }
    selected
}
