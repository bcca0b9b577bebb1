//! Stops and starts one replica of a service, while the others stay as they are.

use super::Lifecycle;
use crate::conditions::Goal;
use crate::ports;
use crate::state::{Container, OwnedWorkload};
use crate::wait::wait_for_replica;
use rkube_api::extensions::kept::{self, Control};
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::labels::ServiceRecord;
use serde_json::json;

fn is_replica(service: &ServiceRecord, number: u32) -> impl Fn(&Container<'_>) -> bool {
    move |container| container.service.name == service.name && container.number == number
}

impl Lifecycle<'_> {
    /// The stop lasts as long as the replica's pod.
    pub async fn stop_replica(
        &self,
        workload: &OwnedWorkload,
        service: &ServiceRecord,
        number: u32,
    ) -> Result<()> {
        let is_chosen = is_replica(service, number);
        self.stop_containers(workload, &is_chosen).await?;
        Error::collect(self.not_stopped(workload, &is_chosen)?)
    }

    /// With `is_restart`, a replica that runs is stopped first.
    pub async fn start_replica(
        &self,
        workload: &OwnedWorkload,
        service: &ServiceRecord,
        number: u32,
        is_restart: bool,
    ) -> Result<()> {
        // The replica must also run in a pod that replaces its own.
        if let Some(control) = workload.control(service).filter(|control| control.stopped) {
            let control = Control { stopped: false, ..control }.encode();
            let annotations = json!({kept::key(&service.container): control});
            let patch = json!({"metadata": {"annotations": annotations}});
            self.session.patch(workload.value(), patch).await?;
        }
        ports::reclaim(self.session, self.tracker, workload.name()).await?;
        let is_chosen = is_replica(service, number);
        let started = |container: &Container<'_>| {
            if !is_chosen(container) {
                return None;
            }
            self.control_for_run(container, container.control().unwrap_or_default(), is_restart)
        };
        self.write_controls(workload, started).await?;
        let replica = Some(number);
        wait_for_replica(
            self.session,
            self.tracker,
            workload,
            &service.name,
            replica,
            Goal::Started,
        )
        .await
    }
}
