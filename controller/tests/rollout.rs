//! Property tests of Deployments and ReplicaSets: a rolling update keeps its bounds at every step and always completes.
//!
//! The reconcilers run against an in-memory cluster. Each step is chosen at random: a reconcile of either kind, or a
//! pod that becomes ready or finishes terminating.

use jiff::Timestamp;
use k8s_openapi::{
    api::apps::v1::{Deployment, ReplicaSet},
    apimachinery::pkg::apis::meta::v1::Time,
};
use proptest::prelude::*;
use rkube_controller::{deployment, replicaset};
use rkube_runtime::{Pod, Reconcile};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

struct World {
    deployment: Deployment,
    sets: BTreeMap<String, ReplicaSet>,
    pods: BTreeMap<String, Pod>,
    now: i64,
    sequence: u64,
}

fn time(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

/// Applies a JSON merge patch to a typed object.
fn merge<T: serde::Serialize + serde::de::DeserializeOwned>(object: &mut T, patch: &Value) {
    let mut value = serde_json::to_value(&*object).unwrap();
    merge_value(&mut value, patch);
    *object = serde_json::from_value(value).unwrap();
}

fn merge_value(target: &mut Value, patch: &Value) {
    let Value::Object(fields) = patch else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = json!({});
    }
    let target = target.as_object_mut().unwrap();
    for (key, value) in fields {
        if value.is_null() {
            target.remove(key);
        } else {
            merge_value(target.entry(key.clone()).or_insert(Value::Null), value);
        }
    }
}

fn owner(meta: &k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta) -> &str {
    meta.owner_references.as_ref().map_or("", |o| o[0].uid.as_str())
}

impl World {
    fn new(replicas: i32, surge: i32, unavailable: i32) -> Self {
        let deployment = serde_json::from_value(json!({
            "metadata": {"name": "web", "namespace": "default", "uid": "d", "generation": 1},
            "spec": {
                "replicas": replicas,
                "progressDeadlineSeconds": 600,
                "revisionHistoryLimit": 2,
                "selector": {"matchLabels": {"app": "web"}},
                "strategy": {"type": "RollingUpdate",
                    "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}},
                "template": {"metadata": {"labels": {"app": "web"}},
                    "spec": {"containers": [{"name": "c", "image": "web:0"}]}},
            },
        }));
        let deployment = deployment.unwrap();
        World { deployment, sets: BTreeMap::new(), pods: BTreeMap::new(), now: 1000, sequence: 0 }
    }

    fn set_image(&mut self, image: &str) {
        let spec = &mut self.deployment.spec;
        spec.template.spec.as_mut().unwrap().containers[0].image = Some(image.into());
        *self.deployment.metadata.generation.as_mut().unwrap() += 1;
    }

    /// Returns whether there were any actions.
    fn reconcile_deployment(&mut self) -> bool {
        let view = deployment::View {
            deployment: Arc::new(self.deployment.clone()),
            sets: self.sets.values().cloned().map(Arc::new).collect(),
            pods: self.pods.values().cloned().map(Arc::new).collect(),
            taken: HashSet::new(),
        };
        let plan = deployment::Reconciler.reconcile(&view, time(self.now));
        let acted = !plan.actions.is_empty();
        plan.actions.into_iter().for_each(|action| self.act_deployment(action));
        acted
    }

    fn act_deployment(&mut self, action: deployment::Action) {
        use deployment::Action;
        match action {
            Action::CreateSet(mut set) => {
                let name = set.metadata.name.clone().unwrap();
                self.sequence += 1;
                set.metadata.uid = Some(format!("set-{}", self.sequence));
                set.metadata.generation = Some(1);
                set.metadata.creation_timestamp = Some(Time(time(self.now)));
                assert!(self.sets.insert(name, *set).is_none(), "the set was there already");
            }
            Action::Scale { set, replicas, annotations } => {
                let set = self.sets.get_mut(set.metadata.name.as_ref().unwrap()).unwrap();
                merge(set, &json!({"spec": {"replicas": replicas}}));
                if !annotations.is_null() {
                    merge(set, &json!({"metadata": {"annotations": annotations}}));
                }
                *set.metadata.generation.as_mut().unwrap() += 1;
            }
            Action::PatchSet { set, patch } => {
                merge(self.sets.get_mut(set.metadata.name.as_ref().unwrap()).unwrap(), &patch);
            }
            Action::DeleteSet(set) => {
                self.sets.remove(set.metadata.name.as_ref().unwrap());
            }
            Action::Annotate(annotations) => {
                merge(&mut self.deployment, &json!({"metadata": {"annotations": annotations}}));
            }
            Action::PatchStatus(status) => {
                merge(&mut self.deployment, &json!({ "status": status }));
            }
            other => panic!("unexpected {other:?}"),
        }
    }

    fn reconcile_set(&mut self, name: &str) -> bool {
        let Some(set) = self.sets.get(name).cloned() else { return false };
        let uid = set.metadata.uid.clone().unwrap();
        let own = self.pods.values().filter(|pod| owner(&pod.metadata) == uid);
        let view = replicaset::View {
            owner: replicaset::REPLICA_SET,
            pods: own.cloned().map(Arc::new).collect(),
            set: Arc::new(set),
            on_node: HashMap::new(),
            arrivals: 0,
            taken: self.pods.keys().cloned().collect(),
        };
        let plan = replicaset::Reconciler.reconcile(&view, time(self.now));
        let acted = !plan.actions.is_empty();
        for action in plan.actions {
            match action {
                replicaset::Action::Create(pods) => pods.into_iter().for_each(|p| self.create(p)),
                replicaset::Action::Delete(pods) => {
                    for pod in pods {
                        let pod = self.pods.get_mut(pod.metadata.name.as_ref().unwrap()).unwrap();
                        pod.metadata.deletion_timestamp = Some(Time(time(self.now)));
                    }
                }
                replicaset::Action::PatchStatus(status) => {
                    merge(self.sets.get_mut(name).unwrap(), &json!({ "status": status }));
                }
                other => panic!("unexpected {other:?}"),
            }
        }
        acted
    }

    fn create(&mut self, mut pod: Pod) {
        self.sequence += 1;
        pod.metadata.uid = Some(format!("pod-{}", self.sequence));
        pod.metadata.creation_timestamp = Some(Time(time(self.now)));
        let name = pod.metadata.name.clone().unwrap();
        assert!(self.pods.insert(name, pod).is_none(), "the name was taken");
    }

    /// Marks one pending pod as ready.
    fn ready_one(&mut self, choice: usize) -> bool {
        let waits = |pod: &Pod| pod.status.is_none() && pod.metadata.deletion_timestamp.is_none();
        let waiting: Vec<_> =
            self.pods.iter().filter(|(_, p)| waits(p)).map(|(n, _)| n.clone()).collect();
        let Some(name) = waiting.get(choice % waiting.len().max(1)) else { return false };
        let condition =
            json!({"type": "Ready", "status": "True", "lastTransitionTime": Time(time(self.now))});
        let status = json!({"phase": "Running", "conditions": [condition]});
        merge(self.pods.get_mut(name).unwrap(), &json!({ "status": status }));
        true
    }

    /// A terminating pod is removed.
    fn end_one(&mut self, choice: usize) -> bool {
        let deleted = |pod: &Pod| pod.metadata.deletion_timestamp.is_some();
        let deleted: Vec<_> =
            self.pods.iter().filter(|(_, p)| deleted(p)).map(|(n, _)| n.clone()).collect();
        let Some(name) = deleted.get(choice % deleted.len().max(1)) else { return false };
        self.pods.remove(name);
        true
    }

    fn step(&mut self, choice: usize) {
        self.now += 1;
        let sets: Vec<String> = self.sets.keys().cloned().collect();
        match choice % 5 {
            0 | 1 => {
                self.reconcile_deployment();
            }
            2 if !sets.is_empty() => {
                self.reconcile_set(&sets[choice / 5 % sets.len()]);
            }
            3 => {
                self.ready_one(choice / 5);
            }
            _ => {
                self.end_one(choice / 5);
            }
        }
    }

    /// Runs all reconcilers until nothing changes.
    fn settle(&mut self) {
        for _ in 0..10_000 {
            self.now += 1;
            let mut acted = self.reconcile_deployment();
            for set in self.sets.keys().cloned().collect::<Vec<_>>() {
                acted |= self.reconcile_set(&set);
            }
            acted |= self.ready_one(0) | self.end_one(0);
            if !acted {
                return;
            }
        }
        panic!("does not settle: {:?}", self.deployment.status);
    }

    fn active(&self) -> i32 {
        let active = self.pods.values().filter(|p| p.metadata.deletion_timestamp.is_none());
        active.count() as i32
    }

    fn serving(&self) -> i32 {
        let active = self.pods.values().filter(|p| p.metadata.deletion_timestamp.is_none());
        active.filter(|p| p.status.is_some()).count() as i32
    }

    fn reason(&self) -> String {
        let status = self.deployment.status.clone().unwrap_or_default();
        let conditions = status.conditions.unwrap_or_default();
        let progressing =
            conditions.into_iter().find(|c| c.type_.as_deref() == Some("Progressing"));
        progressing.and_then(|c| c.reason).unwrap_or_default()
    }

    fn assert_complete(&self, image: &str, replicas: i32) {
        let images: HashSet<_> = self
            .pods
            .values()
            .map(|p| p.spec.as_ref().unwrap().containers[0].image.as_deref())
            .collect();
        assert!(replicas == 0 || images == HashSet::from([Some(image)]), "{images:?}");
        assert_eq!((self.active(), self.serving()), (replicas, replicas));
        assert_eq!(self.reason(), "NewReplicaSetAvailable");
        assert!(self.sets.len() <= 3, "history is cleaned up");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn rolling_update_keeps_its_bounds_and_completes(
        replicas in 0i32..8,
        surge in 0i32..4,
        unavailable in 0i32..4,
        updates in prop::collection::vec(prop::collection::vec(any::<u16>(), 0..60), 1..4),
    ) {
        let mut world = World::new(replicas, surge, unavailable);
        world.settle();
        world.assert_complete("web:0", replicas);
        let unavailable = if surge == 0 && unavailable == 0 { 1 } else { unavailable };
        let last = updates.len();
        for (n, choices) in updates.into_iter().enumerate() {
            world.set_image(&format!("web:{}", n + 1));
            for choice in choices {
                world.step(choice.into());
                prop_assert!(world.active() <= replicas + surge, "{} pods", world.active());
                let least = replicas - unavailable;
                prop_assert!(world.serving() >= least, "{} serve, {least} must", world.serving());
            }
        }
        world.settle();
        world.assert_complete(&format!("web:{last}"), replicas);
    }

    #[test]
    fn replica_set_converges_to_its_replica_count(sizes in prop::collection::vec((0i32..12, any::<u16>()), 1..8)) {
        let mut world = World::new(3, 1, 0);
        for (size, choice) in sizes {
            world.deployment.spec.replicas = Some(size);
            *world.deployment.metadata.generation.as_mut().unwrap() += 1;
            for n in 0..10 {
                world.step(usize::from(choice) + n * 7);
            }
            world.settle();
            world.assert_complete("web:0", size);
        }
    }
}

#[test]
fn rollback_raises_revision_and_records_the_old_one() {
    let mut world = World::new(2, 1, 0);
    world.settle();
    let first = world.sets.keys().next().unwrap().clone();
    world.set_image("web:1");
    world.settle();
    world.set_image("web:0");
    world.settle();
    assert_eq!(world.sets.len(), 2);
    let annotations = world.sets[&first].metadata.annotations.clone().unwrap();
    assert_eq!(annotations["deployment.kubernetes.io/revision"], "3");
    assert_eq!(annotations["deployment.kubernetes.io/revision-history"], "1");
    let of_deployment = world.deployment.metadata.annotations.clone().unwrap();
    assert_eq!(of_deployment["deployment.kubernetes.io/revision"], "3");
    assert_eq!(world.sets[&first].spec.replicas, Some(2));
}

#[test]
fn a_rollout_without_progress_is_reported_after_its_deadline() {
    let mut world = World::new(2, 1, 0);
    world.settle();
    world.set_image("web:1");
    // The new pod never becomes ready.
    for _ in 0..5 {
        world.reconcile_deployment();
        for set in world.sets.keys().cloned().collect::<Vec<_>>() {
            world.reconcile_set(&set);
        }
    }
    assert_eq!(world.reason(), "ReplicaSetUpdated");
    let view = |world: &World| deployment::View {
        deployment: Arc::new(world.deployment.clone()),
        sets: world.sets.values().cloned().map(Arc::new).collect(),
        pods: vec![],
        taken: HashSet::new(),
    };
    let plan = deployment::Reconciler.reconcile(&view(&world), time(world.now));
    let wait = plan.recheck_after.expect("the deadline is waited for").as_secs() as i64;
    assert!((600..=601).contains(&wait), "{wait}");
    world.now += wait;
    world.reconcile_deployment();
    assert_eq!(world.reason(), "ProgressDeadlineExceeded");
    world.settle();
    assert_eq!(world.reason(), "NewReplicaSetAvailable");
}

#[test]
fn pause_stops_and_resume_continues_the_rollout() {
    let mut world = World::new(4, 1, 1);
    world.settle();
    world.deployment.spec.paused = Some(true);
    world.set_image("web:1");
    world.settle();
    assert_eq!((world.sets.len(), world.reason().as_str()), (1, "DeploymentPaused"));
    world.deployment.spec.paused = None;
    world.settle();
    world.assert_complete("web:1", 4);
}

#[test]
fn recreate_terminates_all_old_pods_before_creating_new_ones() {
    let mut world = World::new(3, 0, 0);
    world.deployment.spec.strategy =
        Some(serde_json::from_value(json!({"type": "Recreate"})).unwrap());
    world.settle();
    world.set_image("web:1");
    for choice in 0..400 {
        world.step(choice * 3 + choice / 7);
        let images: HashSet<_> = world
            .pods
            .values()
            .map(|p| p.spec.as_ref().unwrap().containers[0].image.clone())
            .collect();
        assert!(images.len() <= 1, "{images:?}");
    }
    world.settle();
    world.assert_complete("web:1", 3);
}

#[test]
fn switch_to_recreate_with_scaling_during_rolling_update_completes() {
    let mut world = World::new(4, 1, 1);
    world.settle();
    world.set_image("web:1");
    while world.reconcile_deployment() {}
    assert_eq!(world.sets.values().filter(|set| set.spec.replicas > Some(0)).count(), 2);
    merge(&mut world.deployment.spec, &json!({"replicas": 3, "strategy": {"type": "Recreate"}}));
    world.settle();
    world.assert_complete("web:1", 3);
}

#[test]
fn scaling_during_a_rollout_is_proportional() {
    let mut world = World::new(10, 3, 2);
    world.settle();
    world.set_image("web:1");
    // With the surge, there are 8 old and 5 new pods; no new pod is ready.
    for _ in 0..6 {
        world.reconcile_deployment();
        for set in world.sets.keys().cloned().collect::<Vec<_>>() {
            world.reconcile_set(&set);
        }
    }
    let sizes = |world: &World| {
        let mut sizes: Vec<_> = world.sets.values().map(|s| s.spec.replicas.unwrap()).collect();
        sizes.sort();
        sizes
    };
    assert_eq!(sizes(&world), [5, 8]);
    world.deployment.spec.replicas = Some(20);
    world.reconcile_deployment();
    assert_eq!(sizes(&world), [9, 14]);
}
