//! Polls the nodes of each namespace's volumes, and executes the decisions.
//!
//! A watch would not do: what matters is the time for which two nodes have had no contact.

use super::group::{Group, assign, update_roles};
use super::{choice, machine, promote, status};
use crate::cluster::{ClaimId, Cluster, describe};
use crate::inventory::{Inventory, node_of};
use crate::operation::{holder, is_held_by, is_switching};
use crate::placement;
use crate::relocate::{MOVE, relocate};
use anyhow::Result;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use parking_lot::Mutex;
use rkube_api::claims::{class_of_claim, volume_name};
use rkube_api::extensions::reachability::reported_by;
use rkube_api::extensions::standby::{Policy, ROLES};
use rkube_runtime::{Caches, Change, EventType};
use rkube_standby::decide::{Action, Machine, Observed, View, decide};
use rkube_wire::volumes::standby::STATUS;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

/// Also after a failure, because a backoff could outlast the primary's timeout.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// A standby gets the time for a reboot, before another node receives a complete copy.
const REPLACEMENT_DELAY: Duration = Duration::from_secs(60);
const MOVE_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The namespaces that should be polled now.
#[derive(Default)]
struct Changes {
    namespaces: Mutex<BTreeSet<String>>,
    added: Notify,
}

impl Changes {
    fn add(&self, namespace: &str) {
        self.namespaces.lock().insert(namespace.into());
        self.added.notify_one();
    }

    /// Collects the namespaces in which roles or the specs of claims change, until the result is dropped.
    fn watch(caches: &Caches) -> Arc<Self> {
        let changes = Arc::new(Changes::default());
        let weak = Arc::downgrade(&changes);
        caches.store().on_change(move |change: &Change<PersistentVolume>| {
            let Some(changes) = weak.upgrade() else { return false };
            if let Some(volume) = &change.new
                && volume.annotations().contains_key(ROLES)
                && let Some(claim) = ClaimId::bound_to(volume)
            {
                changes.add(claim.namespace);
            }
            true
        });
        let weak = Arc::downgrade(&changes);
        caches.store().on_change(move |change: &Change<PersistentVolumeClaim>| {
            let Some(changes) = weak.upgrade() else { return false };
            let old_spec = change.old.as_ref().map(|claim| &claim.spec);
            let new_spec = change.new.as_ref().map(|claim| &claim.spec);
            if old_spec != new_spec {
                changes.add(&change.key.namespace);
            }
            true
        });
        changes
    }
}

/// Runs a [`Poller`] for each namespace that needs one, until the future is dropped.
pub async fn run(cluster: &Cluster, caches: &Caches) {
    Inventory::wait_for(caches).await;
    let changes = Changes::watch(caches);
    let mut pollers = FuturesUnordered::new();
    let mut wakers = BTreeMap::<String, Arc<Notify>>::new();
    loop {
        tokio::select! {
            Some(namespace) = pollers.next() => {
                wakers.remove(&namespace);
            }
            () = changes.added.notified() => {
                for namespace in std::mem::take(&mut *changes.namespaces.lock()) {
                    if let Some(waker) = wakers.get(&namespace) {
                        waker.notify_one();
                        continue;
                    }
                    let waker = Arc::new(Notify::new());
                    wakers.insert(namespace.clone(), waker.clone());
                    let poller = Poller { cluster, caches, namespace, memory: Mutex::default() };
                    pollers.push(poller.run(waker));
                }
            }
        }
    }
}

struct Poller<'a> {
    cluster: &'a Cluster,
    caches: &'a Caches,
    namespace: String,
    /// By volume. A new leader starts without any, which only delays.
    memory: Mutex<BTreeMap<String, Memory>>,
}

#[derive(Default)]
struct Memory {
    /// The last epoch in which the standby had a copy.
    confirmed_epoch: Option<u64>,
    /// For a group's first volume: the standby that is of no use, and since when.
    useless_standby: Option<(String, Instant)>,
    /// For a group's first volume: its move from a cordoned node.
    moving: Option<AbortOnDropHandle<()>>,
}

impl Poller<'_> {
    /// Returns the namespace once that has no volume with a standby copy.
    async fn run(self, waker: Arc<Notify>) -> String {
        while self.is_needed() {
            for error in self.poll().await {
                tracing::warn!(
                    error = describe(&error),
                    namespace = self.namespace,
                    "failed to update standby volume, will retry"
                );
            }
            let _ = tokio::time::timeout(POLL_INTERVAL, waker.notified()).await;
        }
        self.namespace
    }

    fn is_needed(&self) -> bool {
        let claims = self.caches.store::<PersistentVolumeClaim>().in_namespace(&self.namespace);
        let volumes = self.caches.store::<PersistentVolume>();
        let classes = self.caches.store::<StorageClass>();
        claims.iter().any(|claim| {
            let Some(volume) = volumes.named("", volume_name(claim)) else { return false };
            let class = class_of_claim(claim).and_then(|name| classes.named("", name));
            let has_policy = class.is_some_and(|class| Policy::of(&class).is_some());
            let has_status = claim.annotations().contains_key(STATUS);
            has_policy || has_status || volume.annotations().contains_key(ROLES)
        })
    }

    /// One group's failure does not affect the others.
    async fn poll(&self) -> Vec<anyhow::Error> {
        let inventory = Arc::new(Inventory::cached(self.caches, &self.namespace));
        self.memory.lock().retain(|volume, _| inventory.volumes.contains_key(volume));
        let groups = groups(&inventory);
        let mut assignments =
            Vec::from_iter(groups.iter().flat_map(|group| group.assignments(self.cluster)));
        for assignment in &mut assignments {
            // Former holders may delete their copies once the standby has one of this epoch.
            assignment.release =
                self.confirmed_epoch(&assignment.volume) == Some(assignment.roles.epoch);
        }
        let mut reports = assign(self.cluster, &inventory, &assignments).await;
        let mut work = Vec::new();
        for group in &groups {
            work.push(self.sync(&inventory, group, group.with_reports(&inventory, &mut reports)));
        }
        let mut results = join_all(work).await;
        results.push(status::record_plain_volumes(self.cluster, &inventory).await);
        results.into_iter().filter_map(Result::err).collect()
    }

    async fn sync(
        &self,
        inventory: &Arc<Inventory>,
        group: &Group<'_>,
        volumes: Vec<Observed>,
    ) -> Result<()> {
        let cluster = self.cluster;
        if group.volumes.iter().any(|volume| !volume.is_on_primary()) {
            return promote::follow(cluster, inventory, group).await;
        }
        self.remember_confirmed_copies(group, &volumes);
        let mut view = self.view_of(inventory, group, volumes);
        if view.is_primary_silent() {
            view.machine = machine::examine(cluster, &group.first().roles.primary).await;
        }
        let actions = decide(&view);
        for action in &actions {
            match action {
                Action::Update(index, next) => {
                    let volume = &group.volumes[*index];
                    let if_unchanged = |current| {
                        if current == volume.roles { Some(next.clone()) } else { None }
                    };
                    update_roles(cluster, &volume.name(), if_unchanged).await?;
                }
                Action::Promote(node, min_silence) => {
                    promote::promote(cluster, inventory, group, node, *min_silence).await?;
                }
            }
        }
        // An action makes the view outdated. It also changes a volume, so the next poll follows at once.
        if !actions.is_empty() {
            return Ok(());
        }
        for (local, volume) in group.locals().zip(&view.volumes) {
            status::record(cluster, inventory, local.claim, &view, volume).await?;
        }
        if is_waiting_for_move(inventory, group, &view) {
            self.start_move(inventory, group);
        }
        Ok(())
    }

    fn confirmed_epoch(&self, volume: &str) -> Option<u64> {
        self.memory.lock().get(volume)?.confirmed_epoch
    }

    fn remember_confirmed_copies(&self, group: &Group, volumes: &[Observed]) {
        for (name, volume) in group.names().into_iter().zip(volumes) {
            if volume.is_confirmed() {
                self.memory.lock().entry(name).or_default().confirmed_epoch =
                    Some(volume.roles.epoch);
            }
        }
    }

    /// Records whether a group's standby is of use now, and returns whether it has been useless for too long.
    fn is_given_up(&self, group: &Group, standby: &str, is_useless: bool) -> bool {
        let mut memory = self.memory.lock();
        let known = &mut memory.entry(group.first().name()).or_default().useless_standby;
        if !is_useless {
            *known = None;
            return false;
        }
        if let Some((node, since)) = known
            && node == standby
        {
            return since.elapsed() >= REPLACEMENT_DELAY;
        }
        *known = Some((standby.into(), Instant::now()));
        false
    }

    fn view_of(&self, inventory: &Inventory, group: &Group, volumes: Vec<Observed>) -> View {
        let tied = inventory.tied(group.first().local.name());
        let standby = group.standby();
        let mut is_standby_removed = standby.is_some_and(|node| !inventory.has_node(node));
        let mut obstacle = standby.and_then(|node| placement::obstacle(inventory, &tied, node));
        let is_useless =
            obstacle.is_some() || volumes.iter().any(|volume| volume.trouble().is_some());
        let needs_new_standby = match standby {
            Some(node) => self.is_given_up(group, node, is_useless) || is_standby_removed,
            None => true,
        };
        let mut desired_standby = standby.map(String::from);
        if needs_new_standby {
            match choice::new_standby(inventory, group, &tied, &volumes) {
                Ok(node) => desired_standby = Some(node),
                Err(error) if standby.is_none() => obstacle = Some(error.to_string()),
                Err(_) if is_standby_removed => desired_standby = None,
                // The present standby may recover, and its trouble is reported.
                Err(_) => {}
            }
        }
        // A move makes its target the standby.
        if group.locals().any(|local| is_held_by(local.volume, MOVE)) {
            desired_standby = None;
            is_standby_removed = false;
        }
        let pinned = choice::why_pinned(inventory, &tied);
        View {
            volumes,
            desired_standby,
            is_standby_removed,
            fails_probes: fails_probes(inventory, group),
            machine: Machine::Unknown,
            shared_volume: choice::shared_volume(inventory, &tied),
            is_pinned: pinned.is_some(),
            is_standby_needed_for_quorum: standby
                .is_some_and(|node| self.cluster.member.is_needed_for_quorum(node)),
            obstacle: pinned.or(obstacle),
        }
    }

    /// Moves a group to its standby in the background, unless that is under way or has just failed.
    fn start_move(&self, inventory: &Arc<Inventory>, group: &Group) {
        let first = group.first();
        let mut memory = self.memory.lock();
        let moving = &mut memory.entry(first.name()).or_default().moving;
        if moving.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let cluster = self.cluster.clone();
        let inventory = inventory.clone();
        let claim = first.local.claim.clone();
        let standby = first.roles.standby.clone();
        *moving = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            if let Err(error) = relocate(&cluster, &inventory, &claim.name_any(), standby).await {
                cluster.event(&claim, EventType::Warning, "MoveFailed", &describe(&error));
                tokio::time::sleep(MOVE_RETRY_DELAY).await;
            }
        })));
    }
}

/// Omits the groups with a volume that is switching, because that operation has exclusive control of its roles.
fn groups(inventory: &Inventory) -> Vec<Group<'_>> {
    let replicated = inventory.locals().filter(|local| local.roles().is_some());
    let mut groups = BTreeMap::new();
    for group in replicated.map(|local| Group::of(inventory, local)) {
        if !group.locals().any(|local| is_switching(local.volume)) {
            groups.insert(group.names(), group);
        }
    }
    groups.into_values().collect()
}

fn fails_probes(inventory: &Inventory, group: &Group) -> bool {
    let primary = &group.first().roles.primary;
    let standby = group.standby().and_then(|node| inventory.nodes.get(node));
    let is_reported =
        standby.is_some_and(|node| reported_by(node).any(|reported| reported == primary));
    inventory.is_silent(primary) && is_reported
}

/// Whether a client that only evicts pods, such as kubectl, has drained the primary, and the standby can take over.
fn is_waiting_for_move(inventory: &Inventory, group: &Group, view: &View) -> bool {
    let first = group.first();
    let pods = inventory.users(&inventory.tied(first.local.name()));
    let are_pods_pending = !pods.is_empty() && pods.iter().all(|pod| node_of(pod).is_none());
    let is_idle = group.locals().all(|local| holder(local.volume).is_none());
    let is_replicating =
        view.volumes.iter().all(|volume| volume.primary().is_some() && volume.trouble().is_none());
    let can_move = is_idle && is_replicating && view.obstacle.is_none();
    inventory.is_cordoned(&first.roles.primary) && are_pods_pending && can_move
}
