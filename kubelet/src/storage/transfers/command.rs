//! Runs a claim's backup command in one of its containers.

use super::session::Session;
use crate::pod::spec::containers::specs;
use anyhow::{Result, anyhow};
use k8s_openapi::api::core::v1::Pod;
use rkube_api::claims::claim_name;
use rkube_wire::volumes::tasks::Subject;
use std::time::Duration;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(3600);

pub fn run(session: &Session, subject: &Subject, command: &str) -> Result<()> {
    let claim = &subject.claim;
    let container =
        session.context.known.all().iter().find_map(|pod| writing_container(pod, subject));
    let Some(id) = container else {
        let warning =
            format!("skipped the backup command of {claim}: no running container can write to it");
        return Ok(session.warn(warning)?);
    };
    session.progress(format!("running the backup command of {claim}"))?;
    let command = ["sh", "-c", command].map(String::from);
    let result = session.wait(session.context.prober.exec(&id, &command, COMMAND_TIMEOUT))?;
    result.map_err(|failure| {
        anyhow!("the backup command of {claim} failed: {}", failure.text().trim())
    })
}

/// The ID of the pod's first running container that can write to the claim.
fn writing_container(pod: &Pod, subject: &Subject) -> Option<String> {
    if pod.metadata.namespace.as_ref() != Some(&subject.namespace) {
        return None;
    }
    let mut volumes = pod.spec.as_ref()?.volumes.iter().flatten();
    let volume = volumes
        .find(|volume| claim_name(&pod.metadata, volume).as_ref() == Some(&subject.claim))?;
    specs(pod).find_map(|(container, _)| {
        let mut mounts = container.volume_mounts.iter().flatten();
        let can_write =
            mounts.any(|mount| mount.name == volume.name && mount.read_only != Some(true));
        if can_write { running_id(pod, &container.name) } else { None }
    })
}

fn running_id(pod: &Pod, container: &str) -> Option<String> {
    let mut statuses = pod.status.as_ref()?.container_statuses.iter().flatten();
    let status = statuses.find(|status| status.name == container)?;
    let is_running = status.state.as_ref()?.running.is_some();
    let id = status.container_id.as_ref()?.rsplit('/').next()?;
    is_running.then(|| id.to_owned())
}
