//! Runs containerd's `ctr` for the operations that the CRI lacks.

use std::io;
use std::path::Path;
use std::process::{Output, Stdio};
use tokio::process::Command;

/// A subcommand of `ctr GROUP` in the CRI's namespace. Dropping it kills the process.
pub fn command(socket: &Path, group: &str, args: &[&str]) -> Command {
    let mut command = Command::new("ctr");
    command.arg("--address").arg(socket).args(["--namespace", "k8s.io", group]).args(args);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

/// Runs a subcommand of `ctr GROUP` and returns its output.
pub async fn run(socket: &Path, group: &str, args: &[&str]) -> io::Result<String> {
    let output = command(socket, group, args).output().await;
    stdout(&output.map_err(|e| io::Error::new(e.kind(), format!("failed to run ctr: {e}")))?)
}

/// The flag that selects the CRI's snapshotter, for subcommands that unpack an image. It is absent while the CRI is
/// starting; the CRI then unpacks the image again if it uses another snapshotter than `ctr`.
pub async fn snapshotter_flag(socket: &Path) -> Option<String> {
    let snapshotter = rkube_cri::Containerd::new(&socket.to_string_lossy()).snapshotter().await;
    Some(format!("--snapshotter={}", snapshotter.ok()?))
}

/// The standard output of a successful run, or the cause of its failure.
pub fn stdout(output: &Output) -> io::Result<String> {
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(io::Error::other(rkube_process::child::failure(output)))
    }
}
