//! Finds and removes resources that crashed processes leave on a node.
//!
//! If containerd crashes while it creates a sandbox, it has no record of it afterwards: the shim, the first process,
//! the IP and the network namespace remain. An agent that crashes while pods start leaves the same, plus the pods'
//! directories and cgroups. No event reports this, so whole inventories are compared: what exists under this node's
//! directories and names against what the API server and the runtime know. An unowned resource may still be being
//! created, so it is removed only after it has been unowned for a while.

mod machine;

pub use machine::{Machine, Stopped};

use crate::context::Context;
use crate::pod::spec::labels::POD_UID;
use anyhow::Result;
use futures::StreamExt;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The scan interval while nothing is suspected of being orphaned.
const IDLE_SCAN_INTERVAL: Duration = Duration::from_secs(20);
/// The scan interval while something is suspected.
const RESCAN_INTERVAL: Duration = Duration::from_secs(4);
/// How long a runtime may still be cleaning up or continuing after its caller has died.
const MIN_ORPHAN_AGE: Duration = Duration::from_secs(8);
/// While pods are starting, a resource may belong to one of them. No runtime call for a start takes longer than this.
const MIN_ORPHAN_AGE_WHILE_PODS_START: Duration = Duration::from_secs(150);

/// A host resource that belongs to a container or a pod.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostResource {
    /// The processes, files and IP of a container or sandbox, by its ID.
    Container(String),
    /// A network namespace, by its file. Removing it also removes the host end of the pod's veth pair.
    Network(PathBuf),
    /// The directory, logs and cgroup of a pod, by its UID.
    Pod(String),
}

/// The resources that exist on the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// IDs of containers and sandboxes that have any resource.
    pub containers: BTreeSet<String>,
    /// Pod network namespaces that contain no process.
    pub empty_networks: BTreeSet<PathBuf>,
    /// UIDs of pods that have any resource.
    pub pods: BTreeSet<String>,
}

/// The containers and pods that the API server and the runtime know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owners {
    /// Container and sandbox IDs.
    pub containers: BTreeSet<String>,
    /// UIDs of pods, including those known only to the runtime.
    pub pods: BTreeSet<String>,
}

/// The resources that have no owner.
fn find_orphans(found: Inventory, owners: &Owners) -> BTreeSet<HostResource> {
    let containers = found.containers.into_iter().filter(|id| !owners.containers.contains(id));
    let pods = found.pods.into_iter().filter(|uid| !owners.pods.contains(uid));
    let networks = found.empty_networks.into_iter().map(HostResource::Network);
    containers
        .map(HostResource::Container)
        .chain(networks)
        .chain(pods.map(HostResource::Pod))
        .collect()
}

/// Suspected orphans, each with the time when it was first seen and whether a scan since then found no pod starting. In
/// that case the resource does not belong to a pending start.
#[derive(Default)]
struct Suspects(BTreeMap<HostResource, (Instant, bool)>);

impl Suspects {
    /// Records the resources that are unowned at `now`. Returns those that have been unowned for long enough.
    fn update(
        &mut self,
        orphans: BTreeSet<HostResource>,
        now: Instant,
        is_idle: bool,
    ) -> Vec<HostResource> {
        self.0.retain(|trace, _| orphans.contains(trace));
        for trace in orphans {
            self.0.entry(trace).or_insert((now, false)).1 |= is_idle;
        }
        let age = |was_idle: bool| {
            if was_idle { MIN_ORPHAN_AGE } else { MIN_ORPHAN_AGE_WHILE_PODS_START }
        };
        let old = self
            .0
            .iter()
            .filter(|(_, (first, was_idle))| now.duration_since(*first) >= age(*was_idle));
        old.map(|(trace, _)| trace.clone()).collect()
    }
}

/// Scans and removes orphans until dropped: at startup, after each runtime restart, and periodically.
pub async fn run(context: Arc<Context>) {
    let machine = Arc::new(Machine::of(&context.config, context.cgroups.clone()));
    let mut suspects = Suspects::default();
    let volumes = context.volumes.clone();
    let sweep = move || {
        volumes.sweep()?;
        volumes.detach_unused_devices()
    };
    if let Ok(Err(error)) = tokio::task::spawn_blocking(sweep).await {
        tracing::warn!(
            error = format!("{error:#}"),
            "failed to remove leftover volume data, will retry at the next start"
        );
    }
    loop {
        let is_scanned = scan(&context, &machine, &mut suspects).await;
        let volumes = context.volumes.clone();
        // Failures are logged, and the next round tries again.
        let _ = tokio::task::spawn_blocking(move || volumes.expire(jiff::Timestamp::now())).await;
        let delay =
            if is_scanned && suspects.0.is_empty() { IDLE_SCAN_INTERVAL } else { RESCAN_INTERVAL };
        tokio::select! {
            () = tokio::time::sleep(delay) => {}
            () = runtime_gone(&context), if delay == IDLE_SCAN_INTERVAL => tokio::time::sleep(RESCAN_INTERVAL).await,
        }
    }
}

/// Returns when the current runtime process exits.
async fn runtime_gone(context: &Context) {
    if let Ok(mut events) = context.runtime.events().await {
        while events.next().await.is_some() {}
    }
}

/// Scans once and removes orphans that are old enough. Returns whether the scan was possible.
async fn scan(context: &Arc<Context>, machine: &Arc<Machine>, suspects: &mut Suspects) -> bool {
    // Take the inventory first, so that the owner of every listed resource is known when owners are listed.
    let found = match blocking(machine, Machine::inventory).await {
        Some(Ok(found)) => found,
        Some(Err(error)) => {
            tracing::warn!(%error, "failed to look for orphaned resources, will retry");
            return false;
        }
        None => return false,
    };
    let is_idle = !context.starts.any_pending();
    let Some(owners) = owners(context).await else { return false };
    let orphans = find_orphans(found, &owners);
    for trace in suspects.update(orphans, Instant::now(), is_idle) {
        tracing::info!(?trace, "removing orphaned resource");
        if let Err(error) = remove(context, machine, trace.clone()).await {
            tracing::warn!(
                error = format!("{error:#}"),
                ?trace,
                "failed to remove orphaned resource, will retry"
            );
        }
    }
    true
}

/// `None` while the API server or the runtime is unavailable: a pod's emptyDir outlives its containers, and may be
/// removed only when the API server reports the pod gone.
async fn owners(context: &Context) -> Option<Owners> {
    let sandboxes = context.runtime.list_sandboxes().await.ok()?;
    let containers = context.runtime.list_containers().await.ok()?;
    if !context.known.is_complete() {
        return None;
    }
    let mut owners = Owners::default();
    for sandbox in sandboxes {
        owners.containers.insert(sandbox.id);
        owners.pods.insert(sandbox.uid);
    }
    for container in containers {
        owners.pods.extend(container.labels.get(POD_UID).cloned());
        owners.containers.insert(container.id);
    }
    owners.pods.extend(context.known.uids());
    owners.pods.extend(context.builds.uids());
    Some(owners)
}

async fn remove(context: &Arc<Context>, machine: &Arc<Machine>, trace: HostResource) -> Result<()> {
    if let HostResource::Pod(uid) = &trace {
        let name = machine.name_of(uid);
        return crate::pod::clean(context.clone(), uid.clone(), name).await;
    }
    let removed = blocking(machine, move |machine| machine.remove(&trace)).await;
    Ok(removed.unwrap_or(Ok(()))?)
}

/// Runs file and process operations on a blocking thread.
async fn blocking<T: Send + 'static>(
    machine: &Arc<Machine>,
    work: impl FnOnce(&Machine) -> T + Send + 'static,
) -> Option<T> {
    let machine = machine.clone();
    tokio::task::spawn_blocking(move || work(&machine)).await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(items: &[&str]) -> BTreeSet<String> {
        items.iter().map(|item| (*item).to_owned()).collect()
    }

    #[test]
    fn resources_without_an_owner_are_orphans() {
        let found = Inventory {
            containers: set(&["known", "lost"]),
            empty_networks: [PathBuf::from("/n/cni-1")].into(),
            pods: set(&["p1", "p2", "p3"]),
        };
        let owners = Owners { containers: set(&["known", "new"]), pods: set(&["p1", "p3"]) };
        let expected = [
            HostResource::Container("lost".into()),
            HostResource::Network("/n/cni-1".into()),
            HostResource::Pod("p2".into()),
        ];
        assert_eq!(find_orphans(found, &owners), expected.into());
        assert!(find_orphans(Inventory::default(), &owners).is_empty());
    }

    #[test]
    fn only_resources_that_stay_orphaned_are_removed() {
        let a = HostResource::Container("a".into());
        let b = HostResource::Container("b".into());
        let mut suspects = Suspects::default();
        let start = Instant::now();
        let mut see = |traces: &[&HostResource], seconds| {
            let strays = traces.iter().map(|trace| (*trace).clone()).collect();
            suspects.update(strays, start + Duration::from_secs(seconds), seconds != 20)
        };
        assert!(see(&[&a, &b], 0).is_empty(), "they may still be being created");
        assert!(see(&[&a], 4).is_empty(), "b has an owner");
        assert_eq!(see(&[&a, &b], 9), vec![a.clone()], "the age of b restarts");
        assert_eq!(see(&[&a, &b], 10), vec![a.clone()], "a failed removal is retried");
        assert_eq!(see(&[&a], 20), vec![a.clone()], "the resource predates the starting pod");
        assert!(see(&[&b], 21).is_empty());
    }

    #[test]
    fn orphans_seen_while_pods_start_are_kept_longer() {
        let trace = HostResource::Container("a".into());
        let mut suspects = Suspects::default();
        let start = Instant::now();
        let mut see = |age| suspects.update(BTreeSet::from([trace.clone()]), start + age, false);
        assert!(see(Duration::ZERO).is_empty());
        assert!(see(MIN_ORPHAN_AGE).is_empty(), "it may belong to a starting pod");
        assert_eq!(see(MIN_ORPHAN_AGE_WHILE_PODS_START), vec![trace.clone()]);
    }
}
