//! The commands on existing containers. Each finds the containers, and then runs the code of its Compose command.

use super::args::{CpArgs, ExecArgs, KillArgs, LogsArgs, RmArgs, Selection, StopArgs};
use super::containers::{Containers, Known, names_of, no_such_container, workloads_of};
use super::guests::host_of;
use super::host::Host;
use super::output::exit_with;
use super::start;
use crate::args::{self as compose, PrefixFlags, ProcessFlags, Services, Timeout};
use crate::commands;
use crate::lifecycle::Lifecycle;
use crate::project::Deployed;
use crate::state::State;
use rkube_cli::error::{Error, Result};
use rkube_cli::stream::Streams;

pub async fn logs(host: &Host, args: &LogsArgs) -> Result<()> {
    let containers = Containers::current(host).await?;
    let name = containers.get(&args.container)?.name().to_owned();
    let args = compose::LogsArgs {
        services: Services { names: vec![name] },
        log: args.log.clone(),
        prefix: PrefixFlags { no_color: true, no_log_prefix: true },
        ..compose::LogsArgs::default()
    };
    commands::logs::logs_of(&containers.deployed, &args).await
}

pub async fn exec(host: &Host, args: &ExecArgs) -> Result<()> {
    if args.words.len() < 2 {
        return Err(Error::msg("specify a command: rkubectl docker exec CONTAINER COMMAND"));
    }
    let stdin = args.interactive && !args.detach;
    let tty = args.tty && !args.detach;
    start::check_terminal(&host.ctx, stdin, tty)?;
    let host = &host_of(host, &args.words[0]).await?;
    let containers = Containers::current(host).await?;
    let known = containers.get(&args.words[0])?;
    require_running(&containers, known)?;
    let target = containers.deployed.running(&[known.name().to_owned()], None)?.swap_remove(0);
    drop(containers);
    let process = ProcessFlags {
        detach: args.detach,
        env: args.env.clone(),
        container_user: args.container_user.clone(),
        workdir: args.workdir.clone(),
        words: args.words.clone(),
        ..ProcessFlags::default()
    };
    let streams = Streams { container: target.service.container.clone(), stdin, tty, quiet: true };
    let result = commands::exec::execute(&host.ctx, target, &process, &streams).await;
    result.map_err(|error| match start::exit_code_for(&error.unprefixed()) {
        Some(code) => exit_with(&host.ctx, code, error),
        None => error,
    })
}

fn require_running(containers: &Containers<'_>, known: &Known) -> Result<()> {
    let name = known.name();
    match containers.examine(known, |container| container.state())? {
        Some(State::Running) => Ok(()),
        Some(State::Unknown) => {
            Err(Error::msg(format!("the node of the container {name} is unreachable")))
        }
        _ => Err(Error::msg(format!("container {name} is not running"))),
    }
}

pub async fn cp(host: &Host, args: &CpArgs) -> Result<()> {
    let remote = commands::cp::remote(&args.source).or(commands::cp::remote(&args.destination));
    let host = &host_of(host, remote.map_or("", |(typed, _)| typed)).await?;
    let containers = Containers::current(host).await?;
    let with_name = |text: &str| match commands::cp::remote(text) {
        Some((typed, path)) => Ok::<_, Error>(format!("{}:{path}", containers.get(typed)?.name())),
        None => Ok(text.to_owned()),
    };
    let args = compose::CpArgs {
        source: with_name(&args.source)?,
        destination: with_name(&args.destination)?,
        follow_link: args.follow_link,
        index: None,
    };
    commands::cp::copy(&containers.deployed, &args).await
}

pub async fn stop(host: &Host, selection: &Selection, timeout: Option<u32>) -> Result<()> {
    let containers = Containers::current(host).await?;
    let stop = async |selected: &[Known]| stop_all(&containers, selected, timeout).await;
    containers.for_each(selection, |_| Ok(()), stop).await
}

/// Stops containers, and removes those of `run --rm`.
async fn stop_all(
    containers: &Containers<'_>,
    selected: &[Known],
    timeout: Option<u32>,
) -> Result<()> {
    let Deployed { session, tracker, .. } = &containers.deployed;
    Lifecycle::new(session, tracker, timeout).stop_all(&workloads_of(selected), None).await?;
    let temporary =
        Vec::from_iter(selected.iter().filter(|known| known.definition.is_temporary).cloned());
    if temporary.is_empty() { Ok(()) } else { containers.remove(&temporary, true).await }
}

pub async fn kill(host: &Host, selection: &Selection, args: &KillArgs) -> Result<()> {
    let signal = commands::control::parse_signal(&args.signal)?;
    let containers = Containers::current(host).await?;
    let check = |known: &Known| {
        if containers.is_active(known)? {
            return Ok(());
        }
        Err(Error::msg(format!("cannot kill the container {}: it is not running", known.name())))
    };
    let kill = async |selected: &[Known]| {
        if signal == commands::control::SIGKILL {
            return stop_all(&containers, selected, Some(0)).await;
        }
        commands::control::send_signal(&containers.deployed, &names_of(selected), signal).await
    };
    containers.for_each(selection, check, kill).await
}

pub async fn restart(host: &Host, selection: &Selection, args: &StopArgs) -> Result<()> {
    let containers = Containers::current(host).await?;
    let restart = async |selected: &[Known]| {
        start::obtain_ports(&containers, selected).await?;
        for known in selected {
            start::forget_client(&containers, known).await?;
        }
        let services = Services { names: names_of(selected) };
        let args = compose::RestartArgs {
            services,
            no_deps: true,
            timeout: Timeout { seconds: args.timeout },
        };
        commands::control::restart_deployed(&containers.deployed, &args).await
    };
    containers.for_each(selection, |_| Ok(()), restart).await
}

pub async fn rm(host: &Host, selection: &Selection, args: &RmArgs) -> Result<()> {
    let containers = Containers::current(host).await?;
    let mut typed = Vec::new();
    for name in &selection.typed {
        if args.force && matches!(containers.lookup(name), Ok(None)) {
            host.ctx.io.note(no_such_container(name).unprefixed());
        } else {
            typed.push(name.clone());
        }
    }
    let check = |known: &Known| {
        if args.force || !containers.is_active(known)? {
            return Ok(());
        }
        Err(Error::msg(format!(
            "cannot remove the container {}: container is running; stop it first, or use --force",
            known.name()
        )))
    };
    let remove = async |selected: &[Known]| containers.remove(selected, args.volumes).await;
    containers.for_each(&Selection { typed }, check, remove).await
}
