//! An external containerd, which the administrator configures and starts, and which may have other clients.

use anyhow::{Context, Result};
use rkube_cri::{Containerd, Runtime};
use rkube_kubelet::as_slice;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

/// A symlink in the node's directory that points to the socket, so that cleanup works without the node's flags.
const LINK: &str = "runtime.sock";
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Records which runtime the node with this directory uses; `None` for the managed containerd.
pub fn record_socket(dir: &Path, socket: Option<&Path>) -> io::Result<()> {
    let link = dir.join(LINK);
    if link.is_symlink() {
        fs::remove_file(&link)?;
    }
    socket.map_or(Ok(()), |socket| std::os::unix::fs::symlink(std::path::absolute(socket)?, link))
}

/// The recorded socket.
pub fn recorded_socket(dir: &Path) -> Option<PathBuf> {
    fs::read_link(dir.join(LINK)).ok()
}

/// Waits for the runtime, and returns the pods' root cgroup in the form that its cgroup driver expects.
pub async fn cgroup_root(socket: &Path, root: &str) -> Result<String> {
    let runtime = Containerd::new(&socket.to_string_lossy());
    loop {
        match runtime.has_systemd_cgroups().await {
            Ok(false) => return Ok(root.to_owned()),
            Ok(true) => {
                return as_slice(root)
                    .context("--cgroup-root: a runtime with SystemdCgroup needs a name");
            }
            Err(error) => {
                tracing::warn!(%error, "cannot query the container runtime at {}, will retry", socket.display())
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Stops the sandboxes of the pods that have a directory in `pods`, and with `forget` removes them. Returns how many
/// were running.
pub async fn stop_pods(
    runtime: &dyn Runtime,
    pods: &Path,
    forget: bool,
) -> rkube_cri::Result<usize> {
    let mut sandboxes = runtime.list_sandboxes().await?;
    sandboxes.retain(|sandbox| !sandbox.uid.is_empty() && pods.join(&sandbox.uid).exists());
    for sandbox in &sandboxes {
        runtime.stop_sandbox(&sandbox.id).await?;
        if forget {
            runtime.remove_sandbox(&sandbox.id).await?;
        }
    }
    Ok(sandboxes.iter().filter(|sandbox| sandbox.ready).count())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_cri::config::{PodSandboxConfig, PodSandboxMetadata};
    use rkube_cri::{FakeRuntime, Script};

    #[test]
    fn last_runtime_socket_is_recorded() {
        let dir = tempfile::tempdir().unwrap();
        for socket in [Some(dir.path().join("a")), Some(dir.path().join("b")), None] {
            record_socket(dir.path(), socket.as_deref()).unwrap();
            assert_eq!(recorded_socket(dir.path()), socket);
        }
    }

    #[tokio::test]
    async fn pods_of_other_clients_keep_running() {
        let pods = tempfile::tempdir().unwrap();
        let runtime = FakeRuntime::new(Script::default());
        fs::create_dir(pods.path().join("ours")).unwrap();
        for uid in ["ours", "theirs"] {
            let metadata = Some(PodSandboxMetadata { uid: uid.into(), ..Default::default() });
            runtime
                .run_sandbox(&PodSandboxConfig { metadata, ..Default::default() }, "")
                .await
                .unwrap();
        }
        assert_eq!(stop_pods(&runtime, pods.path(), false).await.unwrap(), 1);
        assert_eq!(runtime.list_sandboxes().await.unwrap().len(), 2);
        assert_eq!(stop_pods(&runtime, pods.path(), true).await.unwrap(), 0);
        let left = runtime.list_sandboxes().await.unwrap();
        assert_eq!(
            Vec::from_iter(left.iter().map(|s| (s.uid.as_str(), s.ready))),
            [("theirs", true)]
        );
    }
}
