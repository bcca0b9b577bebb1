//! `compose start`, `stop`, `kill`, `restart` and `wait`.
//!
//! `stop` and `kill` take no lock, so that they can end the migration for which its holder waits.

use crate::args::{KillArgs, ProjectFlags, RestartArgs, Services, StartArgs, WaitArgs};
use crate::file_sync::Route;
use crate::lifecycle::Lifecycle;
use crate::lock::{self, interruptible};
use crate::order::{closure, depends_on, restarts_with};
use crate::ports;
use crate::project::{Deployed, Running};
use crate::reread::reread;
use crate::rollout::conflicts;
use crate::rollout::decide::{Action, Recreate, Step, steps};
use crate::session::Session;
use crate::state::{Container, OwnedWorkload};
use futures::future::try_join_all;
use http::Method;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::signal_number;
use std::collections::BTreeSet;
use tokio::time::Instant;

pub const SIGKILL: u8 = 9;

pub async fn start(ctx: &Context, flags: &ProjectFlags, args: &StartArgs) -> Result<()> {
    let names = &args.services.names;
    let (deployed, hold) = Deployed::find_locked(ctx, flags, names, "start").await?;
    let began = Instant::now();
    let lifecycle = Lifecycle::new(&deployed.session, &deployed.tracker, None);
    let changes = async {
        let steps = prepare_start(&deployed, names, true).await?;
        let launch = lifecycle.launch(&steps, async |_| Ok(()));
        let launched = lifecycle.within_timeout(&steps, args.wait, began, launch).await?;
        Ok((steps, launched))
    };
    let (steps, launched) = lock::complete(&deployed.session, hold, changes).await?;
    let settled = lifecycle.await_settled(&steps, &launched, args.wait);
    interruptible(&deployed.session, lifecycle.within_timeout(&steps, args.wait, began, settled))
        .await
}

/// Starts the named services, without their dependencies.
pub async fn start_alone(deployed: &Deployed<'_>, names: &[String]) -> Result<()> {
    let steps = prepare_start(deployed, names, false).await?;
    Lifecycle::new(&deployed.session, &deployed.tracker, None)
        .launch(&steps, async |_| Ok(()))
        .await
        .map(drop)
}

/// The steps that start the named services, or else all, after obtaining their ports and renewing their files.
async fn prepare_start(
    deployed: &Deployed<'_>,
    names: &[String],
    with_dependencies: bool,
) -> Result<Vec<Step>> {
    let Deployed { session, workloads, .. } = deployed;
    for name in names {
        let is_deployed = workloads.iter().any(|workload| workload.service(name).is_some());
        if !is_deployed {
            return Err(Error::msg(format!(
                "service {name:?} has no container to start; run `up`"
            )));
        }
    }
    let mut selected = deployed.select(names);
    if with_dependencies {
        selected = closure(selected, workloads, depends_on);
    }
    if selected.is_empty() {
        return Err(Error::msg(format!(
            "project {:?} has no container to start; run `up`",
            session.project
        )));
    }
    let mut services = services_of(&selected, names);
    for workload in &selected {
        let owner = workload.owner();
        services.insert(owner.name.clone());
        services.extend(owner.depends_on.keys().cloned());
    }
    let steps = resume(deployed, &selected, &services)?;
    // A container whose node has not yet reported it as created needs only an update.
    let started = Vec::from_iter(steps.iter().filter(|step| step.action != Action::Keep).cloned());
    obtain_ports(deployed, &started).await?;
    reread(deployed, &started).await?;
    Ok(steps)
}

/// Rejects a start if others have taken the ports that were released at the stop. Takes those of containers that have exited.
async fn obtain_ports(deployed: &Deployed<'_>, steps: &[Step]) -> Result<()> {
    let Deployed { session, tracker, .. } = deployed;
    let workloads = Vec::from_iter(steps.iter().map(|step| step.workload.clone()));
    if ports::published(&workloads).next().is_none() {
        return Ok(());
    }
    let exited = tracker.read(|snapshot| {
        ports::check_within_project(snapshot, &session.project, &workloads, |_| false)
    })??;
    for workload in &exited {
        ports::release(session, tracker, workload).await?;
    }
    let holders = ports::holders(session).await?;
    ports::check(&workloads, &holders)?;
    let services = tracker.read(|snapshot| Vec::from_iter(snapshot.services().cloned()))?;
    conflicts::check(session, tracker, &services, &workloads, &holders).await
}

/// The services of some workloads that are among `names`; all of them if there are no names.
pub fn services_of(workloads: &[OwnedWorkload], names: &[String]) -> BTreeSet<String> {
    let services = workloads.iter().flat_map(|workload| &workload.record.services);
    let service_names = services.map(|service| service.name.clone());
    service_names.filter(|name| names.is_empty() || names.contains(name)).collect()
}

pub async fn stop(
    ctx: &Context,
    flags: &ProjectFlags,
    services: &Services,
    timeout: Option<u32>,
) -> Result<()> {
    let deployed = Deployed::find(ctx, flags, &services.names).await?;
    let lifecycle = Lifecycle::new(&deployed.session, &deployed.tracker, timeout);
    let workloads = deployed.select(&services.names);
    lifecycle.stop_all(&workloads, Some(&services_of(&workloads, &services.names))).await
}

/// As in Docker, only SIGKILL suspends the restart policy.
pub async fn kill(ctx: &Context, flags: &ProjectFlags, args: &KillArgs) -> Result<()> {
    let signal = parse_signal(&args.signal)?;
    if signal == SIGKILL {
        return stop(ctx, flags, &args.services, Some(0)).await;
    }
    let names = &args.services.names;
    let deployed = Deployed::find(ctx, flags, names).await?;
    send_signal(&deployed.session, &deployed.running(names, None)?, signal).await
}

pub fn parse_signal(name: &str) -> Result<u8> {
    signal_number(name).ok_or_else(|| Error::msg(format!("invalid value {name:?} for --signal")))
}

pub async fn send_signal(session: &Session<'_>, running: &[Running], signal: u8) -> Result<()> {
    let signal = signal.to_string();
    let sends = running.iter().map(async |target| {
        let route = Route::processes(target, &["signal"]).with_query("number", &signal);
        let route = route.scoped(session.ctx, &session.namespace).await?;
        route.send(session.http, Method::POST, Vec::new()).await?;
        session.report("Container", &target.name, "Killed");
        Ok(())
    });
    try_join_all(sends).await.map(drop)
}

pub async fn restart(ctx: &Context, flags: &ProjectFlags, args: &RestartArgs) -> Result<()> {
    let (deployed, hold) =
        Deployed::find_locked(ctx, flags, &args.services.names, "restart").await?;
    lock::complete(&deployed.session, hold, restart_deployed(&deployed, args)).await
}

pub async fn restart_deployed(deployed: &Deployed<'_>, args: &RestartArgs) -> Result<()> {
    let names = &args.services.names;
    let mut selected = deployed.select(names);
    if !args.no_deps {
        selected = closure(selected, &deployed.workloads, |member, candidate| {
            restarts_with(candidate, member)
        });
    }
    let dependents = selected.iter().filter(|workload| !workload.runs_any(names));
    let mut services = services_of(&selected, names);
    services.extend(dependents.map(|workload| workload.owner().name.clone()));
    let mut steps = resume(deployed, &selected, &services)?;
    for step in &mut steps {
        step.action = Action::Restart;
    }
    obtain_ports(deployed, &steps).await?;
    reread(deployed, &steps).await?;
    let lifecycle = Lifecycle::new(&deployed.session, &deployed.tracker, args.timeout.seconds);
    lifecycle.launch(&steps, async |_| Ok(())).await.map(drop)
}

/// The steps that start those of the services that do not run.
fn resume(
    deployed: &Deployed<'_>,
    workloads: &[OwnedWorkload],
    services: &BTreeSet<String>,
) -> Result<Vec<Step>> {
    let mut definitions = Vec::new();
    for workload in workloads {
        // A Deployment that `rkubectl scale` has emptied gets its planned replicas back.
        let uses_record = workload.is_global() || workload.replicas() == 0;
        let replicas = if uses_record { workload.record.replicas } else { workload.replicas() };
        definitions.push(workload.definition(replicas));
    }
    deployed.tracker.read(|snapshot| steps(snapshot, &definitions, |_| Recreate::Never, services))
}

/// Waits until the containers have stopped, and exits with the first code that is not 0.
pub async fn wait(ctx: &Context, flags: &ProjectFlags, args: &WaitArgs) -> Result<()> {
    let names = &args.services.names;
    let deployed = Deployed::find(ctx, flags, names).await?;
    let services = services_of(&deployed.select(names), names);
    let exits = deployed.tracker.until(|snapshot| {
        let mut containers = snapshot.all_containers();
        containers.retain(|container| services.contains(&container.service.name));
        if !containers.iter().all(Container::is_idle) {
            return None;
        }
        let project = &deployed.session.project;
        let exits =
            containers.iter().map(|container| (container.name(project), container.exit_code()));
        Some(Vec::from_iter(exits))
    });
    let exits = exits.await?;
    if exits.is_empty() {
        return Err(Error::msg(format!(
            "no containers for project {:?}",
            deployed.session.project
        )));
    }
    let mut exit_code = 0;
    for (name, code) in exits {
        let code =
            code.ok_or_else(|| Error::msg(format!("container {name:?} has no exit code")))?;
        ctx.io.line(format!("container {name:?} exited with status code {code}"));
        if exit_code == 0 {
            exit_code = u8::try_from(code).unwrap_or(1);
        }
    }
    if args.down_project {
        super::down::down(ctx, flags, &Default::default()).await?;
    }
    if exit_code == 0 { Ok(()) } else { Err(Error::Exit(exit_code)) }
}
