//! The shared handles that every controller is started with.

use crate::ControllersConfig;
use crate::timers::{Timed, Timers};
use rkube_runtime::{Caches, Client, Clock, Controller, Metrics, Recorder, WorkQueue};
use std::sync::Arc;

/// Handles shared by all controllers during one leader term.
#[derive(Clone)]
pub(crate) struct Context {
    pub client: Client,
    pub caches: Caches,
    pub metrics: Metrics,
    pub clock: Arc<dyn Clock>,
    pub config: Arc<ControllersConfig>,
    pub timers: Option<Timers>,
}

impl Context {
    /// An event recorder with `component` as the source.
    pub fn recorder(&self, component: &str) -> Recorder {
        let client = self.client.managed_by(component);
        Recorder::new(client, component, "", self.metrics.clone())
    }

    /// Processes a queue until the future is dropped.
    pub async fn run<C: Controller>(
        &self,
        controller: C,
        queue: WorkQueue<C::Key>,
        workers: usize,
    ) {
        let clock = self.clock.clone();
        let metrics = self.metrics.clone();
        let controller = Timed::new(controller, &queue, self.timers.as_ref());
        rkube_runtime::run(Arc::new(controller), queue, workers, clock, metrics).await;
    }
}
