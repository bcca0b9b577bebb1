//! Deletes a containerd task that the CRI no longer tracks.
//!
//! After an interrupted `StartContainer`, containerd can report a container as exited although its task exists. It then
//! rejects every removal of the container and its sandbox, and no CRI call deletes the task.

use crate::images::ctr;
use std::path::Path;
use std::time::Duration;

/// The timeout for killing and deleting the task.
const DELETE_TIMEOUT: Duration = Duration::from_secs(10);

/// Kills and deletes the task that `removal_error` names, if any. The container is being removed in any case.
pub async fn delete(endpoint: &str, removal_error: &str) {
    let Some((_, rest)) = removal_error.split_once("cannot delete running task ") else { return };
    let id = rest.split(|letter: char| !letter.is_ascii_hexdigit()).next().unwrap_or_default();
    let args = ["delete", "--force", id];
    let deletion = ctr::run(Path::new(endpoint), "task", &args);
    let error = match tokio::time::timeout(DELETE_TIMEOUT, deletion).await {
        Ok(Ok(_)) => return,
        Ok(Err(error)) => error.to_string(),
        Err(elapsed) => elapsed.to_string(),
    };
    tracing::warn!(
        error,
        container = id,
        "failed to delete the task of an exited container with ctr"
    );
}
