//! The default data directory of a user other than root.

use clap::Command;
use std::path::Path;

/// The commands that run a machine's service, for which the user's directory is never the default.
const SERVICES: [&str; 2] = ["server", "agent"];
/// The commands that create the user's directory, or check that they could.
const CREATORS: [&str; 2] = ["up", "doctor"];

/// Replaces the default of `--data-dir`. Commands that act on a cluster keep the system's directory until the user has
/// one, so that their errors point to a missing `sudo`.
pub fn apply(root: Command) -> Command {
    let Some(dir) = rkube_admin::args::user_data_dir() else { return root };
    let exists = dir.exists();
    root.mut_subcommands(|command| {
        let name = command.get_name();
        if CREATORS.contains(&name) || exists && !SERVICES.contains(&name) {
            with_default(command, &dir)
        } else {
            command
        }
    })
}

fn with_default(command: Command, dir: &Path) -> Command {
    let command = command.mut_args(|arg| match arg.get_long() {
        Some("data-dir") => arg.default_value(dir.as_os_str().to_owned()),
        _ => arg,
    });
    command.mut_subcommands(|command| with_default(command, dir))
}
