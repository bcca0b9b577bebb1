//! The commands `exec` and `attach`.

use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::manifest::FileFlags;
use rkube_cli::pods;
use rkube_cli::resource::Info;
use rkube_cli::stream::{self, Streams};

/// Execute a command in a container.
#[derive(clap::Args, Debug)]
pub struct ExecArgs {
    /// POD or TYPE/NAME
    target: Vec<String>,
    /// Command to run
    #[arg(last = true)]
    pub command: Vec<String>,
    /// Name of the container
    #[arg(long, short = 'c')]
    container: Option<String>,
    /// Pass stdin to the container
    #[arg(long, short = 'i')]
    pub stdin: bool,
    /// Allocate a terminal
    #[arg(long, short = 't')]
    pub tty: bool,
    /// Print only the command's output
    #[arg(long, short = 'q')]
    quiet: bool,
    /// File that names the pod or workload
    #[arg(long, short = 'f', value_name = "FILE")]
    filename: Vec<String>,
    /// Time to wait for the workload's first pod
    #[arg(long, value_parser = rkube_cli::duration::parse_flag, default_value = "1m")]
    pod_running_timeout: std::time::Duration,
}

/// Attach to a running container.
#[derive(clap::Args, Debug)]
pub struct AttachArgs {
    /// POD or TYPE/NAME
    target: String,
    /// Name of the container
    #[arg(long, short = 'c')]
    container: Option<String>,
    /// Pass stdin to the container
    #[arg(long, short = 'i')]
    stdin: bool,
    /// Allocate a terminal
    #[arg(long, short = 't')]
    tty: bool,
    /// Print only the process's output
    #[arg(long, short = 'q')]
    quiet: bool,
    /// Time to wait for the workload's first pod
    #[arg(long, value_parser = rkube_cli::duration::parse_flag, default_value = "1m")]
    pod_running_timeout: std::time::Duration,
}

pub async fn exec(ctx: &Context, args: &ExecArgs) -> Result<()> {
    let named = from_file(ctx, &args.filename).await?;
    let Some(target) = named.as_ref().or(args.target.first()) else {
        return Err(Error::msg("pod, type/name or --filename must be specified"));
    };
    if args.target.len() > 1 {
        return Err(Error::Plain("error: exec [POD] [COMMAND] is not supported anymore. Use exec [POD] -- [COMMAND] instead\nSee 'rkubectl exec -h' for help and examples".into()));
    }
    if args.command.is_empty() {
        return Err(Error::msg("you must specify at least one command for the container"));
    }
    let pod = pods::resolve(ctx, target, args.pod_running_timeout).await?.remove(0);
    check_phase(&pod, "exec into a container in")?;
    let container = pods::container(ctx, &pod, args.container.as_deref(), args.quiet)?;
    let streams = Streams {
        container,
        stdin: args.stdin,
        tty: tty(ctx, args.tty, args.stdin),
        quiet: args.quiet,
    };
    let process = stream::start(ctx, &pod, Some(&args.command), &streams).await?;
    stream::join(ctx, process, &streams).await
}

/// The first object of the files, as `TYPE/NAME`.
async fn from_file(ctx: &Context, files: &[String]) -> Result<Option<String>> {
    if files.is_empty() {
        return Ok(None);
    }
    let flags = FileFlags { filename: files.to_vec(), ..FileFlags::default() };
    let infos = rkube_cli::resource::from_files(ctx, &flags).await?;
    Ok(infos.first().map(|info| format!("{}/{}", info.resource.qualified(), info.name)))
}

pub async fn attach(ctx: &Context, args: &AttachArgs) -> Result<()> {
    let pod = pods::resolve(ctx, &args.target, args.pod_running_timeout).await?.remove(0);
    check_phase(&pod, "attach a container in")?;
    let container = pods::container(ctx, &pod, args.container.as_deref(), args.quiet)?;
    let streams = Streams {
        container,
        stdin: args.stdin,
        tty: tty(ctx, args.tty, args.stdin),
        quiet: args.quiet,
    };
    attach_to(ctx, &pod, &streams).await
}

/// Attaches to a container of a running pod until the container exits.
pub async fn attach_to(ctx: &Context, pod: &Info, streams: &Streams) -> Result<()> {
    if !streams.quiet {
        ctx.io.note("If you don't see a command prompt, try pressing enter.");
    }
    let process = stream::start(ctx, pod, None, streams).await?;
    stream::join(ctx, process, streams).await
}

/// Rejects a completed pod, which has no process to connect to.
pub fn check_phase(pod: &Info, action: &str) -> Result<()> {
    match pod.object["status"]["phase"].as_str() {
        Some(phase @ ("Succeeded" | "Failed")) => {
            Err(Error::msg(format!("cannot {action} a completed pod; current phase is {phase}")))
        }
        _ => Ok(()),
    }
}

fn tty(ctx: &Context, wanted: bool, stdin: bool) -> bool {
    if wanted && stdin && !ctx.io.stdin_is_terminal {
        ctx.io.note("Unable to use a TTY - input is not a terminal or the right kind of file");
        return false;
    }
    wanted
}
