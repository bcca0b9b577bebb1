//! Polls the nodes of each namespace's volumes, and executes the decisions.
//!
//! A watch would not do: what matters is the time for which two nodes have had no contact.

use super::decide::{Action, Observed, View, decide};
use super::observe::{Group, assign, update_record};
use super::{promote, status};
use crate::cluster::{Cluster, describe};
use crate::inventory::{Inventory, Local, free_bytes, node_of};
use crate::operation::is_held_by;
use crate::replace::{MOVE, relocate};
use anyhow::Result;
use async_trait::async_trait;
use futures::future::join_all;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{self as core, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use parking_lot::Mutex;
use rkube_api::claims::{OPERATION, SWITCHING, capacity, volume_name};
use rkube_api::reachability::reported_by;
use rkube_api::standby::{Policy, RECORD, Record, image_size};
use rkube_report::volumes::standby::{State, Status};
use rkube_runtime::{
    ActError, Caches, Change, Controller, EventType, Metrics, Plan, Pod, Reconcile, SystemClock,
    WorkQueue,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::task::AbortOnDropHandle;

const WORKERS: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// A standby gets the time for a reboot, before another node receives a complete copy.
const REPLACEMENT_DELAY: Duration = Duration::from_secs(60);
const MOVE_RETRY_DELAY: Duration = Duration::from_secs(30);

struct Standbys {
    cluster: Cluster,
    caches: Caches,
    /// By volume. A new leader starts without any, which only delays.
    memory: Mutex<BTreeMap<String, Memory>>,
}

#[derive(Default)]
struct Memory {
    /// The standby that is of no use, and since when.
    trouble: Option<(String, Instant)>,
    /// The last epoch in which the standby had a copy.
    confirmed: u64,
    moving: Option<AbortOnDropHandle<()>>,
}

pub async fn run(cluster: Cluster, caches: &Caches, metrics: &Metrics) {
    let (claims, volumes) =
        (caches.store::<PersistentVolumeClaim>(), caches.store::<PersistentVolume>());
    let (nodes, pods) = (caches.store::<core::Node>(), caches.store::<Pod>());
    let classes = caches.store::<StorageClass>();
    tokio::join!(
        claims.wait_synced(),
        volumes.wait_synced(),
        nodes.wait_synced(),
        pods.wait_synced(),
        classes.wait_synced()
    );
    let this = Arc::new(Standbys { cluster, caches: caches.clone(), memory: Mutex::default() });
    let (queue, owner) = (WorkQueue::new("standby_volumes", metrics), Arc::downgrade(&this));
    queue.feed(&volumes, move |change: &Change<PersistentVolume>| {
        if let Some(this) = owner.upgrade().filter(|_| change.new.is_none()) {
            this.memory.lock().remove(&change.key.name);
        }
        let volume = change.new.iter().filter(|volume| volume.annotations().contains_key(RECORD));
        volume
            .filter_map(|volume| volume.spec.as_ref()?.claim_ref.as_ref()?.namespace.clone())
            .collect()
    });
    queue.feed(&claims, |change: &Change<PersistentVolumeClaim>| {
        let [old, new] = [&change.old, &change.new].map(|claim| claim.as_deref().map(volume_name));
        Vec::from_iter((old != new).then(|| change.key.namespace.to_string()))
    });
    rkube_runtime::run(this, queue, WORKERS, Arc::new(SystemClock), metrics.clone()).await;
}

impl Reconcile for Standbys {
    type View = ();
    type Action = ();

    fn reconcile(&self, (): &(), _now: Timestamp) -> Plan<()> {
        Plan { actions: vec![()], recheck_after: Some(POLL_INTERVAL) }
    }
}

#[async_trait]
impl Controller for Standbys {
    /// A namespace.
    type Key = String;
    type Reconciler = Self;

    fn name(&self) -> &'static str {
        "standby-volumes"
    }

    fn reconciler(&self) -> &Self {
        self
    }

    fn view(&self, namespace: &String) -> Option<()> {
        let (volumes, classes) =
            (self.caches.store::<PersistentVolume>(), self.caches.store::<StorageClass>());
        let is_replicated = |volume: Arc<PersistentVolume>| {
            let class = classes.named("", rkube_api::claims::class_of_volume(&volume));
            volume.annotations().contains_key(RECORD)
                || class.is_some_and(|c| Policy::of(&c).is_some())
        };
        let claims = self.caches.store::<PersistentVolumeClaim>().in_namespace(namespace);
        let mut bound = claims.iter().filter_map(|claim| volumes.named("", volume_name(claim)));
        bound.any(is_replicated).then_some(())
    }

    /// A failure is only logged, because a backoff could outlast the primary's timeout.
    async fn act(&self, namespace: &String, (): &(), (): ()) -> Result<(), ActError> {
        let all = Arc::new(Inventory::cached(&self.caches, namespace));
        let groups = groups(&all);
        let is_confirmed = |volume: &str, record: &Record| {
            self.memory.lock().get(volume).is_some_and(|memory| memory.confirmed == record.epoch)
        };
        let assignments =
            groups.iter().flat_map(|group| group.assignments(&self.cluster, is_confirmed));
        let assignments = Vec::from_iter(assignments);
        let (mut reports, mut work) = (assign(&self.cluster, &all, &assignments).await, Vec::new());
        for group in &groups {
            work.push(self.sync(&all, group, group.with_reports(&all, &mut reports)));
        }
        let mut results = join_all(work).await;
        results.push(report_plain_volumes(&self.cluster, &all).await);
        for error in results.into_iter().filter_map(Result::err) {
            tracing::warn!(
                error = describe(&error),
                namespace,
                "failed to update standby volume, will retry"
            );
        }
        Ok(())
    }
}

/// The operation that switches a volume has exclusive control of it.
fn groups(all: &Inventory) -> Vec<Group<'_>> {
    let locals = all.claims.iter().filter_map(|claim| all.classify(claim).ok());
    let groups =
        locals.filter(|local| Record::of(local.volume).is_some()).map(|own| Group::of(all, own));
    let groups = BTreeMap::from_iter(groups.map(|group| (group.volumes(), group))).into_values();
    let is_switching = |local: Local| local.volume.annotations().contains_key(SWITCHING);
    groups.filter(|group| !group.locals().any(is_switching)).collect()
}

/// A member of an earlier version ignores the parameters of the class.
async fn report_plain_volumes(cluster: &Cluster, all: &Inventory) -> Result<()> {
    for claim in all.claims.iter().filter(|claim| all.is_replicated(claim)) {
        if let Some(local) = all.classify(claim).ok().filter(|own| Record::of(own.volume).is_none())
        {
            let why = "its volume was created without standby copies; export the data, create the claim again, and import it";
            let change = |status: &mut Status| {
                (status.state, status.message) = (State::Unprotected, why.into());
                status.primary = local.node().into();
            };
            status::update(cluster, claim, change).await?;
        }
    }
    Ok(())
}

impl Standbys {
    async fn sync(
        &self,
        all: &Arc<Inventory>,
        group: &Group<'_>,
        volumes: Vec<Observed>,
    ) -> Result<()> {
        let cluster = &self.cluster;
        if group.0.iter().any(|(local, record)| local.node() != record.primary) {
            return promote::follow(cluster, all, group).await;
        }
        let view = self.view_of(all, group, volumes);
        let actions = decide(&view);
        for action in &actions {
            match action {
                Action::Update(index, next) => {
                    let (local, old) = &group.0[*index];
                    let change = |current| (current == *old).then(|| next.clone());
                    update_record(cluster, &local.volume.name_any(), change).await?;
                }
                Action::Promote(node, silence) => {
                    return promote::promote(cluster, all, group, node, *silence).await.map(drop);
                }
            }
        }
        // Otherwise the updates trigger the next poll at once.
        if actions.is_empty() {
            for (local, volume) in group.locals().zip(&view.volumes) {
                status::record(cluster, all, local.claim, &view, volume).await?;
            }
            self.leave_cordoned_node(all, group, &view);
        }
        Ok(())
    }

    fn view_of(&self, all: &Inventory, group: &Group, volumes: Vec<Observed>) -> View {
        let (first, Record { primary, .. }) = &group.0[0];
        let tied = all.tied(&first.claim.name_any());
        let standby = volumes.iter().find_map(|volume| volume.record.standby.as_ref());
        let obstacle = standby.and_then(|node| all.obstacle(&tied, node));
        let is_useless = obstacle.is_some() || volumes.iter().any(|one| one.trouble().is_some());

        let mut memory = self.memory.lock();
        for (name, volume) in
            group.volumes().into_iter().zip(&volumes).filter(|one| one.1.is_confirmed())
        {
            memory.entry(name).or_default().confirmed = volume.record.epoch;
        }
        let trouble = &mut memory.entry(first.volume.name_any()).or_default().trouble;
        let useless = standby.filter(|_| is_useless);
        trouble.take_if(|(node, _)| Some(&*node) != useless);
        let since = useless.map(|node| trouble.get_or_insert((node.clone(), Instant::now())).1);
        let is_replaced = standby.is_none_or(|node| !all.nodes.contains_key(node))
            || since.is_some_and(|since| since.elapsed() >= REPLACEMENT_DELAY);
        drop(memory);

        let choice = is_replaced.then(|| choose(all, group, &tied, &volumes));
        let is_moving = group.locals().any(|local| is_held_by(local.volume, MOVE));
        let wanted = choice.as_ref().and_then(|choice| choice.as_ref().ok()).or(standby);
        let probes = standby.and_then(|node| all.nodes.get(node));
        let pinned = pinned(all, &tied);
        View {
            wanted: wanted.cloned().filter(|_| !is_moving),
            is_machine_down: all.is_silent(primary)
                && probes.is_some_and(|node| reported_by(node).any(|other| other == primary)),
            is_pinned: pinned.is_some(),
            obstacle: (pinned.or(obstacle)).or(choice
                .and_then(Result::err)
                .filter(|_| standby.is_none())
                .map(|e| e.to_string())),
            volumes,
        }
    }

    /// Completes a drain by a client that only evicts pods, such as kubectl.
    fn leave_cordoned_node(&self, all: &Arc<Inventory>, group: &Group, view: &View) {
        let (first, Record { primary, standby, .. }) = &group.0[0];
        let node = all.nodes.get(primary).and_then(|node| node.spec.as_ref());
        let pods = all.users(&all.tied(&first.claim.name_any()));
        let is_waiting = node.is_some_and(|spec| spec.unschedulable == Some(true))
            && !pods.is_empty()
            && pods.iter().all(|pod| node_of(pod).is_none())
            && group.locals().all(|local| !local.volume.annotations().contains_key(OPERATION))
            && view.volumes.iter().all(|one| one.primary().is_some() && one.trouble().is_none())
            && view.obstacle.is_none();
        let mut memory = self.memory.lock();
        let moving = &mut memory.entry(first.volume.name_any()).or_default().moving;
        if !is_waiting || moving.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let (cluster, all, claim, to) =
            (self.cluster.clone(), all.clone(), first.claim.clone(), standby.clone());
        *moving = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            if let Err(error) = relocate(&cluster, &all, &claim.name_any(), to).await {
                cluster.event(&claim, EventType::Warning, "MoveFailed", &describe(&error));
                tokio::time::sleep(MOVE_RETRY_DELAY).await;
            }
        })));
    }
}

/// Why a failover would not help these claims' pods on any node.
fn pinned(all: &Inventory, claims: &BTreeSet<String>) -> Option<String> {
    claims.iter().find_map(|name| match all.local(name).ok()? {
        own if Record::of(own.volume).is_none() => {
            Some(format!("its pods also use claim {name}, which has no standby copy"))
        }
        own if own.claim.metadata.deletion_timestamp.is_some() => {
            Some(format!("claim {name} is being deleted"))
        }
        _ => None,
    })
}

/// A new standby: a node with an earlier copy, or else the one with the most free space.
fn choose(
    all: &Inventory,
    group: &Group,
    claims: &BTreeSet<String>,
    volumes: &[Observed],
) -> Result<String> {
    let (record, sizes) =
        (&group.0[0].1, group.locals().filter_map(|local| capacity(local.volume)));
    let needed =
        sizes.map(|size| image_size(size.value().unsigned_abs())).fold(0, u64::saturating_add);
    let others = all
        .nodes
        .iter()
        .filter(|(name, _)| **name != record.primary && Some(*name) != record.standby.as_ref());
    let (mut suitable, mut obstacles) = (Vec::new(), Vec::new());
    for (name, node) in others {
        let free = free_bytes(node).unwrap_or(0);
        let has_image = record.former.contains(name) && volumes[0].reports.contains_key(name);
        let is_full = (free < needed && !has_image).then(|| {
            format!(
                "node {name} lacks {} for the copy",
                rkube_report::volumes::size_text(needed - free)
            )
        });
        match all.obstacle(claims, name).or(is_full) {
            Some(obstacle) => obstacles.push(obstacle),
            None => suitable.push((has_image, free, name)),
        }
    }
    obstacles.truncate(3);
    obstacles.insert(0, "no other node can take a copy".into());
    let best = suitable.into_iter().max().map(|(.., name)| name.clone());
    best.ok_or_else(|| anyhow::anyhow!(obstacles.join("; ")))
}
