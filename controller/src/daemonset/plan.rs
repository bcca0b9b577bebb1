//! What to do about a DaemonSet.

use super::{
    manage,
    placement::{Fit, Placement, node_of},
    revision, rollout, status,
};
use crate::{
    claim::claim,
    common::{available_at, name},
    history::{Change, Present},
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

/// So many pods are created or deleted at most in one go; the rest follows when these are done.
const BURST: usize = 250;

/// A DaemonSet with all that concerns it.
#[derive(Debug)]
pub struct View {
    /// The DaemonSet.
    pub set: Arc<DaemonSet>,
    /// Every node.
    pub nodes: Vec<Arc<Node>>,
    /// The pods of its namespace that it owns or that nobody controls.
    pub pods: Vec<Arc<Pod>>,
    /// The revisions of its namespace, whoever's they are.
    pub revisions: Vec<Arc<ControllerRevision>>,
    /// Names of pods that a new one could collide with, whoever's they are.
    pub taken: HashSet<String>,
    /// How many daemons have gone: the next one on a node has another name than the last.
    pub departed: u64,
    /// Until when a node's failed pod is left alone.
    pub waits: HashMap<String, Timestamp>,
}

/// What can be done.
#[derive(Debug, PartialEq)]
pub enum Action {
    /// Make a pod its own.
    Adopt(Arc<Pod>),
    /// Let a pod go.
    Release(Arc<Pod>),
    /// Change its history.
    Revise(Change),
    /// Merge this into the status.
    PatchStatus(Value),
    /// Make sure that these pods' nodes are not for them, then delete them.
    Withdraw(Vec<Arc<Pod>>),
    /// Make room for the successor of a pod that has ended.
    Replace {
        /// The pod.
        pod: Arc<Pod>,
        /// Its node.
        node: String,
    },
    /// Make sure that this is still what is wanted, then delete pods, all at once.
    Delete(Vec<Arc<Pod>>),
    /// Create pods, all at once.
    Create(Vec<Pod>),
    /// Record a warning.
    Warn {
        /// Its reason.
        reason: &'static str,
        /// Its text.
        message: String,
    },
}

/// The rule.
#[derive(Debug)]
pub struct Rule;

impl Reconcile for Rule {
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
        // Of one that goes away the revisions may be gone already, so nothing can be said of its pods.
        if view.set.metadata.deletion_timestamp.is_some() {
            return plan;
        }
        // A selector that does not parse selects nothing; the API server lets none pass.
        let selector =
            LabelSelector::from_typed(&spec.selector).unwrap_or_else(|_| LabelSelector::nothing());
        let claimed = claim(&view.set.metadata, &selector, &view.pods);
        plan.actions.extend(claimed.adopt.iter().cloned().map(Action::Adopt));
        plan.actions.extend(claimed.release.into_iter().map(Action::Release));
        let pods: Vec<_> = claimed.owned.into_iter().chain(claimed.adopt).collect();
        let (history, present, changes) = revision::sort_out(&view.set, &selector, &view.revisions);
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

/// A plan in the making.
pub(super) struct Work<'a> {
    pub view: &'a View,
    pub placement: Placement,
    /// The label of pods of the present template.
    pub hash: String,
    pub now: Timestamp,
    /// The nodes by their names.
    pub places: BTreeMap<String, Place>,
    /// Pods for nodes that are not there, and adopted ones that are for none.
    pub strays: Vec<Arc<Pod>>,
    pub plan: Plan<Action>,
    pub withdraw: Vec<Arc<Pod>>,
    pub delete: Vec<Arc<Pod>>,
    /// Nodes that are to get a pod.
    pub create: Vec<String>,
}

/// A node and the set's pods on it: those that are bound first, then the oldest.
#[derive(Clone, Debug, Default)]
pub(super) struct Place {
    pub fit: Fit,
    pub pods: Vec<Arc<Pod>>,
}

impl<'a> Work<'a> {
    fn new(view: &'a View, mut pods: Vec<Arc<Pod>>, present: &Present, now: Timestamp) -> Self {
        let hash = revision::hash_of_revision(&present.revision).to_owned();
        let placement = Placement::of(&view.set);
        let place = |node: &Arc<Node>| {
            let place = Place { fit: placement.fit(node), pods: Vec::new() };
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
        Work { view, placement, hash, now, places, strays, plan, withdraw, delete, create }
    }

    /// Whether the pod is of the present template.
    pub fn is_updated(&self, pod: &Pod) -> bool {
        revision::is_updated(pod, &self.view.set, &self.hash)
    }

    pub fn is_available(&self, pod: &Pod) -> bool {
        available_at(pod, self.min_ready_seconds()).is_some_and(|at| at <= self.now)
    }

    pub fn min_ready_seconds(&self) -> i32 {
        self.view.set.spec.min_ready_seconds.unwrap_or(0)
    }

    /// Whether every node has what it should, but for the template.
    fn is_settled(&self) -> bool {
        let replaces = |action: &Action| matches!(action, Action::Replace { .. });
        self.withdraw.is_empty()
            && self.delete.is_empty()
            && self.create.is_empty()
            && !self.plan.actions.iter().any(replaces)
    }

    /// Pods go before others come, so that a refused one holds nothing up.
    fn finish(mut self) -> Plan<Action> {
        self.withdraw.truncate(BURST);
        self.delete.truncate(BURST);
        self.create.truncate(BURST);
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
