//! Stops, starts and removes containers of Compose projects.
//!
//! # Guarantees
//!
//! - Except under `rkube up`, nothing of a project is stopped or removed without `--namespace` or a confirmation.
//! - A start or a removal holds the project's lock, and fails if the container has been replaced since it was chosen.

use super::containers::Containers;
use super::host::Host;
use super::known::{Known, services_of, workloads_of};
use crate::args::{RestartArgs, Services, Timeout};
use crate::commands::{control, down};
use crate::lifecycle::Lifecycle;
use crate::lock;
use crate::ports::Forwarded;
use crate::project::Deployed;
use crate::state::OwnedWorkload;
use futures::future::try_join_all;
use rkube_api::extensions::temporary::TEMPORARY;
use rkube_api::object::find_annotation;
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result};
use rkube_why::remedy::command;
use std::collections::BTreeSet;

/// Whether a command may disturb what belongs to a project. It keeps `docker rm -f $(docker ps -aq)` away from a site.
pub async fn is_confirmed(host: &Host, question: &str) -> Result<bool> {
    if host.is_chosen || Forwarded::read(&host.session().await?).await?.is_of_trial() {
        return Ok(true);
    }
    let io = &host.ctx.io;
    if !io.stdin_is_terminal {
        return Ok(false);
    }
    io.print_err(format!("{question} [y/N] "));
    Ok(matches!(io.read_line()?.trim(), "y" | "Y" | "yes"))
}

/// Fails unless the user means the containers of a project. `template` is the [`command`] that confirms it.
pub async fn confirm(host: &Host, template: &'static str, selected: &[Known]) -> Result<()> {
    let names = Vec::from_iter(selected.iter().map(|known| known.name.as_str()));
    let listed = names.join(", ");
    let project = host.project();
    let question =
        printable(&format!("This stops or removes {listed} of the project {project}. Continue?"));
    if is_confirmed(host, &question).await? {
        return Ok(());
    }
    Err(Error::msg(printable(&format!(
        "the project {project} was left alone; to act on {listed}, name its namespace, as in `{}`",
        command(host.namespace(), template, &names)
    ))))
}

/// Separates the containers whose services are selected with all their replicas from the single replicas.
fn split(containers: &Containers<'_>, selected: &[Known]) -> (Vec<Known>, Vec<Known>) {
    let has_unselected_twin = |known: &Known| {
        let mut twins = containers.known.iter().filter(|other| !other.workload.is_one_off());
        twins.any(|other| other.service.name == known.service.name && !is_among(other, selected))
    };
    selected
        .iter()
        .cloned()
        .partition(|known| known.workload.is_one_off() || !has_unselected_twin(known))
}

fn is_among(known: &Known, selected: &[Known]) -> bool {
    selected.iter().any(|other| other.id == known.id)
}

/// Runs `changes` on the whole project, under its lock.
async fn locked(
    containers: &Containers<'_>,
    selected: &[Known],
    verb: &str,
    changes: impl AsyncFnOnce(&Deployed<'_>) -> Result<()>,
) -> Result<()> {
    let Host { ctx, flags, .. } = containers.host;
    let (deployed, hold) = Deployed::find_locked(ctx, flags, &[], verb).await?;
    let checked = async {
        let gone = deployed
            .tracker
            .read(|snapshot| selected.iter().find(|known| known.find_in(snapshot).is_none()))?;
        if let Some(known) = gone {
            let name = printable(&known.name);
            return Err(Error::msg(format!("another command has removed or replaced {name}")));
        }
        changes(&deployed).await
    };
    lock::complete(&deployed.session, hold, checked).await
}

/// Also removes the containers of `compose run --rm`.
pub async fn stop(
    containers: &Containers<'_>,
    selected: &[Known],
    timeout: Option<u32>,
) -> Result<()> {
    let Deployed { session, tracker, .. } = &containers.deployed;
    let lifecycle = Lifecycle::new(session, tracker, timeout);
    let (whole, replicas) = split(containers, selected);
    let services = BTreeSet::from_iter(services_of(&whole));
    let workloads = workloads_of(&whole);
    let stops =
        replicas.iter().map(|one| lifecycle.stop_replica(&one.workload, &one.service, one.number));
    tokio::try_join!(lifecycle.stop_all(&workloads, Some(&services)), try_join_all(stops))?;
    let is_temporary = |pod: &OwnedWorkload| find_annotation(pod.value(), TEMPORARY).is_some();
    lifecycle.remove_all(&Vec::from_iter(workloads.into_iter().filter(is_temporary))).await
}

pub async fn start(containers: &Containers<'_>, selected: &[Known]) -> Result<()> {
    let (services, replicas) = startable(containers, selected)?;
    let start = async |deployed: &Deployed<'_>| {
        if !services.is_empty() {
            control::start_alone(deployed, &services).await?;
        }
        start_replicas(deployed, &replicas, false, None).await
    };
    locked(containers, selected, "start", start).await
}

pub async fn restart(
    containers: &Containers<'_>,
    selected: &[Known],
    timeout: Option<u32>,
) -> Result<()> {
    let (services, replicas) = startable(containers, selected)?;
    let restart = async |deployed: &Deployed<'_>| {
        if !services.is_empty() {
            restart_alone(deployed, services, timeout).await?;
        }
        start_replicas(deployed, &replicas, true, timeout).await
    };
    locked(containers, selected, "restart", restart).await
}

/// Restarts services without their dependents.
pub async fn restart_alone(
    deployed: &Deployed<'_>,
    names: Vec<String>,
    timeout: Option<u32>,
) -> Result<()> {
    let args = RestartArgs {
        services: Services { names },
        no_deps: true,
        timeout: Timeout { seconds: timeout },
    };
    control::restart_deployed(deployed, &args).await
}

/// The services to start, and the single replicas.
fn startable(containers: &Containers<'_>, selected: &[Known]) -> Result<(Vec<String>, Vec<Known>)> {
    if let Some(one_off) = selected.iter().find(|known| known.workload.is_one_off()) {
        return Err(Error::msg(printable(&format!(
            "{} is a container of `compose run`, which runs only once; repeat that command",
            one_off.name
        ))));
    }
    let (whole, replicas) = split(containers, selected);
    Ok((services_of(&whole), replicas))
}

async fn start_replicas(
    deployed: &Deployed<'_>,
    replicas: &[Known],
    is_restart: bool,
    timeout: Option<u32>,
) -> Result<()> {
    let lifecycle = Lifecycle::new(&deployed.session, &deployed.tracker, timeout);
    for Known { workload, service, number, .. } in replicas {
        lifecycle.start_replica(workload, service, *number, is_restart).await?;
    }
    Ok(())
}

/// Kills and removes containers. One that shares its workload with others can only be removed together with them.
pub async fn remove(
    containers: &Containers<'_>,
    selected: &[Known],
    deletes_volumes: bool,
) -> Result<()> {
    let workloads = workloads_of(selected);
    let mut others = containers.known.iter().filter(|known| !is_among(known, selected));
    if let Some(other) = others.find(|known| known.workload.is_among(&workloads)) {
        return Err(Error::msg(printable(&format!(
            "the service {:?} can only be removed with all its containers, such as {}; `rkubectl compose scale` removes replicas",
            other.workload.owner().name,
            other.name
        ))));
    }
    let remove = async |deployed: &Deployed<'_>| {
        down::remove_workloads(deployed, &workloads, Some(0), deletes_volumes).await
    };
    locked(containers, selected, "rm", remove).await
}
