//! Removes what `rkube up` leaves on the host if it cannot clean up: the bridge, the nftables rules, the pods' cgroups
//! and the devices of their volumes. Processes, mounts and namespaces end with `rkube up`.

use crate::names::Names;
use anyhow::Result;
use rkube_api::family::Family;
use rkube_kubelet::storage::local::detach_below;
use rkube_net::command::{ip_json, nft, run, tables};
use rkube_net::family::FamilyKeywords;
use rkube_net::firewall::{Allow, revoke};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Removes all leftovers and returns a description of each.
pub async fn remove(names: &Names) -> Result<Vec<String>> {
    let mut done: Vec<String> =
        remove_links(names).await?.iter().map(|link| format!("removed device {link}")).collect();
    let _ = std::fs::remove_file(names.control_socket());
    let table = names.table();
    let there = tables().await?;
    for table in Family::ALL.map(|family| family.table(&table)).iter().filter(|t| there.contains(t))
    {
        nft(&format!("delete table {table}\n")).await?;
        done.push(format!("removed rules of table {table}"));
    }
    if revoke(&table, &[Allow::By(names.bridge(), Family::V4)]).await? {
        done.push("removed our rules from this machine's firewall".into());
    }
    let cgroup = names.cgroup(None);
    if remove_cgroup(&cgroup).await {
        done.push(format!("removed cgroup {cgroup}"));
    }
    let dir = names.data_dir().to_owned();
    let devices = tokio::task::spawn_blocking(move || detach_below(&dir)).await??;
    if devices > 0 {
        done.push(format!("detached {devices} devices of volumes"));
    }
    Ok(done)
}

/// Removes the bridge and the nodes' veths. The kernel also removes a veth with its namespace, but only after a delay.
async fn remove_links(names: &Names) -> Result<Vec<String>> {
    // `/sys/class/net` may show the devices of another network namespace.
    let links = ip_json(&["link", "show"]).await?;
    let ours = links.as_array().into_iter().flatten().filter_map(|link| link["ifname"].as_str());
    let ours: Vec<String> =
        ours.filter(|link| link.starts_with(&names.bridge())).map(String::from).collect();
    for link in &ours {
        remove_link(link).await;
    }
    Ok(ours)
}

/// Removes a link. It is not an error if the link has already disappeared.
pub async fn remove_link(link: &str) {
    if let Err(error) = run("ip", &["link", "delete", link], "").await {
        tracing::debug!(%error, link, "failed to remove link");
    }
}

/// Removes a cgroup and its descendants in every hierarchy, and returns whether it existed. Retries, because the kernel
/// releases a cgroup only shortly after its last process exits.
pub async fn remove_cgroup(cgroup: &str) -> bool {
    let mut all: Vec<PathBuf> = hierarchies().iter().map(|h| h.join(&cgroup[1..])).collect();
    all.retain(|dir| dir.exists());
    for attempt in 0..100 {
        let left: Vec<&PathBuf> = all.iter().filter(|dir| !remove_tree(dir)).collect();
        if left.is_empty() {
            break;
        }
        if attempt == 99 {
            tracing::warn!(?left, "cgroups are still in use");
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    !all.is_empty()
}

/// The roots of all cgroup hierarchies: one for v2, or one per controller for v1.
fn hierarchies() -> Vec<PathBuf> {
    let root = Path::new("/sys/fs/cgroup");
    if root.join("cgroup.controllers").exists() {
        return vec![root.into()];
    }
    let entries = std::fs::read_dir(root).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path.is_dir() && !path.is_symlink()).collect()
}

/// Removes a cgroup and its descendants, and returns whether it is gone.
fn remove_tree(dir: &Path) -> bool {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.path().is_dir() {
            remove_tree(&entry.path());
        }
    }
    std::fs::remove_dir(dir).is_ok() || !dir.exists()
}
