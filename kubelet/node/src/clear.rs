//! Takes a node off its machine.

use crate::containerd::Containerd;
use crate::files::NodeFiles;
use anyhow::{Context, Result};
use rkube_kubelet::KubeletConfig;
use rkube_kubelet::leftovers::{Machine, Stopped};
use rkube_net::cni;
use std::path::Path;

/// Ends the containers of the node that keeps its data in `dir`, if there was one, and takes what
/// belongs to them off the machine. Says what there was.
pub async fn clear_node(dir: &Path, cgroup_root: &str) -> Result<Vec<String>> {
    let config = KubeletConfig {
        data_dir: dir.to_owned(),
        cgroup_root: cgroup_root.to_owned(),
        ..KubeletConfig::default()
    };
    let membership = NodeFiles::new(dir).membership().ok().flatten();
    let dns = membership.as_ref().map_or(config.cluster_dns[0], |m| m.cluster_dns);
    let pods = membership.map(|m| m.cluster_cidr);
    let machine = Machine::of_config(&config);
    let stopped = tokio::task::spawn_blocking(move || machine.stop_all()).await?;
    let mut done = told(stopped.context("ending the node's containers")?);
    let network = rkube_net::teardown::remove(dns, pods).await;
    let network = network.context("taking the pod network down")?;
    done.extend(network.into_iter().map(|what| format!("removed {what}")));
    let ipam_dir = Containerd::new(dir.join("containerd"), Vec::new()).ipam_dir();
    if cni::remove(Path::new(cni::STOCK_CONF_DIR), &ipam_dir)? {
        done.push(format!("removed the pod network from {}", cni::STOCK_CONF_DIR));
    }
    Ok(done)
}

fn told(stopped: Stopped) -> Vec<String> {
    let Stopped { processes, mounts, pods } = stopped;
    let counts = [
        (processes, "ended", "processes of containerd and containers"),
        (mounts, "removed", "mounts"),
        (pods, "removed", "pods' cgroups"),
    ];
    let counts = counts.into_iter().filter(|(count, ..)| *count > 0);
    counts.map(|(count, verb, what)| format!("{verb} {count} {what}")).collect()
}
