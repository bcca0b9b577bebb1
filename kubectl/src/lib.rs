//! rkubectl: kubectl's commands, flags and output for rkube and any Kubernetes cluster.
//!
//! A run parses the command line ([`cli`]) and executes one command with the library `rkube-cli`.

pub mod cli;
mod cmd;
mod describe;
mod listing;
pub mod raw;

pub use cmd::console::ConsoleArgs;
pub use cmd::run as execute;

use rkube_cli::context::Context;
use rkube_cli::error;
use rkube_cli::io::Io;
use std::ffi::OsString;
use std::process::ExitCode;

/// The entry point: runs a command line with the process's streams. `console` implements the command of that name,
/// whose crate depends on this one.
pub fn main(
    args: Vec<OsString>,
    console: impl AsyncFnOnce(&Context, &ConsoleArgs) -> error::Result<()>,
) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => {
            eprintln!("error: failed to start the async runtime: {e}");
            return ExitCode::FAILURE;
        }
    };
    let code = runtime.block_on(run_line(args, console));
    // A blocked read of stdin must not delay the exit.
    runtime.shutdown_background();
    ExitCode::from(code)
}

async fn run_line(
    args: Vec<OsString>,
    console: impl AsyncFnOnce(&Context, &ConsoleArgs) -> error::Result<()>,
) -> u8 {
    let io = Io::process();
    if args.get(1).is_some_and(|verb| verb == "__complete") {
        cmd::completion::complete(&args[2..], &io).await;
        return 0;
    }
    if let Some(e) = cli::unknown_verb(&args).then(|| cmd::plugin::exec_plugin(&args)).flatten() {
        io.note(format!("error: {e}"));
        return 1;
    }
    match parse(&args, &io) {
        Ok(cli) => {
            let context = Context::new(cli.global.clone(), io);
            match cli.verb {
                cli::Verb::Console(args) => finish(&context, console(&context, &args).await),
                verb => run(&context, verb).await,
            }
        }
        Err(code) => code,
    }
}

/// Parses a command line. On a usage error or a request for help, prints the text and returns the exit code as `Err`.
pub fn parse(args: &[OsString], io: &Io) -> Result<cli::Cli, u8> {
    let args = cli::docker_aliases::expand(args);
    cli::parse(args.iter().cloned()).map_err(|e| {
        let texts: Vec<String> = args.iter().map(|a| a.to_string_lossy().into_owned()).collect();
        match cli::explain_usage_error(&e, &texts) {
            Some(text) => {
                io.note(text);
                cli::usage_error_code(&texts)
            }
            // Help goes to stdout. A command group without a subcommand also exits with an error.
            None => {
                io.print(cli::help(&e, &texts));
                u8::from(e.use_stderr() && args.len() > 1)
            }
        }
    })
}

/// Runs a command, prints its error if it fails, and returns the exit code.
pub async fn run(context: &Context, verb: cli::Verb) -> u8 {
    finish(context, cmd::run(context, verb).await)
}

fn finish(context: &Context, result: error::Result<()>) -> u8 {
    context.io.done_waiting();
    match result {
        Ok(()) if context.flags.warnings_as_errors && context.io.warnings() > 0 => {
            let n = context.io.warnings();
            context
                .io
                .note(format!("error: {n} warning{} received", if n == 1 { "" } else { "s" }));
            1
        }
        Ok(()) => 0,
        Err(e) => {
            if !matches!(e, error::Error::Exit(_)) {
                context.io.note(e.to_string());
            }
            e.exit_code()
        }
    }
}
