//! The `rkube` binary as a library: parses the command line and wires the components together.
#![cfg(target_os = "linux")]

mod agent;
mod api_address;
mod cli;
mod doctor;
mod help;
mod hollow;
mod machine_facts;
mod member_join;
mod peers;
#[cfg(test)]
mod reference;
mod repeats;
mod scheduler_file;
mod server;
mod shutdown;
mod storage;

use anyhow::{Context, Result};
use clap::{CommandFactory, FromArgMatches};
use cli::{Cli, Command, LogFormat, NodeCommand, service_config, usage, user_defaults};
use repeats::Repeats;
use rkube_admin::{backup, config_file, image, kubeconfig, member, rotate, snapshot, token};
use rkube_process::descriptors;
use rkube_up::{Launch, node_init};
use rkube_workspace_hack as _;
use std::process::ExitCode;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, fmt};

/// The exit code with which clap reports other usage errors.
const USAGE_ERROR: u8 = 2;

/// Runs the command line and prints any error to standard error.
pub fn main() -> ExitCode {
    try_main().unwrap_or_else(|error| {
        eprintln!("rkube: {}", rkube_client::chain(&*error));
        ExitCode::FAILURE
    })
}

fn try_main() -> Result<ExitCode> {
    let command =
        user_defaults::apply(Cli::command().version(rkube_process::version::for_people()));
    let mut command = usage::group_commands(command);
    let typed = Vec::from_iter(std::env::args_os());
    let args = config_file::expand(typed.clone(), &command)?;
    let cli = match command.try_get_matches_from_mut(&args) {
        Ok(matches) => Cli::from_arg_matches(&matches)?,
        Err(error) => {
            let text = match config_file::explain(&error, &typed, &args) {
                Some(mistake) => Some(format!("error: {mistake}")),
                None => usage::explain(&error, &command, &args),
            };
            let Some(text) = text else { error.exit() };
            eprintln!("{text}");
            return Ok(ExitCode::from(USAGE_ERROR));
        }
    };
    // A server must not keep the definition of its command line in memory.
    drop(command);
    // These steps need a process with one thread, and logging starts a second one.
    let success = |()| ExitCode::SUCCESS;
    let launch = match &cli.command {
        Command::NodeInit(args) => return node_init::run(args).map(success),
        Command::RemoveDir { dir } => {
            return rkube_up::remove_dir_in_user_namespace(dir).map(success);
        }
        Command::Up(args) => {
            // An invalid file fails here, before the cluster starts.
            scheduler_file::read(args.scheduler.scheduler_config.as_deref())?;
            Some(Launch::prepare(*args.clone())?)
        }
        Command::IngressProxy { .. } => {
            rkube_node::proxy::confine().context("failed to drop the proxy's privileges")?;
            None
        }
        _ => None,
    };
    let repeats = start_logging(&cli.log, cli.log_format)?;
    if let Command::Up(args) = &cli.command {
        // The control plane would report errors and warnings only in its log file.
        backup::Scheduled::of(&args.backup)?;
    }
    let is_daemon = matches!(cli.command, Command::Server(_) | Command::Agent(_));
    if is_daemon && let Err(error) = descriptors::raise() {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
    if is_daemon && let Err(error) = rkube_process::oom::protect() {
        tracing::warn!(
            %error,
            "failed to lower oom_score_adj; without CAP_SYS_RESOURCE, rkube, containerd and \
             Guaranteed pods are not protected from the OOM killer"
        );
    }
    let mut builder = if is_daemon {
        tokio::runtime::Builder::new_multi_thread()
    } else {
        tokio::runtime::Builder::new_current_thread()
    };
    let runtime = builder.enable_all().build().context("failed to start the async runtime")?;
    let outcome = match launch {
        Some(launch) => runtime.block_on(rkube_up::run(launch)),
        None => runtime.block_on(dispatch(cli)).map(success),
    };
    repeats.flush();
    outcome
}

async fn dispatch(cli: Cli) -> Result<()> {
    match cli.command {
        Command::Server(args) => server::run(*args).await,
        Command::Agent(args) => agent::run(*args).await,
        Command::IngressProxy { settings, .. } => Ok(rkube_node::proxy::run(&settings).await?),
        Command::Token(command) => token::run(command).await,
        Command::Member(command) => member::run(command).await,
        Command::Snapshot(command) => snapshot::run(command).await,
        Command::Kubeconfig(args) => kubeconfig::run(&args),
        Command::Node(NodeCommand::Up(command)) => rkube_up::node_command(command).await,
        Command::Node(NodeCommand::Revoke { admin, name }) => {
            member::revoke_node(&admin, &name).await
        }
        Command::Doctor(args) => doctor::run(&args).await,
        Command::Install(args) => rkube_install::install(&args, service_config::parse).await,
        Command::Upgrade => rkube_install::upgrade(service_config::parse).await,
        Command::Stop { all, stop } => {
            rkube_install::stop(all.then_some(stop), service_config::parse).await
        }
        Command::Uninstall { delete_data, stop } => {
            rkube_install::uninstall(delete_data, stop, service_config::parse).await
        }
        Command::Backup(command) => backup::run(command).await,
        Command::Rotate(command) => rotate::run(command).await,
        Command::Image(command) => image::run(command).await,
        Command::Completion { shell } => help::completion(shell),
        Command::MachineFacts => machine_facts::run(),
        Command::ManPages { dir } => help::man_pages(&dir),
        Command::Cleanup(args) => rkube_install::cleanup(args, service_config::parse).await,
        Command::Hollow(args) => hollow::run(args).await,
        Command::Up(_) | Command::NodeInit(_) | Command::RemoveDir { .. } => {
            unreachable!("try_main runs these commands")
        }
    }
}

fn start_logging(filter: &str, format: LogFormat) -> Result<Repeats> {
    let format_name = if format == LogFormat::Json { "json" } else { "text" };
    rkube_node::LOG_FLAGS
        .get_or_init(|| vec![format!("--log={filter}"), format!("--log-format={format_name}")]);
    let filter =
        EnvFilter::try_new(filter).with_context(|| format!("invalid --log filter {filter:?}"))?;
    let repeats = Repeats::default();
    let log = tracing_subscriber::registry().with(filter).with(repeats.clone());
    let lines = fmt::layer().with_writer(std::io::stderr);
    match format {
        LogFormat::Text => log.with(lines.with_ansi(false)).init(),
        LogFormat::Json => log.with(lines.json()).init(),
    }
    repeats
        .start_reporting()
        .context("failed to start the thread that reports repeated log lines")?;
    Ok(repeats)
}
