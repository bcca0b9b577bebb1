//! Checks the host prerequisites for starting pods. The container runtime reports ready even if they are missing.

use crate::context::Context;
use crate::overlay;
use anyhow::{Result, bail};
use rkube_api::family::Family;
use rkube_net::cni;
use rkube_process::programs;

/// Checks cgroups, the OCI runtime, the CNI plugins and overlayfs. The error states the cause and the remedy.
pub async fn check(context: &Context) -> Result<()> {
    let config = &context.config;
    if !config.cgroup_root.is_empty() {
        context.cgroups.check_controllers()?;
        context.cgroups.check_creation(&config.cgroup_root)?;
    }
    // An external runtime configures its own OCI runtime and plugin directory.
    if let Some(dir) = &config.managed_runtime_cni_dir {
        // Some pods need runc even where crun is the default.
        let path = std::env::var_os("PATH").unwrap_or_default();
        if programs::find(&path, "runc").is_none() {
            bail!("runc is not in PATH; install the package runc");
        }
        cni::check_plugins(dir, config.node_ip.is_some_and(|ips| ips.has(Family::V6))).await?;
        // A file system that overlayfs rejects is no obstacle, because containerd then copies layers.
        overlay::is_supported_in(&config.data_dir)?;
    }
    Ok(())
}
