//! Simulates StatefulSets with random users, nodes and stale caches. An identity never runs twice, the order is kept,
//! `maxUnavailable` is respected, no claim that is still needed is lost, and the StatefulSet converges once the faults
//! stop.

use super::world::World;
use crate::{
    common::{is_ready, is_terminal, name, uid},
    statefulset::{Action, NewPod, View, identity},
    testing::stateful_set,
};
use rkube_runtime::Pod;
use serde_json::{from_value, json};
use std::{collections::BTreeMap, sync::Arc};

const NODES: usize = 3;

/// A seeded random number generator.
struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).unwrap() % sides
    }
}

/// A node and the containers of its pods, keyed by pod uid.
#[derive(Default)]
struct Node {
    runs: BTreeMap<String, String>,
    is_cut_off: bool,
}

struct Cluster {
    world: World,
    nodes: [Node; NODES],
    dice: Dice,
    ordered: bool,
    max_unavailable: usize,
    /// The minimum number of replicas.
    lowest: usize,
    /// The claims that must never be deleted, with their uids.
    claims: BTreeMap<String, String>,
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let mut dice = Dice(seed);
        let ordered = dice.roll(2) == 0;
        let mut set = stateful_set(3);
        if !ordered {
            set.spec.pod_management_policy = Some("Parallel".into());
        }
        set.spec.revision_history_limit = Some(2);
        let templates = json!([{"metadata": {"name": "data"}}]);
        set.spec.volume_claim_templates = from_value(templates).unwrap();
        let max_unavailable = 1 + dice.roll(2);
        let rolling = json!({"partition": 0, "maxUnavailable": max_unavailable});
        set.spec.update_strategy = from_value(json!({ "rollingUpdate": rolling })).unwrap();
        let lowest = dice.roll(3);
        if lowest > 0 {
            let policy = json!({"whenScaled": "Delete"});
            set.spec.persistent_volume_claim_retention_policy = from_value(policy).unwrap();
        }
        let world = World::new(set);
        let nodes = Default::default();
        let claims = BTreeMap::new();
        Cluster { world, nodes, dice, ordered, max_unavailable, lowest, claims }
    }

    /// Performs one random step.
    fn step(&mut self) {
        match self.dice.roll(20) {
            0 => self.edit(),
            1 => {
                let node = self.dice.roll(NODES);
                self.nodes[node].is_cut_off ^= true;
            }
            2 => {
                // A user, or the eviction of pods from an unreachable node.
                let pods: Vec<Pod> = self.world.pods.now.values().cloned().collect();
                if !pods.is_empty() {
                    let pod = &pods[self.dice.roll(pods.len())];
                    self.world.delete(&pod.metadata);
                }
            }
            3 => self.world.collect(),
            4..=7 => self.run_nodes(),
            8..=13 => self.deliver_some(),
            _ => self.reconcile(),
        }
        self.world.time += 1;
        self.check();
    }

    fn edit(&mut self) {
        let replicas = self.lowest + self.dice.roll(4);
        let image = self.dice.roll(5);
        self.world.edit(|set| {
            set.spec.replicas = i32::try_from(replicas).ok();
            let spec = set.spec.template.spec.as_mut().unwrap();
            // Some images never become ready.
            spec.containers[0].image = Some(if image < 2 { "broken" } else { "good" }.into());
            spec.priority = i32::try_from(image).ok();
        });
    }

    /// Each cache receives some of its pending events.
    fn deliver_some(&mut self) {
        for _ in 0..self.dice.roll(4) {
            self.world.sets.deliver();
        }
        for _ in 0..self.dice.roll(4) {
            self.world.pods.deliver();
        }
        for _ in 0..self.dice.roll(4) {
            self.world.revisions.deliver();
        }
        for _ in 0..self.dice.roll(4) {
            self.world.claims.deliver();
        }
    }

    /// Reachable nodes stop terminating pods and run their other pods; new pods are assigned a node.
    fn run_nodes(&mut self) {
        let pods: Vec<Pod> = self.world.pods.now.values().cloned().collect();
        for pod in pods.iter().filter(|pod| !is_terminal(pod)) {
            let name = name(&pod.metadata);
            let uid = uid(&pod.metadata);
            let node = match self.nodes.iter().position(|node| node.runs.contains_key(uid)) {
                Some(node) => node,
                None => {
                    let node = self.dice.roll(NODES);
                    if self.nodes[node].is_cut_off || pod.metadata.deletion_timestamp.is_some() {
                        continue;
                    }
                    self.nodes[node].runs.insert(uid.into(), name.into());
                    node
                }
            };
            if self.nodes[node].is_cut_off {
                continue;
            }
            let image = pod.spec.as_ref().unwrap().containers[0].image.as_deref();
            if pod.metadata.deletion_timestamp.is_some() {
                self.nodes[node].runs.remove(uid);
                self.world.pods.remove(name);
            } else if self.dice.roll(20) == 0 {
                self.nodes[node].runs.remove(uid);
                self.world.report(name, "Failed", false);
            } else {
                let ready = image != Some("broken");
                if !(ready && is_ready(pod)) {
                    self.world.report(name, "Running", ready);
                }
            }
        }
    }

    fn reconcile(&mut self) {
        let Some(view) = self.world.view() else { return };
        let plan = self.world.reconcile();
        for action in &plan.actions {
            match action {
                Action::Create(new) if self.ordered => check_creation(&view, new),
                Action::Delete(gone) => self.check_deletion(&view, gone),
                _ => {}
            }
        }
    }

    /// Ready, desired pods are deleted only within `maxUnavailable`; surplus pods are deleted from the highest ordinal
    /// down.
    fn check_deletion(&self, view: &View, gone: &[Arc<Pod>]) {
        let wanted = identity::wanted(&view.set);
        let is_wanted = |pod: &&Arc<Pod>| wanted.contains(&place(view, pod));
        let serves = |pod: &&Arc<Pod>| is_ready(pod) && pod.metadata.deletion_timestamp.is_none();
        let served = view.pods.iter().filter(is_wanted).filter(serves).count();
        let taken = gone.iter().filter(is_wanted).filter(serves).count();
        assert!(taken == 0 || wanted.len() - served + taken <= self.max_unavailable, "{view:?}");
        if self.ordered && !is_wanted(&&gone[0]) {
            let highest = view.pods.iter().map(|pod| place(view, pod)).max();
            assert_eq!(Some(place(view, &gone[0])), highest);
        }
    }

    fn check(&mut self) {
        let mut running: Vec<&String> = self.nodes.iter().flat_map(|n| n.runs.values()).collect();
        running.sort();
        assert!(running.windows(2).all(|two| two[0] != two[1]), "one identity twice: {running:?}");
        let now = &self.world.claims.now;
        let keeps = |name: &str| {
            let (_, ordinal) = identity::split(name).unwrap();
            self.lowest == 0 || usize::try_from(ordinal).unwrap() < self.lowest
        };
        for (name, claim) in now.iter().filter(|(name, _)| keeps(name)) {
            self.claims.entry(name.clone()).or_insert_with(|| uid(&claim.metadata).into());
        }
        for (name, first) in &self.claims {
            let claim = now.get(name).map(|claim| uid(&claim.metadata));
            assert_eq!(claim, Some(first.as_str()), "{name} was lost");
        }
    }

    /// With no more faults, a working template and current caches, the StatefulSet must converge.
    fn converge(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.is_cut_off = false);
        self.world.edit(|set| {
            set.spec.replicas = Some(4);
            let spec = set.spec.template.spec.as_mut().unwrap();
            spec.containers[0].image = Some("good".into());
            spec.priority = Some(9);
        });
        for _ in 0..400 {
            self.world.deliver_all();
            self.reconcile();
            self.run_nodes();
            self.world.collect();
            self.check();
            self.world.time += 1;
            if self.has_converged() {
                return;
            }
        }
        panic!("{:?}\n{:?}", self.world.set(), self.world.pods.now);
    }

    fn has_converged(&self) -> bool {
        let set = self.world.set();
        let status = set.status.unwrap_or_default();
        let pods: Vec<&str> = self.world.pods.now.keys().map(String::as_str).collect();
        pods == ["web-0", "web-1", "web-2", "web-3"]
            && status.observed_generation == set.metadata.generation
            && [status.ready_replicas, status.updated_replicas] == [Some(4); 2]
            && status.current_revision == status.update_revision
            && self.world.revisions.now.len() <= 3
            && self.world.claims.now.len() >= 4
    }
}

fn place(view: &View, pod: &Pod) -> i32 {
    identity::ordinal_of(&view.set, pod).unwrap()
}

/// In an ordered StatefulSet, no pod is created above one that is not ready.
fn check_creation(view: &View, new: &[NewPod]) {
    assert_eq!(new.len(), 1);
    for below in identity::wanted(&view.set).start..place(view, &new[0].pod) {
        let pod = view.pods.iter().find(|pod| place(view, pod) == below);
        assert!(pod.is_some_and(|pod| is_ready(pod)), "{below} of {view:?}");
    }
}

#[test]
fn every_seed_keeps_identities_and_converges() {
    for seed in 0..60 {
        let mut cluster = Cluster::new(seed);
        let run = std::panic::AssertUnwindSafe(|| {
            (0..300).for_each(|_| cluster.step());
            cluster.converge();
        });
        assert!(std::panic::catch_unwind(run).is_ok(), "seed {seed}");
    }
}
