//! Removes workloads and pods, and waits until they are gone.

use super::{Lifecycle, is_idle};
use crate::order::{Direction, in_order};
use crate::state::{OwnedWorkload, Snapshot, is_terminal};
use crate::tracker::View;
use crate::{node_paths, stranded};
use futures::future::try_join_all;
use rkube_api::extensions::compose::workload_of;
use rkube_api::object::{is_terminating, name, number, text, uid};
use rkube_cli::error::Result;
use serde_json::{Value, json};
use std::collections::BTreeSet;

impl Lifecycle<'_> {
    /// Fails if one of the workloads cannot be removed because of an unreachable node.
    pub fn check_removal(&self, workloads: &[OwnedWorkload]) -> Result<()> {
        self.tracker.read(|snapshot| stranded::check(snapshot, workloads, &self.discarded))?
    }

    /// Removes workloads and one-off pods, dependents first.
    pub async fn remove_all(&self, workloads: &[OwnedWorkload]) -> Result<()> {
        self.check_removal(workloads)?;
        node_paths::record_before_removal(self.session, self.tracker, workloads).await?;
        in_order(workloads, Direction::DependentsFirst, async |index| {
            let workload = &workloads[index];
            let removal = self.remove(workload);
            if self.view(workload).read(|snapshot| is_idle(snapshot, workload, None))? {
                removal.await?;
            } else {
                self.report(workload, None, "Stopping");
                self.checking_hooks(workload, removal).await?;
            }
            self.report(workload, None, "Removed");
            Ok(())
        })
        .await
        .map(drop)
    }

    /// Deletes a workload, and waits until its pods are gone.
    pub async fn remove(&self, workload: &OwnedWorkload) -> Result<()> {
        // The garbage collector cannot be given a grace period.
        if self.grace_seconds.is_some() {
            self.stop(workload, None).await?;
        }
        if !workload.is_one_off() {
            let id = uid(workload.value());
            let pods = self.pods(workload)?;
            let replaced =
                self.view(workload).read(|snapshot| stranded::replaced(snapshot, workload))?;
            self.session
                .delete_with(workload.value(), json!({"propagationPolicy": "Foreground"}))
                .await?;
            let gone = self.view(workload).wait_for(|snapshot| snapshot.by_uid(id).is_none());
            let is_of_workload = |pod: &Value| workload_of(pod) == Some(workload.name());
            tokio::select! {
                result = self.or_report_overdue(pods.first().unwrap_or(workload.value()), gone) => result?,
                Err(error) = self.abandon_stranded(self.view(workload), is_of_workload, &replaced) => return Err(error),
            }
        }
        self.delete_pods(workload).await
    }

    /// Deletes the pods that a workload has now, and waits until they are gone.
    pub(super) async fn delete_pods(&self, workload: &OwnedWorkload) -> Result<()> {
        self.delete_and_wait(&self.pods(workload)?).await
    }

    pub async fn delete_and_wait(&self, pods: &[Value]) -> Result<()> {
        self.session.delete_all(pods).await?;
        let removals = pods.iter().map(async |pod| {
            let is_deleted = |other: &Value| uid(other) == uid(pod);
            let replaced = BTreeSet::new();
            tokio::select! {
                result = self.or_report_overdue(pod, self.until_gone(pod)) => result,
                Err(error) = self.abandon_stranded(self.tracker.around(pod), is_deleted, &replaced) => Err(error),
            }
        });
        try_join_all(removals).await.map(drop)
    }

    /// Deletes the objects of terminating pods as soon as their node is unreachable. Returns only with an error, such as
    /// that of a pod that cannot be left behind. `replaced` has the UIDs of those that can in any case.
    async fn abandon_stranded(
        &self,
        view: View<'_>,
        is_removed: impl Fn(&Value) -> bool,
        replaced: &BTreeSet<String>,
    ) -> Result<!> {
        let mut abandoned = BTreeSet::new();
        loop {
            let next = view.until(|snapshot| {
                let mut pods = snapshot.pods.iter().copied();
                let is_due = |pod: &&Value| {
                    is_removed(pod) && is_terminating(pod) && !abandoned.contains(uid(pod))
                };
                pods.find(|pod| is_due(pod) && snapshot.is_stranded(pod)).cloned()
            });
            let pod = next.await?;
            self.abandon(&pod, replaced).await?;
            abandoned.insert(uid(&pod).to_owned());
        }
    }

    async fn abandon(&self, pod: &Value, replaced: &BTreeSet<String>) -> Result<()> {
        if !replaced.contains(uid(pod)) {
            stranded::check_pod(pod, &self.discarded)?;
        }
        let node = text(&pod["spec"]["nodeName"]);
        let event = format!("Left behind: the unreachable node {node} removes it when it returns");
        self.session.report("Pod", name(pod), &event);
        self.session.delete_with(pod, json!({"gracePeriodSeconds": 0})).await
    }

    /// Deletes the objects of the pods that were evicted from unreachable nodes. A controller would wait for them.
    pub(super) async fn abandon_evicted(&self, workload: &OwnedWorkload) -> Result<()> {
        let replaced =
            self.view(workload).read(|snapshot| stranded::replaced(snapshot, workload))?;
        for pod in self.pods(workload)?.iter().filter(|pod| replaced.contains(uid(pod))) {
            self.abandon(pod, &replaced).await?;
            self.until_gone(pod).await?;
        }
        Ok(())
    }

    /// Waits until the controller has removed the pods beyond a workload's replicas, except on unreachable nodes.
    pub(super) async fn await_surplus(&self, workload: &OwnedWorkload) -> Result<()> {
        let has_no_surplus = |snapshot: &Snapshot<'_>| {
            let Some(live) = snapshot.by_uid(uid(workload.value())) else { return true };
            let mut pods = snapshot.pods_of(workload.name());
            pods.retain(|pod| {
                (is_terminating(pod) || !is_terminal(pod)) && !snapshot.is_stranded(pod)
            });
            pods.len() <= live.replicas() as usize
        };
        let pods = self.pods(workload)?;
        let removed = self.view(workload).wait_for(has_no_surplus);
        self.or_report_overdue(pods.last().unwrap_or(workload.value()), removed).await
    }

    /// Waits until the controller of a workload that stops first has removed the pods of its earlier versions.
    pub(super) async fn await_predecessors(&self, workload: &OwnedWorkload) -> Result<()> {
        let is_gone = |snapshot: &Snapshot<'_>| {
            let Some(live) = snapshot.by_uid(uid(workload.value())) else { return true };
            let observed = number(&live.value()["status"]["observedGeneration"]);
            let is_predecessor = |pod: &Value| is_terminating(pod) || !live.is_current(pod);
            let mut pods = snapshot.pods_of(workload.name()).into_iter();
            observed >= number(&live.value()["metadata"]["generation"])
                && !pods.any(|pod| !is_terminal(pod) && is_predecessor(pod))
        };
        let pods = self.pods(workload)?;
        let is_of_workload = |pod: &Value| workload_of(pod) == Some(workload.name());
        let replaced = BTreeSet::new();
        let gone = self.view(workload).wait_for(is_gone);
        tokio::select! {
            result = self.or_report_overdue(pods.first().unwrap_or(workload.value()), gone) => result,
            Err(error) = self.abandon_stranded(self.view(workload), is_of_workload, &replaced) => Err(error),
        }
    }
}
