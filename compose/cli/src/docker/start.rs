//! Starts containers for `docker start` and `run`, and connects the terminal to one.

use super::args::{AttachArgs, StartArgs};
use super::containers::Containers;
use super::host::Host;
use super::known::{Known, services_of, workloads_of};
use super::lookup::{Found, Reach, locate, with_container};
use super::output::exit_with;
use super::projects;
use crate::binds::RunUploads;
use crate::commands::{attach, control, up};
use crate::lifecycle::Lifecycle;
use crate::ports::{self, Forwarded};
use crate::project::Deployed;
use crate::state::{Container, OwnedWorkload, State, is_scheduled};
use rkube_api::extensions::attached_run::ATTACHED_RUN;
use rkube_api::kinds;
use rkube_api::object::{find_annotation, name, text};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, INTERRUPTED, Result};
use rkube_cli::platform::interrupted;
use rkube_cli::stream::{self, Process, Streams};
use serde_json::{Value, json};
use std::net::{Ipv4Addr, TcpStream};

/// Docker's exit code for an error of its own.
pub const DOCKER_FAILED: u8 = 125;
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;

/// `docker start`
pub async fn start(home: &Host, args: &StartArgs) -> Result<()> {
    if !args.attach && !args.interactive {
        let hosts = locate(home, &args.containers.typed, Reach::Neighbors).await?;
        let found = Found::read(&hosts).await?;
        return found.for_each(&args.containers, |_, _| Ok(()), detached, detached).await;
    }
    let [typed] = &args.containers.typed[..] else {
        return Err(Error::msg("only one container can be attached"));
    };
    let start = async |containers: &Containers<'_>, known: &Known| {
        join(containers, known, args.interactive, true).await
    };
    with_container(home, typed, Reach::Neighbors, start).await
}

/// `docker attach`
pub async fn attach(home: &Host, args: &AttachArgs) -> Result<()> {
    let attach = async |containers: &Containers<'_>, known: &Known| {
        containers.running(known)?;
        join(containers, known, !args.no_stdin, args.sig_proxy != Some(false)).await
    };
    with_container(home, &args.container, Reach::Neighbors, attach).await
}

/// Connects to an existing container, and starts it unless it runs. An interrupt never stops that of a project.
async fn join(
    containers: &Containers<'_>,
    known: &Known,
    wants_stdin: bool,
    stops_on_interrupt: bool,
) -> Result<()> {
    let stdin = wants_stdin && known.spec()["stdin"] == true;
    check_terminal(&containers.host.ctx, stdin, has_terminal(known))?;
    let uploads = &mut RunUploads::default();
    if known.definition.is_some() && stops_on_interrupt {
        return finish(containers, known, attached(containers, known, stdin, uploads).await).await;
    }
    tokio::select! {
        outcome = start_and_copy(containers, known, stdin, uploads) => outcome,
        () = interrupted() => Err(Error::Exit(INTERRUPTED)),
    }
}

fn has_terminal(known: &Known) -> bool {
    known.spec()["tty"] == true
}

pub fn check_terminal(ctx: &Context, stdin: bool, tty: bool) -> Result<()> {
    if stdin && tty && !ctx.io.stdin_is_terminal {
        return Err(Error::msg("the input device is not a TTY; omit -t"));
    }
    Ok(())
}

/// Starts containers, and reports their published ports.
pub async fn detached(containers: &Containers<'_>, selected: &[Known]) -> Result<()> {
    for known in selected {
        forget_client(containers, known).await?;
    }
    launch(containers, selected).await
}

/// Starts containers. One that fails to start is stopped, so that it does not start later unexpectedly.
async fn launch(containers: &Containers<'_>, selected: &[Known]) -> Result<()> {
    let Deployed { session, tracker, .. } = &containers.deployed;
    if selected.iter().all(|known| known.definition.is_none()) {
        return projects::start(containers, selected).await;
    }
    if let Err(error) = control::start_alone(&containers.deployed, &services_of(selected)).await {
        let mut failed = Vec::new();
        for known in selected {
            let has_started = |container: &Container<'_>| {
                matches!(container.state(), State::Running | State::Unknown)
            };
            if containers.examine(known, has_started)? == Some(false) {
                failed.push(known.workload.clone());
            }
        }
        let stopped = Lifecycle::new(session, tracker, Some(0)).stop_all(&failed, None).await;
        return Error::collect([error].into_iter().chain(stopped.err()).collect());
    }
    let workloads = workloads_of(selected);
    if let Some(port) = foreign_port(containers, &workloads).await? {
        Lifecycle::new(session, tracker, Some(0)).stop_all(&workloads, None).await?;
        return Err(Error::msg(format!(
            "failed to publish port {port}: address already in use by another program of this machine"
        )));
    }
    ports::report(session, tracker, &workloads).await
}

/// A published port at which another program answers, so that `rkube up` forwards a different one.
async fn foreign_port(
    containers: &Containers<'_>,
    workloads: &[OwnedWorkload],
) -> Result<Option<u16>> {
    let ports = Vec::from_iter(ports::published(workloads).map(|(_, port)| port));
    if ports.is_empty() {
        return Ok(None);
    }
    let forwarded = Forwarded::read_with(&containers.deployed.session, &ports).await?;
    let moved =
        ports.iter().filter(|port| forwarded.port(port).is_some_and(|at| at != port.published));
    // A port is also moved if `rkube up` lacks the privilege for it.
    let is_answered = |port: &u16| TcpStream::connect((Ipv4Addr::LOCALHOST, *port)).is_ok();
    Ok(moved.map(|port| port.published).find(is_answered))
}

/// Keeps the container's next run from waiting for a client that has failed before the start.
pub async fn forget_client(containers: &Containers<'_>, known: &Known) -> Result<()> {
    let pod = containers.examine(known, |container| container.active_pod().cloned())?.flatten();
    if let Some(pod) = pod.filter(|pod| find_annotation(pod, ATTACHED_RUN).is_some()) {
        let patch = json!({"metadata": {"annotations": {ATTACHED_RUN: null}}});
        containers.deployed.session.patch(&pod, patch).await?;
    }
    Ok(())
}

/// Connects to the next run of a container that does not run.
async fn connect_to_next_run(
    containers: &Containers<'_>,
    known: &Known,
    streams: &Streams,
) -> Result<Process> {
    let Deployed { session, tracker, .. } = &containers.deployed;
    attach::check_nodes(session, tracker).await?;
    let next_run = |container: &Container<'_>| {
        let pod = container.active_pod().filter(|pod| is_scheduled(pod))?;
        let attempt = container.attempt() + i64::from(container.id().is_some());
        Some((pod.clone(), u32::try_from(attempt).ok()?))
    };
    let Some((pod, attempt)) = containers.examine(known, next_run)?.flatten() else {
        return Err(Error::msg(format!(
            "the container {} has no pod on a node; start it without --attach, or remove it and run it again",
            known.name
        )));
    };
    let run = attach::run_of(streams, attempt).encode();
    let annotated = session.patch(&pod, json!({"metadata": {"annotations": {ATTACHED_RUN: run}}}));
    let (process, _) =
        tokio::try_join!(attach::connect(session, name(&pod), attempt, streams), annotated)?;
    Ok(process)
}

/// Starts a container, and copies its streams until it exits. The error has its exit code. An interrupt stops it.
pub async fn attached(
    containers: &Containers<'_>,
    known: &Known,
    stdin: bool,
    uploads: &mut RunUploads,
) -> Result<()> {
    let Deployed { session, tracker, .. } = &containers.deployed;
    let stop_on_interrupt = async {
        interrupted().await;
        up::stop(session, tracker, None, std::slice::from_ref(&known.workload)).await?;
        // The rest of the output and the exit code follow.
        std::future::pending::<Result<!>>().await
    };
    tokio::select! {
        result = start_and_copy(containers, known, stdin, uploads) => result,
        Err(error) = stop_on_interrupt => Err(error),
    }
}

async fn start_and_copy(
    containers: &Containers<'_>,
    known: &Known,
    stdin: bool,
    uploads: &mut RunUploads,
) -> Result<()> {
    let Deployed { session, tracker, .. } = &containers.deployed;
    let was_running =
        containers.examine(known, |container| container.state())? == Some(State::Running);
    let container = known.service.container.clone();
    let streams = Streams { container, stdin, tty: has_terminal(known), quiet: true };
    uploads.begin(session).await?;
    let process = if was_running {
        let pod =
            containers.examine(known, |container| container.pod.map(|pod| name(pod).to_owned()))?;
        let pod = pod.flatten().ok_or_else(|| exit_unknown(known))?;
        stream::open(session.http, &session.path(kinds::POD, &pod), None, &streams).await?
    } else {
        let process = connect_to_next_run(containers, known, &streams).await?;
        launch(containers, std::slice::from_ref(known)).await?;
        process
    };
    let started = containers.examine(known, |container| container.pod.cloned())?.flatten();
    let copy = attach::join(session.ctx, process, &streams);
    // The exit is awaited meanwhile, because another command may remove the container right after it.
    let exit = containers.view(known).until(|snapshot| match known.find_in(snapshot) {
        Some(container) => exit_of_run(&container, was_running),
        None => Some(None),
    });
    let code = match tokio::try_join!(copy, exit)? {
        (sent, _) if !was_running => sent,
        // The runtime sends no exit code to a client that has attached later.
        (_, reported) => u8::try_from(reported.ok_or_else(|| exit_unknown(known))?).unwrap_or(1),
    };
    uploads.copy_back(session, tracker, &started.unwrap_or_default()).await?;
    attach::outcome(code)
}

/// `None` while the run continues, and then its exit code if that is known.
fn exit_of_run(container: &Container<'_>, was_running: bool) -> Option<Option<i64>> {
    match container.state() {
        State::Exited(code) => Some(code),
        State::Restarting(code) => Some(Some(code)),
        // The container has been restarted. If it ran before the command, the exit may be that of an earlier run.
        State::Running if !was_running => container.exit_code().map(Some),
        State::Running => None,
        State::Created | State::Scheduled | State::Unknown => Some(None),
    }
}

fn exit_unknown(known: &Known) -> Error {
    Error::msg(format!(
        "the exit code of {} is unknown, because it was removed or restarted, or its node is unreachable",
        known.name
    ))
}

/// The runtime's message, if it has failed to start the container's process.
fn start_error(containers: &Containers<'_>, known: &Known) -> Result<Option<String>> {
    let exit =
        containers.examine(known, |container| container.exit().clone())?.unwrap_or(Value::Null);
    Ok((exit["reason"] == "StartError").then(|| text(&exit["message"]).to_owned()))
}

/// Docker's exit code for a message of the runtime about a command that it cannot execute.
pub fn exit_code_for(message: &str) -> Option<u8> {
    let message = message.to_ascii_lowercase();
    let is_about_command = message.contains("exec");
    let has =
        |parts: [&str; 2]| is_about_command && parts.iter().any(|part| message.contains(part));
    if has(["not found in", "no such file or directory"]) {
        Some(NOT_FOUND)
    } else {
        has(["permission denied", "is a directory"]).then_some(NOT_EXECUTABLE)
    }
}

/// Cleans up after a container that has exited or failed to start, and gives the outcome Docker's exit code.
pub async fn finish(containers: &Containers<'_>, known: &Known, outcome: Result<()>) -> Result<()> {
    let Deployed { session, tracker, .. } = &containers.deployed;
    let code = start_error(containers, known)?.as_deref().and_then(exit_code_for);
    let outcome = match (outcome, code) {
        (Err(error), Some(code)) => Err(exit_with(session.ctx, code, error)),
        (outcome, _) => outcome,
    };
    let is_idle = containers.examine(known, |container| container.is_idle())? == Some(true);
    let cleaned = if !is_idle {
        Ok(())
    } else if known.is_temporary() {
        containers.discard(known).await
    } else {
        ports::release(session, tracker, known.workload.name()).await
    };
    if let Err(error) = cleaned {
        session.ctx.io.warn(&format!(
            "failed to clean up after {}: {}",
            known.name,
            error.unprefixed()
        ));
    }
    outcome
}
