//! `compose exec`.
//!
//! The exec request of Kubernetes has only a command. So `--env` needs `env` in the image, and `--workdir` and `--detach`
//! need `sh`. The node implements `--user`; without access to it, a script does in a container that runs as root. The
//! user's text is always an argument of these programs, and never part of a script.

use crate::args::{ExecArgs, ProcessFlags, ProjectFlags};
use crate::file_sync::Route;
use crate::project::{Deployed, Running};
use crate::state::State;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::resource;
use rkube_cli::stream::{self, Streams};
use rkube_compose_loader::Project;
use std::collections::BTreeMap;
use std::io::IsTerminal;

const CHANGE_DIRECTORY: &str = r#"cd -- "$1" || exit 126; shift; exec "$@""#;
const DETACH: &str = r#""$@" </dev/null >/dev/null 2>&1 &"#;
const SWITCH_USER: &str = include_str!("switch_user.sh");

pub async fn exec(ctx: &Context, flags: &ProjectFlags, args: &ExecArgs) -> Result<()> {
    let process = &args.process;
    let service = process.service();
    if process.command().is_empty() {
        return Err(Error::msg("specify a command: rkubectl compose exec SERVICE COMMAND"));
    }
    let deployed = Deployed::find(ctx, flags, &[service.to_owned()]).await?;
    let target = match deployed.running(&[service.to_owned()], args.index) {
        Ok(mut replicas) => replicas.swap_remove(0),
        Err(error) if args.index.is_some() => return Err(error),
        Err(error) => running_one_off(&deployed, service)?.ok_or(error)?,
    };
    let variables = variables(&process.env, "--env", deployed.project.as_ref())?;
    drop(deployed);
    let streams = streams(ctx, process, target.service.container.clone());
    execute(ctx, target, process, &variables, &streams).await
}

fn running_one_off(deployed: &Deployed<'_>, service: &str) -> Result<Option<Running>> {
    deployed.tracker.read(|snapshot| {
        let mut containers = snapshot.one_offs.iter().flat_map(|pod| snapshot.containers(pod));
        let found = containers.find(|c| c.service.name == service && c.state() == State::Running);
        found.as_ref().map(Running::new)
    })
}

/// Executes a command in a running container. The error carries its exit code.
pub async fn execute(
    ctx: &Context,
    target: Running,
    process: &ProcessFlags,
    variables: &BTreeMap<String, String>,
    streams: &Streams,
) -> Result<()> {
    if let Some(user) = &process.container_user {
        let route = Route::processes(&target, &["exec"]).with_query("user", user);
        let command = wrap(process, variables, None);
        match stream::connect(ctx.http().await?, &route.path(), Some(&command), streams).await {
            Err(error) if error.is_forbidden() || error.is_not_found() => {}
            started => return stream::join(ctx, started?, streams).await,
        }
    }
    let command = wrap(process, variables, process.container_user.as_deref());
    let pod = resource::from_item(&ctx.resource("pods").await?, target.pod);
    stream::join(ctx, stream::start(ctx, &pod, Some(&command), streams).await?, streams).await
}

/// The streams that the flags request.
pub fn streams(ctx: &Context, flags: &ProcessFlags, container: String) -> Streams {
    let stdin = flags.interactive != Some(false) && !flags.detach;
    let has_terminal = ctx.io.stdin_is_terminal && std::io::stdout().is_terminal();
    let tty = stdin && has_terminal && !flags.no_tty && flags.tty != Some(false);
    Streams { container, stdin, tty, quiet: true }
}

/// Parses `NAME=VALUE` and `NAME`. The latter has the value of the process or else of the project's `.env`, and is omitted
/// if it has none.
pub fn variables(
    assignments: &[String],
    flag: &str,
    project: Option<&Project>,
) -> Result<BTreeMap<String, String>> {
    let inherited = |name: &str| match project {
        Some(project) => project.environment.get(name).cloned(),
        None => std::env::var(name).ok(),
    };
    let mut variables = BTreeMap::new();
    for assignment in assignments {
        let (name, value) = match assignment.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (assignment.as_str(), inherited(assignment)),
        };
        if name.is_empty() {
            return Err(Error::msg(format!(
                "invalid value for {flag}: expected NAME=VALUE or NAME"
            )));
        }
        variables.extend(value.map(|value| (name.to_owned(), value)));
    }
    Ok(variables)
}

/// The command, preceded by the programs that implement the flags.
fn wrap(
    flags: &ProcessFlags,
    variables: &BTreeMap<String, String>,
    user: Option<&str>,
) -> Vec<String> {
    let mut words = Vec::<String>::new();
    let mut script = |script: &str, argument: Option<&str>| {
        words.extend(["sh", "-c", script, "sh"].into_iter().chain(argument).map(String::from));
    };
    if let Some(directory) = &flags.workdir {
        script(CHANGE_DIRECTORY, Some(directory));
    }
    if let Some(user) = user {
        script(SWITCH_USER, Some(user));
    }
    if flags.detach {
        script(DETACH, None);
    }
    if !variables.is_empty() {
        words.extend(["env".into(), "--".into()]);
        words.extend(variables.iter().map(|(name, value)| format!("{name}={value}")));
    }
    words.extend_from_slice(flags.command());
    words
}
