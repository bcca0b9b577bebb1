//! Shell completion scripts and man pages, generated from the command-line definitions.

use crate::cli::Cli;
use anyhow::{Context, Result};
use clap::CommandFactory;
use clap_complete::Shell;
use std::io::Write;
use std::path::Path;

/// Prints a shell's completion script.
pub fn completion(shell: Shell) -> Result<()> {
    // Generate into a buffer, because the generator panics when a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "rkube", &mut script);
    Ok(std::io::stdout().write_all(&script)?)
}

/// Writes a man page for each command of both binaries.
pub fn man_pages(dir: &Path) -> Result<()> {
    [Cli::command(), rkube_kubectl::cli::command()]
        .into_iter()
        .try_for_each(|command| clap_mangen::generate_to(command, dir))
        .with_context(|| format!("failed to write man pages to {}", dir.display()))
}
