//! Restarts the process in place, for changes that only its startup handles.

use std::os::unix::process::CommandExt;
use std::process::Command;

/// Executes the program again with the same arguments. Containers are not affected. Returns only on failure.
pub fn restart(why: &str) {
    tracing::warn!("restarting: {why}");
    let program = std::env::current_exe();
    let error =
        program.map(|program| Command::new(program).args(std::env::args_os().skip(1)).exec());
    tracing::error!("failed to restart: {error:?}");
}
