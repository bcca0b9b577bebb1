//! `completion`, `options`, and `__complete`, which the shell completion scripts call on each Tab.

mod candidates;
mod line;
mod wanted;

use crate::cli;
use line::Line;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::io::Io;
use std::ffi::OsString;
use wanted::Wanted;

/// How long completion waits for the server, unless the line has a `--request-timeout`.
const REQUEST_TIMEOUT: &str = "2s";

// Cobra's directives to the shell.
const NO_SPACE: u8 = 2;
const NO_FILES: u8 = 4;

/// Output shell completion code.
#[derive(clap::Args, Debug)]
#[command(after_help = "Run one of these, or add it to the shell's startup file:
  bash  source <(rkubectl completion bash)
  zsh   source <(rkubectl completion zsh)    # after compinit
  fish  rkubectl completion fish | source

To complete an alias k in bash: complete -F _rkubectl k")]
pub struct CompletionArgs {
    /// Shell to print the script for: bash, zsh or fish
    shell: Option<String>,
}

pub fn run(ctx: &Context, args: &CompletionArgs) -> Result<()> {
    let script = match args.shell.as_deref() {
        None => {
            return Err(Error::Plain(
                "error: Shell not specified.\nSee 'rkubectl completion -h' for help and examples"
                    .into(),
            ));
        }
        Some("bash") => include_str!("rkubectl.bash"),
        Some("zsh") => include_str!("rkubectl.zsh"),
        Some("fish") => include_str!("rkubectl.fish"),
        Some(other) => {
            return Err(Error::Plain(format!(
                "error: Unsupported shell type {other:?}.\nSee 'rkubectl completion -h' for help and examples"
            )));
        }
    };
    ctx.io.print(script);
    Ok(())
}

/// Prints the completions of the last word as kubectl does: one candidate per line, its description after a tab, and
/// finally `:DIRECTIVE`. A source that fails gives no candidates.
pub async fn complete(words: &[OsString], io: &Io) {
    let words: Vec<String> = words.iter().map(|w| w.to_string_lossy().into_owned()).collect();
    let mut root = cli::command();
    root.build();
    let line = Line::read(&root, &words);
    let wanted = wanted::at(&line);
    let mut found = Vec::new();
    if let Some(mut flags) = line.global_flags() {
        flags.request_timeout.get_or_insert_with(|| REQUEST_TIMEOUT.into());
        // Discard warnings, which would corrupt the line that is being typed.
        let (silent_io, ..) = Io::memory("");
        let ctx = Context::new(flags, silent_io);
        for source in &wanted {
            found.extend(candidates::of(&ctx, &line, source).await.unwrap_or_default());
        }
    }
    // Some kinds allow any name, including one with terminal control characters.
    found.retain(|c| c.word.starts_with(line.partial) && !c.word.contains(char::is_control));
    found.sort();
    found.dedup();
    for candidate in &found {
        let tab = if candidate.help.is_empty() { "" } else { "\t" };
        io.line(format!("{}{tab}{}", candidate.word, candidate.help));
    }
    let unfinished = matches!(&found[..], [only] if only.word.ends_with(['/', '=', ':']));
    let space = if unfinished { NO_SPACE } else { 0 };
    let files = if wanted.contains(&Wanted::Files) { 0 } else { NO_FILES };
    io.line(format!(":{}", space | files));
}

pub fn options(ctx: &Context) -> Result<()> {
    ctx.io.line("The following options can be passed to any command:\n");
    for arg in cli::command().get_arguments().filter(|a| a.is_global_set() && !a.is_hide_set()) {
        let short = arg.get_short().map_or("    ".to_owned(), |c| format!("-{c}, "));
        let long = arg.get_long().unwrap_or("");
        let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        ctx.io.line(format!("    {short}--{long}:\n\t{help}\n"));
    }
    Ok(())
}
