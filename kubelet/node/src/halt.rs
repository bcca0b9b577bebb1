//! Halts a node: its containers get their stop signals and grace periods, and start again with the next agent.
//!
//! A running agent does that as at a shutdown, with hooks, in the order of priorities, and while it still serves DNS.
//! The containers that remain, because no agent ran or it did not finish, are stopped through the runtime.

use crate::containerd::Containerd;
use crate::external_runtime;
use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use rkube_cri::{Code, ContainerState, Runtime};
use rkube_kubelet::KubeletConfig;
use rkube_kubelet::host::processes;
use rkube_kubelet::pod::execution::lifecycle::signal_number;
use rkube_kubelet::pod::spec::labels::{GRACE, POD_NAME, POD_NAMESPACE, POD_UID, STOP_SIGNAL};
use rkube_kubelet::shutdown::HaltRequest;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long an agent may take beyond the longest grace period.
const AGENT_MARGIN: Duration = Duration::from_secs(30);
/// How long a halt may take before the pods that still run are named.
const NOTICE_DELAY: Duration = Duration::from_secs(2);
const DEFAULT_GRACE_SECONDS: u32 = 30;

/// A halt in progress.
pub struct Halt {
    dir: PathBuf,
    /// `None` if the node has no directory.
    _request: Option<HaltRequest>,
}

/// A container that runs, and how it is stopped.
struct Running {
    id: String,
    /// `NAMESPACE/NAME`
    pod: String,
    /// `None` stands for the image's stop signal.
    signal: Option<u32>,
    grace_seconds: u32,
}

impl Halt {
    /// Makes the agent of the node in `dir` halt its pods when it receives SIGTERM.
    pub fn request(dir: &Path) -> Result<Self> {
        let request = match HaltRequest::create(dir) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            created => Some(created.context("failed to request that the node stops its pods")?),
        };
        Ok(Halt { dir: dir.to_owned(), _request: request })
    }

    pub async fn has_containers(&self) -> Result<bool> {
        Ok(!self.running().await?.is_empty())
    }

    /// How long the agent may take to exit.
    pub async fn agent_timeout(&self) -> Result<Duration> {
        let longest = self.running().await?.iter().map(|container| container.grace_seconds).max();
        Ok(Duration::from_secs(longest.unwrap_or(0).into()) + AGENT_MARGIN)
    }

    /// Runs `work`. If that is slow, passes a line with the pods that still run to `notify`.
    pub async fn with_notice<T>(&self, work: impl Future<Output = T>, notify: impl Fn(&str)) -> T {
        let notice = async {
            tokio::time::sleep(NOTICE_DELAY).await;
            if let Ok(running) = self.running().await
                && !running.is_empty()
            {
                notify(&describe(&running));
            }
            std::future::pending().await
        };
        tokio::select! {
            outcome = work => outcome,
            never = notice => never,
        }
    }

    /// Stops the containers that still run. No agent may be running, because it would start them again.
    pub async fn stop_remaining(&self) -> Result<()> {
        let running = self.running().await?;
        stop(&self.runtime(), &running).await
    }

    fn managed_socket(&self) -> PathBuf {
        Containerd::new(self.dir.join("containerd"), Vec::new()).socket()
    }

    fn runtime(&self) -> rkube_cri::Containerd {
        let external = external_runtime::recorded_socket(&self.dir);
        let socket = external.unwrap_or_else(|| self.managed_socket());
        rkube_cri::Containerd::new(&socket.to_string_lossy())
    }

    async fn running(&self) -> Result<Vec<Running>> {
        let config = KubeletConfig { data_dir: self.dir.clone(), ..KubeletConfig::default() };
        match list_running(&self.runtime(), &config.pods_dir()).await {
            Err(error) if error.code == Code::Unavailable => {
                // The containers of an unreachable external runtime are not killed either.
                let socket = self.managed_socket();
                let has_shims =
                    processes::all()?.iter().any(|process| process.shim_of(&socket).is_some());
                ensure!(!has_shims, "containers are running, but containerd is not");
                Ok(Vec::new())
            }
            listed => listed.context("failed to list the node's containers"),
        }
    }
}

/// The running containers of the pods that have a directory in `pods`. An external runtime may have others.
async fn list_running(runtime: &dyn Runtime, pods: &Path) -> rkube_cri::Result<Vec<Running>> {
    let mut running = Vec::new();
    for container in runtime.list_containers().await? {
        let label = |key: &str| container.labels.get(key).map_or("", String::as_str);
        let is_own = !label(POD_UID).is_empty() && pods.join(label(POD_UID)).exists();
        if !is_own || container.state != ContainerState::Running {
            continue;
        }
        let grace = container.annotations.get(GRACE).and_then(|seconds| seconds.parse().ok());
        running.push(Running {
            id: container.id.clone(),
            pod: format!("{}/{}", label(POD_NAMESPACE), label(POD_NAME)),
            signal: container.annotations.get(STOP_SIGNAL).and_then(|name| signal_number(name)),
            grace_seconds: grace.unwrap_or(DEFAULT_GRACE_SECONDS),
        });
    }
    Ok(running)
}

/// Stops all containers concurrently. A failure to stop one does not shorten the time of the others.
async fn stop(runtime: &dyn Runtime, running: &[Running]) -> Result<()> {
    let stops = running.iter().map(async |container| {
        let grace_seconds = container.grace_seconds.into();
        let request = || runtime.stop_container(&container.id, container.signal, grace_seconds);
        let mut stopped = request().await;
        // containerd fails with `ttrpc: closed` if the container's shim ends during the request.
        if stopped.is_err() {
            stopped = request().await;
        }
        stopped.with_context(|| format!("failed to stop a container of pod {}", container.pod))
    });
    join_all(stops).await.into_iter().collect()
}

fn describe(running: &[Running]) -> String {
    let pods: BTreeMap<&str, u32> =
        running.iter().map(|container| (&*container.pod, container.grace_seconds)).collect();
    let pods: Vec<String> =
        pods.iter().map(|(pod, seconds)| format!("{pod} (up to {seconds} s)")).collect();
    format!("waiting for {}", pods.join(", "))
}
