//! `compose exec`.
//!
//! The exec request of Kubernetes has only a command. So `--env` needs `env` in the image, and `--user`, `--workdir` and
//! `--detach` need `sh`. The user's text is always an argument of these programs, and never part of a script.

use super::args::{ExecArgs, ProcessFlags, ProjectFlags};
use super::project::Deployed;
use super::state::State;
use rkube_kubectl_core::context::Context;
use rkube_kubectl_core::error::{Error, Result};
use rkube_kubectl_core::resource;
use rkube_kubectl_core::stream::{self, Streams};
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
    let command = wrap(process, variables(&process.env, "--env")?);
    let deployed = Deployed::find(ctx, flags, &[service.to_owned()]).await?;
    let target = deployed.tracker.read(|snapshot| {
        let containers = snapshot.all_containers();
        let mut running =
            containers.iter().filter(|c| c.service.name == service && c.state() == State::Running);
        let container =
            running.find(|container| args.index.is_none_or(|index| index == container.number))?;
        Some((container.pod?.clone(), container.service.container.clone()))
    })?;
    let (pod, container) = target.ok_or_else(|| {
        let replica = args.index.map(|index| format!(" container #{index}")).unwrap_or_default();
        Error::msg(format!("service {service:?} is not running{replica}"))
    })?;
    drop(deployed);
    let pod = resource::from_item(&ctx.resource("pods").await?, pod);
    let streams = streams(ctx, process, container);
    stream::join(ctx, stream::start(ctx, &pod, Some(&command), &streams).await?, &streams).await
}

/// The streams that the flags request.
pub fn streams(ctx: &Context, flags: &ProcessFlags, container: String) -> Streams {
    let stdin = flags.interactive != Some(false) && !flags.detach;
    let has_terminal = ctx.io.stdin_is_terminal && std::io::stdout().is_terminal();
    let tty = stdin && has_terminal && !flags.no_tty && flags.tty != Some(false);
    Streams { container, stdin, tty, quiet: true }
}

/// Parses `NAME=VALUE` and `NAME`. The latter has its local value, or is omitted if it has none.
pub fn variables(assignments: &[String], flag: &str) -> Result<BTreeMap<String, String>> {
    let mut variables = BTreeMap::new();
    for assignment in assignments {
        let (name, value) = match assignment.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (assignment.as_str(), std::env::var(assignment).ok()),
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
fn wrap(flags: &ProcessFlags, variables: BTreeMap<String, String>) -> Vec<String> {
    let mut words = Vec::<String>::new();
    let mut script = |script: &str, argument: Option<&str>| {
        words.extend(["sh", "-c", script, "sh"].into_iter().chain(argument).map(String::from));
    };
    flags.workdir.iter().for_each(|directory| script(CHANGE_DIRECTORY, Some(directory)));
    flags.container_user.iter().for_each(|user| script(SWITCH_USER, Some(user)));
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
