//! The CNI configuration that containerd reads: a veth pair for each pod, and IPs from the node's pod CIDR.

use crate::command::NetError;
use anyhow::{Context as _, Result, anyhow, bail};
use ipnet::IpNet;
use rkube_api::family::{Dual, Family};
use rkube_process::file;
use rkube_process::programs::RUN_TIMEOUT;
use serde_json::json;
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// The default CNI configuration directory of container runtimes.
pub const DEFAULT_CONF_DIR: &str = "/etc/cni/net.d";
/// The plugin directories of Debian, of Fedora, SUSE and Alpine, and of the upstream release.
pub const PLUGIN_DIRS: [&str; 3] = ["/usr/lib/cni", "/usr/libexec/cni", "/opt/cni/bin"];
pub const INSTALL_REMEDY: &str = "install release 0.8 or later of the CNI plugins (the package containernetworking-plugins) in that directory";
pub const CONFLIST_FILE: &str = "10-rkube.conflist";
/// The version of the specification. Plugins support it from release 0.8 on; 1.0.0 requires release 1.0
/// and adds nothing that this configuration uses.
const SPEC_VERSION: &str = "0.4.0";

/// The directory in which this machine has the plugins.
pub fn plugin_dir() -> Option<&'static str> {
    PLUGIN_DIRS.into_iter().find(|dir| Path::new(dir).join("ptp").exists())
}

/// Checks that `dir` has every plugin that pods need, in a release that accepts [`conflist`]. The error gives the cause
/// and the remedy.
pub async fn check_plugins(dir: &Path, has_ipv6: bool) -> Result<()> {
    for plugin in plugins(dir, has_ipv6) {
        let shown = plugin.display();
        let checked = tokio::time::timeout(RUN_TIMEOUT, check_plugin(&plugin)).await;
        let Ok(checked) = checked else {
            bail!(
                "the CNI plugin {shown} has not responded within {RUN_TIMEOUT:?}; check whether the machine or its disk \
                 is overloaded"
            );
        };
        checked.map_err(|cause| anyhow!("the CNI plugin {shown} {cause:#}; {INSTALL_REMEDY}"))?;
    }
    Ok(())
}

/// The files of the plugins that pods need.
pub fn plugins(dir: &Path, has_ipv6: bool) -> Vec<PathBuf> {
    let names = ["ptp", "host-local", "loopback"].into_iter().chain(has_ipv6.then_some("tuning"));
    names.map(|name| dir.join(name)).collect()
}

async fn check_plugin(plugin: &Path) -> Result<()> {
    let mut command = Command::new(plugin);
    command.env("CNI_COMMAND", "VERSION").stdin(std::process::Stdio::null()).kill_on_drop(true);
    let output = command.output().await.context("cannot be run")?;
    if !output.status.success() {
        bail!("failed: {}", rkube_process::child::failure(&output));
    }
    let response: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    match response["supportedVersions"].as_array() {
        Some(versions) if versions.contains(&SPEC_VERSION.into()) => Ok(()),
        _ => Err(anyhow!("does not support version {SPEC_VERSION} of the CNI specification")),
    }
}

/// The name of a node's network, and of its directory for IPAM.
pub fn network_name(node: &str) -> String {
    format!("rkube-{node}")
}

/// The network configuration list of a node.
///
/// Each pod has a separate veth pair and route, so that traffic between pods passes through the node's rules.
///
/// No `ipMasq` and no `portmap`: they cost 40 to 210 ms per pod and hide the pod IPs. The rules of [`crate::nft`] do
/// their work once per node.
pub fn conflist(node: &str, pod_cidrs: Dual<IpNet>, mtu: u32, ipam_dir: &Path) -> String {
    let range = |range: IpNet| json!([{"subnet": range}]);
    let route = |range: IpNet| json!({"dst": IpNet::new_assert(range.addr(), 0).trunc()});
    let mut plugins = Vec::new();
    if pod_cidrs.has(Family::V6) {
        // Duplicate address detection would delay each pod by two seconds. `tuning` cannot be the first plugin.
        plugins.push(json!({"type": "loopback"}));
        plugins
            .push(json!({"type": "tuning", "sysctl": {"net.ipv6.conf.default.accept_dad": "0"}}));
    }
    plugins.push(json!({
        "type": "ptp",
        "mtu": mtu,
        "ipam": {
            "type": "host-local",
            "dataDir": ipam_dir,
            "ranges": Vec::from_iter(pod_cidrs.iter().map(range)),
            "routes": Vec::from_iter(pod_cidrs.iter().map(route)),
        },
    }));
    let list = json!({"cniVersion": SPEC_VERSION, "name": network_name(node), "plugins": plugins});
    format!("{list:#}\n")
}

/// Writes the configuration list into `conf_dir` unless it is unchanged. containerd watches the directory and notices
/// only a rename inside it.
pub fn write(conf_dir: &Path, content: &str) -> Result<(), NetError> {
    let target = conf_dir.join(CONFLIST_FILE);
    let failed = |source| NetError::File { path: target.display().to_string(), source };
    std::fs::create_dir_all(conf_dir).map_err(failed)?;
    file::update(&target, content.as_bytes(), file::PUBLIC).map_err(failed)
}

/// Removes the configuration list from `conf_dir` if it belongs to the node with this IPAM directory. Returns whether
/// it did.
pub fn remove(conf_dir: &Path, ipam_dir: &Path) -> Result<bool, NetError> {
    let file = conf_dir.join(CONFLIST_FILE);
    let is_ours = std::fs::read_to_string(&file)
        .is_ok_and(|text| text.contains(&json!(ipam_dir).to_string()));
    if is_ours {
        std::fs::remove_file(&file)
            .map_err(|source| NetError::File { path: file.display().to_string(), source })?;
    }
    Ok(is_ours)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflist_contains_pod_cidr_and_is_written_once() {
        let dir = tempfile::tempdir().unwrap();
        let text = conflist("n1", "10.42.3.0/24".parse().unwrap(), 1500, &dir.path().join("ipam"));
        let value: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(value["plugins"][0]["ipam"]["ranges"][0][0]["subnet"], "10.42.3.0/24");
        write(dir.path(), &text).unwrap();
        let file = dir.path().join("10-rkube.conflist");
        let first = std::fs::metadata(&file).unwrap().modified().unwrap();
        write(dir.path(), &text).unwrap();
        assert_eq!(std::fs::metadata(&file).unwrap().modified().unwrap(), first);
        assert!(!dir.path().join("10-rkube.conflist.new").exists());
        assert!(!remove(dir.path(), Path::new("/of/another/node")).unwrap() && file.exists());
        assert!(remove(dir.path(), &dir.path().join("ipam")).unwrap() && !file.exists());
    }
}
