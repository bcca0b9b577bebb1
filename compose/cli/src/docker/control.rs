//! The commands that stop, restart and remove containers.

use super::args::{KillArgs, RmArgs, Selection, StopArgs};
use super::containers::Containers;
use super::filters::PruneFlags;
use super::host::Host;
use super::known::{Known, no_such_container, services_of, workloads_of};
use super::lookup::{Found, Reach, locate};
use super::{projects, start};
use crate::commands::control::{SIGKILL, parse_signal, send_signal};
use crate::lifecycle::Lifecycle;
use crate::project::Deployed;
use futures::future::try_join_all;
use rkube_cli::error::{Error, Result};
use std::time::Duration;

/// Implements `--signal`: sends it to the containers that run, and gives them their time to exit. Returns the time that the
/// stop itself then has.
async fn signal_first(
    containers: &Containers<'_>,
    selected: &[Known],
    args: &StopArgs,
) -> Result<Option<u32>> {
    let Some(signal) = &args.signal else { return Ok(args.timeout) };
    let signal = parse_signal(signal)?;
    let waits = selected.iter().map(async |known| {
        if !containers.is_active(known)? {
            return Ok(true);
        }
        let running = containers.running(known)?;
        let run = containers.examine(known, |container| container.attempt())?;
        let of_pod = running.pod["spec"]["terminationGracePeriodSeconds"].as_u64().unwrap_or(0);
        let grace = Duration::from_secs(args.timeout.map_or(of_pod, u64::from));
        send_signal(&containers.deployed.session, &[running], signal).await?;
        let has_exited = containers.view(known).wait_for(|snapshot| {
            known.find_in(snapshot).is_none_or(|container| {
                container.started_at().is_none() || Some(container.attempt()) != run
            })
        });
        tokio::time::timeout(grace, has_exited).await.ok().transpose().map(|exit| exit.is_some())
    });
    // A restart policy may have begun a new run, which gets its own time.
    let have_exited = try_join_all(waits).await?.into_iter().all(|has_exited| has_exited);
    Ok(if have_exited { args.timeout } else { Some(0) })
}

pub async fn stop(home: &Host, args: &StopArgs) -> Result<()> {
    let hosts = locate(home, &args.containers.typed, Reach::Neighbors).await?;
    let for_docker_run = async |containers: &Containers<'_>, selected: &[Known]| {
        stop_all(containers, selected, signal_first(containers, selected, args).await?).await
    };
    let for_project = async |containers: &Containers<'_>, selected: &[Known]| {
        projects::confirm(containers.host, "docker stop {}...", selected).await?;
        projects::stop(containers, selected, signal_first(containers, selected, args).await?).await
    };
    let found = Found::read(&hosts).await?;
    found.for_each(&args.containers, |_, _| Ok(()), for_docker_run, for_project).await
}

/// Stops containers of `docker run`, and removes those of `run --rm`.
async fn stop_all(
    containers: &Containers<'_>,
    selected: &[Known],
    timeout: Option<u32>,
) -> Result<()> {
    let Deployed { session, tracker, .. } = &containers.deployed;
    Lifecycle::new(session, tracker, timeout).stop_all(&workloads_of(selected), None).await?;
    let temporary = Vec::from_iter(selected.iter().filter(|known| known.is_temporary()).cloned());
    if temporary.is_empty() { Ok(()) } else { containers.remove(&temporary, true).await }
}

pub async fn kill(home: &Host, args: &KillArgs) -> Result<()> {
    let signal = parse_signal(&args.signal)?;
    let hosts = locate(home, &args.containers.typed, Reach::Neighbors).await?;
    let check = |containers: &Containers<'_>, known: &Known| {
        if containers.is_active(known)? {
            return Ok(());
        }
        Err(Error::msg(format!("cannot kill the container {}: it is not running", known.name)))
    };
    let send = async |containers: &Containers<'_>, selected: &[Known]| {
        let running = selected.iter().map(|known| containers.running(known));
        let running = running.collect::<Result<Vec<_>>>()?;
        send_signal(&containers.deployed.session, &running, signal).await
    };
    let for_docker_run = async |containers: &Containers<'_>, selected: &[Known]| match signal {
        SIGKILL => stop_all(containers, selected, Some(0)).await,
        _ => send(containers, selected).await,
    };
    let for_project = async |containers: &Containers<'_>, selected: &[Known]| {
        let template = if signal == SIGKILL {
            "docker kill {}..."
        } else {
            "docker kill --signal SIGNAL {}..."
        };
        projects::confirm(containers.host, template, selected).await?;
        match signal {
            SIGKILL => projects::stop(containers, selected, Some(0)).await,
            _ => send(containers, selected).await,
        }
    };
    Found::read(&hosts).await?.for_each(&args.containers, check, for_docker_run, for_project).await
}

pub async fn restart(home: &Host, args: &StopArgs) -> Result<()> {
    let hosts = locate(home, &args.containers.typed, Reach::Neighbors).await?;
    let for_docker_run = async |containers: &Containers<'_>, selected: &[Known]| {
        for known in selected {
            start::forget_client(containers, known).await?;
        }
        let timeout = signal_first(containers, selected, args).await?;
        projects::restart_alone(&containers.deployed, services_of(selected), timeout).await
    };
    let for_project = async |containers: &Containers<'_>, selected: &[Known]| {
        projects::restart(containers, selected, signal_first(containers, selected, args).await?)
            .await
    };
    let found = Found::read(&hosts).await?;
    found.for_each(&args.containers, |_, _| Ok(()), for_docker_run, for_project).await
}

pub async fn rm(home: &Host, args: &RmArgs) -> Result<()> {
    let hosts = locate(home, &args.containers.typed, Reach::Neighbors).await?;
    let found = Found::read(&hosts).await?;
    let mut typed = Vec::new();
    for name in &args.containers.typed {
        if args.force && matches!(found.lookup(name), Ok(None)) {
            home.ctx.io.note(no_such_container(name).unprefixed());
        } else {
            typed.push(name.clone());
        }
    }
    let check = |containers: &Containers<'_>, known: &Known| {
        if args.force || !containers.is_active(known)? {
            return Ok(());
        }
        Err(Error::msg(format!(
            "cannot remove the container {}: container is running; stop it first, or use --force",
            known.name
        )))
    };
    let for_docker_run = async |containers: &Containers<'_>, selected: &[Known]| {
        containers.remove(selected, args.volumes).await
    };
    let for_project = async |containers: &Containers<'_>, selected: &[Known]| {
        let template = if args.force { "docker rm --force {}..." } else { "docker rm {}..." };
        projects::confirm(containers.host, template, selected).await?;
        projects::remove(containers, selected, args.volumes).await
    };
    found.for_each(&Selection { typed }, check, for_docker_run, for_project).await
}

/// Removes the containers of `docker run` that do not run.
pub async fn prune(host: &Host, flags: &PruneFlags) -> Result<()> {
    flags.confirm(&host.ctx, "the stopped containers of `docker run`")?;
    let containers = Containers::current(host).await?;
    let mut stopped = Vec::new();
    for known in containers.known.iter().filter(|known| known.definition.is_some()) {
        if !containers.is_active(known)? && flags.selects(&known.labels(), Some(known.created)) {
            stopped.push(known.clone());
        }
    }
    containers.remove(&stopped, false).await?;
    stopped.iter().for_each(|known| host.ctx.io.line(format!("Deleted: {}", known.id)));
    Ok(())
}
