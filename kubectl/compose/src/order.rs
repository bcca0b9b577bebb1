//! Orders operations on workloads by their dependencies.

use super::state::OwnedWorkload;
use futures::future::try_join_all;
use rkube_compose_planner::model::Dependency;
use rkube_kubectl_core::error::Result;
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
    let all =
        dependent.owner().depends_on.iter().map(|(name, dependency)| (name.as_str(), *dependency));
    all.filter(move |(name, _)| dependent.name() != on.name() && on.service(name).is_some())
}

/// For each workload, the indexes of those that must be handled before it. Workloads from different versions of a file
/// can form a cycle, which is broken at an arbitrary place.
pub fn predecessors(workloads: &[OwnedWorkload], direction: Direction) -> Vec<Vec<usize>> {
    let must_follow = |later: usize, earlier: usize| {
        let later = &workloads[later];
        let earlier = &workloads[earlier];
        match direction {
            Direction::DependenciesFirst => dependencies(later, earlier).next().is_some(),
            Direction::DependentsFirst => dependencies(earlier, later).next().is_some(),
        }
    };
    let mut result = vec![Vec::new(); workloads.len()];
    let mut placed = Vec::new();
    let mut pending = Vec::from_iter(0..workloads.len());
    while !pending.is_empty() {
        let is_free = |&index: &usize| !pending.iter().any(|&other| must_follow(index, other));
        let next = pending.remove(pending.iter().position(is_free).unwrap_or(0));
        result[next] = placed.iter().copied().filter(|&other| must_follow(next, other)).collect();
        placed.push(next);
    }
    result
}

/// Runs an operation for the index of each workload, as soon as it has succeeded for the workload's predecessors. The
/// first error cancels the others.
pub async fn in_order(
    workloads: &[OwnedWorkload],
    direction: Direction,
    operation: impl AsyncFn(usize) -> Result<()>,
) -> Result<()> {
    let done = watch::Sender::new(BTreeSet::new());
    let done = &done;
    let operation = &operation;
    let all = predecessors(workloads, direction).into_iter().enumerate().map(
        |(index, before)| async move {
            let mut progress = done.subscribe();
            drop(progress.wait_for(|done| before.iter().all(|other| done.contains(other))).await);
            operation(index).await.inspect(|()| done.send_modify(|done| _ = done.insert(index)))
        },
    );
    try_join_all(all).await.map(drop)
}

/// Extends `selected` with the workloads of `all` that are related to a selected one, directly or indirectly.
pub fn closure(
    mut selected: Vec<OwnedWorkload>,
    all: &[OwnedWorkload],
    is_related: impl Fn(&OwnedWorkload, &OwnedWorkload) -> bool,
) -> Vec<OwnedWorkload> {
    while let Some(next) = all.iter().find(|candidate| {
        selected.iter().all(|member| member.name() != candidate.name())
            && selected.iter().any(|member| is_related(member, candidate))
    }) {
        selected.push(next.clone());
    }
    selected
}
