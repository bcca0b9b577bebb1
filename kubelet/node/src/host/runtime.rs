//! The requirements for starting containers: cgroups, programs and overlayfs.

use super::Host;
use anyhow::{Result, bail, ensure};
use rkube_api::family::Family;
use rkube_kubelet::Cgroups;
use rkube_kubelet::host::overlay;
use rkube_net::cni;
use rkube_process::programs;

/// Programs, each with its package.
const NETWORK_PROGRAMS: [(&str, &str); 2] = [("ip", "iproute2"), ("nft", "nftables")];
const RUNTIME_PROGRAMS: [(&str, &str); 2] =
    [("containerd", "containerd"), ("containerd-shim-runc-v2", "containerd")];

pub fn try_cgroups(host: &Host) -> Result<()> {
    let root = &host.config.cgroup_root;
    if root.is_empty() {
        return Ok(());
    }
    let cgroups = Cgroups::detect()?;
    cgroups.check_controllers()?;
    cgroups.check_creation(root)
}

pub async fn try_cni_plugins(host: &Host) -> Result<()> {
    let Some(dir) = &host.config.managed_runtime_cni_dir else { return Ok(()) };
    cni::check_plugins(dir, host.families.has(Family::V6)).await
}

/// A file system that overlayfs rejects is no obstacle, because containerd then copies layers.
pub fn try_overlay(host: &Host) -> Result<()> {
    if host.containerd.is_some() {
        overlay::is_supported_in(&host.config.data_dir)?;
    }
    Ok(())
}

/// Some pods need runc even where crun is the default.
pub fn check_runc(host: &Host) -> Result<()> {
    if host.containerd.is_some() {
        require(("runc", "runc"))?;
    }
    Ok(())
}

pub fn check_programs(host: &Host) -> Result<()> {
    NETWORK_PROGRAMS.into_iter().try_for_each(require)?;
    let Some(containerd) = &host.containerd else { return Ok(()) };
    RUNTIME_PROGRAMS.into_iter().try_for_each(require)?;
    if let Some(crun) = containerd.crun() {
        ensure!(
            crun.exists(),
            "{} is gone; install the package crun, or restart rkube to use runc",
            crun.display()
        );
    }
    let dirs = host.config.managed_runtime_cni_dir.iter();
    for plugin in dirs.flat_map(|dir| cni::plugins(dir, host.families.has(Family::V6))) {
        ensure!(
            plugin.exists(),
            "the CNI plugin {} is missing; {}",
            plugin.display(),
            cni::INSTALL_REMEDY
        );
    }
    Ok(())
}

fn require((program, package): (&str, &str)) -> Result<()> {
    ensure!(programs::exists(program), "{program} is not in PATH; install the package {package}");
    Ok(())
}

pub fn check_containerd(host: &Host) -> Result<()> {
    let Some(containerd) = &host.containerd else { return Ok(()) };
    if containerd.is_outdated() {
        bail!(
            "containerd runs a program that has been replaced, and may be unable to start containers; restart rkube"
        );
    }
    ensure!(!containerd.lacks_socket(), "the socket of containerd has been deleted; restart rkube");
    Ok(())
}

pub async fn restart_containerd(host: &Host) -> Result<()> {
    let Some(containerd) = &host.containerd else { return Ok(()) };
    containerd.request_restart().await
}
