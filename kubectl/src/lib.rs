//! rkubectl: kubectl's verbs, flags and output for rkube and any Kubernetes cluster.
//!
//! A run is: parse the command line ([`cli`]), turn arguments and files into objects
//! ([`resource`], [`manifest`]), talk to the server ([`client`]), print ([`printers`]). Objects stay
//! `serde_json::Value` all the way, so nothing that this program doesn't know is lost.

mod archive;
pub mod cli;
pub mod client;
mod cmd;
pub mod context;
mod describe;
mod discovery;
pub mod duration;
pub mod error;
mod fetch;
pub mod flags;
pub mod io;
mod kubeconfig;
mod kustomize;
mod manifest;
mod platform;
mod pods;
mod printers;
mod progress;
mod resource;
mod stream;
mod threeway;
mod why;

use context::Context;
use io::Io;
use std::ffi::OsString;
use std::process::ExitCode;

/// The whole program: runs a command line with the process's streams.
pub fn main(args: Vec<OsString>) -> ExitCode {
    rkube_transport::crypto::install();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => {
            eprintln!("error: failed to start the async runtime: {e}");
            return ExitCode::FAILURE;
        }
    };
    let code = runtime.block_on(run_line(args));
    // A blocked read of stdin must not hold up the end.
    runtime.shutdown_background();
    ExitCode::from(code)
}

async fn run_line(args: Vec<OsString>) -> u8 {
    let io = Io::process();
    if args.get(1).is_some_and(|verb| verb == "__complete") {
        cmd::completion::complete(&args[2..], &io).await;
        return 0;
    }
    if let Some(e) = cli::unknown_verb(&args).then(|| cmd::plugin::become_plugin(&args)).flatten() {
        io.note(format!("error: {e}"));
        return 1;
    }
    match parse(&args, &io) {
        Ok(cli) => {
            let context = Context::new(cli.global.clone(), io);
            run(&context, cli.verb).await
        }
        Err(code) => code,
    }
}

/// Reads a command line; what is wrong with it, or the help it asks for, is printed already.
pub fn parse(args: &[OsString], io: &Io) -> Result<cli::Cli, u8> {
    cli::parse(args.iter().cloned()).map_err(|e| {
        let texts: Vec<String> = args.iter().map(|a| a.to_string_lossy().into_owned()).collect();
        match cli::explain_usage_error(&e, &texts) {
            Some(text) => {
                io.note(text);
                1
            }
            // Help goes to stdout; it is a failure where a verb of verbs stands alone.
            None => {
                io.print(e.to_string());
                u8::from(e.use_stderr() && args.len() > 1)
            }
        }
    })
}

/// Runs a verb, prints its failure, gives the exit code.
pub async fn run(context: &Context, verb: cli::Verb) -> u8 {
    let result = cmd::run(context, verb).await;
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
            e.code()
        }
    }
}
