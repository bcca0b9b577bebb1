//! The nodes of `rkube up --simulate`: hollow nodes in this process.

use crate::control::Verb;
use crate::names::NODE_PREFIX;
use anyhow::{Context, Result};
use kube::Client;
use rkube_hollow::{HollowConfig, HollowError};
use std::collections::BTreeSet;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

/// The simulated nodes. Hollow nodes have no state to recover, so all of them restart when one stops or starts.
pub struct Simulation {
    running: BTreeSet<usize>,
    task: Option<AbortOnDropHandle<Result<(), HollowError>>>,
}

impl Simulation {
    /// Registers the nodes with the indexes from 1 to `count`.
    pub async fn start(client: Client, count: u8) -> Result<Self> {
        let mut simulation = Simulation { running: (1..=count.into()).collect(), task: None };
        simulation.restart(client).await?;
        Ok(simulation)
    }

    /// Stops or starts one node, and returns its new state.
    pub async fn execute(&mut self, client: Client, verb: Verb, index: u8) -> Result<&'static str> {
        match verb {
            Verb::Start if !self.running.insert(index.into()) && self.task.is_some() => {
                return Ok("is already running");
            }
            Verb::Start => {}
            Verb::Stop | Verb::Kill => drop(self.running.remove(&index.into())),
        }
        self.restart(client).await?;
        Ok(verb.participle())
    }

    async fn restart(&mut self, client: Client) -> Result<()> {
        self.task = None;
        let config = HollowConfig::new(self.running.iter().copied(), NODE_PREFIX);
        let (sender, registered) = oneshot::channel();
        let simulate =
            rkube_hollow::simulate(config, client, move || sender.send(()).unwrap_or(()));
        let task = AbortOnDropHandle::new(tokio::task::spawn_local(simulate));
        if registered.await.is_err() {
            return task.await?.context("failed to register the simulated nodes");
        }
        self.task = Some(task);
        Ok(())
    }
}
