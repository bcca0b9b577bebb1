//! The control plane: API server, controllers and scheduler, each of which can be killed and restarted.

use crate::clock::FastClock;
use crate::wire::Wire;
use rkube_apiserver::{ApiServer, ApiServerConfig, Identity};
use rkube_controller::{ControllersConfig, Parts};
use rkube_runtime::{Caches, Clock, Metrics, Recorder, SystemClock, Tasks, TermScope};
use rkube_scheduler::{DEFAULT_SCHEDULER, Scheduler, SchedulerConfig};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The node monitor grace period.
pub const NODE_GRACE_PERIOD: Duration = Duration::from_millis(2500);

/// The controllers that use the fast clock. The others measure from timestamps that the API server wrote.
const FAST_CLOCK_CONTROLLERS: [&str; 5] =
    ["job", "cronjob", "ttl-after-finished", "daemonset", "horizontal-pod-autoscaler"];

/// A running component.
struct Running {
    task: JoinHandle<()>,
    stop: CancellationToken,
    requests: TaskTracker,
}

impl Running {
    /// Stops the component, gracefully or by aborting it. Its in-flight requests have completed when this returns, as
    /// with a process that exited.
    async fn end(self, gracefully: bool) {
        if gracefully {
            self.stop.cancel();
        } else {
            self.task.abort();
        }
        // An aborted task returns an error, which is expected.
        let _ = self.task.await;
        self.requests.close();
        self.requests.wait().await;
    }
}

pub struct ControlPlane {
    dir: PathBuf,
    wire: Arc<Wire>,
    clock: FastClock,
    api: Option<Arc<ApiServer>>,
    controllers: Option<Running>,
    scheduler: Option<Running>,
    /// The Raft term in which the running API server is leader.
    terms: watch::Sender<Option<u64>>,
}

impl ControlPlane {
    pub fn new(dir: &Path, wire: Arc<Wire>, clock: FastClock) -> Self {
        ControlPlane {
            dir: dir.into(),
            wire,
            clock,
            api: None,
            controllers: None,
            scheduler: None,
            terms: watch::Sender::default(),
        }
    }

    pub async fn start_api(&mut self) {
        let mut config = ApiServerConfig::new(&self.dir);
        config.default_not_ready_toleration_seconds = 1;
        config.default_unreachable_toleration_seconds = 1;
        config.shutdown_grace = Duration::from_secs(5);
        let server = ApiServer::start(config).await.expect("the API server opens its directory");
        self.wire.set_server(Some(server.clone()));
        let mut terms = server.terms();
        let term = terms.wait_for(Option::is_some).await.expect("the only member leads");
        self.terms.send_replace(*term);
        self.api = Some(server);
    }

    async fn stop_api(&mut self) {
        if let Some(server) = self.api.take() {
            self.wire.set_server(None);
            self.terms.send_replace(None);
            server.shutdown().await;
        }
    }

    /// Starts a new term with new controllers and caches. Requests of the old controllers may still be in flight. The
    /// scheduler keeps running, like an external one.
    pub async fn restart_api(&mut self, down: Duration) {
        self.stop_api().await;
        self.controllers.take().into_iter().for_each(|running| running.task.abort());
        tokio::time::sleep(down).await;
        self.start_api().await;
        self.start_controllers();
    }

    pub fn start_controllers(&mut self) {
        let requests = TaskTracker::new();
        let identity = Identity::component("system:kube-controller-manager");
        let client = self.wire.link(identity, true, &requests);
        let stop = CancellationToken::new();
        let caches = Caches::new(client.clone());
        let run =
            |parts| rkube_controller::run(client.clone(), caches.clone(), parts, stop.clone());
        let fast = FAST_CLOCK_CONTROLLERS.map(str::to_owned).to_vec();
        let others = FAST_CLOCK_CONTROLLERS
            .iter()
            .map(|name| format!("-{name}"))
            .chain(["*".to_owned()])
            .collect();
        let fast = run(self.parts(fast, Arc::new(self.clock)));
        let others = run(self.parts(others, Arc::new(SystemClock)));
        let end = caches.end_on_drop();
        let task = tokio::spawn(async move {
            let _end = end;
            tokio::join!(fast, others);
        });
        self.controllers = Some(Running { task, stop, requests });
    }

    fn parts(&self, controllers: Vec<String>, clock: Arc<dyn Clock>) -> Parts {
        Parts {
            config: ControllersConfig {
                controllers,
                node_monitor_grace_period: NODE_GRACE_PERIOD,
                node_monitor_period: Duration::from_millis(200),
                gone_node_quarantine: Duration::from_millis(500),
                ..ControllersConfig::default()
            },
            scope: Arc::new(TermScope::new(self.terms.subscribe())),
            tasks: Tasks::default(),
            metrics: Metrics::default(),
            clock,
            authority: self.api.as_ref().map(|api| api.authority()),
            timers: None,
        }
    }

    pub fn start_scheduler(&mut self) {
        let requests = TaskTracker::new();
        let identity = Identity::component("system:kube-scheduler");
        let client = self.wire.link(identity, true, &requests);
        let caches = Caches::new(client.clone());
        let client = rkube_runtime::Client::new(client, caches.clone(), "kube-scheduler");
        let config = SchedulerConfig::default();
        let scheduler = Scheduler {
            recorder: Recorder::new(client.clone(), DEFAULT_SCHEDULER, "", Metrics::default()),
            caches,
            client,
            metrics: rkube_scheduler::Metrics::default(),
            config,
        };
        let stop = CancellationToken::new();
        let task = tokio::spawn(scheduler.run(stop.clone()));
        self.scheduler = Some(Running { task, stop, requests });
    }

    pub async fn restart_controllers(&mut self, gracefully: bool) {
        if let Some(running) = self.controllers.take() {
            running.end(gracefully).await;
        }
        self.start_controllers();
    }

    pub async fn restart_scheduler(&mut self, gracefully: bool) {
        if let Some(running) = self.scheduler.take() {
            running.end(gracefully).await;
        }
        self.start_scheduler();
    }

    pub async fn stop(&mut self) {
        for running in [self.controllers.take(), self.scheduler.take()].into_iter().flatten() {
            running.end(true).await;
        }
        self.stop_api().await;
    }
}
