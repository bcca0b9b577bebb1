//! Simulates the controller against a model API server with stale caches, lost responses, crashes between any two
//! writes and clock skew. No scheduled Job is created twice, and with `Forbid` no two run at once.

use super::{controller::CronJobs, plan::Reconciler};
use crate::{
    job::finished,
    model::{Dice, Model, key},
    testing::at,
};
use jiff::SignedDuration;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use rkube_runtime::{Caches, Client, Controller, Metrics, Reconcile, Recorder};
use serde_json::{Value, json};
use std::collections::{HashMap, HashSet};

const STEPS: usize = 300;

/// One run of the controller, with each cache's position in the history.
struct Instance {
    controller: CronJobs,
    seen: [usize; 2],
}

impl Instance {
    fn new(model: &Model) -> Self {
        let caches = Caches::offline();
        let client = Client::new(model.client(), caches.clone(), "test");
        let crons = caches.store::<CronJob>();
        let jobs = caches.store::<Job>();
        let events = Recorder::channel(Metrics::default()).0;
        let controller = CronJobs {
            client,
            crons,
            jobs,
            events,
            changed: Default::default(),
            relist: Default::default(),
        };
        Instance { controller, seen: [0, 0] }
    }

    /// Advances each cache by a number of history entries.
    fn see(&mut self, model: &Model, mut steps: impl FnMut(usize) -> usize) {
        let state = model.0.lock();
        for (which, kind) in ["cronjobs", "jobs"].into_iter().enumerate() {
            let from = self.seen[which];
            let to = from + steps(state.history.len() - from);
            self.seen[which] = to;
            for (_, object, gone) in state.history[from..to].iter().filter(|(k, ..)| k == kind) {
                self.deliver(kind, object, *gone);
            }
        }
    }

    fn deliver(&self, kind: &str, object: &Value, gone: bool) {
        if kind == "cronjobs" {
            return self.controller.crons.apply(serde_json::from_value(object.clone()).unwrap());
        }
        let job: Job = serde_json::from_value(object.clone()).unwrap();
        if gone { self.controller.jobs.delete(&job) } else { self.controller.jobs.apply(job) }
    }

    async fn reconcile(&self, model: &Model, skew: SignedDuration) {
        let now = model.0.lock().now + skew;
        let Some(view) = self.controller.view(&key("c")) else { return };
        for action in Reconciler.reconcile(&view, now).actions {
            if self.controller.act(&key("c"), &view, action).await.is_err() {
                break;
            }
        }
    }
}

fn jobs(model: &Model) -> Vec<Job> {
    let state = model.0.lock();
    let jobs = state.objects.iter().filter(|((kind, _), _)| kind == "jobs");
    jobs.map(|(_, job)| serde_json::from_value(job.clone()).unwrap()).collect()
}

/// Finishes a random running Job.
fn end_one(model: &Model, dice: &mut Dice) {
    let running: Vec<Job> = jobs(model).into_iter().filter(|job| finished(job).is_none()).collect();
    if running.is_empty() {
        return;
    }
    let name = running[dice.roll(running.len())].metadata.name.clone().unwrap();
    let mut state = model.0.lock();
    let key = ("jobs".to_owned(), name);
    let now = state.now.to_string();
    let mut job = state.objects[&key].clone();
    let kind = ["Complete", "Failed"][dice.roll(2)];
    let condition = json!({"type": kind, "status": "True"});
    job["status"] = json!({"startTime": now, "completionTime": now, "conditions": [condition]});
    state.write(key, job);
}

async fn run(seed: u64) {
    let model = Model::new(seed, at(600_000));
    let mut dice = Dice(seed);
    let cron = json!({
        "apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "c", "namespace": "default"},
        "spec": {"schedule": "* * * * *", "successfulJobsHistoryLimit": 0, "failedJobsHistoryLimit": 1,
            "concurrencyPolicy": "Forbid", "jobTemplate": {"spec": {"template": {}}}},
    });
    model.0.lock().create("cronjobs", cron).unwrap();
    model.0.lock().loses = [0, 6, 20][seed as usize % 3];
    let mut life = Instance::new(&model);
    let mut skew = SignedDuration::ZERO;
    for _ in 0..STEPS {
        match dice.roll(8) {
            0..=2 => life.reconcile(&model, skew).await,
            3 => life.see(&model, |left| dice.roll(left + 1)),
            4 => end_one(&model, &mut dice),
            5 | 6 => model.pass(dice.roll(50) as i64),
            _ => model.0.lock().life = dice.roll(6),
        }
        if model.0.lock().life == 0 {
            model.0.lock().life = usize::MAX;
            life = Instance::new(&model);
            life.see(&model, |left| left - dice.roll(left.min(15) + 1));
            skew = SignedDuration::from_secs(dice.roll(200) as i64 - 100);
        }
        let running = jobs(&model).iter().filter(|job| finished(job).is_none()).count();
        assert!(running <= 1, "seed {seed}: {running} jobs at once");
    }
    // Without faults, each minute gets its Job.
    model.heal();
    for _ in 0..12 {
        life.see(&model, |left| left);
        life.reconcile(&model, skew).await;
        end_one(&model, &mut dice);
        model.pass(60);
    }
    let state = model.0.lock();
    let mut made: HashMap<&str, HashSet<&str>> = HashMap::new();
    for (_, job, _) in state.history.iter().filter(|(kind, ..)| kind == "jobs") {
        let text = |field: &str| job["metadata"][field].as_str().unwrap();
        made.entry(text("name")).or_default().insert(text("uid"));
    }
    assert!(made.len() > 3, "seed {seed}: {made:?}");
    assert!(made.values().all(|uids| uids.len() == 1), "seed {seed}: {made:?}");
}

#[tokio::test]
async fn no_scheduled_time_runs_twice() {
    for seed in 0..std::env::var("SIM_SEEDS").map_or(20, |n| n.parse().unwrap()) {
        run(seed).await;
    }
}
