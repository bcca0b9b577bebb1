//! Simulates the controller against a model API server, with nodes that mount, an attacher, and pod churn, under stale
//! caches, lost responses, crashes between any two writes and unreachable nodes. A single-node volume is never attached
//! to two nodes, and no volume is detached from a node that uses it.

use super::controller::Attacher;
use crate::{
    model::{Dice, Model, deliver, reconcile_once},
    testing::at,
};
use jiff::SignedDuration;
use rkube_runtime::{Caches, Client, Clock, ManualClock, Metrics, Recorder};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

const STEPS: usize = 400;
const NODES: [&str; 3] = ["n1", "n2", "n3"];
const ATTACHMENTS: &str = "volumeattachments";
/// Each volume with its access mode.
const VOLUMES: [(&str, &str); 3] =
    [("v0", "ReadWriteOnce"), ("v1", "ReadWriteMany"), ("v2", "ReadWriteOncePod")];

fn name_of(volume: &str) -> String {
    format!("kubernetes.io/csi/d^{volume}")
}

/// One run of the controller, with each cache's position in the history.
struct Instance {
    attacher: Attacher,
    seen: [usize; 3],
}

/// The actual state of the storage.
#[derive(Default)]
struct Storage {
    /// The attached (volume, node) pairs.
    attached: BTreeSet<(String, String)>,
    mounted: BTreeSet<(String, String)>,
    /// Volumes that a node has found in `volumesAttached` and is about to mount.
    about_to: BTreeSet<(String, String)>,
    /// The nodes that are powered off.
    off: BTreeSet<&'static str>,
}

struct Sim {
    model: Model,
    clock: Arc<ManualClock>,
    dice: Dice,
    life: Instance,
    storage: Storage,
    pods: usize,
}

impl Instance {
    fn new(model: &Model, clock: &Arc<ManualClock>) -> Self {
        let caches = Caches::offline();
        let attacher = Attacher {
            client: Client::new(model.client(), caches.clone(), "test"),
            events: Recorder::channel(Metrics::default()).0,
            clock: clock.clone(),
            pods: caches.store(),
            claims: caches.store(),
            volumes: caches.store(),
            attachments: caches.store(),
            nodes: caches.store(),
            drivers: caches.store(),
            unused: Arc::default(),
            reports: Arc::default(),
        };
        let history = model.0.lock().history.clone();
        deliver(&attacher.volumes, "persistentvolumes", &history);
        deliver(&attacher.claims, "persistentvolumeclaims", &history);
        Instance { attacher, seen: [0; 3] }
    }

    /// Advances the caches to these positions in the history.
    fn see(&mut self, model: &Model, to: [usize; 3]) {
        let state = model.0.lock();
        let changes = |at: usize| &state.history[self.seen[at].min(to[at])..to[at]];
        deliver(&self.attacher.pods, "pods", changes(0));
        deliver(&self.attacher.nodes, "nodes", changes(1));
        deliver(&self.attacher.attachments, ATTACHMENTS, changes(2));
        self.seen = std::array::from_fn(|at| self.seen[at].max(to[at]));
    }
}

impl Sim {
    fn new(seed: u64) -> Self {
        let model = Model::new(seed, at(1_000_000));
        let clock = Arc::new(ManualClock::at(at(1_000_000)));
        {
            let mut state = model.0.lock();
            for node in NODES {
                let ready = json!([{"type": "Ready", "status": "True"}]);
                let node = json!({"metadata": {"name": node}, "status": {"conditions": ready}});
                state.create("nodes", node).unwrap();
            }
            for (name, mode) in VOLUMES {
                let metadata = json!({"name": name, "namespace": "default"});
                let claim = json!({"metadata": metadata, "spec": {"volumeName": name}});
                let claim = state.create("persistentvolumeclaims", claim).unwrap();
                let reference = json!({"namespace": "default", "name": name,
                    "uid": claim["metadata"]["uid"]});
                let csi = json!({"driver": "d", "volumeHandle": name});
                let spec = json!({"accessModes": [mode], "claimRef": reference, "csi": csi});
                let volume = json!({"metadata": {"name": name}, "spec": spec});
                state.create("persistentvolumes", volume).unwrap();
            }
        }
        let life = Instance::new(&model, &clock);
        let storage = Storage::default();
        Sim { model, clock, dice: Dice(seed), life, storage, pods: 0 }
    }

    fn write(&self, kind: &str, object: Value) {
        let name = object["metadata"]["name"].as_str().unwrap().to_owned();
        self.model.0.lock().write((kind.to_owned(), name), object);
    }

    fn node(&self, name: &str) -> Value {
        self.model.0.lock().objects[&("nodes".to_owned(), name.to_owned())].clone()
    }

    /// Randomly creates and deletes pods.
    fn churn_pods(&mut self) {
        let pods = self.model.all("pods");
        if pods.len() < 4 && self.dice.once_in(2) {
            self.pods += 1;
            let claim = json!({"claimName": VOLUMES[self.dice.roll(3)].0});
            let volumes = json!([{"name": "v", "persistentVolumeClaim": claim}]);
            let node = NODES[self.dice.roll(3)];
            let metadata = json!({"name": format!("p{}", self.pods), "namespace": "default"});
            let pod = json!({"metadata": metadata, "spec": {"nodeName": node, "containers": [],
                "volumes": volumes}});
            self.model.0.lock().create("pods", pod).unwrap();
        } else if !pods.is_empty() {
            let mut pod = pods[self.dice.roll(pods.len())].clone();
            pod["metadata"]["deletionTimestamp"] = "1970-01-01T00:00:00Z".into();
            self.write("pods", pod);
        }
    }

    /// One kubelet step for one volume: report it in use, then check that it is attached, then mount it.
    fn mount(&mut self, node: &'static str, volume: &str) {
        if self.storage.off.contains(node) {
            return;
        }
        let here = (volume.to_owned(), node.to_owned());
        let mut object = self.node(node);
        let name = name_of(volume);
        let mut in_use: Vec<Value> =
            object["status"]["volumesInUse"].as_array().cloned().unwrap_or_default();
        let is_reported = in_use.contains(&json!(name));
        let of_volume = |pod: &&Value| {
            pod["spec"]["nodeName"] == node
                && pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"] == volume
        };
        let pods = self.model.all("pods");
        let (going, staying): (Vec<_>, Vec<_>) = pods
            .iter()
            .filter(of_volume)
            .partition(|pod| !pod["metadata"]["deletionTimestamp"].is_null());
        if staying.is_empty() {
            self.storage.about_to.remove(&here);
            if !self.storage.mounted.remove(&here) && is_reported {
                in_use.retain(|other| *other != name);
                object["status"]["volumesInUse"] = in_use.into();
                self.write("nodes", object);
            }
        } else if !is_reported {
            in_use.push(name.into());
            object["status"]["volumesInUse"] = in_use.into();
            self.write("nodes", object);
        } else if self.storage.about_to.remove(&here) {
            assert!(
                self.storage.attached.contains(&here),
                "{here:?} was detached before it was mounted: {}",
                self.dump_history()
            );
            self.storage.mounted.insert(here);
        } else if !self.storage.mounted.contains(&here) {
            let attached = object["status"]["volumesAttached"].as_array();
            if attached.is_some_and(|all| all.iter().any(|one| one["name"] == name)) {
                self.storage.about_to.insert(here);
            }
        }
        for pod in going {
            let mut pod = pod.clone();
            pod["status"] = json!({"phase": "Succeeded"});
            self.write("pods", pod);
        }
    }

    /// Runs one step of the CSI driver's attacher for one attachment.
    fn attach(&mut self) {
        let all = self.model.all(ATTACHMENTS);
        if all.is_empty() {
            return;
        }
        let mut object = all[self.dice.roll(all.len())].clone();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let volume = text(&object["spec"]["source"]["persistentVolumeName"]);
        let node = text(&object["spec"]["nodeName"]);
        let here = (volume.clone(), node.clone());
        if !object["metadata"]["deletionTimestamp"].is_null() {
            self.storage.attached.remove(&here);
            let is_used =
                self.storage.mounted.contains(&here) || self.storage.about_to.contains(&here);
            let is_off = self.storage.off.contains(node.as_str());
            assert!(
                !is_used || is_off,
                "{here:?} was detached while in use: {}",
                self.dump_history()
            );
            object["metadata"]["finalizers"] = Value::Null;
        } else if object["metadata"]["finalizers"].is_null() {
            object["metadata"]["finalizers"] = json!(["external-attacher/d"]);
        } else if object["status"]["attached"] != true {
            let elsewhere = self.storage.attached.iter().any(|(v, n)| *v == volume && *n != node);
            let is_shared = volume == "v1";
            assert!(!elsewhere || is_shared, "{volume} is on two nodes: {}", self.dump_history());
            self.storage.attached.insert(here);
            object["status"] = json!({"attached": true});
        } else {
            return;
        }
        self.write(ATTACHMENTS, object);
    }

    /// Powers a node off, or restarts it with nothing mounted. It has lost whatever was force-detached meanwhile.
    fn switch(&mut self, node: &'static str) {
        let was_off = self.storage.off.remove(node);
        let mut object = self.node(node);
        if was_off {
            self.storage.mounted.retain(|(_, other)| other != node);
            self.storage.about_to.retain(|(_, other)| other != node);
            object["status"]["volumesInUse"] = Value::Null;
        } else {
            self.storage.off.insert(node);
        }
        let ready = if was_off { "True" } else { "Unknown" };
        object["status"]["conditions"] = json!([{"type": "Ready", "status": ready}]);
        self.write("nodes", object);
    }

    async fn reconcile_all(&mut self) {
        for (volume, _) in VOLUMES {
            reconcile_once(&self.life.attacher, self.clock.now(), &name_of(volume)).await;
        }
    }

    async fn step(&mut self) {
        let volume = VOLUMES[self.dice.roll(3)].0;
        let node = NODES[self.dice.roll(3)];
        match self.dice.roll(16) {
            0..=2 => reconcile_once(&self.life.attacher, self.clock.now(), &name_of(volume)).await,
            3..=5 => {
                let length = self.model.0.lock().history.len();
                let to = self.life.seen.map(|seen| seen + self.dice.roll(length - seen + 1));
                self.life.see(&self.model, to);
            }
            6 => self.churn_pods(),
            7..=10 => self.mount(node, volume),
            11..=13 => self.attach(),
            14 => self.clock.advance(SignedDuration::from_secs(60)),
            _ if self.dice.once_in(4) => self.switch(node),
            _ if self.dice.once_in(3) => self.model.0.lock().life = self.dice.roll(8),
            _ => {}
        }
        if self.model.0.lock().life == 0 {
            self.model.0.lock().life = usize::MAX;
            let length = self.model.0.lock().history.len();
            self.life = Instance::new(&self.model, &self.clock);
            let back = [0; 3].map(|_| length - self.dice.roll(length.min(20) + 1));
            self.life.see(&self.model, back);
            self.reconcile_all().await;
        }
    }

    /// Runs without faults until nothing changes.
    async fn settle(&mut self) {
        self.model.heal();
        for node in self.storage.off.clone() {
            self.switch(node);
        }
        let mut quiet = 0;
        for _ in 0..500 {
            let length = self.model.0.lock().history.len();
            self.life.see(&self.model, [length; 3]);
            self.reconcile_all().await;
            for (node, (volume, _)) in NODES.iter().flat_map(|n| VOLUMES.map(|v| (*n, v))) {
                self.mount(node, volume);
            }
            self.attach();
            quiet = if self.model.0.lock().history.len() == length { quiet + 1 } else { 0 };
            if quiet == 20 {
                return;
            }
        }
        panic!("the simulation does not converge: {}", self.dump_history());
    }

    /// The history of writes, for debugging a failing seed.
    fn dump_history(&self) -> String {
        let state = self.model.0.lock();
        let lines = state.history.iter().enumerate().map(|(i, (kind, object, gone))| {
            let meta = &object["metadata"];
            let spec = &object["spec"];
            let status = &object["status"];
            format!(
                "{i} {kind} {} {} deleted={} {} {status} gone={gone}\n",
                meta["name"], spec["nodeName"], meta["deletionTimestamp"], meta["finalizers"],
            )
        });
        lines.collect()
    }
}

/// The seeds to simulate. Set `SIM_SEEDS=1000` to run more.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("SIM_SEEDS").map_or(40, |n| n.parse().unwrap())
}

#[tokio::test]
async fn volume_is_never_multi_attached_or_detached_in_use() {
    let mut mounted = 0;
    for seed in seeds() {
        let mut sim = Sim::new(seed);
        sim.model.0.lock().loses = [0, 5, 20][seed as usize % 3];
        for _ in 0..STEPS {
            sim.step().await;
        }
        sim.settle().await;
        // Each volume that a pod uses is mounted, on all its pods' nodes if it is shared.
        let mut wanted = BTreeMap::<String, BTreeSet<String>>::new();
        for pod in sim.model.all("pods") {
            let volume = &pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"];
            let nodes = wanted.entry(volume.as_str().unwrap().to_owned()).or_default();
            nodes.insert(pod["spec"]["nodeName"].as_str().unwrap().to_owned());
        }
        for (volume, nodes) in &wanted {
            let has = sim.storage.mounted.iter().filter(|(v, _)| v == volume).count();
            let expected = if volume == "v1" { nodes.len() } else { 1 };
            assert_eq!(has, expected, "seed {seed}, {volume}: {}", sim.dump_history());
            mounted += has;
        }
        let attached = sim.model.all(ATTACHMENTS).len();
        assert_eq!(attached, sim.storage.mounted.len(), "seed {seed}: {}", sim.dump_history());
        assert_eq!(attached, sim.storage.attached.len(), "seed {seed}: {}", sim.dump_history());
    }
    assert!(mounted > 0, "nothing was ever mounted");
}
