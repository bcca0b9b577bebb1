//! Starts the real controllers and the real scheduler on a copy.

use crate::Planner;
use crate::link::{Link, Role};
use k8s_openapi::api::apps::v1::{
    ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet,
};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use rkube_controller::{ControllersConfig, Parts, Timers};
use rkube_runtime::{AlwaysLeader, Caches, Client, ManualClock, Metrics, Pod, Recorder, Tasks};
use rkube_scheduler::{Scheduler, SchedulerConfig, queue::Backoff};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The controllers that run on a copy. The others act on the passing of time or on metrics, sign with the cluster's
/// keys, call nodes, or write only what no report shows.
const CONTROLLERS: [&str; 20] = [
    "deployment",
    "replicaset",
    "replicationcontroller",
    "daemonset",
    "statefulset",
    "job",
    "disruption",
    "pod-garbage-collector",
    "namespace",
    "garbage-collector",
    "serviceaccount",
    "clusterrole-aggregation",
    "resourceclaim",
    "resourcequota",
    "persistentvolume-binder",
    "persistentvolume-expander",
    "ephemeral-volume",
    "local-volume-provisioner",
    "persistentvolumeclaim-protection",
    "persistentvolume-protection",
];

/// The running components. Their metrics and their supervisor are separate from the server's.
pub struct Components {
    pub link: Arc<Link>,
    /// The controllers' time, which passes only when the simulation advances it.
    pub clock: ManualClock,
    pub timers: Timers,
    /// The UID of each victim's preemptor, by the victim's UID.
    pub preemptors: Arc<Mutex<HashMap<String, String>>>,
    tasks: Tasks,
    stop: CancellationToken,
}

impl Components {
    pub fn start(link: Arc<Link>, planner: &Planner) -> Self {
        let components = Components {
            link,
            clock: ManualClock::at(jiff::Timestamp::now()),
            timers: Timers::default(),
            preemptors: Arc::default(),
            tasks: Tasks::default(),
            stop: CancellationToken::new(),
        };
        let caches = Caches::owned_by(&components.tasks, components.link.client(Role::Caches));
        // The garbage collector shares the stores that are open, and would otherwise list these kinds a second time.
        caches.store::<Pod>();
        caches.store::<Node>();
        caches.store::<ReplicaSet>();
        caches.store::<Deployment>();
        caches.store::<StatefulSet>();
        caches.store::<DaemonSet>();
        caches.store::<ControllerRevision>();
        caches.store::<Job>();
        components.start_controllers(&caches, &planner.controllers);
        components.start_scheduler(&caches, &planner.scheduler);
        // The watches stop with the components.
        let end = caches.end_on_drop();
        components.spawn(async move {
            let _end = end;
            std::future::pending().await
        });
        components
    }

    /// Stops all components.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Describes the components that have panicked or exited.
    pub fn failure(&self) -> Option<String> {
        self.tasks.failure()
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(task));
    }

    fn start_controllers(&self, caches: &Caches, real: &ControllersConfig) {
        let enabled = CONTROLLERS.into_iter().filter(|name| real.runs(name));
        let parts = Parts {
            config: ControllersConfig {
                controllers: enabled.map(str::to_owned).collect(),
                gone_node_quarantine: Duration::ZERO,
                ..real.clone()
            },
            scope: Arc::new(AlwaysLeader { term: 1 }),
            tasks: self.tasks.clone(),
            metrics: Metrics::default(),
            clock: Arc::new(self.clock.clone()),
            authority: None,
            timers: Some(self.timers.clone()),
        };
        let client = self.link.client(Role::Controllers);
        self.spawn(rkube_controller::run(client, caches.clone(), parts, self.stop.clone()));
    }

    fn start_scheduler(&self, caches: &Caches, real: &SchedulerConfig) {
        let (recorder, mut events) = Recorder::channel(Metrics::default());
        let backoff = Backoff { first: Duration::ZERO, longest: Duration::ZERO };
        let scheduler = Scheduler {
            caches: caches.clone(),
            client: Client::new(
                self.link.client(Role::Scheduler),
                caches.clone(),
                "kube-scheduler",
            ),
            recorder,
            metrics: rkube_scheduler::Metrics::default(),
            config: SchedulerConfig { backoff, ..real.clone() },
        };
        let tasks = self.tasks.clone();
        self.spawn(async move {
            tasks.supervise("scheduler", || scheduler.clone().run(CancellationToken::new())).await;
        });
        let preemptors = Arc::clone(&self.preemptors);
        self.spawn(async move {
            while let Some(event) = events.recv().await {
                // Upstream's message is `Preempted by pod UID on node NAME`.
                let rest = event.message.strip_prefix("Preempted by pod ");
                let preemptor = rest.and_then(|rest| rest.split(' ').next());
                if let (Some(victim), Some(preemptor)) = (event.involved.uid, preemptor) {
                    preemptors.lock().insert(victim, preemptor.to_owned());
                }
            }
        });
    }
}
