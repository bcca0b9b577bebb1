//! Removes a node's containers, mounts and network from its machine.

use crate::containerd::Containerd;
use crate::external_runtime;
use crate::files::NodeFiles;
use anyhow::{Context, Result};
use rkube_kubelet::leftovers::{Machine, Stopped};
use rkube_kubelet::logs::var_log;
use rkube_kubelet::{KubeletConfig, as_slice};
use rkube_net::cni;
use std::path::Path;

/// Stops the containers of the node whose data is in `dir`, if there was one, and removes their resources from the
/// machine. With `forget`, also removes their sandboxes from an external runtime. Returns a description of each step
/// taken.
pub async fn clear_node(dir: &Path, cgroup_root: &str, forget: bool) -> Result<Vec<String>> {
    let config = KubeletConfig { data_dir: dir.to_owned(), ..KubeletConfig::default() };
    let membership = NodeFiles::new(dir).membership().ok().flatten();
    let dns = membership.as_ref().map_or(config.cluster_dns[0], |m| m.cluster_dns);
    let pods = membership.map(|m| m.cluster_cidr);
    crate::ingress::kill_proxies(dir)?;
    let mut done = Vec::new();
    let mut roots = vec![cgroup_root.to_owned()];
    if let Some(socket) = external_runtime::recorded_socket(dir) {
        done.extend(
            stop_in_external_runtime(&socket.to_string_lossy(), &config.pods_dir(), forget).await?,
        );
        roots.extend(as_slice(cgroup_root));
    }
    for cgroup_root in roots {
        let machine = Machine::of_config(&KubeletConfig { cgroup_root, ..config.clone() })?;
        let stopped = tokio::task::spawn_blocking(move || machine.stop_all()).await?;
        done.extend(describe(stopped.context("failed to stop the node's containers")?));
    }
    let logs = var_log::withdraw(&config, Path::new(var_log::ROOT));
    let logs = logs.context("failed to unmount container logs")?;
    done.extend(logs.iter().map(|path| format!("unmounted {}", path.display())));
    let network = rkube_net::teardown::remove(dns, pods).await;
    let network = network.context("failed to tear down the pod network")?;
    done.extend(network.into_iter().map(|what| format!("removed {what}")));
    let ipam_dir = Containerd::new(dir.join("containerd"), Vec::new()).ipam_dir();
    if cni::remove(Path::new(cni::DEFAULT_CONF_DIR), &ipam_dir)? {
        done.push(format!("removed the pod network from {}", cni::DEFAULT_CONF_DIR));
    }
    Ok(done)
}

async fn stop_in_external_runtime(
    socket: &str,
    pods: &Path,
    forget: bool,
) -> Result<Option<String>> {
    match external_runtime::stop_pods(&rkube_cri::Containerd::new(socket), pods, forget).await {
        Ok(count) => {
            Ok((count > 0).then(|| format!("stopped {count} pods of the runtime at {socket}")))
        }
        // The runtime may already have been uninstalled.
        Err(error) if error.code == rkube_cri::Code::Unavailable => Ok(Some(format!(
            "the container runtime at {socket} is unreachable: any pods that it left running keep running"
        ))),
        Err(error) => Err(error).context("failed to stop the node's pods"),
    }
}

fn describe(stopped: Stopped) -> Vec<String> {
    let Stopped { processes, mounts, pods } = stopped;
    let counts = [
        (processes, "ended", "processes of containerd and containers"),
        (mounts, "removed", "mounts"),
        (pods, "removed", "pods' cgroups"),
    ];
    let counts = counts.into_iter().filter(|(count, ..)| *count > 0);
    counts.map(|(count, verb, what)| format!("{verb} {count} {what}")).collect()
}
