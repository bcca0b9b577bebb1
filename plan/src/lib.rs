//! Runs the controllers and the scheduler on a copy of the state, and reports the outcome.
//!
//! The API server creates the copy and a single-threaded runtime for it ([`Fork`]). [`Planner`] starts the real
//! [`components`] there. A [`simulation`] alternates between letting them come to rest and one step of the simulated
//! [`nodes`]. The [`report`] is a function of the copy's log of changes.

mod admission;
mod components;
mod disks;
mod link;
mod nodes;
mod object;
mod pod;
mod references;
mod report;
mod simulation;

use futures::future::BoxFuture;
use rkube_api::ApiError;
use rkube_apiserver::plans::{Fork, Simulation, Simulator};
use rkube_controller::ControllersConfig;
use rkube_scheduler::SchedulerConfig;
use std::sync::Arc;

/// Simulates plans with the settings of the server's own components.
#[derive(Clone, Debug, Default)]
pub struct Planner {
    pub controllers: ControllersConfig,
    pub scheduler: SchedulerConfig,
}

impl Simulator for Planner {
    fn start(&self, fork: Fork) -> BoxFuture<'static, Result<Arc<dyn Simulation>, ApiError>> {
        let planner = self.clone();
        Box::pin(async move {
            let run: Arc<dyn Simulation> = Arc::new(simulation::Run::start(fork, &planner).await);
            Ok(run)
        })
    }
}
