//! Simulates the binder and the provisioner against a model API server with stale caches, lost responses, crashes
//! between any two writes, and claims that are recreated under the same names. No two claims share a volume, and no
//! claimed data is deleted.

use super::{
    binder::{Binder, Claims, Volumes},
    dirs::{NodeError, VolumeDir, VolumeDirs, VolumeKind},
    provisioner::{ProvisionController, Provisioner, ReclaimController},
};
use crate::{
    model::{Dice, Model, deliver, key, reconcile_once},
    testing::at,
};
use async_trait::async_trait;
use k8s_openapi::api::{
    core::v1::{Node, PersistentVolume, PersistentVolumeClaim},
    storage::v1::StorageClass,
};
use parking_lot::Mutex;
use rkube_api::extensions::deletion::DeletedClaim;
use rkube_runtime::{Caches, Client, ManualClock, Metrics, Recorder, Store, Stored};
use serde_json::{Value, json};
use std::{collections::BTreeSet, sync::Arc};

const STEPS: usize = 300;
const CLAIMS: &str = "persistentvolumeclaims";
const VOLUMES: &str = "persistentvolumes";
const NODES: [&str; 2] = ["n1", "n2"];

/// The seeds to simulate. Set `SIM_SEEDS=1000` to run more.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("SIM_SEEDS").map_or(30, |n| n.parse().unwrap())
}

/// The nodes' volume directories, by node and volume.
#[derive(Clone)]
struct Disks {
    model: Model,
    dirs: Arc<Mutex<BTreeSet<(String, String)>>>,
    /// The node that is currently unreachable.
    unreachable: Arc<Mutex<&'static str>>,
    dice: Arc<Mutex<Dice>>,
}

impl Disks {
    /// Whether a request or its response is lost; never once faults are disabled.
    fn loses(&self, node: &str) -> bool {
        let loses = self.model.0.lock().loses > 0;
        loses && (*self.unreachable.lock() == node || self.dice.lock().once_in(6))
    }
}

fn no_response() -> NodeError {
    NodeError { no_space: false, message: "no response".into() }
}

#[async_trait]
impl VolumeDirs for Disks {
    async fn put(
        &self,
        node: &str,
        volume: &str,
        _bytes: i64,
        _kind: VolumeKind,
    ) -> Result<VolumeDir, NodeError> {
        if self.loses(node) {
            return Err(no_response());
        }
        let full = self.model.0.lock().loses > 0 && self.dice.lock().once_in(4);
        let dir = (node.to_owned(), volume.to_owned());
        if full && !self.dirs.lock().contains(&dir) {
            return Err(NodeError { no_space: true, message: "full".into() });
        }
        self.dirs.lock().insert(dir);
        if self.loses(node) {
            Err(no_response())
        } else {
            Ok(VolumeDir { path: format!("/{node}/{volume}"), enforced: true })
        }
    }

    async fn expand(&self, node: &str, volume: &str, _bytes: i64) -> Result<(), NodeError> {
        let exists = self.dirs.lock().contains(&(node.to_owned(), volume.to_owned()));
        if self.loses(node) || !exists { Err(no_response()) } else { Ok(()) }
    }

    async fn remove(
        &self,
        node: &str,
        volume: &str,
        kept_for: Option<&DeletedClaim>,
    ) -> Result<(), NodeError> {
        if self.loses(node) {
            return Err(no_response());
        }
        let had = self.dirs.lock().remove(&(node.to_owned(), volume.to_owned()));
        let held = self.model.all(CLAIMS).iter().any(|c| c["spec"]["volumeName"] == volume);
        let there = self.model.0.lock().objects.get(&(VOLUMES.into(), volume.into())).cloned();
        let is_its =
            there.is_some_and(|v| v["spec"]["local"]["path"] == format!("/{node}/{volume}"));
        assert!(!(had && held && is_its), "data of a claim is gone: {}", dump_history(&self.model));
        assert!(!is_its || kept_for.is_some(), "data is not kept: {}", dump_history(&self.model));
        if self.loses(node) { Err(no_response()) } else { Ok(()) }
    }
}

/// The history of writes, for debugging a failing seed.
fn dump_history(model: &Model) -> String {
    let state = model.0.lock();
    let lines = state.history.iter().enumerate().map(|(i, (kind, object, gone))| {
        let meta = &object["metadata"];
        let spec = &object["spec"];
        let status = &object["status"];
        format!(
            "{i} {kind} {} {} {} deleted={} held={} volume={} claim={} {} gone={gone}\n",
            meta["name"],
            meta["uid"],
            status["phase"],
            meta["deletionTimestamp"],
            meta["finalizers"],
            spec["volumeName"],
            spec["claimRef"]["uid"],
            meta["annotations"],
        )
    });
    lines.collect()
}

/// One run of the controllers, with their caches.
struct Instance {
    claims: Claims,
    volumes: Volumes,
    provisioning: ProvisionController,
    reclaiming: ReclaimController,
    /// The positions of the claim and volume caches in the write history.
    seen: [usize; 2],
}

fn new_life(model: &Model, disks: &Disks, lag: impl FnMut(usize) -> usize) -> Instance {
    let caches = Caches::offline();
    let client = Client::new(model.client(), caches.clone(), "test");
    let events = Recorder::channel(Metrics::default()).0;
    let claims = caches.store();
    let volumes = caches.store();
    let classes = caches.store::<StorageClass>();
    let nodes = caches.store::<Node>();
    classes.apply(
        serde_json::from_value(json!({"metadata": {"name": "local", "uid": "class"},
            "provisioner": "local.rkube.io", "volumeBindingMode": "WaitForFirstConsumer",
            "reclaimPolicy": "Delete"}))
        .unwrap(),
    );
    for node in model.all("nodes") {
        nodes.apply(serde_json::from_value(node).unwrap());
    }
    let binder = Binder {
        client: client.clone(),
        events: events.clone(),
        claims,
        volumes,
        classes: classes.clone(),
        pods: caches.store(),
        nodes: nodes.clone(),
    };
    let provisioner = Provisioner {
        client,
        events,
        clock: Arc::new(ManualClock::at(at(0))),
        dirs: Arc::new(disks.clone()),
        claims: binder.claims.clone(),
        volumes: binder.volumes.clone(),
        classes,
        nodes,
        quotas: caches.store(),
    };
    let mut life = Instance {
        claims: Claims(binder.clone()),
        volumes: Volumes(binder),
        provisioning: ProvisionController(provisioner.clone()),
        reclaiming: ReclaimController(provisioner),
        seen: [0, 0],
    };
    let length = model.0.lock().history.len();
    life.see(model, [length, length].map(lag));
    life
}

impl Instance {
    /// Advances the caches to these positions in the history.
    fn see(&mut self, model: &Model, to: [usize; 2]) {
        let state = model.0.lock();
        let changes = |at: usize| &state.history[self.seen[at].min(to[at])..to[at]];
        deliver::<PersistentVolumeClaim>(&self.claims.0.claims, CLAIMS, changes(0));
        deliver::<PersistentVolume>(&self.claims.0.volumes, VOLUMES, changes(1));
        self.seen = [self.seen[0].max(to[0]), self.seen[1].max(to[1])];
    }
}

struct Sim {
    model: Model,
    disks: Disks,
    dice: Dice,
    life: Instance,
}

impl Sim {
    fn new(seed: u64) -> Self {
        let model = Model::new(seed, at(1_000_000));
        for node in NODES {
            model.0.lock().create("nodes", json!({"metadata": {"name": node}})).unwrap();
        }
        let disks = Disks {
            model: model.clone(),
            dirs: Arc::default(),
            unreachable: Arc::default(),
            dice: Arc::new(Mutex::new(Dice(seed ^ 0x77))),
        };
        let life = new_life(&model, &disks, |length| length);
        Sim { model, disks, dice: Dice(seed), life }
    }

    fn one_of(&mut self, kind: &str) -> Option<Value> {
        let mut all = self.model.all(kind);
        if all.is_empty() { None } else { Some(all.swap_remove(self.dice.roll(all.len()))) }
    }

    fn write(&self, kind: &str, object: Value) {
        let name = object["metadata"]["name"].as_str().unwrap().to_owned();
        self.model.0.lock().write((kind.to_owned(), name), object);
    }

    /// A user creates or deletes a claim, or an administrator creates a volume.
    fn want(&mut self) {
        let name = format!("c{}", self.dice.roll(6));
        match self.dice.roll(4) {
            0 | 1 => {
                let class = ["", "local"][self.dice.roll(2)];
                let claim = json!({"metadata": {"name": name, "namespace": "default"},
                    "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": class,
                        "resources": {"requests": {"storage": "1Gi"}}}});
                // A claim of this name may already exist.
                let _ = self.model.0.lock().create(CLAIMS, claim);
            }
            2 => {
                if let Some(mut claim) = self.one_of(CLAIMS) {
                    claim["metadata"]["deletionTimestamp"] = "1970-01-01T00:00:00Z".into();
                    self.write(CLAIMS, claim);
                }
            }
            _ => {
                let volume = json!({"metadata": {"name": format!("s{}", self.dice.roll(2))},
                    "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"},
                        "persistentVolumeReclaimPolicy": "Retain", "hostPath": {"path": "/x"}}});
                let _ = self.model.0.lock().create(VOLUMES, volume);
            }
        }
    }

    /// The scheduler selects a node for a claim, or an administrator makes a released volume available.
    fn help(&mut self, chance: usize) {
        if let Some(mut claim) = self.one_of(CLAIMS) {
            let chosen = &claim["metadata"]["annotations"]["volume.kubernetes.io/selected-node"];
            let waits = claim["spec"]["storageClassName"] == "local"
                && claim["spec"]["volumeName"].is_null()
                && claim["metadata"]["deletionTimestamp"].is_null();
            // Occasionally it selects another node.
            if waits && (chosen.is_null() || self.dice.once_in(chance)) {
                claim["metadata"]["annotations"]["volume.kubernetes.io/selected-node"] =
                    NODES[self.dice.roll(2)].into();
                self.write(CLAIMS, claim);
            }
        }
        if let Some(mut volume) = self.one_of(VOLUMES)
            && volume["status"]["phase"] == "Released"
            && volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
        {
            volume["spec"]["claimRef"] = Value::Null;
            self.write(VOLUMES, volume);
        }
    }

    async fn reconcile_all(&mut self, half: usize) {
        let claims = all_names(&self.life.claims.0.claims);
        let volumes = all_names(&self.life.claims.0.volumes);
        let is_of_claims = [0, 2].contains(&half);
        if is_of_claims {
            for name in claims.iter() {
                match half {
                    0 => reconcile_once(&self.life.claims, at(0), &key(name)).await,
                    _ => reconcile_once(&self.life.provisioning, at(0), &key(name)).await,
                }
            }
            return;
        }
        for name in volumes.iter() {
            match half {
                1 => reconcile_once(&self.life.volumes, at(0), name).await,
                _ => reconcile_once(&self.life.reclaiming, at(0), name).await,
            }
        }
    }

    async fn step(&mut self) {
        match self.dice.roll(12) {
            half @ 0..=3 => self.reconcile_all(half).await,
            4..=6 => {
                let length = self.model.0.lock().history.len();
                let to = self.life.seen.map(|seen| seen + self.dice.roll(length - seen + 1));
                self.life.see(&self.model, to);
            }
            7 | 8 => self.want(),
            9 | 10 => self.help(4),
            _ if self.dice.once_in(2) => {
                *self.disks.unreachable.lock() = ["n1", "n2", ""][self.dice.roll(3)]
            }
            _ => self.model.0.lock().life = self.dice.roll(12),
        }
        if self.model.0.lock().life == 0 {
            self.model.0.lock().life = usize::MAX;
            let dice = &mut self.dice;
            self.life =
                new_life(&self.model, &self.disks, |length| length - dice.roll(length.min(30) + 1));
            // A restarted controller resyncs everything.
            for half in 0..4 {
                self.reconcile_all(half).await;
            }
        }
    }

    fn check(&self, seed: u64) {
        let mut taken = BTreeSet::new();
        let volumes = self.model.all(VOLUMES);
        for claim in self.model.all(CLAIMS) {
            let Some(name) = claim["spec"]["volumeName"].as_str() else { continue };
            let volume = volumes.iter().find(|volume| volume["metadata"]["name"] == name);
            let holds =
                volume.is_some_and(|v| v["spec"]["claimRef"]["uid"] == claim["metadata"]["uid"]);
            assert!(
                holds,
                "seed {seed}: {name} is not bound to its claim: {}",
                dump_history(&self.model)
            );
            assert!(taken.insert(name.to_owned()), "seed {seed}: two claims are bound to {name}");
        }
    }

    /// Runs without faults until there are no more writes.
    async fn settle(&mut self, seed: u64) {
        self.model.heal();
        for _ in 0..200 {
            let length = self.model.0.lock().history.len();
            self.life.see(&self.model, [length, length]);
            self.help(usize::MAX);
            for half in 0..4 {
                self.reconcile_all(half).await;
            }
            self.check(seed);
            let waits = |c: &Value| {
                c["spec"]["storageClassName"] == "local" && c["status"]["phase"] != "Bound"
            };
            let is_still = self.model.0.lock().history.len() == length;
            if is_still && !self.model.all(CLAIMS).iter().any(waits) {
                return;
            }
        }
        panic!("seed {seed} does not converge: {}", dump_history(&self.model));
    }
}

fn all_names<K: Stored>(store: &Store<K>) -> Vec<String> {
    let mut names: Vec<_> =
        store.list().iter().filter_map(|object| object.object_meta().name.clone()).collect();
    names.sort();
    names
}

#[tokio::test]
async fn no_volume_is_shared_and_no_data_lost() {
    for seed in seeds() {
        let mut sim = Sim::new(seed);
        sim.model.0.lock().loses = [0, 5, 20][seed as usize % 3];
        for _ in 0..STEPS {
            sim.step().await;
            sim.check(seed);
        }
        sim.settle(seed).await;
        // Each directory has its volume, and each volume its claim.
        let made = sim.model.all(VOLUMES).into_iter().filter(|v| !v["spec"]["local"].is_null());
        let paths: BTreeSet<_> =
            made.map(|v| v["spec"]["local"]["path"].as_str().unwrap().to_owned()).collect();
        let dirs = sim.disks.dirs.lock().clone();
        let dirs: BTreeSet<_> = dirs.iter().map(|(node, v)| format!("/{node}/{v}")).collect();
        assert_eq!(dirs, paths, "seed {seed}: {}", dump_history(&sim.model));
        let claims = sim.model.all(CLAIMS);
        let with_dir = claims.iter().filter(|c| c["spec"]["storageClassName"] == "local");
        assert_eq!(with_dir.count(), paths.len(), "seed {seed}: {}", dump_history(&sim.model));
    }
}
