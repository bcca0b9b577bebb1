//! Plans the actions for a DaemonSet.

use super::{
    manage,
    placement::{Fit, Placement, node_of},
    revision, rollout, status,
};
use crate::{
    claim::claim,
    common::{available_at, name},
    history::{Change, UpdateRevision},
    pods::burst,
};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        apps::v1::{ControllerRevision, DaemonSet},
        core::v1::Node,
    },
    apimachinery::pkg::apis::meta::v1,
};
use rkube_api::selector::LabelSelector;
use rkube_runtime::{Plan, Pod, Reconcile};
use serde_json::Value;
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

/// The maximum number of pods created or deleted in one sync.
const BURST_REPLICAS: usize = 250;

/// A DaemonSet and everything that its plan depends on.
#[derive(Debug)]
pub struct View {
    pub set: Arc<DaemonSet>,
    pub nodes: Vec<Arc<Node>>,
    /// The pods of its namespace that it owns or that have no controller.
    pub pods: Vec<Arc<Pod>>,
    /// All revisions of its namespace, whatever their owner.
    pub revisions: Vec<Arc<ControllerRevision>>,
    /// Pod names that a new pod could collide with, whatever their owner.
    pub taken: HashSet<String>,
    /// A counter of deleted daemon pods, so that a node's next pod gets a different name.
    pub departed: u64,
    /// The time at which each node's failed-pod backoff expires.
    pub waits: HashMap<String, Timestamp>,
}

#[derive(Debug, PartialEq)]
pub enum Action {
    /// Adopt a pod.
    Adopt(Arc<Pod>),
    /// Release a pod.
    Release(Arc<Pod>),
    /// Change the DaemonSet's ControllerRevisions.
    Revise(Change),
    /// Apply this merge patch to the status.
    PatchStatus(Value),
    /// Verify with a live read that these pods' nodes are not eligible, then delete the pods.
    Withdraw(Vec<Arc<Pod>>),
    /// Delete a terminal pod so that it is replaced.
    Replace { pod: Arc<Pod>, node: String },
    /// Verify with a live read that the DaemonSet is unchanged, then delete these pods concurrently.
    Delete(Vec<Arc<Pod>>),
    /// Create these pods concurrently.
    Create(Vec<Pod>),
    /// Record a warning event.
    Warn { reason: &'static str, message: String },
}

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let mut plan = Plan::none();
        let spec = &view.set.spec;
        if spec.selector == v1::LabelSelector::default() {
            let message =
                "This daemon set is selecting all pods. A non-empty selector is required.";
            plan.push(Action::Warn { reason: "SelectingAll", message: message.into() });
            return plan;
        }
        // The revisions of a terminating DaemonSet may already be gone, so its pods cannot be classified.
        if view.set.metadata.deletion_timestamp.is_some() {
            return plan;
        }
        // An invalid selector selects nothing; the API server rejects those anyway.
        let selector =
            LabelSelector::from_typed(&spec.selector).unwrap_or_else(|_| LabelSelector::nothing());
        let claimed = claim(&view.set.metadata, &selector, &view.pods);
        plan.actions.extend(claimed.adopt.iter().cloned().map(Action::Adopt));
        plan.actions.extend(claimed.release.into_iter().map(Action::Release));
        let pods: Vec<_> = claimed.owned.into_iter().chain(claimed.adopt).collect();
        let (history, present, changes) =
            revision::sync_history(&view.set, &selector, &view.revisions);
        plan.actions.extend(changes.into_iter().map(Action::Revise));
        let mut work = Work::new(view, pods, &present, now);
        work.plan = plan;
        status::sync(&mut work, present.collisions);
        manage::manage(&mut work);
        if work.is_settled() {
            rollout::update(&mut work);
        }
        revision::clean_up(&mut work, &history);
        work.finish()
    }
}

/// The state of a plan under construction.
pub(super) struct Work<'a> {
    pub view: &'a View,
    pub placement: Placement,
    /// The revision hash of the current template.
    pub hash: String,
    pub now: Timestamp,
    /// The pods of each node, keyed by node name.
    pub by_node: BTreeMap<String, NodePods>,
    /// Pods whose node does not exist, and adopted pods that target no node.
    pub strays: Vec<Arc<Pod>>,
    pub plan: Plan<Action>,
    pub withdraw: Vec<Arc<Pod>>,
    pub delete: Vec<Arc<Pod>>,
    /// The nodes on which to create a pod.
    pub create: Vec<String>,
}

/// A node's eligibility and daemon pods: bound pods first, then the oldest.
#[derive(Clone, Debug, Default)]
pub(super) struct NodePods {
    pub fit: Fit,
    pub pods: Vec<Arc<Pod>>,
}

impl<'a> Work<'a> {
    fn new(
        view: &'a View,
        mut pods: Vec<Arc<Pod>>,
        present: &UpdateRevision,
        now: Timestamp,
    ) -> Self {
        let hash = revision::hash_of_revision(&present.revision).to_owned();
        let placement = Placement::of(&view.set);
        let place = |node: &Arc<Node>| {
            let place = NodePods { fit: placement.fit(node), pods: Vec::new() };
            (name(&node.metadata).to_owned(), place)
        };
        let mut places: BTreeMap<_, _> = view.nodes.iter().map(place).collect();
        let mut strays = Vec::new();
        pods.sort_by_cached_key(|pod| {
            let bound = pod.spec.as_ref().is_some_and(|s| s.node_name.is_some());
            (!bound, pod.metadata.creation_timestamp.clone(), pod.metadata.name.clone())
        });
        for pod in pods {
            match node_of(&pod).and_then(|node| places.get_mut(node)) {
                Some(place) => place.pods.push(pod),
                None => strays.push(pod),
            }
        }
        let (plan, withdraw, delete, create) = Default::default();
        Work { view, placement, hash, now, by_node: places, strays, plan, withdraw, delete, create }
    }

    /// Whether the pod has the current template.
    pub fn is_updated(&self, pod: &Pod) -> bool {
        revision::is_updated(pod, &self.view.set, &self.hash)
    }

    pub fn is_available(&self, pod: &Pod) -> bool {
        available_at(pod, self.min_ready_seconds()).is_some_and(|at| at <= self.now)
    }

    pub fn min_ready_seconds(&self) -> i32 {
        self.view.set.spec.min_ready_seconds.unwrap_or(0)
    }

    /// Whether every node has the right number of pods, whatever their template.
    fn is_settled(&self) -> bool {
        let replaces = |action: &Action| matches!(action, Action::Replace { .. });
        self.withdraw.is_empty()
            && self.delete.is_empty()
            && self.create.is_empty()
            && !self.plan.actions.iter().any(replaces)
    }

    /// Deletions come before creations, so that a rejected creation blocks nothing.
    fn finish(mut self) -> Plan<Action> {
        self.withdraw.truncate(BURST_REPLICAS);
        self.delete.truncate(BURST_REPLICAS);
        self.create
            .truncate(burst(self.create.len().min(BURST_REPLICAS), &self.view.set.spec.template));
        let new: Vec<_> = self.create.iter().map(|node| manage::new_pod(&self, node)).collect();
        let mut plan = self.plan;
        if !self.withdraw.is_empty() {
            plan.push(Action::Withdraw(self.withdraw));
        }
        if !self.delete.is_empty() {
            plan.push(Action::Delete(self.delete));
        }
        if !new.is_empty() {
            plan.push(Action::Create(new));
        }
        plan
    }
}
