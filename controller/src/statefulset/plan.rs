//! Plans the actions for a StatefulSet.

use super::{claims, identity, rollout, status};
use crate::{
    claim::{Claim, claim},
    common::{available_at, is_terminal, name, phase},
    history::{self, History, STATEFUL_SET},
    pods::burst,
};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        apps::v1::{ControllerRevision, StatefulSet},
        core::v1::PersistentVolumeClaim,
    },
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use rkube_api::selector::LabelSelector;
use rkube_runtime::{Plan, Pod, Reconcile};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// The maximum number of pods created in one sync.
const BURST_REPLICAS: usize = 500;

/// A StatefulSet and everything that its plan depends on.
#[derive(Debug)]
pub struct View {
    pub set: Arc<StatefulSet>,
    /// The pods that it owns or that have one of its names, whatever their owner.
    pub pods: Vec<Arc<Pod>>,
    /// The ControllerRevisions in the StatefulSet's namespace.
    pub revisions: Vec<Arc<ControllerRevision>>,
    /// The claims in the StatefulSet's namespace, keyed by name.
    pub claims: HashMap<String, Arc<PersistentVolumeClaim>>,
}

/// A pod with the claims that must be created before it.
#[derive(Debug, PartialEq)]
pub struct NewPod {
    pub pod: Pod,
    /// The pod's claims that do not exist yet.
    pub claims: Vec<PersistentVolumeClaim>,
}

#[derive(Debug, PartialEq)]
pub enum Action {
    /// Adopt a pod.
    Adopt(Arc<Pod>),
    /// Release a pod.
    Release(Arc<Pod>),
    /// Change its revision history.
    History(history::Change),
    /// Apply this merge patch to the status.
    PatchStatus(Value),
    /// Apply this merge patch to a pod's labels.
    Label(Arc<Pod>, Value),
    /// Set a claim's owner references.
    OwnClaim {
        claim: Arc<PersistentVolumeClaim>,
        /// The complete list of owner references.
        owners: Vec<OwnerReference>,
    },
    /// Create the missing claims of a pod.
    CreateClaims(Arc<Pod>, Vec<PersistentVolumeClaim>),
    /// Delete these pods concurrently.
    Delete(Vec<Arc<Pod>>),
    /// Create these pods concurrently.
    Create(Vec<NewPod>),
    /// Record a warning event.
    Warn { reason: &'static str, message: String },
}

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let set = view.set.as_ref();
        // An invalid selector selects nothing; the API server rejects those anyway.
        let selector = LabelSelector::from_typed(&set.spec.selector)
            .unwrap_or_else(|_| LabelSelector::nothing());
        let pods = claim_pods(set, &selector, &view.pods);
        let revisions = claim(&set.metadata, &selector, &view.revisions);
        let adopt = revisions.adopt.into_iter().map(history::Change::Adopt).map(Action::History);
        let mut changes: Vec<Action> = adopt.collect();
        changes.extend(pods.adopt.into_iter().map(Action::Adopt));
        changes.extend(pods.release.into_iter().map(Action::Release));
        if !changes.is_empty() {
            // The ownership changes trigger the next sync.
            return Plan::of(changes);
        }
        let mut work = Work::new(view, pods.owned, History::new(revisions.owned), now);
        work.decide();
        work.plan
    }
}

/// A pod belongs to a StatefulSet if it matches the selector and the StatefulSet's pod naming pattern.
fn claim_pods(set: &StatefulSet, selector: &LabelSelector, pods: &[Arc<Pod>]) -> Claim<Pod> {
    let is_named = |pod: &Arc<Pod>| identity::ordinal_of(set, pod).is_some();
    let mut claimed = claim(&set.metadata, selector, pods);
    claimed.adopt.retain(is_named);
    let (owned, misnamed): (Vec<_>, Vec<_>) = claimed.owned.into_iter().partition(is_named);
    if set.metadata.deletion_timestamp.is_none() {
        claimed.release.extend(misnamed);
    }
    Claim { owned, ..claimed }
}

/// A reconcile in progress.
pub(super) struct Work<'a> {
    pub view: &'a View,
    pub set: &'a StatefulSet,
    /// The set's pods by ordinal.
    pub pods: BTreeMap<i32, Arc<Pod>>,
    /// The last revision that was rolled out completely.
    pub current: Arc<ControllerRevision>,
    /// The revision of the current template.
    pub update: Arc<ControllerRevision>,
    pub collisions: i32,
    pub plan: Plan<Action>,
    pub now: Timestamp,
    history: History,
    to_delete: Vec<Arc<Pod>>,
    to_create: Vec<NewPod>,
}

impl<'a> Work<'a> {
    fn new(view: &'a View, pods: Vec<Arc<Pod>>, history: History, now: Timestamp) -> Self {
        let set = view.set.as_ref();
        let status = set.status.as_ref();
        let owner = history::Owner {
            owner_kind: STATEFUL_SET,
            meta: &set.metadata,
            template: &set.spec.template,
            collisions: status.and_then(|status| status.collision_count).unwrap_or(0),
        };
        let present = history.present(&owner, &view.revisions);
        let current = status.and_then(|status| history.named(status.current_revision.as_deref()?));
        let in_place = |pod: Arc<Pod>| Some((identity::ordinal_of(set, &pod)?, pod));
        Work {
            view,
            set,
            pods: pods.into_iter().filter_map(in_place).collect(),
            current: current.unwrap_or(&present.revision).clone(),
            update: present.revision,
            collisions: present.collisions,
            plan: Plan::of(present.change.into_iter().map(Action::History).collect()),
            now,
            history,
            to_delete: Vec::new(),
            to_create: Vec::new(),
        }
    }

    fn decide(&mut self) {
        if self.set.metadata.deletion_timestamp.is_some() {
            self.plan = Plan::none();
            return status::sync(self);
        }
        status::sync(self);
        // Scaling takes precedence over a rolling update.
        if self.fill() && self.shrink() {
            rollout::update(self);
        }
        self.repair_pods();
        let awaited = self.awaited_claims();
        let leaving = std::mem::take(&mut self.to_delete);
        if !leaving.is_empty() {
            self.plan.push(Action::Delete(leaving));
        }
        let coming = std::mem::take(&mut self.to_create);
        if !coming.is_empty() {
            self.plan.push(Action::Create(coming));
        }
        // Last, so that rejected claims do not block the other actions.
        self.plan.actions.extend(awaited);
        self.prune_history();
    }

    /// Creates or replaces the pod of each ordinal, lowest first. Returns whether the next phase may begin.
    fn fill(&mut self) -> bool {
        let template = &self.set.spec.template;
        let most = std::cell::LazyCell::new(|| burst(BURST_REPLICAS, template));
        for ordinal in identity::wanted(self.set) {
            let settled = match self.pods.get(&ordinal).cloned() {
                Some(pod) if is_terminal(&pod) => {
                    self.delete(&pod);
                    false
                }
                Some(pod) if self.is_available(&pod) => true,
                Some(pod) => {
                    if self.is_ordered() && rollout::is_replaced_early(self, ordinal, &pod) {
                        self.delete(&pod);
                    }
                    false
                }
                None => {
                    self.create(ordinal);
                    false
                }
            };
            let built = self.to_create.len();
            if self.is_ordered() && !settled || built > 0 && built == *most {
                return false;
            }
        }
        true
    }

    /// Deletes surplus pods, highest first. Returns whether the next phase may begin.
    fn shrink(&mut self) -> bool {
        let wanted = identity::wanted(self.set);
        let surplus = self.pods.iter().rev().filter(|(ordinal, _)| !wanted.contains(ordinal));
        let surplus: Vec<Arc<Pod>> = surplus.map(|(_, pod)| pod.clone()).collect();
        if !self.is_ordered() {
            surplus.iter().for_each(|pod| self.delete(pod));
            return true;
        }
        let Some((highest, lower)) = surplus.split_first() else { return true };
        // An unavailable pod is deleted only if the surplus pods below it are available.
        if self.is_available(highest) || lower.iter().all(|pod| self.is_available(pod)) {
            self.delete(highest);
        }
        false
    }

    /// Repairs the labels and claim owners of the existing pods.
    fn repair_pods(&mut self) {
        for (ordinal, pod) in self.pods.clone() {
            if let Some(labels) = identity::missing_labels(self.set, ordinal, &pod) {
                self.plan.push(Action::Label(pod.clone(), json!(labels)));
            }
            // A surplus pod owns its claims only once it is being deleted.
            let leaves = !identity::wanted(self.set).contains(&ordinal);
            if !leaves || is_being_deleted(&pod) || self.is_to_be_deleted(&pod) {
                claims::own(self, ordinal, &pod, leaves);
            }
        }
    }

    /// Recreates the deleted claims of pending pods.
    fn awaited_claims(&self) -> Vec<Action> {
        let pods = self.pods.range(identity::wanted(self.set));
        let waits = |pod: &Arc<Pod>| {
            phase(pod) == "Pending" && !is_being_deleted(pod) && !self.is_to_be_deleted(pod)
        };
        let missing = pods
            .filter(|(_, pod)| waits(pod))
            .map(|(ordinal, pod)| (pod.clone(), claims::missing(self, *ordinal)));
        let missing = missing.filter(|(_, claims)| !claims.is_empty());
        missing.map(|(pod, claims)| Action::CreateClaims(pod, claims)).collect()
    }

    fn create(&mut self, ordinal: i32) {
        let pod_name = identity::pod_name(self.set, ordinal);
        if let Some(other) = self.view.pods.iter().find(|pod| name(&pod.metadata) == pod_name) {
            // Owned by another controller, or released: the name is free once that pod is gone.
            if !is_being_deleted(other) {
                self.warn_of(
                    &pod_name,
                    "a pod with this name exists and is not owned by the StatefulSet",
                );
            }
            return;
        }
        if let Some(claim) = claims::outgoing(self, ordinal) {
            if claim.metadata.deletion_timestamp.is_some() {
                self.warn_of(&pod_name, &format!("pvc {} is being deleted", name(&claim.metadata)));
            }
            return;
        }
        let contested = claims::contested(self, ordinal);
        self.plan.actions.extend(contested);
        let revision =
            if rollout::is_due(self.set, ordinal) { &self.update } else { &self.current };
        let template = history::template_of(revision);
        let template = template.unwrap_or_else(|| self.set.spec.template.clone());
        let pod = identity::new_pod(self.set, template, name(&revision.metadata), ordinal);
        self.to_create.push(NewPod { pod, claims: claims::missing(self, ordinal) });
    }

    /// Records why a pod cannot be created.
    fn warn_of(&mut self, pod: &str, why: &str) {
        let set = name(&self.set.metadata);
        let message = format!("create Pod {pod} in StatefulSet {set} failed error: {why}");
        self.plan.push(Action::Warn { reason: "FailedCreate", message });
    }

    /// Plans a pod's deletion, unless it is already terminating or planned.
    pub fn delete(&mut self, pod: &Arc<Pod>) {
        if !is_being_deleted(pod) && !self.is_to_be_deleted(pod) {
            self.to_delete.push(pod.clone());
        }
    }

    fn is_to_be_deleted(&self, pod: &Arc<Pod>) -> bool {
        self.to_delete.iter().any(|leaving| Arc::ptr_eq(leaving, pod))
    }

    /// Deletes the revisions beyond the limit that neither a pod nor a rollout needs.
    fn prune_history(&mut self) {
        let Ok(limit) = usize::try_from(self.set.spec.revision_history_limit.unwrap_or(10)) else {
            return;
        };
        let rollout = [&self.current, &self.update].map(|revision| name(&revision.metadata));
        let is_live = |revision: &ControllerRevision| {
            let name = name(&revision.metadata);
            rollout.contains(&name)
                || self.pods.values().any(|pod| identity::revision_of(pod) == name)
        };
        let surplus = self.history.surplus(is_live, limit);
        self.plan.actions.extend(surplus.into_iter().map(Action::History));
    }

    /// Whether `podManagementPolicy` is `OrderedReady`.
    pub fn is_ordered(&self) -> bool {
        self.set.spec.pod_management_policy.as_deref() != Some("Parallel")
    }

    /// Whether the pod is running, has been ready for `minReadySeconds`, and is not being deleted.
    pub fn is_available(&self, pod: &Pod) -> bool {
        let since = available_at(pod, status::min_ready_seconds(self.set));
        phase(pod) == "Running" && !is_being_deleted(pod) && since.is_some_and(|at| at <= self.now)
    }
}

fn is_being_deleted(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}
