//! Runs the command of `rkube up --simulate -- COMMAND` against the cluster.

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitCode;

/// Returns the command's exit code as a shell would. Sends it SIGTERM when `stop` completes.
pub async fn run(
    program: &OsString,
    arguments: &[OsString],
    kubeconfig: &Path,
    stop: impl Future<Output = ()>,
) -> Result<ExitCode> {
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).env("KUBECONFIG", kubeconfig).kill_on_drop(true);
    let mut child =
        command.spawn().with_context(|| format!("failed to run {}", program.display()))?;
    let status = tokio::select! {
        status = child.wait() => status,
        () = stop => {
            if let Some(pid) = child.id() {
                let _ = kill(Pid::from_raw(pid as i32), Signal::SIGTERM);
            }
            child.wait().await
        }
    }?;
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    Ok(code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from))
}
