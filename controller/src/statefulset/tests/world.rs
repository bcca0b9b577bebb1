//! A fake API server for tests: holds a StatefulSet and its objects, rejects what a real one rejects, and delivers
//! watch events late.

use crate::statefulset::{Action, NewPod, Reconciler, View};
use crate::{
    common::{controlled_by, name, seconds, uid},
    history::Change,
    testing::at,
};
use k8s_openapi::{
    api::{
        apps::v1::{ControllerRevision, StatefulSet},
        core::v1::{PersistentVolumeClaim, PodCondition, PodStatus},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use rkube_runtime::{Plan, Pod, Reconcile, Store, Stored};
use serde_json::Value;
use std::collections::{BTreeMap, VecDeque};

/// The objects of a kind, and the controller's cache of them.
pub struct Objects<K> {
    pub now: BTreeMap<String, K>,
    pending: VecDeque<(K, bool)>,
    cache: Store<K>,
    version: u64,
}

impl<K: Stored> Objects<K> {
    fn new() -> Self {
        let now = BTreeMap::new();
        let pending = VecDeque::new();
        Objects { now, pending, cache: Store::default(), version: 0 }
    }

    /// Creates or updates an object. An update preserves the uid.
    pub fn put(&mut self, mut object: K) -> K {
        self.version += 1;
        let version = self.version;
        let key = name(object.object_meta()).to_owned();
        let meta = object.object_meta_mut();
        meta.resource_version = Some(version.to_string());
        meta.uid.get_or_insert_with(|| format!("{key}/{version}"));
        self.pending.push_back((object.clone(), true));
        self.now.insert(key, object.clone());
        object
    }

    /// A write by the controller, whose cache gets the response immediately.
    fn write(&mut self, object: K) {
        let written = self.put(object);
        self.cache.apply(written);
    }

    pub fn remove(&mut self, name: &str) {
        self.pending.extend(self.now.remove(name).map(|object| (object, false)));
    }

    /// Delivers the next pending event to the cache, if there is one.
    pub fn deliver(&mut self) -> bool {
        match self.pending.pop_front() {
            Some((object, true)) => self.cache.apply(object),
            Some((object, false)) => self.cache.delete(&object),
            None => return false,
        }
        true
    }

    /// The current object with the same name and uid.
    fn seen(&self, meta: &ObjectMeta) -> Option<K> {
        self.now.get(name(meta)).filter(|now| now.object_meta().uid == meta.uid).cloned()
    }

    /// Like `seen`, but only if the resource version is unchanged too.
    fn unchanged(&self, meta: &ObjectMeta) -> Option<K> {
        self.seen(meta).filter(|o| o.object_meta().resource_version == meta.resource_version)
    }
}

pub struct World {
    pub sets: Objects<StatefulSet>,
    pub pods: Objects<Pod>,
    pub revisions: Objects<ControllerRevision>,
    pub claims: Objects<PersistentVolumeClaim>,
    /// The time in seconds.
    pub time: i64,
}

/// An action that the API server rejects.
pub struct Rejected;

impl World {
    pub fn new(set: StatefulSet) -> Self {
        let mut sets = Objects::new();
        sets.put(set);
        World {
            sets,
            pods: Objects::new(),
            revisions: Objects::new(),
            claims: Objects::new(),
            time: 100,
        }
    }

    pub fn set(&self) -> StatefulSet {
        self.sets.now["web"].clone()
    }

    /// Changes the set's spec, as a user does.
    pub fn edit(&mut self, change: impl FnOnce(&mut StatefulSet)) {
        let mut set = self.set();
        change(&mut set);
        set.metadata.generation = set.metadata.generation.map(|generation| generation + 1);
        self.sets.put(set);
    }

    pub fn change(&mut self, pod: &str, change: impl FnOnce(&mut Pod)) {
        let mut now = self.pods.now[pod].clone();
        change(&mut now);
        self.pods.put(now);
    }

    /// Sets a pod's status, as a kubelet does.
    pub fn report(&mut self, pod: &str, phase: &str, ready: bool) {
        let since = Some(seconds(at(self.time)));
        let condition = PodCondition {
            type_: "Ready".into(),
            status: if ready { "True" } else { "False" }.into(),
            last_transition_time: since,
            ..PodCondition::default()
        };
        let status = PodStatus {
            phase: Some(phase.into()),
            conditions: Some(vec![condition]),
            ..PodStatus::default()
        };
        self.change(pod, |pod| pod.status = Some(status));
    }

    /// Delivers all pending events.
    pub fn deliver_all(&mut self) {
        while self.sets.deliver()
            || self.pods.deliver()
            || self.revisions.deliver()
            || self.claims.deliver()
        {}
    }

    /// The controller's view, from its possibly stale caches.
    pub fn view(&self) -> Option<View> {
        let named = |claim: std::sync::Arc<PersistentVolumeClaim>| {
            (name(&claim.metadata).to_owned(), claim)
        };
        Some(View {
            set: self.sets.cache.list().pop()?,
            pods: self.pods.cache.list(),
            revisions: self.revisions.cache.list(),
            claims: self.claims.cache.list().into_iter().map(named).collect(),
        })
    }

    /// Reconciles once, and executes the plan until an action is rejected.
    pub fn reconcile(&mut self) -> Plan<Action> {
        let Some(view) = self.view() else { return Plan::none() };
        let plan = Reconciler.reconcile(&view, at(self.time));
        for action in &plan.actions {
            if self.act(&view, action).is_err() {
                break;
            }
        }
        plan
    }

    fn act(&mut self, view: &View, action: &Action) -> Result<(), Rejected> {
        let set = view.set.as_ref();
        let live = self.sets.seen(&set.metadata).ok_or(Rejected)?;
        let is_unchanged = live.metadata.generation == set.metadata.generation;
        match action {
            Action::Adopt(pod) => {
                let mut pod = self.pods.seen(&pod.metadata).ok_or(Rejected)?;
                let owner = controlled_by(&set.metadata, "apps/v1", "StatefulSet");
                pod.metadata.owner_references = Some(vec![owner]);
                self.pods.write(pod);
            }
            Action::Release(pod) => {
                if let Some(mut pod) = self.pods.seen(&pod.metadata) {
                    pod.metadata.owner_references = None;
                    self.pods.write(pod);
                }
            }
            Action::History(change) => self.remember(change)?,
            Action::PatchStatus(patch) => {
                let mut set = live;
                let mut status = serde_json::json!(set.status);
                merge(&mut status, patch);
                set.status = serde_json::from_value(status).unwrap();
                self.sets.write(set);
            }
            Action::Label(pod, labels) => {
                let mut pod = self.pods.seen(&pod.metadata).ok_or(Rejected)?;
                let labels = labels.as_object().unwrap().iter();
                let labels = labels.map(|(k, v)| (k.clone(), v.as_str().unwrap().to_owned()));
                pod.metadata.labels.get_or_insert_default().extend(labels);
                self.pods.write(pod);
            }
            Action::OwnClaim { claim, owners } => {
                if is_unchanged || owners.iter().all(|owner| owner.kind != "Pod") {
                    let mut claim = self.claims.unchanged(&claim.metadata).ok_or(Rejected)?;
                    claim.metadata.owner_references = Some(owners.clone());
                    self.claims.write(claim);
                }
            }
            Action::CreateClaims(_, claims) => self.create_claims(claims),
            Action::Delete(pods) if is_unchanged => {
                for pod in pods {
                    self.delete(&pod.metadata);
                    let going = self.pods.seen(&pod.metadata);
                    going.into_iter().for_each(|pod| self.pods.cache.apply(pod));
                }
            }
            Action::Delete(_) | Action::Warn { .. } => {}
            Action::Create(pods) => {
                for NewPod { pod, claims } in pods {
                    self.create_claims(claims);
                    if self.pods.now.contains_key(name(&pod.metadata)) {
                        return Err(Rejected);
                    }
                    let pending =
                        PodStatus { phase: Some("Pending".into()), ..PodStatus::default() };
                    self.pods.write(Pod { status: Some(pending), ..pod.clone() });
                }
            }
        }
        Ok(())
    }

    fn create_claims(&mut self, claims: &[PersistentVolumeClaim]) {
        for claim in claims {
            if !self.claims.now.contains_key(name(&claim.metadata)) {
                self.claims.write(claim.clone());
            }
        }
    }

    fn remember(&mut self, change: &Change) -> Result<(), Rejected> {
        match change {
            Change::Create(new) if self.revisions.now.contains_key(name(&new.metadata)) => {
                return Err(Rejected);
            }
            Change::Create(new) => self.revisions.write(new.as_ref().clone()),
            Change::Renumber(revision, number) => {
                let mut revision = self.revisions.unchanged(&revision.metadata).ok_or(Rejected)?;
                revision.revision = Some(*number);
                self.revisions.write(revision);
            }
            Change::Delete(revision) => {
                self.revisions.unchanged(&revision.metadata).ok_or(Rejected)?;
                self.revisions.remove(name(&revision.metadata));
            }
            Change::Adopt(_) | Change::Release(_) => panic!("{change:?}"),
        }
        Ok(())
    }

    /// Deletes a pod. A running pod stays until its kubelet has stopped it.
    pub fn delete(&mut self, meta: &ObjectMeta) {
        let Some(mut pod) = self.pods.seen(meta) else { return };
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        if phase == Some("Running") {
            pod.metadata.deletion_timestamp = Some(seconds(at(self.time)));
            self.pods.put(pod);
        } else {
            self.pods.remove(name(meta));
        }
    }

    /// The garbage collector: deletes the claims whose owning pod is gone.
    pub fn collect(&mut self) {
        let pods: Vec<&str> = self.pods.now.values().map(|pod| uid(&pod.metadata)).collect();
        let is_left = |claim: &&PersistentVolumeClaim| {
            let mut owners = claim.metadata.owner_references.iter().flatten();
            owners.any(|owner| owner.kind == "Pod" && !pods.contains(&owner.uid.as_str()))
        };
        let left = self.claims.now.values().filter(is_left).map(|c| name(&c.metadata).to_owned());
        for claim in left.collect::<Vec<_>>() {
            self.claims.remove(&claim);
        }
    }
}

fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(fields) = patch else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = serde_json::json!({});
    }
    for (key, value) in fields {
        merge(&mut target[key], value);
    }
}
