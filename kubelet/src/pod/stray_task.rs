//! Deletes a containerd task that the CRI no longer tracks.
//!
//! After an interrupted `StartContainer`, containerd can report a container as exited although its task exists. It then
//! rejects every removal of the container and its sandbox, and no CRI call deletes the task.

use std::time::Duration;
use tokio::process::Command;

/// The timeout for killing and deleting the task.
const DELETE_TIMEOUT: Duration = Duration::from_secs(10);

/// Kills and deletes the task that `removal_error` names, if any. The container is being removed in any case.
pub async fn delete(endpoint: &str, removal_error: &str) {
    let Some((_, rest)) = removal_error.split_once("cannot delete running task ") else { return };
    let id = rest.split(|letter: char| !letter.is_ascii_hexdigit()).next().unwrap_or_default();
    let mut ctr = Command::new("ctr");
    ctr.args(["--address", endpoint, "--namespace", "k8s.io", "task", "delete", "--force", id]);
    let error = match tokio::time::timeout(DELETE_TIMEOUT, ctr.kill_on_drop(true).output()).await {
        Ok(Ok(output)) if output.status.success() => return,
        Ok(Ok(output)) => rkube_process::child::failure(&output),
        Ok(Err(error)) => error.to_string(),
        Err(elapsed) => elapsed.to_string(),
    };
    tracing::warn!(
        error,
        container = id,
        "failed to delete the task of an exited container with ctr"
    );
}
