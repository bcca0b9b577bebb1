//! Restarts the process in place, for changes that only its startup handles.

use rkube_kubelet::host::processes::DELETED_SUFFIX;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Executes the program again with the same arguments. Containers are not affected. Returns only on failure.
pub fn restart(why: &str) {
    tracing::warn!("restarting: {why}");
    // After an upgrade of the package, the path has a suffix.
    let program = std::env::current_exe()
        .map(|path| path.to_string_lossy().trim_end_matches(DELETED_SUFFIX).to_owned());
    let error =
        program.map(|program| Command::new(program).args(std::env::args_os().skip(1)).exec());
    tracing::error!("failed to restart: {error:?}");
}
