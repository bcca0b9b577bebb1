//! The commands that enter or observe one container. Each finds it, and then runs the code of its Compose command.

use super::args::{CpArgs, ExecArgs, LogsArgs, PortArgs, Selection, StatsArgs, TopArgs};
use super::containers::Containers;
use super::host::Host;
use super::known::{Known, choose, no_such_container};
use super::lookup::{Found, Reach, locate, with_container};
use super::output::exit_with;
use super::start;
use super::survey::Survey;
use crate::args::{self as compose, PrefixFlags, ProcessFlags, Services};
use crate::commands::exec::variables;
use crate::commands::{self, inspect, stats};
use crate::ports::{Forwarded, target_of};
use crate::project::Running;
use crate::state::{Container, State, last_exit};
use futures::future::join_all;
use rkube_api::object::namespace;
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result};
use rkube_cli::io::read_text;
use rkube_cli::stream::Streams;

pub async fn logs(home: &Host, args: &LogsArgs) -> Result<()> {
    let print = async |containers: &Containers<'_>, known: &Known| {
        let args = compose::LogsArgs {
            services: Services { names: vec![known.service.name.clone()] },
            log: args.log.clone(),
            prefix: PrefixFlags { no_color: true, no_log_prefix: true },
            ..compose::LogsArgs::default()
        };
        commands::logs::logs_of(&containers.deployed, &args, |container| known.is(container)).await
    };
    with_container(home, &args.container, Reach::Named, print).await
}

pub async fn exec(home: &Host, args: &ExecArgs) -> Result<()> {
    if args.words.len() < 2 {
        return Err(Error::msg("specify a command: rkubectl docker exec CONTAINER COMMAND"));
    }
    let ctx = &home.ctx;
    let stdin = args.interactive && !args.detach;
    let tty = args.tty && !args.detach;
    start::check_terminal(ctx, stdin, tty)?;
    if args.privileged {
        ctx.io.warn("--privileged: ignored: the command has the container's privileges");
    }
    let mut assignments = Vec::new();
    for path in &args.env_file {
        let text = read_text(path)
            .map_err(|error| Error::msg(format!("failed to read {path}: {error}")))?;
        let lines = text.lines().map(str::trim_start);
        assignments.extend(
            lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(String::from),
        );
    }
    assignments.extend_from_slice(&args.env);
    let variables = variables(&assignments, "--env", None)?;
    let find = async |containers: &Containers<'_>, known: &Known| containers.running(known);
    let target = with_container(home, &args.words[0], Reach::Named, find).await?;
    let process = ProcessFlags {
        detach: args.detach,
        container_user: args.container_user.clone(),
        workdir: args.workdir.clone(),
        words: args.words.clone(),
        ..ProcessFlags::default()
    };
    let streams = Streams { container: target.service.container.clone(), stdin, tty, quiet: true };
    let host = home.visit(namespace(&target.pod));
    let result = commands::exec::execute(&host.ctx, target, &process, &variables, &streams).await;
    result.map_err(|error| match start::exit_code_for(&error.unprefixed()) {
        Some(code) => exit_with(ctx, code, error),
        None => error,
    })
}

pub async fn cp(home: &Host, args: &CpArgs) -> Result<()> {
    let remote = commands::cp::remote(&args.source).or(commands::cp::remote(&args.destination));
    let (typed, _) =
        remote.ok_or_else(|| Error::msg("one of the paths must have the form CONTAINER:PATH"))?;
    let args = compose::CpArgs {
        source: args.source.clone(),
        destination: args.destination.clone(),
        follow_link: args.follow_link,
        index: None,
    };
    let copy = async |containers: &Containers<'_>, known: &Known| {
        commands::cp::copy(&containers.deployed, &args, |container| known.is(container)).await
    };
    with_container(home, typed, Reach::Named, copy).await
}

pub async fn top(home: &Host, args: &TopArgs) -> Result<()> {
    if !args.ps_options.is_empty() {
        home.ctx.io.warn("the options for `ps` are ignored: the columns are fixed");
    }
    let list = async |containers: &Containers<'_>, known: &Known| {
        inspect::processes(&containers.deployed.session, &containers.running(known)?).await
    };
    let processes = with_container(home, &args.container, Reach::Named, list).await?;
    home.ctx.io.print(inspect::table(
        inspect::PROCESS_COLUMNS,
        processes.iter().map(inspect::process_row),
    ));
    Ok(())
}

pub async fn stats(home: &Host, args: &StatsArgs) -> Result<()> {
    let select = async || {
        let survey = Survey::read(home, &args.containers).await?;
        let (all, running): (Vec<_>, Vec<_>) = survey
            .map(|known, _, container| {
                let running =
                    (container.state() == State::Running).then(|| Running::new(container));
                Some((known, running))
            })?
            .into_iter()
            .unzip();
        let mut indexes = Vec::from_iter(0..all.len());
        if !args.containers.is_empty() {
            let all = Vec::from_iter(&all);
            let find =
                |typed: &String| choose(&all, typed)?.ok_or_else(|| no_such_container(typed));
            indexes = args.containers.iter().map(find).collect::<Result<_>>()?;
        }
        let subject = |index: usize| Some((all[index].id.clone(), running[index].clone()?));
        Ok(indexes.into_iter().filter_map(subject).collect())
    };
    stats::show(&home.ctx, &args.flags, select).await
}

pub async fn port(home: &Host, args: &PortArgs) -> Result<()> {
    let list = async |containers: &Containers<'_>, known: &Known| {
        let forwarded = Forwarded::read(&containers.deployed.session).await?;
        containers.view(known).read(|snapshot| {
            let ports =
                known.find_in(snapshot).map(|found| forwarded.of_container(snapshot, &found));
            Vec::from_iter(ports.into_iter().flatten().map(|(at, port)| (target_of(port), at)))
        })
    };
    let mut ports = with_container(home, &args.container, Reach::Named, list).await?;
    let Some(port) = &args.port else {
        ports.iter().for_each(|(target, at)| home.ctx.io.line(format!("{target} -> {at}")));
        return Ok(());
    };
    let wanted = if port.contains('/') { port.clone() } else { format!("{port}/tcp") };
    ports.retain(|(target, _)| *target == wanted);
    if ports.is_empty() {
        return Err(Error::msg(format!(
            "no public port '{wanted}' published for {}",
            args.container
        )));
    }
    ports.iter().for_each(|(_, at)| home.ctx.io.line(at.to_string()));
    Ok(())
}

/// Prints the exit code of each container, once it has one.
pub async fn wait(home: &Host, selection: &Selection) -> Result<()> {
    let hosts = locate(home, &selection.typed, Reach::Named).await?;
    let found = Found::read(&hosts).await?;
    let waits = selection.typed.iter().map(async |typed| {
        let (containers, known) = found.get(typed)?;
        let run = containers.examine(known, |container| container.attempt())?.unwrap_or(0);
        let exit = containers.view(known).until(|snapshot| match known.find_in(snapshot) {
            Some(container) => exit_code(&container, run),
            None => Some(None),
        });
        let unknown =
            || format!("the exit code of {} is unknown, because its pod is gone", known.name);
        exit.await?.ok_or_else(|| Error::msg(printable(&unknown())))
    });
    let mut errors = Vec::new();
    for outcome in join_all(waits).await {
        match outcome {
            Ok(code) => home.ctx.io.line(code.to_string()),
            Err(error) => errors.push(error),
        }
    }
    Error::collect(errors)
}

/// `None` until the `run` has ended, and then its exit code if that is known.
fn exit_code(container: &Container<'_>, run: i64) -> Option<Option<i64>> {
    match container.state() {
        State::Exited(code) => Some(code),
        State::Restarting(code) => Some(Some(code)),
        State::Running if container.attempt() > run => {
            Some(last_exit(container.status())["exitCode"].as_i64())
        }
        State::Created if container.is_idle() => Some(Some(0)),
        State::Running | State::Created | State::Scheduled | State::Unknown => None,
    }
}
