//! Gives a pod with [kept containers](rkube_api::extensions::kept) the address that it had before, or else that of a predecessor: a pod of
//! its namespace whose first container had the same name. Like Docker, this reserves nothing.
//!
//! containerd cannot request an address from CNI plugins. The plugin `host-local` hands out the first free address after
//! the one in its file `last_reserved_ip.N`, so the agent sets that file while no other sandbox is being created.

use crate::config::KubeletConfig;
use crate::host::files::read_versioned;
use anyhow::Result;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use rkube_process::file;
use serde::{Deserialize, Serialize};
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::RwLock;

const VERSION: u32 = 1;
/// The oldest entries are dropped beyond this number.
const MAX_ENTRIES: usize = 256;
const CURSOR_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Deserialize, Serialize)]
struct AddressCheckpoint {
    version: u32,
    /// Oldest first. No two have an address in common.
    entries: Vec<Entry>,
}

#[derive(Deserialize, PartialEq, Serialize)]
struct Entry {
    /// `NAMESPACE/CONTAINER`
    name: String,
    uid: String,
    ips: Vec<IpAddr>,
}

/// The addresses that pods with kept containers had.
pub struct Addresses {
    record: PathBuf,
    /// The directory of `host-local` for the node's network.
    ipam: PathBuf,
    /// Held while the record changes.
    writing: tokio::sync::Mutex<()>,
    /// Held for writing while the plugin's files point at a certain address.
    allocating: RwLock<()>,
}

/// A file `last_reserved_ip.N` that the agent has changed.
struct Cursor {
    path: PathBuf,
    original: IpAddr,
    written: IpAddr,
}

impl Cursor {
    fn has_advanced(&self) -> bool {
        read_address(&self.path).is_some_and(|address| address != self.written)
    }
}

fn read_address(path: &Path) -> Option<IpAddr> {
    fs::read_to_string(path).ok()?.parse().ok()
}

/// `None` for a pod whose address does not matter.
fn name_of(pod: &Pod) -> Option<String> {
    let spec = pod.spec.as_ref().filter(|spec| spec.host_network != Some(true))?;
    rkube_api::extensions::kept::lineage(&pod.metadata, &spec.containers.first()?.name)
}

fn previous(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(ip) => IpAddr::V4(ip.to_bits().saturating_sub(1).into()),
        IpAddr::V6(ip) => IpAddr::V6(ip.to_bits().saturating_sub(1).into()),
    }
}

impl Addresses {
    pub fn new(config: &KubeletConfig) -> Self {
        let ipam = config
            .data_dir
            .join("containerd/ipam")
            .join(rkube_net::cni::network_name(&config.node_name));
        let (writing, allocating) = Default::default();
        Addresses { record: config.data_dir.join("addresses.json"), ipam, writing, allocating }
    }

    /// A record that cannot be read is replaced, which only gives pods new addresses.
    fn entries(&self) -> Vec<Entry> {
        let record =
            read_versioned::<AddressCheckpoint>(&self.record, VERSION).inspect_err(|error| {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "failed to read the earlier addresses of pods"
                );
            });
        record.ok().flatten().map(|record| record.entries).unwrap_or_default()
    }

    /// The free addresses that a pod should get.
    fn wanted(&self, pod: &Pod) -> Option<Vec<IpAddr>> {
        let name = name_of(pod)?;
        let mut entries = self.entries();
        let is_free = |ip: &IpAddr| !self.ipam.join(ip.to_string()).exists();
        entries.retain(|entry| entry.name == name && entry.ips.iter().all(is_free));
        let own = entries.iter().position(|entry| Some(&entry.uid) == pod.metadata.uid.as_ref());
        Some(entries.swap_remove(own.or(entries.len().checked_sub(1))?).ips)
    }

    /// Runs the creation of a pod's sandbox.
    pub async fn allocate<T>(&self, pod: &Pod, create: impl Future<Output = T>) -> T {
        if self.wanted(pod).is_none() {
            let _shared = self.allocating.read().await;
            return create.await;
        }
        let exclusive = self.allocating.write().await;
        let cursors = self.point_at(&self.wanted(pod).unwrap_or_default());
        let mut create = std::pin::pin!(create);
        // The rest of the creation can be slow, and needs no lock.
        let has_allocated = async {
            while !cursors.iter().all(Cursor::has_advanced) {
                tokio::time::sleep(CURSOR_POLL_INTERVAL).await;
            }
        };
        let created = tokio::select! {
            biased;
            created = &mut create => Some(created),
            () = has_allocated => None,
        };
        for cursor in cursors {
            // Otherwise the next pods would get the addresses of stopped ones first.
            let _ = fs::write(cursor.path, cursor.original.to_string());
        }
        drop(exclusive);
        match created {
            Some(created) => created,
            None => create.await,
        }
    }

    /// Makes the plugin hand out these addresses next. A failure only gives the pod another address.
    fn point_at(&self, wanted: &[IpAddr]) -> Vec<Cursor> {
        let mut cursors = Vec::new();
        for path in [0, 1].map(|range| self.ipam.join(format!("last_reserved_ip.{range}"))) {
            if let Some(original) = read_address(&path)
                && let Some(ip) = wanted.iter().find(|ip| ip.is_ipv4() == original.is_ipv4())
                && fs::write(&path, previous(*ip).to_string()).is_ok()
            {
                cursors.push(Cursor { path, original, written: previous(*ip) });
            }
        }
        cursors
    }

    /// Records the addresses of a pod's sandbox.
    pub async fn remember(&self, pod: &Pod, ips: Vec<IpAddr>) -> Result<()> {
        if ips.is_empty() {
            return Ok(());
        }
        let Some(name) = name_of(pod) else { return Ok(()) };
        let new = Entry { name, uid: pod.uid().unwrap_or_default(), ips };
        let _writing = self.writing.lock().await;
        let mut entries = self.entries();
        if entries.contains(&new) {
            return Ok(());
        }
        entries.retain(|old| old.uid != new.uid && !old.ips.iter().any(|ip| new.ips.contains(ip)));
        entries.drain(..entries.len().saturating_sub(MAX_ENTRIES - 1));
        entries.push(new);
        let path = self.record.clone();
        let text = serde_json::to_vec(&AddressCheckpoint { version: VERSION, entries })?;
        Ok(tokio::task::spawn_blocking(move || file::write(&path, &text, file::PUBLIC)).await??)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(uid: &str) -> Pod {
        let metadata =
            json!({"namespace": "n", "uid": uid, "annotations": {"container.rkube.dev/c": "{}"}});
        serde_json::from_value(
            json!({"metadata": metadata, "spec": {"containers": [{"name": "c"}]}}),
        )
        .unwrap()
    }

    #[tokio::test]
    async fn slow_sandbox_delays_no_other_once_it_has_its_address() {
        let dir = tempfile::tempdir().unwrap();
        let (writing, allocating) = Default::default();
        let addresses = Addresses {
            record: dir.path().join("addresses.json"),
            ipam: dir.path().into(),
            writing,
            allocating,
        };
        let cursor = dir.path().join("last_reserved_ip.0");
        fs::write(&cursor, "10.0.0.9").unwrap();
        let kept = pod("a");
        let other = Pod::default();
        addresses.remember(&kept, vec!["10.0.0.3".parse().unwrap()]).await.unwrap();
        let slow = async {
            fs::write(&cursor, "10.0.0.3").unwrap();
            std::future::pending::<()>().await
        };
        let read = async { fs::read_to_string(&cursor).unwrap() };
        let seen = tokio::select! {
            biased;
            () = addresses.allocate(&kept, slow) => unreachable!(),
            seen = tokio::time::timeout(Duration::from_secs(30), addresses.allocate(&other, read)) => seen.unwrap(),
        };
        assert_eq!(seen, "10.0.0.9");
    }

    #[tokio::test]
    async fn pod_gets_its_own_address_or_else_a_free_one_of_a_predecessor() {
        let dir = tempfile::tempdir().unwrap();
        let record = dir.path().join("addresses.json");
        let ipam = dir.path().to_owned();
        let (writing, allocating) = Default::default();
        let addresses = Addresses { record, ipam, writing, allocating };
        let cursor = dir.path().join("last_reserved_ip.0");
        fs::write(&cursor, "10.0.0.9").unwrap();
        for (uid, ip) in [("a", "10.0.0.3"), ("b", "10.0.0.5")] {
            addresses.remember(&pod(uid), vec![ip.parse().unwrap()]).await.unwrap();
        }
        let read = async || fs::read_to_string(&cursor).unwrap();
        assert_eq!(addresses.allocate(&pod("a"), read()).await, "10.0.0.2");
        assert_eq!(addresses.allocate(&pod("new"), read()).await, "10.0.0.4");
        fs::write(dir.path().join("10.0.0.5"), "").unwrap();
        assert_eq!(addresses.allocate(&pod("b"), read()).await, "10.0.0.2");
        assert_eq!(addresses.allocate(&Pod::default(), read()).await, "10.0.0.9");
    }
}
