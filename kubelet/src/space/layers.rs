//! Measures the writable layers of containers. The runtime's statistics lag behind a fast writer, and count no inodes.

use crate::context::Context;
use crate::node::machine::{DiskUsage, try_disk_usage};
use crate::pod::spec::labels::POD_UID;
use anyhow::Result;
use rkube_cri::Code;
use std::collections::{BTreeMap, BTreeSet};

/// The usage of all instances of each container, by the container's name.
pub type Layers = BTreeMap<String, DiskUsage>;

/// The layers of the pods with these UIDs, by UID.
pub async fn measure(
    context: &Context,
    uids: &BTreeSet<String>,
) -> Result<BTreeMap<String, Layers>> {
    let runtime = &context.runtime;
    let mut pods = BTreeMap::<String, Layers>::new();
    let mut stats = None;
    for container in runtime.list_containers().await? {
        let Some(uid) = container.labels.get(POD_UID).filter(|uid| uids.contains(*uid)) else {
            continue;
        };
        let usage = match runtime.writable_layer(&container.id).await {
            Ok(Some(dir)) => tokio::task::spawn_blocking(move || try_disk_usage(&dir)).await??,
            // The snapshotter keeps no directory for a layer.
            Ok(None) => {
                if stats.is_none() {
                    stats = Some(runtime.stats().await?);
                }
                let own = stats.iter().flatten().find(|stats| stats.container == container.id);
                DiskUsage { bytes: own.map_or(0, |stats| stats.writable_bytes), inodes: 0 }
            }
            Err(error) if error.code == Code::NotFound => continue,
            Err(error) => return Err(error.into()),
        };
        *pods.entry(uid.clone()).or_default().entry(container.name).or_default() += usage;
    }
    Ok(pods)
}
