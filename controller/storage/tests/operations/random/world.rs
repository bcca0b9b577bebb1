//! The real API server, operations and leader, with fake nodes. The leader runs only between the operator's commands.

use super::objects;
use super::pods::Workload;
use crate::site::{self, Application, CLAIMS, LOCATION, Site, create};
use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rkube_api::claims::{self, LOCAL_NODE, LOCAL_PROVISIONER, OPERATION};
use rkube_api::extensions::standby::Roles;
use rkube_api::object::typed::annotation;
use rkube_runtime::{Caches, Metrics};
use rkube_storage::ClaimMetrics;
use rkube_testing::volumes::{
    Accidents, Class, Failover, Fate, MACHINES, Machine, Observation, SPARE, Source, World,
};
use rkube_wire::volumes::{self, Action, Backup, Row};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio_util::sync::DropGuard;

const MAX_ROUNDS: usize = 12;
/// The nodes' time in the first round after a step: enough to disarm a primary, and too little for a failover.
const FIRST_DELAY: Duration = Duration::from_secs(6);
/// Enough for any failover.
const LATER_DELAY: Duration = Duration::from_secs(100);
const OPERATION_TIMEOUT: Duration = Duration::from_secs(120);

/// Production, or the copy in a rehearsal.
pub struct Cluster {
    pub site: Site,
    caches: Caches,
    /// Signals changes of claims.
    claims_changed: Arc<Notify>,
    nodes: BTreeSet<String>,
    pub workloads: Vec<Workload>,
    _end_caches: DropGuard,
}

pub struct FakeWorld {
    cluster: Cluster,
    /// Present during a rehearsal.
    production: Option<Cluster>,
    objects: Vec<u8>,
    /// Decides when a standby copy is due.
    random: StdRng,
    /// Whether the last round has changed roles.
    is_busy: bool,
    runtime: Arc<Runtime>,
}

fn merge(patch: Value) -> Patch<Value> {
    Patch::Merge(patch)
}

/// The conditions under which `rkubectl volume list` says `covered`.
fn is_covered(row: &Row) -> bool {
    let has_finding = row.not_covered.is_some() || row.failure.is_some() || row.problem.is_some();
    !row.lost && !row.unreadable && !has_finding && row.last_backup.is_some()
}

impl Cluster {
    async fn new(site: Site, applications: usize) -> Self {
        let caches = Caches::new(site.client.clone());
        let claims_changed = Arc::new(Notify::new());
        let changed = claims_changed.clone();
        caches.store::<PersistentVolumeClaim>().on_change(move |_| {
            changed.notify_one();
            true
        });
        caches.store::<PersistentVolumeClaim>().wait_synced().await;
        caches.store::<PersistentVolume>().wait_synced().await;
        caches.store::<StorageClass>().wait_synced().await;
        caches.store::<Node>().wait_synced().await;
        caches.store::<rkube_runtime::Pod>().wait_synced().await;
        let nodes = site.node_objects().list(&Default::default()).await.unwrap();
        Cluster {
            nodes: nodes.iter().map(ResourceExt::name_any).collect(),
            workloads: (0..applications).map(|_| Workload::default()).collect(),
            _end_caches: caches.end_on_drop(),
            site,
            caches,
            claims_changed,
        }
    }

    pub fn application(&self, index: usize) -> Application<'_> {
        Application { site: &self.site, namespace: format!("n{index}") }
    }

    async fn volumes(&self) -> Vec<PersistentVolume> {
        self.site.volumes().list(&Default::default()).await.unwrap().items
    }

    async fn set_ready(&mut self, node: &str, ready: &str) {
        if self.nodes.insert(node.into()) {
            return self.site.add_node(node, ready).await;
        }
        let status = merge(json!({"status": {"conditions": [{"type": "Ready", "status": ready}]}}));
        self.site
            .node_objects()
            .patch_status(node, &PatchParams::default(), &status)
            .await
            .unwrap();
    }

    async fn cordon(&self, node: &str, is_cordoned: bool) {
        let spec = merge(json!({"spec": {"unschedulable": is_cordoned}}));
        self.site.node_objects().patch(node, &PatchParams::default(), &spec).await.unwrap();
    }

    /// Expands the volumes that their nodes have, as the provisioner would.
    async fn expand_volumes(&self) {
        for claim in self.caches.store::<PersistentVolumeClaim>().list() {
            let name = claims::volume_name(&claim);
            let Some(volume) = self.caches.store::<PersistentVolume>().named("", name) else {
                continue;
            };
            let requested = claims::requested(&claim).unwrap();
            if claims::capacity(&volume) >= Some(requested) {
                continue;
            }
            let volume = self.site.volumes().get(name).await.unwrap();
            let node = annotation(&volume.metadata, LOCAL_NODE);
            let is_present = {
                let state = self.site.nodes.state.lock();
                !state.off.contains(node)
                    && state.disks.get(node).is_some_and(|disk| disk.has(name))
            };
            if is_present && self.nodes.contains(node) {
                let size = merge(json!({"spec": {"capacity": {"storage": requested.to_string()}}}));
                self.site.volumes().patch(name, &PatchParams::default(), &size).await.unwrap();
            }
        }
    }

    async fn expand_on_request(&self) -> ! {
        loop {
            self.claims_changed.notified().await;
            self.expand_volumes().await;
        }
    }

    async fn call<T: DeserializeOwned>(
        &self,
        index: usize,
        claim: &str,
        action: Action,
    ) -> Result<T> {
        let mut call = self.application(index).start(claim, action).await;
        let result = tokio::select! {
            result = tokio::time::timeout(OPERATION_TIMEOUT, call.result()) => result.expect("an end in time"),
            never = self.expand_on_request() => never,
        };
        call.member.abort();
        Ok(serde_json::from_value(result?)?)
    }

    pub async fn perform(&self, index: usize, claim: &str, action: Action) -> Result<String> {
        Ok(self.call::<Vec<String>>(index, claim, action).await?.join("\n"))
    }

    /// The backup that `rkubectl volume restore` selects.
    async fn select(&self, index: usize, id: Option<&str>) -> Result<Backup> {
        let mut backups: Vec<Backup> = self.call(index, CLAIMS[0], Action::Backups).await?;
        backups.retain(|backup| !backup.claim_deleted);
        let selected = match id {
            Some(id) => backups.iter().find(|backup| backup.id == id),
            None => Backup::newest(&Vec::from_iter(&backups)).0,
        };
        selected.cloned().context("the claim has no such backup")
    }

    async fn sync_pods(&mut self, volumes: &[PersistentVolume]) {
        for (index, workload) in self.workloads.iter_mut().enumerate() {
            let application = Application { site: &self.site, namespace: format!("n{index}") };
            let names = CLAIMS.map(|claim| application.volume_name(claim));
            let own = Vec::from_iter(volumes.iter().filter(|one| names.contains(&one.name_any())));
            workload.sync(&application, &self.nodes, &own).await;
        }
    }

    /// Runs a new leader until `end` is complete.
    pub async fn lead_until<T>(&self, end: impl Future<Output = T>) -> T {
        let metrics = Metrics::default();
        let claim_metrics = ClaimMetrics::default();
        let leader =
            rkube_storage::lead(self.site.cluster.clone(), &self.caches, &metrics, &claim_metrics);
        tokio::select! {
            biased;
            () = leader => unreachable!(),
            result = tokio::time::timeout(OPERATION_TIMEOUT, end) => result.expect("the leader did its work in time"),
        }
    }

    /// Runs a new leader until it waits for its next poll. Returns the volumes.
    async fn lead(&self, has_former_holders: bool) -> Vec<PersistentVolume> {
        let idle = async {
            self.site.activity.await_idle().await;
            if has_former_holders {
                self.trigger_poll().await;
            }
            loop {
                let volumes = self.volumes().await;
                if volumes.iter().all(|volume| !volume.annotations().contains_key(OPERATION)) {
                    return volumes;
                }
                self.site.activity.await_idle().await;
            }
        };
        self.lead_until(idle).await
    }

    /// A leader releases former holders only in its second poll.
    async fn trigger_poll(&self) {
        let touch =
            merge(json!({"metadata": {"annotations": {"touched": jiff::Timestamp::now()}}}));
        for index in 0..self.workloads.len() {
            let volume = self.application(index).volume_name(CLAIMS[0]);
            self.site.volumes().patch(&volume, &PatchParams::default(), &touch).await.unwrap();
        }
        self.site.activity.await_idle().await;
    }

    /// Returns whether roles have changed.
    async fn round(&mut self, delay: Duration, has_interval_passed: bool) -> bool {
        let before = self.volumes().await;
        self.expand_volumes().await;
        self.sync_pods(&before).await;
        {
            let mut state = self.site.nodes.state.lock();
            state.advance(delay);
            state.replicate_all(has_interval_passed);
        }
        self.site.activity.await_idle().await;
        let roles = |volumes: &[PersistentVolume]| Vec::from_iter(volumes.iter().map(Roles::of));
        let has_former_holders = roles(&before).iter().flatten().any(|one| !one.former.is_empty());
        let after = self.lead(has_former_holders).await;
        self.sync_pods(&after).await;
        roles(&before) != roles(&after)
    }

    /// The location of a claim's repository.
    async fn repository(&self, index: usize, claim: &str) -> String {
        let uid = self.application(index).claims().get(claim).await.unwrap().uid().unwrap();
        let state = self.site.nodes.state.lock();
        state.repositories.keys().find(|location| location.ends_with(&uid)).unwrap().clone()
    }

    async fn rows(&self) -> Vec<Row> {
        let everywhere = Application { site: &self.site, namespace: String::new() };
        let mut call = everywhere.start("", Action::List).await;
        let rows = call.result().await.unwrap();
        call.member.abort();
        serde_json::from_value(rows).unwrap()
    }
}

impl FakeWorld {
    pub fn start(seed: u64) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let cluster = runtime.block_on(async {
            let site = Site::open(tempfile::tempdir().unwrap(), Arc::default()).await;
            for machine in &MACHINES[..3] {
                site.add_node(&machine.to_string(), "True").await;
            }
            for failover in ["automatic", "manual"] {
                let class = json!({"metadata": {"name": failover}, "provisioner": LOCAL_PROVISIONER,
                    "parameters": {"standby": "true", "failover": failover}, "allowVolumeExpansion": true,
                    "volumeBindingMode": "WaitForFirstConsumer"});
                create(Api::<StorageClass>::all(site.client.clone()), class).await;
            }
            site.publish_settings(site::settings(LOCATION)).await;
            Cluster::new(site, 0).await
        });
        FakeWorld {
            cluster,
            production: None,
            objects: Vec::new(),
            random: StdRng::seed_from_u64(seed),
            is_busy: false,
            runtime: Arc::new(runtime),
        }
    }

    pub fn run<T>(&mut self, work: impl AsyncFnOnce(&mut Cluster) -> T) -> T {
        self.runtime.block_on(work(&mut self.cluster))
    }

    /// Returns the former cluster.
    fn replace_cluster(&mut self, removes_nodes: bool, has_backup_flags: bool) -> Cluster {
        let cluster = self.runtime.block_on(async {
            let site = objects::restore(&self.cluster.site, &self.objects, removes_nodes).await;
            if has_backup_flags {
                site.publish_settings(site::settings(LOCATION)).await;
            }
            Cluster::new(site, self.cluster.workloads.len()).await
        });
        std::mem::replace(&mut self.cluster, cluster)
    }

    fn stop(&self, cluster: Cluster) {
        self.runtime.block_on(async move {
            let server = cluster.site.server.clone();
            let Cluster { site, _end_caches: end_caches, .. } = cluster;
            drop(end_caches);
            server.shutdown().await;
            drop(site);
        });
    }

    /// Stops a machine, and leaves its Node object unchanged.
    fn power_off(&mut self, node: &str) {
        self.cluster.site.nodes.state.lock().off.insert(node.into());
        for workload in self.cluster.workloads.iter_mut().filter(|one| one.node() == Some(node)) {
            workload.kill();
        }
    }
}

impl Drop for FakeWorld {
    fn drop(&mut self) {
        for cluster in self.production.iter().chain([&self.cluster]) {
            self.runtime.block_on(cluster.site.server.shutdown());
        }
    }
}

impl World for FakeWorld {
    fn create(&mut self, _application: usize, class: Class, node: Machine) {
        self.run(async |cluster| {
            let application = cluster.site.namespace().await;
            for (class, claim) in class.names().into_iter().zip(CLAIMS) {
                application.create_claim_of_class(class, claim, &node.to_string(), "1Gi").await;
            }
            cluster.workloads.push(Workload::default());
        });
    }

    fn wait(&mut self, attempts: usize, _elapsed: Duration) -> bool {
        let delay = if attempts == 0 { FIRST_DELAY } else { LATER_DELAY };
        let has_interval_passed = self.random.random();
        self.is_busy = self.run(async |cluster| cluster.round(delay, has_interval_passed).await);
        attempts < MAX_ROUNDS
    }

    fn observe(&mut self) -> Vec<Observation> {
        let rows = self.run(async |cluster| cluster.rows().await);
        assert_eq!(self.cluster.site.nodes.state.lock().violations, [""; 0]);
        for problem in rows.iter().filter_map(|row| row.problem.as_ref()) {
            assert!(
                !problem.contains("disappeared"),
                "a loss is reported without a cause: {problem}"
            );
        }
        let mut observations = Vec::new();
        for (index, rows) in rows.chunks(CLAIMS.len()).enumerate() {
            let standby = rows[0].standby.clone().unwrap_or_default();
            let failover = standby
                .failover
                .map(|last| Failover { time: last.time, copied_at: last.copied_at });
            observations.push(Observation {
                node: rows[0].node.as_ref().unwrap().parse().unwrap(),
                is_lost: rows.iter().any(|row| row.lost || row.unreadable),
                is_unreadable: rows.iter().any(|row| row.unreadable),
                is_divided: rows[0].node != rows[1].node,
                covered: [&rows[0], &rows[1]].map(is_covered),
                started: std::mem::take(&mut self.cluster.workloads[index].started),
                running: self.cluster.workloads[index].contents(&self.cluster.application(index)),
                failover,
                standby_message: standby.message,
                is_busy: self.is_busy,
            });
        }
        observations
    }

    fn read_backups(&mut self, application: usize) -> [Result<String>; 2] {
        let newest = self.run(async |cluster| cluster.select(application, None).await);
        CLAIMS.map(|claim| {
            let time = newest.as_ref().map_err(|error| anyhow::anyhow!("{error:#}"))?.time;
            let location = self.run(async |cluster| cluster.repository(application, claim).await);
            let state = self.cluster.site.nodes.state.lock();
            let part = state.repositories[&location].iter().find(|(part, _)| part.time == time);
            state.download(&location, &part.context("the set has no such part")?.0.id)
        })
    }

    fn write(&mut self, application: usize, text: &str) {
        let node = self.cluster.workloads[application].node().unwrap();
        let mut state = self.cluster.site.nodes.state.lock();
        for claim in CLAIMS {
            let volume = self.cluster.application(application).volume_name(claim);
            *state.disks.get_mut(node).unwrap().volumes.get_mut(&volume).unwrap() = text.into();
        }
    }

    fn expand(&mut self, application: usize) {
        self.run(async |cluster| {
            let claims = cluster.application(application).claims();
            let bytes = claims::requested(&claims.get(CLAIMS[0]).await.unwrap()).unwrap().value();
            let requests = json!({"storage": (bytes + (1 << 30)).to_string()});
            let larger = merge(json!({"spec": {"resources": {"requests": requests}}}));
            claims.patch(CLAIMS[0], &PatchParams::default(), &larger).await.unwrap();
            cluster.site.activity.await_idle().await;
        });
    }

    fn back_up(&mut self, application: usize) -> Result<String> {
        self.run(async |cluster| cluster.perform(application, CLAIMS[0], Action::Backup).await)
    }

    fn verify(&mut self, application: usize, claim: usize) -> Result<String> {
        self.run(async |cluster| {
            cluster.perform(application, CLAIMS[claim], Action::Verify(None)).await
        })
    }

    fn restore(&mut self, application: usize, source: Source) -> Result<String> {
        self.run(async |cluster| {
            let action = match source {
                Source::Newest => site::restore(&cluster.select(application, None).await?),
                Source::Backup(id) => site::restore(&cluster.select(application, Some(id)).await?),
                Source::Previous => Action::Replace(volumes::Source::Previous),
                Source::Lost => Action::Replace(volumes::Source::BackupIfLost),
            };
            cluster.perform(application, CLAIMS[0], action).await
        })
    }

    fn relocate(&mut self, application: usize, to: Machine) -> Result<String> {
        let action = Action::Move(Some(to.into()));
        self.run(async |cluster| cluster.perform(application, CLAIMS[0], action).await)
    }

    fn promote(&mut self, application: usize) -> Result<String> {
        self.run(async |cluster| {
            let plan = cluster.call(application, CLAIMS[0], Action::PlanPromotion).await?;
            cluster.perform(application, CLAIMS[0], Action::Promote(plan)).await
        })
    }

    fn discard_diverged(&mut self, application: usize) -> Result<String> {
        self.run(async |cluster| {
            if cluster.rows().await[application * CLAIMS.len() + 1].standby.is_some() {
                cluster.perform(application, CLAIMS[1], Action::DiscardDiverged).await?;
            }
            cluster.perform(application, CLAIMS[0], Action::DiscardDiverged).await
        })
    }

    fn damage_pack(&mut self, application: usize, claim: usize) {
        let location =
            self.run(async |cluster| cluster.repository(application, CLAIMS[claim]).await);
        let mut state = self.cluster.site.nodes.state.lock();
        let snapshots = &state.repositories[&location];
        let (_, data) = snapshots[self.random.random_range(0..snapshots.len())].clone();
        state.missing_packs.insert((location, data));
    }

    fn drain(&mut self, machine: Machine) -> Result<String> {
        let node = machine.to_string();
        self.run(async |cluster| {
            cluster.cordon(&node, true).await;
            let mut result = Ok(String::new());
            for index in 0..cluster.workloads.len() {
                if result.is_ok() && cluster.application(index).node(CLAIMS[0]).await == node {
                    result = cluster.perform(index, CLAIMS[0], Action::Move(None)).await;
                }
            }
            cluster.cordon(&node, false).await;
            result
        })
    }

    fn cut_power(&mut self, machine: Machine) {
        let node = machine.to_string();
        self.power_off(&node);
        self.run(async |cluster| cluster.set_ready(&node, "Unknown").await);
    }

    fn switch_on(&mut self, machine: Machine) {
        let node = machine.to_string();
        {
            let mut state = self.cluster.site.nodes.state.lock();
            state.off.remove(&node);
            let now = state.now;
            state.disks.entry(node.clone()).or_default().boot(&node, now);
        }
        self.run(async |cluster| cluster.set_ready(&node, "True").await);
    }

    fn erase_volumes(&mut self, machine: Machine, keeps_roles: bool) {
        let mut state = self.cluster.site.nodes.state.lock();
        let disk = state.disks.entry(machine.into()).or_default();
        let replicas = std::mem::take(disk).replicas;
        if keeps_roles {
            disk.replicas = replicas;
        }
    }

    fn delete_node(&mut self, machine: Machine) {
        let node = machine.to_string();
        self.run(async |cluster| {
            cluster.site.node_objects().delete(&node, &Default::default()).await.unwrap();
            cluster.nodes.remove(&node);
        });
    }

    fn back_up_objects(&mut self) {
        self.objects = self.run(async |cluster| objects::save(&cluster.site).await);
    }

    fn restore_cluster(&mut self, fates: &BTreeMap<Machine, Fate>, removes_nodes: bool) {
        let former = self.replace_cluster(removes_nodes, true);
        self.stop(former);
        for (&machine, &fate) in fates {
            self.power_off(&machine.to_string());
            if fate == Fate::Blank {
                self.erase_volumes(machine, false);
            }
            if fate != Fate::Off {
                self.switch_on(machine);
            } else if self.cluster.nodes.contains(&machine.to_string()) {
                self.cut_power(machine);
            }
        }
    }

    fn begin_rehearsal(&mut self, has_backup_flags: bool) {
        self.production = Some(self.replace_cluster(true, has_backup_flags));
        self.switch_on(SPARE);
    }

    fn end_rehearsal(&mut self) {
        let copy = std::mem::replace(&mut self.cluster, self.production.take().unwrap());
        self.stop(copy);
        self.erase_volumes(SPARE, false);
    }

    fn accidents(&mut self) -> Option<&mut dyn Accidents> {
        Some(self)
    }
}
