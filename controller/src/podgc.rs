//! The pod garbage collector: deletes the pods of deleted nodes, terminating pods that are unscheduled or on
//! out-of-service nodes, and terminal pods beyond a threshold.

use crate::{
    claim::{if_same_uid, ignore_not_found, this_object},
    common::is_terminal,
    context::Context,
    node::is_out_of_service,
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use kube::api::{DeleteParams, Patch};
use parking_lot::Mutex;
use rkube_runtime::{
    ActError, Change, ClientError, Controller, Index, ObjectKey, Plan, Pod, Reconcile, Store,
    WorkQueue, disrupted,
};
use serde_json::{Value, json};
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

/// How often pods are checked.
const GC_INTERVAL: Duration = Duration::from_secs(20);

/// The pods and nodes that are relevant to pod garbage collection.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// The terminal and terminating pods, and the pods of deleted nodes.
    pub pods: Vec<Arc<Pod>>,
    /// The deleted nodes that pods still refer to, with when that was first seen.
    pub gone: HashMap<String, Timestamp>,
    /// The out-of-service nodes.
    pub out_of_service: HashSet<String>,
}

impl View {
    /// Builds the view from the indexes, so that running pods cost nothing. `gone` is kept between syncs.
    fn of(
        pods: &Store<Pod>,
        nodes: &Store<Node>,
        gone: &mut HashMap<String, Timestamp>,
        now: Timestamp,
    ) -> Self {
        let is_missing = |node: &String| !node.is_empty() && nodes.named("", node).is_none();
        let missing = pods.terms(Index::Node).into_iter().filter(is_missing);
        *gone = missing.map(|n| (n.clone(), gone.get(&n).copied().unwrap_or(now))).collect();
        let mut ending = pods.by_index(Index::Ending, "");
        ending.retain(|pod| pod.node().is_none_or(|node| !gone.contains_key(node)));
        let orphans = gone.keys().flat_map(|node| pods.by_index(Index::Node, node));
        let out_of_service = nodes.list().into_iter().filter(|node| is_out_of_service(node));
        let out_of_service = out_of_service.filter_map(|node| node.metadata.name.clone()).collect();
        View { pods: orphans.chain(ending).collect(), gone: gone.clone(), out_of_service }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Verify with a live read that the node is gone, then remove its pod.
    RemoveOrphan(Arc<Pod>),
    /// Remove a pod that never ran, that no kubelet will report on, or that is among the oldest terminal ones.
    Remove(Arc<Pod>),
}

#[derive(Clone, Debug)]
pub struct Reconciler {
    /// How many terminal pods are kept.
    pub threshold: usize,
    /// How long a node must be gone before its pods are deleted.
    pub quarantine: Duration,
}

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let mut plan = Plan::none();
        plan.recheck(GC_INTERVAL);
        let mut ended = Vec::new();
        for pod in &view.pods {
            let leaves = pod.metadata.deletion_timestamp.is_some();
            match pod.node() {
                None if leaves => plan.push(Action::Remove(pod.clone())),
                Some(node) if leaves && view.out_of_service.contains(node) => {
                    plan.push(Action::Remove(pod.clone()));
                }
                Some(node) if view.gone.contains_key(node) => {
                    let since = view.gone[node];
                    let due = since.saturating_add(self.quarantine).unwrap_or(Timestamp::MAX);
                    if due <= now {
                        plan.push(Action::RemoveOrphan(pod.clone()))
                    } else {
                        plan.recheck_at(due, now)
                    }
                }
                _ if is_terminal(pod) && !leaves => ended.push(pod.clone()),
                _ => {}
            }
        }
        let surplus = ended.len().saturating_sub(self.threshold);
        ended.sort_by_key(|pod| {
            (pod.metadata.creation_timestamp.clone(), pod.metadata.name.clone())
        });
        plan.actions.extend(ended.into_iter().take(surplus).map(Action::Remove));
        plan
    }
}

/// The patch that fails a non-terminal pod. Its owner may wait for that: a Job keeps its finalizer on the pod until it
/// knows the outcome.
fn end_of(pod: &Pod, orphaned: bool, now: Timestamp) -> Option<Patch<Value>> {
    let reason = ("DeletionByPodGC", "PodGC: node no longer exists");
    let patch = if orphaned {
        disrupted(pod.metadata.uid.as_deref(), reason, Some("Failed"), now)
    } else {
        if_same_uid(&pod.metadata, json!({"status": {"phase": "Failed"}}))
    };
    (!is_terminal(pod)).then_some(patch)
}

struct PodGc {
    ctx: Context,
    reconciler: Reconciler,
    pods: Store<Pod>,
    nodes: Store<Node>,
    gone: Mutex<HashMap<String, Timestamp>>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("pod-garbage-collector", &ctx.metrics);
    let pods = ctx.caches.store::<Pod>();
    let nodes = ctx.caches.store::<Node>();
    pods.wait_synced().await;
    nodes.wait_synced().await;
    queue.feed(&nodes, |change: &Change<Node>| {
        let concerns = change.new.as_deref().is_none_or(is_out_of_service);
        concerns.then_some(()).into_iter().collect()
    });
    let of = nodes.clone();
    queue.feed(&pods, move |change: &Change<Pod>| {
        let leaves = |pod: &Arc<Pod>| pod.metadata.deletion_timestamp.is_some();
        let was_leaving = change.old.as_ref().is_some_and(leaves);
        if was_leaving {
            return Vec::new();
        }
        let leaving = change.new.as_ref().filter(|pod| leaves(pod));
        let node = leaving.and_then(|pod| of.named("", pod.node()?));
        node.is_some_and(|node| is_out_of_service(&node)).then_some(()).into_iter().collect()
    });
    queue.add(());
    let reconciler = Reconciler {
        threshold: ctx.config.terminated_pod_gc_threshold,
        quarantine: ctx.config.gone_node_quarantine,
    };
    let controller = PodGc { ctx: ctx.clone(), reconciler, pods, nodes, gone: Mutex::default() };
    ctx.run(controller, queue, 1).await;
}

impl PodGc {
    /// Force-deletes a pod, since no kubelet is left to terminate it.
    async fn remove(&self, pod: &Pod, orphaned: bool) -> Result<(), ClientError> {
        let key = ObjectKey::of(&pod.metadata);
        if let Some(patch) = end_of(pod, orphaned, self.ctx.clock.now()) {
            ignore_not_found(self.ctx.client.patch_status::<Pod>(&key, patch).await)?;
        }
        let uid = this_object(&pod.metadata);
        let params = DeleteParams::default().grace_period(0).preconditions(uid);
        ignore_not_found(self.ctx.client.delete::<Pod>(&key, &params).await)
    }
}

#[async_trait]
impl Controller for PodGc {
    type Key = ();
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "pod-garbage-collector"
    }

    fn reconciler(&self) -> &Reconciler {
        &self.reconciler
    }

    fn view(&self, _key: &()) -> Option<View> {
        Some(View::of(&self.pods, &self.nodes, &mut self.gone.lock(), self.ctx.clock.now()))
    }

    async fn act(&self, _key: &(), _view: &View, action: Action) -> Result<(), ActError> {
        match action {
            Action::Remove(pod) => self.remove(&pod, false).await?,
            Action::RemoveOrphan(pod) => {
                let node = ObjectKey::cluster(pod.node().unwrap_or_default());
                if self.ctx.client.get_live::<Node>(&node).await?.is_none() {
                    self.remove(&pod, true).await?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{common::name, testing::at};

    fn pod(name: &str, node: &str, phase: &str, deleted: bool) -> Arc<Pod> {
        let pod = json!({
            "metadata": {"name": name, "deletionTimestamp": deleted.then_some("1970-01-01T00:00:01Z")},
            "spec": {"containers": [], "nodeName": node},
            "status": {"phase": phase},
        });
        Arc::new(serde_json::from_value(pod).unwrap())
    }

    #[test]
    fn view_excludes_running_pods_of_existing_nodes() {
        let pods = Store::default();
        let nodes = Store::default();
        let mut gone = HashMap::new();
        nodes.apply(serde_json::from_value(json!({"metadata": {"name": "n1"}})).unwrap());
        for pod in [
            pod("fine", "n1", "Running", false),
            pod("waiting", "", "Pending", false),
            pod("ended", "n1", "Failed", false),
            pod("orphan", "n2", "Running", false),
            pod("stuck", "n2", "Running", true),
            pod("unassigned", "", "Pending", true),
        ] {
            pods.apply(Arc::unwrap_or_clone(pod));
        }
        View::of(&pods, &nodes, &mut gone, at(1));
        let view = View::of(&pods, &nodes, &mut gone, at(2));
        let mut names: Vec<_> = view.pods.iter().map(|pod| name(&pod.metadata)).collect();
        names.sort_unstable();
        assert_eq!(names, ["ended", "orphan", "stuck", "unassigned"]);
        assert_eq!(view.gone, [("n2".into(), at(1))].into());
    }

    #[test]
    fn orphaned_stuck_and_surplus_pods_are_removed() {
        let rule = Reconciler { threshold: 1, quarantine: Duration::from_secs(40) };
        let pods = vec![
            pod("fine", "n1", "Running", false),
            pod("orphan", "n2", "Running", false),
            pod("stuck", "n2", "Running", true),
            pod("unassigned", "", "Pending", true),
            pod("ended-b", "n1", "Succeeded", false),
            pod("ended-a", "n1", "Failed", false),
            pod("goes-on", "n3", "Running", false),
            pod("unheard", "n3", "Running", true),
        ];
        let view = View {
            pods: pods.clone(),
            gone: HashMap::from([("n2".into(), at(100))]),
            out_of_service: HashSet::from(["n3".into()]),
        };
        let now = [3, 7, 5].map(|n: usize| Action::Remove(pods[n].clone()));
        let early = rule.reconcile(&view, at(135));
        assert_eq!(early.actions, now);
        assert_eq!(early.recheck_after, Some(Duration::from_secs(5)));
        let orphans = [1, 2].map(|n: usize| Action::RemoveOrphan(pods[n].clone()));
        assert_eq!(rule.reconcile(&view, at(140)).actions, [&orphans[..], &now].concat());
    }

    #[test]
    fn non_terminal_pod_is_marked_failed_before_removal() {
        let end =
            |phase, node, orphaned| match end_of(&pod("p", node, phase, true), orphaned, at(1)) {
                Some(Patch::Merge(patch) | Patch::Strategic(patch)) => {
                    patch["status"]["phase"].clone()
                }
                _ => Value::Null,
            };
        assert_eq!(end("Pending", "", false), "Failed");
        assert_eq!(end("Running", "n1", true), "Failed");
        assert_eq!(end("Succeeded", "n1", false), Value::Null);
    }
}
