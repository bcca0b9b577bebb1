//! What dead processes leave behind on a node, found and removed.
//!
//! A containerd that dies while it makes a sandbox knows nothing of it afterwards: shim, first
//! process, address and network namespace stay. An agent that dies while pods start leaves the same,
//! and their folders and cgroups. Nobody tells of any of it. So whole inventories are compared: what
//! is there below this node's own directories and names with what the API and the runtime know.
//! What nobody knows may just be being made; it goes once it has been so for a while.

mod machine;

pub use machine::{Machine, Stopped};

use crate::context::Context;
use crate::pod::labels::POD_UID;
use crate::pods::Known;
use futures::StreamExt;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often everything is compared while nothing is suspected.
const REST: Duration = Duration::from_secs(20);
/// And while something is.
const AGAIN: Duration = Duration::from_secs(4);
/// A runtime whose caller has died still cleans up or gets on for so long.
const AGE: Duration = Duration::from_secs(8);
/// While pods start it may be theirs: the runtime is not given longer for one.
const AGE_WHILE_PODS_START: Duration = Duration::from_secs(150);

/// Something on the node that belongs to somebody.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trace {
    /// Processes, files and the address of a container or sandbox, by its id.
    Container(String),
    /// A network namespace, by its file: the machine's end of the pod's cable goes with it.
    Network(PathBuf),
    /// Folder, logs and cgroup of a pod, by its uid.
    Pod(String),
}

/// What there is on the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// Ids of containers and sandboxes of which there is anything.
    pub containers: BTreeSet<String>,
    /// Network namespaces made for pods in which no process is.
    pub empty_networks: BTreeSet<PathBuf>,
    /// Uids of pods of which there is anything.
    pub pods: BTreeSet<String>,
}

/// What the API and the runtime know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owners {
    /// Ids of containers and sandboxes.
    pub containers: BTreeSet<String>,
    /// Uids of pods, the runtime's among them.
    pub pods: BTreeSet<String>,
}

/// What nobody knows.
fn strays(found: Found, owners: &Owners) -> BTreeSet<Trace> {
    let containers = found.containers.into_iter().filter(|id| !owners.containers.contains(id));
    let pods = found.pods.into_iter().filter(|uid| !owners.pods.contains(uid));
    let networks = found.empty_networks.into_iter().map(Trace::Network);
    containers.map(Trace::Container).chain(networks).chain(pods.map(Trace::Pod)).collect()
}

/// Strays, each with the time at which it was first seen and whether no pod was starting since then:
/// it is not the runtime's work for us, in that case.
#[derive(Default)]
struct Suspects(BTreeMap<Trace, (Instant, bool)>);

impl Suspects {
    /// Takes in what is astray at `now`; gives what has been so for long enough.
    fn see(&mut self, strays: BTreeSet<Trace>, now: Instant, is_idle: bool) -> Vec<Trace> {
        self.0.retain(|trace, _| strays.contains(trace));
        for trace in strays {
            self.0.entry(trace).or_insert((now, false)).1 |= is_idle;
        }
        let age = |was_idle: bool| if was_idle { AGE } else { AGE_WHILE_PODS_START };
        let old = self
            .0
            .iter()
            .filter(|(_, (first, was_idle))| now.duration_since(*first) >= age(*was_idle));
        old.map(|(trace, _)| trace.clone()).collect()
    }
}

/// Compares and removes until dropped: at the start, whenever the runtime was away, and regularly.
pub async fn run(context: Arc<Context>, known: Arc<Known>) {
    let machine = Arc::new(Machine::of(&context.config, context.cgroups.clone()));
    let mut suspects = Suspects::default();
    let volumes = context.volumes.clone();
    let sweep = move || {
        volumes.sweep().map_err(|error| error.to_string())?;
        volumes.take_back_devices()
    };
    if let Ok(Err(error)) = tokio::task::spawn_blocking(sweep).await {
        tracing::warn!(%error, "failed to remove leftover volume data, will retry at the next start");
    }
    loop {
        let is_sure = look(&context, &known, &machine, &mut suspects).await;
        let pause = if is_sure && suspects.0.is_empty() { REST } else { AGAIN };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = runtime_gone(&context), if pause == REST => tokio::time::sleep(AGAIN).await,
        }
    }
}

/// Returns when the runtime that is there now has ended.
async fn runtime_gone(context: &Context) {
    if let Ok(mut events) = context.runtime.events().await {
        while events.next().await.is_some() {}
    }
}

/// Compares once and removes what is old enough. Says whether it could compare.
async fn look(
    context: &Arc<Context>,
    known: &Known,
    machine: &Arc<Machine>,
    suspects: &mut Suspects,
) -> bool {
    // In this order: what was there and has an owner is known by then.
    let Some(found) = blocking(machine, Machine::look).await else { return false };
    let is_idle = !context.starts.any_pending();
    let Some(owners) = owners(context, known).await else { return false };
    let strays = strays(found, &owners);
    for trace in suspects.see(strays, Instant::now(), is_idle) {
        tracing::info!(?trace, "removing orphaned resource");
        if let Err(error) = remove(context, machine, trace.clone()).await {
            tracing::warn!(error, ?trace, "failed to remove orphaned resource, will retry");
        }
    }
    true
}

/// None while the API or the runtime can't be asked: a pod's emptyDir outlives its containers, and
/// only the API's word ends it.
async fn owners(context: &Context, known: &Known) -> Option<Owners> {
    let sandboxes = context.runtime.list_sandboxes().await.ok()?;
    let containers = context.runtime.list_containers().await.ok()?;
    if !known.is_complete() {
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
    owners.pods.extend(known.uids());
    Some(owners)
}

async fn remove(
    context: &Arc<Context>,
    machine: &Arc<Machine>,
    trace: Trace,
) -> Result<(), String> {
    if let Trace::Pod(uid) = &trace {
        let name = machine.name_of(uid);
        return crate::pod::clean(context.clone(), uid.clone(), name).await;
    }
    let removed = blocking(machine, move |machine| machine.remove(&trace)).await;
    removed.unwrap_or(Ok(())).map_err(|error| error.to_string())
}

/// Files and processes are looked at where nobody else waits.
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
    fn what_nobody_knows_is_astray() {
        let found = Found {
            containers: set(&["known", "lost"]),
            empty_networks: [PathBuf::from("/n/cni-1")].into(),
            pods: set(&["p1", "p2", "p3"]),
        };
        let owners = Owners { containers: set(&["known", "new"]), pods: set(&["p1", "p3"]) };
        let expected = [
            Trace::Container("lost".into()),
            Trace::Network("/n/cni-1".into()),
            Trace::Pod("p2".into()),
        ];
        assert_eq!(strays(found, &owners), expected.into());
        assert!(strays(Found::default(), &owners).is_empty());
    }

    #[test]
    fn only_what_stays_astray_is_removed() {
        let (a, b) = (Trace::Container("a".into()), Trace::Container("b".into()));
        let mut suspects = Suspects::default();
        let start = Instant::now();
        let mut see = |traces: &[&Trace], seconds| {
            let strays = traces.iter().map(|trace| (*trace).clone()).collect();
            suspects.see(strays, start + Duration::from_secs(seconds), seconds != 20)
        };
        assert!(see(&[&a, &b], 0).is_empty(), "they may still be being created");
        assert!(see(&[&a], 4).is_empty(), "b has an owner");
        assert_eq!(see(&[&a, &b], 9), vec![a.clone()], "the age of b restarts");
        assert_eq!(see(&[&a, &b], 10), vec![a.clone()], "a failed removal is retried");
        assert_eq!(see(&[&a], 20), vec![a.clone()], "the resource predates the starting pod");
        assert!(see(&[&b], 21).is_empty());
    }

    #[test]
    fn what_comes_while_pods_start_is_left_for_longer() {
        let trace = Trace::Container("a".into());
        let mut suspects = Suspects::default();
        let start = Instant::now();
        let mut see = |age| suspects.see(BTreeSet::from([trace.clone()]), start + age, false);
        assert!(see(Duration::ZERO).is_empty());
        assert!(see(AGE).is_empty(), "it may belong to a starting pod");
        assert_eq!(see(AGE_WHILE_PODS_START), vec![trace.clone()]);
    }
}
