//! Simulates the controller against a model API server with stale caches, lost responses, crashes between any two
//! writes and deleted pods. Each finished pod is counted exactly once.

use super::{
    conditions::finished,
    controller::Jobs,
    orphans::{self, Orphans},
    plan::Reconciler,
};
use crate::{
    common::{is_active, is_terminal, uid},
    model::{Dice, Model, key},
    pods::PodControl,
    testing::at,
};
use k8s_openapi::api::batch::v1::Job;
use rkube_api::object::typed::find_annotation;
use rkube_runtime::{Caches, Client, Controller, Metrics, Pod, Reconcile, Recorder, Store, Stored};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

const STEPS: usize = 150;

/// The seeds to simulate. Set `SIM_SEEDS=1000` to run more.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("SIM_SEEDS").map_or(15, |n| n.parse().unwrap())
}

/// One run of the controllers, with their caches.
struct Instance {
    jobs: Jobs,
    orphans: Orphans,
    /// The positions of the Job and pod caches in the write history.
    seen: [usize; 2],
}

struct Sim {
    model: Model,
    dice: Dice,
    life: Instance,
}

fn new_life(model: &Model, lag: impl FnMut(usize) -> usize) -> Instance {
    let length = model.0.lock().history.len();
    let caches = Caches::offline();
    let client = Client::new(model.client(), caches.clone(), "test");
    let jobs = caches.store::<Job>();
    let pods = caches.store::<Pod>();
    let events = Recorder::channel(Metrics::default()).0;
    let orphans = Orphans { client: client.clone(), jobs: jobs.clone(), pods: pods.clone() };
    let control = PodControl { client, events, pods: pods.clone() };
    let namespaces = caches.store();
    let jobs = Jobs { control, jobs, pods, namespaces, caught_up: Default::default() };
    let mut life = Instance { jobs, orphans, seen: [0, 0] };
    life.see(model, [length, length].map(lag));
    life
}

fn deliver<K: Stored + DeserializeOwned>(store: &Store<K>, object: &Value, gone: bool) {
    let object: K = serde_json::from_value(object.clone()).unwrap();
    if gone { store.delete(&object) } else { store.apply(object) }
}

impl Instance {
    /// Advances the caches to these positions in the history.
    fn see(&mut self, model: &Model, to: [usize; 2]) {
        let state = model.0.lock();
        for (kind, object, gone) in &state.history[self.seen[0].min(to[0])..to[0]] {
            if kind == "jobs" {
                deliver(&self.jobs.jobs, object, *gone);
            }
        }
        for (kind, object, gone) in &state.history[self.seen[1].min(to[1])..to[1]] {
            if kind == "pods" {
                deliver(&self.jobs.pods, object, *gone);
            }
        }
        self.seen = [self.seen[0].max(to[0]), self.seen[1].max(to[1])];
    }
}

impl Sim {
    fn new(seed: u64, job: Value) -> Self {
        let model = Model::new(seed, at(1_000_000));
        model.0.lock().create("jobs", job).unwrap();
        let life = new_life(&model, |length| length);
        Sim { model, dice: Dice(seed), life }
    }

    fn pods(&self) -> Vec<Pod> {
        let state = self.model.0.lock();
        let pods = state.objects.iter().filter(|((kind, _), _)| kind == "pods");
        pods.map(|(_, pod)| serde_json::from_value(pod.clone()).unwrap()).collect()
    }

    fn job(&self) -> Job {
        let state = self.model.0.lock();
        serde_json::from_value(state.objects[&("jobs".into(), "j".into())].clone()).unwrap()
    }

    async fn reconcile(&mut self) {
        let now = self.model.0.lock().now;
        let Some(view) = self.life.jobs.view(&key("j")) else { return };
        for action in Reconciler.reconcile(&view, now).actions {
            if self.life.jobs.act(&key("j"), &view, action).await.is_err() {
                break;
            }
        }
        for pod in self.life.jobs.pods.list() {
            let name = key(pod.metadata.name.as_deref().unwrap());
            let Some(view) = self.life.orphans.view(&name) else { continue };
            for action in orphans::Reconciler.reconcile(&view, now).actions {
                // A failed action is retried in the next step.
                let _ = self.life.orphans.act(&name, &view, action).await;
            }
        }
    }

    /// A kubelet advances a pod's phase.
    fn run_pod(&mut self, fails: bool) {
        let pods: Vec<Pod> = self.pods().into_iter().filter(|pod| !is_terminal(pod)).collect();
        if pods.is_empty() {
            return;
        }
        let pod = &pods[self.dice.roll(pods.len())];
        let phase = match self.dice.roll(3) {
            0 if pod.metadata.deletion_timestamp.is_none() => "Running",
            1 if fails => "Failed",
            _ => "Succeeded",
        };
        self.change(pod, |object| object["status"]["phase"] = phase.into());
    }

    fn change(&self, pod: &Pod, change: impl Fn(&mut Value)) {
        let mut state = self.model.0.lock();
        let key = ("pods".to_owned(), pod.metadata.name.clone().unwrap());
        let mut object = state.objects[&key].clone();
        change(&mut object);
        state.write(key, object);
    }

    /// Another client deletes a pod.
    fn lose_pod(&mut self) {
        let pods = self.pods();
        if !pods.is_empty() {
            let pod = &pods[self.dice.roll(pods.len())];
            let now = self.model.0.lock().now.to_string();
            if pod.metadata.deletion_timestamp.is_none() {
                self.change(pod, |object| {
                    object["metadata"]["deletionTimestamp"] = now.clone().into()
                });
            }
        }
    }

    fn suspend(&mut self) {
        let mut state = self.model.0.lock();
        let key = ("jobs".to_owned(), "j".to_owned());
        let mut job = state.objects[&key].clone();
        job["spec"]["suspend"] = (job["spec"]["suspend"] != true).into();
        state.write(key, job);
    }

    async fn step(&mut self) {
        match self.dice.roll(12) {
            0..=3 => self.reconcile().await,
            4..=6 => {
                let left = self.model.0.lock().history.len();
                let to = self.life.seen.map(|seen| seen + self.dice.roll(left - seen + 1));
                self.life.see(&self.model, to);
            }
            7 | 8 => self.run_pod(true),
            9 => self.lose_pod(),
            10 => self.model.0.lock().life = self.dice.roll(12),
            _ => self.model.pass(self.dice.roll(60) as i64),
        }
        if self.model.0.lock().life == 0 {
            self.model.0.lock().life = usize::MAX;
            let dice = &mut self.dice;
            self.life = new_life(&self.model, |length| length - dice.roll(length.min(30) + 1));
        }
    }

    /// Runs without faults until the Job has finished.
    async fn settle(&mut self, seed: u64) {
        self.model.heal();
        for _ in 0..400 {
            let length = self.model.0.lock().history.len();
            self.life.see(&self.model, [length, length]);
            self.reconcile().await;
            self.run_pod(false);
            self.model.pass(100);
            let over = self
                .pods()
                .iter()
                .all(|pod| is_terminal(pod) && pod.metadata.finalizers == Some(vec![]));
            if finished(&self.job()).is_some() && over {
                return;
            }
        }
        panic!("seed {seed} does not converge: {}", self.dump_history());
    }

    /// The history of writes, for debugging a failing seed.
    fn dump_history(&self) -> String {
        let state = self.model.0.lock();
        let lines = state.history.iter().enumerate().map(|(i, (kind, object, gone))| {
            let meta = &object["metadata"];
            let status = &object["status"];
            let gone = if *gone { "gone" } else { "" };
            let deleted = if meta["deletionTimestamp"].is_null() { "" } else { "deleted" };
            let held = &meta["finalizers"];
            let spec = &object["spec"]["suspend"];
            match kind.as_str() {
                "pods" => {
                    let phase = &status["phase"];
                    format!(
                        "{i} {} {} {phase} {held} {deleted} {gone}\n",
                        meta["name"], meta["uid"]
                    )
                }
                _ => format!("{i} job suspend={spec} {status}\n"),
            }
        });
        lines.collect()
    }

    /// How many terminal or terminating pods had their finalizer removed.
    fn ends(&self) -> usize {
        let state = self.model.0.lock();
        let mut held = std::collections::HashSet::new();
        let mut ends = 0;
        for (_, object, _) in state.history.iter().filter(|(kind, ..)| kind == "pods") {
            let pod: Pod = serde_json::from_value(object.clone()).unwrap();
            let id = uid(&pod.metadata).to_owned();
            if super::pods::is_tracked(&pod) {
                held.insert(id);
            } else if held.remove(&id) && !is_active(&pod) {
                ends += 1;
            }
        }
        ends
    }
}

fn job(spec: Value) -> Value {
    let labels = json!({"job": "j"});
    let mut job = json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "j", "namespace": "default"},
        "spec": {"backoffLimit": 100_000, "selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels},
            "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "a:1"}]}}},
    });
    rkube_api::patch::merge(&mut job["spec"], &spec);
    job
}

async fn run(seed: u64, spec: Value, suspends: bool) -> Sim {
    let mut sim = Sim::new(seed, job(spec));
    sim.model.0.lock().loses = [0, 5, 20][seed as usize % 3];
    for _ in 0..STEPS {
        sim.step().await;
        if suspends && sim.dice.once_in(20) {
            sim.suspend();
        }
        let active = sim.pods().iter().filter(|pod| is_active(pod)).count();
        assert!(active <= 3, "seed {seed}: {active} pods at once: {}", sim.dump_history());
    }
    if sim.job().spec.unwrap().suspend == Some(true) {
        sim.suspend();
    }
    sim.settle(seed).await;
    sim
}

#[tokio::test]
async fn every_finished_pod_is_counted_once() {
    for seed in seeds() {
        let suspends = seed % 2 == 1;
        let sim = run(seed, json!({"completions": 7, "parallelism": 3}), suspends).await;
        let status = sim.job().status.unwrap();
        assert_eq!(status.succeeded, Some(7), "seed {seed}: {}", sim.dump_history());
        let counted = 7 + status.failed.unwrap_or(0);
        assert_eq!(counted as usize, sim.ends(), "seed {seed}: {}", sim.dump_history());
    }
}

#[tokio::test]
async fn every_index_succeeds_once() {
    for seed in seeds() {
        let replacement = ["Failed", "TerminatingOrFailed"][seed as usize % 2];
        let waits = replacement == "Failed";
        let spec = json!({"completions": 7, "parallelism": 3, "completionMode": "Indexed",
            "podReplacementPolicy": replacement,
            "backoffLimitPerIndex": (seed % 3 == 0).then_some(100_000)});
        let sim = run(seed, spec, false).await;
        let status = sim.job().status.unwrap();
        assert_eq!(
            status.completed_indexes.as_deref(),
            Some("0-6"),
            "seed {seed}: {}",
            sim.dump_history()
        );
        // A deleted pod may still succeed, in addition to its replacement.
        let counted = 7 + status.failed.unwrap_or(0) as usize;
        let ends = sim.ends();
        let right = if waits { counted == ends } else { counted <= ends };
        assert!(right, "seed {seed}: {counted} of {ends}: {}", sim.dump_history());
        let index = |pod: &Pod| find_annotation(&pod.metadata, super::pods::INDEX).is_some();
        assert!(sim.pods().iter().all(index));
    }
}
