//! Plans the actions for a Deployment.

use super::{revision, rollout, scale, status};
use crate::{
    claim::claim,
    common::{count_of, name},
};
use jiff::Timestamp;
use k8s_openapi::{
    api::apps::v1::{Deployment, DeploymentSpec, DeploymentStatus, ReplicaSet},
    apimachinery::pkg::util::intstr::IntOrString,
};
use rkube_api::{percent, selector::LabelSelector};
use rkube_runtime::{Plan, Pod, Reconcile};
use serde_json::Value;
use std::{collections::HashSet, sync::Arc};

/// A Deployment with its ReplicaSets and pods.
#[derive(Debug)]
pub struct View {
    pub deployment: Arc<Deployment>,
    /// The ReplicaSets of its namespace that it owns or that have no controller.
    pub sets: Vec<Arc<ReplicaSet>>,
    /// The pods of the Deployment's ReplicaSets.
    pub pods: Vec<Arc<Pod>>,
    /// The names of other ReplicaSets that a new one could collide with.
    pub taken: HashSet<String>,
}

#[derive(Debug, PartialEq)]
pub enum Action {
    /// Adopt a ReplicaSet.
    Adopt(Arc<ReplicaSet>),
    /// Release a ReplicaSet.
    Release(Arc<ReplicaSet>),
    /// Create the ReplicaSet for the current template.
    CreateSet(Box<ReplicaSet>),
    /// Change a ReplicaSet's replica count.
    Scale {
        set: Arc<ReplicaSet>,
        replicas: i32,
        /// The annotations to update in the same write.
        annotations: Value,
    },
    /// Apply a merge patch to a ReplicaSet.
    PatchSet { set: Arc<ReplicaSet>, patch: Value },
    /// Delete a ReplicaSet beyond the revision history limit.
    DeleteSet(Arc<ReplicaSet>),
    /// Apply this merge patch to the Deployment's annotations.
    Annotate(Value),
    /// Apply this merge patch to the Deployment's status.
    PatchStatus(Value),
    /// Record a warning event.
    Warn { reason: &'static str, message: String },
}

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let spec = &view.deployment.spec;
        // An invalid selector selects nothing; the API server rejects those anyway.
        let selector =
            LabelSelector::from_typed(&spec.selector).unwrap_or_else(|_| LabelSelector::nothing());
        if selector.selects_everything() {
            return selects_everything(&view.deployment);
        }
        let claimed = claim(&view.deployment.metadata, &selector, &view.sets);
        if !claimed.adopt.is_empty() || !claimed.release.is_empty() {
            // The resulting ReplicaSet updates trigger the next sync.
            let adopt = claimed.adopt.into_iter().map(Action::Adopt);
            let release = claimed.release.into_iter().map(Action::Release);
            return Plan::of(adopt.chain(release).collect());
        }
        let mut work = Work::new(view, spec, claimed.owned, now);
        work.decide();
        work.plan
    }
}

fn selects_everything(deployment: &Deployment) -> Plan<Action> {
    let seen = deployment.status.as_ref().and_then(|s| s.observed_generation);
    if seen == deployment.metadata.generation {
        return Plan::none();
    }
    let message = "This deployment is selecting all pods. A non-empty selector is required.";
    let status = serde_json::json!({ "observedGeneration": deployment.metadata.generation });
    Plan::of(vec![
        Action::Warn { reason: "SelectingAll", message: message.into() },
        Action::PatchStatus(status),
    ])
}

/// A reconcile in progress: the ReplicaSets as they will be once the plan so far is executed.
pub(super) struct Work<'a> {
    pub view: &'a View,
    pub deployment: &'a Deployment,
    pub spec: &'a DeploymentSpec,
    /// The ReplicaSet of the current template.
    pub new: Option<Arc<ReplicaSet>>,
    /// The old ReplicaSets, oldest first.
    pub old: Vec<Arc<ReplicaSet>>,
    /// The status, with the conditions set so far.
    pub status: DeploymentStatus,
    pub plan: Plan<Action>,
    pub now: Timestamp,
}

impl<'a> Work<'a> {
    fn new(
        view: &'a View,
        spec: &'a DeploymentSpec,
        mut sets: Vec<Arc<ReplicaSet>>,
        now: Timestamp,
    ) -> Self {
        sets.sort_by(|a, b| age_of(a).cmp(&age_of(b)));
        let at = sets.iter().position(|set| revision::is_of_template(set, &spec.template));
        let new = at.map(|at| sets.remove(at));
        let status = view.deployment.status.clone().unwrap_or_default();
        let deployment = view.deployment.as_ref();
        Work { view, deployment, spec, new, old: sets, status, plan: Plan::none(), now }
    }

    fn decide(&mut self) {
        if self.deployment.metadata.deletion_timestamp.is_some() {
            return status::sync(self, false);
        }
        status::note_pause(self);
        revision::sync(self);
        if self.spec.paused == Some(true) || scale::is_scaling(self) {
            scale::scale(self);
            return status::sync(self, false);
        }
        if self.strategy() == "Recreate" {
            rollout::recreate(self)
        } else {
            rollout::rolling(self)
        }
        status::sync(self, true);
    }

    /// All ReplicaSets, old and new.
    pub fn sets(&self) -> impl Iterator<Item = &Arc<ReplicaSet>> {
        self.old.iter().chain(self.new.iter())
    }

    /// The desired number of replicas.
    pub fn replicas(&self) -> i32 {
        self.spec.replicas.unwrap_or(1)
    }

    pub fn strategy(&self) -> &str {
        let strategy = self.spec.strategy.as_ref().and_then(|s| s.type_.as_deref());
        strategy.unwrap_or("RollingUpdate")
    }

    /// The resolved `maxSurge` and `maxUnavailable`.
    pub fn bounds(&self) -> Bounds {
        bounds(self.spec)
    }

    /// Plans scaling a ReplicaSet, and assumes the new size for the rest of the plan.
    pub fn resize(&mut self, set: &Arc<ReplicaSet>, replicas: i32) {
        let annotations = revision::size_annotations(self, set);
        if size_of(set) == replicas && annotations.is_none() {
            return;
        }
        let mut after = set.as_ref().clone();
        after.spec.replicas = Some(replicas);
        let slots = self.old.iter_mut().chain(self.new.iter_mut());
        slots.filter(|slot| slot.metadata.uid == set.metadata.uid).for_each(|slot| {
            *slot = Arc::new(after.clone());
        });
        let annotations = annotations.unwrap_or_default();
        self.plan.push(Action::Scale { set: set.clone(), replicas, annotations });
    }
}

/// The surge and unavailability limits of a rolling update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bounds {
    pub max_surge: i32,
    pub max_unavailable: i32,
}

/// Resolves the limits against the desired replicas: `maxSurge` rounds up, `maxUnavailable` rounds down. They are never
/// both zero.
fn bounds(spec: &DeploymentSpec) -> Bounds {
    let strategy = spec.strategy.as_ref();
    if strategy.and_then(|s| s.type_.as_deref()) == Some("Recreate") {
        return Bounds { max_surge: 0, max_unavailable: 0 };
    }
    let rolling = strategy.and_then(|s| s.rolling_update.as_ref());
    let replicas = spec.replicas.unwrap_or(1);
    let surge = rolling.and_then(|r| r.max_surge.as_ref());
    let unavailable = rolling.and_then(|r| r.max_unavailable.as_ref());
    let max_surge = resolve(surge, replicas, true);
    let max_unavailable = resolve(unavailable, replicas, false);
    match (max_surge, max_unavailable) {
        (0, 0) => Bounds { max_surge: 0, max_unavailable: 1.min(replicas) },
        _ => Bounds { max_surge, max_unavailable: max_unavailable.min(replicas) },
    }
}

/// A number, or a percentage of `total`; 25% if unset.
fn resolve(value: Option<&IntOrString>, total: i32, up: bool) -> i32 {
    value.map_or_else(|| percent::share(25, total, up), |value| count_of(value, total, up))
}

/// A ReplicaSet's desired replica count.
pub(super) fn size_of(set: &ReplicaSet) -> i32 {
    set.spec.replicas.unwrap_or(1)
}

/// A ReplicaSet's available replica count.
pub(super) fn available_of(set: &ReplicaSet) -> i32 {
    set.status.as_ref().and_then(|s| s.available_replicas).unwrap_or(0)
}

/// The sort key of a ReplicaSet: creation time, then name.
pub(super) fn age_of(set: &ReplicaSet) -> (Timestamp, &str) {
    let created = set.metadata.creation_timestamp.as_ref();
    (created.map_or(Timestamp::MAX, |t| t.0), name(&set.metadata))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::deployment;
    use serde_json::json;

    #[test]
    fn max_surge_rounds_up_and_max_unavailable_rounds_down() {
        let cases = [
            (10, json!("25%"), json!("25%"), 3, 2),
            (3, json!("25%"), json!("25%"), 1, 0),
            (1, json!("25%"), json!("25%"), 1, 0),
            (4, json!(0), json!("10%"), 0, 1),
            (4, json!(2), json!(9), 2, 4),
            (5, json!("100%"), json!(0), 5, 0),
            (0, json!("25%"), json!("25%"), 0, 0),
        ];
        for (replicas, surge, unavailable, max_surge, max_unavailable) in cases {
            let d = deployment(replicas, surge, unavailable);
            let bounds = bounds(&d.spec);
            assert_eq!(bounds, Bounds { max_surge, max_unavailable }, "{replicas}");
        }
    }
}
